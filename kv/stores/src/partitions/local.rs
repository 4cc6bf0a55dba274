//! The interface to a store whose files are on this machine: the space on their volume, and the rows that damage to
//! those files has cost.

use std::time::Instant;

use super::{Header, Partition, Put};
use crate::StoreError;

/// The volume that holds a store's files.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Volume {
    /// The size of the volume.
    pub total_bytes: u64,
    /// The free space. It includes what the store has set aside, and what a compaction takes only while it runs.
    pub free_bytes: u64,
    /// The room for a compaction without which the store can take no further rows. Normally 0.
    pub compaction_bytes: u64,
}

impl Volume {
    /// Enough for two segments of the sequencer's log, two flushes, and the copy of one table.
    const RESERVE_BYTES_MAX: u64 = 256 << 20;
    /// On a large volume, the warning comes at this much free space.
    const WARNING_BYTES_MAX: u64 = 1 << 30;

    /// The free space that new rows must leave, so that deletes can still be logged, stored and compacted.
    pub fn reserve_bytes(self) -> u64 {
        Volume::RESERVE_BYTES_MAX.min(self.total_bytes / 8) + self.compaction_bytes
    }

    /// Whether new rows are to be refused.
    pub fn is_full(self) -> bool {
        self.free_bytes < self.reserve_bytes()
    }

    /// How old versions of this size compare with the space that is left for new rows.
    pub fn crowding_by(self, version_bytes: u64) -> Crowding {
        let room_bytes = self.free_bytes.saturating_sub(self.reserve_bytes()).max(self.reserve_bytes() / 8);
        if version_bytes > room_bytes {
            Crowding::Severe
        } else if version_bytes > room_bytes / 8 {
            Crowding::Some
        } else {
            Crowding::None
        }
    }

    /// Whether an operator should be warned. The history of feeds has given its space back by then.
    pub fn is_nearly_full(self) -> bool {
        let on_large_volume = Volume::WARNING_BYTES_MAX.min(self.total_bytes / 16);
        self.free_bytes < on_large_volume.max(self.reserve_bytes() * 3 / 2)
    }
}

/// How much of a volume's room old versions take.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Crowding {
    /// Old versions may stay for their usual time.
    None,
    /// Old versions should be removed early.
    Some,
    /// Commits should also be slowed down.
    Severe,
}

/// How a store takes the commits of its own process.
#[derive(Clone, Copy, PartialEq, Debug, Default)]
pub struct Intake {
    /// The time that the store takes for each byte of keys and values, while it is behind. Otherwise 0.
    pub seconds_per_byte: f64,
    /// The time that each such byte should take while the store frees space on its volume. Otherwise 0.
    pub purge_seconds_per_byte: f64,
    /// Whether the store exceeds the memory, and many of the latest commits have replaced rows.
    pub replaces_cold_rows: bool,
}

/// A range of rows of which some had their only copy in a damaged part of a file. It is also the cause of the error
/// with which a read of such a row fails.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("damage to its files has cost rows in this range: run `seriatim tables rebuild`")]
pub struct LostRange {
    /// The number of the *loss*, which comprises the lost ranges of one file.
    pub loss: u64,
    /// No row before this one is affected. `None` if there is no such bound.
    pub first: Option<Vec<u8>>,
    /// No row after this one is affected. `None` if there is no such bound.
    pub last: Option<Vec<u8>>,
    /// False if only older versions are lost, which a new snapshot does not need.
    pub has_newest_versions: bool,
}

/// What a store knows of damage to its files.
#[derive(Clone, Default, Debug)]
pub struct FileDamage {
    /// When this process last found damage, even if no row was lost.
    pub found_at: Option<Instant>,
    /// The ranges that are neither repaired nor given up yet.
    pub lost: Vec<LostRange>,
}

/// See the header of this file.
pub trait LocalFiles {
    /// Measures the volume. `None` if the operating system does not tell its size.
    fn volume(&self) -> Option<Volume>;

    /// The volume, if it is full. This is cheap unless the volume was full at the store's last write.
    fn full_volume(&self) -> Option<Volume>;

    /// The crowding at the store's last write. This is cheap.
    fn crowding(&self) -> Crowding;

    /// `None` if another process has the store open. This is cheap.
    fn intake(&self) -> Option<Intake> {
        None
    }

    /// The damage that has been found so far. This reads no file.
    fn damage(&self) -> FileDamage;

    /// Reads all files now, so that [`LocalFiles::damage`] is complete.
    ///
    /// # Errors
    /// If a file cannot be read, or a damaged file cannot be replaced.
    fn verify(&self) -> Result<(), StoreError>;

    /// Whether the newest version of a table's row may have been in a damaged part of a file.
    fn may_have_lost(&self, partition: Partition, row: &[u8]) -> bool;

    /// Writes versions again, if the partition is exactly at the position of `header`. Returns whether it was.
    ///
    /// # Errors
    /// If the store cannot write.
    fn restore(&self, partition: Partition, header: Header, versions: &[Put<'_>]) -> Result<bool, StoreError>;

    /// Removes the rows of one loss that [may have been lost](LocalFiles::may_have_lost) and were not written since. Once
    /// all rows that exist are restored, these are the rows whose deletes were lost.
    ///
    /// # Errors
    /// If the store cannot write.
    fn remove_unrestored(&self, loss: u64) -> Result<(), StoreError>;

    /// Durably lets reads of the ranges of one loss succeed again. The headers' bounds must already refuse the snapshots
    /// that need older versions from these ranges.
    ///
    /// # Errors
    /// If the store cannot write.
    fn end_loss(&self, loss: u64) -> Result<(), StoreError>;
}
