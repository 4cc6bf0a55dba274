//! The conversion of a direct fjall store. Its rows stay where they are, since no key of a logged store is one of theirs.
//!
//! The fence is durable before the manifest is written, and goes only after the manifest's removal is. A crash keeps a prefix of the
//! journal, so it leaves the manifest as long as any row of a partition.

use std::ops::Range;
use std::sync::PoisonError;

use seriatim_core::WritePointer;

use super::partitions::{PARTITION_ROWS, header_key, manifest_key};
use super::{ANCHOR, FjallStore, REMOVALS_PER_RECORD, doubtful, encode, fence};
use crate::store::partitions::convertible::action::{DROP_ASIDE, PUT_ASIDE, PUT_BACK, SCAN_ASIDE, SET_ASIDE};
use crate::store::partitions::convertible::{Convertible, Room, Size};
use crate::store::partitions::{Header, Partition};
use crate::store::{Budget, Page, PageLimits, RESERVED, Store, StoreError, Write};

/// What a version takes in a table, besides its row and its value.
const VERSION_BYTES: u64 = 24;

impl FjallStore {
    fn remove_range(
        &self,
        action: &'static str,
        keys: Range<Vec<u8>>,
        progress: &mut dyn FnMut(u64),
    ) -> Result<(), StoreError> {
        let Range { mut start, end } = keys;
        loop {
            let (mut batch, mut count) = (self.database.batch(), 0);
            for entry in self.rows.range(start.clone()..end.clone()).take(REMOVALS_PER_RECORD) {
                start = entry.key().map_err(doubtful(action))?.to_vec();
                batch.remove(&self.rows, &start[..]);
                count += 1;
            }
            if count == 0 {
                return Ok(());
            }
            batch.insert(&self.rows, ANCHOR, encode(None));
            self.write_batch(action, batch)?;
            progress(count);
        }
    }
}

impl Convertible for FjallStore {
    /// The copy goes into the journal and into tables, and a compaction writes its output before it deletes its input.
    fn inspect(&self, Size { rows, key_bytes, value_bytes }: Size) -> Result<Room, StoreError> {
        let free_bytes = rustix::fs::statvfs(&self.directory).ok().map(|disk| disk.f_bavail * disk.f_frsize);
        Ok(Room { needed_bytes: 2 * (rows * VERSION_BYTES + key_bytes + value_bytes), free_bytes })
    }

    fn set_aside(&self, manifest: &[u8], partitions: &[Partition], header: Header) -> Result<(), StoreError> {
        self.check_process(SET_ASIDE)?;
        let _all = self.locks.each_ref().map(|lock| lock.write().unwrap_or_else(PoisonError::into_inner));
        if !self.rows.contains_key(manifest_key()).map_err(doubtful(SET_ASIDE))? {
            self.write_manifest(SET_ASIDE, manifest, partitions, header)?;
            self.kind.set(true);
        }
        self.flush()
    }

    fn put_back(&self, partitions: &[Partition], header: Header) -> Result<(), StoreError> {
        let _writers = self.writers.each_ref().map(|writer| writer.lock().unwrap_or_else(PoisonError::into_inner));
        let mut all = self.locks.each_ref().map(|lock| lock.write().unwrap_or_else(PoisonError::into_inner));
        if self.header(PUT_BACK, partitions[0])? != Some(header) {
            return Ok(());
        }
        all.iter_mut().for_each(|cleared| cleared.clear());
        self.remove_range(PUT_BACK, vec![PARTITION_ROWS]..vec![PARTITION_ROWS + 1], &mut drop)?;
        let mut batch = self.database.batch();
        let keys = partitions.iter().map(|partition| header_key(*partition)).chain([manifest_key()]);
        keys.for_each(|key| batch.remove(&self.rows, key));
        batch.insert(&self.rows, ANCHOR, encode(None));
        self.write_batch(PUT_BACK, batch)?;
        self.kind.set(false);
        self.sync().map_err(doubtful(PUT_BACK))?;
        fence::lower(&self.directory).map_err(doubtful(PUT_BACK))
    }

    fn scan_aside(
        &self,
        start: &[u8],
        end: &[u8],
        at_most: WritePointer,
        limits: PageLimits,
    ) -> Result<Page, StoreError> {
        self.check_process(SCAN_ASIDE)?;
        let (first, after) = (&[PARTITION_ROWS][..], &[PARTITION_ROWS + 1][..]);
        let rest = (start < after && after < end).then(|| after.to_vec());
        let page =
            self.scan_rows(start, if start < after { end.min(first) } else { end }, at_most, limits, Budget::page())?;
        Ok(Page { next: page.next.or(rest), ..page })
    }

    fn put_aside(&self, version: WritePointer, writes: &[Write<'_>]) -> Result<(), StoreError> {
        self.check_process(PUT_ASIDE)?;
        writes.iter().try_for_each(|(row, value)| self.write_version(PUT_ASIDE, row, version, *value))
    }

    fn drop_aside(&self, progress: &mut dyn FnMut(u64)) -> Result<(), StoreError> {
        self.check_process(DROP_ASIDE)?;
        let reserved = |tag: u8| [&RESERVED[..], &[tag]].concat();
        // The identity record goes before its progress, without which it would be refused.
        let records = b"ipt".map(|tag| reserved(tag)..reserved(tag + 1));
        let ranges = [Vec::new()..vec![PARTITION_ROWS], vec![PARTITION_ROWS + 1]..RESERVED.to_vec()];
        let mut ranges = ranges.into_iter().chain(records).filter(|_| self.kind.is_logged());
        ranges.try_for_each(|keys| self.remove_range(DROP_ASIDE, keys, progress))
    }
}
