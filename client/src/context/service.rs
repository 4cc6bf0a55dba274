//! The sequencer interface of a transaction context, and its implementation by the blocking client.

use std::sync::Arc;
use std::time::Duration;

use seriatim_types::{
    BeginOptions, ChangeId, ChangeSet, Changes, CommitNumber, Priority, Status, StoreName, Submission, TransactionView,
    WritePointer,
};

use crate::blocking::client::Client;
use crate::blocking::tx::Tx;
use crate::connection::background::Ending;
use crate::error::Error;

/// The sequencer operations that a [`TransactionContext`](crate::TransactionContext) needs.
///
/// Calls may be concurrent, and block until they have a reply or fail. [`Error::outcome`] describes the effect of an
/// error. A lost reply must be reported as an unknown outcome, never guessed.
pub trait TransactionService: Send + Sync {
    /// Begins a transaction, on a snapshot that holds every commit acknowledged before this call. Without a label it
    /// carries the service's own.
    ///
    /// # Errors
    /// If the begin failed or its reply was lost. In the second case the sequencer ends the transaction itself.
    fn begin(&self, options: BeginOptions, label: Option<&str>) -> Result<TransactionView, Error>;

    /// Whether [`begin_queued`](TransactionService::begin_queued) waits. Default false.
    fn has_queues(&self) -> bool {
        false
    }

    /// As [`Client::begin_queued`]. The default does not wait.
    ///
    /// # Errors
    /// As [`begin`](TransactionService::begin).
    fn begin_queued(&self, options: BeginOptions, label: Option<&str>, id: ChangeId) -> Result<TransactionView, Error> {
        let _ = id;
        self.begin(options, label)
    }

    /// As [`begin_queued`](TransactionService::begin_queued), for an attempt of an executor. `None` if it is still queued, and has
    /// to ask again. The default uses only the queue of `priority`.
    ///
    /// # Errors
    /// As [`begin`](TransactionService::begin).
    fn begin_with_priority(
        &self,
        options: BeginOptions,
        label: Option<&str>,
        priority: &Priority,
    ) -> Result<Option<TransactionView>, Error> {
        self.begin_queued(options, label, priority.queue).map(Some)
    }

    /// Checks whether these changes could commit now. Reserves nothing.
    ///
    /// # Errors
    /// If it would be refused; the transaction stays as it is.
    fn can_commit(&self, tx: WritePointer, changes: &ChangeSet) -> Result<(), Error>;

    /// Commits in one step; durable when it returns. `checkpoints` must match the sequencer's count.
    ///
    /// # Errors
    /// As [`Client::commit`]: a refusal, or an unknown outcome, which only [`settle`](TransactionService::settle) ends.
    fn commit(&self, tx: WritePointer, changes: &ChangeSet, checkpoints: u32) -> Result<CommitNumber, Error>;

    /// As [`commit`](TransactionService::commit), for changes that passed
    /// [`can_commit`](TransactionService::can_commit). A service may send only their digest.
    ///
    /// # Errors
    /// As [`commit`](TransactionService::commit).
    fn commit_checked(&self, tx: WritePointer, changes: &ChangeSet, checkpoints: u32) -> Result<CommitNumber, Error> {
        self.commit(tx, changes, checkpoints)
    }

    /// Takes checkpoint `number`, counted from 1, and returns its write pointer; durable when it returns. The same
    /// number returns the same pointer.
    ///
    /// # Errors
    /// If the transaction is not open, or has too many or too few checkpoints.
    fn checkpoint(&self, tx: WritePointer, number: u32) -> Result<WritePointer, Error>;

    /// Aborts a transaction that has no writes in any store, and returns its final status.
    ///
    /// # Errors
    /// If there was no answer: it may have ended or not.
    fn abort(&self, tx: WritePointer) -> Result<Status, Error>;

    /// Invalidates a transaction whose writes may remain. Returns false if it had already ended.
    ///
    /// # Errors
    /// If there was no answer: it may have ended or not.
    fn invalidate(&self, tx: WritePointer) -> Result<bool, Error>;

    /// Resolves an in-doubt commit and returns the outcome. Waits for a decision in progress. Durably invalidates an
    /// open transaction, so that a delayed commit is refused.
    ///
    /// # Errors
    /// If there was no answer. Ask again.
    fn settle(&self, tx: WritePointer) -> Result<Status, Error>;

