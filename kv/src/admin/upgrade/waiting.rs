//! The complete copies whose originals an upgrade has not dropped yet, because the copies may not be durable.
//!
//! A Redis server that syncs once a second takes a second to prove that anything is durable. So the copies of small
//! partitions share one such wait. Until then they take room in both layouts, which [`WAITING_MAX`] limits.
//!
//! **Durability.** The wait returns the header that each copy has on all replicas. Only a complete copy has the header
//! of its original, so a failover that has lost any write of a copy is noticed before an original is dropped. A command
//! that dies leaves both sides complete, and the next command finds the copies by their headers.

use super::error::UpgradeError;
use super::partition::Member;
use crate::error::Error;
use crate::store::partitions::convertible::Size;
use crate::store::partitions::{Header, Partition, Partitions};

/// No further partition is copied while the waiting copies have reached one of these amounts.
const WAITING_MAX: Size = Size { rows: 16_384, key_bytes: 1 << 20, value_bytes: 4 << 20 };

/// The most that a store holds in both layouts at once: the waiting copies, and the partition that is being copied.
/// `largest` is the size of the store's largest partition, and `all` that of all its partitions.
pub(super) fn most_in_both_layouts(largest: Size, all: Size) -> Size {
    Size {
        rows: all.rows.min(largest.rows + WAITING_MAX.rows),
        key_bytes: all.key_bytes.min(largest.key_bytes + WAITING_MAX.key_bytes),
        value_bytes: all.value_bytes.min(largest.value_bytes + WAITING_MAX.value_bytes),
    }
}

/// The copies in one store that will share the next wait.
#[derive(Default)]
pub(super) struct Waiting {
    partitions: Vec<Partition>,
    /// The header of each partition's original.
    originals: Vec<Option<Header>>,
    size: Size,
}

impl Waiting {
    pub fn add(&mut self, partition: Partition, original: Header, size: Size) {
        self.partitions.push(partition);
        self.originals.push(Some(original));
        self.size += size;
    }

    pub fn is_full(&self) -> bool {
        let Size { rows, key_bytes, value_bytes } = self.size;
        rows >= WAITING_MAX.rows || key_bytes >= WAITING_MAX.key_bytes || value_bytes >= WAITING_MAX.value_bytes
    }

    /// Waits until all replicas have the copies on the side `new`, and returns the partitions whose originals may now
    /// be dropped. No copy is waiting afterwards.
    pub fn confirm(&mut self, member: &Member, new: &dyn Partitions) -> Result<Vec<Partition>, Error> {
        let Waiting { partitions, originals, .. } = std::mem::take(self);
        if !partitions.is_empty() && member.confirm(new, &partitions)? != originals {
            return Err(UpgradeError::Interrupted { store: member.name.clone() }.into());
        }
        Ok(partitions)
    }
}
