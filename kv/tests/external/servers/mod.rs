//! Stores on real servers that fill up, fail over, restart, hang, or are badly configured.

mod confirmations;
mod conformance;
mod deployments;
mod partitions;
mod postgres;
mod postgres_access;
mod postgres_layout;
mod postgres_tls;
#[cfg(all(feature = "client", feature = "embedded"))]
mod rebuilds;
mod reconnects;
mod redis;
mod redis_chunks;
mod traffic;

use std::fmt::Debug;

use seriatim_kv::core::WritePointer;
use seriatim_kv::{AnyStore, Durability, PostgresStore, RedisStore, Store, StoreError};

fn put(store: &impl Store, version: u64) -> Result<(), StoreError> {
    store.put(b"row", WritePointer(version), Some(b"value"))
}

fn remove(store: &impl Store, version: u64) -> Result<(), StoreError> {
    store.remove(b"row", WritePointer(version))
}

fn read(store: &impl Store) -> Result<Vec<u64>, StoreError> {
    Ok(store.versions(b"row", WritePointer::MAX, 100)?.newest.iter().map(|version| version.pointer.0).collect())
}

fn connect(address: &str, durability: Durability) -> Result<(), StoreError> {
    AnyStore::connect(address, durability).map(drop)
}

#[track_caller]
fn assert_refused(result: Result<impl Debug, StoreError>, why: &str) {
    let is_right = matches!(&result, Err(StoreError::Refused { source, .. }) if source.to_string().contains(why));
    assert!(is_right, "not refused with {why:?}: {result:?}");
}

#[track_caller]
fn assert_doubtful(result: Result<impl Debug, StoreError>, why: &str) {
    let is_right = matches!(&result, Err(StoreError::Doubtful { source, .. }) if source.to_string().contains(why));
    assert!(is_right, "not doubtful with {why:?}: {result:?}");
}

#[test]
fn errors_do_not_quote_passwords() {
    let directory = tempfile::tempdir().unwrap();
    let missing = directory.path().join("missing").display().to_string();
    for address in [
        format!("host={missing} user=app password=hunter2"),
        format!("host={missing} password=hunter2:x"),
        format!("host={missing} password=hunter2://x"),
        format!("host={missing} password=my hunter2=x"),
        format!("postgres:///?host={missing}&password=a&hunter2=b"),
        format!("redis+unix://{missing}?pass=hunter2"),
        format!("redis+unix://{missing}?pass=a&protocol=hunter2"),
    ] {
        let errors = [
            connect(&address, Durability::Sync).err(),
            RedisStore::connect(&address, Durability::Sync).err(),
            PostgresStore::connect(&address, Durability::Sync).err(),
        ];
        let text = errors.map(|error| format!("{0} {0:?}", error.unwrap())).concat();
        assert!(!text.contains("hunter2"), "{text}");
    }
}

/// One test for both stores, so that their timeouts run at the same time.
#[test]
fn hanging_servers_time_out_as_doubtful() {
    std::thread::scope(|scope| {
        scope.spawn(redis::hang);
        postgres::hang();
    });
}
