//! All integration tests of this crate in one binary, to save build time.
#![cfg(not(loom))]

mod basis;
mod bulk;
mod feeds;
mod harness;
mod interleavings;
mod invalid_size;
mod model;
mod priority;
mod stress;
mod view;

// The tests of the benchmarks' harness run here. In their own crate, they would make `cargo test` build the benchmark libraries.
#[allow(dead_code, reason = "only the benchmarks use all of it")]
#[path = "../../benches/src/harness.rs"]
mod benchmark_harness;

use harness as core_harness;
