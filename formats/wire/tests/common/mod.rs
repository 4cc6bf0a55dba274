//! Shared test helpers: sample frames, encoding and decoding.

use seriatim_types::{CommitError, CommitNumber, Full, WritePointer};
pub use seriatim_wire::samples::{
    NOW_MS, change_set, hot_ids, listed, members, members_changed, members_changes, pointer, replies, snapshot, state,
    statuses, store_replies,
};
use seriatim_wire::{BODY_BYTES_MAX, Frame, Frames, Reply, Request, samples};

/// The sample outcomes, and those at the edges of their encoding.
pub fn outcomes() -> Vec<Result<CommitNumber, CommitError>> {
    let tx = pointer(9);
    let conflict = |winner, label: Option<&str>| CommitError::Conflict {
        tx,
        change_id: u64::MAX,
        csn: CommitNumber(9),
        winner,
        label: label.map(Into::into),
    };
    let errors = [
        conflict(None, None),
        conflict(Some(WritePointer(7)), Some("nightly – ß")),
        CommitError::TooOld { tx, snapshot: CommitNumber(4), mark: CommitNumber(1 << 33) },
        CommitError::ChangeSetTooLarge { len: 1 << 21, max: 1 << 20 },
        CommitError::CheckpointMismatch { tx, known: 300, named: 0 },
        CommitError::CheckpointMismatch { tx, known: 3, named: u32::MAX },
    ];
    let mut outcomes = [1_000_000, 1_000_001, 999_000].map(|csn| Ok(CommitNumber(csn))).to_vec();
    outcomes.extend(errors.into_iter().chain(OVERLOADS.map(CommitError::Overloaded)).map(Err));
    outcomes.extend(samples::outcomes());
    outcomes
}

pub const OVERLOADS: [Full; 6] =
    [Full::Window, Full::OpenTransactions, Full::EventRing, Full::Invalid, Full::Disk, Full::Images];

pub fn requests() -> Vec<Vec<u8>> {
    samples::requests(pointer(0), &mut fastrand::Rng::with_seed(1))
}

/// The one frame in these bytes.
pub fn frame(bytes: &[u8]) -> Frame<'_> {
    let mut frames = Frames::new(bytes, BODY_BYTES_MAX);
    let frame = frames.next().unwrap().unwrap();
    assert_eq!(frames.taken(), bytes.len());
    frame
}

pub fn written(build: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut out = Vec::new();
    build(&mut out);
    out
}

pub fn read(bytes: &[u8]) -> Request<'_> {
    Request::decode(&frame(bytes)).unwrap()
}

pub fn answer(bytes: &[u8]) -> Reply<'_> {
    Reply::decode(&frame(bytes)).unwrap()
}
