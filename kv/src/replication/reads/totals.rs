//! An in-memory cache of the running totals of counters.
//!
//! A running total is the sum of a counter's adds up to some write pointer, and saves later reads from summing these
//! adds again (see `rows/counter/total.rs`). Totals stay in memory, because
//! partitions take writes only from the feed.

use std::collections::BTreeMap;

use seriatim_core::CommitNumber;

use crate::rows::counter::rows::{all_of, key_row};
use crate::store::{Page, Row, Version, Versions};

/// The memory limit for all cached totals together: 4 MiB. At the limit, a new total evicts other totals.
const BYTES_MAX: usize = 4 << 20;
/// At most this many totals are kept for one counter. Several are useful, because an old snapshot cannot use a total
/// that a newer snapshot has summed.
const TOTALS_PER_COUNTER: usize = 4;

#[derive(Default)]
pub(crate) struct Totals {
    rows: BTreeMap<Vec<u8>, Kept>,
    bytes: usize,
}

struct Kept {
    total: Version,
    /// The last commit in the snapshot at which the total was summed.
    summed_at: CommitNumber,
}

fn size(row: &[u8], total: &Version) -> usize {
    row.len() + total.value.as_ref().map_or(0, Vec::len) + 128
}

impl Totals {
    /// Caches a total under its row, and evicts other totals as the limits require.
    pub fn keep(&mut self, row: &[u8], total: Version, summed_at: CommitNumber) {
        let Some(counter) = key_row(row).filter(|_| size(row, &total) <= BYTES_MAX) else { return };
        self.remove(row);
        if let Some((oldest, _)) = self.rows.range(all_of(&counter)).nth(TOTALS_PER_COUNTER - 1) {
            self.remove(&oldest.clone());
        }
        // At the memory limit, the totals that follow the new row in sort order are evicted, wrapping around at the
        // end. That spreads the evictions over all counters.
        while self.bytes + size(row, &total) > BYTES_MAX
            && let Some((neighbour, _)) = self.rows.range(row.to_vec()..).chain(&self.rows).next()
        {
            self.remove(&neighbour.clone());
        }
        self.bytes += size(row, &total);
        self.rows.insert(row.to_vec(), Kept { total, summed_at });
    }

    fn remove(&mut self, row: &[u8]) {
        if let Some(kept) = self.rows.remove(row) {
            self.bytes -= size(row, &kept.total);
        }
    }

    /// The cached totals whose rows lie from `start` up to but not including `end`. `start` must be below `end`.
    /// Totals that were summed before the commit `since` are left out.
    pub fn page(&self, start: &[u8], end: &[u8], since: CommitNumber) -> Page {
        let rows = self.rows.range(start.to_vec()..end.to_vec()).filter(|(_, kept)| kept.summed_at >= since);
        let versions = |total: &Version| Versions { newest: vec![total.clone()], more: false };
        Page {
            rows: rows.map(|(row, kept)| Row { row: row.clone(), versions: versions(&kept.total) }).collect(),
            next: None,
        }
    }
}
