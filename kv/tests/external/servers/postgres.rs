//! Single faults of a PostgreSQL server.

use std::os::unix::fs::symlink;
use std::thread;

use seriatim_core::WritePointer;
use seriatim_kit::wait_until;
use seriatim_kv::Durability::{Process, Sync};
use seriatim_kv::{PostgresStore, Store, StoreError};

use super::{assert_doubtful, assert_refused, connect, put, read, remove};
use crate::support::postgres::Server;
use crate::support::{documented, warnings_of};

/// Makes the commit of version 1 hang.
fn stall_commit(server: &Server, role: &str) {
    server.run(&format!(
        "CREATE FUNCTION {role}.stall() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(60); RETURN NULL; END'; \
         CREATE CONSTRAINT TRIGGER stall AFTER INSERT ON {role}.seriatim_versions INITIALLY DEFERRED \
         FOR EACH ROW WHEN (NEW.version = 1) EXECUTE FUNCTION {role}.stall()"
    ));
}

#[test]
fn standby_is_refused_until_it_is_promoted() {
    let old = Server::start();
    let single = old.store("tester");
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
    put(&server.store(&role), 1).unwrap();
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
        let store = pooler.store(&role);
        put(&store, 1).and(put(&store, 2)).and(remove(&store, 1)).unwrap();
        assert_eq!(read(&store).unwrap(), [2]);
        assert_eq!(server.run(&format!("SELECT version FROM {schema}.seriatim_versions")), "2");
    }
}

#[test]
fn session_pooling_works_and_statement_pooling_is_refused() {
    let server = Server::shared();
    let role = server.new_role();
    let pooler = server.pooler_with(&role, "pool_mode=session");
    let store = pooler.store(&role);
    server.run(&format!(
        "ALTER TABLE {role}.seriatim_versions ADD CHECK (version <> 3 AND current_setting('synchronous_commit') = 'on')"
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
    let (address, observer) = (server.address("tester"), server.store("tester"));
    assert_refused(connect(&address, Sync), "fsync is off");
    assert_refused(connect(&address, Sync), "--accept-volatile");
    server.set("fsync", "on");
    let [writer, remover] = [(); 2].map(|()| PostgresStore::connect(&address, Sync).unwrap());
    put(&writer, 1).unwrap();
    server.set("fsync", "off");
    assert_refused(put(&writer, 2), "fsync is off");
    assert_refused(remove(&remover, 1), "fsync is off");
    assert_eq!(read(&observer).unwrap(), [1]);
    server.run("ALTER TABLE seriatim_versions SET UNLOGGED");
    server.set("fsync", "on");
    assert_refused(put(&writer, 2), "UNLOGGED");
    assert_refused(put(&writer, 2), "--accept-volatile");
}

#[test]
fn failed_statement_is_refused_and_lost_commit_doubtful() {
    let server = Server::shared();
    let role = server.new_role();
    let (direct, pooler) = (server.store(&role), server.pooler(&role));
    stall_commit(server, &role);
    server.run(&format!("ALTER TABLE {role}.seriatim_versions ADD CHECK (version <> 2)"));
    let kill = format!(
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{role}' AND wait_event = 'PgSleep'"
    );
    for store in [pooler.store(&role), direct] {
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
fn write_that_no_standby_confirmed_is_doubtful() {
    let server = Server::start();
    let pooler = server.pooler("tester");
    // This hides the server's warning from sessions that do not ask for it.
    server.set("client_min_messages", "error");
    let direct = server.store("tester");
    server.set("synchronous_standby_names", "absent");
    let interrupted = |function: &str, write: &(dyn Fn() -> Result<(), StoreError> + std::marker::Sync)| {
        let interrupt = format!("SELECT {function}(pid) FROM pg_stat_activity WHERE wait_event = 'SyncRep'");
        thread::scope(|scope| {
            let writer = scope.spawn(write);
            wait_until("the write ends", || server.query(&interrupt).is_ok() && writer.is_finished());
            writer.join().unwrap()
        })
    };
    // Sessions wait only once the checkpointer has loaded the setting.
    wait_until("writes wait for the standby", || interrupted("pg_terminate_backend", &|| put(&direct, 2)).is_err());
    for store in [pooler.store("tester"), direct] {
        // The second write of each kind finds its work done.
        for write in [put, put, remove, remove] {
            assert_doubtful(interrupted("pg_cancel_backend", &|| write(&store, 1)), "no synchronous standby");
        }
        assert_doubtful(interrupted("pg_terminate_backend", &|| remove(&store, 2)), "");
    }
    let _standby = server.standby();
    server.set("synchronous_standby_names", "*");
    let store = server.store("tester");
    put(&store, 1).and(remove(&store, 3)).unwrap();
}

#[test]
fn full_page_writes_off_is_warned_about() {
    let server = Server::start();
    assert_eq!(warnings_of(|| server.store("tester")), "");
    server.set("full_page_writes", "off");
    assert!(warnings_of(|| server.store("tester")).contains("full_page_writes is off"));
}

#[test]
fn store_without_the_required_version_is_left_unchanged() {
    let server = Server::shared();
    let role = server.new_role();
    let pooler = server.pooler(&role);
    for store in [server.store(&role), pooler.store(&role)] {
        server.run(&format!("TRUNCATE {role}.seriatim_versions"));
        store.put(b"stamp", WritePointer(5), None).unwrap();
        assert!(store.require_version(b"stamp", WritePointer(6)));
        let read = store.versions(b"absent", WritePointer::MAX, 1).map(drop);
        let scan = store.scan(b"a", b"z", WritePointer::MAX, Default::default()).map(drop);
        for result in [read, scan, put(&store, 1), store.remove(b"stamp", WritePointer(5))] {
            let Err(StoreError::Refused { source, .. }) = &result else { panic!("{result:?}") };
            assert!(source.is::<seriatim_kv::store::RequiredVersionMissing>(), "{result:?}");
        }
        assert_eq!(server.run(&format!("SELECT version FROM {role}.seriatim_versions")), "5");
        store.require_version(b"stamp", WritePointer(5));
        put(&store, 1).unwrap();
        assert_eq!(store.scan(b"a", b"z", WritePointer::MAX, Default::default()).unwrap().rows.len(), 2);
    }
}

#[test]
fn direct_connection_prepares_its_statements() {
    let server = Server::shared();
    let role = server.new_role();
    let store = server.store(&role);
    server.run(&format!(
        "CREATE FUNCTION {role}.prepared() RETURNS bigint LANGUAGE sql AS 'SELECT count(*) FROM pg_prepared_statements'; \
         ALTER TABLE {role}.seriatim_versions ADD CHECK ({role}.prepared() > 0 AND current_setting('synchronous_commit') = 'on')"
    ));
    put(&store, 1).unwrap();
}

pub fn hang() {
    let server = Server::shared();
    let role = server.new_role();
    let store = server.store(&role);
    stall_commit(server, &role);
    assert_doubtful(put(&store, 1), "did not answer");
    put(&store, 2).unwrap();
}
