//! Running a function in a transaction, again and again until it commits or a limit is reached.

use std::any::type_name_of_val;
use std::hash::BuildHasher;
use std::panic::Location;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime};

use rustc_hash::FxBuildHasher;
use seriatim_types::feed::FeedPosition;
use seriatim_types::{CommitNumber, Isolation, WritePointer, nesting};
use seriatim_wire::tables::{Begin, Fingerprint};

use crate::error::Error;
use crate::tables::attempt::{Attempt, Claim, CommitPlan, timeout_ms};
use crate::tables::budget::{ATTEMPTS_DEFAULT, Budget};
use crate::tables::database::Tables;
use crate::tables::trace::{AttemptOutcome, AttemptReport, Tracer};
use crate::tables::tx::{Tx, View};
use crate::util::panic::caught;

/// Options of [`Tables::run_with`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RunOptions {
    /// Default [`Isolation::Serializable`]. With [`Isolation::Snapshot`], the commit does not check the reads.
    pub isolation: Isolation,
    /// The time limit of each attempt. Default 30 s, at most 24 h.
    pub timeout: Option<Duration>,
    /// Attempts in all; 0 counts as 1. Default 32.
    pub attempts_max: u32,
}

impl Default for RunOptions {
    fn default() -> RunOptions {
        RunOptions { isolation: Isolation::Serializable, timeout: None, attempts_max: ATTEMPTS_DEFAULT }
    }
}

/// The result of [`Tables::run_with`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Done<T> {
    /// The closure's return value.
    pub value: T,
    /// The transaction; `None` if it wrote nothing.
    pub tx: Option<WritePointer>,
    /// Its commit number; `None` if it wrote nothing.
    pub csn: Option<CommitNumber>,
    /// How often the closure ran.
    pub attempts: u32,
}

/// The result of [`Tables::commit`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Receipt<T> {
    /// The closure's return value.
    pub value: T,
    /// The commit's position in the feed; `None` if the transaction wrote nothing.
    pub position: Option<FeedPosition>,
    /// The transaction; `None` if it wrote nothing.
    pub tx: Option<WritePointer>,
    /// The attempts that were made.
    pub attempts: u32,
}

impl RunOptions {
    /// The begin of the attempts of a new run, whose function has this `site`.
    pub(super) fn begin(self, site: u64) -> Begin<'static> {
        // Relaxed: the numbers only have to differ.
        static RUNS: AtomicU64 = AtomicU64::new(1);
        Begin {
            is_serializable: self.isolation == Isolation::Serializable,
            timeout_ms: timeout_ms(self.timeout),
            run: if self.attempts_max > 1 { RUNS.fetch_add(1, Ordering::Relaxed) } else { 0 },
            site,
            ..Begin::default()
        }
    }
}

/// The number by which the server knows a function in all its runs.
#[track_caller]
pub(super) fn site_of<F>(function: &F) -> u64 {
    // The type tells closures apart that pass through one wrapper.
    FxBuildHasher.hash_one((Location::caller(), type_name_of_val(function)))
}

impl Tables {
    /// Runs a closure in a transaction, and commits. `Ok` means that the commit is durable.
    ///
    /// After a conflict or a transient failure, the closure **runs again** on a new snapshot, at most 32 times in all. So
    /// it should have no effects outside `tx`. If it fails or panics, the transaction is aborted.
    ///
    /// Inside the closure, the calls of all clients of this database fail with [`Error::InvalidCall`], unless the client is
    /// [independent](Tables::independent).
    ///
    /// # Errors
    /// The closure's error, or else the failure of the last attempt, whose [`Error::run_limit`] says why there was no
    /// further attempt. Only after [`Error::Unknown`] may the transaction have committed. An `Unknown` that the closure
    /// itself returns, from a nested `run` or `settle`, belongs to another transaction: this one has not committed. The same
    /// holds for the failure `Repeated` of a nested run with an idempotency key, so handle that failure in the closure.
    #[track_caller]
    pub fn run<T, E: From<Error>>(&self, closure: impl FnMut(&Tx) -> Result<T, E>) -> Result<T, E> {
        self.run_with(RunOptions::default(), closure).map(|done| done.value)
    }

    /// As [`Tables::run`], with options, and with details in the result.
    #[track_caller]
    pub fn run_with<T, E: From<Error>>(
        &self,
        options: RunOptions,
        closure: impl FnMut(&Tx) -> Result<T, E>,
    ) -> Result<Done<T>, E> {
        self.run_and_commit(options, self.claim_of_run()?, false, closure).map(|(done, _)| done)
    }

    /// As [`Tables::run`], and also returns the commit's position in the feed.
    #[track_caller]
    pub fn commit<T, E: From<Error>>(&self, closure: impl FnMut(&Tx) -> Result<T, E>) -> Result<Receipt<T>, E> {
        self.commit_with(RunOptions::default(), closure)
    }

    /// As [`Tables::commit`], with options.
    #[track_caller]
    pub fn commit_with<T, E: From<Error>>(
        &self,
        options: RunOptions,
        closure: impl FnMut(&Tx) -> Result<T, E>,
    ) -> Result<Receipt<T>, E> {
        let (Done { value, tx, attempts, .. }, position) =
            self.run_and_commit(options, self.claim_of_run()?, true, closure)?;
        Ok(Receipt { value, position, tx, attempts })
    }

