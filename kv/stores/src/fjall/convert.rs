//! The calls that convert the fjall store of a direct database into the store of a logged database. The direct rows
//! need not be moved aside, because no key of a logged store collides with their keys.
//!
//! The [`fence`](super::fence), a deliberate defect that keeps earlier releases from opening the store, is durable before the
//! manifest (the description of the logged database) is written. When a conversion is undone, the fence is lowered only
//! after the removal of the manifest is durable. The manifest is written before any row of a partition, and removed
//! after all of them. A crash keeps the writes up to some batch, so it never leaves rows of a partition without the
//! manifest.
//!
//! A direct store knows no [losses](super::damage). So a conversion is not undone while direct rows are lost.

use std::cell::RefCell;
use std::ops::{Bound, Range};

use seriatim_core::WritePointer;

use super::damage::loss::Losses;
use super::direct::DirectStore;
use super::engine::Engine;
use super::hints::Hints;
use super::keys::{PARTITION_ROWS, header_key, manifest_key};
use super::logged::LoggedStore;
use super::rows::Rows;
use super::scan::scan_rows;
use super::tree::KeyChange;
use super::{FjallStore, REMOVALS_PER_BATCH, check_lengths, doubtful, encode, files, key};
use crate::partitions::convertible::action::{DROP_ASIDE, PUT_ASIDE, PUT_BACK, SCAN_ASIDE, SET_ASIDE};
use crate::partitions::convertible::{Convertible, Room, Size};
use crate::partitions::{Header, Layout, Partition, UpgradeStage};
use crate::{Page, PageLimits, RESERVED, StoreError, Write};

/// An estimate of the bytes that one version takes in the table files, in addition to its row and its value.
const VERSION_BYTES: u64 = 24;

impl LoggedStore {
    /// Removes all keys in a range that no partition in service has. After each batch, `progress` gets the number of
    /// keys that the batch has removed.
    pub(super) fn remove_range(
        &self,
        action: &'static str,
        keys: Range<Vec<u8>>,
        progress: &mut dyn FnMut(u64),
    ) -> Result<(), StoreError> {
        let Range { mut start, end } = keys;
        loop {
            let mut batch = Vec::new();
            let mut removed_bytes = 0;
            let lower = if start.is_empty() { Bound::Unbounded } else { Bound::Included(&start[..]) };
            for entry in self.tree.unchecked().range((lower, Bound::Excluded(&end))).take(REMOVALS_PER_BATCH) {
                let (key, value) = entry.map_err(doubtful(action))?;
                removed_bytes += (key.len() + value.len()) as u64;
                batch.push(KeyChange::remove(key));
            }
            let Some(last) = batch.last() else { return Ok(()) };
            start = last.key.to_vec();
            let count = batch.len() as u64;
            self.write_unlocked(action, batch)?;
            self.reclaimer.note_change(&self.tree, 0, removed_bytes);
            progress(count);
        }
    }

    /// Removes the partitions and the manifest. No other call may run meanwhile.
    fn remove_partitions(&mut self, partitions: &[Partition]) -> Result<(), StoreError> {
        self.locks.fill_with(|| Hints::default().into());
        let rows = vec![PARTITION_ROWS.start]..vec![PARTITION_ROWS.end];
        self.mending(|store| store.remove_range(PUT_BACK, rows.clone(), &mut drop))?;
        let headers = partitions.iter().map(|partition| header_key(Layout::One, *partition));
        self.write_unlocked(PUT_BACK, headers.chain([manifest_key(Layout::One)]).map(KeyChange::remove).collect())?;
        self.stage.set(None);
        Ok(())
    }
}

impl Convertible for FjallStore {
    /// Estimates that the conversion needs twice the size of the copied rows on disk, because a compaction writes its
    /// output before it deletes its input.
    fn inspect(&self, Size { rows, key_bytes, value_bytes }: Size) -> Result<Room, StoreError> {
        let free_bytes = files::free_bytes(&self.opening.directory);
        Ok(Room { needed_bytes: 2 * (rows * VERSION_BYTES + key_bytes + value_bytes), free_bytes })
    }

