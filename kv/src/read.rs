//! Reading through a snapshot: the newest version of a row that the snapshot holds.
//!
//! Reads are `async` so that one path serves blocking callers, the simulator and servers.

pub(crate) mod key_range;
pub(crate) mod range;
pub(crate) mod row;
pub(crate) mod source;

use std::collections::{BTreeMap, btree_map};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};
use std::vec;

use seriatim_core::{Snapshot, Status, WritePointer};

use crate::error::Error;
use crate::read::row::Table;
use crate::sequencer::Coordinator;
use crate::store::{Page, PageLimits, Row, VERSIONS_FIRST, Version, Versions};

/// Versions asked for when the first ones are all excluded.
const VERSIONS_MORE: usize = 64;

/// Writes of a transaction that are not in the store yet, by row; `None` deletes.
pub type Buffer = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// A key and its visible value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// The key.
    pub key: Vec<u8>,
    /// Its value.
    pub value: Vec<u8>,
    /// The transaction that wrote it; `None` if it is the reading transaction's own, not yet committed.
    pub version: Option<WritePointer>,
}

impl Entry {
    /// `None` for a tombstone.
    pub(crate) fn of(key: &[u8], Version { pointer, value }: Version) -> Option<Entry> {
        value.map(|value| Entry { key: key.to_vec(), value, version: Some(pointer) })
    }
}

/// The values of entries.
pub(crate) fn values(entries: Vec<Option<Entry>>) -> Vec<Option<Vec<u8>>> {
    entries.into_iter().map(|entry| entry.map(|entry| entry.value)).collect()
}

/// The lifetime of a snapshot. After it, the snapshot's versions may have been collected.
#[derive(Clone, Copy)]
pub(crate) struct Lifetime<'a> {
    /// A time before the snapshot was requested, so that its age is never underestimated.
    pub taken: Instant,
    pub age_max: Duration,
    /// The transaction that keeps the versions beyond `age_max`, for as long as it is open.
    pub holder: Option<&'a Holder<'a>>,
}

/// A transaction, as the holder of its snapshot.
pub(crate) struct Holder<'a> {
    pub coordinator: &'a dyn Coordinator,
    pub tx: WritePointer,
    pub timeout: Duration,
    /// Whether a read has ended after the snapshot age, and the transaction was not known to be open afterwards. Relaxed: the
    /// closure's end orders it.
    pub has_doubtful_read: AtomicBool,
}

impl Lifetime<'_> {
    /// For a reader that keeps its versions by other means.
    pub fn unlimited() -> Lifetime<'static> {
        Lifetime { taken: Instant::now(), age_max: Duration::MAX, holder: None }
    }

    /// Call it after the store has answered: a read that finished in time missed no version.
    pub fn check(&self) -> Result<(), Error> {
        let age = self.taken.elapsed();
        check_age(age, self.age_max).or_else(|too_old| match self.holder {
            Some(holder) => holder.check(age, too_old),
            None => Err(too_old),
        })
    }
}

impl Holder<'_> {
    /// Anybody can end a transaction at any time, so only the sequencer knows whether it is still open.
    #[cold]
    fn check(&self, age: Duration, too_old: Error) -> Result<(), Error> {
        let checked = match self.coordinator.registry_access() {
            _ if age > self.timeout => Err(too_old),
            Some(registry) => match registry.0.status(self.tx) {
                Ok(Status::Open) => return Ok(()),
                Ok(_) => Err(too_old),
                Err(transport) => Err(Error::Transport(transport)),
            },
            // The end of the transaction shows it.
            None => Ok(()),
        };
        self.has_doubtful_read.store(true, Ordering::Relaxed);
        checked
    }
}

fn check_age(age: Duration, max: Duration) -> Result<(), Error> {
    if age <= max {
        return Ok(());
    }
    let [age_ms, max_ms] = [age, max].map(|d| d.as_millis() as u64);
    Err(Error::SnapshotTooOld { age_ms, max_ms })
}

/// The versions that a [`Reader`] chooses from: the stores of a direct database, or the merged view of a logged one.
#[expect(async_fn_in_trait, reason = "each driver knows its source, and whether its futures are `Send`")]
pub trait Source: Copy {
    /// The newest visible and unexpired version of each of these rows, of a table without adds. `None`, the default, if the source
    /// has no better way than a call for each row.
    async fn visible(&self, _table: &Table, _rows: &[&[u8]]) -> Option<Result<Vec<Option<Version>>, Error>> {
        None
    }

