//! The client's typed errors, in the driver's terms.

use std::fmt::{self, Display};

use serde_json::{Value, json};
use seriatim_client::tables::{FailureKind, FeedReason, RunLimit};
use seriatim_client::{Cause, ContextError, Error, Failure, Outcome, ProtocolError, ServerError, TransactionState};
use seriatim_core::{BeginError, CommitError, CommitNumber, WritePointer};
use seriatim_kv::Error as KvError;
use seriatim_wire::ErrorCode;

use crate::step::{bytes_text, key_text, status_fields};

/// The adapter's own error, after an answer with `fail`.
#[derive(Debug)]
pub struct Refusal(pub String);

impl Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Refusal {}

/// The fields of a step's error.
#[derive(Clone, Debug)]
pub struct Failed(pub Value);

impl Display for Failed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl std::error::Error for Failed {}

impl Failed {
    pub fn other(message: impl Display) -> Failed {
        Failed::new(kind("other"), message, false)
    }

    pub fn unknown(name: &str) -> Failed {
        Failed::other(format!("{name:?} is not known"))
    }

    pub fn invalid_argument(message: impl Display) -> Failed {
        Failed::new(kind("invalid-argument"), message, false)
    }

    /// A dropped future has no result. By the client's documentation, a commit may still succeed.
    pub fn cancelled() -> Failed {
        Failed::new(kind("cancelled"), "the future was dropped", false).with("outcome", "unknown")
    }

    pub fn with(mut self, field: &str, value: impl Into<Value>) -> Failed {
        self.0[field] = value.into();
        self
    }

    fn new(fields: Value, message: impl Display, retryable: bool) -> Failed {
        Failed(fields).with("message", message.to_string()).with("retryable", retryable)
    }
}

impl From<Error> for Failed {
    fn from(error: Error) -> Failed {
        let outcome = match error.outcome() {
            Outcome::Committed(_) => "committed",
            // The adapter leaves the scope next, so it stays uncommitted.
            Outcome::NotCommitted | Outcome::Undecided => "not-committed",
            Outcome::Unknown => "unknown",
        };
        let limit = error.run_limit().map(|limit| match limit {
            RunLimit::Attempts => "attempts",
            RunLimit::Deadline => "deadline",
            RunLimit::ClientTimeout => "client-timeout",
            RunLimit::TransactionTimeout => "transaction-timeout",
            _ => "other",
        });
        Failed::new(of_error(&error), &error, error.is_retryable()).with("outcome", outcome).with("limit", limit)
    }
}

impl From<ContextError> for Failed {
    fn from(error: ContextError) -> Failed {
        let fields = match error.failure() {
            Failure::Conflict(lost) => {
                let mut fields = conflict(lost.csn, lost.winner, lost.label.as_deref());
                fields["key"] = lost.key.as_ref().map(|key| key_text(&key.key)).into();
                fields
            }
            Failure::Caller(source) | Failure::Participant { source, .. } if source.is::<Refusal>() => kind("failed"),
            Failure::Sequencer { source, .. } => of_error(source),
            Failure::Unknown { tx, .. } => unknown(*tx),
            Failure::EndedByOther { ended, .. } => not_in_progress(*ended),
            _ => kind("other"),
        };
        let outcome = match error.state() {
            TransactionState::Committed(_) => "committed",
            _ if error.ended_without_commit() => "not-committed",
            _ => "unknown",
        };
        Failed::new(fields, &error, error.is_retryable()).with("outcome", outcome)
    }
}

impl From<Refusal> for Failed {
    fn from(refusal: Refusal) -> Failed {
        Failed::new(kind("failed"), refusal, false).with("outcome", "not-committed")
    }
}

impl From<KvError> for Failed {
    fn from(error: KvError) -> Failed {
        Failed::from(&error)
    }
}

impl From<&KvError> for Failed {
    fn from(error: &KvError) -> Failed {
        let fields = match error {
            _ if let Some(own) = error.abort_reason::<Failed>() => return own.clone(),
            KvError::RetriesExhausted { last, .. } => return Failed::from(&**last),
            KvError::Conflict { table, key, csn, winner, label, .. }
            | KvError::RangeConflict { table, prefix: key, csn, winner, label, .. } => {
                let is_range = matches!(error, KvError::RangeConflict { .. });
                in_table(conflict(*csn, *winner, label.as_deref()), table, key, is_range)
            }
            KvError::Unknown { tx, .. } => unknown(*tx),
            KvError::Store(_) | KvError::StoreRefused(_) | KvError::Mismatch(_) => kind("store"),
            _ if matches!(error, KvError::Transport(_)) || error.retry_after().is_some() => kind("unavailable"),
            _ if error.is_retryable() => kind("lost"),
            _ => kind("invalid-argument"),
        };
        let outcome = if error.outcome() == seriatim_kv::Outcome::Unknown { "unknown" } else { "not-committed" };
        Failed::new(fields, error, error.is_retryable()).with("outcome", outcome)
    }
}

