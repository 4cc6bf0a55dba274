//! Progress reports of a running load.

use std::time::Duration;

/// The phase of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Phase {
    /// Not measured yet.
    WarmUp,
    /// Measured.
    Measured,
    /// No new transactions begin; those in flight finish.
    Draining,
}

/// A progress report, made about once a second.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Moment {
    /// Since the first transaction.
    pub elapsed: Duration,
    /// Warm-up plus measured time, without the drain.
    pub planned: Duration,
    /// The current phase.
    pub phase: Phase,
    /// Acknowledged commits since the start; begins or timestamp blocks for those kinds of load.
    pub commits: u64,
    /// Conflicts since then.
    pub conflicts: u64,
    /// Transactions that ended otherwise since then.
    pub errors: u64,
    /// The p99 latency of the last second, in µs. `None` without samples or without a server.
    pub p99_us: Option<f64>,
}

/// Interval between progress reports.
pub(crate) const MOMENT_EVERY: Duration = Duration::from_secs(1);
