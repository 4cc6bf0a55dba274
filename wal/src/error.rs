//! Error types, grouped by how a caller can react.

use std::io;
use std::sync::Arc;

use crate::group::Fault;
use crate::loss::Loss;
use crate::lsn::Lsn;
use crate::options::BadOption;

/// An error from opening a directory. At most unfinished files were changed.
///
/// The message is one line with file, offset, reason and next step.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// A setting outside its limits.
    #[error(transparent)]
    Option(#[from] BadOption),
    /// Another process holds the directory's lock.
    #[error("another process has locked the data directory {directory}: stop it, or name another directory")]
    Locked {
        /// The directory.
        directory: String,
    },
    /// The directory, or a file in it, belongs to something else.
    #[error("{file} {reason}: {}", reason.way_out())]
    Foreign {
        /// The file.
        file: String,
        /// The mismatch.
        reason: ForeignReason,
    },
    /// A newer version wrote it.
    #[error("{file} has format version {found}, this version supports up to {known}: start the newer version")]
    Newer {
        /// The file.
        file: String,
        /// Its version.
        found: u16,
        /// The newest version that this program reads.
        known: u16,
    },
    /// Durable data is damaged. The log is never truncated to repair it.
    #[error(
        "{file} is damaged at byte {offset}: {fault}{}: in a cluster, move the directory aside and let this member \
         fetch the log again; for tables, use `seriatim tables salvage`; otherwise restore the directory from a copy",
        successor.as_ref().map(|at| format!(", yet {at} was written after it")).unwrap_or_default()
    )]
    Corrupt {
        /// The file.
        file: String,
        /// The byte offset in the file.
        offset: u64,
        /// The fault at that offset.
        fault: Fault,
        /// A later write that proves that the data was durable.
        successor: Option<Successor>,
    },
    /// The identity file is damaged.
    #[error(
        "{file} is damaged: restore it from a copy (a data directory and its archive have the same file), or get the rows of tables \
         out with `seriatim tables salvage`"
    )]
    BadIdentity {
        /// The file.
        file: String,
    },
    /// Part of the log is missing.
    #[error(
        "records {} to {} are missing from {directory}, and no readable image covers them: restore the missing \
         files from a copy. Without those files, start a cluster member on an empty directory, or use `seriatim tables \
         salvage` for tables",
        first.0,
        last.0
    )]
    Missing {
        /// The directory.
        directory: String,
        /// The first record missing.
        first: Lsn,
        /// The last record missing.
        last: Lsn,
    },
    /// The log has lost its end.
    #[error(
        "the log in {directory} is cut short, and may lack acknowledged commits: {loss}. Copy the directory again if its \
         original exists. A backup or the stores of tables may have those commits too. To go on without them, run \
         `seriatim wal accept-loss {directory} --yes`"
    )]
    Cut {
        /// The directory.
        directory: String,
        /// The evidence.
        loss: Loss,
    },
    /// An I/O operation failed.
    #[error("cannot {action} {file}: fix the cause, then start again")]
    Io {
        /// The operation.
        action: &'static str,
        /// The affected path.
        file: String,
        /// The cause.
        source: io::Error,
    },
}

/// The reason why a file or directory does not belong to this log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ForeignReason {
    /// There are files but no identity.
    #[error("is in a directory that is not empty and has no identity file")]
    NoIdentity,
    /// The required identity file is missing.
    #[error("is not a data directory: it has no identity file")]
    NoStore,
    /// The file has another sequencer ID.
    #[error("belongs to sequencer {found}, not to {expected}", found = crate::SequencerId(*found), expected = crate::SequencerId(*expected))]
    OtherStore {
        /// The ID in the file.
        found: u128,
        /// The expected ID.
        expected: u128,
    },
    /// A segment of this log has another segment's name.
    #[error("holds segment {segment}, which does not match its name")]
    Misnamed {
        /// The segment it holds.
        segment: u64,
    },
    /// The file has the name of a log file but other content.
    #[error("has the name of a log file but other content")]
    OtherFile,
}

