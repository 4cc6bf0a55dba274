//! The failure of a request to a table server.

use seriatim_types::{CommitNumber, WritePointer};

use super::conditions::FailedCondition;
use crate::bytes::{Reader, put_blob, put_text, put_u64, put_varint};
use crate::error::DecodeError;
use crate::stores::take_bool;

const RETRYABLE: u8 = 1;
const AT_ONCE: u8 = 2;

/// A request's failure. Unless it is [`FailureKind::Again`], the transaction has ended.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    /// The reason.
    pub kind: FailureKind,
    /// Another attempt may succeed.
    pub is_retryable: bool,
    /// That attempt waits in a queue, and needs no pause.
    pub is_at_once: bool,
    /// The least pause before it.
    pub pause_ms: u64,
    /// The reason, for people.
    pub message: String,
}

/// The reason of a [`Failure`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum FailureKind {
    /// The same request has to be sent again.
    Again,
    /// Another transaction was first.
    Conflict(Box<Conflict>),
    /// The transaction has ended without a commit.
    Lost,
    /// An argument is over a limit, or does not fit the table's kind.
    Invalid,
    /// The sequencer or the server cannot take the request now.
    Unavailable,
    /// A store has failed, or does not belong to the database.
    Store,
    /// The sequencer no longer has the outcome.
    Unknown,
    /// The feed does not go on from the position. The text is the position that the refusal names, or empty.
    Feed(FeedReason, String),
    /// The client's token lacks a right that the request needs. The message says how to grant it.
    Forbidden,
    /// The server cannot do this with its database. No current server sends this kind.
    Unsupported,
    /// A transaction with the same idempotency key has committed before, with this result.
    Repeated(Vec<u8>),
    /// A transaction has committed the same idempotency key for another request.
    KeyReused,
    /// A condition of the transaction does not hold.
    ConditionFailed(Box<FailedCondition>),
}

/// A lost conflict.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Conflict {
    /// The table.
    pub table: String,
    /// The key.
    pub key: Vec<u8>,
    /// The key is the prefix of a scanned range.
    pub is_range: bool,
    /// The winner, if the sequencer still knew it.
    pub winner: Option<WritePointer>,
    /// Its commit number; 0 if it has only reserved the key.
    pub csn: CommitNumber,
    /// Its label, or empty.
    pub label: String,
}

/// Why a feed refuses a consumer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum FeedReason {
    /// The next entries are gone.
    Gone = 1,
    /// A restore may have undone entries that the consumer has seen.
    Restored = 2,
    /// Any other.
    Other = 3,
    /// The next commit has emptied or dropped a table, and the consumer has not said that it handles such commits.
    Cleared = 4,
}

impl FailureKind {
    /// Its number on the wire.
    pub fn code(&self) -> u8 {
        match self {
            FailureKind::Again => 1,
            FailureKind::Conflict(_) => 2,
            FailureKind::Lost => 3,
            FailureKind::Invalid => 4,
            FailureKind::Unavailable => 5,
            FailureKind::Store => 6,
            FailureKind::Unknown => 7,
            FailureKind::Feed(..) => 8,
            FailureKind::Forbidden => 9,
            FailureKind::Unsupported => 10,
            FailureKind::Repeated(_) => 11,
            FailureKind::KeyReused => 12,
            FailureKind::ConditionFailed(_) => 13,
        }
    }
}

impl Failure {
    /// A failure that another attempt would have too.
    pub fn new(kind: FailureKind, message: impl ToString) -> Failure {
        Failure { kind, is_retryable: false, is_at_once: false, pause_ms: 0, message: message.to_string() }
    }

    /// The same, if another attempt may succeed after this pause.
    #[must_use]
    pub fn retry_after(self, pause_ms: u64) -> Failure {
        Failure { is_retryable: true, pause_ms, ..self }
    }

    /// Appends it to a body.
    pub fn put(&self, body: &mut Vec<u8>) {
        body.push(self.kind.code());
        body.push(u8::from(self.is_retryable) * RETRYABLE + u8::from(self.is_at_once) * AT_ONCE);
        put_varint(body, self.pause_ms);
        put_text(body, &self.message);
        if let FailureKind::Conflict(conflict) = &self.kind {
            put_text(body, &conflict.table);
            put_blob(body, &conflict.key);
            body.push(conflict.is_range.into());
            put_u64(body, conflict.winner.map_or(0, |winner| winner.0));
            put_varint(body, conflict.csn.0);
            put_text(body, &conflict.label);
        } else if let FailureKind::Feed(reason, position) = &self.kind {
            body.push(*reason as u8);
            put_text(body, position);
        } else if let FailureKind::Repeated(result) = &self.kind {
            put_blob(body, result);
        } else if let FailureKind::ConditionFailed(failed) = &self.kind {
            failed.put(body);
        }
    }

    pub(super) fn take(code: u8, mut reader: Reader<'_>) -> Result<Failure, DecodeError> {
        let (flags, pause_ms, message) = (reader.u8()?, reader.varint()?, reader.text("message")?.to_owned());
        let kind = match code {
            1 => FailureKind::Again,
            2 => FailureKind::Conflict(Box::new(Conflict {
                table: reader.text("table")?.to_owned(),
                key: reader.blob()?.to_vec(),
                is_range: take_bool(&mut reader)?,
                winner: Some(reader.pointer()?).filter(|winner| winner.0 != 0),
                csn: CommitNumber(reader.varint()?),
                label: reader.text("label")?.to_owned(),
            })),
            3 => FailureKind::Lost,
            4 => FailureKind::Invalid,
            5 => FailureKind::Unavailable,
            7 => FailureKind::Unknown,
            8 => {
                let code = reader.u8()?;
                let reasons = [FeedReason::Gone, FeedReason::Restored, FeedReason::Cleared];
                let reason = reasons.into_iter().find(|reason| *reason as u8 == code);
                FailureKind::Feed(reason.unwrap_or(FeedReason::Other), reader.text("position")?.to_owned())
            }
            9 => FailureKind::Forbidden,
            10 => FailureKind::Unsupported,
            11 => FailureKind::Repeated(reader.blob()?.to_vec()),
            12 => FailureKind::KeyReused,
            13 => FailureKind::ConditionFailed(Box::new(FailedCondition::take(&mut reader)?)),
            _ => FailureKind::Store,
        };
        Ok(Failure { kind, is_retryable: flags & RETRYABLE != 0, is_at_once: flags & AT_ONCE != 0, pause_ms, message })
    }
}
