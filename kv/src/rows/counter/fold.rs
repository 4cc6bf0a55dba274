//! Folds a counter: sums its old adds into one plain version in the key's own row, so that the adds can be removed.
//!
//! This file only computes the version. `replication/garbage/` commits it and removes the adds.
//!
//! Several cleaners may run at once. Two cleaners that fold up to the same add write the same value. A cleaner that is
//! overtaken by another with a higher bound may compute a wrong value, but it writes that value below the other
//! cleaner's version, which hides it from every reader. The hiding version stays, because a counter never has a
//! tombstone. A database folds in a transaction, which cannot be overtaken.

use seriatim_core::WritePointer;

use super::rows::{self, Kind};
use super::{Plain, ROWS_FIRST, ROWS_MORE, amount, decode};
use crate::error::Error;
use crate::rows::{Reader, Source};
use crate::store::{PageLimits, Version};

/// The result of summing up the adds of a counter in a limited time.
pub(crate) enum Summed {
    /// The version to write, or `None` if there is nothing to write.
    Complete(Option<Version>),
    /// The time was over. The adds are read newest first, and the read had come as far as the add with the pointer
    /// `reached`, which is not the newest add.
    Interrupted { reached: WritePointer },
}

impl<S: Source> Reader<'_, S> {
    /// Computes the plain version (a value for the key's own row) that the garbage collector
    /// commits, so that a counter's adds up to `visible` can be removed. `is_time_over` is asked between pages of adds.
    ///
    /// If a plain version at or below `visible` already hides stored adds, the result repeats that version. The call runs
    /// in a transaction, whose open
    /// snapshot keeps everything that it reads from being removed.
    pub(crate) async fn restate(
        &self,
        row: &[u8],
        visible: WritePointer,
        is_time_over: impl Fn() -> bool,
    ) -> Result<Summed, Error> {
        let Plain { pointer: base, value } = self.plain(row, self.snapshot.read_pointer).await?;
        let horizon = self.source.horizon(row).await?;
        let summed = self.add_up(row, base.max(horizon), value.as_deref(), visible, is_time_over).await?;
        // If the newest version in the row of the counter's key is above `visible`, it need not be repeated. The adds
        // below that version are removed when the version itself becomes due for collection.
        if !matches!(summed, Summed::Complete(None)) || value.is_none() || base > visible {
            return Ok(summed);
        }
        let start = rows::of(row, base, Kind::Total);
        let limits = PageLimits { rows: ROWS_FIRST, versions: 1 };
        let page = self.source.scan(&start, &rows::all_of(row).end, visible, limits).await?;
        let has_adds = page.next.is_some() || page.rows.iter().any(|add| rows::kind(&add.row) == Kind::Add);
        Ok(Summed::Complete(has_adds.then_some(Version { pointer: base, value })))
    }

    /// Sums the visible adds above `base` and up to `visible` onto `value`, which is the counter's value at
    /// `base`. A complete result has the sum as a version under the pointer of the newest add, or `None` if there is
    /// no such add.
    async fn add_up(
        &self,
        row: &[u8],
        base: WritePointer,
        value: Option<&[u8]>,
        visible: WritePointer,
        is_time_over: impl Fn() -> bool,
    ) -> Result<Summed, Error> {
        // A counter whose value is not a number is left as it is. Its readers get the error, and failing here would
        // keep the rest of the store from being cleaned.
        let Ok(value) = decode(row, value) else { return Ok(Summed::Complete(None)) };
        let mut sum = value.unwrap_or(0);
        let mut newest = base;
        let mut oldest = WritePointer::MAX;
        let mut next = Some(rows::of(row, visible, Kind::Total));
        let end = rows::of(row, base, Kind::Total);
        while let Some(start) = next.filter(|start| *start < end) {
            if oldest < newest && is_time_over() {
                return Ok(Summed::Interrupted { reached: oldest });
            }
            let page = self.source.scan(&start, &end, visible, PageLimits { rows: ROWS_MORE, versions: 1 }).await?;
            let adds =
                page.rows.iter().filter(|add| rows::kind(&add.row) == Kind::Add).flat_map(|add| &add.versions.newest);
            for add in adds.filter(|add| self.snapshot.is_visible(add.pointer)) {
                sum += i128::from(amount(add.value.as_deref())?);
                newest = newest.max(add.pointer);
                oldest = oldest.min(add.pointer);
            }
            next = page.next;
        }
        let folded = (newest > base).then(|| Version { pointer: newest, value: Some(super::range::encode(sum)) });
        Ok(Summed::Complete(folded))
    }
}
