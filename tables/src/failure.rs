//! The database's errors, as the failures of the protocol.

use seriatim_core::feed::FeedError;
use seriatim_core::text::quote;
use seriatim_core::{BeginError, CommitError};
use seriatim_kv::hosted::Host;
use seriatim_kv::{Error, Mismatch, StoreError};
use seriatim_wire::tables::{Conflict, Failure, FailureKind, FeedReason};

/// The pause before a client repeats a request, or a transaction for which the server had no room.
pub(crate) const PAUSE_MS: u64 = 20;

pub(crate) fn again(why: impl ToString) -> Failure {
    Failure::new(FailureKind::Again, why).retry_after(PAUSE_MS)
}

pub(crate) fn lost(why: impl ToString) -> Failure {
    Failure::new(FailureKind::Lost, why).retry_after(0)
}

pub(crate) fn unavailable(why: impl ToString) -> Failure {
    Failure::new(FailureKind::Unavailable, why).retry_after(PAUSE_MS)
}

pub(crate) fn invalid(why: impl ToString) -> Failure {
    Failure::new(FailureKind::Invalid, why)
}

/// The message of an error that may be this server's alone: it cannot reach a store, or the store's address leads it to another one.
pub(crate) fn for_another_server(host: &Host, error: &Error) -> Option<String> {
    let may_be_own = matches!(error, Error::Store(StoreError::Refused { .. } | StoreError::Doubtful { .. }))
        || matches!(error.mismatch(), Some(Mismatch::PartitionMissing { .. } | Mismatch::Unlisted { .. }));
    (may_be_own && !host.is_embedded() && !host.is_retryable(error)).then(|| error.to_string())
}

pub(crate) fn of_error(host: &Host, error: &Error) -> Failure {
    let kind = match error {
        // The client sends its commit again, which settles it.
        Error::Unknown { .. } => return again(error),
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
            FailureKind::Conflict(Box::new(Conflict {
                table: table.clone(),
                key: key.clone(),
                is_range: matches!(error, Error::RangeConflict { .. }),
                winner: *winner,
                csn: *csn,
                label: label.as_deref().unwrap_or_default().to_owned(),
            }))
        }
        Error::Transport(_)
        | Error::Begin(BeginError::Overloaded(_))
        | Error::Refused(CommitError::Overloaded(_))
        | Error::Feed(FeedError::TailFull { .. } | FeedError::Overloaded(_)) => FailureKind::Unavailable,
        Error::Feed(FeedError::UnknownFeed(_)) | Error::Store(_) | Error::StoreRefused(_) => FailureKind::Store,
        Error::Mismatch(mismatch) if !matches!(**mismatch, Mismatch::TableKind { .. }) => FailureKind::Store,
        Error::Feed(FeedError::OverLimit { .. }) => FailureKind::Invalid,
        Error::Feed(FeedError::Dropped { start, .. } | FeedError::BeforeTail { start }) => {
            FailureKind::Feed(FeedReason::Gone, start.to_string())
        }
        Error::Feed(FeedError::Restored { at, .. } | FeedError::Forked { at, .. }) => {
            FailureKind::Feed(FeedReason::Restored, at.to_string())
        }
        Error::Feed(_) => FailureKind::Feed(FeedReason::Other, String::new()),
        // A large commit finds this out when it stages its writes.
        Error::Refused(CommitError::NotInProgress { .. }) => return again(error),
        _ if host.is_retryable(error) => FailureKind::Lost,
        _ => FailureKind::Invalid,
    };
    let pause_ms = error.retry_after().map_or(0, |pause| pause.as_millis() as u64);
    Failure { is_retryable: host.is_retryable(error), pause_ms, ..Failure::new(kind, error) }
}
