//! A Redis that is too full to take further entries.

use std::collections::BTreeMap;
use std::sync::Arc;

use seriatim_kit::wait_until;
use seriatim_kv::{Coordinator, Db, Table};

use crate::shared::rows::{contents, delete_all, put_all};
use crate::support::redis::RedisServer;
use crate::support::{Sequencer, name};

/// The deletes wait behind puts that stay, and behind more deleted ones than the store can hold at once.
#[test]
fn deleted_rows_make_room_once_no_snapshot_needs_them() {
    let redis = RedisServer::start();
    let (sequencer, table) = (Arc::new(Sequencer::default()), Table::new("t"));
    let db = Db::new(redis.store(), Arc::clone(&sequencer));
    db.init_logged_with(2).unwrap();
    for is_cleaned in [false, true] {
        redis.run("CONFIG SET maxmemory 0");
        put_all(&db, &table, 0..200, &[1; 10_000]);
        db.catch_up().unwrap();
        let used: u64 = redis.info("used_memory").parse().unwrap();
        redis.run(&format!("CONFIG SET maxmemory {}", used - 500_000));
        put_all(&db, &table, 1_000..1_010, &[2; 10_000]);
        put_all(&db, &table, 200..600, &[1; 10_000]);
        let (before, needed) = (db.snapshot().unwrap(), Coordinator::snapshot(&*sequencer).unwrap());
        sequencer.add_reader(&needed);
        delete_all(&db, &table, 0..600);
        assert!(db.clean(&name("cleaner")).unwrap_err().to_string().contains("maxmemory"));
        assert_eq!(contents(&before, &table).len(), 610);

        sequencer.remove_reader(&needed);
        match is_cleaned {
            true => drop(db.clean(&name("cleaner")).unwrap()),
            false => wait_until("the store has caught up", || db.collect_due().and(db.catch_up()).is_ok()),
        }
        let left = BTreeMap::from_iter((1_000..1_010).map(|key| (key, 2)));
        assert_eq!(contents(&db.snapshot().unwrap(), &table), left);
    }
}
