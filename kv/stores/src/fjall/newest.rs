//! Reads the rows of tables. The newest versions of all partitions are in one order.
//!
//! A read of one row is a point lookup, which the Bloom filters lead to one table file. A scan is one iterator.
//! Both search among the older versions only if the newest version is too new for the reader. A range of one partition
//! returns older versions too, and passes over the rows of all other partitions.
//!
//! Writers wait while a page is read. So a page ends at 1 MiB, and also once it has passed over [`PASSED_BYTES_MAX`].

use std::sync::{Mutex, PoisonError};

use seriatim_core::WritePointer;

use super::engine::Engine;
use super::gaps::{Gaps, successor};
use super::hints::{Hints, PartitionState};
use super::keys::{Newest, ROW_BYTES_MAX, newest_key, stored_row};
use super::scan::{Cursor, Entry, SKIPS_BEFORE_SEEK};
use super::{decode, doubtful, short_key, split};
use crate::partitions::{Order, Partition, READ, Scanned, StoreScan};
use crate::{Budget, Page, PageLimits, RESERVED, Row, StoreError, VERSIONS_FIRST, Version, Versions};

/// The bytes of unwanted rows after which a page ends.
const PASSED_BYTES_MAX: usize = 2 << 20;
/// The bytes that an unwanted row counts as in addition to its value, so that small rows end a page too.
const PASSED_ROW_BYTES: usize = 512;
/// The most rows for which a page gets room before it is filled. A longer page grows as usual.
const RESERVED_ROWS_MAX: usize = 128;

/// The bounds of a read of the rows in `start..end`.
#[derive(Clone, Copy)]
pub(super) struct RowRange<'a> {
    pub start: &'a [u8],
    pub end: &'a [u8],
    pub order: Order,
    pub at_most: WritePointer,
    pub limits: PageLimits,
}

/// A partition whose lock the reader shares.
#[derive(Clone, Copy)]
pub(super) struct Locked<'a> {
    pub partition: Partition,
    pub state: PartitionState,
    pub hints: &'a Hints,
}

impl Newest<'_> {
    /// The start of the row's versions at or below `at_most`. The result is empty if this version is too new. If this
    /// version exceeds the budget, the result is empty and has `more` set.
    fn up_to(&self, at_most: WritePointer, row: &[u8], budget: &mut Budget) -> Versions {
        if self.pointer > at_most {
            return Versions::default();
        }
        if !budget.take(row, self.value.map_or(0, <[u8]>::len)) {
            return Versions { newest: Vec::new(), more: true };
        }
        Versions { newest: vec![Version { pointer: self.pointer, value: self.value.map(<[u8]>::to_vec) }], more: false }
    }

    fn is_only_version(&self, partition: PartitionState) -> bool {
        !self.may_have_older || partition.older_versions == 0
    }
}

impl Engine {
    /// Reads the newest versions of a row at or below `at_most`. A reader that asks for only a few gets at most one.
    pub(super) fn read_table_row(
        &self,
        Locked { partition, state, hints }: Locked<'_>,
        row: &[u8],
        at_most: WritePointer,
        limit: usize,
    ) -> Result<Versions, StoreError> {
        // A longer row cannot have been stored, and its key would cause a panic.
        if row.len() > ROW_BYTES_MAX {
            return Ok(Versions::default());
        }
        let (view, key) = (self.tree.view(), newest_key(row));
        let stored = hints.unflushed.entry(&view, &key).and_then(|entry| view.trusted(&key, entry));
        let stored = stored.map_err(doubtful(READ))?;
        let newest = stored.as_deref().map(Newest::decode).transpose()?;
        let Some(newest) = newest.filter(|newest| newest.partition == partition) else {
            return Ok(Versions::default());
        };
        let mut budget = Budget::page();
        let mut versions = newest.up_to(at_most, row, &mut budget);
        // A row that was written after a damage may still lack the version before that write.
        let lost = view.losses.newer_than(&key, 0);
        if newest.is_only_version(state) && lost.is_none() {
            return Ok(versions);
        }
        if !versions.newest.is_empty() && limit <= VERSIONS_FIRST {
            return Ok(Versions { more: true, ..versions });
        }
        if let Some(lost) = lost {
            return Err(StoreError::refused(READ, lost));
        }
        let stored_row = stored_row(partition, row);
        let older = self.read_versions(hints, &stored_row, at_most, limit - versions.newest.len(), &mut budget)?;
        versions.newest.extend(older.newest);
        Ok(Versions { more: older.more, ..versions })
    }

    /// Reads a page of one partition's table rows in ascending order, with their older versions. The caller shares the
    /// lock of `gaps`.
    pub(super) fn read_table_range(
        &self,
        gaps: &Mutex<Gaps>,
        Locked { partition, state, hints }: Locked<'_>,
        range: RowRange<'_>,
        budget: &mut Budget,
    ) -> Result<Page, StoreError> {
        let older_start = stored_row(partition, range.start);
        let older_end = stored_row(partition, &RESERVED);
        let cursor = Cursor::new(&self.tree, Some(&hints.gaps), &older_start, &older_end);
        let mut older = OlderVersions { cursor, peeked: None, is_at_end: false };
        self.read_newest(gaps, range, budget, |row, newest, budget| {
            if newest.partition != partition {
                return Ok(Versions::default());
            }
            let mut versions = newest.up_to(range.at_most, row, budget);
            if newest.is_only_version(state) {
                return Ok(versions);
            }
            let stored_row = stored_row(partition, row);
            while !versions.more
                && let Some(entry) = older.next_of(&stored_row, range.at_most)?
            {
                if versions.newest.len() == range.limits.versions.max(1) || !budget.take(row, entry.value_bytes) {
                    versions.more = true;
                } else {
                    let (_, pointer) = split(&entry.key)?;
                    versions.newest.push(Version { pointer, value: decode(&older.cursor.value_of(entry)?)? });
                }
            }
            Ok(versions)
        })
    }

