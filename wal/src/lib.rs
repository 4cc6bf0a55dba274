//! A write-ahead log of opaque records, made durable in order by group commit.
//!
//! ```text
//!  append ──▶ open group ──submit──▶ storage (io_uring, a thread, memory) ──poll──▶ durable group
//!                                     │
//!                                     └─ in the background: segment preparation, images, cleanup
//! ```
//! A record is a kind and a payload. Records form a *group*, which is written and synced as a unit after the previous
//! group is durable. Groups fill preallocated *segments*. An *image* is the caller's saved state; segments before the
//! oldest kept image are recycled. `FORMAT.md` in this crate specifies the bytes on disk.
//!
//! # Example
//!
//! ```
//! use seriatim_wal::{DiskOptions, DiskStorage, Log, Options, Stamp};
//!
//! # let directory = tempfile::tempdir()?;
//! # let directory = directory.path();
//! let (mut log, recovered) = Log::open(DiskStorage::new(directory, DiskOptions::default()), Options::default())?;
//! for group in recovered.groups() {
//!     for record in group.records() {
//!         println!("{}: kind {}, {} bytes", record.lsn, record.kind, record.payload.len());
//!     }
//! }
//! drop(recovered);
//!
//! let lsn = log.append(1, b"begin")?;
//! log.submit(&Stamp { token: 1, commits: 1, ..Stamp::default() })?;
//! // An event loop polls when `wake_fd` is readable; an embedded log may wait.
//! let group = log.wait()?.expect("a group in flight");
//! assert_eq!(group.header().last(), lsn);
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! # Trade-offs
//!
//! Several groups are in flight only on a slow volume, and only for a caller that asks ([`Log::submit_overlapping`]). Until
//! a later group follows them, recovery cannot tell damage to any of these groups from a torn write.
//!
//! Every start begins a new segment, so the remains of a torn write can never become part of the log. The previous
//! segment is truncated. The new segment starts with a copy of the last recovered groups, which after a failed sync may
//! exist only in the page cache.
//!
//! # Limits
//!
//! Records have no index: the log is read once, from an image to its end. Checksums detect accidental damage, not
//! tampering.
//!
//! Files are mapped while they are replayed. Every page is read once beforehand, so an unreadable sector is an error with file
//! and offset. Only a sector that reads then, is evicted, and fails at its second reading ends the process with `SIGBUS`.
#![deny(unsafe_code)]

mod archive;
mod archive_end;
mod backlog;
mod chain;
mod detached_group;
mod error;
mod field;
mod file_name;
#[cfg(feature = "fuzzing")]
#[doc(hidden)]
pub mod fuzzing;
mod group;
mod history;
mod identity;
mod image;
mod inspection;
mod log;
mod log_range;
mod loss;
mod lsn;
mod open_group;
mod options;
mod ownership;
mod record;
mod recovered;
mod recovery;
mod segment;
mod segment_sizes;
mod segments;
mod storage;
mod tail_check;
mod verification;
mod volume;

pub use archive::{ArchiveError, Archived, archive};
pub use detached_group::DetachedGroup;
pub use error::{AppendError, ForeignReason, ImageFailed, OpenError, Poisoned, SaveError, SubmitError, Successor};
pub use field::BLOCK_BYTES;
pub use file_name::FileName;
pub use group::{Digest, Fault, GROUP_HEADER_BYTES, Group, GroupHeader, Stamp};
pub use history::{DiskSpace, HISTORY_DIRECTORY, HistoryFiles, MemoryHistory, is_empty_history};
pub use identity::{FORMAT_VERSION, SequencerId};
pub use image::{ImageFile, ImageFileError};
pub use inspection::{FoundImage, Inspection, SegmentFile, SegmentGroups, SegmentState};
pub use log::{Log, Stats, Submitted};
pub use log_range::{ArchivedImage, LogRange};
pub use loss::Loss;
pub use lsn::Lsn;
pub use options::{BadOption, Options, RECORD_BYTES_MAX, SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN};
pub use record::{Record, RecordBuffer, Records};
pub use recovered::{BadImage, Cut, Image, Recovered};
#[doc(hidden)]
pub use storage::OverlapBug;
pub use storage::directory::create_directory;
pub use storage::disk::{DiskOptions, DiskStorage, Engine, SyncMode};
pub use storage::file_system::{NETWORK_MARKER, RESTORED_MARK};
pub use storage::memory::MemoryStorage;
#[doc(hidden)]
pub use storage::origin::is_undeclared_copy;
pub use storage::permissions::create_private_file;
#[doc(hidden)]
pub use storage::stallable::{Stall, Stallable};
pub use storage::{
    Buffer, Content, FileBytes, Files, Finished, Job, Listing, LockError, Pace, SegmentWrite, Source, Storage, Wait,
};
#[doc(hidden)]
pub use volume::disk_space;
