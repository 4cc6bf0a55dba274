//! The thread on which a slot calls `perform`, so that the slot can go on without it at the time limit.

use std::io;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::Duration;

use super::Job;
use super::slots::Setback;

type Perform<T> = dyn Fn(&Job) -> Result<T, Setback> + Send + Sync;

/// Uses one thread for job after job, and starts a new thread after it has abandoned one.
pub(super) struct Performer<T> {
    perform: Arc<Perform<T>>,
    time_limit: Duration,
    thread: Option<Channels<T>>,
}

/// A thread ends once these are dropped and its `perform` has returned. Nothing waits for that.
struct Channels<T> {
    jobs: Sender<Arc<Job>>,
    outcomes: Receiver<Result<T, Setback>>,
}

impl<T: Send + 'static> Performer<T> {
    pub fn new(perform: Arc<Perform<T>>, time_limit: Duration) -> Performer<T> {
        Performer { perform, time_limit, thread: None }
    }

    pub fn perform(&mut self, job: &Arc<Job>) -> Result<T, Setback> {
        let thread = self.thread.take().map_or_else(|| self.start(), Ok).map_err(|error| {
            Setback::Failed(format!("the worker cannot start a thread: {error}: lower its concurrency"))
        })?;
        thread.jobs.send(Arc::clone(job)).expect("the thread waits for jobs");
        match thread.outcomes.recv_timeout(self.time_limit) {
            Ok(outcome) => {
                self.thread = Some(thread);
                outcome
            }
            Err(RecvTimeoutError::Timeout) => Err(Setback::OverTimeLimit(self.time_limit)),
            Err(RecvTimeoutError::Disconnected) => unreachable!("a panic of `perform` is an outcome"),
        }
    }

    fn start(&self) -> io::Result<Channels<T>> {
        let (jobs, next_jobs) = mpsc::channel::<Arc<Job>>();
        let (sender, outcomes) = mpsc::channel();
        let perform = Arc::clone(&self.perform);
        thread::Builder::new().name("seriatim-job".into()).spawn(move || {
            for job in next_jobs {
                // The slot may have abandoned this thread.
                drop(sender.send(perform(&job)));
            }
        })?;
        Ok(Channels { jobs, outcomes })
    }
}
