//! Emptying and dropping tables on every store, and deletes in a table that does not exist.

use std::time::Duration;

use seriatim_kv::store::partitions::Store;
use seriatim_kv::{Db, Error, Table, Tx, transfer};

use crate::support::{Harness, once, version_count};

crate::on_every_store!(
    cleared_tables_lose_their_rows_and_their_space,
    delete_leaves_the_kind_open,
    delete_conflicts_with_a_first_write_of_its_key,
);

pub fn plain() -> Table {
    Table::new("t")
}

pub fn counters() -> Table {
    Table::new("t").with_adds()
}

pub fn expiring() -> Table {
    Table::new("t").with_time_to_live(Duration::from_secs(3_600))
}

/// Gives a key the number 7 in a table of any kind.
fn write_seven(tx: &mut Tx<'_>, table: &Table, key: &[u8]) -> Result<(), Error> {
    if table.is_counters() { tx.add(table, key, 7) } else { tx.put(table, key, &7_i64.to_be_bytes()) }
}

pub fn keys(db: &Db, table: &Table) -> Vec<Vec<u8>> {
    db.snapshot().unwrap().scan(table, ..).unwrap().map(|entry| entry.unwrap().key).collect()
}

pub fn collect(db: &Db) {
    for _ in 0..4 {
        db.catch_up().unwrap();
        db.collect_due().unwrap();
    }
}

fn cleared_tables_lose_their_rows_and_their_space(store: impl Store) {
    let h = Harness::new(store);
    let neighbour = Table::new("t\0");
    h.set(&neighbour, b"k", b"stays");
    let seven = Some(7_i64.to_be_bytes().to_vec());
    for table in [counters(), plain(), counters(), expiring()] {
        h.db.run(|tx| (0..40).try_for_each(|key| write_seven(tx, &table, &[key]))).unwrap();
        let before = h.db.snapshot().unwrap();
        h.sequencer.add_reader(before.snapshot());

        assert!(h.db.empty_table("t").unwrap());
        assert_eq!(h.db.tables().unwrap().iter().filter(|listed| **listed == table).count(), 1);
        assert_eq!((h.now(&table, &[1]), keys(&h.db, &table).len()), (None, 0));
        h.db.run(|tx| write_seven(tx, &table, &[1])).unwrap();
        assert_eq!((h.now(&table, &[1]), keys(&h.db, &table)), (seven.clone(), vec![vec![1]]));
        assert_eq!(h.db.run(|tx| tx.get_many(&table, &[[1], [2]])).unwrap(), [seven.clone(), None]);

        assert!(h.db.drop_table("t").unwrap());
        assert_eq!(transfer::all_tables(&h.db).unwrap(), std::slice::from_ref(&neighbour));
        assert_eq!(h.now(&table, &[1]), None);
        collect(&h.db);
        assert_eq!((before.scan(&table, ..).unwrap().count(), before.get(&table, &[2]).unwrap()), (40, seven.clone()));

        h.sequencer.remove_reader(before.snapshot());
        drop(before);
        collect(&h.db);
        assert_eq!(version_count(&h.store), 1, "{table:?}");
    }
    assert_eq!(h.now(&neighbour, b"k").unwrap(), b"stays");
}

fn delete_leaves_the_kind_open(store: impl Store) {
    let h = Harness::new(store);
    let kinds = |name: &str| {
        let table = Table::new(name);
        [table.clone(), table.clone().with_adds(), table.with_time_to_live(Duration::from_secs(3_600))]
    };
    for (deleted_as, written_as) in [(0, 1), (1, 0), (1, 2), (2, 0)] {
        let name = format!("{deleted_as}{written_as}");
        let kinds = kinds(&name);
        h.db.run(|tx| ["a", "b"].iter().try_for_each(|key| tx.delete(&kinds[deleted_as], key.as_bytes()))).unwrap();
        assert!(transfer::all_tables(&h.db).unwrap().iter().all(|listed| listed.name() != name));

        let table = &kinds[written_as];
        h.db.run(|tx| write_seven(tx, table, b"a")).unwrap();
        h.db.clean(&crate::support::name("cleaner")).unwrap();
        assert_eq!((h.now(table, b"a").unwrap(), keys(&h.db, table).len()), (7_i64.to_be_bytes().to_vec(), 1));
        assert!(h.db.tables().unwrap().contains(table));
    }
}

fn delete_conflicts_with_a_first_write_of_its_key(store: impl Store) {
    let h = Harness::new(store);
    for (number, is_delete_first) in [(0, false), (1, false), (2, true), (3, true)] {
        let deleted = Table::new(&number.to_string());
        let written = if number % 2 == 0 { deleted.clone().with_adds() } else { deleted.clone() };
        let act = |tx: &mut Tx<'_>, is_delete| match is_delete {
            true => tx.delete(&deleted, b"k"),
            false => write_seven(tx, &written, b"k"),
        };
        let lost = h.db.run_with(once(), |tx| {
            act(tx, !is_delete_first)?;
            h.db.run(|inner| act(inner, is_delete_first))
        });
        // A delete that names another kind than the winner has stored is refused for that reason.
        assert!(lost.as_ref().is_err_and(|error| error.is_conflict() || error.mismatch().is_some()), "{lost:?}");
        assert_eq!(h.now(&written, b"k").is_none(), is_delete_first);
    }
}
