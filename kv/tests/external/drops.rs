//! Dropping a table in a full Redis.

use std::sync::Arc;

use seriatim_kit::wait_until;
use seriatim_kv::{Db, Table};

use crate::shared::rows::{count, fill};
use crate::support::Sequencer;
use crate::support::accounts::accounts;
use crate::support::redis::RedisServer;

#[test]
fn drop_makes_room_in_a_full_store() {
    let redis = RedisServer::start();
    let (sequencer, kept) = (Arc::new(Sequencer::default()), Table::new("kept"));
    let db = Db::new(redis.store(), Arc::clone(&sequencer));
    db.init_logged_with(2).unwrap();
    fill(&db, &accounts(), 200, &[1; 10_000]);
    db.catch_up().unwrap();
    let used: u64 = redis.info("used_memory").parse().unwrap();
    redis.run(&format!("CONFIG SET maxmemory {}", used - 500_000));
    fill(&db, &kept, 10, &[2; 10_000]);
    assert!(db.catch_up().unwrap_err().to_string().contains("maxmemory"));

    assert!(db.drop_table("accounts").unwrap());
    assert_eq!(count(&db, &accounts()), 0);
    wait_until("the store has caught up", || db.collect_due().and(db.catch_up()).is_ok());
    assert_eq!((count(&db, &accounts()), count(&db, &kept)), (0, 10));
}
