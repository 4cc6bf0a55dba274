//! Errors of a transaction context: the step that failed, the cause, and the resulting state of the transaction.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use seriatim_types::text::{conflict_winner, escape, quote, with_causes};
use seriatim_types::{ChangeId, CommitNumber, Status, WritePointer};

use crate::context::change_key::Cell;
use crate::context::keyed_changes::Access;
use crate::context::participant::BoxError;
use crate::error::{Error, describe};
use crate::util::panic::Panic;

/// A step in the life of a transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Step {
    /// The sequencer begins the transaction.
    Begin,
    /// A participant starts.
    Start,
    /// A participant receives a new write pointer or visibility level.
    Update,
    /// The sequencer issues a new write pointer.
    Checkpoint,
    /// A participant reports its changes.
    Changes,
    /// The sequencer checks the changes for conflicts.
    CanCommit,
    /// A participant writes its buffer to its store.
    Flush,
    /// The sequencer decides the commit.
    Commit,
    /// The sequencer resolves an in-doubt commit.
    Settle,
    /// A participant is notified of the commit.
    AfterCommit,
    /// A participant undoes its writes.
    Rollback,
    /// The sequencer aborts the transaction, after a clean rollback.
    Abort,
    /// The sequencer invalidates the transaction, because writes may remain.
    Invalidate,
    /// A participant returns its name.
    Name,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Step::Begin => "begin",
            Step::Start => "start of the transaction",
            Step::Update => "update of the transaction",
            Step::Checkpoint => "checkpoint",
            Step::Changes => "collecting changes",
            Step::CanCommit => "conflict check",
            Step::Flush => "flush",
            Step::Commit => "commit",
            Step::Settle => "settling the commit",
            Step::AfterCommit => "commit notification",
            Step::Rollback => "rollback",
            Step::Abort => "abort",
            Step::Invalidate => "invalidation",
            Step::Name => "reading its name",
        })
    }
}

/// A single failure in a transaction context.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Failure {
    /// The call is not allowed while a transaction is active. The transaction is not affected.
    #[error("transaction {tx} is active")]
    Active {
        /// The active transaction.
        tx: WritePointer,
    },
    /// The call needs an active transaction.
    #[error("no transaction is active")]
    NotActive,
    /// The caller's own reason to abort.
    #[error("the caller aborted the transaction: {}", with_causes(.0.as_ref()))]
    Caller(#[source] BoxError),
    /// A transaction that committed after this one's snapshot changed one of its keys. Retry.
    #[error("{0}")]
    Conflict(Box<Conflict>),
    /// The sequencer refused, or did not answer.
    #[error("{step} failed: {source}")]
    Sequencer {
        /// The step that failed.
        step: Step,
        /// The cause.
        #[source]
        source: Error,
    },
    /// A participant failed.
    #[error("participant {}: {step} failed: {}", escape(name), with_causes(source.as_ref()))]
    Participant {
        /// The participant's name, or its position if `name` panicked.
        name: String,
        /// The step that failed.
        step: Step,
        /// The participant's error, or its [`Panic`].
        #[source]
        source: BoxError,
    },
    /// A participant reported that it could not undo all its writes.
    #[error("{} could not undo all of its writes", escape(name))]
    Dirty {
        /// The participant's name, or its position if `name` panicked.
        name: String,
    },
    /// The commit is in doubt. Flushed writes were left in place.
    #[error("it is not known whether transaction {tx} committed: {}", cause_of_doubt(source))]
    Unknown {
        /// The transaction.
        tx: WritePointer,
        /// Why its commit had no answer.
        #[source]
        source: Error,
    },
    /// Another client ended the transaction, with a different outcome than this context intended.
    #[error("transaction {tx} was ended by another client: {}", describe(*ended))]
    EndedByOther {
        /// The transaction.
        tx: WritePointer,
        /// How it ended.
        ended: Status,
    },
    /// The sequencer issued a checkpoint pointer that is not above the transaction's other pointers. Nothing may be
    /// written under it.
    #[error("checkpoint {pointer} is not above pointer {newest} of the same transaction")]
    StaleCheckpoint {
        /// The issued pointer.
        pointer: WritePointer,
        /// The newest pointer before.
        newest: WritePointer,
    },
}

/// Skips the part of the message that [`Failure::Unknown`] would repeat.
fn cause_of_doubt(error: &Error) -> &dyn fmt::Display {
    if let Error::Unknown { cause, .. } = error { cause } else { error }
}

impl Failure {
    /// The participant's panic, if that is the cause.
    pub fn panic(&self) -> Option<&Panic> {
        match self {
            Failure::Participant { source, .. } => source.downcast_ref(),
            _ => None,
        }
    }

    /// True if the transaction lost a conflict, or was too old to be checked.
    fn is_conflict(&self) -> bool {
        match self {
            Failure::Conflict(_) => true,
            Failure::Sequencer { source, .. } => source.is_conflict(),
            _ => false,
        }
    }

    fn is_retryable(&self) -> bool {
        match self {
            Failure::Conflict(_) => true,
            Failure::Sequencer { source, .. } => source.is_retryable(),
            _ => false,
        }
    }
}

