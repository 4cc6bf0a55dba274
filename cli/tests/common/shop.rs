//! An embedded database with a backup of all its moments.

use std::path::PathBuf;
use std::{fs, iter};

use serde_json::Value;
use seriatim_core::{Published, WritePointer};
use seriatim_kv::{Db, Error, FeedPosition, FollowOptions, RunOptions, Tx};
use seriatim_net::{Clock, SavedState, SystemClock};
use seriatim_wal::{DiskOptions, DiskStorage};

use crate::common::{Ended, Served, command};

/// A directory with the embedded database `shop`, whose backup `backup` begins before the first commit.
pub struct Shop {
    pub home: tempfile::TempDir,
}

impl Shop {
    pub fn new() -> Shop {
        Shop::dated(SystemClock::default().wall_ms())
    }

    /// A shop whose sequencer goes on from this time, if the clock is far from it.
    pub fn dated(ms: u64) -> Shop {
        let shop = Shop { home: tempfile::tempdir().unwrap() };
        let state = Published::continuing(WritePointer::at_ms(ms), iter::empty(), 16);
        SavedState::create(DiskStorage::new(shop.path("shop/log"), DiskOptions::default()), &state, ms).unwrap();
        fs::create_dir(shop.path("temp")).unwrap();
        shop.open("shop").init_logged().unwrap();
        shop.back_up();
        shop
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    pub fn open(&self, name: &str) -> Db {
        Db::open(self.path(name)).unwrap()
    }

    pub fn run(&self, line: &str) -> Ended {
        Ended::after(command(&format!("tables {line}")).current_dir(&self.home).env("TMPDIR", self.path("temp")))
    }

    pub fn back_up(&self) {
        self.run("backup --data shop --to backup -o json").ok();
    }

    pub fn serve(&self, name: &str) -> Served {
        Served::tables(command(&format!("tables serve --data {name} --conflict-index-mb 4")).current_dir(&self.home))
    }
}

/// The position after the last commit.
pub fn end(db: &Db) -> FeedPosition {
    db.follow(FollowOptions::default()).unwrap().position()
}

/// Runs a transaction, and returns its commit number.
pub fn commit(db: &Db, work: impl FnMut(&mut Tx<'_>) -> Result<(), Error>) -> u64 {
    db.run_with(RunOptions::default(), work).unwrap().csn.unwrap().0
}

pub const HOUR_MS: u64 = 3_600_000;
pub const DAY_MS: u64 = 24 * HOUR_MS;

#[track_caller]
pub fn assert_deadlines(export: Ended, expected_ms: &[u64]) {
    let exported = export.prints(0, "expires_ms");
    assert_eq!(exported.lines().count(), expected_ms.len(), "{exported}");
    for (line, expected_ms) in exported.lines().zip(expected_ms) {
        let deadline_ms = serde_json::from_str::<Value>(line).unwrap()["expires_ms"].as_u64().unwrap();
        assert!(deadline_ms.abs_diff(*expected_ms) < 600_000, "{line} instead of {expected_ms}");
    }
}
