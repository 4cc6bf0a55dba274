//! The options and the result of one run.

use crate::injected_bugs::Bug;
use crate::probes::Probes;
use crate::violation::Violation;

/// Options for one run.
#[derive(Clone, Copy, Debug)]
pub struct RunOptions {
    /// Number of events in the safety phase, in which faults are injected.
    pub events: u64,
    /// Print every event.
    pub trace: bool,
    /// The bug to inject.
    pub plant: Option<Bug>,
    /// Fuzz the server with malformed frames instead, until it has sent `events` replies.
    pub storm: bool,
    /// Number of cluster members, or 0 for a standalone server.
    pub nodes: usize,
}

impl Default for RunOptions {
    fn default() -> RunOptions {
        RunOptions { events: 2_000, trace: false, plant: None, storm: false, nodes: 0 }
    }
}

/// The result of one run.
#[derive(Clone)]
pub struct Outcome {
    /// The seed.
    pub seed: u64,
    /// Hash of the trace, equal for equal runs of the same build.
    pub hash: u64,
    /// Simulated events.
    pub events: u64,
    /// Commits.
    pub commits: u64,
    /// Server starts.
    pub starts: u64,
    /// Virtual time, in ms.
    pub virtual_ms: u64,
    /// Counts of the rare states reached.
    pub probes: Probes,
    /// The violated invariant, if any.
    pub violation: Option<Violation>,
    /// The end of the trace, if the run failed.
    pub last_lines: Vec<String>,
}
