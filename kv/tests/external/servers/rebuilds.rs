//! Rebuilds in real servers, which keep parts of a store that has lost data.

use seriatim_kv::rebuild::{self, Outcome, Request};
use seriatim_kv::{Db, Durability, RedisStore, StoreName};
use seriatim_net::Embedded;

use crate::shared::rebuilds::{contents, run, write};
use crate::support::postgres::Server;
use crate::support::redis::RedisServer;
use crate::support::serving::{embedded, small};

/// Fills a new database, and rebuilds it after each of `losses`. Each loss returns the number of lost partitions.
fn survives(open: impl Fn(Embedded) -> Db, losses: &[&dyn Fn() -> usize]) {
    let directory = tempfile::tempdir().unwrap();
    let sequencer = Embedded::open(directory.path(), &small()).unwrap();
    let open = || open(sequencer.clone());
    open().init_logged_with(2).unwrap();
    for (round, lose) in (1..).zip(losses) {
        let db = open();
        write(&db, round);
        db.catch_up().unwrap();
        let expected = contents(&db).unwrap();
        drop(db);
        let lost_count = lose();
        assert!(contents(&open()).is_err());
        let rebuilt = run(&open(), Request::default());
        assert_eq!((rebuilt.outcome, rebuilt.plan.lost.len()), (Outcome::Done, lost_count), "round {round}");
        assert_eq!(contents(&open()).unwrap(), expected);
    }
}

#[test]
fn redis_is_rebuilt_after_the_loss_of_any_key() {
    let server = RedisServer::start();
    let server = &server;
    let loss = |command: &'static str, lost_count: usize| {
        move || {
            server.run(command);
            lost_count
        }
    };
    // The prefix has characters with a meaning in a pattern of keys.
    let address = format!("{}?key-prefix=a*:", server.address());
    let store = || RedisStore::connect(&address, Durability::Process).unwrap();
    let orphan = || {
        server.run("HSET a*:{1}:newest.77 row value");
        server.run("HSET ab:{1}:newest.77 row value");
        loss("DEL a*:{1}:head", 1)()
    };
    let (chunk, manifest) = (loss("DEL a*:{0}:index.0", 1), loss("DEL a*:{manifest}", 0));
    survives(|it| Db::new(store(), it), &[&loss("FLUSHALL", 2), &chunk, &manifest, &orphan]);
    assert_eq!(server.query::<Vec<String>>("KEYS *.77").unwrap(), ["ab:{1}:newest.77"]);

    let (key, manifest) = (loss("DEL seriatim:{1}:index.0", 1), loss("DEL rows", 0));
    survives(|it| Db::new(server.store(), it), &[&key, &manifest]);
}

/// Fills four partitions without a history, and deletes the manifest. `repair` must then bring all rows back.
fn survives_lost_manifest(repair: impl Fn(&Db, &Embedded, u64)) {
    let server = RedisServer::start();
    let sequencer = embedded();
    let open = || Db::new(server.store(), sequencer.clone());
    let db = open();
    let created = db.init_logged_with(4);
    write(&db, 1);
    db.catch_up().unwrap();
    let expected = contents(&db).unwrap();
    drop(db);
    server.run("DEL rows");
    repair(&open(), &sequencer, created.unwrap().database);
    assert_eq!(contents(&open()).unwrap(), expected);
}

#[test]
fn lost_manifest_is_no_loss_of_rows() {
    survives_lost_manifest(|db, _, _| {
        assert_eq!(rebuild::plan(db, &Request::default()).unwrap().lost, []);
        assert_eq!(run(db, Request::default()).outcome, Outcome::Done);
    });
}

#[test]
fn number_of_partitions_must_fit_those_that_are_left() {
    survives_lost_manifest(|db, sequencer, database| {
        // Not every database has this record.
        let record = StoreName::bookmark(&format!("tables/{database:016x}/partitions/4")).unwrap();
        sequencer.remove_store(&record).unwrap();
        let with = |count| Request { partitions: Some(count), ..Request::default() };
        for wrong in [1, 2, 3, 5, 8] {
            let refusal = rebuild::plan(db, &with(wrong)).unwrap_err().to_string();
            assert!(refusal.contains("probably 4"), "{refusal}");
        }
        assert_eq!(run(db, with(4)).outcome, Outcome::Done);
    });
}

#[test]
fn postgres_is_rebuilt_after_truncate_and_drop() {
    let server = Server::shared();
    let role = server.new_role();
    let loss = |command: &str| {
        server.run(&format!("{command} {role}.seriatim_versions"));
        2
    };
    survives(|it| Db::new(server.store(&role), it), &[&|| loss("TRUNCATE"), &|| loss("DROP TABLE")]);
}
