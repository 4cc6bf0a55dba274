//! Why a read of the tree has failed. The reason travels inside the error type of `lsm-tree`.

use std::io;

use lsm_tree::TableId;

use super::super::table_file::is_unreadable;
use crate::partitions::LostRange;

#[derive(Debug, thiserror::Error)]
pub(in crate::fjall) enum ReadFailure {
    /// The read needs a key that an earlier damage may have cost.
    #[error(transparent)]
    Lost(LostRange),
    /// The read of a file has failed. One of the `suspects` is probably damaged.
    #[error("{cause}")]
    Unreadable { suspects: Vec<TableId>, cause: io::Error },
}

impl ReadFailure {
    /// Takes an error of the library, or an error that was made from a `ReadFailure`. `suspects` is called only if the
    /// error is a sign of damage.
    pub fn among(error: lsm_tree::Error, suspects: impl FnOnce() -> Vec<TableId>) -> ReadFailure {
        match error {
            lsm_tree::Error::Io(error) => match error.downcast() {
                Ok(failure) => failure,
                Err(cause) if is_unreadable(&cause) => ReadFailure::Unreadable { suspects: suspects(), cause },
                Err(cause) => ReadFailure::Unreadable { suspects: Vec::new(), cause },
            },
            _ => ReadFailure::Unreadable { suspects: suspects(), cause: io::Error::other("a block is damaged") },
        }
    }

    pub fn of(error: lsm_tree::Error) -> ReadFailure {
        ReadFailure::among(error, Vec::new)
    }
}

impl From<ReadFailure> for io::Error {
    fn from(failure: ReadFailure) -> io::Error {
        match failure {
            ReadFailure::Unreadable { suspects, cause } if suspects.is_empty() => cause,
            failure => io::Error::other(failure),
        }
    }
}

impl From<ReadFailure> for lsm_tree::Error {
    fn from(failure: ReadFailure) -> lsm_tree::Error {
        lsm_tree::Error::Io(failure.into())
    }
}

/// The tables that a failed job suspects of damage.
pub(super) fn suspects_in(error: &io::Error) -> &[TableId] {
    match error.get_ref().and_then(|cause| cause.downcast_ref()) {
        Some(ReadFailure::Unreadable { suspects, .. }) => suspects,
        _ => &[],
    }
}