    /// Reads a page of the table rows of several partitions, each with its newest version at or below `at_most`.
    pub(super) fn scan_table_rows(&self, scan: &StoreScan<'_>) -> Result<Scanned, StoreError> {
        let gaps = self.newest_lock.read().unwrap_or_else(PoisonError::into_inner);
        let mut states = Vec::with_capacity(scan.partitions.len());
        for &partition in scan.partitions {
            states.push(self.cached_state(READ, partition, &self.shared_hints(partition))?);
        }
        let range = RowRange {
            start: scan.start,
            end: scan.end,
            order: scan.order,
            at_most: scan.at_most,
            limits: scan.limits,
        };
        let mut budget = Budget::of_share(Some(scan.bytes));
        budget.admit_first();
        let page = self.read_newest(&gaps, range, &mut budget, |row, newest, budget| {
            let index = scan.partitions.iter().position(|partition| *partition == newest.partition);
            let Some(state) = index.and_then(|index| states[index]) else { return Ok(Versions::default()) };
            let versions = newest.up_to(scan.at_most, row, budget);
            if newest.is_only_version(state) {
                return Ok(versions);
            }
            if newest.pointer <= scan.at_most {
                return Ok(Versions { more: true, ..versions });
            }
            let stored_row = stored_row(newest.partition, row);
            self.read_versions(&self.shared_hints(newest.partition), &stored_row, scan.at_most, 1, budget)
        })?;
        drop(gaps);
        let headers = states.into_iter().map(|state| Some(state?.header)).collect();
        Ok(Scanned { headers, page })
    }

    /// Fills a page by going through the newest versions in a range. `versions_of` returns what the page gets of a row.
    /// If that is nothing, the row is passed over, unless `more` is set, which means that the budget is used up.
    fn read_newest(
        &self,
        gaps: &Mutex<Gaps>,
        range: RowRange<'_>,
        budget: &mut Budget,
        mut versions_of: impl FnMut(&[u8], Newest<'_>, &mut Budget) -> Result<Versions, StoreError>,
    ) -> Result<Page, StoreError> {
        let start = newest_key(range.start);
        let end = newest_key(range.end);
        let mut cursor = Cursor::in_order(&self.tree, Some(gaps), &start..&end, range.order);
        let mut page = Page::default();
        page.rows.reserve(range.limits.rows.min(RESERVED_ROWS_MAX));
        let mut passed_bytes = 0;
        loop {
            let entry = match (cursor.next_entry(), page.rows.last()) {
                (Ok(Some(entry)), _) => entry,
                (Ok(None), _) => break,
                // The caller may need no further row, so only the next page fails.
                (Err(_), Some(last)) => {
                    page.next =
                        Some(if range.order == Order::Ascending { successor(&last.row) } else { last.row.clone() });
                    break;
                }
                (Err(error), None) => return Err(doubtful(READ)(error)),
            };
            let row = entry.key[1..].to_vec();
            let is_full = page.rows.len() >= range.limits.rows.max(1) || passed_bytes >= PASSED_BYTES_MAX;
            // Only the value tells whether the row is wanted. An unread value that cannot fit is left to the next page.
            let is_too_large =
                entry.value.is_none() && !page.rows.is_empty() && !budget.clone().take(&row, entry.value_bytes);
            if is_full || is_too_large {
                page.next = Some(range.order.bound_before(row));
                break;
            }
            // The change of the budget counts only if the row is taken.
            let mut remaining = budget.clone();
            if range.order.begins_at(range.start..range.end, &row) {
                remaining.admit_first();
            }
            let stored = cursor.value_of(entry)?;
            let versions = versions_of(&row, Newest::decode(&stored)?, &mut remaining)?;
            if !versions.newest.is_empty() {
                *budget = remaining;
                page.rows.push(Row { row, versions });
            } else if versions.more {
                page.next = Some(range.order.bound_before(row));
                break;
            } else {
                passed_bytes += PASSED_ROW_BYTES + stored.len();
            }
        }
        Ok(page)
    }
}

/// Goes through the older versions of a partition's rows, for a reader that asks about the rows in their order.
struct OlderVersions<'a> {
    cursor: Cursor<'a>,
    /// A version that the cursor has passed, and whose row the reader has not reached yet.
    peeked: Option<Entry>,
    is_at_end: bool,
}

impl OlderVersions<'_> {
    /// Moves past the next version of this [stored row](stored_row) at or below `at_most`, and returns that version.
    fn next_of(&mut self, stored_row: &[u8], at_most: WritePointer) -> Result<Option<Entry>, StoreError> {
        let first_wanted = short_key(stored_row, at_most);
        let mut skipped = 0;
        while let Some(entry) = self.next_entry()? {
            if entry.key.as_slice() < first_wanted.as_slice() {
                skipped += 1;
                if skipped == SKIPS_BEFORE_SEEK {
                    self.cursor.seek(first_wanted.to_vec());
                }
            } else if entry.key.starts_with(stored_row) {
                return Ok(Some(entry));
            } else {
                self.peeked = Some(entry);
                break;
            }
        }
        Ok(None)
    }

    fn next_entry(&mut self) -> Result<Option<Entry>, StoreError> {
        if self.peeked.is_some() || self.is_at_end {
            return Ok(self.peeked.take());
        }
        let entry = self.cursor.next_entry().map_err(doubtful(READ))?;
        self.is_at_end = entry.is_none();
        Ok(entry)
    }
}
