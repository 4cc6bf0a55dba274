//! The reasons for which a store's directory is refused.

use std::io;
use std::path::{Path, PathBuf};

/// The remedy that loses nothing.
const ONLY_THE_STORE: &str = "if the database is logged and its folder `log` is intact, first try a copy of the folder `store` alone, which the history repairs";

/// Why a directory was not opened: the source of [`Error::Open`](crate::Error::Open) or
/// [`StoreError::Refused`](crate::StoreError::Refused).
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// Data that was durable is damaged or cut off. Nothing was changed.
    #[error("{} is damaged at byte {offset}: {reason}: restore the database from a copy; {ONLY_THE_STORE}", file.display())]
    Damaged {
        /// The file.
        file: PathBuf,
        /// The start of the damaged record or block.
        offset: u64,
        /// What is wrong there.
        reason: &'static str,
    },
    /// A part of the database is gone. Nothing was changed.
    #[error("{} is missing or empty, although {evidence}: put it back, or restore the database from a copy; {ONLY_THE_STORE}", file.display())]
    Missing {
        /// The file or directory.
        file: PathBuf,
        /// What shows that it existed.
        evidence: &'static str,
    },
    /// The store of a logged database has a commit that the log beside it lacks. Nothing was changed.
    #[error(
        "the log {} ends at commit {log}, although the store beside it has commit {store}: put its last segments back, or restore the database from a copy",
        directory.display()
    )]
    LogBehind {
        /// The log's directory.
        directory: PathBuf,
        /// The number of the log's last commit.
        log: u64,
        /// The number of the store's.
        store: u64,
    },
    /// The store is open elsewhere.
    #[error("another process has locked the store {}: stop it, or name another directory", directory.display())]
    Locked {
        /// The store's directory.
        directory: PathBuf,
    },
    /// An I/O operation failed.
    #[error("cannot {action} {}: {source}", file.display())]
    Io {
        /// The operation.
        action: &'static str,
        /// The file or directory.
        file: PathBuf,
        /// The cause.
        source: io::Error,
    },
}

pub(super) fn damaged(file: &Path, offset: u64, reason: &'static str) -> OpenError {
    OpenError::Damaged { file: file.into(), offset, reason }
}

pub(super) fn missing(file: &Path, evidence: &'static str) -> OpenError {
    OpenError::Missing { file: file.into(), evidence }
}

pub(super) fn failed_to(action: &'static str, file: &Path) -> impl FnOnce(io::Error) -> OpenError {
    move |source| OpenError::Io { action, file: file.into(), source }
}
