//! A sequencer behind a connection: the blocking client as a [`Coordinator`].

use std::sync::Arc;
use std::time::{Duration, Instant};

use seriatim_client::{Client, Error};
use seriatim_core::feed::validation::Validation;
use seriatim_core::feed::{FeedError, FeedId, FeedReply, FeedRequest, FeedWrites};
use seriatim_core::retry::Backoff;
use seriatim_core::{
    BeginError, BeginOptions, ChangeSet, CleanBound, CommitError, CommitNumber, Full, Priority, RegisteredStore,
    Snapshot, Status, StoreName, WritePointer,
};
use seriatim_wire::SequencerId;

use super::registry;
use super::{
    BeginFailure, Begun, ChainedBegins, CommitFailure, Coordinator, FeedFailure, StoreFailure, TransportError,
    WritesFailure,
};

/// How long a begin is repeated while a saturated sequencer refuses it, and the longest pause in between.
const SATURATION_MAX: Duration = Duration::from_secs(2);
const SATURATION_PAUSE_MAX: Duration = Duration::from_millis(100);

impl Coordinator for Client {
    fn begin(&self, options: BeginOptions) -> Result<Begun, BeginFailure> {
        begun(despite_saturation(|| Client::begin(&self.with_registered_stores(), options)))
    }

    fn begin_labeled(&self, options: BeginOptions, label: &str) -> Result<Begun, BeginFailure> {
        begun(despite_saturation(|| self.with_registered_stores().begin_as(options, label)))
    }

    fn has_queues(&self) -> bool {
        Client::has_queues(self)
    }

    fn begin_with_priority(
        &self,
        options: BeginOptions,
        label: Option<&str>,
        priority: &Priority,
        unused: Option<WritePointer>,
    ) -> Result<Option<Begun>, BeginFailure> {
        let answer = Client::begin_with_priority(&self.with_registered_stores(), unused, options, label, priority);
        answer.transpose().map(begun).transpose()
    }

    fn commit_empty(&self, tx: WritePointer) -> Result<CommitNumber, CommitFailure> {
        Client::commit(self, tx, &ChangeSet::default()).map_err(failure_of)
    }

    fn abort(&self, tx: WritePointer) -> Result<Status, TransportError> {
        Ok(Client::abort_after_rollback(self, tx)?)
    }

    fn abandon(&self, tx: WritePointer) {
        self.abort_later(tx);
    }

    fn settle(&self, tx: WritePointer) -> Result<Status, TransportError> {
        Ok(Client::settle(self, tx)?)
    }

    fn snapshot(&self) -> Result<Arc<Snapshot>, TransportError> {
        Ok(Client::snapshot(self)?.get()?.clone())
    }

    fn snapshot_age_max(&self) -> Duration {
        Client::snapshot_age_max(self)
    }

    fn register_store(&self, name: &StoreName) -> Result<bool, StoreFailure> {
        Ok(Client::register_store(self, name)?)
    }

    fn clean_bound(&self) -> Result<CleanBound, TransportError> {
        Ok(Client::clean_bound(self)?)
    }

    fn store_cleaned(&self, name: &StoreName, bound: WritePointer) -> Result<(), StoreFailure> {
        Ok(Client::store_cleaned(self, name, bound)?)
    }

    fn client(&self) -> Option<&Client> {
        Some(self)
    }

    fn id(&self) -> SequencerId {
        self.hello().store
    }

    fn entries(&self) -> Result<Vec<(StoreName, RegisteredStore)>, TransportError> {
        Ok(self.registry()?)
    }

    fn limited_to(&self, limit: Duration) -> Option<Box<dyn Coordinator>> {
        Some(Box::new(self.with_request_timeout(limit)))
    }

    fn try_remove(&self, name: &StoreName) {
        drop(self.remove_store(name));
    }

    fn end_abandoned(&self) {
        self.flush(registry::BRIEFLY);
    }

    fn status(&self, tx: WritePointer) -> Result<Status, TransportError> {
        Ok(Client::status(self, tx)?)
    }

    fn short_bound(&self) -> Result<WritePointer, TransportError> {
        Ok(Client::short_bound(self)?)
    }

    fn commit_to_feed(
        &self,
        tx: WritePointer,
        changes: &ChangeSet,
        feed: FeedId,
        writes: &[u8],
        validation: Option<&Validation>,
    ) -> Result<CommitNumber, WritesFailure> {
        let committed = match validation {
            Some(validation) => Client::commit_validating(self, tx, changes, feed, writes, validation),
            None => Client::commit_with_writes(self, tx, changes, feed, writes),
        };
        committed.map_err(writes_failure_of)
    }

