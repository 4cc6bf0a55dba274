//! Options of a transaction.

use seriatim_core::Isolation;

use crate::tx::retry::RetryPolicy;

/// Options of one transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct RunOptions {
    /// Default [`Isolation::Snapshot`]. [`Isolation::Serializable`] also checks reads at the commit: keys against all
    /// writers, and ranges against serializable writers. See the [crate documentation](crate).
    pub isolation: Isolation,
    /// Deadline of each attempt in ms; `None` is the sequencer's default, 30 s. At most 24 h.
    pub timeout_ms: Option<u64>,
    /// Bounds on attempts and pauses.
    pub retry: RetryPolicy,
    /// Commits as an atomic batch: the writes go to the sequencer's log first, then to the stores. If the client or a
    /// store fails in between, [`Db::replay`](crate::Db::replay) applies the rest. Default false: the writes go only to the stores, before
    /// the commit, which is cheaper. In a logged database this option and the next change nothing.
    pub recorded: bool,
    /// With `recorded`: probes the affected stores first, and fails with [`Error::StoresDown`](crate::Error::StoresDown) if one is unavailable. A
    /// store can still fail after the probe, so this only makes pending batches rarer. Default false.
    pub if_available: bool,
}
