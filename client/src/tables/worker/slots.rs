//! One call of a worker. It has a *slot* for each job that it performs at a time, and each slot has a thread.

mod leases;

use std::fmt::{self, Arguments, Display};
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex, OnceLock};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};
use std::{io, ptr};

use once_cell::race::OnceBox;
use seriatim_types::text::{escape, quote};
use seriatim_wire::tables::FailureKind;
use seriatim_wire::tables::jobs::{
    Fate, JobAction, Policy, Report, Take, TakenJob, WorkerAction, WorkerAnswer, WorkerCall,
};

use self::leases::Leases;
use super::Job;
use crate::connection::handle::Handle;
use crate::connection::table_calls::{self, other_reply};
use crate::error::Error;
use crate::tables::attempt::whole_ms;
use crate::tables::database::Tables;
use crate::tables::run::RunOptions;
use crate::tables::tx::Tx;
use crate::util::mutex::lock;
use crate::util::panic::{Panic, caught};
use crate::util::random::random;
use crate::util::warning::warn;

/// The pause after a request has failed is random, so that workers which have failed together ask again in turn.
const PAUSE_MS_MIN: u64 = 50;
const PAUSE_MS_MAX: u64 = 500;
/// The longest time for which a server lets a take wait.
const WAIT_MAX: Duration = Duration::from_secs(10);
/// The server keeps this much of an error.
const ERROR_BYTES_MAX: usize = 4 << 10;

/// The checked options of a worker.
#[derive(Clone, Copy)]
pub(super) struct Settings<'q> {
    pub queue: &'q str,
    pub policy: Policy,
    pub idle: Duration,
    pub run: RunOptions,
    pub concurrency: usize,
    pub time_limit: Duration,
    /// Whether `perform` runs on a thread that its slot abandons at the time limit.
    pub abandons: bool,
}

/// Why a job, or a request about a job, has not succeeded.
pub(super) enum Setback {
    /// The job has failed with this text.
    Failed(String),
    /// `perform` has not returned within this time.
    OverTimeLimit(Duration),
    /// The application's function has panicked.
    Panicked(Panic),
    /// A call of the client has failed.
    Client(Error),
}

impl From<Error> for Setback {
    fn from(error: Error) -> Setback {
        Setback::Client(error)
    }
}

impl Display for Setback {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Setback::Failed(text) => text.fmt(out),
            Setback::OverTimeLimit(limit) => {
                write!(out, "`perform` has exceeded its time limit of {limit:?}: raise WorkOptions::time_limit")
            }
            Setback::Panicked(panic) => panic.fmt(out),
            Setback::Client(error) => error.fmt(out),
        }
    }
}

/// What the threads of one call of a worker share.
pub(super) struct Worker<'w> {
    pub db: &'w Tables,
    pub settings: Settings<'w>,
    /// The server knows the worker's takes by this number.
    pub number: u64,
    leases: Mutex<Leases>,
    /// The thread that renews the leases.
    watcher: OnceLock<Thread>,
    /// The client through which the running jobs end, after the application has closed its own client.
    reopened: OnceLock<Tables>,
    state: Mutex<State>,
}

struct State {
    /// The slots that have not found the queue empty since their start or their last job.
    busy_slots: usize,
    waiting_takes: usize,
    last_job_at: Instant,
    /// No take has succeeded since the last warning of a failed take.
    is_cut_off: bool,
    /// The worker has been idle for long enough to end.
    is_idle: bool,
    /// The error or the panic with which the worker ends.
    error: Option<Error>,
    panic: Option<Panic>,
    /// All slots have ended.
    has_ended: bool,
}

