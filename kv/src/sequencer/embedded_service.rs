//! An embedded sequencer for programs that use a `TransactionContext` in place of a `Db`. Such a program reaches its
//! own stores through *participants*, which the context tells to write, commit or roll back.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use seriatim_client::{Error, TransactionService};
use seriatim_core::{
    BeginOptions, ChangeId, ChangeSet, Changes, CommitError, CommitNumber, Full, Priority, Status, StoreName,
    Submission, TransactionView, UNREGISTERED_PARTICIPANTS, WritePointer,
};
use seriatim_engine::{Embedded, EmbeddedError, StoreReportError};

use crate::lock;

/// The time after which a participant's store is added again to the sequencer's list of the stores that need cleaning,
/// because an operator may have removed the entry meanwhile. The network client does the same.
const TRUSTED_FOR: Duration = Duration::from_secs(5);

/// An embedded sequencer for a [`TransactionContext`](seriatim_client::TransactionContext). Clones share it.
///
/// Durability and refusals are as with a server. After the sequencer's log has failed, every call returns
/// [`Error::Service`]. The outcome of a commit that was in progress then shows only at the sequencer's next start.
#[derive(Clone)]
pub struct EmbeddedService {
    sequencer: Embedded,
    label: Option<Arc<str>>,
    /// The time at which each participant's store was last added to the sequencer's list of the stores that need
    /// cleaning. The key `None` stands for all participants that do not name their store.
    registered: Arc<Mutex<HashMap<Option<StoreName>, Instant>>>,
}

impl EmbeddedService {
    /// A service without a default label.
    pub fn new(sequencer: Embedded) -> EmbeddedService {
        EmbeddedService { sequencer, label: None, registered: Arc::default() }
    }

    /// Sets the label for transactions that begin without their own. The label is cut to 64 bytes.
    #[must_use]
    pub fn with_label(self, label: impl Into<Arc<str>>) -> EmbeddedService {
        EmbeddedService { label: Some(label.into()), ..self }
    }

    /// The embedded sequencer that this service calls.
    pub fn sequencer(&self) -> &Embedded {
        &self.sequencer
    }

    /// The name to add to the sequencer's list of the stores that need cleaning, for participants (the program's
    /// adapters for its stores) that do not name their store. No cleaner ever reports this placeholder as cleaned, so
    /// the sequencer keeps hiding the invalid writes of those participants.
    ///
    /// Returns `None` if the program has registered a store with the sequencer by hand. The program is then trusted to
    /// have registered all its stores. The stores in `for_participants` were registered automatically, and do not count.
    fn placeholder(&self, for_participants: &HashMap<Option<StoreName>, Instant>) -> Option<StoreName> {
        let is_by_hand = |name: StoreName| !for_participants.contains_key(&Some(name));
        let has_store_registered_by_hand = self.sequencer.own_stores().into_iter().any(is_by_hand);
        if has_store_registered_by_hand { None } else { StoreName::new(UNREGISTERED_PARTICIPANTS).ok() }
    }

    fn submit(&self, tx: WritePointer, changes: Changes<'_>, checkpoints: u32) -> Result<CommitNumber, Error> {
        self.sequencer.commit(tx, Submission { changes, checkpoints }).map_err(|error| convert(error, Error::Commit))
    }
}

impl TransactionService for EmbeddedService {
    fn begin(&self, options: BeginOptions, label: Option<&str>) -> Result<TransactionView, Error> {
        let begun = match label.or(self.label.as_deref()) {
            None => self.sequencer.begin(&options),
            Some(label) => self.sequencer.begin_as(&options, label),
        };
        let begun = begun.map_err(|error| convert(error, Error::Begin))?;
        Ok(TransactionView::new(begun.first, begun.snapshot))
    }

    fn has_queues(&self) -> bool {
        true
    }

    fn begin_queued(&self, options: BeginOptions, label: Option<&str>, id: ChangeId) -> Result<TransactionView, Error> {
        let begun = self.sequencer.begin_queued(&options, label.or(self.label.as_deref()), id);
        let begun = begun.map_err(|error| convert(error, Error::Begin))?;
        Ok(TransactionView::new(begun.first, begun.snapshot))
    }

    fn begin_with_priority(
        &self,
        options: BeginOptions,
        label: Option<&str>,
        priority: &Priority,
    ) -> Result<Option<TransactionView>, Error> {
        let label = label.or(self.label.as_deref());
        let begun = Embedded::begin_with_priority(&self.sequencer, &options, self.sequencer.writer(), label, priority);
        let begun = begun.map_err(|error| convert(error, Error::Begin))?;
        Ok(begun.map(|begun| TransactionView::new(begun.first, begun.snapshot)))
    }

