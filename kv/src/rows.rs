//! Reading at a snapshot: finds the version of a key that a transaction or a view must see.
//!
//! A store keeps several versions of each row, each under the write pointer of the transaction that wrote it. Some of
//! those transactions committed after the reader's snapshot was taken. A
//! read must return the newest version that the snapshot includes, unless that version has expired, or the reading
//! transaction has written the key itself.
//!
//! A read passes through these steps:
//!
//! 1. [`Table`] encodes the table's name and the key as one string of bytes, the *row*.
//! 2. A [`Reader`] looks for the row in the transaction's write buffer, and otherwise asks its [`Source`] for the row's
//!    newest versions. The source is the merged view, which combines the stores with the recent commits from the feed.
//! 3. The reader checks the snapshot's [`Lifetime`], because the versions of an old snapshot may have been removed as
//!    garbage. The check comes after the source has answered: a read that finished in time has missed no version.
//! 4. The reader chooses the newest visible version, and asks for older versions if none is visible.
//!
//! Reads are `async`, so that one path serves blocking callers, the simulator and servers. Blocking callers use
//! [`ready`].
//!
//! Change this folder for the encoding and length limits of keys, the properties of a [`Table`], the rules of
//! visibility and expiry, and the merging of a scan with a transaction's own writes. Counters are summed in `rows/counter/`.
//! The cache and the merged view are in `replication/reads/`, and the read set for conflict checks is in `tx/`.
//!
//! | file | job |
//! |---|---|
//! | `ahead.rs` | reads that are made ahead of their turn, so that they share calls to the stores |
//! | `buffer.rs` | the write buffer of a transaction, which its reads consult first |
//! | `catalog.rs` | finds all tables by scanning the rows |
//! | `internal.rs` | the names of the tables in which the database keeps its own records |
//! | `envelope.rs` | the stored form of a value that has its own deadline |
//! | `expiry.rs` | a reader's time, and whether a value has expired by then |
//! | `key_range.rs` | the ranges of keys that callers pass to a scan |
//! | `range.rs` | starts a scan, of a plain table or of a table of counters |
//! | `row.rs` | [`Table`], its table kind, and the encoding of keys as rows |
//! | `lost.rs` | naming the rows that damage has cost, by tables and keys |
//! | `row/checked.rs` | the methods of [`Table`] that can fail, such as encoding a key that is too long |
//! | `row/generation.rs` | the rows of a table that was emptied or dropped |
//! | `counter.rs` | counters: adds, their totals and folds |
//! | `kinds.rs` | checks a table's kind against the stored one, with a cache |
//! | `reserved.rs` | the keys of the reserved rows, in which the database keeps facts about itself |
//! | `generation_record.rs` | the record of a table's current generation |

pub(crate) mod ahead;
mod buffer;
pub(crate) mod catalog;
pub(crate) mod counter;
pub(crate) mod envelope;
pub(crate) mod expiry;
pub(crate) mod generation_record;
pub(crate) mod internal;
pub(crate) mod key_range;
pub(crate) mod kinds;
pub(crate) mod lost;
pub(crate) mod range;
pub(crate) mod reserved;
pub(crate) mod row;

use std::ops::Range;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};
use std::vec;

use seriatim_core::{Snapshot, Status, WritePointer};

pub use self::buffer::{Buffer, BufferedWrites};
use self::expiry::Envelopes;
use crate::error::Error;
use crate::rows::row::Table;
use crate::sequencer::Coordinator;
use crate::store::partitions::Order;
use crate::store::{Page, PageLimits, Row, VERSIONS_FIRST, Version, Versions};

/// The number of versions that a read requests in a further call, if the snapshot sees none of the versions from the
/// first call.
const VERSIONS_MORE: usize = 64;

/// A key and its visible value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The key, without the name of its table.
    pub key: Vec<u8>,
    /// The value that the reader sees for the key.
    pub value: Vec<u8>,
    /// The write pointer of the transaction that wrote the value. It is `None` if the reading transaction wrote the
    /// value itself, and has not committed yet.
    pub version: Option<WritePointer>,
}

