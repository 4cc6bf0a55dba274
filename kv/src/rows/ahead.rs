//! Reads that are made ahead of their turn, so that several can share their calls to the stores.
//!
//! A read ahead returns what is stored at the snapshot. It ignores the transaction's own writes, judges no expiry, and
//! notes nothing for conflicts. The ordinary read does all that when it takes the result in place of a call to a store.
//! So the result stays right whatever the transaction writes meanwhile, and an unused result has no effect.

use std::ops::Range;

use super::row::Table;
use super::{Buffer, Entry, Had, Reader, RowScan, Source};
use crate::error::Error;
use crate::rows::counter;
use crate::rows::row::ShortRow;
use crate::store::partitions::Order;
use crate::store::{Page, Version};

/// A read to make ahead of its turn.
pub(crate) enum Planned {
    /// Single rows of a table.
    Rows(Table, Vec<ShortRow>),
    /// The beginning of a scan of a table.
    Scan(Table, Beginning),
}

/// The part of a scan that is read ahead.
pub(crate) struct Beginning {
    /// The scan's whole range of rows.
    pub rows: Range<Vec<u8>>,
    pub order: Order,
    /// No further page is read once this many entries are found.
    pub entries: usize,
    /// No further page is read once the pages have this many bytes.
    pub bytes: usize,
}

/// The result of a [`Planned`] read. The version of a counter has the counter's sum as its value.
pub(crate) enum Ahead {
    /// The visible version of each row.
    Rows(Vec<Option<Version>>),
    /// The first page of the scan.
    Scan(Page),
}

impl Ahead {
    /// The length of the longest value in the result, or `None` if a scan has found no value.
    pub fn longest_value(&self) -> Option<usize> {
        let len_of = |version: &Version| version.value.as_ref().map(Vec::len);
        match self {
            Ahead::Rows(versions) => Some(versions.iter().flatten().filter_map(len_of).max().unwrap_or(0)),
            Ahead::Scan(page) => page.rows.iter().flat_map(|found| &found.versions.newest).filter_map(len_of).max(),
        }
    }
}

impl<S: Source> Reader<'_, S> {
    /// Makes a read ahead. The source must be able to read many rows at once.
    pub(crate) async fn read_planned(&self, planned: &Planned) -> Result<Ahead, Error> {
        match planned {
            Planned::Rows(table, rows) => {
                let rows = Vec::from_iter(rows.iter().map(ShortRow::as_slice));
                let found = if table.has_adds()? {
                    Box::pin(self.source.sums(&rows)).await
                } else {
                    Box::pin(self.source.visible(table, &rows)).await
                };
                found.expect("the source reads many rows at once").map(Ahead::Rows)
            }
            Planned::Scan(table, beginning) if table.has_adds()? => {
                Box::pin(self.first_counters(table, beginning)).await.map(Ahead::Scan)
            }
            Planned::Scan(table, beginning) => Box::pin(self.first_rows(table, beginning)).await.map(Ahead::Scan),
        }
    }

    /// Reads the first pages of a scan of a table without counters, and joins them.
    async fn first_rows(&self, table: &Table, beginning: &Beginning) -> Result<Page, Error> {
        let Beginning { ref rows, order, entries, bytes } = *beginning;
        let mut had = Had { expected: entries, order, ..Had::default() };
        let mut joined = Page::default();
        let mut found = 0;
        let mut unread = rows.clone();
        while !unread.is_empty() && found < entries && had.bytes < bytes {
            let Page { rows, next } = self.next_page(table, &unread, &mut had).await?;
            let newest = rows.iter().filter_map(|found| found.versions.newest.first());
            found += newest.filter(|version| version.value.is_some()).count();
            joined.rows.extend(rows);
            joined.next.clone_from(&next);
            let Some(next) = next else { break };
            unread = order.rest(unread, next);
        }
        Ok(joined)
    }

    /// Reads the entry of a key as [`Reader::entry`] does, if `stored` was read ahead for the key's row.
    pub(crate) fn entry_from(
        &self,
        table: &Table,
        key: &[u8],
        row: &[u8],
        own: &Buffer,
        stored: Option<Version>,
    ) -> Result<Option<Entry>, Error> {
        if table.has_adds()? {
            return counter::entry_from(key, row, own, stored);
        }
        match own.get(row) {
            Some(own) => Ok(own.map(|value| Entry { key: key.to_vec(), value: self.own_value(value), version: None })),
            None => self.entry_of(table, key, stored),
        }
    }
}

impl<S: Source> RowScan<'_, S> {
    /// Takes the scan's first page, which was read ahead. Call it after [`RowScan::set_order`].
    pub fn start_with(&mut self, page: Page) {
        let Some(unread) = self.unread.take() else { return };
        debug_assert!(page.rows.iter().all(|found| unread.contains(&found.row)), "the page is of another range");
        self.had.count(&page);
        self.rows = page.rows.into_iter();
        self.unread = page.next.map(|next| self.had.order.rest(unread, next));
    }
}
