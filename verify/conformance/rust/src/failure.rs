//! The client's typed errors, in the driver's terms.

use std::fmt::{self, Display};

use serde_json::{Value, json};
use seriatim_client::{Cause, ContextError, Error, Failure, Outcome, ProtocolError, ServerError, TransactionState};
use seriatim_core::{BeginError, CommitError, CommitNumber, WritePointer};
use seriatim_wire::ErrorCode;

use crate::step::{key_text, status_fields};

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
pub struct Failed(pub Value);

impl Failed {
    pub fn other(message: impl Display) -> Failed {
        Failed::new(kind("other"), message, false)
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
        Failed::new(of_error(&error), &error, error.is_retryable()).with("outcome", outcome)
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
        | Error::QueueFull { .. } => kind("unavailable"),
        Error::Commit(_) | Error::KeysTooLarge { .. } | Error::OtherWrites { .. } => kind("commit-refused"),
        Error::SnapshotTooOld { .. } => kind("snapshot-too-old"),
        Error::Begin(_) => kind("begin-refused"),
        Error::Store(_) => kind("store-refused"),
        Error::Unknown { tx, .. } => unknown(*tx),
        Error::Server(error) => of_reply(error),
        Error::Connect { cause, .. } | Error::Lost(cause) => of_cause(cause),
        Error::InvalidArgument(_) => kind("invalid-argument"),
        _ => kind("other"),
    }
}

fn of_cause(cause: &Cause) -> Value {
    match cause {
        Cause::Server(error) => of_reply(error),
        Cause::OtherStore => kind("wrong-store"),
        Cause::Protocol(ProtocolError::PointerWentBack { .. } | ProtocolError::SnapshotWentBack { .. }) => {
            kind("went-back")
        }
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
