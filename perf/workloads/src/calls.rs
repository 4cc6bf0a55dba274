//! Calls to a table server or to PostgreSQL: a plain retry loop, and the counts of attempts and failures.
//!
//! A *call* is one transaction with all its attempts. It *fails* if it reaches a limit, usually that of its attempts. Any other error
//! ends the run.

use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use serde::Serialize;
use seriatim_client::tables::RunOptions;
use seriatim_core::retry::Backoff;
use seriatim_kv::{BoxError, Error};
use tokio_postgres::error::SqlState;

use super::callers::{Step, Totals, microseconds};
use seriatim_check::harness::threads::lock;

/// The pauses of `Tables::run`.
const BACKOFF: Backoff = Backoff::full_jitter(Duration::from_millis(1), Duration::from_millis(250));

/// Repeats an attempt that has lost, with the pauses and the limit of attempts that `Tables::run` has.
pub fn with_plain_retries<T>(mut attempt: impl FnMut() -> Result<T, BoxError>) -> Result<T, BoxError> {
    for earlier in 0..RunOptions::default().attempts_max - 1 {
        match attempt() {
            Err(error) if has_lost(&error) => thread::sleep(BACKOFF.pause(earlier, fastrand::u64(..))),
            result => return result,
        }
    }
    attempt()
}

pub fn sql_state(error: &BoxError) -> Option<&SqlState> {
    error.downcast_ref::<tokio_postgres::Error>()?.code()
}

/// Whether the transaction has certainly not committed, and a further attempt might.
fn has_lost(error: &BoxError) -> bool {
    match error.downcast_ref::<seriatim_client::Error>() {
        Some(seriatim_client::Error::Unknown { .. }) => false,
        Some(error) => error.run_limit().is_some(),
        None => {
            matches!(sql_state(error), Some(&SqlState::T_R_SERIALIZATION_FAILURE | &SqlState::T_R_DEADLOCK_DETECTED))
        }
    }
}

/// The calls of one kind, from all threads.
pub struct Calls(Mutex<Counts>);

struct Counts {
    ns: Histogram<u64>,
    attempts: u64,
    attempts_max: u32,
    failed: u64,
}

/// A summary of [`Calls`]. Field names are stable JSON keys.
#[derive(Clone, Copy, Serialize)]
pub struct CallFigures {
    pub completed: u64,
    /// The attempts of failed calls count too.
    pub attempts_per_commit: f64,
    pub attempts_max: u32,
    /// This figure alone includes the warm-up.
    pub failed: u64,
    pub p50_us: f64,
    pub p99_us: f64,
    pub max_us: f64,
}

impl Default for Calls {
    fn default() -> Calls {
        Calls(Mutex::new(Counts { ns: Totals::<u64>::new().ns, attempts: 0, attempts_max: 0, failed: 0 }))
    }
}

impl Calls {
    /// Makes and counts a call, which adds each of its attempts to its argument.
    pub fn make<C>(&self, call: impl FnOnce(&mut u32) -> Result<C, BoxError>) -> Result<Step<C>, Error> {
        let (started, mut attempts) = (Instant::now(), 0);
        let result = call(&mut attempts);
        let (took, mut counts) = (started.elapsed(), lock(&self.0));
        counts.attempts += u64::from(attempts);
        counts.attempts_max = counts.attempts_max.max(attempts);
        match result {
            Ok(change) => {
                counts.ns.saturating_record(took.as_nanos() as u64);
                Ok(Step { change, attempts })
            }
            Err(error) if has_lost(&error) => {
                counts.failed += 1;
                Err(Error::RetriesExhausted { attempts, last: Box::new(Error::abort(error)) })
            }
            Err(error) => Err(Error::abort(error)),
        }
    }

    /// Forgets all but the failures.
    pub fn end_warmup(&self) {
        let mut counts = lock(&self.0);
        counts.ns.reset();
        (counts.attempts, counts.attempts_max) = (0, 0);
    }

    pub fn figures(&self) -> CallFigures {
        let Counts { ref ns, attempts, attempts_max, failed } = *lock(&self.0);
        let [p50_us, p99_us, max_us] = [0.5, 0.99, 1.0].map(|share| microseconds(ns.value_at_quantile(share)));
        let attempts_per_commit = attempts as f64 / ns.len().max(1) as f64;
        CallFigures { completed: ns.len(), attempts_per_commit, attempts_max, failed, p50_us, p99_us, max_us }
    }
}
