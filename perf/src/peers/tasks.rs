//! A closed loop of asynchronous callers on one thread, as Seriatim's load generator has one thread.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use seriatim_load::error::Error;
use seriatim_load::tally::histogram;
use tokio::runtime::{Builder, Runtime};
use tokio::task::LocalSet;

use super::Measured;
use super::child::failed;
use crate::benchmarks::WARM_UP;

/// How long the last replies may take.
const DRAIN_MAX: Duration = Duration::from_secs(60);

pub(super) fn runtime(program: &'static str) -> Result<Runtime, Error> {
    Builder::new_current_thread().enable_all().build().map_err(|source| Error::Program { program, source })
}

/// The deadline and the latencies, which all callers share.
#[derive(Clone)]
pub(super) struct Round {
    /// The end of the warm-up.
    from: Instant,
    until: Instant,
    latency: Rc<RefCell<Histogram<u64>>>,
}

impl Round {
    /// A round lasts until it has a result, even if a pause covers all its time.
    pub fn is_over(&self) -> bool {
        Instant::now() >= self.until && !self.latency.borrow().is_empty()
    }

    /// Counts one completed operation, unless it belongs to the warm-up.
    pub fn record(&self, latency: Duration) {
        if Instant::now() >= self.from {
            self.latency.borrow_mut().saturating_record(latency.as_nanos() as u64);
        }
    }
}

/// Runs `repeat` for all callers at once, until each has seen the round end and has its last reply.
pub(super) async fn measure<C, F>(
    program: &'static str,
    side: Duration,
    callers: Vec<C>,
    repeat: fn(C, Round) -> F,
) -> Result<Measured, Error>
where
    F: Future<Output = Result<(), Error>> + 'static,
{
    let latency = histogram();
    let from = Instant::now() + WARM_UP;
    let round = Round { from, until: from + side, latency: Rc::new(RefCell::new(latency)) };
    let tasks = LocalSet::new();
    let calls: Vec<_> = callers.into_iter().map(|caller| tasks.spawn_local(repeat(caller, round.clone()))).collect();
    let all = tasks.run_until(async {
        for call in calls {
            call.await.map_err(|error| failed(program, error))??;
        }
        Ok::<(), Error>(())
    });
    tokio::time::timeout(side + DRAIN_MAX, all).await.map_err(|_| failed(program, "it stopped replying"))??;
    let (elapsed, latency) = (from.elapsed(), round.latency.borrow());
    let us = |quantile| latency.value_at_quantile(quantile) as f64 / 1e3;
    Ok(Measured { per_s: latency.len() as f64 / elapsed.as_secs_f64(), p50_us: us(0.5), p99_us: us(0.99) })
}
