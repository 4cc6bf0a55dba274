//! Single calls of a store, and assertions about their errors.

use std::fmt::Debug;

use seriatim_kv::core::WritePointer;
use seriatim_kv::store::partitions::{Query, Reach, Read, Store};
use seriatim_kv::{AnyStore, Durability, StoreError};

use crate::shared::partitions::{self, create, removal, step};

/// The store, after it has got the partitions for the calls below.
pub fn created<S: Store>(store: S) -> S {
    create(&store);
    store
}

/// Puts a version of one row, whose value is `value VERSION`. A store never repeats this step by itself.
pub fn put(store: &impl Store, version: u64) -> Result<(), StoreError> {
    let value = format!("value {version}");
    let headers = store.apply(&[step(0, 0, &[partitions::put(b"row", version, Some(value.as_bytes()))], &[])])?;
    assert!(headers[0].is_some(), "the store has no partition");
    Ok(())
}

pub fn remove(store: &impl Store, version: u64) -> Result<(), StoreError> {
    store.apply(&[step(0, 0, &[], &[removal(b"row", version, Reach::Only)])]).map(drop)
}

/// The versions of that row.
pub fn read(store: &impl Store) -> Result<Vec<u64>, StoreError> {
    let query = Query::Row { row: b"row".into(), at_most: WritePointer::MAX, limit: 1_000 };
    let rows = store.read(&[Read { partition: 0, query }])?.remove(0).page.rows;
    Ok(rows.iter().flat_map(|found| &found.versions.newest).map(|version| version.pointer.0).collect())
}

pub fn confirm(store: &impl Store) -> Result<(), StoreError> {
    store.confirm(&[0], 0, &|| std::time::Duration::ZERO).map(drop)
}

pub fn connect(address: &str, durability: Durability) -> Result<(), StoreError> {
    AnyStore::connect(address, durability).map(drop)
}

#[track_caller]
pub fn assert_refused(result: Result<impl Debug, StoreError>, why: &str) {
    let is_right = matches!(&result, Err(StoreError::Refused { source, .. }) if source.to_string().contains(why));
    assert!(is_right, "not refused with {why:?}: {result:?}");
}

#[track_caller]
pub fn assert_doubtful(result: Result<impl Debug, StoreError>, why: &str) {
    let is_right = matches!(&result, Err(StoreError::Doubtful { source, .. }) if source.to_string().contains(why));
    assert!(is_right, "not doubtful with {why:?}: {result:?}");
}
