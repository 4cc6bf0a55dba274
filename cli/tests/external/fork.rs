//! A database in Redis across a real `fork()`.

use std::env;
use std::process::Command;

use seriatim_client::Client;
use seriatim_kit::Redis;
use seriatim_kv::{Db, Durability, RedisStore, Table};

use crate::common::Served;
use crate::common::fork::fork;

/// Is set in the process that runs only the test of this file.
const ALONE: &str = "SERIATIM_TEST_ALONE";

/// The parent's threads are at work during the forks. Children end with and without a drop.
fn increment_in_parent_and_children(client: &Client) {
    let directory = tempfile::tempdir().unwrap();
    let redis = Redis::start(Redis::command(), directory.path(), "").unwrap();
    let mut db = Some(Db::new(RedisStore::connect(&redis.address(), Durability::Process).unwrap(), client.clone()));
    db.as_ref().unwrap().init_logged().unwrap();
    let increment = |db: &Db| {
        let next = |count: Option<&[u8]>| Some(vec![count.map_or(1, |count| count[0] + 1)]);
        db.run(|tx| tx.fetch_update(&db.table("t"), b"n", next)).unwrap().map_or(0, |count| u64::from(count[0]))
    };
    for round in 0..10 {
        assert_eq!(increment(db.as_ref().unwrap()), 2 * round);
        let mut view = db.as_ref().unwrap().snapshot().ok();
        let child = fork(&mut || {
            let before = increment(db.as_ref().unwrap());
            let seen = view.take().unwrap().get(&Table::new("t"), b"n").unwrap().unwrap()[0];
            db.take_if(|_| round % 2 == 0);
            vec![before, seen.into()]
        });
        assert_eq!(child(), [2 * round + 1; 2]);
    }
}

/// A child would keep the sockets and directory locks of concurrent tests open, so the test runs itself again in a new process.
#[test]
fn children_share_a_database() {
    if env::var_os(ALONE).is_some() {
        let served = Served::start(&[]);
        increment_in_parent_and_children(&served.connect());
    } else {
        let mut test = Command::new(env::current_exe().unwrap());
        let output = test.arg("children_share_a_database").env(ALONE, "1").output().unwrap();
        let printed = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && printed.contains(" 1 passed"), "{printed}");
    }
}
