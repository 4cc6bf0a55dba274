//! Support for the microbenchmarks: a sequencer and its published state on one thread, without network or disk.
//!
//! Each file in `benches/` times one operation, and `instructions.rs` counts instructions; see `README.md`.
#![forbid(unsafe_code)]

#[path = "../../core/tests/harness/mod.rs"]
mod core_harness;
mod harness;

pub use core_harness::NOW;
pub use harness::{Decider, Harness, TURN, change_sets, in_turns, options};
