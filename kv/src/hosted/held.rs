//! A remote client's open transaction.
//!
//! A table without a stored kind may yet become one of counters, by this transaction or by another. So its reads also count as
//! those of counters.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use seriatim_core::{CommitNumber, Isolation, Snapshot, WritePointer};
use seriatim_wire::tables::replies::Found;
use seriatim_wire::tables::{Action, ITEMS_MAX, Keys, PAGE_BYTES, Range, Step, Write, Writes};

use super::Host;
use super::kinds::Known;
use crate::db::backend::Mode;
use crate::error::Error;
use crate::identity::Mismatch;
use crate::read::ready;
use crate::read::row::Table;
use crate::tx::attempt::Started;
use crate::tx::finish::Open;
use crate::tx::touched::Touched;
use crate::tx::{Suspended, Tx};

/// The keys of the first read for one request, and of later ones. Values that nobody has expected may be long.
const KEYS_PER_READ: [usize; 2] = [16, 64];
/// The counters that one request reads: each takes its own calls to a store.
const COUNTERS_MAX: usize = 256;
/// The memory of a transaction that shares its commit, and about that of a table in it.
const SHARED_BYTES_MAX: usize = 128 << 10;
const TABLE_BYTES: usize = 1 << 10;

/// An open transaction. Dropping it aborts it.
pub struct Held<'h> {
    host: &'h Host,
    mode: Mode<'h>,
    started: Started<'h>,
    open: Open<'h>,
    isolation: Isolation,
    state: Suspended,
    /// The tables that it has written, with the kind that it has used.
    written: BTreeMap<Box<str>, Arc<Known>>,
    /// The tables that it has used as counters.
    counted: BTreeSet<Box<str>>,
}

