//! Pages on every store: they are bounded in bytes, and a short one is never taken for the end.

use std::sync::Arc;

use seriatim_kv::core::WritePointer;
use seriatim_kv::store::partitions::{Query, Read};
use seriatim_kv::{Db, Error, PageLimits, Store, StoreName, Table, Version, Versions, backup};

use crate::support::{Harness, IS_LOGGED, once};

crate::on_every_store!(
    large_values_are_read_copied_and_cleaned;
    // The calls of `Store`, without a database.
    direct:
    pages_are_bounded_and_miss_no_version,
    long_keys_count_towards_a_page;
    bare:
    scan_of_all_partitions_fetches_large_values_one_by_one,
);

pub const MIB: usize = 1 << 20;

fn bytes(row: &[u8], versions: &Versions) -> usize {
    versions.newest.iter().map(|version| row.len() + version.value.as_ref().map_or(0, Vec::len)).sum()
}

/// Every version up to a pointer, as row, pointer and length. Checks the size of each page on the way.
fn walk(store: &impl Store, at_most: u64) -> Vec<(Vec<u8>, u64, usize)> {
    let (mut all, mut next) = (Vec::new(), Some(Vec::new()));
    while let Some(start) = next {
        let page = store.scan(&start, b"z", WritePointer(at_most), PageLimits { rows: 1024, versions: 16 }).unwrap();
        let size: usize = page.rows.iter().map(|found| bytes(&found.row, &found.versions)).sum();
        let count: usize = page.rows.iter().map(|found| found.versions.newest.len()).sum();
        assert!(size <= MIB || count == 1, "a page of {count} versions and {size} bytes");
        for found in page.rows {
            let mut versions = found.versions;
            while let Some(oldest) = versions.newest.last().map(|version| version.pointer.0) {
                let describe = |it: &Version| (found.row.clone(), it.pointer.0, it.value.as_ref().map_or(0, Vec::len));
                all.extend(versions.newest.iter().map(describe));
                if !versions.more {
                    break;
                }
                versions = store.versions_page(&found.row, WritePointer(oldest - 1), [4, 64][all.len() % 2]).unwrap();
                assert!(bytes(&found.row, &versions) <= MIB || versions.newest.len() == 1);
            }
        }
        assert!(page.next.as_ref().is_none_or(|next| *next > start));
        next = page.next;
    }
    all
}

fn pages_are_bounded_and_miss_no_version(store: impl Store) {
    // The lengths of each row's values, oldest first.
    let rows: [&[usize]; 7] =
        [&[1], &[300_000; 6], &[5, MIB + 1, 0, 5], &[MIB + 1, MIB + 1], &[9; 20], &[600_000], &[600_000, 1]];
    let mut all = Vec::new();
    for (row, lengths) in (b'a'..).zip(rows) {
        for (at, length) in lengths.iter().enumerate().rev() {
            // Row `a` lies above the lower bound.
            let pointer = at as u64 + if row == b'a' { 9 } else { 1 };
            store.put(&[row], WritePointer(pointer), Some(&vec![row; *length])).unwrap();
            all.push((vec![row], pointer, *length));
        }
    }
    assert_eq!(walk(&store, 100), all);
    all.retain(|version| version.1 <= 2);
    assert_eq!(walk(&store, 2), all);
    assert_eq!(store.versions(b"b", WritePointer::MAX, 6).unwrap().newest.len(), 6, "only pages end early");
}

fn long_keys_count_towards_a_page(store: impl Store) {
    let rows: Vec<_> = (0..500_u16).map(|number| [&[b'k'; 2_500][..], &number.to_be_bytes()].concat()).collect();
    store.put_all(WritePointer(1), &rows.iter().map(|row| (&row[..], None)).collect::<Vec<_>>()).unwrap();
    assert!(walk(&store, 1).into_iter().map(|version| version.0).eq(rows));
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
        let answers = store.partitions().unwrap().read(&reads).unwrap();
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
    // Only a direct store can have versions of invalid transactions.
    let invalid = if IS_LOGGED.get() { 0 } else { 3 };
    for _ in 0..invalid {
        harness.store.leave_versions_from(2);
        let invalid = db.run_with(once(), |tx| (1..3).try_for_each(|key| tx.put(&table, &[key], &value(8))));
        assert!(invalid.is_err());
        harness.store.unhook();
    }
    let check = || {
        let (view, expected) = (db.snapshot().unwrap(), [0, 1, 2].map(value));
        assert!(view.scan(&table, ..).unwrap().map(|entry| entry.unwrap().value).eq(expected.clone()));
        assert!(view.get(&table, &[1]).unwrap() == Some(value(1)));
        if IS_LOGGED.get() {
            return;
        }
        let mut copied = Vec::new();
        let copy = |row: &[u8], version: &Version| {
            copied.extend(table.key_of(row).and(version.value.clone()));
            Ok::<_, Error>(())
        };
        backup::copy(db, view.snapshot(), copy).unwrap();
        assert!(copied == expected);
    };
    check();
    let cleaned = db.clean(&StoreName::new("store").unwrap()).unwrap();
    assert_eq!((cleaned.rows, cleaned.outdated, cleaned.invalid), (3, 3, invalid));
    check();
}