    /// As [`Store::versions`](crate::Store::versions).
    async fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, Error>;

    /// As [`Store::versions_page`](crate::Store::versions_page).
    async fn versions_page(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, Error>;

    /// As [`Store::scan`](crate::Store::scan).
    async fn scan(&self, start: &[u8], end: &[u8], at_most: WritePointer, limits: PageLimits) -> Result<Page, Error>;

    /// The next page for a caller that may stop at any row, and has had so much of the range. Default: a whole page.
    async fn read_ahead(&self, start: &[u8], end: &[u8], at_most: WritePointer, _had: Had) -> Result<Page, Error> {
        self.scan(start, end, at_most, PageLimits::default()).await
    }

    /// Offers a counter's running total, which later scans may return as a row.
    async fn keep_total(&self, row: &[u8], pointer: WritePointer, value: &[u8]);

    /// Fails if versions of the snapshot may have been collected by now.
    fn check(&self) -> Result<(), Error>;
}

/// The size of the earlier pages of a scan.
#[derive(Clone, Copy, Debug, Default)]
pub struct Had {
    /// Their rows.
    pub rows: usize,
    /// The bytes of those rows and their values.
    pub bytes: usize,
    /// The rows that its caller expects to take in all, or 0.
    pub expected: usize,
}

/// The result of a future whose I/O blocks.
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

/// A source seen through a snapshot.
#[derive(Clone, Copy)]
pub struct Reader<'a, S> {
    /// The versions.
    pub source: S,
    /// The snapshot.
    pub snapshot: &'a Snapshot,
}

impl<S: Source> Reader<'_, S> {
    /// The entry of a key, with a transaction's own writes.
    pub async fn get(&self, table: &Table, key: &[u8], own: &Buffer) -> Result<Option<Entry>, Error> {
        self.entry(table, key, &table.row(key)?, own).await
    }

    /// As [`Reader::get`] for each key, with few calls to the stores.
    pub async fn get_many<K: AsRef<[u8]>>(
        &self,
        table: &Table,
        keys: &[K],
        own: &Buffer,
    ) -> Result<Vec<Option<Entry>>, Error> {
        let rows = keys.iter().map(|key| table.row(key.as_ref())).collect::<Result<Vec<_>, _>>()?;
        let stored: Vec<_> = rows.iter().filter(|row| !own.contains_key(*row)).map(Vec::as_slice).collect();
        let found = if table.has_adds()? { None } else { self.source.visible(table, &stored).await };
        let mut found = found.transpose()?.unwrap_or_default().into_iter();
        self.source.check()?;
        let mut entries = Vec::with_capacity(keys.len());
        for (key, row) in keys.iter().map(K::as_ref).zip(&rows) {
            entries.push(match (!own.contains_key(row)).then(|| found.next()).flatten() {
                Some(version) => version.and_then(|version| Entry::of(key, version)),
                None => self.entry(table, key, row, own).await?,
            });
        }
        Ok(entries)
    }

    /// As [`Reader::get`], for a caller that has the key's row.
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
            return Ok(own.clone().map(|value| Entry { key: key.to_vec(), value, version: None }));
        }
        if let Some(found) = self.source.visible(table, &[row]).await {
            let found = found?.pop().flatten();
            return self.source.check().map(|()| found.and_then(|version| Entry::of(key, version)));
        }
        let versions = self.source.versions_page(row, self.snapshot.read_pointer, VERSIONS_FIRST).await?;
        self.source.check()?;
        let found = self.choose(row, versions, self.oldest_unexpired(table)).await?;
        Ok(found.and_then(|version| Entry::of(key, version)))
    }

    /// The newest visible version of a counter up to a pointer. It comes from one call to the store, since a fold may put a version
    /// above the place where a second call would go on, and remove the one below.
    pub(crate) async fn newest_version(&self, row: &[u8], at_most: WritePointer) -> Result<Option<Version>, Error> {
        let mut limit = VERSIONS_FIRST;
        loop {
            let versions = self.source.versions(row, at_most, limit).await?;
            self.source.check()?;
            let has_visible = versions.newest.iter().any(|version| self.snapshot.is_visible(version.pointer));
            if has_visible || !versions.more || versions.newest.len() < limit {
                return self.choose(row, versions, WritePointer(0)).await;
            }
            limit = VERSIONS_MORE.max(2 * limit);
        }
    }

    pub(crate) fn oldest_unexpired(&self, table: &Table) -> WritePointer {
        table.oldest_unexpired(self.snapshot.settled())
    }

    /// The newest visible version in `versions`, reading older versions from the store if needed. `None` if it has
    /// expired.
    pub(crate) async fn choose(
        &self,
        row: &[u8],
        mut versions: Versions,
        oldest_unexpired: WritePointer,
    ) -> Result<Option<Version>, Error> {
        loop {
            let oldest = versions.newest.last().map(|version| version.pointer);
            let visible = |version: &Version| self.snapshot.is_visible(version.pointer);
            if let Some(version) = versions.newest.into_iter().find(visible) {
                return Ok((version.pointer >= oldest_unexpired).then_some(version));
            }
            match oldest {
                Some(oldest) if versions.more && oldest > oldest_unexpired => {
                    versions = self.source.versions_page(row, WritePointer(oldest.0 - 1), VERSIONS_MORE).await?;
                    self.source.check()?;
                }
                _ => return Ok(None),
            }
        }
    }
}

