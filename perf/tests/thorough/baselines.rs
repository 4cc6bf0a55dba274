//! The baseline of synced writes, as the disk's counters show it.

use std::os::unix::fs::MetadataExt;

use crate::common::ways;
use seriatim_perf::baseline::sync_write::{BLOCK_BYTES, SyncFile};

/// Checks only a lower bound, since other processes flush too. Needs a single disk with a write-back cache, and a
/// kernel that counts flushes.
#[test]
fn synced_writes_flush_the_disk_cache() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    for (engine, path) in ways() {
        let mut file = SyncFile::create(&directory.path().join("file"), 1 << 20, path, engine).expect("made");
        let device = std::fs::metadata(directory.path()).expect("there").dev();
        let before =
            flushes(device).expect("this test needs the target directory on a whole disk with a write-back cache");
        file.write(BLOCK_BYTES, 64).expect("written");
        let after = flushes(device).expect("counted before");
        // Concurrent syncs can share one flush.
        assert!(after - before >= 32, "{engine:?} {path:?}: {} flushes for 64 writes", after - before);
    }
}

/// The disk's number of cache flushes; `None` without a write-back cache or a counter.
fn flushes(device: u64) -> Option<u64> {
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let of_device = format!("/sys/dev/block/{major}:{minor}");
    let cache = std::fs::read_to_string(format!("{of_device}/queue/write_cache")).ok()?;
    let counts = std::fs::read_to_string(format!("{of_device}/stat")).ok()?;
    // Field 16: completed flushes.
    let flushes = counts.split_whitespace().nth(15)?.parse().ok()?;
    (cache.trim() == "write back").then_some(flushes)
}
