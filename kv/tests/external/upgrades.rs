//! The upgrade of a Redis store whose user lacks a right.

use std::sync::Arc;

use seriatim_kv::store::partitions::{Layout, Partitions};
use seriatim_kv::upgrade::{self};
use seriatim_kv::{AnyStore, Db, MemoryStore};

use crate::support::name;
use crate::support::redis::RedisServer;
use crate::support::serving::embedded;

#[test]
fn missing_right_stops_the_plan_and_leaves_stores_alone() {
    let redis = RedisServer::start();
    let first = Arc::new(MemoryStore::new());
    let stores: [(_, AnyStore); 2] = [(name("a"), Arc::clone(&first).into()), (name("b"), redis.store().into())];
    let db = Db::sharded(stores, embedded());
    db.init_logged_in_first_layout(2).unwrap();
    for denied in ["UNLINK", "ZADD", "ZREMRANGEBYLEX"] {
        redis.run(&format!("ACL SETUSER default -{denied}"));
        for error in [upgrade::plan(&db, &mut |_| {}).unwrap_err(), db.upgrade_stores().unwrap_err()] {
            assert!(error.to_string().contains(&format!("may not run {denied}")), "{error}");
        }
        assert_eq!(first.layout().unwrap(), Some(Layout::One), "{denied}");
        redis.run(&format!("ACL SETUSER default +{denied}"));
    }
    assert_eq!(db.upgrade_stores().unwrap(), ["a", "b"].map(name));
}
