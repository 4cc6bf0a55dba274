//! Translates the database's errors into the failures of the table protocol, which tell a client what to do next.

use seriatim_core::feed::FeedError;
use seriatim_core::text::quote;
use seriatim_core::{BeginError, CommitError};
use seriatim_kv::hosted::{Host, ORDER};
use seriatim_kv::{Error, Mismatch, StoreError};
use seriatim_wire::tables::{Conflict, Failure, FailureKind, FeedReason};

/// How long a client is told to pause before it repeats a request, or retries a transaction for which the server had no
/// room.
pub(crate) const PAUSE_MS: u64 = 20;
/// The pause before another attempt at a transaction that needs a partition which the server is rebuilding.
const HEALING_PAUSE_MS: u64 = 250;
/// The pause before a consumer or a watch tries a store again that was unreachable.
pub(crate) const STORE_PAUSE_MS: u64 = 1_000;

/// A failure that tells the client to send the same request again after a pause. Its transaction is not ended.
pub(crate) fn again(why: impl ToString) -> Failure {
    Failure::new(FailureKind::Again, why).retry_after(PAUSE_MS)
}

/// A failure that says that the transaction has ended without a commit. The client may start another attempt.
pub(crate) fn lost(why: impl ToString) -> Failure {
    Failure::new(FailureKind::Lost, why).retry_after(0)
}

/// A failure that ends the transaction because the server cannot take it now. The client may start another attempt
/// after a pause.
pub(crate) fn unavailable(why: impl ToString) -> Failure {
    Failure::new(FailureKind::Unavailable, why).retry_after(PAUSE_MS)
}

/// A failure that ends the transaction because the request itself is wrong, so that a retry would not help.
pub(crate) fn invalid(why: impl ToString) -> Failure {
    Failure::new(FailureKind::Invalid, why)
}

/// Whether a store has not served a call, as while the store restarts or fails over.
pub(crate) fn is_store_unreachable(error: &Error) -> bool {
    matches!(error, Error::Store(StoreError::Refused { .. } | StoreError::Doubtful { .. }))
}

/// The message of an error, if another table server might not have this error. That is so if this server cannot reach a
/// store, or if the store's address leads this server to the wrong store. `None` for all other errors, and if a retry
/// on this server may succeed.
pub(crate) fn for_another_server(host: &Host, error: &Error) -> Option<String> {
    let may_be_own = is_store_unreachable(error)
        || matches!(error.mismatch(), Some(Mismatch::PartitionMissing { .. } | Mismatch::Unlisted { .. }));
    (may_be_own && !host.is_embedded() && !host.is_retryable(error) && !host.may_heal(error)).then(|| error.to_string())
}

/// The failure that a client gets for an error of the database.
pub(crate) fn of_error(host: &Host, error: &Error) -> Failure {
    let kind = match error {
        // The commit is in doubt. The client sends the commit again, and the server then asks the sequencer for the
        // outcome.
        Error::Unknown { .. } => return again(error),
        // The server is rebuilding the missing partition or rows. The transaction has ended, but another attempt may succeed.
        Error::Mismatch(_) | Error::Damaged(_) if host.may_heal(error) => {
            return Failure {
                is_retryable: true,
                pause_ms: HEALING_PAUSE_MS,
                ..Failure::new(FailureKind::Store, error)
            };
        }
        Error::NoAdds { table } => {
            return invalid(format!("table {} holds no counters: keep them in a table of their own", quote(table)));
        }
        Error::NotACounter { table, .. } => {
            return invalid(format!(
                "table {} holds counters: add to them or set them, and keep other values elsewhere",
                quote(table)
            ));
        }
        Error::Conflict { table, key, csn, winner, label, .. }
        | Error::RangeConflict { table, prefix: key, csn, winner, label, .. } => {
            // The counter of a table's appends has that table's name as its key. A client knows only that table.
            let (table, key) = match table.as_str() {
                ORDER => (String::from_utf8_lossy(key).into_owned(), Vec::new()),
                _ => (table.clone(), key.clone()),
            };
            FailureKind::Conflict(Box::new(Conflict {
                table,
                key,
                is_range: matches!(error, Error::RangeConflict { .. }),
                winner: *winner,
                csn: *csn,
                label: label.as_deref().unwrap_or_default().to_owned(),
            }))
        }
        Error::ConditionFailed(failed) => FailureKind::ConditionFailed(failed.clone()),
        Error::AlreadyCommitted { result } => FailureKind::Repeated(result.clone()),
        Error::IdempotencyKeyReused => FailureKind::KeyReused,
        Error::TableCleared { position, .. } => FailureKind::Feed(FeedReason::Cleared, position.to_string()),
        Error::Transport(_)
        | Error::Begin(BeginError::Overloaded(_))
        | Error::Refused(CommitError::Overloaded(_))
        | Error::Feed(FeedError::TailFull { .. } | FeedError::Overloaded(_)) => FailureKind::Unavailable,
        Error::Feed(FeedError::UnknownFeed(_)) | Error::Store(_) | Error::StoreRefused(_) => FailureKind::Store,
        Error::Damaged(_) | Error::VolumeFull { .. } => FailureKind::Store,
        Error::Mismatch(mismatch) if !matches!(**mismatch, Mismatch::TableKind { .. }) => FailureKind::Store,
        Error::Feed(FeedError::OverLimit { .. }) => FailureKind::Invalid,
        Error::Feed(FeedError::Dropped { start, .. } | FeedError::BeforeTail { start }) => {
            let why = format!("{error}. The consumer was away for too long: remove its holder, and make a first copy");
            return Failure::new(FailureKind::Feed(FeedReason::Gone, start.to_string()), why);
        }
        Error::Feed(FeedError::Restored { at, .. } | FeedError::Forked { at, .. }) => {
            FailureKind::Feed(FeedReason::Restored, at.to_string())
        }
        Error::Feed(_) => FailureKind::Feed(FeedReason::Other, String::new()),
        // A large commit sends its writes ahead in pieces, and gets this error if its transaction has already ended.
        // The client sends the commit again, and then learns how the transaction has ended.
        Error::Refused(CommitError::NotInProgress { .. }) => return again(error),
        _ if host.is_retryable(error) => FailureKind::Lost,
        _ => FailureKind::Invalid,
    };
    let pause_ms = error.retry_after().map_or(0, |pause| pause.as_millis() as u64);
    Failure { is_retryable: host.is_retryable(error), pause_ms, ..Failure::new(kind, error) }
}