/// The newest visible versions of a range of rows.
pub(crate) struct RowScan<'a, S> {
    reader: Reader<'a, S>,
    table: Table,
    oldest_unexpired: WritePointer,
    rows: vec::IntoIter<Row>,
    next: Option<Vec<u8>>,
    end: Vec<u8>,
    had: Had,
    /// The transaction's own writes within the range.
    own: std::iter::Peekable<btree_map::Range<'a, Vec<u8>, Option<Vec<u8>>>>,
}

/// The writes of a reader without a transaction.
pub static NO_WRITES: Buffer = BTreeMap::new();

impl<'a, S: Source> RowScan<'a, S> {
    pub fn new(reader: Reader<'a, S>, table: &Table, own: &'a Buffer, (start, end): (Vec<u8>, Vec<u8>)) -> Self {
        // An empty range of a BTreeMap must not run backwards.
        let own = if start < end { own.range(start.clone()..end.clone()) } else { NO_WRITES.range(Vec::new()..) };
        let next = (start < end).then_some(start);
        let (oldest_unexpired, rows) = (reader.oldest_unexpired(table), Vec::new().into_iter());
        RowScan {
            reader,
            table: table.clone(),
            oldest_unexpired,
            rows,
            next,
            end,
            had: Had::default(),
            own: own.peekable(),
        }
    }

    pub fn expect(&mut self, rows: usize) {
        self.had.expected = rows;
    }

    pub async fn advance(&mut self) -> Result<Option<Entry>, Error> {
        loop {
            while self.rows.as_slice().is_empty()
                && let Some(start) = self.next.take()
            {
                let at_most = self.reader.snapshot.read_pointer;
                let page = self.reader.source.read_ahead(&start, &self.end, at_most, self.had).await?;
                self.reader.source.check()?;
                for Row { row, versions } in &page.rows {
                    let values = versions.newest.iter().flat_map(|version| &version.value);
                    self.had.rows += 1;
                    self.had.bytes += row.len() + values.map(Vec::len).sum::<usize>();
                }
                (self.rows, self.next) = (page.rows.into_iter(), page.next);
            }
            let own = self.own.peek().map(|(row, _)| *row);
            let stored = self.rows.as_slice().first().map(|stored| &stored.row);
            let own_first = match (own, stored) {
                (None, None) => return Ok(None),
                (Some(own), Some(stored)) => own <= stored,
                (own, _) => own.is_some(),
            };
            if own_first {
                let shadowed = own == stored;
                if shadowed {
                    self.rows.next();
                }
                if let Some((row, Some(value))) = self.own.next() {
                    let key = self.table.key(row)?;
                    return Ok(Some(Entry { key, value: value.clone(), version: None }));
                }
            } else if let Some(Row { row, versions }) = self.rows.next()
                && let Some(Version { pointer: version, value: Some(value) }) =
                    self.reader.choose(&row, versions, self.oldest_unexpired).await?
            {
                let key = self.table.key(&row)?;
                return Ok(Some(Entry { key, value, version: Some(version) }));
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
