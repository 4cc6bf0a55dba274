//! The interface of a participant: a table, queue, cache or other store that writes under a transaction's pointer.

use std::borrow::Cow;

use seriatim_types::{CommitNumber, StoreName, TransactionView};

use crate::context::keyed_changes::KeyedChanges;

/// Any error that may cross threads.
pub type BoxError = Box<dyn std::error::Error + Send + Sync + 'static>;

/// The result of a participant's rollback.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[must_use]
pub enum Rollback {
    /// No write remains in any store, and none is in flight.
    Clean,
    /// Writes may remain. The transaction becomes invalid, so snapshots exclude them.
    Dirty,
}

/// Takes part in the transactions of a [`TransactionContext`](crate::TransactionContext), one at a time.
///
/// ```text
/// start ─▶ (own work) ─▶ changes ─▶ flush ─▶ after_commit            any failure before the commit
///             │    ▲                                                 is decided:      ─▶ rollback
///             ▼    │
///           flush ─▶ update   for each checkpoint
/// ```
///
/// All calls come from the thread that calls the context. The methods take `&self` because the application also reads
/// and writes through the participant: keep mutable state under a lock.
///
/// **Panics.** A panic counts as an error, and makes a rollback dirty. The context ends the transaction and returns the
/// [`Panic`](crate::Panic) as the source of a [`Failure`](crate::Failure). The transaction is not retried.
/// [`ContextError::resume_panic`](crate::ContextError::resume_panic) resumes the panic.
///
/// **In-doubt commits.** If the outcome stays unknown, neither `after_commit` nor `rollback` is called, and flushed
/// writes must stay. The next `start` resets the state in memory.
pub trait Participant: Send + Sync {
    /// A name for error messages. It should be unique within a context.
    fn name(&self) -> Cow<'_, str>;

    /// The name under which its store is cleaned. The context registers it before `start` and `flush`, unless the
    /// client has just done so.
    ///
    /// For a participant without one, it registers [`UNREGISTERED_PARTICIPANTS`](seriatim_types::UNREGISTERED_PARTICIPANTS),
    /// unless the program has registered a store itself.
    fn store_name(&self) -> Option<StoreName> {
        None
    }

    /// Starts a transaction: discard the state of the previous one and keep the view. Write nothing yet, because a
    /// failed start aborts without a rollback.
    ///
    /// # Errors
    /// Ends the transaction. If the participant is being added to an active transaction, it is left out and the
    /// transaction continues.
    fn start(&self, view: &TransactionView) -> Result<(), BoxError>;

    /// Replaces the view after a checkpoint or a change of the visibility level. Keep all other state.
    ///
    /// # Errors
    /// Ends the transaction.
    fn update(&self, view: &TransactionView) -> Result<(), BoxError>;

    /// Reports all keys written since the start and, [if wanted](KeyedChanges::wants_reads), all keys read. Not called
    /// for LONG transactions, which have no conflict detection.
    ///
    /// # Errors
    /// Ends the transaction.
    fn changes(&self, changes: &mut KeyedChanges) -> Result<(), BoxError>;

    /// Makes the buffered writes durable in the store, each under the pointer that was current when it was buffered. A
    /// durable commit must never lack its writes. Called at every checkpoint and before the commit, and
    /// never after the deadline.
    ///
    /// # Errors
    /// Makes the transaction invalid whatever the rollback reports, because the writes may still arrive.
    fn flush(&self) -> Result<(), BoxError>;

    /// Undoes everything written under any of the [pointers](TransactionView::pointers), durably, whether it was flushed
    /// or not. Called once, and also where `flush` was never called or has failed.
    ///
    /// # Errors
    /// Counts as [`Rollback::Dirty`].
    fn rollback(&self) -> Result<Rollback, BoxError>;

    /// Called after the commit, to release resources. It cannot change the outcome.
    ///
    /// # Errors
    /// Reported after all other participants have been called.
    fn after_commit(&self, csn: CommitNumber) -> Result<(), BoxError> {
        let _ = csn;
        Ok(())
    }
}