/// Reduces each entry to its value. An absent key stays `None`.
pub(crate) fn values(entries: Vec<Option<Entry>>) -> Vec<Option<Vec<u8>>> {
    entries.into_iter().map(|entry| entry.map(|entry| entry.value)).collect()
}

/// The time for which a snapshot may be read. Afterwards, versions that the snapshot needs may have been removed as
/// garbage, so reads must fail.
#[derive(Clone, Copy)]
pub(crate) struct Lifetime<'a> {
    /// A time before the snapshot was requested, so that the snapshot's age is never underestimated.
    pub taken: Instant,
    pub age_max: Duration,
    /// The transaction that reads the snapshot, or `None` for a view. While the transaction is open, the snapshot's
    /// versions are kept even beyond `age_max`.
    pub holder: Option<&'a Holder<'a>>,
}

/// A transaction in its role of protecting a snapshot: no version that the snapshot needs is removed as garbage while
/// the transaction is open.
pub(crate) struct Holder<'a> {
    pub coordinator: &'a dyn Coordinator,
    pub tx: WritePointer,
    /// The time of the transaction's begin. It is `tx`, if the sequencer has issued that pointer.
    pub time: WritePointer,
    pub timeout: Duration,
    /// True if a read has ended after the maximum snapshot age, and the sequencer has not answered since that the
    /// transaction was still open. That read may have missed a removed version. Relaxed ordering is enough, because the
    /// flag is read only after the transaction's closure has returned.
    pub has_doubtful_read: AtomicBool,
}

impl Lifetime<'_> {
    /// A lifetime that never ends. The reader must make sure by other means that the versions of its snapshot are not
    /// removed as garbage.
    pub fn unlimited() -> Lifetime<'static> {
        Lifetime { taken: Instant::now(), age_max: Duration::MAX, holder: None }
    }

    /// Fails if versions of the snapshot may have been removed as garbage by now. Call it after the store has answered,
    /// because only a read that finished in time is sure to have missed no version.
    pub fn check(&self) -> Result<(), Error> {
        let age = self.taken.elapsed();
        check_age(age, self.age_max).or_else(|too_old| match self.holder {
            Some(holder) => holder.check(age, too_old),
            None => Err(too_old),
        })
    }
}

impl Holder<'_> {
    /// Checks that the transaction still protects a snapshot that is older than the maximum age, and returns `too_old`
    /// if it does not. Any client or operator can end a transaction at any time, so only the sequencer knows whether
    /// the transaction is still open.
    #[cold]
    fn check(&self, age: Duration, too_old: Error) -> Result<(), Error> {
        let checked = match (age <= self.timeout).then(|| self.coordinator.status(self.tx)) {
            Some(Ok(Status::Open)) => return Ok(()),
            Some(Err(transport)) => Err(Error::Transport(transport)),
            Some(Ok(_)) | None => Err(too_old),
        };
        self.has_doubtful_read.store(true, Ordering::Relaxed);
        checked
    }
}

fn check_age(age: Duration, max: Duration) -> Result<(), Error> {
    if age <= max {
        return Ok(());
    }
    Err(Error::SnapshotTooOld { age_ms: age.as_millis() as u64, max_ms: max.as_millis() as u64 })
}

/// The provider of the versions that a [`Reader`] chooses from. For a transaction that is
/// the merged view, which combines the stores with the recent commits from the feed.
#[expect(async_fn_in_trait, reason = "each driver knows its source, and whether its futures are `Send`")]
pub trait Source: Copy {
    /// Reads the newest visible and unexpired version of each of these rows at once. The version of a counter lacks
    /// the counter's adds. The default returns `None`, which means that the source has no such shortcut, and the reader
    /// has to ask for the versions of each row.
    async fn visible(&self, _table: &Table, _rows: &[&[u8]]) -> Option<Result<Vec<Option<Version>>, Error>> {
        None
    }

