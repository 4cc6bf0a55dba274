//! The transactions that the server runs by itself for the workers of a queue. Many workers share each of them.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use seriatim_core::{CommitError, CommitNumber, Status, WritePointer};

use super::{JobRows, check_tables};
use crate::error::Error;
use crate::hosted::Spares;
use crate::hosted::{Held, Host, Run, Start};
use crate::jobs::{JobKey, Pass, Report, TakenJob, Taker, WorkerAnswer, sweep};
use crate::lock;
use crate::rows::internal::JOB_RECORDS;
use crate::rows::row::TABLE_BYTES_MAX;

/// The label of these transactions.
const LABEL: &str = "seriatim.jobs";
/// After this many lost conflicts in a row, the error goes to the workers, which ask again.
const ATTEMPTS_MAX: usize = 8;
/// How long the server asks for the outcome of a commit in doubt, and its pause between two questions.
const SETTLE_FOR: Duration = Duration::from_secs(10);
const SETTLE_PAUSE: Duration = Duration::from_millis(50);
/// The estimate of the time may lag by this much, because pointers skip ahead after a failover.
const TIME_LAG_MS: u64 = 5_000;
/// An estimate of the time that is older than this is not trusted, because the sequencer's clock may have been set.
const TIME_AGE_MAX: Duration = Duration::from_secs(60);
/// A step of the sweep follows after this many times as long as the last step has taken, but not sooner than
/// [`SWEEP_EVERY`].
const SWEEP_REST_FACTOR: u32 = 100;
const SWEEP_EVERY: Duration = Duration::from_secs(30);
/// The longest time for which a sweep with a backlog holds up the server's other maintenance.
const SWEEP_BURST: Duration = Duration::from_millis(500);

/// The progress of the sweep.
#[derive(Default)]
pub(super) struct Sweep {
    cursor: Vec<u8>,
    due_at: Option<Instant>,
    /// The last commit at the time of the last step. An idle database is not swept.
    after_commit: CommitNumber,
}

impl Host {
    /// Leases due jobs of a queue to these workers, and commits that. `token` is the name of their token. With
    /// `must_be_current`, a worker that gets no job and has no [prospect](Host::job_prospects) afterwards has missed no
    /// job that was enqueued before the call.
    pub fn take_jobs(
        &self,
        queue: &str,
        takers: &[Taker],
        token: Option<&str>,
        must_be_current: bool,
    ) -> Result<Vec<Option<TakenJob>>, Error> {
        let mut must_be_current = must_be_current;
        let may_give_up = takers.iter().any(|taker| taker.policy.attempts_max > 0);
        check_name(queue, may_give_up)?;
        self.until_committed(|| {
            self.prepare_head(queue, takers.len(), std::mem::replace(&mut must_be_current, true))?;
            if !self.may_have_due_job(queue) {
                // A transaction would wake a resting sequencer, and a snapshot does not.
                let snapshot = self.single_read()?;
                let stored = |name: &str| snapshot.as_ref()?.memory.catalog.get(name);
                check_tables(queue, may_give_up, |name| Ok(stored(name)))?;
                if !stored(queue).is_some_and(|known| known.is_queue) {
                    self.declare_queue(queue)?;
                }
                return Ok(Vec::from_iter(takers.iter().map(|_| None)));
            }
            let mut held = self.begin_for_workers()?;
            check_tables(queue, may_give_up, |name| held.table(name).map(Some))?;
            if !held.is_queue(queue)? {
                self.declare_queue(queue)?;
                held = self.begin_for_workers()?;
            }
            let mut pass = Pass::new(&self.queues.board, held.csn(), self.queues.jobs_to_skip(queue, takers.len()));
            let taken =
                held.with_queue(queue, |jobs| Ok((pass.take(jobs, takers)?, std::mem::take(&mut jobs.failures))));
            match taken.and_then(|taken| self.commit_for_workers(held, token).map(|()| taken)) {
                Ok((taken, failures)) => {
                    self.queues.note_failures(queue, failures);
                    Ok(taken)
                }
                Err(error) => {
                    pass.withdraw(queue);
                    self.queues.note_contention(queue);
                    Err(error)
                }
            }
        })
    }

