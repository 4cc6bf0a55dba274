//! Runs a closure in a transaction without participants, with retries.

use std::sync::MutexGuard;
use std::time::{Duration, Instant};

use rustc_hash::FxHashMap;
use seriatim_types::retry::{Attempts, Next};
use seriatim_types::{BeginError, BeginOptions, ChangeId, ChangeSet, CommitError};

use crate::blocking::client::Client;
use crate::blocking::tx::Tx;
use crate::context::retry::Retries;
use crate::error::{Error, Outcome};
use crate::util::hot_key::HotKey;
use crate::util::mutex::lock;

impl Client {
    /// Runs a closure in a transaction and commits the change set that it returns with its value. Conflicts and
    /// transient errors are retried at most 20 times, with pauses of 5 to 500 ms. A begin that is refused for an
    /// overload is retried beyond that, for as long as the request timeout. See [`Client::run_with`].
    ///
    /// # Errors
    /// As [`Client::run_with`].
    pub fn run<T, E: From<Error>>(&self, closure: impl FnMut(&Tx) -> Result<(T, ChangeSet), E>) -> Result<T, E> {
        self.run_attempts(BeginOptions::default(), None, closure)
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
    pub fn run_with<T, E, F>(&self, options: BeginOptions, retries: Retries, closure: F) -> Result<T, E>
    where
        F: FnMut(&Tx) -> Result<(T, ChangeSet), E>,
        E: From<Error>,
    {
        self.run_attempts(options, Some(retries), closure)
    }

    fn run_attempts<T, E, F>(&self, options: BeginOptions, retries: Option<Retries>, mut closure: F) -> Result<T, E>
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
    /// `None` unless the caller has chosen a policy, which is then followed exactly.
    retries: Option<Retries>,
    /// When the first begin was refused for an overload, and the number of such refusals.
    refused_begins: Option<(Instant, u32)>,
    pub attempts: Attempts,
}

impl<'c> Run<'c> {
    fn default_retries() -> Retries {
        Retries::exponential(20, Duration::from_millis(5), Duration::from_millis(500)).on_retryable()
    }

    pub fn new<F>(client: &'c Client, retries: Option<Retries>) -> Run<'c> {
        let site = std::any::type_name::<F>();
        let run = Run { client, site, retries, refused_begins: None, attempts: Attempts::new(None) };
        let queue = run.hot_keys().get(run.site).and_then(|hot_key| hot_key.expected());
        Run { attempts: Attempts::new(queue), ..run }
    }

    /// Takes the result of a commit, and returns its error unless the transaction has committed.
    pub fn committed<T>(&self, result: Result<T, Error>, changes: &ChangeSet) -> Result<(), Error> {
        match result {
            // An earlier copy of this commit may have succeeded.
            Err(error) if !matches!(error.outcome(), Outcome::Committed(_)) => Err(error),
            _ => {
                // Unlike `entry`, this does not hash the long name while the map is empty.
                self.hot_keys().get_mut(self.site).into_iter().for_each(|hot_key| hot_key.committed(changes));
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
        let now = Instant::now();
        let pause = self.pause_after(&error, now);
        match self.attempts.failed(lost, changes, now, |_| pause) {
            Next::Queue => Ok(None),
            Next::Pause(pause) => Ok(Some(pause)),
            Next::GiveUp => Err(error),
        }
    }

    /// The pause after a failure that `attempts` has not counted yet. `None` ends the run.
    fn pause_after(&mut self, error: &Error, now: Instant) -> Option<Duration> {
        let failures = self.attempts.failures().saturating_add(1);
        if let Some(chosen) = self.retries {
            return chosen.pause_after(error.into(), failures);
        }
        let retries = Run::default_retries();
        if !matches!(error, Error::Begin(BeginError::Overloaded(_))) {
            // The closure has not run for a refused begin, so those use up none of its retries.
            let refusals = self.refused_begins.map_or(0, |(_, refusals)| refusals);
            return retries.pause_after(error.into(), failures.saturating_sub(refusals));
        }
        let (since, refusals) = self.refused_begins.get_or_insert((now, 0));
        *refusals = refusals.saturating_add(1);
        let pause = retries.pause_after(error.into(), retries.retries_max.min(*refusals))?;
        let is_in_time = now - *since + pause < self.client.connection().timeout();
        (is_in_time || failures <= retries.retries_max).then_some(pause)
    }

    fn hot_keys(&self) -> MutexGuard<'c, FxHashMap<&'static str, HotKey>> {
        lock(self.client.connection().hot_keys())
    }
}

#[cfg(test)]
mod tests {
    use seriatim_kit::ScriptedServer;
    use seriatim_types::Full;

    use super::*;
    use crate::config::options::ClientOptions;

    const REFUSED: Error = Error::Begin(BeginError::Overloaded(Full::OpenTransactions));

    /// The number of retries that follow failures with this error, up to 100.
    fn retries(run: &mut Run<'_>, error: impl Fn() -> Error) -> usize {
        (0..100).take_while(|_| run.failed(error(), &ChangeSet::default()).is_ok()).count()
    }

    #[test]
    fn refused_begin_is_retried_until_the_request_timeout() {
        let (server, timeout) = (ScriptedServer::tcp(), Duration::from_secs(3600));
        let client = Client::connect(server.address(), ClientOptions::default()).unwrap().with_request_timeout(timeout);
        let mut run = Run::new::<()>(&client, None);
        assert_eq!(retries(&mut run, || REFUSED), 100);
        assert!(run.pause_after(&REFUSED, Instant::now()) >= Some(Full::OpenTransactions.retry_after()));
        assert_eq!(run.pause_after(&REFUSED, Instant::now() + timeout), None);
    }

    #[test]
    fn refused_begins_change_no_other_limit_of_a_run() {
        let server = ScriptedServer::tcp();
        let client = Client::connect(server.address(), ClientOptions::default()).unwrap();
        let mut run = Run::new::<()>(&client, None);
        retries(&mut run, || REFUSED);
        assert_eq!(retries(&mut run, || Error::QueueFull { max: 0 }), 20);
        assert_eq!(retries(&mut Run::new::<()>(&client, Some(Run::default_retries())), || REFUSED), 20);
        let hasty = client.with_request_timeout(Duration::ZERO);
        assert_eq!(retries(&mut Run::new::<()>(&hasty, None), || REFUSED), 20);
    }
}