    /// Reads the counters with these rows at once, each as a version whose value is the counter's sum. The default
    /// returns `None`, as [`Source::visible`] does.
    async fn sums(&self, _rows: &[&[u8]]) -> Option<Result<Vec<Option<Version>>, Error>> {
        None
    }

    /// Reads versions of a row, newest first, up to the pointer `at_most`. It may stop before `limit` to keep the reply small,
    /// and then sets [`Versions::more`].
    async fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, Error>;

    /// Reads one page of the rows from `start` up to, but not including, `end`.
    async fn scan(&self, start: &[u8], end: &[u8], at_most: WritePointer, limits: PageLimits) -> Result<Page, Error>;

    /// Reads the next page of a scan whose caller may stop at any row. `had` gives the scan's order, and says how much
    /// the scan has read so far, so that a source can begin with small pages and let them grow. The default reads a
    /// page of the full size, and serves only the ascending order.
    async fn read_ahead(&self, start: &[u8], end: &[u8], at_most: WritePointer, had: Had) -> Result<Page, Error> {
        assert_eq!(had.order, Order::Ascending, "this source cannot scan in reverse");
        self.scan(start, end, at_most, PageLimits::default()).await
    }

    /// Reads the next page of a scan as [`Source::read_ahead`] does, for a table without counters or a time to live.
    /// `at_most` is the read pointer of the source's snapshot. A source that knows its snapshot may leave out the
    /// versions that the snapshot does not see, and so can answer from a cache.
    async fn read_ahead_plain(&self, start: &[u8], end: &[u8], at_most: WritePointer, had: Had) -> Result<Page, Error> {
        self.read_ahead(start, end, at_most, had).await
    }

    /// Reads the next page of a scan as [`Source::read_ahead`] does, for a table with a time to live. A source may have
    /// to check that no value has been removed as expired although the snapshot takes the value for alive.
    async fn read_ahead_expiring(
        &self,
        start: &[u8],
        end: &[u8],
        at_most: WritePointer,
        had: Had,
    ) -> Result<Page, Error> {
        self.read_ahead(start, end, at_most, had).await
    }

    /// Offers the source a counter's running total: a partial sum that spares later reads from adding up the same adds
    /// again. The source may keep the total, and return it in later scans as a version of `row`.
    async fn keep_total(&self, row: &[u8], pointer: WritePointer, value: &[u8]);

    /// The write pointer up to which a reader must ignore the adds and running totals of the counter with this row,
    /// because garbage collection has removed all adds of its table up to there. The default, 0, ignores nothing.
    async fn horizon(&self, _row: &[u8]) -> Result<WritePointer, Error> {
        Ok(WritePointer(0))
    }

    /// The time by which the reader judges expiry. With the default, `None`, that is the snapshot's settled pointer.
    fn now(&self) -> Result<Option<WritePointer>, Error> {
        Ok(None)
    }

    /// Learns that the reader has left out the value of this key as expired, while an older transaction may still take
    /// the value for alive.
    fn note_expired(&self, _table: &Table, _key: &[u8]) -> Result<(), Error> {
        Ok(())
    }

    /// Learns that the reader has returned the value of this key, which is alive until `deadline`.
    fn note_alive(&self, _table: &Table, _key: &[u8], _deadline: WritePointer) -> Result<(), Error> {
        Ok(())
    }

    /// What the reader does with a value that carries its own deadline.
    fn envelopes(&self) -> Envelopes {
        Envelopes::Ignored
    }

    /// Fails if versions of the snapshot may have been removed as garbage by now. A reader calls it after the source
    /// has answered.
    fn check(&self) -> Result<(), Error>;
}

/// The order and the progress of a scan, from which a [`Source`] chooses the rows and the size of the next page.
#[derive(Clone, Copy, Debug, Default)]
pub struct Had {
    /// The number of rows in the pages that the scan has read so far.
    pub rows: usize,
    /// The bytes of the rows and values in the pages that the scan has read so far.
    pub bytes: usize,
    /// The number of rows that the scan's caller expects to take in all, or 0 if that is not known.
    pub expected: usize,
    /// The order of the rows in the scan's pages.
    pub order: Order,
}

