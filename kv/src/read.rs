//! Reading through a snapshot: the newest version of a row that the snapshot holds.

use std::collections::{BTreeMap, btree_map};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::vec;

use seriatim_core::{Snapshot, Status, WritePointer};

use crate::coordinator::Coordinator;
use crate::error::Error;
use crate::row::{self, Table};
use crate::store::{DynStore, PageLimits, Row, VERSIONS_FIRST, Version, Versions};

/// Versions asked for when the first ones are all excluded.
const VERSIONS_MORE: usize = 64;

/// Writes of a transaction that are not in the store yet, by row; `None` deletes.
pub(crate) type Buffer = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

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
    /// Call it after the store has answered: a read that finished in time missed no version.
    fn check(&self) -> Result<(), Error> {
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

/// A store seen through a snapshot.
#[derive(Clone, Copy)]
pub(crate) struct Reader<'a> {
    pub store: &'a dyn DynStore,
    pub snapshot: &'a Snapshot,
    pub lifetime: Lifetime<'a>,
}

impl Reader<'_> {
    /// The entry of a key: a transaction's own, else the snapshot's.
    pub fn entry(&self, table: &Table, key: &[u8], row: &[u8], own: &Buffer) -> Result<Option<Entry>, Error> {
        if table.has_adds()? {
            return self.counter(key, row, own);
        }
        let entry = |value, version| Entry { key: key.to_vec(), value, version };
        if let Some(own) = own.get(row) {
            return Ok(own.clone().map(|value| entry(value, None)));
        }
        let versions = self.store.versions_page(row, self.snapshot.read_pointer, VERSIONS_FIRST)?;
        self.lifetime.check()?;
        let found = self.choose(row, versions, self.oldest_unexpired(table))?;
        Ok(found.and_then(|Version { pointer, value }| Some(entry(value?, Some(pointer)))))
    }

    /// The newest visible version of a counter up to a pointer. It comes from one call to the store, since a fold may put a version
    /// above the place where a second call would go on, and remove the one below.
    pub fn newest_version(&self, row: &[u8], at_most: WritePointer) -> Result<Option<Version>, Error> {
        let mut limit = VERSIONS_FIRST;
        loop {
            let versions = self.store.versions(row, at_most, limit)?;
            self.lifetime.check()?;
            let has_visible = versions.newest.iter().any(|version| self.snapshot.is_visible(version.pointer));
            if has_visible || !versions.more || versions.newest.len() < limit {
                return self.choose(row, versions, WritePointer(0));
            }
            limit = VERSIONS_MORE.max(2 * limit);
        }
    }

    fn oldest_unexpired(&self, table: &Table) -> WritePointer {
        table.oldest_unexpired(self.snapshot.settled())
    }

    /// The newest visible version in `versions`, reading older versions from the store if needed. `None` if it has
    /// expired.
    pub fn choose(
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
                    versions = self.store.versions_page(row, WritePointer(oldest.0 - 1), VERSIONS_MORE)?;
                    self.lifetime.check()?;
                }
                _ => return Ok(None),
            }
        }
    }
}

/// The newest visible versions of a range of rows.
pub(crate) struct RowScan<'a> {
    reader: Reader<'a>,
    oldest_unexpired: WritePointer,
    rows: vec::IntoIter<Row>,
    next: Option<Vec<u8>>,
    end: Vec<u8>,
    /// The transaction's own writes within the range.
    own: std::iter::Peekable<btree_map::Range<'a, Vec<u8>, Option<Vec<u8>>>>,
    ahead: Option<Row>,
}

pub(crate) static NO_WRITES: Buffer = BTreeMap::new();

impl<'a> RowScan<'a> {
    pub fn new(reader: Reader<'a>, table: &Table, own: &'a Buffer, (start, end): (Vec<u8>, Vec<u8>)) -> RowScan<'a> {
        // An empty range of a BTreeMap must not run backwards.
        let own = if start < end { own.range(start.clone()..end.clone()) } else { NO_WRITES.range(Vec::new()..) };
        let next = (start < end).then_some(start);
        let (oldest_unexpired, rows) = (reader.oldest_unexpired(table), Vec::new().into_iter());
        RowScan { reader, oldest_unexpired, rows, next, end, own: own.peekable(), ahead: None }
    }

    /// The next row of the store, without consuming it.
    fn peek_row(&mut self) -> Result<Option<&Row>, Error> {
        while self.ahead.is_none() {
            self.ahead = self.rows.next();
            if self.ahead.is_none() {
                let Some(start) = self.next.take() else { break };
                let at_most = self.reader.snapshot.read_pointer;
                let page = self.reader.store.scan(&start, &self.end, at_most, PageLimits::default())?;
                self.reader.lifetime.check()?;
                self.rows = page.rows.into_iter();
                self.next = page.next;
            }
        }
        Ok(self.ahead.as_ref())
    }

    pub fn advance(&mut self) -> Result<Option<Entry>, Error> {
        loop {
            let own = self.own.peek().map(|(row, _)| *row);
            let stored = self.peek_row()?.map(|stored| &stored.row);
            let own_first = match (own, stored) {
                (None, None) => return Ok(None),
                (Some(own), Some(stored)) => own <= stored,
                (own, _) => own.is_some(),
            };
            if own_first {
                let shadowed = own == stored;
                if shadowed {
                    self.ahead = None;
                }
                if let Some((row, Some(value))) = self.own.next() {
                    let (_, key) = row::split(row)?;
                    return Ok(Some(Entry { key, value: value.clone(), version: None }));
                }
            } else if let Some(Row { row, versions }) = self.ahead.take()
                && let Some(Version { pointer: version, value: Some(value) }) =
                    self.reader.choose(&row, versions, self.oldest_unexpired)?
            {
                let (_, key) = row::split(&row)?;
                return Ok(Some(Entry { key, value, version: Some(version) }));
            }
        }
    }
}

impl Iterator for RowScan<'_> {
    type Item = Result<Entry, Error>;

    fn next(&mut self) -> Option<Result<Entry, Error>> {
        self.advance().transpose()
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
