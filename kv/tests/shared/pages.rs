//! Pages on every store: they are bounded in bytes, and a short one is never taken for the end.

use std::sync::Arc;

use seriatim_kv::core::WritePointer;
use seriatim_kv::store::partitions::Store;
use seriatim_kv::store::partitions::{Query, Read};
use seriatim_kv::{Db, PageLimits, StoreName, Table, Versions};

use super::rows::copy_rows;
use crate::support::Harness;

crate::on_every_store!(
    large_values_are_read_copied_and_cleaned,
    scan_of_all_partitions_fetches_large_values_one_by_one,
);

const MIB: usize = 1 << 20;

fn bytes(row: &[u8], versions: &Versions) -> usize {
    versions.newest.iter().map(|version| row.len() + version.value.as_ref().map_or(0, Vec::len)).sum()
}

fn scan_of_all_partitions_fetches_large_values_one_by_one(store: impl Store) {
    let (store, table, length) = (Arc::new(store), Table::new("t"), |key: u8| [MIB + 1, MIB / 3, 9][key as usize % 3]);
    let sequencer = crate::support::serving::embedded();
    let open = || Db::new(Arc::clone(&store), sequencer.clone());
    let db = open();
    db.init_logged_with(4).unwrap();
    db.run(|tx| (0..9).try_for_each(|key| tx.put(&table, &[key], &vec![key; length(key)]))).unwrap();
    db.catch_up().unwrap();
    let (mut next, mut fetched) = (Some(Vec::new()), 0);
    while let Some(start) = next {
        let query = Query::Range {
            start,
            end: vec![0xff],
            at_most: WritePointer::MAX,
            limits: PageLimits::default(),
            share: Some(MIB / 4),
        };
        let reads: Vec<_> = (0..4).map(|partition| Read { partition, query: query.clone() }).collect();
        let answers = store.read(&reads).unwrap();
        let rows = answers.iter().flat_map(|answer| &answer.page.rows);
        let large = rows.filter(|found| bytes(&found.row, &found.versions) > MIB / 4).count();
        assert!(large <= 1, "{large} large values in one call");
        (next, fetched) = (answers.into_iter().filter_map(|answer| answer.page.next).min(), fetched + large);
    }
    assert_eq!(fetched, 6);
    let view = open().snapshot().unwrap();
    let found = view.scan(&table, ..).unwrap().map(Result::unwrap).map(|entry| (entry.key[0], entry.value.len()));
    assert!(found.eq((0..9).map(|key| (key, length(key)))));
}

fn large_values_are_read_copied_and_cleaned(store: impl Store) {
    let (harness, table) = (Harness::new(store), Table::new("t"));
    let (db, value) = (&harness.db, |fill: u8| vec![fill; 600_000]);
    db.run(|tx| (0..3).try_for_each(|key| tx.put(&table, &[key], &value(9)))).unwrap();
    db.run(|tx| (0..3).try_for_each(|key| tx.put(&table, &[key], &value(key)))).unwrap();
    let check = || {
        let (view, expected) = (db.snapshot().unwrap(), [0, 1, 2].map(value));
        assert!(view.scan(&table, ..).unwrap().map(|entry| entry.unwrap().value).eq(expected.clone()));
        assert!(view.get(&table, &[1]).unwrap() == Some(value(1)));
        let mut copied = Vec::from_iter(copy_rows(db).into_iter().filter(|(row, _)| table.key_of(row).is_some()));
        copied.sort_by(|left, right| left.0.cmp(&right.0));
        copied.dedup_by(|older, newer| older.0 == newer.0);
        assert!(copied.into_iter().map(|(_, version)| version.value.unwrap()).eq(expected));
    };
    check();
    let cleaned = db.clean(&StoreName::new("store").unwrap()).unwrap();
    assert_eq!((cleaned.rows, cleaned.outdated), (3, 3));
    check();
}
