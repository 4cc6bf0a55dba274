//! State that has to last over many runs: the distance to the next image, and the greatest commit time.

use crate::common::{Writer, payload, small};
use seriatim_wal::{Files, MemoryStorage, Stamp};

/// Four segments, as with a server's defaults.
const IMAGE_EVERY: u64 = 256 << 10;

/// Starts 100 times, writes `groups` groups of 8 KiB in each run, and returns the most bytes and files ever found.
fn peak_over_restarts(groups: u64) -> (u64, usize) {
    let (mut storage, mut taken, mut peak) = (MemoryStorage::new(), Vec::new(), (0, 0));
    storage.assume_page_cache();
    for run in 0..100 {
        let mut writer = Writer::reopen(storage.clone(), small(), &taken);
        for _ in 0..groups {
            writer.commit(1, &payload(run, 7000));
            if writer.log.wants_image(IMAGE_EVERY) {
                writer.log.save_image(writer.log.durable(), Box::new(|_| Ok(()))).unwrap();
            }
        }
        if run % 2 == 0 {
            writer.close();
        }
        taken = writer.taken;
        peak = (peak.0.max(storage.used_bytes()), peak.1.max(storage.list().unwrap().files.len()));
    }
    peak
}

#[test]
fn log_size_stays_flat_over_restarts() {
    let (bytes, _) = peak_over_restarts(12);
    assert!(bytes < 4 * IMAGE_EVERY, "{bytes} bytes");
}

#[test]
fn short_runs_do_not_pile_up_segments() {
    let (_, files) = peak_over_restarts(1);
    // 16 after each of two images, as many awaiting recycling, and the files of every log.
    assert!(files <= 3 * 16 + 6, "{files} files");
}

#[test]
fn failed_image_is_retried_later_and_after_a_restart() {
    let storage = MemoryStorage::new();
    let mut writer = Writer::reopen(storage.clone(), small(), &[]);
    for expected in [64, 8] {
        for _ in 0..expected {
            assert!(!writer.log.wants_image(IMAGE_EVERY));
            writer.commit(1, b"one block");
        }
        assert!(writer.log.wants_image(IMAGE_EVERY));
        writer.log.save_image(writer.log.durable(), Box::new(|_| Err(std::io::Error::other("no")))).unwrap();
        writer.log.wait_for_image().unwrap_err();
    }
    let writer = writer.restart(storage, small());
    assert_eq!(writer.log.bytes_since_image(), 72 * 4096);
    assert!(writer.log.wants_image(IMAGE_EVERY));
}

#[test]
fn commit_times_never_go_back() {
    let storage = MemoryStorage::new();
    for run in [[(500, 500), (400, 500)], [(100, 500), (600, 600)]] {
        let (mut writer, _) = Writer::open(storage.clone(), small());
        for (commit_time_ms, expected) in run {
            writer.log.append(1, b"x").unwrap();
            writer.log.submit(&Stamp { commit_time_ms, ..Stamp::default() }).unwrap().unwrap();
            assert_eq!(writer.log.wait().unwrap().unwrap().stamp().commit_time_ms, expected);
        }
    }
}
