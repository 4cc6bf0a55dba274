//! A sequencer in the same process, durable or in memory, as a [`Coordinator`].

use std::cell::RefCell;
use std::sync::Arc;
use std::time::{Duration, Instant};

use seriatim_core::feed::validation::Validation;
use seriatim_core::feed::{FeedError, FeedId, FeedLimit, FeedReply, FeedRequest, FeedWrites, PIECE_BYTES_MAX};
use seriatim_core::{
    BeginOptions, ChangeSet, CleanBound, CommitNumber, Priority, RegisteredStore, Scratch, Snapshot, Status, StoreName,
    WritePointer, Writer,
};
use seriatim_engine::{Embedded, EmbeddedError, StoreReportError};
use seriatim_wire::SequencerId;

use super::{
    BeginFailure, Begun, ChainedBegins, CommitFailure, Coordinator, FeedFailure, StoreFailure, TransportError,
    WritesFailure,
};

impl Coordinator for Embedded {
    fn begin(&self, options: BeginOptions) -> Result<Begun, BeginFailure> {
        begun(self.begin_registered(&options, None, None))
    }

    fn begin_labeled(&self, options: BeginOptions, label: &str) -> Result<Begun, BeginFailure> {
        begun(self.begin_registered(&options, Some(label), None))
    }

    fn has_queues(&self) -> bool {
        true
    }

    fn begin_with_priority(
        &self,
        options: BeginOptions,
        label: Option<&str>,
        priority: &Priority,
        unused: Option<WritePointer>,
    ) -> Result<Option<Begun>, BeginFailure> {
        if let Some(tx) = unused {
            Coordinator::abandon(self, tx);
        }
        let answer = Embedded::begin_with_priority(self, &options, Writer::Registered, label, priority);
        answer.transpose().map(begun).transpose()
    }

    fn commit_empty(&self, tx: WritePointer) -> Result<CommitNumber, CommitFailure> {
        Embedded::commit(self, tx, &ChangeSet::default()).map_err(|error| match error {
            EmbeddedError::Refused(refusal) => CommitFailure::Refused(refusal),
            // The sequencer has failed, but the commit may have reached the disk before that. Only the recovery at the
            // sequencer's next start can show whether it did.
            EmbeddedError::Failed(failure) => CommitFailure::Unknown(TransportError::new(failure, false)),
        })
    }

    fn abort(&self, tx: WritePointer) -> Result<Status, TransportError> {
        Ok(Embedded::abort_after_rollback(self, tx)?)
    }

    fn abandon(&self, tx: WritePointer) {
        let may_have_written = false;
        Embedded::abandon(self, tx, may_have_written);
    }

    fn settle(&self, tx: WritePointer) -> Result<Status, TransportError> {
        Ok(Embedded::settle(self, tx)?)
    }

    fn snapshot(&self) -> Result<Arc<Snapshot>, TransportError> {
        self.check_process().map_err(|failure| TransportError::new(failure, false))?;
        Ok(Embedded::snapshot(self))
    }

    fn snapshot_age_max(&self) -> Duration {
        Embedded::snapshot_age_max(self)
    }

    fn register_store(&self, name: &StoreName) -> Result<bool, StoreFailure> {
        Ok(self.register_for_tables(name)?)
    }

    fn clean_bound(&self) -> Result<CleanBound, TransportError> {
        Embedded::clean_bound(self).map_err(|failure| TransportError::new(failure, false))
    }

    fn store_cleaned(&self, name: &StoreName, bound: WritePointer) -> Result<(), StoreFailure> {
        Ok(Embedded::store_cleaned(self, name, bound)?)
    }

    fn is_local(&self) -> bool {
        true
    }

    fn embedded(&self) -> Option<&Embedded> {
        Some(self)
    }

    fn id(&self) -> SequencerId {
        self.sequencer_id()
    }

    fn entries(&self) -> Result<Vec<(StoreName, RegisteredStore)>, TransportError> {
        self.registry().map_err(|failure| TransportError::new(failure, false))
    }

    fn limited_to(&self, _: Duration) -> Option<Box<dyn Coordinator>> {
        None
    }

    fn try_remove(&self, name: &StoreName) {
        drop(self.remove_store(name));
    }

    fn status(&self, tx: WritePointer) -> Result<Status, TransportError> {
        self.check_process().map_err(|failure| TransportError::new(failure, false))?;
        Ok(Embedded::status(self, tx))
    }

    fn short_bound(&self) -> Result<WritePointer, TransportError> {
        Embedded::short_bound(self).map_err(|failure| TransportError::new(failure, false))
    }

