//! Options of a transaction.

use seriatim_core::Isolation;

use crate::tx::retry::RetryPolicy;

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
    /// If true, the transaction commits as an atomic batch: the writes go to the sequencer's log first, and then to the
    /// stores. If the client or a store fails in between, [`Db::replay`](crate::Db::replay) applies the rest. The
    /// default is false: the writes go only to the stores, before the commit, which is cheaper. The option changes
    /// nothing in a logged database.
    pub recorded: bool,
    /// If true, an atomic batch (see `recorded`) first probes the stores that it writes to, and fails with
    /// [`Error::StoresDown`](crate::Error::StoresDown) if a store is unavailable. A store can still fail after the
    /// probe, so this only makes pending batches rarer. The default is false. The option changes nothing in a logged
    /// database.
    pub if_available: bool,
}

impl Default for RunOptions {
    fn default() -> RunOptions {
        RunOptions {
            isolation: Isolation::Serializable,
            timeout_ms: None,
            retry: RetryPolicy::default(),
            recorded: false,
            if_available: false,
        }
    }
}