    fn begin_all(&self, all: &[(BeginOptions, Option<Arc<str>>)]) -> Vec<Result<Begun, BeginFailure>> {
        let mut pipeline = self.with_registered_stores().pipeline();
        for (options, label) in all {
            match label {
                Some(label) => pipeline.begin_as(*options, Arc::clone(label)),
                None => pipeline.begin(*options),
            }
        }
        pipeline.send().begun.into_iter().map(begun).collect()
    }

    fn commit_all(
        &self,
        all: &[(WritePointer, &ChangeSet, FeedWrites<'_>)],
        next: &mut ChainedBegins,
    ) -> Vec<Result<CommitNumber, WritesFailure>> {
        let answers = self.with_registered_stores().commit_all_and_begin(all, &next.wanted);
        next.begun = answers.begun.into_iter().map(begun).collect();
        answers.committed.into_iter().map(|outcome| outcome.map_err(writes_failure_of)).collect()
    }

    fn feed(&self, request: FeedRequest) -> Result<FeedReply, FeedFailure> {
        Client::feed(self, &request).map_err(|error| match error {
            Error::Feed(refusal) => refusal.into(),
            Error::Commit(refusal) => FeedError::Commit(refusal).into(),
            error => FeedFailure::Transport(error.into()),
        })
    }
}

/// Repeats a begin that a saturated sequencer refuses. A few refusals would otherwise use up the attempts of a `run`, or end a
/// move of partitions.
fn despite_saturation<T>(begin: impl Fn() -> Result<T, Error>) -> Result<T, Error> {
    let backoff = Backoff::equal_jitter(Full::OpenTransactions.retry_after(), SATURATION_PAUSE_MAX);
    let (mut first_refusal, mut refusals) = (None, 0);
    loop {
        match begin() {
            Err(Error::Begin(BeginError::Overloaded(Full::OpenTransactions)))
                if first_refusal.get_or_insert_with(Instant::now).elapsed() < SATURATION_MAX =>
            {
                refusals += 1;
                std::thread::sleep(backoff.pause(refusals, fastrand::u64(..)));
            }
            result => return result,
        }
    }
}

/// Converts the client's answer to a begin into the types of [`Coordinator`].
fn begun(result: Result<seriatim_client::Tx, Error>) -> Result<Begun, BeginFailure> {
    match result {
        Ok(tx) => {
            let begun = Begun { tx: tx.id(), snapshot: tx.snapshot().clone() };
            // Dropping the client's handle would end the transaction. From here on the database tracks the writes, and
            // ends the transaction itself by its write pointer.
            tx.leave_open();
            Ok(begun)
        }
        Err(Error::Begin(refusal)) => Err(BeginFailure::Refused(refusal)),
        Err(error) => Err(BeginFailure::Transport(error.into())),
    }
}

fn writes_failure_of(error: Error) -> WritesFailure {
    if let Error::Feed(refusal) = error { refusal.into() } else { failure_of(error).into() }
}

/// Classifies the error of a commit as refused, not sent, or of unknown outcome. An error that does not prove one of
/// the first two counts as unknown.
fn failure_of(error: Error) -> CommitFailure {
    match error {
        Error::Commit(refusal) => CommitFailure::Refused(refusal),
        Error::NotCommitted { tx, ended } => CommitFailure::Refused(CommitError::NotInProgress { tx, ended }),
        // The request was never sent, or the server replied that it did not act on the request.
        Error::Server(_) | Error::Connect { .. } | Error::TimedOut { sent: false, .. } | Error::QueueFull { .. } => {
            CommitFailure::Transport(error.into())
        }
        _ => CommitFailure::Unknown(error.into()),
    }
}

impl From<Error> for StoreFailure {
    fn from(error: Error) -> StoreFailure {
        match error {
            Error::Store(refusal) => StoreFailure::Refused(refusal),
            error => StoreFailure::Transport(error.into()),
        }
    }
}

impl From<Error> for TransportError {
    fn from(error: Error) -> TransportError {
        let transient = error.is_retryable();
        TransportError::new(error, transient)
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[test]
    fn only_the_refusal_of_a_saturated_sequencer_is_repeated() {
        let refusal = |full| Err(Error::Begin(BeginError::Overloaded(full)));
        let answers = [refusal(Full::OpenTransactions), refusal(Full::OpenTransactions), Ok(7), refusal(Full::Window)];
        let answers = RefCell::new(answers.into_iter());
        let begin = || despite_saturation(|| answers.borrow_mut().next().unwrap());
        assert_eq!(begin().unwrap(), 7);
        assert!(matches!(begin(), Err(Error::Begin(BeginError::Overloaded(Full::Window)))));
    }
}