impl<'h> Held<'h> {
    pub(super) fn new(
        host: &'h Host,
        mode: Mode<'h>,
        (started, open): (Started<'h>, Open<'h>),
        isolation: Isolation,
    ) -> Held<'h> {
        let (state, written, counted) = Default::default();
        Held { host, mode, started, open, isolation, state, written, counted }
    }

    /// Its write pointer.
    pub fn tx(&self) -> WritePointer {
        self.open.tx()
    }

    /// The time until its deadline.
    pub fn time_left(&self) -> Duration {
        self.open.time_left()
    }

    /// About the memory of its reads and writes.
    pub fn bytes(&self) -> usize {
        self.state.bytes() + TABLE_BYTES * (self.written.len() + self.counted.len())
    }

    /// About the most that a step adds to that, beyond its own size.
    pub fn overhead_of(step: &Step<'_>) -> usize {
        let mut last = None;
        let writes = step.writes.iter().map(|write| {
            2 * Suspended::ITEM_BYTES + TABLE_BYTES * usize::from(last.replace(write.table()) != Some(write.table()))
        });
        writes.sum::<usize>()
            + match &step.action {
                Action::Get(read) | Action::Count(read) => {
                    2 * read.keys.len() * (Suspended::ITEM_BYTES + read.table.len())
                }
                _ => 0,
            }
    }

    /// Whether its drop waits for the sequencer, and should not be delayed.
    pub fn has_urgent_abort(&self) -> bool {
        !self.open.may_linger
    }

    /// Whether its commit is small, and needs no store.
    pub fn can_share_commit(&self) -> bool {
        self.mode.is_logged()
            && self.state.has_writes()
            && self.bytes() <= SHARED_BYTES_MAX
            && self.written.values().all(|known| known.is_stored)
    }

    /// Whether it can probably take these writes without asking a store for their tables' kinds.
    pub fn knows_tables(&self, writes: Writes<'_>) -> bool {
        let mut last = None;
        writes
            .iter()
            .filter_map(|write| write.table())
            .all(|name| last.replace(name) == Some(name) || self.host.kinds.get(name).is_some())
    }

    /// Whether it can probably read these keys without a store.
    pub fn has_cached(&self, Keys { table, keys }: &Keys<'_>) -> Result<bool, Error> {
        let (Mode::Logged(driver), Some(known)) = (self.mode, self.host.kinds.get(table)) else { return Ok(false) };
        if known.table.is_counters()
            || known.table.expires()
            || keys.len() > KEYS_PER_READ[1].min(SHARED_BYTES_MAX / known.longest())
        {
            return Ok(false);
        }
        let rows = keys.iter().map(|key| known.table.row(key)).collect::<Result<Vec<_>, _>>()?;
        ready(driver.view(&self.started.snapshot).has_cached(&rows.iter().map(Vec::as_slice).collect::<Vec<_>>()))
    }

    /// Buffers writes. After an error it has only some, and must not commit.
    pub fn write(&mut self, writes: Writes<'_>) -> Result<(), Error> {
        self.open.check_deadline()?;
        for write in writes.iter() {
            if let Write::Add(table, ..) | Write::Set(table, ..) = write {
                self.note_counted(table);
            }
        }
        for name in writes.iter().filter_map(|write| write.table()) {
            if name.starts_with("seriatim.") {
                return Err(Error::TableReserved { table: name.to_owned() });
            } else if !self.written.contains_key(name) {
                let mut known = self.table(name)?;
                if !known.is_stored && self.counted.contains(name) && !self.has_rows(&known.table)? {
                    known = Known::new(known.table.clone().with_adds(), false);
                }
                self.written.insert(name.into(), known);
            }
        }
        self.resume(|this, tx| {
            let table = |name: &str| &this.written[name].table;
            writes.iter().try_for_each(|write| match write {
                // Text of 8 bytes would pass for a number.
                Write::Put(name, key, value) if table(name).is_counters() => {
                    Err(Error::NotACounter { table: name.to_owned(), key: key.to_vec(), len: value.len() })
                }
                Write::Put(name, key, value) => {
                    this.written[name].note_value(value.len());
                    tx.put(table(name), key, value)
                }
                Write::Delete(name, key) => tx.delete(table(name), key),
                Write::Add(name, key, amount) => tx.add(table(name), key, amount),
                Write::Set(name, ..) if !table(name).is_counters() => Err(Error::NoAdds { table: name.to_owned() }),
                Write::Set(name, key, value) => tx.put(table(name), key, &value.to_be_bytes()),
                Write::Emit(topic, payload) => tx.emit(topic, payload),
            })
        })
    }

    /// The values of the first keys: about a page.
    pub fn get(&mut self, Keys { table, keys }: &Keys<'_>) -> Result<Found, Error> {
        self.read(table, |tx, known| {
            let (mut values, mut bytes) = (Vec::new(), 0);
            while values.len() < keys.len() && bytes < PAGE_BYTES {
                let count = (PAGE_BYTES / known.longest()).clamp(1, KEYS_PER_READ[usize::from(!values.is_empty())]);
                let some = &keys[values.len()..keys.len().min(values.len() + count)];
                // A key that is repeated would multiply a long value before its length is known.
                let some = &some[..(1..some.len()).find(|at| some[..*at].contains(&some[*at])).unwrap_or(some.len())];
                note_as_counters(tx, known, some)?;
                for value in tx.get_many(&known.table, some)? {
                    let len = value.as_ref().map_or(0, Vec::len);
                    known.note_value(len);
                    values.extend((bytes < PAGE_BYTES).then_some(value));
                    bytes += len;
                }
            }
            Ok(Found::Values(values))
        })
    }

    /// The counters of the first keys.
    pub fn count(&mut self, Keys { table, keys }: &Keys<'_>) -> Result<Found, Error> {
        let keys = &keys[..keys.len().min(COUNTERS_MAX)];
        self.note_counted(table);
        let Known { table: found, is_stored, .. } = &*self.table(table)?;
        if !found.is_counters() && (*is_stored || self.written.contains_key(*table) || self.has_rows(found)?) {
            return Err(Error::NoAdds { table: (*table).to_owned() });
        }
        self.read(table, |tx, known| {
            note_as_counters(tx, known, keys)?;
            keys.iter().map(|key| tx.counter(&known.table, key)).collect::<Result<_, _>>().map(Found::Counters)
        })
    }

    /// The first page of a range.
    pub fn scan(&mut self, range: &Range<'_>) -> Result<Found, Error> {
        let start = match range.start < range.prefix {
            true => Bound::Included(range.prefix),
            false if range.excludes_start => Bound::Excluded(range.start),
            false => Bound::Included(range.start),
        };
        let beyond = range
            .prefix
            .iter()
            .rposition(|byte| *byte < u8::MAX)
            .map(|at| [&range.prefix[..at], &[range.prefix[at] + 1]].concat());
        let bounds =
            (start, beyond.as_deref().into_iter().chain(range.end).min().map_or(Bound::Unbounded, Bound::Excluded));
        self.read(range.table, |tx, known| {
            if !known.is_stored {
                tx.note_scan(&known.table.clone().with_adds(), &bounds)?;
            }
            let (mut entries, mut bytes, limit) = (Vec::new(), 0, range.limit.min(ITEMS_MAX as u64) as usize);
            for entry in tx.scan(&known.table, bounds)?.expecting(limit) {
                let entry = entry?;
                bytes += entry.key.len() + entry.value.len();
                entries.push((entry.key, entry.value));
                if bytes >= PAGE_BYTES || entries.len() >= limit {
                    return Ok(Found::Page(entries, true));
                }
            }
            Ok(Found::Page(entries, false))
        })
    }

    pub(super) fn mode(&self) -> Mode<'h> {
        self.mode
    }

    pub(super) fn csn(&self) -> CommitNumber {
        self.started.snapshot.csn
    }

    pub(super) fn into_parts(self) -> (Open<'h>, Arc<Snapshot>, Touched) {
        let touched =
            Tx::new(self.host.db.shards(), self.mode, &self.started, self.isolation).resume(self.state).into_touched();
        (self.open, self.started.snapshot, touched)
    }

    /// Whether a table without a kind has values: those of an earlier release.
    fn has_rows(&self, table: &Table) -> Result<bool, Error> {
        let apart = Tx::new(self.host.db.shards(), self.mode, &self.started, Isolation::Snapshot);
        Ok(apart.scan(table, ..)?.next().transpose()?.is_some())
    }

    fn note_counted(&mut self, table: &str) {
        if !self.counted.contains(table) {
            self.counted.insert(table.into());
        }
    }

    fn table(&self, name: &str) -> Result<Arc<Known>, Error> {
        self.written
            .get(name)
            .cloned()
            .map_or_else(|| self.host.kinds.resolve(name, self.mode, &self.started.snapshot), Ok)
    }

    fn read(&mut self, name: &str, read: impl Fn(&Tx<'_>, &Known) -> Result<Found, Error>) -> Result<Found, Error> {
        self.resume(|this, tx| match read(tx, &*this.table(name)?) {
            // The table has just got its kind.
            Err(error) if matches!(error.mismatch(), Some(Mismatch::TableKind { .. })) => read(tx, &*this.table(name)?),
            found => found,
        })
    }

    fn resume<T>(&mut self, act: impl FnOnce(&Held<'h>, &mut Tx<'_>) -> T) -> T {
        let mut tx =
            Tx::new(self.host.db.shards(), self.mode, &self.started, self.isolation).resume(take(&mut self.state));
        let result = act(self, &mut tx);
        self.state = tx.suspend();
        result
    }
}

fn note_as_counters(tx: &Tx<'_>, known: &Known, keys: &[&[u8]]) -> Result<(), Error> {
    let Some(counters) = (!known.is_stored).then(|| known.table.clone().with_adds()) else { return Ok(()) };
    keys.iter().try_for_each(|key| tx.note_read(&counters, &counters.row(key)?))
}