    /// Carries out the first of these reports, at least one, and commits that. Returns their answers.
    pub fn report_on_jobs(
        &self,
        queue: &str,
        reports: &[(JobKey, Report<'_>)],
        token: Option<&str>,
    ) -> Result<Vec<WorkerAnswer>, Error> {
        self.until_committed(|| {
            let mut held = self.begin_for_workers()?;
            let now_ms = held.tx.time().ms_since_epoch();
            let (answers, failures) =
                held.with_queue(queue, |jobs| Ok((jobs.report(reports)?, std::mem::take(&mut jobs.failures))))?;
            self.commit_for_workers(held, token)?;
            self.queues.note_failures(queue, failures);
            let mut board = lock(&self.queues.board);
            for (&(receipt, report), answer) in reports.iter().zip(&answers) {
                match (report, answer) {
                    (Report::Renew(lease_ms), WorkerAnswer::Found(true)) => {
                        board.note_renewed(receipt, now_ms.saturating_add(lease_ms.get()));
                    }
                    _ => board.note_ended(receipt),
                }
            }
            Ok(answers)
        })
    }

    /// Takes the next steps of the [sweep](crate::jobs::sweep), if they are due.
    pub(in crate::hosted) fn sweep_job_records(&self) -> Result<(), Error> {
        let mut state = lock(&self.queues.sweep);
        let began = Instant::now();
        if began < *state.due_at.get_or_insert(began + SWEEP_EVERY) {
            return Ok(());
        }
        state.due_at = Some(began + SWEEP_EVERY);
        let Some(snapshot) = self.single_read()?.map(|read| read.memory) else { return Ok(()) };
        if snapshot.catalog.get(JOB_RECORDS).is_none() || snapshot.snapshot.csn == state.after_commit {
            return Ok(());
        }
        state.after_commit = snapshot.snapshot.csn;
        loop {
            let swept = self.until_committed(|| {
                let mut held = self.begin_for_workers()?;
                let swept = sweep(&mut JobRows { held: &mut held, is_moving: false }, &state.cursor)?;
                self.commit_for_workers(held, None).map(|()| swept)
            })?;
            state.cursor = swept.cursor;
            if !swept.has_backlog {
                state.due_at = Some(began + SWEEP_EVERY.max(SWEEP_REST_FACTOR * began.elapsed()));
                return Ok(());
            }
            if began.elapsed() >= SWEEP_BURST {
                state.due_at = Some(began);
                return Ok(());
            }
        }
    }

    fn may_have_due_job(&self, queue: &str) -> bool {
        let is_time_known = !self.queues.is_time_older(TIME_AGE_MAX);
        let latest_ms = if is_time_known { self.queues.now_ms() + TIME_LAG_MS } else { u64::MAX };
        lock(&self.queues.board).has_ready(queue, latest_ms)
    }

    /// Repeats a transaction that loses a conflict.
    pub(super) fn until_committed<T>(&self, mut attempt: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
        let mut result = attempt();
        for _ in 1..ATTEMPTS_MAX {
            if !matches!(result, Err(Error::Conflict { .. } | Error::RangeConflict { .. } | Error::DropConflict { .. }))
            {
                break;
            }
            result = attempt();
        }
        if let Err(error) = &result {
            self.queues.note_error(error);
        }
        result
    }

    pub(super) fn begin_for_workers(&self) -> Result<Held<'_>, Error> {
        let held = self.begin_unqueued(&Start { label: Some(Arc::from(LABEL)), ..Start::default() })?;
        self.queues.note_time(held.tx.time());
        Ok(held)
    }

    pub(super) fn commit_for_workers(&self, mut held: Held<'_>, token: Option<&str>) -> Result<(), Error> {
        if !held.tx.has_writes() {
            return Ok(());
        }
        if let Some(token) = token {
            held.record_token(token);
        }
        let mut run = Run::default();
        let mut committed = self.commit_all(vec![(Box::new(held), &mut run)], &mut Spares::default());
        let outcome = match committed.postponed.pop() {
            Some((_, postponed)) => self.commit_postponed(postponed, &mut run),
            None => committed.outcomes.swap_remove(0),
        };
        match outcome {
            Err(doubt @ Error::Unknown { tx, .. }) => self.settle_for_workers(tx).unwrap_or(Err(doubt)),
            outcome => outcome.map(drop),
        }
    }

    /// Finds the outcome of a commit in doubt. A lease that has committed without reaching its worker would cost the job
    /// an attempt, and the time of the lease.
    fn settle_for_workers(&self, tx: WritePointer) -> Option<Result<(), Error>> {
        let began = Instant::now();
        while began.elapsed() < SETTLE_FOR {
            match self.settle(tx, true) {
                Ok(Status::Committed(_)) => return Some(Ok(())),
                Ok(ended @ (Status::Refused | Status::Aborted | Status::Invalid(_))) => {
                    return Some(Err(Error::Refused(CommitError::NotInProgress { tx, ended })));
                }
                Ok(Status::Forgotten) => return None,
                // An embedded sequencer that has failed does not come back.
                Err(_) if self.is_embedded() => return None,
                _ => thread::sleep(SETTLE_PAUSE),
            }
        }
        None
    }
}

/// Fails for a name that no queue can have, before the board gets a head of that name.
fn check_name(queue: &str, may_give_up: bool) -> Result<(), Error> {
    check_tables(queue, may_give_up, |name| match name.len() {
        len if len > TABLE_BYTES_MAX && name == queue => Err(Error::TableTooLong { len, max: TABLE_BYTES_MAX }),
        len if len > TABLE_BYTES_MAX => Err(Error::argument(format!(
            "the table for the failed jobs of this queue would have a name of {len} bytes, but the limit is {TABLE_BYTES_MAX}: \
             shorten the queue's name, or give the worker no limit of attempts"
        ))),
        _ => Ok(None),
    })
}
