//! Scans a table of counters, one *segment* at a time. A segment is a range of keys in which the scan has found all keys
//! with adds. These counters are summed in batches, which share their calls to the stores and grow as the scan goes on.
//!
//! A counter may have only adds, only plain versions in the key's own row, or both. For each segment the scan first
//! finds the keys with adds, and only then reads the plain versions. So it never misses a key whose adds a cleaner
//! folds into a plain version meanwhile. In a database, adds are removed only when every snapshot includes their
//! fold, so a failover between the two reads cannot hide both the adds and the fold.

use std::collections::{BTreeSet, VecDeque};
use std::mem;
use std::ops::Range;

use super::many::COUNTERS_PER_CALL;
use super::{decode, rows};
use crate::error::Error;
use crate::rows::ahead::Beginning;
use crate::rows::row;
use crate::rows::row::Table;
use crate::rows::{Buffer, Entry, Had, NO_WRITES, Reader, RowScan, Source};
use crate::store::partitions::Order;
use crate::store::{Page, Row, Version, Versions};

/// The number of counters in the first batch of a scan whose caller may stop at any counter.
const BATCH_FIRST: usize = 4;

/// A scan that returns the value of each counter in a range of keys.
pub(crate) struct CounterScan<'a, S> {
    reader: Reader<'a, S>,
    table: Table,
    /// The write buffer of the scanning transaction.
    own: &'a Buffer,
    /// The part of the scanned range of rows that comes after the current segment.
    rest: Range<Vec<u8>>,
    /// The keys of the current segment that have adds, and that the scan has not returned yet.
    with_adds: BTreeSet<Vec<u8>>,
    /// The entries of the next keys of `with_adds`, in the scan's order, as far as these counters have been summed.
    summed: VecDeque<Option<Entry>>,
    /// The scan of the values that are stored directly under the current segment's keys. It skips the rows of adds.
    plain: Option<RowScan<'a, S>>,
    /// An entry that was taken from `plain`, and waits until the earlier keys in `with_adds` have been returned.
    next_plain: Option<Entry>,
    /// The rows of adds that the scan has read so far, and the number of counters that its caller expects. The source
    /// begins with small pages of adds, so that a scan of a few counters reads few adds of other counters.
    had: Had,
    /// The number of counters that the scan has returned.
    returned: usize,
}

impl<'a, S: Source> CounterScan<'a, S> {
    pub fn new(reader: Reader<'a, S>, table: &Table, own: &'a Buffer, rows: Range<Vec<u8>>) -> Self {
        CounterScan {
            reader,
            table: table.clone(),
            own,
            rest: rows,
            with_adds: BTreeSet::new(),
            summed: VecDeque::new(),
            plain: None,
            next_plain: None,
            had: Had::default(),
            returned: 0,
        }
    }

    pub fn expect(&mut self, counters: usize) {
        self.had.expected = counters;
    }

    /// Sets the scan's order, before the first call of [`CounterScan::advance`].
    pub fn set_order(&mut self, order: Order) {
        self.had.order = order;
    }

    /// Takes the sums of the scan's first counters, which were read ahead. They form a segment in which the stored adds
    /// need no further reads. Call it after [`CounterScan::set_order`].
    pub fn start_with(&mut self, Page { rows, next }: Page) {
        let covered = self.had.order.covered(&self.rest.start[..]..&self.rest.end[..], next.as_deref());
        let segment = covered.start.to_vec()..covered.end.to_vec();
        if !segment.is_empty() {
            self.enter_segment(segment, Vec::new()).start_with(Page { rows, next: None });
        }
    }

    /// The number of counters that the caller is likely to take next.
    fn batch_len(&self) -> usize {
        let expected = self.had.expected.saturating_sub(self.returned);
        COUNTERS_PER_CALL.min(if expected > 0 { expected } else { BATCH_FIRST * (1 + self.returned) })
    }

    /// Starts the next segment. It ends with the last key of the page of adds that fills a batch, or at the end of the
    /// scanned range if no page follows.
    async fn next_segment(&mut self) -> Result<(), Error> {
        let order = self.had.order;
        let Range { mut start, mut end } = self.rest.clone();
        let mut unread = Some(rows::beside(&start)..rows::beside(&end));
        let mut found = Vec::new();
        while found.len() < self.batch_len()
            && let Some(adds) = unread
        {
            let at_most = self.reader.snapshot.read_pointer;
            let page = self.reader.source.read_ahead(&adds.start, &adds.end, at_most, self.had).await?;
            // An empty page counts too, so that the pages grow while they pass adds that are newer than the snapshot.
            self.had.rows += page.rows.len().max(1);
            found.extend(page.rows.iter().filter_map(|add| rows::key_row(&add.row)));
            found.dedup();
            unread = page.next.map(|next| order.rest(adds, next));
            // The last key of the page may have further adds, which are read when the key's value is summed.
            if let (Some(unread), Some(last)) = (&mut unread, found.last()) {
                let skipped = rows::all_of(last);
                match order {
                    Order::Ascending => unread.start = skipped.end.max(mem::take(&mut unread.start)),
                    Order::Descending => unread.end = skipped.start.min(mem::take(&mut unread.end)),
                }
            }
            unread.take_if(|unread| unread.is_empty());
        }
        if unread.is_some()
            && let Some(last) = found.last()
        {
            match order {
                Order::Ascending => end = row::after(last),
                Order::Descending => start.clone_from(last),
            }
        }
        self.enter_segment(start..end, found);
        Ok(())
    }

