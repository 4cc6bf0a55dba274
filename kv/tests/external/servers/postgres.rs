//! Single faults of a PostgreSQL server.

use std::os::unix::fs::symlink;
use std::thread;

use seriatim_kit::wait_until;
use seriatim_kv::Durability::{Process, Sync};
use seriatim_kv::PostgresStore;

use super::{assert_doubtful, assert_refused, confirm, connect, created, put, read, remove};
use crate::support::postgres::Server;
use crate::support::{documented, warnings_of};

/// Makes the commit of version 1 hang.
fn stall_commit(server: &Server, role: &str) {
    server.run(&format!(
        "CREATE FUNCTION {role}.stall() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(60); RETURN NULL; END'; \
         CREATE CONSTRAINT TRIGGER stall AFTER INSERT OR UPDATE ON {role}.seriatim_versions INITIALLY DEFERRED \
         FOR EACH ROW WHEN (position('value 1' IN NEW.value) > 0) EXECUTE FUNCTION {role}.stall()"
    ));
}

#[test]
fn standby_is_refused_until_it_is_promoted() {
    let old = Server::start();
    let single = created(old.store("tester"));
    put(&single, 1).unwrap();
    let new = old.standby();
    assert_refused(connect(&new.address("tester"), Process), "standby");
    let gone = old.host().replace("%2F", "%2Fgone%2F");
    let down = connect(&format!("postgres://tester@{gone},{}/postgres", new.host()), Process);
    assert_refused(down, "one does not answer (No such file");
    let both = |first: &Server, second: &Server| {
        PostgresStore::connect(&format!("postgres://tester@{},{}/postgres", first.host(), second.host()), Process)
            .unwrap()
    };
    let (writer, reader) = (both(&new, &old), both(&old, &new));
    old.set("default_transaction_read_only", "on");
    assert_refused(put(&single, 2), "read-only");
    assert_eq!(read(&single).unwrap(), [1]);
    // While there is no writable primary, this one falls back to the old one.
    let late = both(&old, &new);
    // This one has a single host, which moves after the promotion.
    let directory = tempfile::tempdir().unwrap();
    let name = directory.path().join("primary");
    symlink(old.directory(), &name).unwrap();
    let address = format!("host={} user=tester dbname=postgres", name.display());
    let by_name = PostgresStore::connect(&address, Process).unwrap();
    assert_eq!(new.run("SELECT pg_promote()"), "t");
    put(&writer, 3).unwrap();
    assert_eq!(read(&reader).unwrap(), [3, 1]);
    assert_eq!(read(&late).unwrap(), [3, 1]);
    std::fs::remove_file(&name).unwrap();
    symlink(new.directory(), &name).unwrap();
    wait_until("the reader leaves the old primary", || read(&by_name).unwrap() == [3, 1]);
}

#[test]
fn read_only_role_keeps_its_connection() {
    let server = Server::shared();
    let role = server.new_role();
    put(&created(server.store(&role)), 1).unwrap();
    server.run(&format!("ALTER ROLE {role} SET default_transaction_read_only = on"));
    let address = format!("postgres://{role}@{0},{0}/postgres", server.host());
    let store = PostgresStore::connect(&address, Process).unwrap();
    assert_refused(put(&server.store(&role), 2), "read-only");
    server.run(&format!("ALTER ROLE {role} NOLOGIN"));
    assert_eq!(read(&store).unwrap(), [1]);
}

#[test]
fn schema_behind_a_pooler_is_chosen_as_documented() {
    let server = Server::shared();
    let statement = documented("so choose the schema with").next().unwrap();
    for mode in ["transaction", "session"] {
        let (role, schema) = (server.new_role(), server.new_role());
        server.run(&format!("GRANT ALL ON SCHEMA {schema} TO {role}"));
        server.run(&format!("{} = {schema}", statement.replace('…', &role)));
        let pooler = server.pooler_with(&role, &format!("pool_mode={mode}"));
        let store = created(pooler.store(&role));
        put(&store, 1).and(put(&store, 2)).and(remove(&store, 1)).unwrap();
        assert_eq!(read(&store).unwrap(), [2]);
        assert_eq!(
            server.run(&format!("SELECT count(*) FROM {schema}.seriatim_versions WHERE logged_key = 'nrow'")),
            "1"
        );
    }
}

