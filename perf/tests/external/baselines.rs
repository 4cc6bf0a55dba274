//! The baseline of synced writes, which needs io_uring.

use std::os::unix::fs::MetadataExt;

use crate::common::ways;
use seriatim_perf::baseline::sync_write::{BLOCK_BYTES, SyncFile};

#[test]
fn every_write_is_synced_and_is_in_the_file() {
    // Under the target directory: an in-memory file system may not support direct I/O.
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    for (engine, path) in ways() {
        let name = directory.path().join(format!("{engine:?}-{path:?}"));
        let made = SyncFile::create(&name, 8 * BLOCK_BYTES as u64, path, engine);
        let mut file = made.expect("this test needs direct I/O, and a kernel that allows io_uring");
        let made = std::fs::metadata(&name).expect("there");
        assert_eq!((made.len(), made.blocks() * 512 >= made.len()), (8 * BLOCK_BYTES as u64, true), "written ahead");
        let synced = file.write(BLOCK_BYTES + 1, 3).expect("written");
        assert_eq!((synced.writes, synced.bytes, synced.latency_ns.len()), (3, 6 * BLOCK_BYTES as u64, 3));
        let bytes = std::fs::read(&name).expect("readable");
        assert!(bytes[..6 * BLOCK_BYTES].iter().all(|byte| *byte == 0xa5));
        assert!(bytes[6 * BLOCK_BYTES..].iter().all(|byte| *byte == 0), "no write was larger than it says");
    }
}
