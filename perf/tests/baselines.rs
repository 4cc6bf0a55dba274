//! Verifies that the baselines do the work they claim.

use std::time::Duration;

use seriatim_perf::baseline::cold_read::{files_of, make_cold, read};
use seriatim_perf::baseline::echo::{EchoLoad, EchoServer, FRAME_BYTES_MIN, echo};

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
