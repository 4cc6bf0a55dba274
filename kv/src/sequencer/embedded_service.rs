//! A sequencer in the same process, for transactions over participants.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use seriatim_client::{Error, TransactionService};
use seriatim_core::{
    BeginOptions, ChangeId, ChangeSet, Changes, CommitError, CommitNumber, Full, Priority, Status, StoreName,
    Submission, TABLES_PREFIX, TransactionView, UNREGISTERED_PARTICIPANTS, WritePointer, Writer,
};
use seriatim_engine::{Embedded, EmbeddedError, StoreReportError};

/// For how long a registration is trusted, as in a client: it may be removed.
const TRUSTED_FOR: Duration = Duration::from_secs(5);

/// An embedded sequencer for a [`TransactionContext`](seriatim_client::TransactionContext). Clones share it.
///
/// Durability and refusals are as with a server. After a log failure every call returns [`Error::Service`], and only
/// the next start shows the outcome of a commit in progress.
#[derive(Clone)]
pub struct EmbeddedService {
    sequencer: Embedded,
    label: Option<Arc<str>>,
    /// The store names of the participants that may write, and when each was registered.
    registered: Arc<Mutex<HashMap<Option<StoreName>, Instant>>>,
}

impl EmbeddedService {
    /// A service without a default label.
    pub fn new(sequencer: Embedded) -> EmbeddedService {
        EmbeddedService { sequencer, label: None, registered: Arc::default() }
    }

    /// Sets the default label of transactions. It is cut to 64 bytes.
    #[must_use]
    pub fn with_label(self, label: impl Into<Arc<str>>) -> EmbeddedService {
        EmbeddedService { label: Some(label.into()), ..self }
    }

    /// The sequencer.
    pub fn sequencer(&self) -> &Embedded {
        &self.sequencer
    }

    /// What stands for participants without a store name. The program registers its stores with the sequencer itself.
    fn placeholder(&self, for_participants: &HashMap<Option<StoreName>, Instant>) -> Result<Option<StoreName>, Error> {
        let registry = self.sequencer.registry().map_err(|failure| Error::Service(Arc::new(failure)))?;
        let has = |wanted: &StoreName| registry.iter().any(|(name, _)| name == wanted);
        let is_told = registry.iter().any(|(name, _)| {
            let is_tables = name.as_str().starts_with(TABLES_PREFIX) || has(&name.alias_bookmark());
            name.bookmark_text().is_none() && !is_tables && !for_participants.contains_key(&Some(name.clone()))
        });
        Ok(StoreName::new(UNREGISTERED_PARTICIPANTS).ok().filter(|_| !is_told))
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
        begun
            .map(|begun| TransactionView::new(begun.first, begun.snapshot))
            .map_err(|error| convert(error, Error::Begin))
    }

    fn begin_with_priority(
        &self,
        options: BeginOptions,
        label: Option<&str>,
        priority: &Priority,
    ) -> Result<Option<TransactionView>, Error> {
        let (sequencer, label) = (&self.sequencer, label.or(self.label.as_deref()));
        let begun = Embedded::begin_with_priority(sequencer, &options, Writer::Plain, label, priority);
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
        self.sequencer.abort(tx).map_err(|error| convert(error, full))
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
        // Held over the registration: other participants of this store must wait for it too.
        let mut registered = self.registered.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Instant::now();
        if registered.get(&store.cloned()).is_some_and(|asked| now - *asked < TRUSTED_FOR) {
            return Ok(());
        }
        if let Some(name) = if store.is_some() { store.cloned() } else { self.placeholder(&registered)? } {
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

/// Converts to the client's error type. A failure of the sequencer is permanent.
fn convert<E: std::error::Error>(error: EmbeddedError<E>, refusal: impl FnOnce(E) -> Error) -> Error {
    match error {
        EmbeddedError::Refused(error) => refusal(error),
        EmbeddedError::Failed(failure) => Error::Service(Arc::new(failure)),
    }
}

/// The sequencer is overloaded and did nothing.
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
