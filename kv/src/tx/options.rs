//! Options of a transaction.

use seriatim_core::Isolation;

use crate::commit::retry::RetryPolicy;

/// The options of one transaction, for [`Db::run_with`](crate::Db::run_with).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunOptions {
    /// The isolation level. With the default, [`Isolation::Serializable`], the commit checks the keys and the ranges that
    /// the transaction has read. [`Isolation::Snapshot`] checks only the written keys, and so allows write skew.
    pub isolation: Isolation,
    /// The time within which each attempt must commit, in milliseconds and at most 24 h. `None` means the sequencer's
    /// default, 30 s.
    pub timeout_ms: Option<u64>,
    /// The limits on the number of attempts, and on the pauses between attempts.
    pub retry: RetryPolicy,
}

impl Default for RunOptions {
    fn default() -> RunOptions {
        RunOptions { isolation: Isolation::Serializable, timeout_ms: None, retry: RetryPolicy::default() }
    }
}
