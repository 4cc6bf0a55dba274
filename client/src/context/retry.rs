//! Retry policies for whole transactions.

use std::time::Duration;

use seriatim_types::retry::{Backoff, RetryLimits};

use crate::context::failure::ContextError;
use crate::error::Error;
use crate::util::random::random;

/// Decides whether and when to retry a transaction. Closures `|error, failures| …` implement it.
///
/// The policy is not consulted for a transaction that committed or may have: that is never retried.
pub trait RetryPolicy: Send + Sync {
    /// The pause before the next attempt, given the last error and the number of failed attempts. `None` stops
    /// retrying.
    fn pause(&self, error: &ContextError, failures: u32) -> Option<Duration>;
}

impl<F: Fn(&ContextError, u32) -> Option<Duration> + Send + Sync> RetryPolicy for F {
    fn pause(&self, error: &ContextError, failures: u32) -> Option<Duration> {
        self(error, failures)
    }
}

/// The failures to retry.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub enum RetryOn {
    /// Conflicts, and transactions that are too old to be checked.
    Conflicts,
    /// Also transient failures: overload, a lost connection, an expired deadline.
    Retryable,
}

/// A limited number of retries, with fixed or doubling pauses. Each pause is a random 50 to 100 % of its nominal
/// length, so that conflicting transactions drift apart.
///
/// The default retries conflicts 20 times, with a pause of 100 ms.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Retries {
    /// Attempts after the first. Default 20.
    pub retries_max: u32,
    /// The longest pause before the second attempt; it doubles from there. Default 100 ms.
    pub pause_first: Duration,
    /// The longest pause. Default 100 ms, which keeps pauses constant.
    pub pause_max: Duration,
    /// Default [`RetryOn::Conflicts`].
    pub on: RetryOn,
}

impl Default for Retries {
    fn default() -> Retries {
        Retries::fixed(20, Duration::from_millis(100))
    }
}

impl Retries {
    /// One attempt.
    pub fn none() -> Retries {
        Retries::fixed(0, Duration::ZERO)
    }

    /// Retries conflicts at most `retries_max` times, with a fixed pause.
    pub fn fixed(retries_max: u32, pause: Duration) -> Retries {
        Retries::exponential(retries_max, pause, pause)
    }

    /// Retries conflicts at most `retries_max` times, with pauses that double up to `pause_max`.
    pub fn exponential(retries_max: u32, pause_first: Duration, pause_max: Duration) -> Retries {
        Retries { retries_max, pause_first, pause_max, on: RetryOn::Conflicts }
    }

    /// Retries all transient failures too.
    #[must_use]
    pub fn on_retryable(self) -> Retries {
        Retries { on: RetryOn::Retryable, ..self }
    }

    /// The pause after `failures` failed attempts; `None` stops retrying.
    pub(crate) fn pause_after(&self, last: FailureClass, failures: u32) -> Option<Duration> {
        let passes = last.is_conflict || (last.is_retryable && self.on == RetryOn::Retryable);
        let backoff = Backoff::equal_jitter(self.pause_first, self.pause_max);
        RetryLimits { retries_max: self.retries_max, backoff }
            .pause(failures, last.retry_after, random())
            .filter(|_| passes)
    }
}

impl RetryPolicy for Retries {
    fn pause(&self, error: &ContextError, failures: u32) -> Option<Duration> {
        let (is_conflict, is_retryable) = (error.is_conflict(), error.is_retryable());
        self.pause_after(FailureClass { is_conflict, is_retryable, retry_after: error.retry_after() }, failures)
    }
}

/// The properties of a failure that decide about a retry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FailureClass {
    pub is_conflict: bool,
    pub is_retryable: bool,
    pub retry_after: Option<Duration>,
}

impl From<&Error> for FailureClass {
    fn from(error: &Error) -> FailureClass {
        let (is_conflict, is_retryable) = (error.is_conflict(), error.is_retryable());
        FailureClass { is_conflict, is_retryable, retry_after: error.retry_after() }
    }
}

#[cfg(test)]
mod tests {
    use seriatim_types::{BeginError, Full};

    use super::*;

    #[test]
    fn pause_respects_retry_after_of_overloaded_server() {
        let retries = Retries::fixed(3, Duration::from_millis(1)).on_retryable();
        let pause = |full| retries.pause_after((&Error::Begin(BeginError::Overloaded(full))).into(), 1).unwrap();
        assert_eq!(pause(Full::Invalid), Duration::from_secs(1));
        assert_eq!(pause(Full::EventRing), Duration::from_millis(2));
    }
}
