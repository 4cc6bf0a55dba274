//! The crate's integration tests, in one binary to save build time.

mod backpressure;
mod bad_input;
mod batches;
mod chained;
mod clock_steps;
mod common;
#[cfg(feature = "cluster")]
mod confirmation;
mod conformance;
mod conformance_manager;
mod conformance_stores;
mod deltas;
mod embedded;
mod feeds;
#[cfg(feature = "cluster")]
mod founder;
#[cfg(feature = "cluster")]
mod gathering;
mod holds;
mod interleavings;
mod interleavings_manager;
mod interleavings_stores;
#[cfg(feature = "cluster")]
mod leader_changes;
mod overload;
mod owners;
mod peers;
mod queues;
mod replays;
mod restarts;
mod slices;
mod slow_volume;
mod stalls;
mod tephra;
mod terms;
mod tokens;
mod turns;
mod upgrade;
mod workers;
#[cfg(feature = "cluster")]
mod wrong_clocks;
