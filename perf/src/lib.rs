//! Load generators for a sequencer, benchmarks against baselines, and comparisons with other systems.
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
#![deny(unsafe_code)]

mod arrivals;
pub mod baseline;
pub mod benchmarks;
mod blocking_connection;
mod connection;
#[doc(hidden)]
pub mod cpu;
mod embedded_driver;
mod error;
mod error_kind;
mod feed;
mod keys;
mod load;
mod local_server;
mod machine;
mod markdown;
#[cfg(feature = "page")]
pub mod page;
#[cfg(feature = "peers")]
pub mod peers;
mod preload;
mod report;
mod rng;
pub mod scenarios;
mod schedule;
mod server_driver;
mod server_process;
mod socket;
mod spread;
mod tally;
mod target;
mod timer;
mod watch;

#[doc(hidden)]
pub use cpu::Steal;
pub use embedded_driver::{EmbeddedTarget, drive_embedded};
pub use error::{Error, Failed};
pub use load::{Arrival, Commits, Kind, Load, LoadError};
pub use machine::{Machine, RunInfo};
#[doc(hidden)]
pub use markdown::{Disturbance, STEAL};
pub use report::{Latency, Report, ServerInfo, Sweep, Transport, WholeRun};
pub use server_driver::{drive_server, drive_server_chained, drive_server_with};
#[doc(hidden)]
pub use server_process::server_process_of;
pub use tally::Second;
pub use target::Target;
pub use watch::{Moment, Phase};

// Former names, for programs that use them.
#[doc(hidden)]
pub use {baseline as yardstick, benchmarks as bars, scenarios as situations};
