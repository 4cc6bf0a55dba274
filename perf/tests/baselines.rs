//! Yardsticks do the work that they claim.

use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use seriatim_perf::baseline::cold_read::{files_of, make_cold, read};
use seriatim_perf::baseline::echo::{EchoLoad, EchoServer, FRAME_BYTES_MIN, echo};
use seriatim_perf::baseline::sync_write::{BLOCK_BYTES, Engine, SyncFile, SyncPath};

#[test]
fn every_byte_is_echoed_and_every_operation_goes_all_its_steps() {
    let server = EchoServer::start().expect("starts");
    let time = Duration::from_millis(50);
    let load = EchoLoad { connections: 3, depth: 16, steps: vec![(2.5, 20.0), (45.0, 3.0)], draw: (1000, 4), time };
    let echoed = echo(server.address(), &load).expect("echoes");
    assert!(echoed.operations > 0 && echoed.elapsed >= time, "{echoed:?}");
    // One operation of each step was measured for each that went all the way, and some are on their way.
    let answered = echoed.latency_ns.len();
    let in_flight = 3 * 16;
    assert!((2 * echoed.operations..=2 * echoed.operations + in_flight).contains(&answered), "{echoed:?}");
    // Of what was sent, one frame of each operation in flight at most has no answer yet.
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
    // Beside the test's own files: a file system in memory may take no direct writes.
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

/// Others may flush as well, so this says that it is not too few. It can be seen where the file lies on one disk with a
/// cache of its own, and where the kernel counts flushes.
#[test]
fn the_disk_is_told_to_keep_every_write() {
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
        // One flush may serve two who wait for it at the same time.
        assert!(after - before >= 32, "{engine:?} {path:?}: {} flushes for 64 writes", after - before);
    }
}

/// How often a disk was told to write its cache away; `None` if it has none, or nobody counts.
fn flushes(device: u64) -> Option<u64> {
    let (major, minor) = (rustix::fs::major(device), rustix::fs::minor(device));
    let of_device = format!("/sys/dev/block/{major}:{minor}");
    let cache = std::fs::read_to_string(format!("{of_device}/queue/write_cache")).ok()?;
    let counts = std::fs::read_to_string(format!("{of_device}/stat")).ok()?;
    // The sixteenth number: flushes that are over.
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
    make_cold(&files).expect("let go of");
    let seen = read(&files, u64::MAX).expect("read");
    assert_eq!((seen.bytes, seen.crc), (all.len() as u64, crc32c::crc32c(&all)));
    let seen = read(&files, 2_000_000).expect("read");
    assert_eq!((seen.bytes, seen.crc), (2_000_000, crc32c::crc32c(&all[..2_000_000])));
}