    /// Whether the client has an option that a consumer or a worker would have to ignore.
    pub(super) fn has_options_of_one_run(&self) -> bool {
        self.idempotency_key.is_some() || self.fingerprint.is_some() || self.deadline.is_some()
    }

    fn claim_of_run(&self) -> Result<Option<Claim<'_>>, Error> {
        if self.fingerprint.is_some() && self.idempotency_key.is_none() {
            return Err(Error::InvalidCall(
                "a fingerprint belongs to an idempotency key, and this run has none: use Tables::with_idempotency_key",
            ));
        }
        let fingerprint = self.fingerprint.unwrap_or(Fingerprint::AnyRun);
        Ok(self.idempotency_key.as_deref().map(|key| Claim { key, fingerprint, result: &[] }))
    }

    #[track_caller]
    pub(super) fn run_and_commit<T, E: From<Error>>(
        &self,
        options: RunOptions,
        claim: Option<Claim<'_>>,
        wants_position: bool,
        mut closure: impl FnMut(&Tx) -> Result<T, E>,
    ) -> Result<(Done<T>, Option<FeedPosition>), E> {
        self.refuse_nesting()?;
        let (begin, budget) = (options.begin(site_of(&closure)), Budget::new(options.attempts_max, self.deadline));
        let mut attempts = 0;
        let attempt = |tx: &Tx| -> Result<_, E> {
            attempts += 1;
            if let Some(claim) = claim {
                tx.attempt().lock()?.claim(claim)?;
            }
            let result = nesting::inside(self.database, || closure(tx));
            if result.is_err() && claim.is_some() {
                tx.attempt().check_claim()?;
            }
            let value = result?;
            let commit = tx.attempt().lock()?.commit(CommitPlan { is_retry: attempts > 1, wants_position })?;
            let (tx, csn) = commit.map(|commit| (commit.tx, commit.csn)).unzip();
            Ok((Done { value, tx, csn, attempts }, commit.and_then(|commit| commit.position)))
        };
        let ((done, position), _) = self.retry(begin, budget, self.tracer.as_ref(), attempt)?;
        Ok((done, position))
    }

    /// Refuses a call inside the function of a transaction, unless the caller has consented. What the call reads would cause
    /// no conflict there, and what it writes would stay if that transaction fails.
    pub(super) fn refuse_nesting(&self) -> Result<(), Error> {
        if !self.is_independent && nesting::is_inside(self.database) {
            return Err(Error::InvalidCall(
                "this call of the client is inside the function of a transaction, and would not be part of that \
                 transaction: use the transaction's own call, make the call outside the function, or use \
                 Tables::independent",
            ));
        }
        Ok(())
    }

    /// Repeats `work` in new transactions, and returns its value with the last one. The transaction's own failure decides,
    /// because the error of `work` may wrap it, or come from another transaction.
    pub(super) fn retry<T, E: From<Error>>(
        &self,
        begin: Begin<'static>,
        mut budget: Budget,
        tracer: Option<&Tracer>,
        mut work: impl FnMut(&Tx) -> Result<T, E>,
    ) -> Result<(T, Attempt), E> {
        loop {
            let begin = Begin { timeout_ms: budget.lower_timeout(begin.timeout_ms), ..begin };
            let number = budget.attempt();
            let tx = Tx(View(Attempt::new(&self.connection, begin, self.label.clone(), None, Some(budget))));
            let started = tracer.map(|tracer| (tracer, SystemTime::now(), Instant::now()));
            let result = if tracer.is_some() { caught(|| work(&tx)) } else { Ok(work(&tx)) };
            let Tx(View(mut attempt)) = tx;
            budget = attempt.take_budget();

            let pause = match &result {
                Ok(Err(_)) if !attempt.is_inherited() => budget.take_pause(),
                _ => Ok(None),
            };
            let has_succeeded = matches!(result, Ok(Ok(_)));
            if !has_succeeded {
                attempt.abort();
            }
            if let Some((tracer, wall_clock, started)) = started
                && let Some(summary) = attempt.summary()
            {
                tracer.report(&AttemptReport {
                    label: self.label.as_deref().unwrap_or(&self.connection.link().options().label),
                    number,
                    tx: summary.tx,
                    started: wall_clock + summary.waited,
                    duration: started.elapsed().saturating_sub(summary.waited),
                    outcome: match summary.failure {
                        Some(error) => AttemptOutcome::Failed(error),
                        None if !has_succeeded => AttemptOutcome::FunctionFailed,
                        None if summary.has_committed => AttemptOutcome::Committed,
                        None => AttemptOutcome::ReadOnly,
                    },
                    will_retry: matches!(pause, Ok(Some(_))),
                });
            }
            match result.unwrap_or_else(|panic| panic.resume()) {
                Ok(value) => return Ok((value, attempt)),
                Err(error) => std::thread::sleep(pause?.ok_or(error)?),
            }
        }
    }
}