    fn can_commit(&self, tx: WritePointer, changes: &ChangeSet) -> Result<(), Error> {
        self.sequencer.can_commit(tx, changes).map_err(|error| convert(error, Error::Commit))
    }

    fn commit(&self, tx: WritePointer, changes: &ChangeSet, checkpoints: u32) -> Result<CommitNumber, Error> {
        self.submit(tx, Changes::Given(changes), checkpoints)
    }

    fn commit_checked(&self, tx: WritePointer, changes: &ChangeSet, checkpoints: u32) -> Result<CommitNumber, Error> {
        match self.submit(tx, Changes::Checked(changes.digest()), checkpoints) {
            Err(Error::Commit(CommitError::NeedChanges { .. })) => self.commit(tx, changes, checkpoints),
            answer => answer,
        }
    }

    fn checkpoint(&self, tx: WritePointer, number: u32) -> Result<WritePointer, Error> {
        self.sequencer.checkpoint(tx, number).map_err(|error| convert(error, Error::Commit))
    }

    fn abort(&self, tx: WritePointer) -> Result<Status, Error> {
        self.sequencer.abort_after_rollback(tx).map_err(|error| convert(error, full))
    }

    fn invalidate(&self, tx: WritePointer) -> Result<bool, Error> {
        self.sequencer.invalidate(tx).map_err(|error| convert(error, full))
    }

    fn settle(&self, tx: WritePointer) -> Result<Status, Error> {
        self.sequencer.settle(tx).map_err(|error| convert(error, full))
    }

    fn abandon(&self, tx: WritePointer, may_have_written: bool) {
        self.sequencer.abandon(tx, may_have_written);
    }

    fn register_participant(&self, store: Option<&StoreName>) -> Result<(), Error> {
        // The lock is held during the call to the sequencer, because other participants of the same store must not
        // write before the sequencer has noted that this store may need cleaning either.
        let mut registered = lock(&self.registered);
        let now = Instant::now();
        if registered.get(&store.cloned()).is_some_and(|asked| now - *asked < TRUSTED_FOR) {
            return Ok(());
        }
        let name = match store {
            Some(name) => Some(name.clone()),
            None => self.placeholder(&registered),
        };
        if let Some(name) = name {
            let refusal = |refusal| match refusal {
                StoreReportError::Refused(refusal) => Error::Store(refusal),
                StoreReportError::Overloaded(resource) => full(resource),
            };
            self.sequencer.register_store(&name).map_err(|error| convert(error, refusal))?;
        }
        registered.insert(store.cloned(), now);
        Ok(())
    }

    fn snapshot_age_limit(&self) -> Duration {
        self.sequencer.snapshot_age_max()
    }
}

/// Converts an error of the embedded sequencer to the client's error type. `refusal` converts a refused request. A
/// failure of the sequencer itself becomes [`Error::Service`], which is permanent.
fn convert<E: std::error::Error>(error: EmbeddedError<E>, refusal: impl FnOnce(E) -> Error) -> Error {
    match error {
        EmbeddedError::Refused(error) => refusal(error),
        EmbeddedError::Failed(failure) => Error::Service(Arc::new(failure)),
    }
}

/// The error for a request that the sequencer refused, without any effect, because it is overloaded.
fn full(full: Full) -> Error {
    Error::Commit(CommitError::Overloaded(full))
}

#[cfg(test)]
mod tests {
    use super::*;
    use seriatim_client::Outcome;
    use seriatim_core::BeginError;
    use seriatim_engine::Failure;

    #[test]
    fn refusals_convert_and_failures_are_permanent() {
        let refused = convert(EmbeddedError::Refused(BeginError::Overloaded(Full::Window)), Error::Begin);
        assert!(matches!(refused, Error::Begin(BeginError::Overloaded(Full::Window))) && refused.is_retryable());
        let overloaded = convert(EmbeddedError::Refused(Full::Disk), full);
        assert!(overloaded.is_retryable() && overloaded.outcome() == Outcome::Undecided);
        let failed = convert(EmbeddedError::Failed(Failure::Panicked), full);
        assert!(matches!(failed, Error::Service(_)) && !failed.is_retryable());
        assert_eq!(failed.outcome(), Outcome::Unknown);
        assert!(std::error::Error::source(&failed).unwrap().to_string().contains("panicked"));
    }
}