impl Had {
    /// Adds a page that the scan has read.
    #[inline]
    fn count(&mut self, page: &Page) {
        for Row { row, versions } in &page.rows {
            let values = versions.newest.iter().flat_map(|version| &version.value);
            self.rows += 1;
            self.bytes += row.len() + values.map(Vec::len).sum::<usize>();
        }
    }
}

/// Runs a future to its end without an async runtime. The future must do only blocking I/O, so that it is complete
/// after one poll.
///
/// # Panics
/// If the future is pending.
#[inline]
pub fn ready<T>(future: impl Future<Output = T>) -> T {
    match pin!(future).poll(&mut Context::from_waker(Waker::noop())) {
        Poll::Ready(result) => result,
        Poll::Pending => unreachable!("blocking I/O is never pending"),
    }
}

/// Reads keys at a snapshot: it fetches versions from a source, and chooses the versions that the snapshot sees.
#[derive(Clone, Copy)]
pub struct Reader<'a, S> {
    /// The provider of the versions of rows.
    pub source: S,
    /// The snapshot, which decides which versions are visible.
    pub snapshot: &'a Snapshot,
}

impl<S: Source> Reader<'_, S> {
    /// Reads the entry of a key. `own` is the write buffer of the reading transaction, whose writes take precedence
    /// over stored versions.
    pub async fn get(&self, table: &Table, key: &[u8], own: &Buffer) -> Result<Option<Entry>, Error> {
        self.entry(table, key, &table.row(key)?, own).await
    }

    /// Reads the entries of several keys, with the same results as [`Reader::get`]. If the source can read many rows at
    /// once, this takes fewer calls to the stores.
    pub async fn get_many<K: AsRef<[u8]>>(
        &self,
        table: &Table,
        keys: &[K],
        own: &Buffer,
    ) -> Result<Vec<Option<Entry>>, Error> {
        let rows = keys.iter().map(|key| table.row(key.as_ref())).collect::<Result<Vec<_>, _>>()?;
        if rows.len() > 1 && table.has_adds()? {
            // The box keeps the future small for the reads of other tables.
            return Box::pin(self.counters(table, &rows, own)).await;
        }
        let stored: Vec<_> = rows.iter().filter(|row| !own.contains(row)).map(Vec::as_slice).collect();
        let found = if table.has_adds()? { None } else { self.source.visible(table, &stored).await };
        let mut found = found.transpose()?.unwrap_or_default().into_iter();
        self.source.check()?;
        let mut entries = Vec::with_capacity(keys.len());
        for (key, row) in keys.iter().map(K::as_ref).zip(&rows) {
            // `found` has one item for each row that is not in the write buffer, or no items if the source cannot read
            // many rows at once.
            let prefetched = if own.contains(row) { None } else { found.next() };
            let entry = match prefetched {
                Some(version) => self.entry_of(table, key, version)?,
                None => self.entry(table, key, row, own).await?,
            };
            entries.push(entry);
        }
        Ok(entries)
    }

    /// Reads the entry of a key as [`Reader::get`] does, for a caller that has already encoded the key as `row`.
    pub(crate) async fn entry(
        &self,
        table: &Table,
        key: &[u8],
        row: &[u8],
        own: &Buffer,
    ) -> Result<Option<Entry>, Error> {
        if table.has_adds()? {
            return self.counter(key, row, own).await;
        }
        if let Some(own) = own.get(row) {
            return Ok(own.map(|value| Entry { key: key.to_vec(), value: self.own_value(value), version: None }));
        }
        if let Some(found) = self.source.visible(table, &[row]).await {
            let found = found?.pop().flatten();
            self.source.check()?;
            return self.entry_of(table, key, found);
        }
        let versions = self.source.versions(row, self.snapshot.read_pointer, VERSIONS_FIRST).await?;
        self.source.check()?;
        let found = self.choose(row, versions, self.oldest_unexpired(table)).await?;
        self.entry_of(table, key, found)
    }

    /// Reads the newest visible version of a counter's row up to the pointer `at_most`.
    ///
    /// The result must come from a single call to the store, so the call is repeated with a higher limit instead of
    /// being continued. Between two calls, a cleaner may fold the counter: write a new version above the place where
    /// the second call would continue, and remove the version below. Both calls would then miss the value.
    pub(crate) async fn newest_version(&self, row: &[u8], at_most: WritePointer) -> Result<Option<Version>, Error> {
        let mut limit = VERSIONS_FIRST;
        loop {
            let versions = self.source.versions(row, at_most, limit).await?;
            self.source.check()?;
            let has_visible = versions.newest.iter().any(|version| self.snapshot.is_visible(version.pointer));
            // A store may answer the first call with only the row's newest version. A later answer is short only if
            // further versions would not fit into it.
            let is_full = limit > VERSIONS_FIRST && versions.newest.len() < limit;
            if has_visible || !versions.more || is_full {
                return self.choose(row, versions, WritePointer(0)).await;
            }
            limit = VERSIONS_MORE.max(2 * limit);
        }
    }

    /// Reads the next page of a scan of a table, and counts the page in `had`. `unread` is the rest of the scan's range.
    async fn next_page(&self, table: &Table, unread: &Range<Vec<u8>>, had: &mut Had) -> Result<Page, Error> {
        let Range { start, end } = unread;
        let at_most = self.snapshot.read_pointer;
        let page = if table.expires() {
            self.source.read_ahead_expiring(start, end, at_most, *had).await?
        } else if table.is_counters() {
            self.source.read_ahead(start, end, at_most, *had).await?
        } else {
            self.source.read_ahead_plain(start, end, at_most, *had).await?
        };
        self.source.check()?;
        had.count(&page);
        Ok(page)
    }

    /// The values whose life has started below this pointer have expired for every reader of the snapshot. The reader's own time may be later.
    pub(crate) fn oldest_unexpired(&self, table: &Table) -> WritePointer {
        if table.expires() {
            table.oldest_unexpired(expiry::expiry_time(self.snapshot, self.snapshot.settled()))
        } else {
            WritePointer(0)
        }
    }

    /// Chooses the newest version of a row that the snapshot sees. The search starts with `versions`, and fetches older
    /// versions from the source if none of them is visible. Returns `None` if no version is visible, or if the visible
    /// version's life has started below `oldest_unexpired`, so that it has expired.
    pub(crate) async fn choose(
        &self,
        row: &[u8],
        mut versions: Versions,
        oldest_unexpired: WritePointer,
    ) -> Result<Option<Version>, Error> {
        loop {
            match self.choose_among(versions, oldest_unexpired) {
                Choice::Made(version) => return Ok(version),
                Choice::NeedsOlder { at_most } => {
                    versions = self.source.versions(row, at_most, VERSIONS_MORE).await?;
                    self.source.check()?;
                }
            }
        }
    }

    /// One round of [`Reader::choose`], which looks at the given versions only.
    #[inline]
    pub(crate) fn choose_among(&self, versions: Versions, oldest_unexpired: WritePointer) -> Choice {
        let oldest = versions.newest.last().map(|version| version.pointer);
        let visible = |version: &Version| self.snapshot.is_visible(version.pointer);
        if let Some(version) = versions.newest.into_iter().find(visible) {
            let is_alive = version.pointer >= oldest_unexpired
                || envelope::start_of_life(version.pointer, version.value.as_deref()) >= oldest_unexpired;
            return Choice::Made(is_alive.then_some(version));
        }
        match oldest {
            Some(oldest) if versions.more && oldest > WritePointer(0) => {
                Choice::NeedsOlder { at_most: WritePointer(oldest.0 - 1) }
            }
            _ => Choice::Made(None),
        }
    }
}

