//! Redis and PostgreSQL refuse data in an older format without a change, and take a database where there is none.

#[path = "../fixtures/mod.rs"]
mod fixtures;

use std::fs;
use std::path::Path;
use std::process::Command;

use seriatim_core::feed::Timeline;
use seriatim_kit::{GroupPlan, Redis, RedisGroup, Supervised, postgres, wait_until};
use seriatim_stores::partitions::{Header, Query, Read, Store};
use seriatim_stores::{AnyStore, Durability};

fn connect(address: &str) -> Box<dyn Store> {
    AnyStore::connect(address, Durability::Process).unwrap().0
}

fn header() -> Header {
    Header::draft(Timeline(1))
}

fn assert_creation_refused(store: &dyn Store, case: &str) {
    for header in [header(), Header::replacement(Timeline(1))] {
        assert!(store.create(b"new", &[0, 1], header).unwrap_err().is_old_format(), "{case}");
    }
}

/// `state` shows any change to the server's data.
fn assert_refused(address: &str, state: impl Fn() -> String, case: &str) {
    let before = state();
    let store = connect(address);
    for error in [store.manifest().err(), store.check_creation().err(), store.add(1, header()).err()] {
        assert!(error.is_some_and(|error| error.is_old_format() && error.is_definite()), "{case}");
    }
    assert_creation_refused(&*store, case);
    assert_eq!(state(), before, "{case}");
}

fn assert_has_partitions(address: &str, case: &str) {
    let store = connect(address);
    let reads = Vec::from_iter((0..16).map(|partition| Read { partition, query: Query::Header }));
    assert!(store.manifest().unwrap().is_some(), "{case}");
    assert!(store.read(&reads).unwrap().iter().any(|answer| answer.header.is_some()), "{case}");
}

fn assert_takes_a_database(store: &dyn Store) {
    let header_of = |partition| store.read(&[Read { partition, query: Query::Header }]).unwrap()[0].header;
    assert_eq!((store.manifest().unwrap(), header_of(0)), (None, None));
    for manifest in [&b"first"[..], b"second"] {
        assert_eq!(store.create(manifest, &[0, 1], header()).unwrap(), b"first");
    }
    assert_eq!([0, 1, 2].map(header_of), [Some(header()), Some(header()), None]);
    assert_eq!(store.add(2, header()).unwrap(), Some(header()));
}

fn fixtures_with(root: &Path, extension: &str) -> Vec<std::path::PathBuf> {
    let mut files = fixtures::files_in(root);
    files.retain(|file| file.extension().is_some_and(|found| found == extension));
    assert!(files.len() >= 10, "{files:?}");
    files
}

fn changes_of(server: &Redis) -> String {
    let info = server.ask(&["INFO", "persistence"]).unwrap();
    info.lines().find(|line| line.starts_with("rdb_changes_since_last_save")).unwrap().to_owned()
}

#[test]
fn redis_of_each_release_opens_or_is_refused_unchanged() {
    let root = fixtures::unpack();
    for dump in fixtures_with(root.path(), "rdb") {
        let directory = tempfile::tempdir().unwrap();
        fs::copy(&dump, directory.path().join("dump.rdb")).unwrap();
        let server = Redis::start(Redis::command(), directory.path(), "--appendonly no").unwrap();
        let case = dump.to_string_lossy();
        if fixtures::is_current(&dump) {
            assert_has_partitions(&server.address(), &case);
        } else {
            assert_refused(&server.address(), || changes_of(&server), &case);
        }
    }
}

#[test]
fn redis_tells_an_unfinished_upgrade_from_its_leftovers() {
    const EMPTIED: &str = "upgraded by `seriatim tables upgrade`: this program needs a newer release ";
    let directory = tempfile::tempdir().unwrap();
    let server = Redis::start(Redis::command(), directory.path(), "").unwrap();
    server.ask(&["HSET", "rows", "manifest", "\x06format\x022\x05stage\x07fencedmanifest"]).unwrap();
    assert_refused(&server.address(), || changes_of(&server), "fenced");

    server.ask(&["DEL", "rows"]).unwrap();
    server.ask(&["HSET", "seriatim:{1}:newest", "", "a header"]).unwrap();
    assert_creation_refused(&*connect(&server.address()), "layout 1 without its manifest");

    server.ask(&["HSET", "seriatim:{1}:newest", "", EMPTIED]).unwrap();
    server.ask(&["SET", "v:row", "converted"]).unwrap();
    assert_takes_a_database(&*connect(&server.address()));
}

#[test]
fn cluster_takes_a_database() {
    let directory = tempfile::tempdir().unwrap();
    let plan = GroupPlan { shards: Some(2), replicas: 0, settings: "", down_after_ms: 15_000, tls: None };
    let cluster = RedisGroup::start(|| Ok(Redis::command()), directory.path(), plan).unwrap();
    assert_takes_a_database(&*connect(&cluster.address()));
}

fn start_postgres() -> (Supervised, String) {
    let server = postgres::start("fsync=off", None).unwrap();
    wait_until("PostgreSQL answers", || postgres::query(&server, "SELECT 1").is_ok());
    let address = postgres::address(&server, postgres::USER);
    (server, address)
}

/// The names of the table's columns, and its lines.
fn table_of(server: &Supervised) -> String {
    postgres::query(server, "SELECT to_json(line)::text FROM seriatim_versions AS line ORDER BY 1").unwrap()
}

#[test]
fn postgres_of_each_release_opens_or_is_refused_unchanged() {
    let root = fixtures::unpack();
    let (server, address) = start_postgres();
    for dump in fixtures_with(root.path(), "sql") {
        postgres::query(&server, "DROP TABLE IF EXISTS seriatim_versions").unwrap();
        let mut psql = Command::new(postgres::programs().unwrap().join("psql"));
        assert!(psql.arg("-Xqf").arg(&dump).arg(&address).output().unwrap().status.success());
        let case = dump.to_string_lossy();
        if fixtures::is_current(&dump) {
            assert_has_partitions(&address, &case);
        } else {
            assert_refused(&address, || table_of(&server), &case);
        }
    }
}

#[test]
fn postgres_tells_an_unfinished_upgrade_from_its_leftovers() {
    let (server, address) = start_postgres();
    let run = |statement| postgres::query(&server, statement).unwrap();
    let store = connect(&address);
    assert_eq!(store.manifest().unwrap(), None);
    assert_eq!(run("SELECT to_regclass('seriatim_versions') IS NULL"), "t");
    assert_takes_a_database(&*store);

    run(r"INSERT INTO seriatim_versions VALUES ('u', 0, ''), ('\x0001', 0, 'not corrupt, but upgraded')");
    assert_refused(&address, || table_of(&server), "fenced");
    run("DELETE FROM seriatim_versions WHERE logged_key = 'u'");
    assert_has_partitions(&address, "upgraded");

    run(r"TRUNCATE seriatim_versions; INSERT INTO seriatim_versions VALUES ('\x000174', 7, 'value')");
    assert_refused(&address, || table_of(&server), "layout 1 without its manifest");
    run("TRUNCATE seriatim_versions");
    assert_takes_a_database(&*store);
}
