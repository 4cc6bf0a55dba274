//! The worker of a job queue. The server chooses the jobs and decides what follows a failure. A worker only performs jobs
//! and reports on them, as "What a worker does" in `formats/wire/JOBS.md` specifies.
//!
//! | file | job |
//! |---|---|
//! | `worker.rs` | the options, and the public calls |
//! | `worker/slots.rs` | the loop that takes, performs and saves one job at a time; a worker has one for each concurrent job |
//! | `worker/slots/leases.rs` | the thread that renews the leases of all running jobs, and tells the server of a stop |
//! | `worker/performer.rs` | the thread for `perform`, which a worker can abandon |

mod performer;
mod slots;

use std::any::type_name;
use std::fmt::Display;
use std::num::NonZeroU64;
use std::sync::Arc;
use std::time::Duration;

use seriatim_wire::tables::jobs::Policy;

use self::performer::Performer;
use self::slots::{Setback, Settings, Worker};
use crate::error::Error;
use crate::tables::attempt::{check_keys, whole_ms};
use crate::tables::database::Tables;
use crate::tables::run::RunOptions;
use crate::tables::tx::Tx;
use crate::util::clock::finite;
use crate::util::panic::caught;

const TIME_LIMIT_DEFAULT: Duration = Duration::from_secs(3600);

/// A job of a queue, as [`Tables::work`] passes it on.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Job {
    /// Unique in the database, and the same in every attempt. It suits as an idempotency key for other services.
    pub id: String,
    /// The bytes that were enqueued.
    pub payload: Vec<u8>,
    /// The number of this attempt, from 1.
    pub attempt: u64,
}

/// Options of [`Tables::work`] and [`Tables::work_on_threads`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct WorkOptions {
    lease: Duration,
    attempts_max: u32,
    idle: Duration,
    run: RunOptions,
    concurrency: usize,
    time_limit: Option<Duration>,
    retry_pause: Option<Duration>,
}

impl Default for WorkOptions {
    fn default() -> WorkOptions {
        WorkOptions {
            lease: Duration::from_secs(60),
            attempts_max: 20,
            idle: Duration::MAX,
            run: RunOptions::default(),
            concurrency: 1,
            time_limit: None,
            retry_pause: None,
        }
    }
}

impl WorkOptions {
    /// The time for which a worker that has died keeps its job. A live worker renews the lease. Default 60 s.
    pub fn lease(self, lease: Duration) -> WorkOptions {
        WorkOptions { lease, ..self }
    }

    /// A job that has had this many attempts is [given up](Tables::failed_jobs). Default 20, and 0 means no limit.
    pub fn attempts(self, attempts_max: u32) -> WorkOptions {
        WorkOptions { attempts_max, ..self }
    }

    /// The worker returns once it has had no job for this long. With zero, it returns as soon as no job is due.
    pub fn until_idle(self, idle: Duration) -> WorkOptions {
        WorkOptions { idle, ..self }
    }

    /// The options of the transaction that completes a job.
    pub fn transactions(self, run: RunOptions) -> WorkOptions {
        WorkOptions { run, ..self }
    }

    /// The number of jobs that [`Tables::work_on_threads`] performs at a time. Default 1, which is all that
    /// [`Tables::work`] accepts.
    pub fn concurrency(self, concurrency: usize) -> WorkOptions {
        WorkOptions { concurrency, ..self }
    }

    /// An attempt fails if its `perform` takes longer than this. Default one hour, or the lease if that is longer. Only
    /// [`Tables::work_on_threads`] then goes on without waiting for `perform`.
    pub fn time_limit(self, time_limit: Duration) -> WorkOptions {
        WorkOptions { time_limit: Some(time_limit), ..self }
    }

    /// The pause after a job's first failure, which doubles with each attempt up to an hour. Default 1 s, or the lease if
    /// that is shorter.
    pub fn retry_pause(self, retry_pause: Duration) -> WorkOptions {
        WorkOptions { retry_pause: Some(retry_pause), ..self }
    }
}