impl ForeignReason {
    /// None of these advises to remove a file, which may be the only copy of commits.
    fn way_out(self) -> &'static str {
        match self {
            ForeignReason::NoIdentity | ForeignReason::NoStore => {
                "name another directory. If this one has a sequencer's segments, create the empty file `identity` in it"
            }
            ForeignReason::OtherStore { .. } => {
                "check the directory's name, and keep its files. A member gets this error too if the server that it \
                 joins belongs to another cluster"
            }
            ForeignReason::Misnamed { .. } | ForeignReason::OtherFile => {
                "name another directory, or move the file aside if you know where it came from"
            }
        }
    }
}

/// The location of a write that started after an earlier one was durable.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Successor {
    /// The file.
    pub file: String,
    /// The byte offset in the file.
    pub offset: u64,
}

impl std::fmt::Display for Successor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} byte {}", self.file, self.offset)
    }
}

/// A write or sync of the log failed. The disk's content is now unknown, so the log retries and acknowledges nothing
/// more. Stop the process, check the disk, and restart.
#[derive(Clone, Debug, thiserror::Error)]
#[error("the log is poisoned: a write to segment {segment} at byte {offset} failed")]
pub struct Poisoned {
    /// The segment.
    pub segment: u64,
    /// The byte offset in the segment.
    pub offset: u64,
    /// The cause.
    #[source]
    pub error: Arc<io::Error>,
}

/// An error from appending a record.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AppendError {
    /// The open group is full. Submit it, after waiting for the group in flight if necessary, and retry.
    #[error("the open group holds {bytes} bytes of {bytes_max}")]
    Full {
        /// Bytes of its records.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// The record does not fit the current segment, and the disk has no space for a new one. The log retries until
    /// space is freed.
    #[error("no disk space for a new segment")]
    DiskFull(#[source] Arc<io::Error>),
    /// A new segment cannot be created, for a reason other than disk space. The log keeps retrying.
    #[error("cannot create a new segment")]
    NoSegment(#[source] Arc<io::Error>),
    /// The record exceeds the size limit.
    #[error("the record has {bytes} bytes, the limit is {bytes_max}")]
    TooLarge {
        /// The payload size.
        bytes: usize,
        /// The limit.
        bytes_max: usize,
    },
    /// See [`Poisoned`].
    #[error(transparent)]
    Poisoned(#[from] Poisoned),
}

/// An error from submitting a group.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SubmitError {
    /// The stamp's term is older than that of a written group: another member has become leader.
    #[error("term {token} is older than the log's term {newest}")]
    OldToken {
        /// The stamp's term.
        token: u64,
        /// The log's term.
        newest: u64,
    },
    /// See [`Poisoned`].
    #[error(transparent)]
    Poisoned(#[from] Poisoned),
}

/// An error from starting an image.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SaveError {
    /// Another image is being written.
    #[error("an image is being written")]
    Busy,
    /// The image would include records that a crash can still lose.
    #[error("an image up to record {covers} would extend past the last durable record {durable}")]
    NotDurable {
        /// The last record that the image would cover.
        covers: Lsn,
        /// The last durable record.
        durable: Lsn,
    },
    /// An existing image already covers the record.
    #[error("there is an image up to record {newest} already")]
    NotNewer {
        /// The last record that the newest image covers.
        newest: Lsn,
    },
    /// See [`Poisoned`].
    #[error(transparent)]
    Poisoned(#[from] Poisoned),
}

/// An image could not be written. The log and the previous image are unaffected.
#[derive(Debug, thiserror::Error)]
#[error("the image up to record {covers} was not saved")]
pub struct ImageFailed {
    /// The last record that the image would have covered.
    pub covers: Lsn,
    /// The cause.
    pub source: io::Error,
}
