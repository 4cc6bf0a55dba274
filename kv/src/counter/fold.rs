//! Folds the settled adds of a counter into a plain version.
//!
//! Cleaners may run at once. Two that fold up to the same add write the same value. One that is overtaken by a cleaner with a
//! higher bound may compute a wrong value, but writes it below a version that hides it from every reader. That version stays,
//! since a counter never has a tombstone.

use seriatim_core::WritePointer;

use super::rows::{self, Kind};
use super::{ROWS_MORE, amount, decode};
use crate::error::Error;
use crate::read::Reader;
use crate::store::PageLimits;

impl Reader<'_> {
    /// Folds the adds up to the visibility bound `visible`. Returns the pointer up to which adds and totals are obsolete once
    /// the store is flushed.
    pub fn fold(&self, row: &[u8], visible: WritePointer) -> Result<WritePointer, Error> {
        let (base, value) = self.plain(row, visible)?;
        // Its readers get the error. It must not keep the rest of the store from being cleaned.
        let Ok(value) = decode(row, value.as_deref()) else { return Ok(base) };
        let (mut value, mut newest) = (value.unwrap_or(0), base);
        let (mut next, end) = (Some(rows::of(row, visible, Kind::Total)), rows::of(row, base, Kind::Total));
        while let Some(start) = next.filter(|start| *start < end) {
            let page = self.store.scan(&start, &end, visible, PageLimits { rows: ROWS_MORE, versions: 1 })?;
            let adds =
                page.rows.iter().filter(|add| rows::kind(&add.row) == Kind::Add).flat_map(|add| &add.versions.newest);
            for add in adds.filter(|add| self.snapshot.is_visible(add.pointer)) {
                (value, newest) = (value.wrapping_add(amount(add.value.as_deref())?), newest.max(add.pointer));
            }
            next = page.next;
        }
        // Otherwise another cleaner has folded meanwhile, and may have removed adds that this one had not read yet.
        if newest == base || self.plain(row, visible)?.0 != base {
            return Ok(base);
        }
        self.store.put_all(newest, &[(row, Some(&value.to_be_bytes()))])?;
        Ok(newest)
    }
}