    fn set_aside(&self, manifest: &[u8], partitions: &[Partition], header: Header) -> Result<(), StoreError> {
        let mut engine = self.lock_engine(SET_ASIDE)?;
        let logged = engine.become_logged(&self.opening, Layout::One).map_err(doubtful(SET_ASIDE))?;
        logged.create(SET_ASIDE, Layout::One, manifest, partitions, header)?;
        Ok(())
    }

    fn put_back(&self, partitions: &[Partition], header: Header) -> Result<(), StoreError> {
        let mut engine = self.lock_engine(PUT_BACK)?;
        let Engine::Logged(logged) = &mut *engine else { return Ok(()) };
        let is_unchanged =
            logged.mending(|logged| logged.header(PUT_BACK, Layout::One, partitions[0]))? == Some(header);
        match logged.stage.get() {
            Some(UpgradeStage::NotBegun) if is_unchanged => {
                // fjall would refuse the whole store for a damaged table that has gone unnoticed.
                logged.require_intact(PUT_BACK, Losses::among_direct_rows)?;
                logged.remove_partitions(partitions)?;
            }
            Some(_) => return Ok(()),
            // An earlier call has failed to flush.
            None => {}
        }
        logged.flush()?;
        engine.become_direct(&self.opening).map_err(doubtful(PUT_BACK))
    }

    fn scan_aside(
        &self,
        start: &[u8],
        end: &[u8],
        at_most: WritePointer,
        limits: PageLimits,
    ) -> Result<Page, StoreError> {
        // Direct rows sort both before and after the rows of the partitions. A page that starts before the partitions
        // ends at them, and the next page starts after them.
        let partitions_start = &[PARTITION_ROWS.start][..];
        let partitions_end = &[PARTITION_ROWS.end][..];
        let rest = (start < partitions_end && partitions_end < end).then(|| partitions_end.to_vec());
        let page_end = if start < partitions_end { end.min(partitions_start) } else { end };
        let scan = |rows: &dyn Rows| scan_rows(rows, start, page_end, at_most, limits);
        let page = self.with_engine(SCAN_ASIDE, |direct| scan(direct), |logged| scan(&logged.tree))?;
        Ok(Page { next: page.next.or(rest), ..page })
    }

    fn put_aside(&self, version: WritePointer, writes: &[Write<'_>]) -> Result<(), StoreError> {
        let put_direct = |direct: &DirectStore| {
            writes.iter().try_for_each(|(row, value)| direct.put(PUT_ASIDE, row, version, *value))
        };
        let put_logged = |logged: &LoggedStore| {
            writes.iter().try_for_each(|(row, value)| check_lengths(PUT_ASIDE, row, *value))?;
            let batch = writes.iter().map(|(row, value)| KeyChange::insert(key(row, version), encode(*value)));
            logged.write_unlocked(PUT_ASIDE, batch.collect())
        };
        self.with_engine(PUT_ASIDE, put_direct, put_logged)
    }

    fn drop_aside(&self, progress: &mut dyn FnMut(u64)) -> Result<(), StoreError> {
        let reserved = |tag: u8| [&RESERVED[..], &[tag]].concat();
        // The reserved rows of the direct database: `i` is its identity, `p` the numbers that reveal an older copy of
        // the store (its progress), and `t` its table kinds. The identity is removed before the progress, because a
        // store that has an identity and no progress would be refused.
        let records = b"ipt".map(|tag| reserved(tag)..reserved(tag + 1));
        let ranges = [Vec::new()..vec![PARTITION_ROWS.start], vec![PARTITION_ROWS.end]..RESERVED.to_vec()];
        let progress = RefCell::new(progress);
        let remove = |logged: &LoggedStore| {
            let mut ranges = ranges.iter().chain(&records).filter(|_| logged.stage.get().is_some());
            ranges.try_for_each(|keys| logged.remove_range(DROP_ASIDE, keys.clone(), *progress.borrow_mut()))
        };
        self.with_engine(DROP_ASIDE, |_| Ok(()), remove)
    }
}
