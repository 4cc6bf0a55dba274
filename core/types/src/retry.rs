//! The retry rule of every Rust driver: when the next attempt queues, how long it pauses, and when to give up.
//!
//! The limits, the time and the random numbers are arguments. The drivers only sleep.

use std::time::{Duration, Instant};

use crate::change_set::{ChangeId, ChangeSet};
use crate::priority::Contender;
use crate::transaction::Status;

/// Pauses that double from `first` up to `longest`. Each is shortened at random, so that rivals drift apart.
#[derive(Clone, Copy, Debug)]
pub struct Backoff {
    first: Duration,
    longest: Duration,
    /// The part of a pause that jitter cannot take away.
    share_min: f64,
}

impl Backoff {
    /// Each pause is 50 to 100 % of its nominal length.
    pub const fn equal_jitter(first: Duration, longest: Duration) -> Backoff {
        Backoff { first, longest, share_min: 0.5 }
    }

    /// Each pause is 0 to 100 % of its nominal length.
    pub const fn full_jitter(first: Duration, longest: Duration) -> Backoff {
        Backoff { first, longest, share_min: 0.0 }
    }

    /// The pause after `earlier` pauses.
    pub fn pause(self, earlier: u32, random: u64) -> Duration {
        let nominal = self.first.saturating_mul(1 << earlier.min(31)).min(self.longest);
        nominal.mul_f64(self.share_min + (1.0 - self.share_min) * (random as f64 / u64::MAX as f64))
    }
}

/// How often a run retries, and how long it pauses.
#[derive(Clone, Copy, Debug)]
pub struct RetryLimits {
    /// Attempts after the first.
    pub retries_max: u32,
    pub backoff: Backoff,
}

impl RetryLimits {
    /// The pause after `failures` attempts, at least the sequencer's `retry_after`. `None` if no attempt is left.
    pub fn pause(self, failures: u32, retry_after: Option<Duration>, random: u64) -> Option<Duration> {
        let pause = self.backoff.pause(failures.saturating_sub(1), random);
        (failures <= self.retries_max).then(|| pause.max(retry_after.unwrap_or_default()))
    }
}

/// What follows a failed attempt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Next {
    /// The next attempt begins at once, because it will wait in a queue.
    Queue,
    Pause(Duration),
    GiveUp,
}

/// The attempts of one run.
#[derive(Debug)]
pub struct Attempts {
    /// Chooses the queue and the reservation of each begin.
    pub contender: Contender,
    failures: u32,
}

impl Attempts {
    /// `queue` is that of the first attempt.
    #[inline]
    pub fn new(queue: Option<ChangeId>) -> Attempts {
        Attempts { contender: Contender::new(queue), failures: 0 }
    }

    /// The number of failed attempts.
    pub fn failures(&self) -> u32 {
        self.failures
    }

    /// Notes a failed attempt, with the ID over which it `lost` a conflict if the sequencer has queues. `allowed` maps the
    /// number of failures to a pause, as [`RetryLimits::pause`] does.
    pub fn failed(
        &mut self,
        lost: Option<ChangeId>,
        changes: &ChangeSet,
        now: Instant,
        allowed: impl FnOnce(u32) -> Option<Duration>,
    ) -> Next {
        self.failures = self.failures.saturating_add(1);
        let Some(pause) = allowed(self.failures) else { return Next::GiveUp };
        if self.contender.failed(lost, changes, now) { Next::Queue } else { Next::Pause(pause) }
    }
}

/// Settles an in-doubt commit: repeats `ask` until the status is final. Between two questions, `wait` gets the number of
/// earlier waits, and either pauses or returns false to give up.
///
/// # Errors
/// If the outcome stays unknown; with the error of the last question, if it had one.
pub fn settle<E>(
    mut ask: impl FnMut() -> Result<Status, E>,
    is_transient: impl Fn(&E) -> bool,
    mut wait: impl FnMut(u32) -> bool,
) -> Result<Status, Option<E>> {
    let mut waits = 0;
    loop {
        let error = match ask() {
            Ok(Status::Open | Status::Deciding) => None,
            Ok(status) => return Ok(status),
            Err(error) => Some(error),
        };
        if !error.as_ref().is_none_or(&is_transient) || !wait(waits) {
            return Err(error);
        }
        waits = waits.saturating_add(1);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn pauses_double_up_to_a_limit_with_jitter() {
        let (equal, full) = (Backoff::equal_jitter(MS, 250 * MS), Backoff::full_jitter(MS, 250 * MS));
        for backoff in [equal, full] {
            let longest = [0, 1, 2, 7, 8, u32::MAX].map(|earlier| backoff.pause(earlier, u64::MAX));
            assert_eq!(longest, [1, 2, 4, 128, 250, 250].map(|ms| ms * MS));
        }
        assert_eq!([equal.pause(4, 0), full.pause(4, 0)], [8 * MS, Duration::ZERO]);
    }

    #[test]
    fn settling_stops_at_a_final_status_or_a_lasting_error() {
        let run = |answers: &[Result<Status, bool>]| {
            let mut answers = answers.iter().copied();
            settle(|| answers.next().unwrap(), |is_transient| *is_transient, |waits| waits < 2)
        };
        assert_eq!(run(&[Err(true), Ok(Status::Deciding), Ok(Status::Aborted)]), Ok(Status::Aborted));
        assert_eq!(run(&[Err(false)]), Err(Some(false)));
        assert_eq!(run(&[Err(true), Err(true), Ok(Status::Open)]), Err(None));
    }
}
