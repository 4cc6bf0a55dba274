//! One database in stores of all kinds.

use seriatim_kv::{AnyStore, Db, Durability, FjallStore, MemoryStore};

use crate::shared::bank::tail_bytes;
use crate::support::accounts::{set, sum};
use crate::support::redis::RedisServer;
use crate::support::serving::Serving;
use crate::support::{name, postgres};

#[test]
fn stores_of_all_kinds_make_one_database() {
    let (redis, postgres) = (RedisServer::start(), postgres::store());
    let (directory, server) = (tempfile::tempdir().unwrap(), Serving::start());
    let fjall = FjallStore::open(&directory, Durability::Process).unwrap();
    let stores: [AnyStore; 4] = [fjall.into(), MemoryStore::new().into(), postgres.into(), redis.store().into()];
    let db = Db::sharded(["fjall", "memory", "postgres", "redis"].map(name).into_iter().zip(stores), server.client());
    db.init_logged().unwrap();
    set(&db, 2).and_then(|()| db.catch_up()).unwrap();
    assert_eq!((sum(&db).unwrap(), tail_bytes(&db)), (120, 0));
    assert!(db.feed_report().unwrap().is_sound());
}
