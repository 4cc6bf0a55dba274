//! The reasons for which a store's directory is refused.

use std::io;
use std::path::{Path, PathBuf};

/// Advice at the end of the messages about a damaged or incomplete store. Restoring only the store, and keeping the
/// log, loses no commit, whereas restoring the whole database does.
const ONLY_THE_STORE: &str = "if the folder `log` is intact, \
    put back a copy of the folder `store` alone, which the history repairs, or move that folder aside and run \
    `seriatim tables rebuild --data DIR`";
/// The way out if the store is intact.
const ONLY_THE_LOG: &str = "If only the log is lost, `seriatim tables salvage --data DIR` gets the rows out";
/// The way out that loses most, and so comes last.
const OTHERWISE: &str = "Otherwise restore the database from a copy";

/// The reason why a store's directory was not opened. It is the source of an `Error::Open` or a
/// [`StoreError::Refused`](crate::StoreError::Refused).
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// Data that was durable is damaged or cut off. Nothing was changed.
    #[error(
        "{} is damaged at byte {offset}: {reason}: {ONLY_THE_STORE}. {OTHERWISE}",
        file.display()
    )]
    Damaged {
        /// The damaged file.
        file: PathBuf,
        /// The offset in the file at which the damaged record or block starts.
        offset: u64,
        /// A description of the damage at that offset.
        reason: &'static str,
    },
    /// A part of the database is gone. Nothing was changed.
    #[error(
        "{} is missing or empty, although {evidence}: put it back; {ONLY_THE_STORE}. {ONLY_THE_LOG}. {OTHERWISE}",
        file.display()
    )]
    Missing {
        /// The file or directory that is missing or empty.
        file: PathBuf,
        /// The fact which shows that the file or directory once existed.
        evidence: &'static str,
    },
    /// The store has a commit that the log beside it lacks. Nothing was changed.
    #[error(
        "the log {} ends at commit {log}, although the store beside it has commit {store}: \
         put its last segments back. {ONLY_THE_LOG}. {OTHERWISE}",
        directory.display()
    )]
    LogBehind {
        /// The log's directory.
        directory: PathBuf,
        /// The number of the log's last commit.
        log: u64,
        /// The number of the newest commit that the store has.
        store: u64,
    },
    /// The store has data that only `seriatim tables migrate` can read. Nothing was changed.
    #[error(
        "{} has data in an older format: stop all programs that use it, and run `seriatim tables migrate`",
        directory.display()
    )]
    OldFormat {
        /// The store's directory.
        directory: PathBuf,
    },
    /// Another process has the store open, and holds the lock on its directory.
    #[error("another process has locked the store {}: stop it, or name another directory", directory.display())]
    Locked {
        /// The store's directory.
        directory: PathBuf,
    },
    /// An I/O operation failed.
    #[error("cannot {action} {}: {source}", file.display())]
    Io {
        /// The operation that failed, as a verb such as "read".
        action: &'static str,
        /// The file or directory on which the operation failed.
        file: PathBuf,
        /// The error that the operating system reported.
        source: io::Error,
    },
}

pub(super) fn damaged(file: &Path, offset: u64, reason: &'static str) -> OpenError {
    OpenError::Damaged { file: file.into(), offset, reason }
}

#[doc(hidden)]
pub fn missing(file: &Path, evidence: &'static str) -> OpenError {
    OpenError::Missing { file: file.into(), evidence }
}

#[doc(hidden)]
pub fn failed_to(action: &'static str, file: &Path) -> impl FnOnce(io::Error) -> OpenError {
    move |source| OpenError::Io { action, file: file.into(), source }
}
