//! The retry policy of transactions.

use std::time::Duration;

use seriatim_core::retry::{Backoff, RetryLimits};

/// Limits for retrying a transaction, and for settling a commit in doubt: asking the sequencer for the outcome of a
/// commit whose reply was lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetryPolicy {
    /// The maximum number of attempts, including the first attempt. A value of 0 counts as 1. The default is 32.
    pub attempts_max: u32,
    /// The upper limit of the random pause before the second attempt. The limit doubles with each further attempt. The
    /// default is 1 ms.
    pub pause_first: Duration,
    /// The upper limit of every pause between two attempts, however many attempts have failed. The default is 250 ms.
    pub pause_max: Duration,
    /// How long to keep asking the sequencer for the outcome of a commit whose reply was lost, before returning
    /// [`Error::Unknown`](crate::Error::Unknown). The default is 30 s, which is longer than a restart of the sequencer.
    pub settle_for: Duration,
}

impl Default for RetryPolicy {
    fn default() -> RetryPolicy {
        RetryPolicy {
            attempts_max: 32,
            pause_first: Duration::from_millis(1),
            pause_max: Duration::from_millis(250),
            settle_for: Duration::from_secs(30),
        }
    }
}

impl RetryPolicy {
    /// A policy that runs a transaction once, and never retries it.
    pub fn once() -> RetryPolicy {
        RetryPolicy { attempts_max: 1, ..RetryPolicy::default() }
    }

    pub(crate) fn limits(&self) -> RetryLimits {
        let backoff = Backoff::full_jitter(self.pause_first, self.pause_max);
        RetryLimits { retries_max: self.attempts_max.saturating_sub(1), backoff }
    }
}