#[test]
fn session_pooling_works_and_statement_pooling_is_refused() {
    let server = Server::shared();
    let role = server.new_role();
    let pooler = server.pooler_with(&role, "pool_mode=session");
    let store = created(pooler.store(&role));
    server.run(&format!(
        "ALTER TABLE {role}.seriatim_versions ADD CHECK (position('value 3' IN value) = 0 AND current_setting('statement_timeout') = '5s') NOT VALID"
    ));
    put(&store, 1).unwrap();
    assert_refused(put(&store, 3), "check constraint");
    put(&store, 2).and(remove(&store, 1)).unwrap();
    assert_eq!(read(&store).unwrap(), [2]);
    let pooler = server.pooler_with(&role, "pool_mode=statement");
    assert_refused(connect(&pooler.address(&role), Process), "statement pooling");
}

#[test]
fn sync_refuses_fsync_off_and_unlogged_tables() {
    let server = Server::start();
    let address = server.address("tester");
    assert_refused(connect(&address, Sync), "fsync is off");
    assert_refused(connect(&address, Sync), "--accept-volatile");
    server.set("fsync", "on");
    let store = created(PostgresStore::connect(&address, Sync).unwrap());
    put(&store, 1).and_then(|()| confirm(&store)).unwrap();
    server.set("fsync", "off");
    assert_doubtful(confirm(&store), "fsync is off");
    server.run("ALTER TABLE seriatim_versions SET UNLOGGED");
    server.set("fsync", "on");
    let error = confirm(&store).unwrap_err().to_string();
    assert!(error.contains("UNLOGGED") && error.contains("--accept-volatile"), "{error}");
}

#[test]
fn failed_statement_is_refused_and_lost_commit_doubtful() {
    let server = Server::shared();
    let role = server.new_role();
    let (unpooled, pooler) = (created(server.store(&role)), server.pooler(&role));
    stall_commit(server, &role);
    server.run(&format!("ALTER TABLE {role}.seriatim_versions ADD CHECK (position('value 2' IN value) = 0)"));
    let kill = format!(
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{role}' AND wait_event = 'PgSleep'"
    );
    for store in [pooler.store(&role), unpooled] {
        assert_refused(put(&store, 2), "check constraint");
        thread::scope(|scope| {
            scope.spawn(|| assert_doubtful(put(&store, 1), "terminating connection"));
            wait_until("the commit is interrupted", || server.run(&kill) == "t");
        });
        put(&store, 3).unwrap();
        assert_eq!(read(&store).unwrap(), [3]);
    }
}

#[test]
fn full_page_writes_off_is_warned_about() {
    let server = Server::start();
    assert_eq!(warnings_of(|| server.store("tester")), "");
    server.set("full_page_writes", "off");
    assert!(warnings_of(|| server.store("tester")).contains("full_page_writes is off"));
}

#[test]
fn connection_without_a_pooler_prepares_its_statements() {
    let server = Server::shared();
    let role = server.new_role();
    let store = created(server.store(&role));
    server.run(&format!(
        "CREATE FUNCTION {role}.prepared() RETURNS bigint LANGUAGE sql AS 'SELECT count(*) FROM pg_prepared_statements'; \
         ALTER TABLE {role}.seriatim_versions ADD CHECK ({role}.prepared() > 0) NOT VALID"
    ));
    put(&store, 1).unwrap();
}

pub fn hang() {
    let server = Server::shared();
    let role = server.new_role();
    let store = created(server.store(&role));
    stall_commit(server, &role);
    assert_doubtful(put(&store, 1), "did not answer");
    // The stalled commit has locked the partition.
    server.run(&format!("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{role}'"));
    put(&store, 2).unwrap();
}