    /// Goes on with a segment at the beginning of the remaining range. `found` has the rows of the segment's keys with
    /// stored adds. Returns the scan of the segment's plain versions.
    fn enter_segment(&mut self, Range { start, end }: Range<Vec<u8>>, mut found: Vec<Vec<u8>>) -> &mut RowScan<'a, S> {
        debug_assert!(self.summed.is_empty(), "the previous segment has counters left");
        let order = self.had.order;
        let own_adds = self.own.range(&rows::beside(&start), &rows::beside(&end));
        found.extend(own_adds.filter_map(|(add, _)| rows::key_row(add)));
        self.with_adds = found.iter().filter_map(|row| self.table.key_of(row)).collect();
        self.rest = order.rest(mem::take(&mut self.rest), order.finish(&start..&end).clone());
        let mut plain = RowScan::new(self.reader, &self.table, self.own, start..end);
        plain.set_order(order);
        plain.expect(self.had.expected.saturating_sub(self.returned));
        self.plain.insert(plain)
    }

    /// Removes the next key of `with_adds`, and returns its entry, or `None` if the counter is absent.
    async fn take_with_adds(&mut self) -> Result<Option<Entry>, Error> {
        let order = self.had.order;
        if self.summed.is_empty() {
            let batch = order.arrange(self.with_adds.iter()).take(self.batch_len());
            let rows = batch.map(|key| self.table.row(key)).collect::<Result<Vec<_>, _>>()?;
            self.summed = self.reader.counters(&self.table, &rows, self.own).await?.into();
        }
        match order {
            Order::Ascending => self.with_adds.pop_first(),
            Order::Descending => self.with_adds.pop_last(),
        };
        Ok(self.summed.pop_front().flatten())
    }

    /// Returns the next counter in the scan's order, or `None` at the end of the range. It merges the keys that have a
    /// directly stored value with the keys that have adds.
    pub async fn advance(&mut self) -> Result<Option<Entry>, Error> {
        let order = self.had.order;
        loop {
            if self.next_plain.is_none()
                && let Some(plain) = &mut self.plain
            {
                self.next_plain = plain.advance().await?;
            }
            let next_with_adds = if order == Order::Ascending { self.with_adds.first() } else { self.with_adds.last() };
            let is_due = |plain: &mut Entry| next_with_adds.is_none_or(|key| order.compare(&plain.key, key).is_le());
            let due_plain = self.next_plain.take_if(is_due);
            let entry = match due_plain {
                // This key has no adds, so the value that is stored under the key is the counter's whole value. A
                // deleted counter is skipped.
                Some(plain) if next_with_adds != Some(&plain.key) => {
                    decode(&self.table.row(&plain.key)?, Some(&plain.value))?.map(|_| plain)
                }
                _ if next_with_adds.is_some() => self.take_with_adds().await?,
                _ if self.rest.is_empty() => return Ok(None),
                _ => {
                    self.next_segment().await?;
                    None
                }
            };
            if entry.is_some() {
                self.returned += 1;
                return Ok(entry);
            }
        }
    }
}

impl<S: Source> Reader<'_, S> {
    /// Reads the beginning of a scan of counters ahead, as a page for [`CounterScan::start_with`].
    pub(crate) async fn first_counters(&self, table: &Table, beginning: &Beginning) -> Result<Page, Error> {
        let Beginning { ref rows, order, entries, bytes: bytes_max } = *beginning;
        let mut scan = CounterScan::new(*self, table, &NO_WRITES, rows.clone());
        scan.set_order(order);
        scan.expect(entries);
        let mut page = Page::default();
        let mut bytes = 0;
        while let Some(Entry { key, value, version }) = scan.advance().await? {
            let row = table.row(&key)?;
            bytes += row.len() + value.len();
            if page.rows.len() + 1 >= entries || bytes >= bytes_max {
                page.next = Some(if order == Order::Ascending { row::after(&row) } else { row.clone() });
            }
            let sum = Version { pointer: version.expect("the scan has no writes of its own"), value: Some(value) };
            page.rows.push(Row { row, versions: Versions { newest: vec![sum], more: false } });
            if page.next.is_some() {
                break;
            }
        }
        Ok(page)
    }
}
