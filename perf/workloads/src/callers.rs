//! Runs callers on threads of their own, and adds up their effects, latencies and failures.

use std::ops::AddAssign;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use seriatim_kv::Error;

use seriatim_check::error::CheckError;
use seriatim_check::harness::threads::alongside;

/// One transaction that has committed.
pub struct Step<C> {
    pub change: C,
    pub attempts: u32,
}

pub fn microseconds(ns: u64) -> f64 {
    ns as f64 / 1_000.0
}

/// Repeats each caller on a thread, at least once and until `wait` returns. Returns the time until the last has ended.
pub fn repeat<C: Default + Send + AddAssign>(
    callers: impl Iterator<Item = impl FnMut(&mut fastrand::Rng) -> Result<Step<C>, Error> + Send>,
    seed: u64,
    wait: impl FnOnce() -> Result<(), CheckError>,
) -> Result<(Duration, Totals<C>), CheckError> {
    let callers: Vec<_> = callers.map(|step| (step, Totals::new())).zip(0..).collect();
    let began = Instant::now();
    let (all, ()) = alongside(
        callers,
        |((mut step, mut totals), caller), is_over: &AtomicBool| {
            let mut random = fastrand::Rng::with_seed(seed.wrapping_add(caller));
            loop {
                let asked = Instant::now();
                match step(&mut random) {
                    Ok(step) => totals.note(step, asked.elapsed()),
                    Err(error) => totals.give_up(error),
                }
                if is_over.load(Ordering::Relaxed) {
                    break;
                }
                totals.in_time = totals.ns.len();
            }
            totals
        },
        wait,
    )?;
    let (took, mut totals) = (began.elapsed(), Totals::new());
    all.into_iter().for_each(|one| totals.add(one));
    Ok((took, totals))
}

/// Totals of one or more callers.
pub struct Totals<C> {
    pub changes: C,
    /// The last definite failure, and the last in-doubt commit.
    pub failed: Option<Error>,
    pub doubt: Option<Error>,
    pub ns: Histogram<u64>,
    /// The commits before the callers were told to stop.
    pub in_time: u64,
    pub retried: u64,
    pub given_up: u64,
}

impl<C: Default + AddAssign> Totals<C> {
    pub fn new() -> Totals<C> {
        // Up to an hour, at three digits.
        let ns = Histogram::new_with_max(3_600_000_000_000, 3).expect("valid histogram bounds");
        Totals { changes: C::default(), ns, in_time: 0, retried: 0, given_up: 0, failed: None, doubt: None }
    }

    fn note(&mut self, step: Step<C>, took: Duration) {
        self.ns.saturating_record(took.as_nanos() as u64);
        self.retried += u64::from(step.attempts - 1);
        self.changes += step.change;
    }

    fn give_up(&mut self, error: Error) {
        self.given_up += 1;
        let place = if error.outcome() == seriatim_kv::Outcome::Unknown { &mut self.doubt } else { &mut self.failed };
        *place = graver(Some(error), place.take());
    }

    fn add(&mut self, other: Totals<C>) {
        self.changes += other.changes;
        self.ns.add(other.ns).expect("the same bounds");
        self.in_time += other.in_time;
        self.retried += other.retried;
        self.given_up += other.given_up;
        self.failed = graver(self.failed.take(), other.failed);
        self.doubt = self.doubt.take().or(other.doubt);
    }
}

/// Lost conflicts are expected, and must not hide another error.
fn graver(one: Option<Error>, other: Option<Error>) -> Option<Error> {
    one.into_iter().chain(other).min_by_key(|error| matches!(error, Error::RetriesExhausted { .. }))
}
