//! Load generators for a sequencer. Programs use them through `seriatim-perf`.
//!
//! ```text
//!  Load ──▶ Schedule, Arrivals ──▶ driver ──▶ Tally ──▶ Report
//!  what      when                   │          counts    results
//!                                   ├─ server_driver: one thread, one poll, all connections
//!                                   └─ embedded_driver: the sequencer in this process
//! ```
//!
//! A [`Load`] is a closed loop, where each transaction that ends starts another, or an open loop with predetermined
//! arrival times. A closed loop measures latency at a given concurrency, an open loop at a given rate.
//!
//! The generator shares the machine with the sequencer, so it must be cheap. It handles whole frames of begins and
//! commits per turn, draws a key in a nanosecond, and records one latency per frame rather than per transaction.
#![forbid(unsafe_code)]

// The benchmarks and comparisons of `seriatim-perf` build on the hidden modules.
#[doc(hidden)]
pub mod arrivals;
#[doc(hidden)]
pub mod blocking_connection;
#[doc(hidden)]
pub mod connection;
#[doc(hidden)]
pub mod cpu;
mod driven;
mod embedded_driver;
#[doc(hidden)]
pub mod error;
mod error_kind;
mod feed;
#[doc(hidden)]
pub mod keys;
#[doc(hidden)]
pub mod load;
#[doc(hidden)]
pub mod machine;
#[doc(hidden)]
pub mod preload;
#[doc(hidden)]
pub mod report;
#[doc(hidden)]
pub mod rng;
mod schedule;
#[doc(hidden)]
pub mod server_driver;
mod server_process;
mod socket;
mod table_connection;
#[doc(hidden)]
pub mod tally;
mod target;
#[doc(hidden)]
pub mod timer;
#[doc(hidden)]
pub mod watch;

#[doc(hidden)]
pub use cpu::Steal;
pub use embedded_driver::{EmbeddedTarget, drive_embedded};
pub use error::{Error, Failed};
pub use load::{Arrival, Commits, Kind, Load, LoadError};
pub use machine::{Machine, RunInfo};
pub use report::{Latency, Report, ServerInfo, Sweep, Transport, WholeRun};
pub use server_driver::{drive_server, drive_server_chained, drive_server_with};
#[doc(hidden)]
pub use server_process::server_process_of;
pub use tally::Second;
pub use target::Target;
pub use watch::{Moment, Phase};
