//! Single calls of a store, and assertions about their errors.

use std::fmt::Debug;

use seriatim_kv::core::WritePointer;
use seriatim_kv::{AnyStore, Durability, Store, StoreError};

pub fn put(store: &impl Store, version: u64) -> Result<(), StoreError> {
    store.put(b"row", WritePointer(version), Some(b"value"))
}

pub fn remove(store: &impl Store, version: u64) -> Result<(), StoreError> {
    store.remove(b"row", WritePointer(version))
}

pub fn read(store: &impl Store) -> Result<Vec<u64>, StoreError> {
    Ok(store.versions(b"row", WritePointer::MAX, 100)?.newest.iter().map(|version| version.pointer.0).collect())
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
