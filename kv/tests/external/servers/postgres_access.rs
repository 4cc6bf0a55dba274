//! Schemas, rights, limits on connections, the cost of reads, and users' queries in PostgreSQL.

use std::collections::BTreeSet;
use std::thread;

use seriatim_kit::wait_until;
use seriatim_kv::Durability::Process;
use seriatim_kv::store::partitions::Store;
use seriatim_kv::store::postgres::query_rows;
use seriatim_kv::{AnyStore, PostgresStore, StoreError};

use super::{assert_refused, created, put, read};
use crate::shared::partitions::{create, entry, pointers};
use crate::support::postgres::Server;

#[test]
fn databases_share_a_server_by_schema() {
    let server = Server::shared();
    let role = server.new_role();
    server.run(&format!("GRANT CREATE ON DATABASE postgres TO {role}"));
    let pooler = server.pooler(&role);
    let store = |server: &Server, options: &str| {
        PostgresStore::connect(&format!("{}?{options}", server.address(&role)), Process).unwrap()
    };
    let (odd, behind) = (format!("schema={role}%20%22'A"), &pooler);
    let (one, other, third) = (store(behind, &odd), store(behind, ""), store(behind, &format!("search_path={role}_B")));
    let (one, other) = (created(one), created(other));
    put(&one, 1).and(put(&other, 2)).unwrap();
    create(&third).apply(&entry(1)).unwrap();
    assert_eq!((read(&one).unwrap(), read(&other).unwrap(), pointers(&third)), (vec![1], vec![2], vec![1]));
    assert_eq!(read(&store(server, &odd)).unwrap(), [1]);
    assert_eq!(pointers(&store(server, &format!("schema={role}_b&pgbouncer=true"))), [1]);
    assert_ne!(one.location(), other.location());
    let options =
        server.run(&format!("SELECT reloptions FROM pg_class WHERE oid = '{role}_b.seriatim_versions'::regclass"));
    assert!(options.contains("autovacuum_vacuum_scale_factor"), "{options}");
}

