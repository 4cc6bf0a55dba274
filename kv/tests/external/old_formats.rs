//! Stores with data in a format that only `seriatim tables migrate` reads. They never pass for empty, and stay as they are.

use std::fmt::Debug;
use std::ops::ControlFlow;

use seriatim_core::text::with_causes;
use seriatim_kv::rebuild::{self, Request};
use seriatim_kv::store::partitions::Store;
use seriatim_kv::{AnyStore, Db};

use crate::shared::bank::{Bank, Node};
use crate::support::accounts::{set, sum};
use crate::support::name;
use crate::support::postgres::Server;
use crate::support::redis::{RedisServer, command};
use crate::support::serving::embedded;

#[track_caller]
fn assert_names_migration(result: Result<impl Debug, impl std::error::Error>) {
    let message = with_causes(&result.unwrap_err());
    assert!(message.contains("seriatim tables migrate"), "{message}");
}

#[track_caller]
fn assert_all_refused(open: impl Fn() -> Db) {
    assert_names_migration(set(&open(), 1));
    assert_names_migration(open().snapshot().map(drop));
    assert_names_migration(open().exists());
    assert_names_migration(open().tables());
    assert_names_migration(open().init_logged());
    assert_names_migration(open().clean(&name("bank")));
    let request = Request { accepts_loss: true, ..Request::default() };
    assert_names_migration(rebuild::run(&open(), request, &mut |_| ControlFlow::Continue(())).map(drop));
}

/// `content` describes everything that the old store has.
fn assert_refused_and_unchanged<T: Debug + PartialEq>(old: impl Fn() -> AnyStore, content: impl Fn() -> T) {
    let (before, sequencer) = (content(), embedded());
    assert_all_refused(|| Db::new(old(), sequencer.clone()));
    // Beside an empty store, which comes before it or behind it.
    for listed in ["a", "c"] {
        let empty = Node::default();
        assert_all_refused(|| {
            Db::sharded([(name(listed), empty.clone().into()), (name("b"), old())], sequencer.clone())
        });
        assert_eq!(empty.manifest().unwrap(), None);
    }
    assert_eq!(sequencer.registry().unwrap(), []);

    // In place of a store of a database, and as a further store.
    let bank = Bank::new();
    set(&bank.open(), 1).unwrap();
    let good = |listed, node: &Node| (name(listed), AnyStore::from(node.clone()));
    assert_all_refused(|| Db::sharded([good("a", &bank.a), (name("b"), old())], bank.sequencer.clone()));
    let all = Db::sharded([good("a", &bank.a), good("b", &bank.b), (name("c"), old())], bank.sequencer.clone());
    assert_names_migration(all.add_store(&name("c")));
    let connected = std::sync::Mutex::new(Some(old()));
    let db = bank.open().with_connector(move |_| Ok(connected.lock().unwrap().take()));
    assert_names_migration(db.add_store(&name("c")));
    assert_eq!((sum(&bank.open()).unwrap(), bank.open().feed_report().unwrap().feed.map.id), (60, 0));
    assert_eq!(content(), before);
}

#[test]
fn old_redis_is_refused_and_unchanged() {
    let header = "0123456789012345678901234567";
    let formats: [&[&[&str]]; 4] = [
        // Each row has a sorted set of versions, and `rows` lists the rows.
        &[&["ZADD", "rows", "0", "t\0\x01k\0\x01"], &["ZADD", "v:t\0\x01k\0\x01", "0", "\0\0\0\0\0\0\0\x01\x01value"]],
        // Each partition has its header and its newest versions in one hash, and the manifest has no notice.
        &[
            &["HSET", "rows", "manifest", "\x06format\x022"],
            &["HSET", "seriatim:{0}:newest", "", header, "row", "value"],
        ],
        // The change from that format was interrupted.
        &[&["HSET", "rows", "manifest", "\x06format\x022\x05stage\x07fenced\x06format\x022"]],
        // That format has lost its manifest.
        &[&["HSET", "seriatim:{0}:newest", "", header, "row", "value"], &["HSET", "seriatim:{1}:newest", "", header]],
    ];
    let server = RedisServer::start();
    for commands in formats {
        println!("{commands:?}");
        server.run("FLUSHALL");
        let mut connection = server.connection().unwrap();
        commands.iter().for_each(|words| command(words[0]).arg(&words[1..]).exec(&mut connection).unwrap());
        assert_refused_and_unchanged(|| server.store().into(), || server.info("rdb_changes_since_last_save"));
    }
}

#[test]
fn old_postgres_is_refused_and_unchanged() {
    let formats = [
        // Each line is a version of a row.
        ("key", r"('t\000\001k\000\001', 1, 'value')"),
        // The manifest has the empty key, and the other keys start with the number of a partition.
        ("logged_key", r"('', 0, 'manifest'), ('\000\000', 0, 'header'), ('\000\000row', 1, 'value')"),
        // The change from that format was interrupted.
        ("logged_key", r"('', 0, '\006format\0022'), ('m', 0, 'manifest'), ('u', 0, '')"),
        // That format has lost its manifest.
        ("logged_key", r"('\000\000', 0, 'header'), ('\000\000row', 1, 'value')"),
    ];
    let server = Server::shared();
    for (column, lines) in formats {
        println!("{lines}");
        let role = server.new_role();
        let table = format!("{role}.seriatim_versions");
        server.run(&format!(
            "SET ROLE {role}; CREATE TABLE {table} ({column} bytea NOT NULL, version bigint NOT NULL, value bytea, \
             PRIMARY KEY ({column}, version)); INSERT INTO {table} VALUES {lines}"
        ));
        let content = format!("SELECT json_agg(lines ORDER BY lines::text) FROM {table} AS lines");
        assert_refused_and_unchanged(|| server.store(&role).into(), || server.run(&content));
    }
}