/// The result of searching some of a row's versions for the version that a snapshot sees.
pub(crate) enum Choice {
    /// The visible version, or `None` if the row has no visible version or that version has expired.
    Made(Option<Version>),
    /// None of the versions is visible, and the search has to go on among those up to this pointer.
    NeedsOlder { at_most: WritePointer },
}

/// A scan that returns the newest visible version of each row in a range, merged with the writes of the scanning
/// transaction.
pub(crate) struct RowScan<'a, S> {
    reader: Reader<'a, S>,
    table: Table,
    /// Versions below this pointer have outlived the table's time to live.
    oldest_unexpired: WritePointer,
    /// The rows of the current page that the scan has not passed yet.
    rows: vec::IntoIter<Row>,
    /// The part of the range that no page has covered yet, or `None` if there is no further page.
    unread: Option<Range<Vec<u8>>>,
    had: Had,
    /// The scanning transaction's buffered writes within the range, as far as the scan has not passed them.
    own: BufferedWrites<'a>,
}

/// An empty write buffer, for readers that have no transaction.
pub static NO_WRITES: Buffer = Buffer::new();

impl<'a, S: Source> RowScan<'a, S> {
    pub fn new(reader: Reader<'a, S>, table: &Table, own: &'a Buffer, rows: Range<Vec<u8>>) -> Self {
        let own = own.range(&rows.start, &rows.end);
        RowScan {
            reader,
            table: table.clone(),
            oldest_unexpired: reader.oldest_unexpired(table),
            rows: Vec::new().into_iter(),
            unread: (!rows.is_empty()).then_some(rows),
            had: Had::default(),
            own,
        }
    }