/// The administrator is no superuser, as on a managed server.
#[test]
fn statements_in_a_refusal_give_the_missing_rights() {
    let server = Server::start();
    server.run("CREATE ROLE admin CREATEROLE; ALTER DATABASE postgres OWNER TO admin");
    let administer = |sql: &str| server.run(&format!("SET ROLE admin; {sql}"));
    let follow = |result: Result<(), StoreError>, why: &str| {
        let message = result.as_ref().map_err(ToString::to_string).unwrap_err();
        assert_refused(result, why);
        administer(message.split_once("run this in the database postgres: ").unwrap().1);
    };
    let address = |role: &str, options: &str| format!("{}?{options}", server.address(role));
    let connect = |role, options| PostgresStore::connect(&address(role, options), Process);
    administer(r#"CREATE ROLE "App" LOGIN; CREATE ROLE second LOGIN; CREATE SCHEMA closed"#);
    for options in ["", "schema=New", "options=-csearch_path%3Dclosed"] {
        follow(
            connect("App", options).and_then(|store| store.check_creation()).map(drop),
            r#"the role "App" may not create the table"#,
        );
        follow(connect("second", options).map(drop), "the role second may not use the table");
        follow(connect("second", options).unwrap().check_creation().map(drop), "does not own the table");
        create(&connect("second", options).unwrap());
        follow(connect("App", options).map(drop), "may not use the table");
        put(&connect("second", options).unwrap(), 2).and(super::remove(&connect("App", options).unwrap(), 2)).unwrap();
    }
    assert_eq!(server.run("SELECT has_schema_privilege('App', 'public', 'CREATE')"), "f");
    // `tables init` connects lazily, and is told all at once.
    let init = || {
        let store = AnyStore::connect(&address("second", "schema=fresh"), Process).unwrap();
        let sequencer = seriatim_engine::Embedded::in_memory(&Default::default()).unwrap();
        seriatim_kv::Db::sharded([(crate::support::name("a"), store)], sequencer).init_logged()
    };
    let message = init().unwrap_err().to_string();
    administer(message.split_once("run this in the database postgres: ").unwrap().1);
    init().unwrap();
}

/// The server processes that have served 24 callers, each of which made 10 writes.
fn backends_of_many_callers(server: &Server, role: &str, options: &str) -> BTreeSet<String> {
    let store = PostgresStore::connect(&format!("{}?{options}", server.address(role)), Process).unwrap();
    create(&store);
    let table = format!("{role}.seriatim_versions");
    server.run(&format!(
        "ALTER TABLE {table} ADD pid integer; ALTER TABLE {table} ALTER pid SET DEFAULT pg_backend_pid()"
    ));
    thread::scope(|scope| {
        for caller in 0..24 {
            let store = &store;
            scope.spawn(move || (0..10).for_each(|write| put(store, 10 * caller + write).unwrap()));
        }
    });
    let pids = server.run(&format!("SELECT string_agg(pid::text, ' ') FROM {role}.seriatim_versions"));
    assert_eq!(pids.split(' ').count(), 240);
    pids.split(' ').map(String::from).collect()
}

#[test]
fn many_callers_share_a_bounded_number_of_connections() {
    let server = Server::shared();
    assert!(backends_of_many_callers(server, &server.new_role(), "").len() <= 16);
    assert!(backends_of_many_callers(server, &server.new_role(), "connection_limit=2").len() <= 2);
}

#[test]
fn callers_make_do_with_what_a_full_server_leaves() {
    let server = Server::shared();
    let role = server.new_role();
    server.run(&format!("ALTER ROLE {role} CONNECTION LIMIT 3"));
    assert!(backends_of_many_callers(server, &role, "").len() <= 3);
    server.run(&format!("ALTER ROLE {role} CONNECTION LIMIT 0"));
    assert_refused(super::connect(&server.address(&role), Process), "too many connections");
}

#[test]
fn query_gives_text_and_bytes_and_changes_nothing() {
    let server = Server::shared();
    let (role, schema) = (server.new_role(), server.new_role());
    server.run(&format!(
        "CREATE TABLE {schema}.t AS SELECT 1 AS id, '\\x00ff'::bytea AS raw, NULL::text AS nothing, date '2020-02-03' AS day; \
         GRANT USAGE ON SCHEMA {schema} TO {role}; GRANT ALL ON {schema}.t TO {role}; ALTER ROLE {role} SET DateStyle = German; \
         ALTER ROLE {role} SET bytea_output = escape; ALTER ROLE {role} SET statement_timeout = '1min'"
    ));
    let pooler = server.pooler(&role);
    for through in [&pooler, server] {
        let address = format!("{}?schema={schema}", through.address(&role));
        let all = |query: &str| query_rows(&address, query)?.collect::<Result<Vec<_>, _>>();
        let rows =
            query_rows(&address, "SELECT *, current_setting('statement_timeout') AS wait FROM t; -- all").unwrap();
        let columns: Vec<_> = rows.columns().iter().map(|it| format!("{} {}", it.name, it.type_name)).collect();
        assert_eq!(columns, ["id int4", "raw bytea", "nothing text", "day date", "wait text"]);
        let expected = [Some(&b"1"[..]), Some(b"\0\xff"), None, Some(b"2020-02-03"), Some(b"0")];
        assert_eq!(rows.map(Result::unwrap).collect::<Vec<_>>(), [expected.map(|value| value.map(Vec::from))]);
        assert_refused(all("DELETE FROM t RETURNING id"), "read-only transaction");
        assert_refused(all("COMMIT; DELETE FROM t RETURNING id"), "multiple commands");
        assert_refused(all("DELETE FROM t"), "returns no columns");
        assert_refused(all("SELECT 1 / (3 - n) FROM generate_series(1, 5) AS n"), "division by zero");
    }
}

#[test]
fn query_waits_for_its_reader_and_reports_a_lost_server() {
    let server = Server::shared();
    let role = server.new_role();
    let mut rows =
        query_rows(&server.address(&role), "SELECT generate_series(1, 1e15::bigint), repeat('x', 1000)").unwrap();
    assert_eq!(rows.next().unwrap().unwrap()[0], Some(b"1".to_vec()));
    let kill = format!(
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = '{role}' AND wait_event = 'ClientWrite'"
    );
    wait_until("the server waits for the reader", || server.run(&kill) == "t");
    assert!(rows.any(|row| row.is_err()) && rows.next().is_none());
}

#[test]
fn reader_leaves_a_primary_that_has_been_fenced() {
    let server = Server::start();
    let store = created(server.store("tester"));
    put(&store, 1).unwrap();
    assert_eq!(read(&store).unwrap(), [1]);
    let backend =
        "SELECT min(pid) FROM pg_stat_activity WHERE query LIKE '%logged' || '_key%' AND pid <> pg_backend_pid()";
    let first = server.run(backend);
    server.set("default_transaction_read_only", "on");
    wait_until("the store reconnects", || read(&store).is_ok() && server.run(backend) != first);
}
