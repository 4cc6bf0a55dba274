//! The calls that convert the fjall store of a direct database into the store of a logged database. The direct rows
//! need not be moved aside, because no key of a logged store collides with their keys.
//!
//! The [`fence`], a deliberate defect that keeps earlier releases from opening the store, is durable before the
//! manifest (the description of the logged database) is written. When a conversion is undone, the fence is lowered only
//! after the removal of the manifest is durable. The manifest is written before any row of a partition, and removed
//! after all of them. A crash keeps the journal up to some record, so it never leaves rows of a partition without the
//! manifest.

use std::ops::Range;
use std::sync::PoisonError;

use seriatim_core::WritePointer;

use super::hints::Hints;
use super::keys::{PARTITION_ROWS, header_key, manifest_key};
use super::{ANCHOR, FjallStore, REMOVALS_PER_RECORD, doubtful, encode, fence, files};
use crate::lock;
use crate::partitions::convertible::action::{DROP_ASIDE, PUT_ASIDE, PUT_BACK, SCAN_ASIDE, SET_ASIDE};
use crate::partitions::convertible::{Convertible, Room, Size};
use crate::partitions::{Header, Layout, Partition, UpgradeStage};
use crate::{Page, PageLimits, RESERVED, Store, StoreError, Write};

/// An estimate of the bytes that one version takes in fjall's table files, in addition to its row and its value.
const VERSION_BYTES: u64 = 24;

impl FjallStore {
    /// Removes all keys in a range, in batches. After each batch, `progress` gets the number of keys that the batch has
    /// removed.
    pub(super) fn remove_range(
        &self,
        action: &'static str,
        keys: Range<Vec<u8>>,
        progress: &mut dyn FnMut(u64),
    ) -> Result<(), StoreError> {
        let Range { mut start, end } = keys;
        loop {
            let mut batch = self.database.batch();
            let mut count = 0;
            let mut removed_bytes = 0;
            for entry in self.rows.range(start.clone()..end.clone()).take(REMOVALS_PER_RECORD) {
                let (key, value) = entry.into_inner().map_err(doubtful(action))?;
                removed_bytes += (key.len() + value.len()) as u64;
                start = key.to_vec();
                batch.remove(&self.rows, &start[..]);
                count += 1;
            }
            if count == 0 {
                return Ok(());
            }
            batch.insert(&self.rows, ANCHOR, encode(None));
            self.write_batch(action, batch)?;
            self.reclaimer.note_change(0, removed_bytes);
            progress(count);
        }
    }
}

impl Convertible for FjallStore {
    /// Estimates that the conversion needs twice the size of the copied rows on disk. The rows are written both to the
    /// journal and to tables, and a compaction writes its output before it deletes its input.
    fn inspect(&self, Size { rows, key_bytes, value_bytes }: Size) -> Result<Room, StoreError> {
        let free_bytes = files::free_bytes(&self.directory);
        Ok(Room { needed_bytes: 2 * (rows * VERSION_BYTES + key_bytes + value_bytes), free_bytes })
    }

    fn set_aside(&self, manifest: &[u8], partitions: &[Partition], header: Header) -> Result<(), StoreError> {
        self.check_process(SET_ASIDE)?;
        let _all = self.locks.each_ref().map(|lock| lock.write().unwrap_or_else(PoisonError::into_inner));
        if !self.rows.contains_key(manifest_key(Layout::One)).map_err(doubtful(SET_ASIDE))? {
            self.write_manifest(SET_ASIDE, Layout::One, manifest, partitions, header)?;
            self.kind.set_logged(UpgradeStage::NotBegun);
        }
        self.flush()
    }

    fn put_back(&self, partitions: &[Partition], header: Header) -> Result<(), StoreError> {
        let _writers = self.writers.each_ref().map(lock);
        let mut all = self.locks.each_ref().map(|lock| lock.write().unwrap_or_else(PoisonError::into_inner));
        let is_unchanged = self.header(PUT_BACK, Layout::One, partitions[0])? == Some(header);
        if !is_unchanged || self.kind.stage() != Some(UpgradeStage::NotBegun) {
            return Ok(());
        }
        for hints in &mut all {
            **hints = Hints::default();
        }
        self.remove_range(PUT_BACK, vec![PARTITION_ROWS.start]..vec![PARTITION_ROWS.end], &mut drop)?;
        let mut batch = self.database.batch();
        for partition in partitions {
            batch.remove(&self.rows, header_key(Layout::One, *partition));
        }
        batch.remove(&self.rows, manifest_key(Layout::One));
        batch.insert(&self.rows, ANCHOR, encode(None));
        self.write_batch(PUT_BACK, batch)?;
        self.kind.set_direct();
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
        // Direct rows sort both before and after the rows of the partitions. A page that starts before the partitions
        // ends at them, and the next page starts after them.
        let partitions_start = &[PARTITION_ROWS.start][..];
        let partitions_end = &[PARTITION_ROWS.end][..];
        let rest = (start < partitions_end && partitions_end < end).then(|| partitions_end.to_vec());
        let page_end = if start < partitions_end { end.min(partitions_start) } else { end };
        let page = self.scan_rows(start, page_end, at_most, limits)?;
        Ok(Page { next: page.next.or(rest), ..page })
    }

    fn put_aside(&self, version: WritePointer, writes: &[Write<'_>]) -> Result<(), StoreError> {
        self.check_process(PUT_ASIDE)?;
        for (row, value) in writes {
            self.write_version(PUT_ASIDE, row, version, *value)?;
        }
        Ok(())
    }

    fn drop_aside(&self, progress: &mut dyn FnMut(u64)) -> Result<(), StoreError> {
        self.check_process(DROP_ASIDE)?;
        let reserved = |tag: u8| [&RESERVED[..], &[tag]].concat();
        // The reserved rows of the direct database: `i` is its identity, `p` the numbers that reveal an older copy of
        // the store (its progress), and `t` its table kinds. The identity is removed before the progress, because a
        // store that has an identity and no progress would be refused.
        let records = b"ipt".map(|tag| reserved(tag)..reserved(tag + 1));
        let ranges = [Vec::new()..vec![PARTITION_ROWS.start], vec![PARTITION_ROWS.end]..RESERVED.to_vec()];
        for keys in ranges.into_iter().chain(records) {
            if self.kind.is_logged() {
                self.remove_range(DROP_ASIDE, keys, progress)?;
            }
        }
        Ok(())
    }
}
