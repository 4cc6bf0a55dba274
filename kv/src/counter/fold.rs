//! Folds the settled adds of a counter into a plain version.
//!
//! Cleaners may run at once. Two that fold up to the same add write the same value. One that is overtaken by a cleaner with a
//! higher bound may compute a wrong value, but writes it below a version that hides it from every reader. That version stays,
//! since a counter never has a tombstone.

use seriatim_core::WritePointer;

use super::rows::{self, Kind};
use super::{ROWS_FIRST, ROWS_MORE, amount, decode};
use crate::error::Error;
use crate::read::{Reader, Source};
use crate::store::{PageLimits, Version};

impl<S: Source> Reader<'_, S> {
    /// Folds the adds up to the visibility bound `visible`. Returns the pointer up to which adds and totals are obsolete once
    /// the store is flushed, and the plain value to write under it first, if any.
    pub(crate) async fn fold(&self, row: &[u8], visible: WritePointer) -> Result<Version, Error> {
        let (base, value) = self.plain(row, visible).await?;
        Ok(match self.add_up(row, base, value.as_deref(), visible).await? {
            // Otherwise another cleaner has folded meanwhile, and may have removed adds that this one had not read yet.
            Some(folded) if self.plain(row, visible).await?.0 == base => folded,
            _ => Version { pointer: base, value: None },
        })
    }

    /// The plain version that a transaction of a logged database writes, so that the adds up to `visible` can go. If a version up to
    /// there hides them already, it is that one. Nothing that it reads can be removed, because the transaction holds its snapshot.
    pub(crate) async fn restate(&self, row: &[u8], visible: WritePointer) -> Result<Option<Version>, Error> {
        let (base, value) = self.plain(row, self.snapshot.read_pointer).await?;
        let folded = self.add_up(row, base, value.as_deref(), visible).await?;
        // A later version takes the adds with it when it is due.
        if folded.is_some() || value.is_none() || base > visible {
            return Ok(folded);
        }
        let (start, limits) = (rows::of(row, base, Kind::Total), PageLimits { rows: ROWS_FIRST, versions: 1 });
        let page = self.source.scan(&start, &rows::all_of(row).end, visible, limits).await?;
        let has_adds = page.next.is_some() || page.rows.iter().any(|add| rows::kind(&add.row) == Kind::Add);
        Ok(has_adds.then_some(Version { pointer: base, value }))
    }

    /// The plain version that replaces the adds above `base` and up to `visible`, if there are any.
    async fn add_up(
        &self,
        row: &[u8],
        base: WritePointer,
        value: Option<&[u8]>,
        visible: WritePointer,
    ) -> Result<Option<Version>, Error> {
        // Its readers get the error. It must not keep the rest of the store from being cleaned.
        let Ok(value) = decode(row, value) else { return Ok(None) };
        let (mut value, mut newest) = (value.unwrap_or(0), base);
        let (mut next, end) = (Some(rows::of(row, visible, Kind::Total)), rows::of(row, base, Kind::Total));
        while let Some(start) = next.filter(|start| *start < end) {
            let page = self.source.scan(&start, &end, visible, PageLimits { rows: ROWS_MORE, versions: 1 }).await?;
            let adds =
                page.rows.iter().filter(|add| rows::kind(&add.row) == Kind::Add).flat_map(|add| &add.versions.newest);
            for add in adds.filter(|add| self.snapshot.is_visible(add.pointer)) {
                (value, newest) = (value.wrapping_add(amount(add.value.as_deref())?), newest.max(add.pointer));
            }
            next = page.next;
        }
        Ok((newest > base).then(|| Version { pointer: newest, value: Some(value.to_be_bytes().to_vec()) }))
    }
}