impl<'w> Worker<'w> {
    pub fn new(db: &'w Tables, settings: Settings<'w>) -> Worker<'w> {
        let state = State {
            busy_slots: settings.concurrency,
            waiting_takes: 0,
            last_job_at: Instant::now(),
            is_cut_off: false,
            is_idle: false,
            error: None,
            panic: None,
            has_ended: false,
        };
        let (leases, watcher, reopened) = Default::default();
        Worker { db, settings, number: random(), leases, watcher, reopened, state: Mutex::new(state) }
    }

    /// Calls `run_slots` on this thread, while another thread renews the leases.
    pub fn run(self, run_slots: impl FnOnce(&Worker<'w>)) -> Result<(), Error> {
        thread::scope(|scope| {
            match thread::Builder::new().name("seriatim-leases".into()).spawn_scoped(scope, || self.watch_leases()) {
                Ok(watcher) => {
                    self.watcher.get_or_init(|| watcher.thread().clone());
                    self.catch(|| run_slots(&self));
                    self.announce(|state| state.has_ended = true);
                }
                Err(error) => self.end_without_thread(error),
            }
        });
        let mut state = lock(&self.state);
        if let Some(panic) = state.panic.take() {
            panic.resume();
        }
        state.error.take().map_or(Ok(()), Err)
    }

    /// Calls `run_slot` once for each slot, on this thread and on new threads.
    pub fn run_slots(&self, run_slot: impl Fn() + Sync) {
        thread::scope(|scope| {
            for _ in 1..self.settings.concurrency {
                let builder = thread::Builder::new().name("seriatim-worker".into());
                if let Err(error) = builder.spawn_scoped(scope, || self.catch(&run_slot)) {
                    return self.end_without_thread(error);
                }
            }
            self.catch(&run_slot);
        });
    }

    /// Ends the worker if `work` panics. The panic goes on once the other slots have finished their jobs.
    fn catch(&self, work: impl FnOnce()) {
        if let Err(panic) = caught(work) {
            self.announce(|state| _ = state.panic.get_or_insert(panic));
        }
    }

    fn end_without_thread(&self, error: io::Error) {
        let error = Error::Connect { addresses: self.db.connection.link().addresses(), cause: error.into() };
        self.announce(|state| _ = state.error.get_or_insert(error));
    }

    /// Makes a change of the state that the thread for the leases has to act on.
    fn announce(&self, change: impl FnOnce(&mut State)) {
        change(&mut lock(&self.state));
        if let Some(watcher) = self.watcher.get() {
            watcher.unpark();
        }
    }

    pub fn has_ended(&self) -> bool {
        lock(&self.state).has_ended
    }

    pub fn has_waiting_takes(&self) -> bool {
        lock(&self.state).waiting_takes > 0
    }

    /// Whether the worker takes no further job.
    pub fn is_ending(&self) -> bool {
        let is_idle = lock(&self.state).is_idle;
        is_idle || self.must_stop()
    }

    /// Whether the worker has to end as soon as its running jobs allow.
    fn must_stop(&self) -> bool {
        let has_failed = matches!(*lock(&self.state), State { error: Some(_), .. } | State { panic: Some(_), .. });
        has_failed || self.db.connection.worker_stop().is_set() || self.is_closed()
    }

    fn is_closed(&self) -> bool {
        self.db.connection.link().lock().is_closed
    }

    /// The application's client, or one with the same settings if that is closed.
    pub fn open_client(&self) -> &Tables {
        if !self.is_closed() {
            return self.db;
        }
        self.reopened.get_or_init(|| {
            let connection = Handle::new(self.db.connection.reopened());
            connection.set_timeout(self.db.connection.timeout());
            Tables { connection, ..self.db.clone() }
        })
    }

    /// Takes, performs and saves jobs, one at a time, until the worker ends.
    pub fn run_slot<T>(
        &self,
        mut perform: impl FnMut(&Arc<Job>) -> Result<T, Setback>,
        mut save: impl FnMut(&Tx, &T) -> Result<(), String>,
    ) {
        while let Some(TakenJob { receipt, id, attempt, payload }) = self.next_job() {
            let (receipt, job) = (Arc::<[u8]>::from(receipt), Arc::new(Job { id, payload, attempt }));
            if self.must_stop() {
                return self.release(&receipt, &job);
            }
            self.keep_lease(&receipt, &job);
            let performed = perform(&job);
            self.end_time_limit(&receipt);
            // The close of the client may be what has failed `perform`, so the attempt must not count.
            if matches!(performed, Err(Setback::Failed(_))) && self.is_closed() {
                self.release(&receipt, &job);
                return self.forget_lease(&receipt);
            }
            let saved = performed.and_then(|result| self.finish(&receipt, &job, |tx| save(tx, &result)));
            if let Err(setback) = &saved {
                self.report_failure(&receipt, &job, setback);
            }
            self.forget_lease(&receipt);
            if let Err(Setback::Panicked(panic)) = saved {
                panic.resume();
            }
            lock(&self.state).last_job_at = Instant::now();
        }
    }

    /// Waits for a job. `None` if the worker ends.
    fn next_job(&self) -> Option<TakenJob> {
        let mut is_busy = true;
        loop {
            let wait = self.start_take(is_busy);
            // The take is counted before this check, so that either this slot sees the end or the server is told of it.
            let counted = self.db.connection.worker_stop().count_take();
            let taken = (!self.is_ending()).then(|| self.take(wait));
            drop(counted);
            let mut state = lock(&self.state);
            state.waiting_takes -= 1;
            let taken = taken?;
            let was_cut_off = std::mem::replace(&mut state.is_cut_off, taken.is_err());
            match taken {
                Ok(Some(job)) => {
                    state.busy_slots += usize::from(!is_busy);
                    return Some(job);
                }
                Ok(None) => {
                    state.busy_slots -= usize::from(std::mem::take(&mut is_busy));
                    if state.busy_slots == 0 && state.last_job_at.elapsed() >= self.settings.idle {
                        drop(state);
                        self.announce(|state| state.is_idle = true);
                        return None;
                    }
                }
                Err(error) => {
                    drop(state);
                    if self.is_ending() {
                        return None;
                    } else if !may_pass(&error) {
                        self.announce(|state| _ = state.error.get_or_insert(error));
                        return None;
                    } else if !was_cut_off {
                        self.warn(format_args!("the worker cannot get a job, and keeps trying: {error}"));
                    }
                    thread::sleep(pause());
                }
            }
        }
    }

    /// Counts a take as waiting, and returns for how long it may wait.
    fn start_take(&self, is_busy: bool) -> Duration {
        let mut state = lock(&self.state);
        state.waiting_takes += 1;
        if !is_busy && state.busy_slots > 0 {
            // The slot that becomes idle last decides when the worker ends.
            return WAIT_MAX;
        }
        self.settings.idle.saturating_sub(state.last_job_at.elapsed()).min(WAIT_MAX)
    }

    fn take(&self, wait: Duration) -> Result<Option<TakenJob>, Error> {
        let Settings { queue, policy, .. } = self.settings;
        let (connection, began) = (&self.db.connection, Instant::now());
        // A repeated take waits only for the rest of its time. It may also go to a server that knows nothing of the stop.
        let request = || {
            let left = if self.is_ending() { Duration::ZERO } else { wait.saturating_sub(began.elapsed()) };
            let take = Take { worker: self.number, process: process_number(), policy, wait_ms: whole_ms(left) };
            WorkerCall { queue, action: WorkerAction::Take(take) }
        };
        let answer = table_calls::ask_as_worker(connection.link(), request, connection.deadline(), wait)?;
        let WorkerAnswer::Taken(job) = answer else { other_reply() };
        Ok(job)
    }

    pub fn ask(&self, db: &Tables, action: WorkerAction<'_>) -> Result<WorkerAnswer, Error> {
        let request = || WorkerCall { queue: self.settings.queue, action };
        table_calls::ask_as_worker(db.connection.link(), request, db.connection.deadline(), Duration::ZERO)
    }

    /// Removes a job and saves its result, in one transaction.
    fn finish(
        &self,
        receipt: &[u8],
        job: &Job,
        mut save: impl FnMut(&Tx) -> Result<(), String>,
    ) -> Result<(), Setback> {
        let mut may_have_committed = false;
        let mut attempt = |tx: &Tx| -> Result<bool, Setback> {
            if !tx.change_job(self.settings.queue, JobAction::Finish(receipt))? {
                return Ok(false);
            }
            if let Err(text) = save(tx) {
                // The client cannot look into the application's error, which may only pass on the transaction's failure.
                drop(tx.attempt().lock()?);
                return Err(Setback::Failed(text));
            }
            Ok(true)
        };
        let was_found = self.insist(job, |db| {
            let done = caught(|| db.run_with(self.settings.run, &mut attempt)).map_err(Setback::Panicked)?;
            may_have_committed |= matches!(done, Err(Setback::Client(Error::Unknown { .. })));
            Ok(done?.value)
        })?;
        if !was_found && !may_have_committed {
            let id = &job.id;
            self.warn(format_args!(
                "job {id} was cancelled, or another worker has finished it, so its result is dropped"
            ));
        }
        Ok(())
    }

    /// Ends an attempt at a job as failed, and warns of that.
    pub fn report_failure(&self, receipt: &[u8], job: &Job, setback: &Setback) {
        let text = setback.to_string();
        let report = Report::Fail(self.settings.policy, &text[..text.floor_char_boundary(ERROR_BYTES_MAX)]);
        let fate = match self.insist(job, |db| Ok(self.ask(db, WorkerAction::Report(receipt, report))?)) {
            Ok(WorkerAnswer::Failed(Fate::RunsAgain(ms))) => format!("runs again in {:?}", Duration::from_millis(ms)),
            Ok(WorkerAnswer::Failed(Fate::GivenUp)) => "is given up; Tables::failed_jobs lists it".to_owned(),
            Ok(_) => "had ended before".to_owned(),
            Err(unreported) => format!("is due again after its lease, because the report has failed ({unreported})"),
        };
        let Job { id, attempt, .. } = job;
        self.warn(format_args!("job {id} has failed in attempt {attempt}, and {fate}: {}", escape(&text)));
    }

    /// Gives back a job that has arrived after the stop.
    fn release(&self, receipt: &[u8], job: &Job) {
        if let Err(error) = self.insist(job, |db| Ok(self.ask(db, WorkerAction::Report(receipt, Report::Release))?)) {
            self.warn(format_args!("job {} cannot be given back, and is due again after its lease: {error}", job.id));
        }
    }

    /// Repeats a request about a job while no server or no store answers. A worker that must stop does so only for the
    /// client's timeout.
    fn insist<T>(&self, job: &Job, mut request: impl FnMut(&Tables) -> Result<T, Setback>) -> Result<T, Setback> {
        let (mut last_chance, mut has_warned) = (None, false);
        loop {
            let (db, began) = (self.open_client(), Instant::now());
            let error = match request(db) {
                Err(Setback::Client(_)) if ptr::eq(db, self.db) && self.is_closed() => continue,
                Err(Setback::Client(error)) if is_outage(&error) => error,
                result => return result,
            };
            if self.must_stop() && Instant::now() >= *last_chance.get_or_insert(began + db.connection.timeout()) {
                return Err(error.into());
            }
            if !std::mem::replace(&mut has_warned, true) {
                self.warn(format_args!("the worker cannot end job {}, and keeps trying: {error}", job.id));
            }
            thread::sleep(pause());
        }
    }

    pub fn warn(&self, warning: Arguments<'_>) {
        warn(format_args!("queue {}: {warning}", quote(self.settings.queue)));
    }
}

/// Whether a later take may succeed after this failure.
fn may_pass(error: &Error) -> bool {
    match error {
        Error::Table(failure) => {
            !matches!(failure.kind, FailureKind::Invalid | FailureKind::Forbidden | FailureKind::Unsupported)
        }
        Error::Unknown { .. } => true,
        _ => error.is_retryable(),
    }
}

/// Whether this failure says that the database does not answer, and nothing about the job. A transaction that is lost or
/// in conflict in all its attempts may have a `save` that can never commit.
fn is_outage(error: &Error) -> bool {
    match error {
        Error::Table(failure) if matches!(failure.kind, FailureKind::Conflict(_) | FailureKind::Lost) => false,
        _ => may_pass(error),
    }
}

fn pause() -> Duration {
    Duration::from_millis(PAUSE_MS_MIN + random() % (PAUSE_MS_MAX - PAUSE_MS_MIN))
}

/// A random number that all workers of this process share. A forked process has the same keys, but another ID.
fn process_number() -> u64 {
    static KEYS: OnceBox<RandomState> = OnceBox::new();
    KEYS.get_or_init(Box::default).hash_one(std::process::id())
}
