//! Writing, counting and reading many rows.

use std::collections::BTreeMap;
use std::ops::Range;

use seriatim_kv::backup::Copier;
use seriatim_kv::{Db, Table, Version, View};

/// The rows that a backup of a quiet database gets.
pub fn copy_rows(db: &Db) -> Vec<(Vec<u8>, Version)> {
    db.catch_up().unwrap();
    let mut copier = Copier::begin(db).unwrap();
    std::iter::from_fn(|| copier.next_page().unwrap()).flatten().map(|copied| (copied.row, copied.version)).collect()
}

pub fn put_all(db: &Db, table: &Table, keys: Range<u16>, value: &[u8]) {
    db.run(|tx| keys.clone().try_for_each(|key| tx.put(table, &key.to_be_bytes(), value))).unwrap();
}

pub fn delete_all(db: &Db, table: &Table, keys: Range<u16>) {
    db.run(|tx| keys.clone().try_for_each(|key| tx.delete(table, &key.to_be_bytes()))).unwrap();
}

/// The first byte of each value. The reverse scan comes first, so that the cache cannot answer it.
pub fn contents(view: &View, table: &Table) -> BTreeMap<u16, u8> {
    let [descending, ascending] = [view.scan_reverse(table, ..), view.scan(table, ..)].map(|scan| {
        let entries = scan.unwrap().map(Result::unwrap);
        Vec::from_iter(entries.map(|entry| (u16::from_be_bytes(entry.key[..].try_into().unwrap()), entry.value[0])))
    });
    assert!(descending.iter().rev().eq(&ascending));
    BTreeMap::from_iter(ascending)
}

pub fn fill(db: &Db, table: &Table, count: u16, value: &[u8]) {
    db.run(|tx| (0..count).try_for_each(|key| tx.put(table, &key.to_be_bytes(), value))).unwrap();
}

pub fn count(db: &Db, table: &Table) -> usize {
    db.snapshot().unwrap().scan(table, ..).unwrap().map(Result::unwrap).count()
}
