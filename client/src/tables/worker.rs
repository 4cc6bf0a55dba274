//! The worker of a job queue. The server chooses and leases the jobs, so the worker keeps no state between two jobs.

use std::fmt::{Arguments, Display};
use std::io::{self, Write as _};
use std::num::NonZeroU64;
use std::thread;
use std::time::{Duration, Instant};

use seriatim_types::text::quote;
use seriatim_wire::tables::FailureKind;
use seriatim_wire::tables::extended::{Answer, Extension, Lease, Leased, QueuedJob};

use crate::connection::table_calls::other_reply;
use crate::error::Error;
use crate::tables::attempt::{check_keys, whole_ms};
use crate::tables::database::Tables;
use crate::tables::run::RunOptions;
use crate::tables::tx::Tx;
use crate::util::random::random;

/// The pause of a worker that has got no job is random, so that workers which have started together ask in turn.
const PAUSE_MS_MIN: u64 = 50;
const PAUSE_MS_MAX: u64 = 500;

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

/// Options of [`Tables::work`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub struct WorkOptions {
    lease: Duration,
    attempts_max: u32,
    idle: Duration,
    run: RunOptions,
}

impl Default for WorkOptions {
    fn default() -> WorkOptions {
        WorkOptions {
            lease: Duration::from_secs(60),
            attempts_max: 20,
            idle: Duration::MAX,
            run: RunOptions::default(),
        }
    }
}

impl WorkOptions {
    /// The time for which no other worker gets a job that this worker has taken. Default 60 s.
    pub fn lease(self, lease: Duration) -> WorkOptions {
        WorkOptions { lease, ..self }
    }

    /// A job that has had this many attempts moves to the table `QUEUE.failed`. Default 20, and 0 means no limit.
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
}

impl Tables {
    /// Takes the jobs that [`Tx::enqueue`] has added to a queue, one at a time. Any number of workers may share a queue.
    ///
    /// `perform` runs outside any transaction, and may run more than once for a job. `save` gets the result, in the
    /// transaction that removes the job, so **the writes of `save` take effect exactly once for each job**. If either
    /// function fails, the worker prints the error to standard error, and the job is due again after its lease.
    ///
    /// The call outlasts the failures of servers. It returns `Ok` when the worker is [idle](WorkOptions::until_idle), or
    /// when another thread [closes](Tables::close) the client.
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
        let lease = self.checked_lease(queue, &options)?;
        let mut last_job = Instant::now();
        let mut is_cut_off = false;
        while !self.connection.link().lock().is_closed {
            let leased = self.run(|tx| ask_for_job(tx, lease));
            let was_cut_off = std::mem::replace(&mut is_cut_off, leased.is_err());
            match leased {
                Ok(Leased::Job(QueuedJob { key, id, attempts, payload })) => {
                    let job = Job { id, payload, attempt: attempts };
                    let completed = perform(&job).and_then(|result| {
                        self.run_with(options.run, |tx| complete(tx, queue, &key, || save(tx, &result)))
                    });
                    let id = job.id;
                    match completed.map(|done| done.value) {
                        Ok(true) => {}
                        Ok(false) => {
                            warn(queue, format_args!("job {id} has outlasted its lease: choose a longer lease"))
                        }
                        Err(error) => warn(queue, format_args!("attempt {attempts} at job {id} has failed: {error}")),
                    }
                    last_job = Instant::now();
                }
                Ok(Leased::GivenUp(QueuedJob { id, attempts, .. })) => {
                    warn(queue, format_args!("job {id} has moved to table {queue}.failed after {attempts} attempts"));
                    last_job = Instant::now();
                }
                Ok(Leased::Nothing) if last_job.elapsed() >= options.idle => break,
                Ok(Leased::Nothing) => thread::sleep(pause().min(options.idle.saturating_sub(last_job.elapsed()))),
                Err(_) if self.connection.link().lock().is_closed => break,
                Err(error) if !may_pass(&error) => return Err(error),
                Err(error) => {
                    if !was_cut_off {
                        warn(queue, format_args!("the worker cannot get a job, and keeps trying: {error}"));
                    }
                    thread::sleep(pause());
                }
            }
        }
        Ok(())
    }

    fn checked_lease<'q>(&self, queue: &'q str, options: &WorkOptions) -> Result<Lease<'q>, Error> {
        check_keys(queue, &[""])?;
        let problem = match NonZeroU64::new(whole_ms(options.lease)) {
            None => "a lease cannot be zero: choose a time that is longer than the slowest job",
            Some(_) if self.idempotency_key.is_some() || self.deadline.is_some() => {
                "a worker has neither an idempotency key nor a deadline: use a client without them"
            }
            Some(_) if self.is_nested() => {
                "a worker would commit by itself inside the function of a transaction: start it outside the function, \
                 or use Tables::independent"
            }
            Some(lease_ms) => return Ok(Lease { queue, lease_ms, attempts_max: options.attempts_max.into() }),
        };
        Err(Error::InvalidCall(problem))
    }
}

fn ask_for_job(tx: &Tx, lease: Lease<'_>) -> Result<Leased, Error> {
    let Answer::Leased(leased) = tx.attempt().lock()?.act_extended(&Extension::Lease(lease))? else { other_reply() };
    Ok(leased)
}

/// Removes a job and saves its result. Returns false if another worker has taken the job over.
fn complete<E: From<Error>>(tx: &Tx, queue: &str, key: &[u8], save: impl FnOnce() -> Result<(), E>) -> Result<bool, E> {
    if tx.get(queue, key)?.is_none() {
        return Ok(false);
    }
    tx.delete(queue, key)?;
    save()?;
    Ok(true)
}

/// Whether a later lease may succeed after this failure.
fn may_pass(error: &Error) -> bool {
    match error {
        Error::Table(failure) => {
            !matches!(failure.kind, FailureKind::Invalid | FailureKind::Forbidden | FailureKind::Unsupported)
        }
        Error::Unknown { .. } => true,
        _ => error.is_retryable(),
    }
}

fn pause() -> Duration {
    Duration::from_millis(PAUSE_MS_MIN + random() % (PAUSE_MS_MAX - PAUSE_MS_MIN))
}

/// The client has no logger, so warnings go to standard error.
fn warn(queue: &str, warning: Arguments<'_>) {
    let _ = writeln!(io::stderr(), "seriatim: warning: queue {}: {warning}", quote(queue));
}
