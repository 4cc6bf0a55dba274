//! Load generators for a sequencer, benchmarks against baselines, and comparisons with other systems.
//!
//! The load generators are defined in `seriatim-load`, which needs no tables, and are re-exported here.
#![deny(unsafe_code)]

pub mod baseline;
pub mod benchmarks;
mod local_server;
mod markdown;
#[cfg(feature = "page")]
pub mod page;
#[cfg(feature = "peers")]
pub mod peers;
#[cfg(feature = "peers")]
#[doc(hidden)]
pub mod saturation;
pub mod scenarios;
mod spread;

#[doc(hidden)]
pub use markdown::{Disturbance, STEAL};
#[doc(inline)]
pub use seriatim_load::{
    Arrival, Commits, EmbeddedTarget, Error, Failed, Kind, Latency, Load, LoadError, Machine, Moment, Phase, Report,
    RunInfo, Second, ServerInfo, Sweep, Target, Transport, WholeRun, drive_embedded, drive_server,
    drive_server_chained, drive_server_with,
};
#[doc(hidden)]
pub use seriatim_load::{Steal, cpu, server_process_of};
