//! Shared test helpers: seeded random numbers, sample frames, encoding and decoding.
#![allow(dead_code, unused_imports, reason = "each test takes what it needs")]

use seriatim_types::ChangeSet;
pub use seriatim_wire::samples::{
    NOW_MS, hot_ids, listed, members, members_changed, members_changes, outcomes, pointer, replies, snapshot, state,
    statuses, store_replies,
};
use seriatim_wire::{BODY_BYTES_MAX, Frame, Frames, Reply, Request, samples};

/// A seeded random number generator.
pub struct Random(fastrand::Rng);

impl Random {
    pub fn new(seed: u64) -> Random {
        Random(fastrand::Rng::with_seed(seed))
    }

    pub fn next(&mut self) -> u64 {
        self.0.u64(..)
    }

    pub fn below(&mut self, bound: u64) -> u64 {
        self.0.u64(..bound)
    }

    pub fn bytes(&mut self, count: usize) -> Vec<u8> {
        (0..count).map(|_| self.next() as u8).collect()
    }
}

pub fn change_set(random: &mut Random) -> ChangeSet {
    samples::change_set(&mut random.0)
}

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