    fn commit_to_feed(
        &self,
        tx: WritePointer,
        changes: &ChangeSet,
        feed: FeedId,
        writes: &[u8],
        validation: Option<&Validation>,
    ) -> Result<CommitNumber, WritesFailure> {
        let mut rest = FeedWrites { feed, staged: 0, bytes: writes };
        // Sends the writes that remain in pieces of `piece_bytes`. The last piece goes with the commit.
        let mut in_pieces = |piece_bytes| {
            while let Some((stage, left)) = rest.next_piece(tx, piece_bytes)? {
                Coordinator::feed(self, stage).map_err(|error| match error {
                    FeedFailure::Refused(refusal) => WritesFailure::from(refusal),
                    FeedFailure::Transport(failure) => CommitFailure::Transport(failure).into(),
                })?;
                rest = left;
            }
            let mut buffer = Vec::new();
            let last = match validation {
                Some(validation) => rest.with_validation(validation, &mut buffer),
                None => rest,
            };
            Embedded::commit_with_writes(self, tx, changes, &last).map_err(|error| match error {
                EmbeddedError::Refused(refusal) => WritesFailure::from(refusal),
                EmbeddedError::Failed(failure) => CommitFailure::Unknown(TransportError::new(failure, false)).into(),
            })
        };
        let mut piece_bytes = PIECE_BYTES_MAX;
        loop {
            match in_pieces(piece_bytes) {
                // A sequencer with small log segments accepts only smaller pieces, and smallest for the last piece,
                // which shares its space with the change IDs. Go on with the size that the error names. The pieces that
                // were already accepted need not be sent again.
                Err(WritesFailure::Feed(FeedError::OverLimit { what: FeedLimit::PieceBytes, max, .. }))
                    if (1..piece_bytes as u64).contains(&max) =>
                {
                    piece_bytes = max as usize;
                }
                outcome => return outcome,
            }
        }
    }

    fn begin_all(&self, all: &[(BeginOptions, Option<Arc<str>>)]) -> Vec<Result<Begun, BeginFailure>> {
        let mut answers = Vec::with_capacity(all.len());
        for alike in all.chunk_by(PartialEq::eq) {
            let (options, label) = (&alike[0].0, alike[0].1.as_deref());
            match self.begin_many_registered(options, label, alike.len() as u32) {
                Ok(block) => {
                    let pointers = (block.first.0..).take(alike.len()).map(WritePointer);
                    answers.extend(pointers.map(|tx| Ok(Begun { tx, snapshot: Arc::clone(&block.snapshot) })));
                }
                Err(refusal) if alike.len() == 1 => answers.push(begun(Err(refusal))),
                // The sequencer may have room for some of the transactions.
                Err(_) => answers.extend(alike.iter().map(|_| begun(self.begin_many_registered(options, label, 1)))),
            }
        }
        answers
    }

    fn commit_all(
        &self,
        all: &[(WritePointer, &ChangeSet, FeedWrites<'_>)],
        next: &mut ChainedBegins,
    ) -> Vec<Result<CommitNumber, WritesFailure>> {
        thread_local! {
            /// The lists of the thread's last call, whose memory the next call uses again.
            static SCRATCH: RefCell<Scratch> = RefCell::default();
        }
        let committed = SCRATCH.with_borrow_mut(|scratch| self.commit_many_with_writes(all.iter().copied(), scratch));
        if !next.wanted.is_empty() {
            next.asked_at = Some(Instant::now());
            next.begun = self.begin_all(&next.wanted);
        }
        match committed {
            Ok(outcomes) => outcomes.into_iter().map(|outcome| Ok(outcome?)).collect(),
            Err(failure) => {
                let unknown = |_| Err(CommitFailure::Unknown(TransportError::new(failure.clone(), false)).into());
                all.iter().map(unknown).collect()
            }
        }
    }

    fn feed(&self, request: FeedRequest) -> Result<FeedReply, FeedFailure> {
        Embedded::feed(self, request).map_err(|error| match error {
            EmbeddedError::Refused(refusal) => refusal.into(),
            EmbeddedError::Failed(failure) => TransportError::new(failure, false).into(),
        })
    }
}

/// Converts the engine's answer to a begin into the types of [`Coordinator`].
fn begun(
    result: Result<seriatim_core::Begun, EmbeddedError<seriatim_core::BeginError>>,
) -> Result<Begun, BeginFailure> {
    match result {
        Ok(begun) => Ok(Begun { tx: begun.first, snapshot: begun.snapshot }),
        Err(EmbeddedError::Refused(refusal)) => Err(BeginFailure::Refused(refusal)),
        Err(EmbeddedError::Failed(failure)) => Err(BeginFailure::Transport(TransportError::new(failure, false))),
    }
}

impl From<EmbeddedError<StoreReportError>> for StoreFailure {
    fn from(error: EmbeddedError<StoreReportError>) -> StoreFailure {
        match error {
            EmbeddedError::Refused(StoreReportError::Refused(refusal)) => StoreFailure::Refused(refusal),
            error => StoreFailure::Transport(error.into()),
        }
    }
}

/// A refusal means that the sequencer is overloaded, so the error is transient. A failure of the sequencer's log is
/// permanent.
impl<E: std::error::Error + Send + Sync + 'static> From<EmbeddedError<E>> for TransportError {
    fn from(error: EmbeddedError<E>) -> TransportError {
        match error {
            EmbeddedError::Refused(full) => TransportError::new(full, true),
            EmbeddedError::Failed(failure) => TransportError::new(failure, false),
        }
    }
}
