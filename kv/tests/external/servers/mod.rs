//! Stores on real servers that fill up, fail over, restart, hang, or are badly configured.

mod confirmations;
mod deployments;
mod partitions;
mod postgres;
mod postgres_access;
mod postgres_lines;
mod postgres_tls;
mod rebuilds;
mod reconnects;
mod redis;
mod redis_chunks;
mod traffic;

use crate::support::calls::{assert_doubtful, assert_refused, confirm, connect, created, put, read, remove};
use seriatim_kv::{Durability, PostgresStore, RedisStore};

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
