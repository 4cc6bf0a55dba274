//! Reads the next parts of a query ahead of their turn, with shared calls to the stores (`rows/ahead.rs`).
//!
//! The parts are still answered one after the other, under the query's budget. The budget may leave out parts that were
//! read ahead. So only a *window* of parts is read at a time, whose work is about that of one full reply.

use std::sync::Arc;

use seriatim_wire::tables::{PAGE_BYTES, Part};

use super::{Budget, key_of_cursor, limit_within, narrow};
use crate::error::Error;
use crate::hosted::Held;
use crate::hosted::held::{COUNTERS_MAX, KEYS_IN_FIRST_READ, KEYS_IN_LATER_READ, bounds_of};
use crate::hosted::part_ahead::PartAhead;
use crate::replication::reads::catalog::Known;
use crate::rows::ahead::{Beginning, Planned};
use crate::rows::key_range::end_of_prefix;
use crate::store::StoreError;
use crate::store::partitions::Order;

/// The bytes of rows and values at which the scans of a window together read no further pages.
const SCANNED_BYTES_MAX: usize = 4 * PAGE_BYTES;
/// The most entries that a scan reads ahead in place of those that its transaction may have deleted.
const OWN_WRITES_MAX: usize = 64;

impl Held<'_> {
    /// Reads a window of the first parts ahead. Returns an item for each part of the window, and at least one item.
    pub(super) fn read_window(&self, parts: &[Part<'_>], budget: &Budget) -> Result<Vec<PartAhead>, Error> {
        match self.try_window(parts, budget) {
            Ok(window) if !window.is_empty() => Ok(window),
            // A part that fails by itself must not fail a reply that has no room for this part. So the parts are read
            // alone, and each error is found in its turn.
            Err(Error::Store(StoreError::Corrupt { .. }) | Error::NotACounter { .. }) => {
                Ok(vec![PartAhead::default(); parts.len()])
            }
            Ok(_) => Ok(vec![PartAhead::default()]),
            Err(error) => Err(error),
        }
    }

    /// Does the work of [`Held::read_window`]. Returns no items if the first part shares its calls with no other part.
    fn try_window(&self, parts: &[Part<'_>], budget: &Budget) -> Result<Vec<PartAhead>, Error> {
        if parts.len() < 2 {
            return Ok(Vec::new());
        }
        let mut tables: Vec<Arc<Known>> = Vec::new();
        let mut planned = Vec::new();
        // For each part of the window, the index of its read in `planned`.
        let mut places = Vec::new();
        let mut weight = 0;
        for part in parts {
            let (known, read) = match self.plan(part, budget) {
                Ok(plan) => plan,
                Err(error @ (Error::Store(_) | Error::Transport(_))) => return Err(error),
                // The window ends before a part with a wrong argument, which fails in its turn.
                Err(_) => break,
            };
            weight += part.key_count().max(1) * weight_of_row(&known);
            if weight > PAGE_BYTES || part.key_count() > COUNTERS_MAX {
                break;
            }
            let is_of_same_table = |(table, earlier): (&Arc<Known>, &Planned)| {
                matches!((earlier, &read), (Planned::Rows(..), Planned::Rows(..))) && table.table == known.table
            };
            let place = tables.iter().zip(&planned).position(is_of_same_table).unwrap_or(planned.len());
            places.push(place);
            match (planned.get_mut(place), read) {
                (Some(Planned::Rows(_, earlier)), Planned::Rows(_, rows)) => earlier.extend(rows),
                (_, read) => {
                    tables.push(known);
                    planned.push(read);
                }
            }
        }
        if places.len() < 2 {
            return Ok(Vec::new());
        }
        let scans = planned.iter().filter(|read| matches!(read, Planned::Scan(..))).count();
        for (&place, part) in places.iter().zip(parts) {
            match &mut planned[place] {
                // Each row is read once. Otherwise a request could have one long value copied many times.
                Planned::Rows(_, rows) => {
                    rows.sort_unstable();
                    rows.dedup();
                }
                Planned::Scan(_, beginning) => {
                    beginning.entries = beginning.entries.min(budget.keys_for(part) / scans + 1);
                    beginning.bytes /= scans;
                }
            }
        }
        let found = self.tx.read_together(&planned)?;
        let reads = tables.into_iter().zip(planned).zip(found);
        let results = Vec::from_iter(reads.map(|((known, planned), ahead)| PartAhead::new(known, planned, ahead)));
        Ok(places.into_iter().map(|place| results[place].clone()).collect())
    }

    /// The table of a part, and what to read ahead if the part had the whole budget.
    fn plan(&self, part: &Part<'_>, budget: &Budget) -> Result<(Arc<Known>, Planned), Error> {
        let known = self.table(part.table())?;
        let table = self.tx.table_to_plan(&known.table)?;
        let planned = match part {
            Part::Values(keys) | Part::Counters(keys) => {
                let rows = keys.keys.iter().map(|key| table.short_row(key)).collect::<Result<_, _>>()?;
                Planned::Rows(table, rows)
            }
            Part::Entries(selection) | Part::Keys(selection) | Part::Size(selection) | Part::Delete(selection) => {
                let after = key_of_cursor(selection)?;
                let prefix_end = end_of_prefix(selection.range.prefix);
                let bounds = bounds_of(&selection.range, prefix_end.as_deref());
                let (start, end) = table.rows(&narrow(bounds, after.as_deref(), selection.is_reverse))?;
                let order = if selection.is_reverse { Order::Descending } else { Order::Ascending };
                // Each write of the transaction may have deleted a stored entry.
                let own_writes = self.tx.writes().range(&start, &end).take(OWN_WRITES_MAX).count();
                let entries =
                    limit_within(selection, budget.keys_for(part)) + usize::from(budget.looks_ahead) + own_writes;
                Planned::Scan(table, Beginning { rows: start..end, order, entries, bytes: SCANNED_BYTES_MAX })
            }
        };
        Ok((known, planned))
    }
}

/// The share of a window that one key of a table takes, where a whole window has [`PAGE_BYTES`]. A scan counts as one
/// key, because a store limits the bytes of a page, apart from the page's first value. The table may have longer values
/// than this server has seen, so a window has no more keys than one read of [`Held::get`].
fn weight_of_row(known: &Known) -> usize {
    match known.longest() {
        _ if known.table.is_counters() => PAGE_BYTES / COUNTERS_MAX,
        Some(longest) => longest.max(PAGE_BYTES / KEYS_IN_LATER_READ),
        None => PAGE_BYTES / KEYS_IN_FIRST_READ,
    }
}