    /// Ends a dropped transaction: invalidates it if it may have written, and otherwise aborts it. Should neither block
    /// nor panic. If the request fails, the transaction expires at its deadline.
    fn abandon(&self, tx: WritePointer, may_have_written: bool);

    /// Registers the store of a participant, as [`Participant::store_name`](crate::Participant::store_name) describes;
    /// durable when it returns. It is called several times in every transaction, so remember for a few seconds what is
    /// done. The default does nothing: a service that wraps another must forward it.
    ///
    /// # Errors
    /// If the store may not be registered. The participant then writes nothing.
    fn register_participant(&self, store: Option<&StoreName>) -> Result<(), Error> {
        let _ = store;
        Ok(())
    }

    /// Notes that a view has withheld the pointer. Its caller has removed no write, so a later abort must leave the
    /// transaction invalid. The default does nothing: a service that wraps another must forward it.
    fn pointer_withheld(&self, tx: WritePointer) {
        let _ = tx;
    }

    /// For how long a snapshot may be read if no open transaction holds it. Default 60 s, as on a server.
    fn snapshot_age_limit(&self) -> Duration {
        Duration::from_secs(60)
    }
}

impl TransactionService for Client {
    fn begin(&self, options: BeginOptions, label: Option<&str>) -> Result<TransactionView, Error> {
        match label {
            None => Client::begin(self, options).map(into_view),
            Some(label) => Client::begin_as(self, options, label).map(into_view),
        }
    }

    fn has_queues(&self) -> bool {
        Client::has_queues(self)
    }

    fn begin_queued(&self, options: BeginOptions, label: Option<&str>, id: ChangeId) -> Result<TransactionView, Error> {
        Client::begin_queued(self, options, label, id).map(into_view)
    }

    fn begin_with_priority(
        &self,
        options: BeginOptions,
        label: Option<&str>,
        priority: &Priority,
    ) -> Result<Option<TransactionView>, Error> {
        Ok(Client::begin_with_priority(self, None, options, label, priority)?.map(into_view))
    }

    fn can_commit(&self, tx: WritePointer, changes: &ChangeSet) -> Result<(), Error> {
        Client::can_commit(self, tx, changes)
    }

    fn commit(&self, tx: WritePointer, changes: &ChangeSet, checkpoints: u32) -> Result<CommitNumber, Error> {
        Client::commit(self, tx, Submission { changes: Changes::Given(changes), checkpoints })
    }

    fn commit_checked(&self, tx: WritePointer, changes: &ChangeSet, checkpoints: u32) -> Result<CommitNumber, Error> {
        Client::commit_checked(self, tx, changes, checkpoints)
    }

    fn checkpoint(&self, tx: WritePointer, number: u32) -> Result<WritePointer, Error> {
        Client::checkpoint(self, tx, number)
    }

    fn abort(&self, tx: WritePointer) -> Result<Status, Error> {
        Client::abort_after_rollback(self, tx)
    }

    fn invalidate(&self, tx: WritePointer) -> Result<bool, Error> {
        Client::invalidate(self, tx)
    }

    fn settle(&self, tx: WritePointer) -> Result<Status, Error> {
        Client::settle(self, tx)
    }

    fn abandon(&self, tx: WritePointer, may_have_written: bool) {
        let ending = if may_have_written { Ending::Invalidate } else { Ending::Abort };
        self.link().background().push(tx, ending);
    }

    fn register_participant(&self, store: Option<&StoreName>) -> Result<(), Error> {
        let now = self.moment();
        let missing = self.connection().missing_registrations(store, now);
        missing.iter().try_for_each(|name| self.ask_to_register(name).map(drop))
    }

    fn pointer_withheld(&self, tx: WritePointer) {
        self.connection().unremoved().add(tx);
    }

    fn snapshot_age_limit(&self) -> Duration {
        self.link().snapshot_age()
    }
}

/// The caller then tracks the writes, and ends the transaction by its pointer.
fn into_view(tx: Tx) -> TransactionView {
    TransactionView::new(tx.hand_over(), Arc::clone(tx.snapshot()))
}
