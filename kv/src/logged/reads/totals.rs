//! The running totals of counters (`counter/total.rs`). They stay in memory, because only the feed writes to partitions.

use std::collections::BTreeMap;

use crate::counter::rows::{all_of, key_row};
use crate::store::{Page, Row, Version, Versions};

/// The memory of all totals: 4 MiB.
const BYTES_MAX: usize = 4 << 20;
/// The totals of one counter, for snapshots of different ages.
const TOTALS_PER_COUNTER: usize = 4;

#[derive(Default)]
pub(crate) struct Totals {
    rows: BTreeMap<Vec<u8>, Version>,
    bytes: usize,
}

fn size(row: &[u8], total: &Version) -> usize {
    row.len() + total.value.as_ref().map_or(0, Vec::len) + 128
}

impl Totals {
    pub fn keep(&mut self, row: &[u8], total: Version) {
        let Some(counter) = key_row(row).filter(|_| size(row, &total) <= BYTES_MAX) else { return };
        self.remove(row);
        if let Some((oldest, _)) = self.rows.range(all_of(&counter)).nth(TOTALS_PER_COUNTER - 1) {
            self.remove(&oldest.clone());
        }
        // Evicting the neighbours spreads the losses over all counters.
        while self.bytes + size(row, &total) > BYTES_MAX
            && let Some((neighbour, _)) = self.rows.range(row.to_vec()..).chain(&self.rows).next()
        {
            self.remove(&neighbour.clone());
        }
        self.bytes += size(row, &total);
        self.rows.insert(row.to_vec(), total);
    }

    fn remove(&mut self, row: &[u8]) {
        self.bytes -= self.rows.remove(row).map_or(0, |total| size(row, &total));
    }

    /// The totals in a range that is not empty.
    pub fn page(&self, start: &[u8], end: &[u8]) -> Page {
        let rows = self.rows.range(start.to_vec()..end.to_vec());
        let versions = |total: &Version| Versions { newest: vec![total.clone()], more: false };
        Page {
            rows: rows.map(|(row, total)| Row { row: row.clone(), versions: versions(total) }).collect(),
            next: None,
        }
    }
}
