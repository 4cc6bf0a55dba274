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
use crate::store::{PageLimits, StoreError, Version};

/// The result of summing up the adds of a counter in a limited time.
pub(crate) enum Summed {
    /// The version to write, or `None` if there is nothing to write.
    Complete(Option<Version>),
    /// The time was over. The adds are read newest first, and the read had come as far as the add with the pointer
    /// `reached`, which is not the newest add.
    Interrupted { reached: WritePointer },
}

/// The sum of a counter's value and of some adds.
pub(crate) struct Folding {
    sum: i128,
    base: WritePointer,
    newest: WritePointer,
}

impl Folding {
    /// Starts with `value`, which is the counter's value at `base`. Returns `None` if that is not a number. Such a counter is
    /// left as it is. Its readers get the error, and failing here would keep the rest of the store from being cleaned.
    pub fn onto(row: &[u8], base: WritePointer, value: Option<&[u8]>) -> Option<Folding> {
        Some(Folding { sum: decode(row, value).ok()?.unwrap_or(0), base, newest: base })
    }

    /// Takes the value in the row of an add.
    pub fn add(&mut self, pointer: WritePointer, value: Option<&[u8]>) -> Result<(), StoreError> {
        debug_assert!(pointer > self.base, "the counter's value includes this add");
        self.sum += i128::from(amount(value)?);
        self.newest = self.newest.max(pointer);
        Ok(())
    }

    /// The sum as a version under the pointer of the newest add, or `None` if there was no add.
    pub fn finish(self) -> Option<Version> {
        (self.newest > self.base).then(|| Version { pointer: self.newest, value: Some(super::range::encode(self.sum)) })
    }
}

impl<S: Source> Reader<'_, S> {
    /// Sums a counter's adds up to `up_to` into a plain version, as [`Reader::restate`] does, but repeats no version.
    pub(crate) async fn fold(
        &self,
        row: &[u8],
        up_to: WritePointer,
        is_time_over: impl Fn() -> bool,
    ) -> Result<Summed, Error> {
        let plain = self.plain(row, self.snapshot.read_pointer).await?;
        self.add_up(row, &plain, up_to, is_time_over).await
    }

    /// Computes the plain version (a value for the key's own row) that the garbage collector
    /// commits, so that a counter's adds up to `visible` can be removed. `is_time_over` is asked between pages of adds.
    ///
    /// If a plain version at or below `visible` already hides stored adds, the result repeats that version. A later version up to
    /// `unlisted` is repeated too, unless it is a deletion. It may be an overwrite, which has no garbage record to remove the adds.
    ///
    /// The call runs in a transaction, whose open snapshot keeps everything that it reads from being removed.
    pub(crate) async fn restate(
        &self,
        row: &[u8],
        visible: WritePointer,
        unlisted: WritePointer,
        is_time_over: impl Fn() -> bool,
    ) -> Result<Summed, Error> {
        let plain = self.plain(row, self.snapshot.read_pointer).await?;
        let summed = self.add_up(row, &plain, visible, is_time_over).await?;
        let Plain { pointer: base, value } = plain;
        // A later version need not be repeated. The adds below it are removed when its own garbage record is due.
        let has_later_record = base > visible && (base > unlisted || value.as_ref().is_none_or(Vec::is_empty));
        if !matches!(summed, Summed::Complete(None)) || value.is_none() || has_later_record {
            return Ok(summed);
        }
        let start = rows::of(row, base, Kind::Total);
        let limits = PageLimits { rows: ROWS_FIRST, versions: 1 };
        let page = self.source.scan(&start, &rows::all_of(row).end, visible, limits).await?;
        let has_adds = page.next.is_some() || page.rows.iter().any(|add| rows::kind(&add.row) == Kind::Add);
        Ok(Summed::Complete(has_adds.then_some(Version { pointer: base, value })))
    }

    /// Sums the visible adds above the counter's `plain` version and up to `visible` onto that version.
    async fn add_up(
        &self,
        row: &[u8],
        plain: &Plain,
        visible: WritePointer,
        is_time_over: impl Fn() -> bool,
    ) -> Result<Summed, Error> {
        let base = plain.pointer.max(self.source.horizon(row).await?);
        let Some(mut folding) = Folding::onto(row, base, plain.value.as_deref()) else {
            return Ok(Summed::Complete(None));
        };
        let mut oldest = WritePointer::MAX;
        let mut next = Some(rows::of(row, visible, Kind::Total));
        let end = rows::of(row, base, Kind::Total);
        while let Some(start) = next.filter(|start| *start < end) {
            if oldest < folding.newest && is_time_over() {
                return Ok(Summed::Interrupted { reached: oldest });
            }
            let page = self.source.scan(&start, &end, visible, PageLimits { rows: ROWS_MORE, versions: 1 }).await?;
            let adds =
                page.rows.iter().filter(|add| rows::kind(&add.row) == Kind::Add).flat_map(|add| &add.versions.newest);
            for add in adds.filter(|add| self.snapshot.is_visible(add.pointer)) {
                folding.add(add.pointer, add.value.as_deref())?;
                oldest = oldest.min(add.pointer);
            }
            next = page.next;
        }
        Ok(Summed::Complete(folding.finish()))
    }
}
