//! Moves of partitions to and from Redis and PostgreSQL.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use seriatim_core::WritePointer;
use seriatim_kv::store::partitions::{Query, Read, Store};
use seriatim_kv::{AnyStore, Db, Durability, Error, FjallStore, MemoryStore, Table};

use crate::shared::bank::shares;
use crate::shared::bank::{Bank, Node, tail_bytes};
use crate::support::accounts::sharded;
use crate::support::accounts::{accounts, set, sum};
use crate::support::redis::RedisServer;
use crate::support::serving::embedded;
use crate::support::{name, postgres};

#[test]
fn key_that_a_new_store_cannot_hold_is_refused() {
    let store = postgres::store();
    let (bank, store) = (Bank::new(), Arc::new(store));
    let open = || {
        let store = Arc::clone(&store);
        bank.open().with_connector(move |_| Ok(Some(Arc::clone(&store).into())))
    };
    let (db, mut is_added) = (open(), false);
    set(&db, 1).unwrap();
    let put = db.run(|tx| {
        is_added = is_added || open().add_store(&name("c"))?.is_done;
        tx.put(&accounts(), &[7; 3_000], b"")
    });
    assert!(matches!(put, Err(Error::KeyTooLong { len: 3_000, .. })), "{put:?}");
    assert_eq!(sum(&db).unwrap(), 60);
}

#[test]
fn copy_that_a_store_refuses_is_removed_from_it() {
    let store = postgres::store();
    let (only, store, sequencer) = (Node::default(), Arc::new(store), embedded());
    let db = sharded(&sequencer, &[("a", &only)]);
    db.init_logged_with(2).and_then(|_| set(&db, 1)).unwrap();
    db.run(|tx| (0..8).try_for_each(|key| tx.put(&Table::new("long"), &[key; 3_000], b""))).unwrap();
    let connected = Arc::clone(&store);
    let db = db.with_connector(move |_| Ok(Some(Arc::clone(&connected).into())));
    let refused = db.add_store(&name("c")).unwrap_err();
    assert!(refused.to_string().contains("cannot hold"), "{refused}");
    let query = Query::Range {
        start: vec![],
        end: vec![0xff; 9],
        at_most: WritePointer::MAX,
        limits: Default::default(),
        share: None,
    };
    assert_eq!(store.read(&[Read { partition: 1, query }]).unwrap()[0].page.rows, []);
    assert_eq!((db.remove_store(&name("c")).unwrap().partitions, sum(&db).unwrap()), (0, 60));
}

#[test]
fn full_store_is_relieved_by_a_new_one() {
    let redis = RedisServer::start();
    let (c, views) = (Node::default(), Table::new("views").with_adds());
    let db = Db::sharded([(name("a"), redis.store())], embedded()).with_connector(move |_| Ok(Some(c.clone().into())));
    let add = |keys| db.run(|tx| (0..keys).try_for_each(|key| tx.add(&views, &[key], 1)));
    db.init_logged_with(4).and_then(|_| set(&db, 1)).and_then(|()| add(20)).and_then(|()| db.catch_up()).unwrap();
    redis.run("CONFIG SET maxmemory 1");
    db.run(|tx| (0..10).try_for_each(|key| tx.delete(&accounts(), &[key]))).and_then(|()| add(10)).unwrap();
    db.run(|tx| (10..20).try_for_each(|key| tx.put(&Table::new("new"), &[key], b""))).unwrap();
    assert!(db.catch_up().unwrap_err().to_string().contains("maxmemory"));
    let tables = db.tables().unwrap();
    let before = contents(&db, &tables);

    let (added, removed) = (db.add_store(&name("c")).unwrap(), db.remove_store(&name("a")).unwrap());
    assert_eq!(added.compared + removed.compared, 50 + 10, "the keys that the full store has up to date");
    db.catch_up().unwrap();
    assert_eq!((shares(&db), tail_bytes(&db), before.len()), (vec![("c".into(), 4)], 0, 80));
    assert_eq!(contents(&db, &tables), before);
}

fn contents(db: &Db, tables: &[Table]) -> BTreeMap<(String, Vec<u8>), Vec<u8>> {
    let view = db.snapshot().unwrap();
    let of = |table: &Table| {
        let (name, entries) = (table.name().to_owned(), view.scan(table, ..).unwrap().map(Result::unwrap));
        entries.map(|entry| ((name.clone(), entry.key), entry.value)).collect::<Vec<_>>()
    };
    tables.iter().flat_map(of).collect()
}

#[test]
fn partitions_pass_through_every_kind_of_store_under_load() {
    let (redis, postgres) = (RedisServer::start(), postgres::store());
    let (directory, first, sequencer) = (tempfile::tempdir().unwrap(), Arc::new(MemoryStore::new()), embedded());
    Db::new(Arc::clone(&first), sequencer.clone()).init_logged_with(3).unwrap();
    let fjall = FjallStore::open(directory.path(), Durability::Sync).unwrap();
    let stores: [(_, AnyStore); 4] = [
        ("memory", first.into()),
        ("redis", redis.store().into()),
        ("postgres", postgres.into()),
        ("fjall", fjall.into()),
    ];
    let order = stores.each_ref().map(|(listed, _)| name(listed));
    let (db, model) =
        (Db::sharded(stores.map(|(listed, store)| (name(listed), store)), sequencer), Db::in_memory().unwrap());
    let tables =
        [accounts(), Table::new("e").with_time_to_live(Duration::from_secs(3600)), Table::new("n").with_adds()];
    let write = |round: u16| {
        let keys = if round == 0 { 0..4_000 } else { round % 50..round % 50 + 4 };
        for db in [&db, &model] {
            let one = |tx: &mut seriatim_kv::Tx<'_>, key: u16| match (key + round) % 8 {
                0 => tx.delete(&tables[0], &key.to_be_bytes()),
                1 => tx.put(&tables[1], &key.to_be_bytes(), &round.to_be_bytes()),
                2 => tx.add(&tables[2], &[key as u8 % 4], round.into()),
                _ => tx.put(&tables[0], &key.to_be_bytes(), &round.to_be_bytes()),
            };
            db.run(|tx| keys.clone().try_for_each(|key| one(tx, key))).unwrap();
        }
    };
    write(0);
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            for round in (1..5_000).take_while(|_| !is_done.load(Ordering::SeqCst)) {
                write(round);
                assert_eq!(contents(&db, &tables[2..]), contents(&model, &tables[2..]));
                thread::sleep(Duration::from_millis(10));
            }
        });
        let changed = order
            .array_windows()
            .try_for_each(|[old, new]| db.add_store(new).and_then(|_| db.remove_store(old)).map(drop));
        is_done.store(true, Ordering::SeqCst);
        changed.unwrap();
    });
    assert_eq!(shares(&db), [("fjall".into(), 3)]);
    assert!(contents(&db, &tables) == contents(&model, &tables));
}
