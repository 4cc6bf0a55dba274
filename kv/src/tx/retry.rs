//! The retry policy of transactions.

use std::time::Duration;

use seriatim_core::retry::{Backoff, RetryLimits};

/// Limits for retrying a transaction and for settling an in-doubt commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetryPolicy {
    /// Attempts in all, the first included; 0 counts as 1. Default 32.
    pub attempts_max: u32,
    /// Longest pause before the second attempt; the longest pause doubles from then on. Default 1 ms.
    pub pause_first: Duration,
    /// The longest pause. Default 250 ms.
    pub pause_max: Duration,
    /// How long to try settling an in-doubt commit before returning [`Error::Unknown`](crate::Error::Unknown). Default
    /// 30 s, which is longer than a restart of the sequencer.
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
    /// A policy of one attempt.
    pub fn once() -> RetryPolicy {
        RetryPolicy { attempts_max: 1, ..RetryPolicy::default() }
    }

    pub(crate) fn limits(&self) -> RetryLimits {
        let backoff = Backoff::full_jitter(self.pause_first, self.pause_max);
        RetryLimits { retries_max: self.attempts_max.saturating_sub(1), backoff }
    }
}
