//! Scans a table with adds, a segment of keys at a time.
//!
//! A key may have only adds, only plain versions, or both. Each segment first finds the keys with adds, and only then reads the
//! plain versions, so a key that a fold moves from the first to the second is never missed. In a logged database adds go only when
//! every snapshot has their fold, so a failover between the two reads cannot hide both.

use std::collections::BTreeSet;

use super::{decode, rows};
use crate::error::Error;
use crate::read::row::{self, Table};
use crate::read::{Buffer, Entry, Reader, RowScan, Source};
use crate::store::PageLimits;

pub(crate) struct CounterScan<'a, S> {
    reader: Reader<'a, S>,
    table: Table,
    own: &'a Buffer,
    /// The rows of the keys after this segment.
    rest: (Vec<u8>, Vec<u8>),
    /// The segment's keys with adds, and its plain entries.
    with_adds: BTreeSet<Vec<u8>>,
    plain: Option<RowScan<'a, S>>,
    next_plain: Option<Entry>,
}

impl<'a, S: Source> CounterScan<'a, S> {
    pub fn new(reader: Reader<'a, S>, table: &Table, own: &'a Buffer, rows: (Vec<u8>, Vec<u8>)) -> Self {
        let (table, with_adds) = (table.clone(), BTreeSet::new());
        CounterScan { reader, table, own, rest: rows, with_adds, plain: None, next_plain: None }
    }

    async fn next_segment(&mut self) -> Result<(), Error> {
        let (start, mut end) = self.rest.clone();
        let (mut next, limits) = (Some(rows::beside(&start)), PageLimits { versions: 1, ..PageLimits::default() });
        let mut found = Vec::new();
        while found.is_empty()
            && let Some(from) = next
        {
            let at_most = self.reader.snapshot.read_pointer;
            let page = self.reader.source.scan(&from, &rows::beside(&end), at_most, limits).await?;
            found.extend(page.rows.iter().filter_map(|add| rows::key_row(&add.row)));
            next = page.next;
        }
        if let (Some(_), Some(last)) = (next, found.last()) {
            // The next segment skips the further adds of that key.
            end = row::after(last);
        }
        found
            .extend(self.own.range(rows::beside(&start)..rows::beside(&end)).filter_map(|(add, _)| rows::key_row(add)));
        self.with_adds = found.iter().filter_map(|row| self.table.key_of(row)).collect();
        self.rest.0.clone_from(&end);
        self.plain = Some(RowScan::new(self.reader, &self.table, self.own, (start, end)));
        Ok(())
    }

    pub async fn advance(&mut self) -> Result<Option<Entry>, Error> {
        loop {
            if let (None, Some(plain)) = (&self.next_plain, &mut self.plain) {
                self.next_plain = plain.advance().await?;
            }
            let first = self.with_adds.first();
            let entry = match self.next_plain.take_if(|plain| first.is_none_or(|key| plain.key <= *key)) {
                Some(plain) if first != Some(&plain.key) => {
                    decode(&self.table.row(&plain.key)?, Some(&plain.value))?.map(|_| plain)
                }
                _ => match self.with_adds.pop_first() {
                    Some(key) => self.reader.counter(&key, &self.table.row(&key)?, self.own).await?,
                    None if self.rest.0 >= self.rest.1 => return Ok(None),
                    None => self.next_segment().await.map(|()| None)?,
                },
            };
            if entry.is_some() {
                return Ok(entry);
            }
        }
    }
}
