//! Load generators: what a sequencer is asked, how hard, and what came of it.
//!
//! ```text
//!  Load ──▶ Schedule, Arrivals ──▶ driver ──▶ Tally ──▶ Report
//!  what      when                   │          counts    for people and programs
//!                                   ├─ server_driver: one thread, one poll, all connections
//!                                   └─ embedded_driver: the sequencer in this process
//! ```
//!
//! A load is a closed loop, each transaction that ends makes room for another, or an open one, where transactions are due at
//! moments that are fixed beforehand; see [`Load`]. The latencies of the one say how long a caller waits at this depth, those
//! of the other how long it waits at this rate.
//!
//! A generator shares the machine with what it measures. It takes whole frames of begins and commits in one turn, draws
//! keys from a generator that costs a nanosecond, and records one latency for a frame, not for each of its transactions.
#![deny(unsafe_code)]

mod alarm;
mod arrivals;
pub mod baseline;
pub mod benchmarks;
mod blocking_connection;
mod connection;
mod cpu;
mod embedded_driver;
mod error;
mod error_kind;
mod keys;
mod load;
mod machine;
#[cfg(feature = "page")]
pub mod page;
#[cfg(feature = "peers")]
pub mod peers;
mod preload;
mod report;
mod rng;
pub mod scenarios;
mod schedule;
mod served;
mod server_driver;
mod server_process;
mod socket;
mod tally;
mod target;
mod watch;

pub use embedded_driver::{EmbeddedTarget, drive_embedded};
pub use error::{Error, Failed};
pub use load::{Arrival, Kind, Load, LoadError};
pub use machine::{Machine, RunInfo};
pub use report::{Latency, Report, Second, ServerInfo, Sweep, Transport, WholeRun};
pub use server_driver::drive_server;
pub use target::Target;
pub use watch::{Moment, Phase};

// Former names, for programs that use them.
#[doc(hidden)]
pub use {baseline as yardstick, benchmarks as bars, scenarios as situations};
