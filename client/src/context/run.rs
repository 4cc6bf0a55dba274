//! Runs a closure in a transaction without participants, with retries.

use std::sync::MutexGuard;
use std::time::{Duration, Instant};

use rustc_hash::FxHashMap;
use seriatim_types::retry::{Attempts, Next};
use seriatim_types::{BeginOptions, ChangeId, ChangeSet, CommitError};

use crate::blocking::client::Client;
use crate::blocking::tx::Tx;
use crate::context::retry::Retries;
use crate::error::{Error, Outcome};
use crate::util::hot_key::HotKey;
use crate::util::mutex::lock;

impl Client {
    /// Runs a closure in a transaction and commits the change set that it returns with its value. Conflicts and
    /// transient errors are retried at most 20 times, with pauses of 5 to 500 ms. See [`Client::run_with`].
    ///
    /// # Errors
    /// As [`Client::run_with`].
    pub fn run<T, E: From<Error>>(&self, closure: impl FnMut(&Tx) -> Result<(T, ChangeSet), E>) -> Result<T, E> {
        self.run_with(BeginOptions::default(), Run::default_retries(), closure)
    }

    /// As [`Client::run`], with begin options and a retry policy. `Ok` means that the commit is durable.
    ///
    /// Each attempt is a new transaction. A failed attempt is dropped like any [`Tx`], so it becomes invalid if it took
    /// the write pointer: to undo writes instead, use a [`TransactionExecutor`](crate::TransactionExecutor). The closure may
    /// run several times, so it should return its results and have no side effects.
    ///
    /// After a conflict, the next attempt waits in the [key's queue](Client::begin_queued) instead of pausing. So does every
    /// first attempt while the transactions of this closure keep changing that key.
    ///
    /// # Errors
    /// The closure's error, without a retry; [`Error::SnapshotTooOld`] replaces it if it may rest on a wrong read. An
    /// error of begin or commit that is permanent or outlasts the retries. If [`Error::outcome`] is unknown, the
    /// transaction is not retried.
    pub fn run_with<T, E, F>(&self, options: BeginOptions, retries: Retries, mut closure: F) -> Result<T, E>
    where
        F: FnMut(&Tx) -> Result<(T, ChangeSet), E>,
        E: From<Error>,
    {
        let mut run = Run::new::<F>(self, retries);
        loop {
            let begun = match run.attempts.contender.priority(Instant::now) {
                None => self.begin(options).map(Some),
                Some(priority) => self.begin_with_priority(None, options, None, priority),
            };
            let (error, changes) = match begun {
                Ok(None) => continue,
                Ok(Some(tx)) => {
                    run.attempts.contender.begun(Instant::now);
                    let (value, changes) =
                        closure(&tx).map_err(|own| tx.check_reads().map_or_else(E::from, |()| own))?;
                    match run.committed(tx.commit(&changes), &changes) {
                        Ok(()) => return Ok(value),
                        Err(error) => (error, changes),
                    }
                }
                Err(error) => (error, ChangeSet::default()),
            };
            if let Some(pause) = run.failed(error, &changes)? {
                std::thread::sleep(pause);
            }
        }
    }
}

/// The decisions between the attempts of one run, blocking or async.
pub(crate) struct Run<'c> {
    client: &'c Client,
    /// The type of the closure.
    site: &'static str,
    retries: Retries,
    pub attempts: Attempts,
}

impl<'c> Run<'c> {
    pub fn default_retries() -> Retries {
        Retries::exponential(20, Duration::from_millis(5), Duration::from_millis(500)).on_retryable()
    }

    pub fn new<F>(client: &'c Client, retries: Retries) -> Run<'c> {
        let run = Run { client, site: std::any::type_name::<F>(), retries, attempts: Attempts::new(None) };
        let queue = run.hot_keys().get(run.site).and_then(|hot_key| hot_key.expected());
        Run { attempts: Attempts::new(queue), ..run }
    }

    /// Takes the result of a commit, and returns its error unless the transaction has committed.
    pub fn committed<T>(&self, result: Result<T, Error>, changes: &ChangeSet) -> Result<(), Error> {
        match result {
            // An earlier copy of this commit may have succeeded.
            Err(error) if !matches!(error.outcome(), Outcome::Committed(_)) => Err(error),
            _ => {
                self.hot_keys().entry(self.site).and_modify(|hot_key| hot_key.committed(changes));
                Ok(())
            }
        }
    }

    /// Returns the pause before the next attempt, if it needs one, or the error if there is no next attempt.
    pub fn failed(&mut self, error: Error, changes: &ChangeSet) -> Result<Option<Duration>, Error> {
        let lost = match error {
            Error::Commit(CommitError::Conflict { change_id, .. }) if self.client.has_queues() => {
                Some(ChangeId(change_id))
            }
            _ => None,
        };
        lost.inspect(|id| self.hot_keys().entry(self.site).or_default().lost(*id));
        let allowed = |failures| self.retries.pause_after((&error).into(), failures);
        match self.attempts.failed(lost, changes, Instant::now(), allowed) {
            Next::Queue => Ok(None),
            Next::Pause(pause) => Ok(Some(pause)),
            Next::GiveUp => Err(error),
        }
    }

    fn hot_keys(&self) -> MutexGuard<'c, FxHashMap<&'static str, HotKey>> {
        lock(self.client.connection().hot_keys())
    }
}
