//! Reads the next rows of a consumer's first copy, at the snapshot of the consumer's transaction.
//!
//! The copy as a whole holds no snapshot, so it survives restarts and keeps no old versions in the stores. In return,
//! the consumer's effects during the copy match no single moment of the tables.

use std::ops::Bound;

use seriatim_wire::tables::{Filter, PAGE_BYTES, Selector};

use super::record::Record;
use crate::error::Error;
use crate::follower::{Change, ChangeKind};
use crate::hosted::Held;
use crate::rows::key_range::end_of_prefix;

/// One transaction passes over at most this many rows that the feed has already delivered.
const SKIPPED_MAX: usize = 4096;

/// The part of a first copy that one transaction gets.
pub(super) struct CopiedRows {
    /// The rows, as puts.
    pub rows: Vec<Change>,
    rows_max: usize,
    bytes: usize,
    skipped: usize,
}

impl CopiedRows {
    /// Reads up to `rows_max` rows, and moves the record's copy past them. Tables that `may_read` refuses are left out.
    pub fn read(
        held: &Held<'_>,
        record: &mut Record,
        filter: &Filter<'_>,
        may_read: impl Fn(&str) -> bool,
        rows_max: usize,
    ) -> Result<CopiedRows, Error> {
        let mut copied = CopiedRows { rows: Vec::new(), rows_max, bytes: 0, skipped: 0 };
        while let Some(table) = record.uncopied.front().map(|first| first.name.clone()) {
            if may_read(&table) && !copied.read_first_table(held, record, filter)? {
                break;
            }
            record.finish_table(&table);
        }
        Ok(copied)
    }

    fn is_full(&self) -> bool {
        self.rows.len() >= self.rows_max || self.bytes >= PAGE_BYTES || self.skipped >= SKIPPED_MAX
    }

    /// Adds rows of the first uncopied table. Returns whether the table has no further selected rows.
    fn read_first_table(&mut self, held: &Held<'_>, record: &mut Record, filter: &Filter<'_>) -> Result<bool, Error> {
        let uncopied = record.uncopied[0].clone();
        let known = held.table(&uncopied.name)?;
        let reader = held.unchecked_reader();
        for prefix in prefixes(filter, &uncopied.name) {
            // The prefixes are sorted, so a prefix that lies within an earlier one has no key after `copied_to`.
            let copied_to = record.copied_to.clone().filter(|key| **key >= *prefix);
            let start = copied_to.as_deref().map_or(Bound::Included(prefix), Bound::Excluded);
            let prefix_end = end_of_prefix(prefix);
            let end = prefix_end.as_deref().map_or(Bound::Unbounded, Bound::Excluded);
            for entry in reader.scan(&known.table, (start, end))? {
                if self.is_full() {
                    return Ok(false);
                }
                let entry = entry?;
                record.copied_to = Some(entry.key.clone());
                let is_copied = record.copies(&uncopied, entry.version.unwrap_or_default());
                if is_copied && filter.selects_key(&uncopied.name, &entry.key) {
                    self.bytes += entry.key.len() + entry.value.len();
                    let kind = ChangeKind::Put(entry.value);
                    self.rows.push(Change { table: uncopied.name.clone(), key: entry.key, kind });
                } else {
                    self.skipped += 1;
                }
            }
        }
        Ok(true)
    }
}

/// Key prefixes, in ascending order, that cover all selected keys of a table.
fn prefixes<'f>(filter: &Filter<'f>, table: &str) -> Vec<&'f [u8]> {
    if filter.selectors.is_empty() {
        return vec![&[]];
    }
    let mut prefixes = Vec::new();
    for selector in &filter.selectors {
        if let Selector::Prefix(name, prefix) | Selector::Tuple(name, prefix) = *selector
            && name == table
        {
            prefixes.push(prefix);
        }
    }
    prefixes.sort_unstable();
    prefixes
}
