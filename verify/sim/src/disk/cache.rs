//! The page cache after a failed sync: the pages read as written and count as clean, so no later sync writes them. They are lost
//! at a power cut or when the kernel evicts them.

use std::ops::Range;

use seriatim_wal::FileName;

use super::{Disk, DiskWrite};

impl Disk {
    /// Fails a write in flight. Part of it reaches the medium; usually all of it stays in the cache.
    pub(super) fn fail_sync(&mut self, place: usize) {
        self.persist_part(place);
        let write = &self.writing[place].persisted();
        let is_known = self.stale.iter().any(|stale| (stale.segment, stale.offset) == (write.segment, write.offset));
        if is_known || self.rng.u8(..3) == 0 {
            return;
        }
        let Some(region) = self.region_of(write).filter(|region| **region != *write.bytes) else { return };
        let medium = DiskWrite { bytes: region.to_vec(), ..*write };
        region.copy_from_slice(&write.bytes);
        self.stale.push(medium);
        self.seen.cached_only += 1;
    }

    /// Drops the cache, so that reads return the contents of the medium.
    pub(super) fn lose_cache(&mut self) {
        for medium in std::mem::take(&mut self.stale) {
            if let Some(region) = self.region_of(&medium) {
                region.copy_from_slice(&medium.bytes);
                self.seen.cache_lost += 1;
            }
        }
    }

    /// These offsets of a segment were written again or cut off.
    pub(super) fn forget_stale(&mut self, segment: u64, offsets: Range<u64>) {
        self.stale.retain(|stale| stale.segment != segment || !offsets.contains(&stale.offset));
    }

    fn region_of(&mut self, write: &DiskWrite) -> Option<&mut [u8]> {
        let file = self.files.get_mut(&FileName::Segment(write.segment))?;
        file.get_mut(write.offset as usize..)?.get_mut(..write.bytes.len())
    }
}
