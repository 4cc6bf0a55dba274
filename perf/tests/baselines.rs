//! Verifies that the baselines do the work they claim.

use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use seriatim_perf::baseline::cold_read::{files_of, make_cold, read};
use seriatim_perf::baseline::echo::{EchoLoad, EchoServer, FRAME_BYTES_MIN, echo};
use seriatim_perf::baseline::sync_write::{BLOCK_BYTES, Engine, SyncFile, SyncPath};

#[test]
fn echo_transfers_all_bytes_of_all_steps() {
    let server = EchoServer::start().expect("starts");
    let time = Duration::from_millis(50);
    let load = EchoLoad { connections: 3, depth: 16, steps: vec![(2.5, 20.0), (45.0, 3.0)], draw: (1000, 4), time };
    let echoed = echo(server.address(), &load).expect("echoes");
    assert!(echoed.operations > 0 && echoed.elapsed >= time, "{echoed:?}");
    // Each completed operation has two samples; one in flight has at most one.
    let answered = echoed.latency_ns.len();
    let in_flight = 3 * 16;
    assert!((2 * echoed.operations..=2 * echoed.operations + in_flight).contains(&answered), "{echoed:?}");
    // Each operation in flight has at most one frame without a reply.
    let (sent, received) = (45.0 * echoed.operations as f64, 20.0 * echoed.operations as f64);
    assert!(echoed.sent as f64 >= sent && echoed.received as f64 >= received, "{echoed:?}");
    let frames = echoed.frames + in_flight;
    let most = |each: f64| each * (echoed.operations + in_flight) as f64 + (frames * u64::from(FRAME_BYTES_MIN)) as f64;
    assert!(echoed.sent as f64 <= most(47.5) && echoed.received as f64 <= most(23.0), "{echoed:?}");
}

#[test]
fn at_depth_one_a_round_trip_carries_exactly_its_bytes() {
    let server = EchoServer::start().expect("starts");
    let load =
        EchoLoad { connections: 1, depth: 1, steps: vec![(48.0, 16.0)], draw: (1, 0), time: Duration::from_millis(20) };
    let echoed = echo(server.address(), &load).expect("echoes");
    assert_eq!((echoed.frames, echoed.latency_ns.len()), (echoed.operations, echoed.operations));
    assert_eq!((echoed.sent, echoed.received), (48 * (echoed.operations + 1), 16 * echoed.operations));
}

#[test]
fn every_write_is_synced_and_is_in_the_file() {
    // Under the target directory: an in-memory file system may not support direct I/O.
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    for (engine, path) in ways() {
        let name = directory.path().join(format!("{engine:?}-{path:?}"));
        let mut file = match SyncFile::create(&name, 8 * BLOCK_BYTES as u64, path, engine) {
            Err(error) if engine == Engine::Ring => {
                println!("skipped: this kernel denies io_uring: {error}");
                continue;
            }
            made => made.expect("made"),
        };
        let made = std::fs::metadata(&name).expect("there");
        assert_eq!((made.len(), made.blocks() * 512 >= made.len()), (8 * BLOCK_BYTES as u64, true), "written ahead");
        let synced = file.write(BLOCK_BYTES + 1, 3).expect("written");
        assert_eq!((synced.writes, synced.bytes, synced.latency_ns.len()), (3, 6 * BLOCK_BYTES as u64, 3));
        let bytes = std::fs::read(&name).expect("readable");
        assert!(bytes[..6 * BLOCK_BYTES].iter().all(|byte| *byte == 0xa5));
        assert!(bytes[6 * BLOCK_BYTES..].iter().all(|byte| *byte == 0), "no write was larger than it says");
    }
}

/// Checks only a lower bound, since other processes flush too. Needs a single disk with a write-back cache, and a
/// kernel that counts flushes.
#[test]
fn synced_writes_flush_the_disk_cache() {
    let directory = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).expect("a directory");
    for (engine, path) in ways() {
        let Ok(mut file) = SyncFile::create(&directory.path().join("file"), 1 << 20, path, engine) else { continue };
        let device = std::fs::metadata(directory.path()).expect("there").dev();
        let Some(before) = flushes(device) else {
            println!("skipped: the flushes of this disk cannot be counted");
            return;
        };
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

/// Every way of writing.
fn ways() -> impl Iterator<Item = (Engine, SyncPath)> {
    let paths = [SyncPath::Direct, SyncPath::Buffered];
    [Engine::Calls, Engine::Ring].into_iter().flat_map(move |engine| paths.map(|path| (engine, path)))
}

#[test]
fn every_byte_is_read_and_counts_for_the_checksum() {
    let directory = tempfile::tempdir().expect("a directory");
    let all: Vec<u8> = (0..3_000_001u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
    for (name, part) in [("a", &all[..1_000_000]), ("b", &all[1_000_000..])] {
        std::fs::write(directory.path().join(name), part).expect("written");
    }
    let files = files_of(directory.path()).expect("listed");
    make_cold(&files).expect("evicted");
    let seen = read(&files, u64::MAX).expect("read");
    assert_eq!((seen.bytes, seen.crc), (all.len() as u64, crc32c::crc32c(&all)));
    let seen = read(&files, 2_000_000).expect("read");
    assert_eq!((seen.bytes, seen.crc), (2_000_000, crc32c::crc32c(&all[..2_000_000])));
}