/// A conflict, with its key, the winning transaction and the winner's label.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Conflict {
    /// The transaction that was refused.
    pub tx: WritePointer,
    /// The step that found the conflict: the check or the commit.
    pub step: Step,
    /// The first common change ID that was found.
    pub change_id: ChangeId,
    /// This transaction's key with that change ID. After a hash collision, the winner's key differs.
    pub key: Option<ConflictKey>,
    /// Commit number of the winner; 0 if it has reserved the key and not committed yet.
    pub csn: CommitNumber,
    /// The winner, if the sequencer still knew it.
    pub winner: Option<WritePointer>,
    /// The winner's label, if it had one that was kept.
    pub label: Option<Arc<str>>,
}

/// The key of a conflict.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ConflictKey {
    /// The name or position of the participant that reported the key.
    pub participant: String,
    /// The key as reported.
    pub key: Vec<u8>,
    /// How the refused transaction touched it.
    pub access: Access,
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "transaction {} conflicts on ", self.tx)?;
        match &self.key {
            Some(key) => write!(f, "{} in participant {}", describe_key(&key.key), quote(&key.participant))?,
            None => write!(f, "change ID {:#018x}", self.change_id.0)?,
        }
        write!(f, " with {}", conflict_winner(self.csn, self.winner, self.label.as_deref()))
    }
}

/// A key as text. The key of a [`Cell`] is shown as its table, row and column.
fn describe_key(key: &[u8]) -> String {
    let Some(Cell { table, row, family, qualifier }) = Cell::of_key(key) else { return format!("key {}", quote(key)) };
    let column = match (family, qualifier) {
        ([], []) => String::new(),
        _ => format!(", column {}:{}", quote(family), quote(qualifier)),
    };
    format!("row {}{column} of table {}", quote(row), quote(table))
}

/// The state of a transaction after an error.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TransactionState {
    /// No transaction was begun or active.
    None,
    /// Still active: the failed call did not affect it.
    Active,
    /// Committed. The failure came afterwards.
    Committed(CommitNumber),
    /// Aborted: none of its writes is left.
    Aborted,
    /// Invalid: snapshots exclude any writes that remain.
    Invalidated,
    /// It will never commit, but the sequencer has not confirmed its end. Every snapshot excludes it, and it becomes
    /// invalid at its deadline at the latest.
    Unfinished,
    /// In doubt. A retry may do the work twice.
    Unknown,
}

impl TransactionState {
    /// True if the transaction is over and will never commit.
    pub(crate) fn ended_without_commit(self) -> bool {
        match self {
            TransactionState::None
            | TransactionState::Aborted
            | TransactionState::Invalidated
            | TransactionState::Unfinished => true,
            TransactionState::Active | TransactionState::Committed(_) | TransactionState::Unknown => false,
        }
    }
}

/// The error of a transaction context.
///
/// The message describes the first failure with all its causes. Match on [`failure`](ContextError::failure) for
/// details. [`suppressed`](ContextError::suppressed) lists later failures from ending the transaction.
pub struct ContextError(Box<Parts>);

struct Parts {
    tx: Option<WritePointer>,
    state: TransactionState,
    first: Failure,
    suppressed: Vec<Failure>,
}

impl ContextError {
    pub(crate) fn new(
        tx: Option<WritePointer>,
        state: TransactionState,
        first: Failure,
        suppressed: Vec<Failure>,
    ) -> ContextError {
        ContextError(Box::new(Parts { tx, state, first, suppressed }))
    }

    /// The transaction, if there was one.
    pub fn tx(&self) -> Option<WritePointer> {
        self.0.tx
    }

    /// The state of the transaction.
    pub fn state(&self) -> TransactionState {
        self.0.state
    }

    /// The first failure.
    pub fn failure(&self) -> &Failure {
        &self.0.first
    }

    /// The later failures, in order.
    pub fn suppressed(&self) -> &[Failure] {
        &self.0.suppressed
    }

    /// The conflict, if that was the first failure and its details are known.
    pub fn conflict(&self) -> Option<&Conflict> {
        match &self.0.first {
            Failure::Conflict(conflict) => Some(conflict),
            _ => None,
        }
    }

    /// True if the transaction lost a conflict, or was too old to be checked. It did not commit.
    pub fn is_conflict(&self) -> bool {
        self.ended_without_commit() && self.0.first.is_conflict()
    }

    /// True if running the whole transaction again is safe and may succeed.
    pub fn is_retryable(&self) -> bool {
        self.ended_without_commit() && self.0.first.is_retryable()
    }

    /// The minimum pause before a retry, if the server was overloaded.
    pub fn retry_after(&self) -> Option<Duration> {
        match &self.0.first {
            Failure::Sequencer { source, .. } => source.retry_after(),
            _ => None,
        }
    }

    /// True if the transaction is over and will never commit.
    pub fn ended_without_commit(&self) -> bool {
        self.0.state.ended_without_commit()
    }

    /// Resumes a participant's panic if that was the first failure. Otherwise returns `self`.
    #[must_use]
    pub fn resume_panic(self) -> ContextError {
        let Parts { tx, state, first, suppressed } = *self.0;
        let first = match first {
            Failure::Participant { name, step, source } => match source.downcast::<Panic>() {
                Ok(panic) => panic.resume(),
                Err(source) => Failure::Participant { name, step, source },
            },
            other => other,
        };
        ContextError::new(tx, state, first, suppressed)
    }
}

impl fmt::Display for ContextError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.first.fmt(f)
    }
}

impl fmt::Debug for ContextError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Parts { tx, state, first, suppressed } = &*self.0;
        f.debug_struct("ContextError")
            .field("tx", tx)
            .field("state", state)
            .field("failure", first)
            .field("suppressed", suppressed)
            .finish()
    }
}

impl std::error::Error for ContextError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        self.0.first.source()
    }
}
