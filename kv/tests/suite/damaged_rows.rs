//! Damaged rows of the embedded store during a repair.

use std::fs;
use std::ops::ControlFlow;
use std::path::Path;

use seriatim_kv::Db;
use seriatim_kv::core::feed::{FeedReply, FeedRequest};
use seriatim_kv::hosted::Host;
use seriatim_kv::rebuild::{self, Outcome, Request, Stage};
use seriatim_stores::calls::encoding::Encode;
use seriatim_stores::calls::{FORMAT, Operation};

const ROWS: u64 = 400;
const DAMAGED_KEY: u64 = 200;

fn value(key: u64) -> Vec<u8> {
    let mut value = vec![0; 100];
    fastrand::Rng::with_seed(key).fill(&mut value);
    value
}

fn fill(db: &Db) {
    db.run(|tx| (0..ROWS).try_for_each(|key| tx.put(&db.table("rows"), &key.to_be_bytes(), &value(key)))).unwrap();
}

/// Flips a bit in each copy of one row's value.
fn damage(directory: &Path) {
    let needle = value(DAMAGED_KEY);
    for path in directory.join("store/keyspaces/1/tables").read_dir().unwrap().map(|entry| entry.unwrap().path()) {
        let mut content = fs::read(&path).unwrap();
        while let Some(offset) = content.windows(needle.len()).position(|bytes| bytes == needle) {
            content[offset] ^= 1;
        }
        fs::write(path, content).unwrap();
    }
}

fn create(directory: &Path) -> Db {
    let db = Db::open(directory).unwrap();
    db.init_logged_with(4).unwrap();
    fill(&db);
    db.catch_up().unwrap();
    db
}

#[test]
fn repair_keeps_the_history_while_it_reads() {
    let directory = tempfile::tempdir().unwrap();
    let feed = create(directory.path()).verify().unwrap().feed;
    damage(directory.path());
    let db = Db::open(&directory).unwrap();
    assert!(!rebuild::verify_files(&db).unwrap().is_empty());
    let sequencer = db.embedded_sequencer().unwrap();
    let is_kept = || match sequencer.feed(FeedRequest::History(feed)).unwrap() {
        FeedReply::History(history) => history.stores[0].repaired_to.is_some(),
        reply => panic!("{reply:?}"),
    };
    let mut was_kept = None;
    let rebuilt = rebuild::run(&db, Request::default(), &mut |at| {
        if at.stage == Stage::History {
            was_kept.get_or_insert_with(is_kept);
        }
        ControlFlow::Continue(())
    });
    assert_eq!((rebuilt.unwrap().outcome, was_kept, is_kept()), (Outcome::Done, Some(true), false));
}

#[test]
fn command_may_not_repair_while_the_server_heals() {
    let directory = tempfile::tempdir().unwrap();
    let db = create(directory.path());
    let host = Host::new(db.clone()).unwrap();
    for operation in [Operation::Restore, Operation::RemoveUnrestored, Operation::EndLoss] {
        for is_healing in [true, false] {
            rebuild::expect_healing(&db, is_healing);
            // The call has no arguments, so it is unreadable unless the server refuses it first.
            let (mut call, mut answer) = (vec![FORMAT], Vec::new());
            operation.encode_to(&mut call);
            host.call_store(&call, None, &|| false, &mut answer).ok();
            assert_eq!(String::from_utf8_lossy(&answer).contains("repairing them itself"), is_healing);
        }
    }
}
