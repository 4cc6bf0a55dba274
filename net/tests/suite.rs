//! The tests of this room in one program: each of its own would build the room once more.

mod bad_input;
mod batches;
mod clock_steps;
mod common;
mod conformance;
mod conformance_manager;
mod conformance_stores;
mod embedded;
#[cfg(feature = "cluster")]
mod founder;
mod interleavings;
mod interleavings_manager;
mod interleavings_stores;
mod peers;
mod replays;
mod room;
mod tokens;
mod upgrade;
