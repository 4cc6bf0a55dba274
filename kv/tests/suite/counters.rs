//! Counters and stocks, where the kind of store does not matter.

use std::sync::Arc;
use std::time::Duration;

use seriatim_kv::{Db, Error, MemoryStore, Stock, StoreName, Table};

use crate::shared::counters::{add, clean, now, table};
use crate::support::{Harness, Sequencer, hooked, once, version_count};

#[test]
fn misuse_gets_typed_errors_and_writes_nothing() {
    let harness = Harness::new(MemoryStore::new());
    let (db, plain) = (&harness.db, Table::new("t"));
    let expiring = table().with_time_to_live(Duration::from_secs(1));
    assert!(matches!(db.run(|tx| tx.add(&plain, b"n", 1)), Err(Error::NoAdds { .. })));
    assert!(matches!(db.run(|tx| tx.add(&expiring, b"n", 1)), Err(Error::AddsWithTimeToLive { .. })));
    assert!(matches!(db.snapshot().unwrap().get(&expiring, b"n"), Err(Error::AddsWithTimeToLive { .. })));
    assert!(matches!(db.run(|tx| tx.put(&table(), b"n", b"")), Err(Error::NotACounter { len: 0, .. })));
    assert_eq!(harness.versions(), 0);
    harness.set(&plain, b"n", b"text");
    db.alter_table(&table()).unwrap();
    add(db, b"n", 1);
    clean(db).unwrap();
    assert!(matches!(db.snapshot().unwrap().get(&table(), b"n"), Err(Error::NotACounter { len: 4, .. })));
    assert_eq!(harness.versions(), 2, "neither the text nor the add was removed");
}

#[test]
fn stock_sells_every_piece_and_none_twice() {
    let Harness { db, .. } = Harness::new(MemoryStore::new());
    let stock = Stock::new(&table(), b"bolts", 8);
    db.run(|tx| stock.add(tx, 21)).unwrap();
    let mut sold = 0;
    while stock.count_in(&db.snapshot().unwrap()).unwrap() > 0 {
        // Two buyers at once. The outer one loses if they chose the same share.
        let outer = db.run_with(once(), |tx| {
            let has_taken = stock.take(tx, 2)?;
            sold += u32::from(db.run(|other| stock.take(other, 1))?);
            Ok(has_taken)
        });
        sold += outer.map_or(0, |done| 2 * u32::from(done.value));
    }
    assert_eq!((sold, db.run(|tx| stock.count(tx)).unwrap()), (21, 0));
    assert!(!db.run(|tx| stock.take(tx, 1)).unwrap());
}

#[test]
fn counter_is_read_and_cleaned_within_its_shard() {
    let (shards, sequencer) = ([(); 3].map(|()| Arc::new(hooked(MemoryStore::new()))), Arc::new(Sequencer::default()));
    let names = ["a", "b", "c"].map(|name| StoreName::new(name).unwrap());
    let db = Db::sharded(names.into_iter().zip(shards.iter().cloned()), sequencer);
    (0..20).for_each(|_| add(&db, b"n", 1));
    db.catch_up().unwrap();
    let (used, unused): (Vec<_>, Vec<_>) = shards.iter().partition(|shard| version_count(*shard) > 0);
    assert_eq!((used.len(), version_count(used[0])), (1, 20));
    (0..3).for_each(|_| _ = clean(&db).unwrap());
    assert_eq!((version_count(used[0]), version_count(unused[0]) + version_count(unused[1])), (1, 0));
    unused.iter().for_each(|shard| shard.fail_reads(true));
    assert_eq!(now(&db), 20);
}
