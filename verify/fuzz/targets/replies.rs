//! Fuzzes reply decoding: a reply is rejected or fully decoded, with memory proportional to its size. Nothing may
//! panic.
//!
//! An input is a connection's byte stream. Snapshot deltas use sample snapshot 1 as their base.
#![no_main]

use libfuzzer_sys::fuzz_target;
use seriatim_core::{CommitNumber, Snapshot, SnapshotId, WritePointer};
use seriatim_fuzz::{begin_with, check_written, within};
use seriatim_wire::feed::{self, FeedOp};
use seriatim_wire::{
    BODY_BYTES_MAX, DecodeError, Frame, Frames, Op, Reply, SnapshotBytes, decode_snapshot, encode_snapshot, reply,
    samples,
};

/// Memory allowed per byte of a reply, and per reply. One byte can encode a chunk of a snapshot.
const MEMORY_PER_BYTE: usize = 64;
const MEMORY_ANYWAY: usize = 16 << 10;

/// The fields by which snapshots are compared.
fn essence(snapshot: &Snapshot) -> (SnapshotId, WritePointer, CommitNumber, u64) {
    (snapshot.id, snapshot.read_pointer, snapshot.csn, snapshot.digest())
}

/// Decodes a snapshot and checks that it round-trips.
fn check_snapshot(bytes: &SnapshotBytes<'_>) {
    let base = samples::snapshot(1);
    let memory = MEMORY_PER_BYTE * bytes.0.len() + MEMORY_ANYWAY;
    let Ok(snapshot) = within(memory, || decode_snapshot(bytes.0, Some(&base))) else { return };
    for base in [None, Some(&base)] {
        let mut written = Vec::new();
        encode_snapshot(&mut written, &snapshot, base);
        match decode_snapshot(&written, base) {
            Ok(again) => assert_eq!(essence(&again), essence(&snapshot)),
            error => panic!("{error:?} of {snapshot:?}"),
        }
    }
}

/// Iterates over all items of a reply, as a client does.
fn walk(frame: &Frame<'_>) -> Result<(), DecodeError> {
    match FeedOp::of_reply(frame.op) {
        Some(FeedOp::Commit) => {
            return feed::Outcomes::decode(frame.body).map(|all| assert_eq!(all.len(), all.count()));
        }
        Some(_) => return feed::decode_reply(frame.body).map(drop),
        None => {}
    }
    let (promised, found) = match Reply::decode(frame)? {
        Reply::Commit(outcomes) => (outcomes.len(), outcomes.count()),
        Reply::Abort(statuses) | Reply::Status(statuses) | Reply::Settle(statuses) => {
            (statuses.len(), statuses.count())
        }
        Reply::List(listing) => (listing.len(), listing.count()),
        Reply::CanCommit(results) => (results.len(), results.count()),
        Reply::Checkpoint(results) => (results.len(), results.count()),
        _ => (0, 0),
    };
    assert_eq!(found, promised);
    Ok(())
}

/// Reads a reply and writes it again.
fn written(frame: &Frame<'_>) -> Vec<u8> {
    let (mut bytes, id) = (Vec::new(), frame.id);
    let out = &mut bytes;
    if let Some(op) = FeedOp::of_reply(frame.op) {
        match op {
            FeedOp::Commit => feed::commit_reply(out, id, feed::Outcomes::decode(frame.body).expect("it was read")),
            _ => feed::reply(out, id, &feed::decode_reply(frame.body).expect("it was read")),
        }
        return bytes;
    }
    let op = Op::from_u8(frame.op & !Op::REPLY).unwrap_or(Op::Ping);
    match Reply::decode(frame).expect("it was read") {
        Reply::Hello(hello) => hello.encode(out, id),
        Reply::Begin(Ok((block, snapshot))) => reply::begin_encoded(out, id, block, snapshot.0),
        Reply::Begin(Err(error)) => reply::begin_refused(out, id, &error),
        Reply::Commit(outcomes) => reply::commit(out, id, outcomes),
        Reply::Abort(statuses) | Reply::Status(statuses) | Reply::Settle(statuses) => {
            reply::statuses(out, op, id, statuses);
        }
        Reply::Invalidate(bools) | Reply::Truncate(bools) => reply::bools(out, op, id, bools.iter()),
        Reply::Snapshot(snapshot) => reply::snapshot_encoded(out, id, snapshot.0),
        Reply::Timestamps(block) => reply::timestamps(out, id, &block),
        Reply::State(state) => reply::state(out, id, &state),
        Reply::List(listing) => {
            let more = listing.more;
            reply::list(out, id, more, &listing.collect::<Vec<_>>());
        }
        Reply::Reset { floor } => reply::reset(out, id, floor),
        Reply::Ping(bytes) => reply::ping(out, id, bytes),
        Reply::CanCommit(results) => reply::can_commit(out, id, results),
        Reply::Checkpoint(results) => reply::checkpoint(out, id, results),
        Reply::TruncateBefore(truncated) => reply::truncate_before(out, id, truncated),
        Reply::Fence(fenced) => reply::fence(out, id, fenced),
        Reply::Image(page) => reply::image(out, id, page),
        Reply::Store(said) => reply::store(out, id, &said),
        Reply::HotIds(hot) => reply::hot_ids(out, id, &hot),
        Reply::Members(members) => reply::members(out, id, &members),
        Reply::Batch(said) => reply::batch(out, id, &said),
        Reply::ChangeMembers(changed) => reply::change_members(out, id, changed),
        Reply::Error(error) => reply::error(out, id, &error),
    }
    bytes
}

fn seeds() -> Vec<Vec<u8>> {
    [samples::replies(), samples::feeds::reply_frames()].concat()
}

fuzz_target!(init: begin_with("replies", &seeds()), |input: &[u8]| {
    let mut frames = Frames::new(input, BODY_BYTES_MAX);
    while let Ok(Some(frame)) = frames.next() {
        if within(MEMORY_PER_BYTE * frame.body.len() + MEMORY_ANYWAY, || walk(&frame)).is_err() {
            continue;
        }
        match Reply::decode(&frame) {
            Ok(Reply::Begin(Ok((_, snapshot))) | Reply::Snapshot(snapshot)) => check_snapshot(&snapshot),
            // The decoder skips flags and trailing numbers of later versions, so this reply need not round-trip.
            Ok(Reply::State(_)) => continue,
            _ => {}
        }
        check_written(&frame, written);
    }
});
