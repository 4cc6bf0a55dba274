//! What the benchmarks stand on: a sequencer and its published state on one thread, without a network and a disk.
//!
//! One file of `benches/` has one idea. `instructions.rs` counts where the others time; see `README.md`.
#![forbid(unsafe_code)]

#[path = "../../core/tests/harness/mod.rs"]
mod core_harness;
mod harness;

pub use core_harness::NOW;
pub use harness::{Harness, in_turns, options};

use seriatim_core::{ChangeId, ChangeSet};

/// Transactions of a turn: what a connection of depth 64 brings at once.
pub const TURN: usize = 64;

/// Change sets of so many random ids each, the same for the same seed.
pub fn change_sets(seed: u64, sets: usize, ids: usize) -> Vec<ChangeSet> {
    let mut dice = fastrand::Rng::with_seed(seed);
    let mut set = || ChangeSet { writes: (0..ids).map(|_| ChangeId(dice.u64(..))).collect(), ..ChangeSet::default() };
    (0..sets).map(|_| set()).collect()
}

/// Former name of [`Harness`].
#[deprecated(note = "renamed to `Harness`")]
pub type House = Harness;
