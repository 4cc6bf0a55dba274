//! Support for the microbenchmarks: a sequencer and its published state on one thread, without network or disk.
//!
//! Each file in `benches/` times one operation, and `instructions.rs` counts instructions; see `README.md`.
#![forbid(unsafe_code)]

#[path = "../../core/tests/harness/mod.rs"]
mod core_harness;
mod harness;

pub use core_harness::NOW;
pub use harness::{Harness, in_turns, options};

use seriatim_core::{ChangeId, ChangeSet};

/// Transactions per turn, as sent by one connection with a pipeline depth of 64.
pub const TURN: usize = 64;

/// `sets` change sets of `ids` random IDs each, determined by the seed.
pub fn change_sets(seed: u64, sets: usize, ids: usize) -> Vec<ChangeSet> {
    let mut rng = fastrand::Rng::with_seed(seed);
    let mut set = || ChangeSet { writes: (0..ids).map(|_| ChangeId(rng.u64(..))).collect(), ..ChangeSet::default() };
    (0..sets).map(|_| set()).collect()
}

/// Former name of [`Harness`].
#[deprecated(note = "renamed to `Harness`")]
pub type House = Harness;
