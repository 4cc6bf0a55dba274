//! Reads many counters together: the adds of all with one call to each store, and then their plain versions with another.
//!
//! That is the order in which a single counter is read, so a concurrent fold changes no sum. A counter with more adds
//! than fit into its first page is read again alone, because only that read uses and leaves running totals.

use seriatim_core::WritePointer;

use super::rows::Kind;
use super::{Adds, ROWS_FIRST, Sum, decode, kind_and_version, with_own_add};
use crate::error::Error;
use crate::read::row::Table;
use crate::read::{Buffer, Entry, Reader, Source};
use crate::store::{Page, PageLimits, Version};

/// The most counters that share a call. Other clients of a store may have to wait for the whole call.
const COUNTERS_PER_CALL: usize = 128;

/// What the shared calls have found of one counter.
struct Stored {
    adds: Page,
    horizon: WritePointer,
    plain: Option<Version>,
}

impl<S: Source> Reader<'_, S> {
    /// Reads the counters with these rows, with the same results as [`Reader::counter`].
    pub(crate) async fn counters(
        &self,
        table: &Table,
        rows: &[Vec<u8>],
        own: &Buffer,
    ) -> Result<Vec<Option<Entry>>, Error> {
        let mut entries = Vec::with_capacity(rows.len());
        for rows in rows.chunks(COUNTERS_PER_CALL) {
            let unwritten = Vec::from_iter(rows.iter().filter(|row| !own.contains(row)).map(Vec::as_slice));
            let mut found = self.read_together(table, &unwritten).await?.into_iter();
            for row in rows {
                let key = table.key(row)?;
                let stored = if own.contains(row) { None } else { found.next() };
                entries.push(match stored.filter(|stored| stored.adds.next.is_none()) {
                    Some(stored) => with_own_add(&key, row, self.sum_of(row, stored)?, own)?,
                    None => self.counter(&key, row, own).await?,
                });
            }
        }
        Ok(entries)
    }

    /// Returns an item for each row, or no items if the source cannot read many rows at once.
    async fn read_together(&self, table: &Table, rows: &[&[u8]]) -> Result<Vec<Stored>, Error> {
        let Some(first) = rows.first() else { return Ok(Vec::new()) };
        let limits = PageLimits { rows: ROWS_FIRST, versions: 1 };
        let Some(pages) = self.source.newest_adds(rows, limits).await.transpose()? else { return Ok(Vec::new()) };
        let has_adds = pages.iter().any(|page| !page.rows.is_empty());
        // All counters of a table have the same horizon.
        let horizon = if has_adds { self.source.horizon(first).await? } else { WritePointer(0) };
        let plains = self.source.visible(table, rows).await.transpose()?.unwrap_or_default();
        self.source.check()?;
        Ok(pages.into_iter().zip(plains).map(|(adds, plain)| Stored { adds, horizon, plain }).collect())
    }

    /// The value of a counter whose page has all its adds, or `None` if the counter is absent.
    fn sum_of(&self, row: &[u8], stored: Stored) -> Result<Option<Sum>, Error> {
        let mut adds = Adds::default();
        for (kind, version) in stored.adds.rows.iter().filter_map(kind_and_version) {
            if kind == Kind::Add {
                adds.push(version, self.snapshot)?;
            }
        }
        let Version { pointer: base, value } =
            stored.plain.unwrap_or(Version { pointer: WritePointer(0), value: None });
        adds.visible.retain(|add| add.pointer > base.max(stored.horizon));
        Ok(adds.added_to(decode(row, value.as_deref())?.map(|value| Sum { value, version: base })))
    }
}