fn of_table_failure(failure: &FailureKind) -> Value {
    match failure {
        FailureKind::Conflict(lost) => {
            in_table(conflict(lost.csn, lost.winner, Some(&lost.label)), &lost.table, &lost.key, lost.is_range)
        }
        FailureKind::Lost => kind("lost"),
        FailureKind::Invalid => kind("invalid-argument"),
        FailureKind::Again | FailureKind::Unavailable => kind("unavailable"),
        FailureKind::Store => kind("store"),
        FailureKind::Forbidden => kind("forbidden"),
        FailureKind::Unsupported => kind("unsupported"),
        FailureKind::Repeated(result) => json!({"kind": "already-committed", "result": bytes_text(result)}),
        FailureKind::KeyReused => kind("idempotency-key-reused"),
        FailureKind::ConditionFailed(failed) => json!({
            "kind": "condition-failed",
            "condition": failed.condition.name(),
            "table": failed.table,
            "key": bytes_text(&failed.key),
            "exists": failed.exists,
            "found": failed.found.as_ref().map(bytes_text),
            "counter": failed.counter().map(|number| number.to_string()),
        }),
        FailureKind::Feed(reason, position) => {
            let reason = match reason {
                FeedReason::Gone => "gone",
                FeedReason::Restored => "restored",
                FeedReason::Cleared => "cleared",
                _ => "other",
            };
            json!({"kind": "feed", "reason": reason, "position": position})
        }
        _ => kind("other"),
    }
}

fn in_table(conflict: Value, table: &str, key: &[u8], is_range: bool) -> Value {
    Failed(conflict).with("table", table).with("key", bytes_text(key)).with("range", is_range).0
}

fn of_error(error: &Error) -> Value {
    match error {
        _ if error.is_untrusted() => kind("untrusted"),
        _ if error.is_invalid_address() => kind("invalid-argument"),
        Error::Commit(CommitError::Conflict { csn, winner, label, .. }) => conflict(*csn, *winner, label.as_deref()),
        Error::Commit(CommitError::TooOld { .. }) => kind("too-old"),
        Error::Commit(CommitError::Held { .. }) => kind("held"),
        Error::Commit(CommitError::Expired { .. }) => kind("expired"),
        Error::Commit(CommitError::NotInProgress { ended, .. }) | Error::NotCommitted { ended, .. } => {
            not_in_progress(*ended)
        }
        Error::Commit(CommitError::Overloaded(_))
        | Error::Begin(BeginError::Overloaded(_))
        | Error::TimedOut { .. }
        | Error::Deadline { .. }
        | Error::QueueFull { .. } => kind("unavailable"),
        Error::Commit(_) | Error::KeysTooLarge { .. } | Error::OtherWrites { .. } => kind("commit-refused"),
        Error::SnapshotTooOld { .. } => kind("snapshot-too-old"),
        Error::Begin(_) => kind("begin-refused"),
        Error::Store(_) => kind("store-refused"),
        Error::Unknown { tx, .. } => unknown(*tx),
        Error::Server(error) => of_reply(error),
        Error::Connect { cause, .. } | Error::Lost(cause) => of_cause(cause),
        Error::InvalidArgument(_) | Error::TooLarge { .. } | Error::InvalidCall(_) | Error::Tuple(_) => {
            kind("invalid-argument")
        }
        Error::Table(failure) => of_table_failure(&failure.kind),
        _ => kind("other"),
    }
}

fn of_cause(cause: &Cause) -> Value {
    match cause {
        Cause::Server(error) => of_reply(error),
        Cause::OtherStore | Cause::NotSequencer | Cause::NotTableServer => kind("wrong-store"),
        Cause::Protocol(ProtocolError::PointerWentBack { .. } | ProtocolError::SnapshotWentBack { .. }) => {
            kind("went-back")
        }
        Cause::ServerTooOld => json!({"kind": "server", "code": ErrorCode::BadVersion.to_u16()}),
        Cause::TokenInPlainText => kind("untrusted"),
        Cause::Protocol(_) => kind("protocol"),
        _ => kind("unavailable"),
    }
}

fn of_reply(error: &ServerError) -> Value {
    match error.code {
        ErrorCode::Unauthorized => kind("unauthorized"),
        ErrorCode::WrongStore => kind("wrong-store"),
        code if code.is_retryable() => kind("unavailable"),
        code => json!({"kind": "server", "code": code.to_u16()}),
    }
}

fn conflict(csn: CommitNumber, winner: Option<WritePointer>, label: Option<&str>) -> Value {
    json!({"kind": "conflict", "csn": csn.to_string(), "winner": winner.map(|tx| tx.to_string()), "label": label})
}

fn not_in_progress(status: seriatim_core::Status) -> Value {
    let mut fields = status_fields(status);
    fields["kind"] = "not-in-progress".into();
    fields
}

fn unknown(tx: WritePointer) -> Value {
    json!({"kind": "unknown-outcome", "pointer": tx.to_string()})
}

fn kind(name: &str) -> Value {
    json!({"kind": name})
}
