//! Embedded databases that are opened long after their last write.

use std::path::Path;

use seriatim_core::Published;
use seriatim_kv::Db;
use seriatim_net::{Clock, SavedState, SystemClock};
use seriatim_wal::{DiskOptions, DiskStorage, Inspection};
use tempfile::TempDir;

use crate::common::{Served, command};

const DAY_MS: u64 = 24 * 3_600_000;

fn last_written(days_ago: u64) -> TempDir {
    let directory = tempfile::tempdir().unwrap();
    let storage = DiskStorage::new(directory.path().join("log"), DiskOptions::default());
    SavedState::create(storage, &Published::new(16), SystemClock::default().wall_ms() - days_ago * DAY_MS).unwrap();
    directory
}

/// By how many days the last time in the log is behind the clock.
fn days_behind(directory: &Path) -> u64 {
    let log = Inspection::open(directory.join("log")).unwrap().recover().unwrap();
    (SystemClock::default().wall_ms() + DAY_MS / 2 - log.latest_time_ms()) / DAY_MS
}

fn serve_a_commit(directory: &Path, flags: &str) {
    let served = Served::tables(command(&format!("tables serve --data . {flags}")).current_dir(directory));
    served.run("tables put t k v").prints(0, "committed");
    served.stop();
}

#[test]
fn table_server_starts_after_a_pause_of_any_length() {
    let (holiday, years) = (last_written(8), last_written(1_000));
    for (directory, flags, behind) in [(&holiday, "", 0), (&years, "", 1_000), (&years, "--accept-clock", 0)] {
        serve_a_commit(directory.path(), flags);
        assert_eq!(days_behind(directory.path()), behind, "{flags}");
    }
}

#[test]
fn program_opens_its_database_after_a_pause_of_any_length() {
    let directory = last_written(1_000);
    Db::open(&directory).unwrap();
    assert_eq!(days_behind(directory.path()), 1_000);
    Db::open_accepting_clock(&directory).unwrap();
    assert_eq!(days_behind(directory.path()), 0);
}
