//! A database as of one moment, in the form in which a backup hands it to a restore or a rebuild.
//!
//! The moment is described by a *copy* of the rows, and by the feed's entries from the start of that copy up to the
//! moment. Commits go on while a copy is read, so the copy may lack the rows that they write (`admin/backup/copier.rs`).
//! The copy has the rows as the stores keep them, and does not sum up the counters. The entries therefore fit the copy as
//! they fitted the stores, even an entry that folds only some of a counter's adds.

use seriatim_core::WritePointer;
use seriatim_core::feed::{FeedPiece, FeedPosition, Timeline};

use crate::store::{BoxError, Version};

/// The start of the names of the holders that backups have.
pub const HOLDER_PREFIX: &str = "seriatim-backup/";

/// The name under which the feed of a restored copy knows a timeline of the original. A follower that has stored a
/// position of the original is thus refused by the copy. Not a stable API.
#[doc(hidden)]
pub fn timeline_in_copy(original: Timeline) -> Timeline {
    Timeline(!original.0)
}

/// What a [`BackupSource`] covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Extent {
    /// The ID of the database, which is also that of its feed.
    pub database: u64,
    /// The number of the database's partitions.
    pub partitions: usize,
    /// The end of the copy. The rows are right only once the entries up to this position have been applied to them.
    pub copied_at: FeedPosition,
    /// The moment. It is not before `copied_at`.
    pub end: FeedPosition,
    /// No version in the copy or in the entries has a greater write pointer.
    pub newest: WritePointer,
}

/// Receives one row of a copy, with the row's version.
pub type EachRow<'a> = &'a mut dyn FnMut(&[u8], &Version) -> Result<(), BoxError>;

/// Receives one whole entry of the feed, as a single piece.
pub type EachEntry<'a> = &'a mut dyn FnMut(&FeedPiece) -> Result<(), BoxError>;

/// A database as of one moment. Both reads can be repeated, and pass on only bytes whose checksum is right.
pub trait BackupSource {
    /// The database and the moment.
    fn extent(&self) -> Extent;

    /// Reads the copy: each row once, with one version. The reserved rows come first. They hold the kinds, owners and
    /// generations of the tables, and the horizons of counters. The other rows follow in any order. They include the adds
    /// to counters, and the empty values of deleted counters. They include no tombstone and no running total.
    ///
    /// # Errors
    /// If the backup is damaged or cut off, or if `each` fails. The error of `each` is returned unchanged.
    fn read_rows(&mut self, each: EachRow<'_>) -> Result<(), BoxError>;

    /// Reads the entries from the start of the copy up to `end`, in commit order.
    ///
    /// # Errors
    /// As for [`BackupSource::read_rows`].
    fn read_entries(&mut self, each: EachEntry<'_>) -> Result<(), BoxError>;
}