    pub fn expect(&mut self, rows: usize) {
        self.had.expected = rows;
    }

    /// Sets the scan's order, before the first call of [`RowScan::advance`].
    pub fn set_order(&mut self, order: Order) {
        self.had.order = order;
    }

    /// Returns the next entry in the scan's order, or `None` at the end of the range. Deleted and expired keys are skipped.
    pub async fn advance(&mut self) -> Result<Option<Entry>, Error> {
        let order = self.had.order;
        loop {
            while self.rows.as_slice().is_empty()
                && let Some(unread) = self.unread.take()
            {
                let page = self.reader.next_page(&self.table, &unread, &mut self.had).await?;
                self.rows = page.rows.into_iter();
                self.unread = page.next.map(|next| order.rest(unread, next));
            }
            let own = order.next_of(&mut self.own.clone()).map(|(row, _)| row);
            let stored = self.rows.as_slice().first().map(|stored| &stored.row[..]);
            let own_first = match (own, stored) {
                (None, None) => return Ok(None),
                (Some(own), Some(stored)) => order.compare(own, stored).is_le(),
                (own, _) => own.is_some(),
            };
            if own_first {
                let shadowed = own == stored;
                if shadowed {
                    self.rows.next();
                }
                if let Some((row, Some(value))) = order.next_of(&mut self.own) {
                    let key = self.table.key(row)?;
                    return Ok(Some(Entry { key, value: self.reader.own_value(value), version: None }));
                }
            } else if let Some(Row { row, versions }) = self.rows.next()
                && let Some(Version { pointer: version, value: Some(mut value) }) =
                    self.reader.choose(&row, versions, self.oldest_unexpired).await?
            {
                let key = self.table.key_in_place(row)?;
                if self.reader.unwrap_if_alive(&self.table, &key, version, &mut value)? {
                    return Ok(Some(Entry { key, value, version: Some(version) }));
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_after_snapshot_expiry_fails() {
        let max = Duration::from_secs(60);
        assert!(check_age(max, max).is_ok());
        let late = check_age(max + Duration::from_millis(1), max);
        assert!(matches!(late, Err(Error::SnapshotTooOld { age_ms: 60_001, max_ms: 60_000 })), "{late:?}");
    }
}