impl Tables {
    /// Takes the jobs that [`Tx::enqueue`] has added to a queue, one at a time and on the caller's thread. Any number of
    /// workers may share a queue.
    ///
    /// `perform` runs outside any transaction, and may run more than once for a job. `save` gets the result, in the
    /// transaction that removes the job, so **the writes of `save` take effect exactly once for each job**. If either
    /// function fails, the worker prints the error to standard error, and the job is due again after a
    /// [pause](WorkOptions::retry_pause). A panic fails the job too, and then reaches the caller.
    ///
    /// The call outlasts the failures of servers. It returns `Ok` when the worker is [idle](WorkOptions::until_idle), and
    /// after [`Tables::stop_workers`] or [`Tables::close`]. It first finishes and saves the job that it is performing.
    ///
    /// # Errors
    /// If the worker can never get a job, for example because its token may not write to the queue.
    #[track_caller]
    pub fn work<T, E: From<Error> + Display>(
        &self,
        queue: &str,
        options: WorkOptions,
        mut perform: impl FnMut(&Job) -> Result<T, E>,
        mut save: impl FnMut(&Tx, &T) -> Result<(), E>,
    ) -> Result<(), Error> {
        if options.concurrency > 1 {
            return Err(Error::InvalidCall(
                "Tables::work performs one job at a time: use Tables::work_on_threads for a higher concurrency",
            ));
        }
        let settings = self.checked_settings(queue, &options, false)?;
        Worker::new(self, settings).run(|worker| {
            worker.run_slot(|job| outcome_of(|| perform(job)), |tx, result| save(tx, result).map_err(error_text))
        })
    }

    /// As [`Tables::work`], but calls the functions on threads of its own. So it can perform
    /// [several jobs](WorkOptions::concurrency) at a time, and a job that hangs does not hold it up.
    ///
    /// At the [time limit](WorkOptions::time_limit) the worker abandons the thread of `perform`, and takes the next job.
    /// That thread runs on, and its result is dropped. After a panic, the worker finishes its other jobs, and then passes
    /// the panic on to the caller.
    ///
    /// # Errors
    /// As for [`Tables::work`].
    #[track_caller]
    pub fn work_on_threads<T: Send + 'static, E: From<Error> + Display>(
        &self,
        queue: &str,
        options: WorkOptions,
        perform: impl Fn(&Job) -> Result<T, E> + Send + Sync + 'static,
        save: impl Fn(&Tx, &T) -> Result<(), E> + Sync,
    ) -> Result<(), Error> {
        let settings = self.checked_settings(queue, &options, true)?;
        let perform = Arc::new(move |job: &Job| outcome_of(|| perform(job)));
        Worker::new(self, settings).run(|worker| {
            worker.run_slots(|| {
                let mut performer = Performer::new(Arc::clone(&perform) as _, settings.time_limit);
                worker.run_slot(|job| performer.perform(job), |tx, result| save(tx, result).map_err(error_text));
            })
        })
    }

    /// Stops every worker of this client and its clones, also those that start later. Each takes no further job, finishes
    /// and saves its running jobs, and returns `Ok`. The client stays usable.
    ///
    /// The call does not wait, so it may be made in `perform` or in a signal handler.
    pub fn stop_workers(&self) {
        self.connection.worker_stop().set();
    }

    fn checked_settings<'q>(
        &self,
        queue: &'q str,
        options: &WorkOptions,
        abandons: bool,
    ) -> Result<Settings<'q>, Error> {
        self.refuse_nesting()?;
        check_keys(queue, &[""])?;
        let WorkOptions { lease, attempts_max, idle, run, concurrency, time_limit, retry_pause } = *options;
        let problem = match NonZeroU64::new(whole_ms(lease)) {
            None => "a lease cannot be zero: choose the time for which a dead worker may keep its job",
            Some(_) if concurrency == 0 => "the concurrency cannot be zero: choose at least 1",
            Some(_) if time_limit == Some(Duration::ZERO) => {
                "a time limit cannot be zero: choose a time that is longer than the slowest job"
            }
            Some(_) if self.has_options_of_one_run() => {
                "a worker has no idempotency key, fingerprint or deadline: use a client without them"
            }
            Some(lease_ms) => {
                // On the wire, 0 stands for the default.
                let first_pause_ms = retry_pause.map_or(0, |pause| whole_ms(pause).max(1));
                let policy = Policy { lease_ms, attempts_max: attempts_max.into(), first_pause_ms };
                let time_limit = finite(time_limit.unwrap_or(TIME_LIMIT_DEFAULT.max(lease)));
                return Ok(Settings { queue, policy, idle, run, concurrency, time_limit, abandons });
            }
        };
        Err(Error::InvalidCall(problem))
    }
}

/// Calls the application's `perform`.
fn outcome_of<T, E: Display>(perform: impl FnOnce() -> Result<T, E>) -> Result<T, Setback> {
    caught(|| perform().map_err(error_text)).map_err(Setback::Panicked)?.map_err(Setback::Failed)
}

/// The text that the server keeps of an application's error.
fn error_text<E: Display>(error: E) -> String {
    format!("{}: {error}", type_name::<E>())
}
