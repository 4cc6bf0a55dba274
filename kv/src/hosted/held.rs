//! A remote client's open transaction.
//!
//! A remote client names a table without saying its *table kind*: plain values, counters, or values that expire. The
//! first commit that writes to a table stores its kind. Until then, this transaction or another may still make it a
//! table of counters. A read of such a table is therefore recorded twice for conflict detection: as a read of plain
//! values, and as a read of counters.

use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::ops::Bound;
use std::sync::Arc;
use std::time::Duration;

use seriatim_core::{CommitNumber, Isolation, WritePointer};
use seriatim_wire::tables::replies::Found;
use seriatim_wire::tables::{Action, ITEMS_MAX, Keys, PAGE_BYTES, Range, Step, Write, Writes};

use super::Host;
use super::kinds::Known;
use crate::db::backend::Mode;
use crate::error::Error;
use crate::identity::Mismatch;
use crate::logged::blocking::ToCommit;
use crate::read::row::Table;
use crate::tx::attempt::Started;
use crate::tx::finish::Open;
use crate::tx::{Suspended, Tx};

/// The most keys in the first read that a request makes. It is small because the table may have longer values than this
/// server has seen, and the first read shows their length.
const KEYS_IN_FIRST_READ: usize = 16;
/// The most keys in each further read that a request makes.
const KEYS_IN_LATER_READ: usize = 64;
/// The most counters that one request reads, because each counter takes its own calls to a store. The client asks again
/// for the rest.
const COUNTERS_MAX: usize = 256;
/// The most bytes that a commit or a cached read may have if it runs in a batch with other requests. Larger work would
/// delay the whole batch.
const SHARED_BYTES_MAX: usize = 128 << 10;
/// An estimate of the memory that a transaction needs for each table that it uses.
const TABLE_BYTES: usize = 1 << 10;

/// A remote client's open transaction, which the table server holds between the client's requests. Dropping it aborts
/// the transaction.
pub struct Held<'h> {
    host: &'h Host,
    mode: Mode<'h>,
    started: Started<'h>,
    open: Open<'h>,
    isolation: Isolation,
    /// The reads and the buffered writes so far. Each request moves them into a [`Tx`] and back.
    state: Suspended,
    /// The tables that the transaction has written, each with the table kind that the first write used. Later reads and
    /// writes of the transaction use the same table kind.
    written: BTreeMap<Box<str>, Arc<Known>>,
    /// The tables in which the transaction has added to, set or read a counter. If such a table is new, the first write
    /// to it makes it a table of counters.
    counted: BTreeSet<Box<str>>,
}

impl<'h> Held<'h> {
    pub(super) fn new(
        host: &'h Host,
        mode: Mode<'h>,
        (started, open): (Started<'h>, Open<'h>),
        isolation: Isolation,
    ) -> Held<'h> {
        Held {
            host,
            mode,
            started,
            open,
            isolation,
            state: Suspended::default(),
            written: BTreeMap::new(),
            counted: BTreeSet::new(),
        }
    }

    /// The transaction's write pointer, which is its ID.
    pub fn tx(&self) -> WritePointer {
        self.open.tx()
    }

    /// The time that is left until the transaction's timeout is over.
    pub fn time_left(&self) -> Duration {
        self.open.time_left()
    }

    /// An estimate of the memory that the transaction's buffered writes take, and the reads that it remembers for
    /// conflict detection.
    pub fn bytes(&self) -> usize {
        self.state.bytes() + TABLE_BYTES * (self.written.len() + self.counted.len())
    }

    /// Estimates the most that one request can add to [`Held::bytes`], beyond the size of the request itself.
    pub fn overhead_of(step: &Step<'_>) -> usize {
        let mut bytes = 0;
        let mut previous_table = None;
        for write in step.writes.iter() {
            bytes += 2 * Suspended::ITEM_BYTES;
            // Each change of table between two writes is counted as if the transaction had not used that table yet.
            if previous_table != Some(write.table()) {
                bytes += TABLE_BYTES;
                previous_table = Some(write.table());
            }
        }
        if let Action::Get(read) | Action::Count(read) = &step.action {
            bytes += 2 * read.keys.len() * (Suspended::ITEM_BYTES + read.table.len());
        }
        bytes
    }

    /// Whether the transaction's abort should not be delayed, for example because other transactions are queued behind
    /// it for a hot key. Dropping such a transaction waits for the sequencer's answer.
    pub fn has_urgent_abort(&self) -> bool {
        !self.open.may_linger
    }

    /// Whether the commit can go to the sequencer in one round trip with other commits. It must have writes, be small,
    /// and need no call to a store, so the database must be logged and each written table must have a stored kind.
    pub fn can_share_commit(&self) -> bool {
        self.mode.is_logged()
            && self.state.has_writes()
            && self.bytes() <= SHARED_BYTES_MAX
            && self.written.values().all(|known| known.is_stored)
    }

    /// Whether the server has cached the kind (plain, counters or expiring) of every table in `writes`. [`Held::write`]
    /// then probably needs no call to a store.
    pub fn knows_tables(&self, writes: Writes<'_>) -> bool {
        let mut previous = None;
        for name in writes.iter().filter_map(|write| write.table()) {
            if previous != Some(name) && self.host.kinds.get(name).is_none() {
                return false;
            }
            previous = Some(name);
        }
        true
    }

    /// Whether the values of these keys are small and all cached, so that [`Held::get`] probably needs no call to a
    /// store. It is no promise, because the cache may drop a row before the read.
    pub fn has_cached(&self, Keys { table, keys }: &Keys<'_>) -> Result<bool, Error> {
        let Some(known) = self.host.kinds.get(table) else { return Ok(false) };
        let Mode::Logged(driver) = self.mode else { return Ok(false) };
        let keys_max = KEYS_IN_LATER_READ.min(SHARED_BYTES_MAX / known.longest());
        if known.table.is_counters() || known.table.expires() || keys.len() > keys_max {
            return Ok(false);
        }
        let rows = keys.iter().map(|key| known.table.row(key)).collect::<Result<Vec<_>, _>>()?;
        driver.has_cached(&rows, &self.started.snapshot)
    }

    /// Adds a request's writes to the transaction's buffer. After an error the buffer may have only some of the writes,
    /// so the transaction must not commit.
    pub fn write(&mut self, writes: Writes<'_>) -> Result<(), Error> {
        self.open.check_deadline()?;
        for write in writes.iter() {
            if let Write::Add(table, ..) | Write::Set(table, ..) = write {
                self.note_counted(table);
            }
        }
        for name in writes.iter().filter_map(|write| write.table()) {
            self.note_written(name)?;
        }
        self.resume(|held, tx| {
            for write in writes.iter() {
                held.buffer(tx, write)?;
            }
            Ok(())
        })
    }

    /// Fails if the table's name starts with `seriatim.`, because remote clients must not write to internal tables. At
    /// the transaction's first write to the table, it also decides which table kind (plain, counters or expiring) the
    /// transaction uses.
    fn note_written(&mut self, name: &str) -> Result<(), Error> {
        if name.starts_with("seriatim.") {
            return Err(Error::TableReserved { table: name.to_owned() });
        }
        if !self.written.contains_key(name) {
            let mut known = self.table(name)?;
            if !known.is_stored && self.counted.contains(name) && !self.has_rows(&known.table)? {
                known = Known::assumed(known.table.clone().with_adds());
            }
            self.written.insert(name.into(), known);
        }
        Ok(())
    }

    /// Adds one write to the resumed transaction `tx`. The write's table must be in `self.written`.
    fn buffer(&self, tx: &mut Tx<'_>, write: Write<'_>) -> Result<(), Error> {
        let table = |name: &str| &self.written[name].table;
        match write {
            // A remote client must use `Set` for a counter. Otherwise any value of 8 bytes, such as a short text, would
            // be taken for a number.
            Write::Put(name, key, value) if table(name).is_counters() => {
                Err(Error::NotACounter { table: name.to_owned(), key: key.to_vec(), len: value.len() })
            }
            Write::Put(name, key, value) => {
                self.written[name].note_value(value.len());
                tx.put(table(name), key, value)
            }
            Write::Delete(name, key) => tx.delete(table(name), key),
            Write::Add(name, key, amount) => tx.add(table(name), key, amount),
            Write::Set(name, ..) if !table(name).is_counters() => Err(Error::NoAdds { table: name.to_owned() }),
            Write::Set(name, key, value) => tx.put(table(name), key, &value.to_be_bytes()),
            Write::Emit(topic, payload) => tx.emit(topic, payload),
        }
    }

    /// Reads the values of the keys in their order, and stops once the values fill one reply ([`PAGE_BYTES`]). The
    /// client asks again for the remaining keys.
    pub fn get(&mut self, Keys { table, keys }: &Keys<'_>) -> Result<Found, Error> {
        self.read(table, |tx, known| {
            let mut values = Vec::new();
            let mut bytes = 0;
            while values.len() < keys.len() && bytes < PAGE_BYTES {
                let count_max = if values.is_empty() { KEYS_IN_FIRST_READ } else { KEYS_IN_LATER_READ };
                let count = (PAGE_BYTES / known.longest()).clamp(1, count_max);
                let unread = &keys[values.len()..];
                // Each call of `get_many` ends before a repeated key. Otherwise a request could have one long value
                // copied many times, before this loop has seen how long the value is.
                let next_keys = before_first_repeat(&unread[..unread.len().min(count)]);
                note_as_counters(tx, known, next_keys)?;
                for value in tx.get_many(&known.table, next_keys)? {
                    let len = value.as_ref().map_or(0, Vec::len);
                    known.note_value(len);
                    if bytes < PAGE_BYTES {
                        values.push(value);
                    }
                    bytes += len;
                }
            }
            Ok(Found::Values(values))
        })
    }

    /// Reads the counters of the keys in their order, but at most 256. The client asks again for the remaining keys.
    /// Fails if the table holds values other than counters.
    pub fn count(&mut self, Keys { table, keys }: &Keys<'_>) -> Result<Found, Error> {
        let keys = &keys[..keys.len().min(COUNTERS_MAX)];
        self.note_counted(table);
        let known = self.table(table)?;
        // A table that has no stored kind, no writes of this transaction and no rows may still become a table of
        // counters. All its counters read as 0.
        if !known.table.is_counters()
            && (known.is_stored || self.written.contains_key(*table) || self.has_rows(&known.table)?)
        {
            return Err(Error::NoAdds { table: (*table).to_owned() });
        }
        self.read(table, |tx, known| {
            note_as_counters(tx, known, keys)?;
            let counters = keys.iter().map(|key| tx.counter(&known.table, key)).collect::<Result<_, _>>()?;
            Ok(Found::Counters(counters))
        })
    }

    /// Reads the first entries of a range of keys, up to the client's limit or the size of one reply. The result says
    /// whether the range may have more entries.
    pub fn scan(&mut self, range: &Range<'_>) -> Result<Found, Error> {
        // The scan covers the keys that both have the prefix and lie between the range's start and end.
        let start = if range.start < range.prefix {
            Bound::Included(range.prefix)
        } else if range.excludes_start {
            Bound::Excluded(range.start)
        } else {
            Bound::Included(range.start)
        };
        let prefix_end = end_of_prefix(range.prefix);
        let end = match (prefix_end.as_deref(), range.end) {
            (Some(prefix_end), Some(range_end)) => Bound::Excluded(prefix_end.min(range_end)),
            (Some(end), None) | (None, Some(end)) => Bound::Excluded(end),
            (None, None) => Bound::Unbounded,
        };
        let bounds = (start, end);
        let limit = range.limit.min(ITEMS_MAX as u64) as usize;
        self.read(range.table, |tx, known| {
            if !known.is_stored {
                tx.note_scan(&known.table.clone().with_adds(), &bounds)?;
            }
            let mut entries = Vec::new();
            let mut bytes = 0;
            let mut may_have_more = false;
            for entry in tx.scan(&known.table, bounds)?.expecting(limit) {
                let entry = entry?;
                bytes += entry.key.len() + entry.value.len();
                entries.push((entry.key, entry.value));
                if bytes >= PAGE_BYTES || entries.len() >= limit {
                    may_have_more = true;
                    break;
                }
            }
            Ok(Found::Page(entries, may_have_more))
        })
    }

    pub(super) fn mode(&self) -> Mode<'h> {
        self.mode
    }

    /// The number of the last commit that the transaction's snapshot includes.
    pub(super) fn csn(&self) -> CommitNumber {
        self.started.snapshot.csn
    }

    /// Takes the transaction apart into the pieces that its commit needs.
    pub(super) fn into_commit(self) -> ToCommit<'h> {
        let touched =
            Tx::new(self.host.db.shards(), self.mode, &self.started, self.isolation).resume(self.state).into_touched();
        ToCommit { open: self.open, snapshot: self.started.snapshot, touched }
    }

    /// Whether a table has any rows at the transaction's snapshot. A table without a stored kind has rows only if an
    /// earlier release of Seriatim wrote them, and must then not become a table of counters.
    fn has_rows(&self, table: &Table) -> Result<bool, Error> {
        // A separate `Tx` keeps this scan out of the reads that the client's commit checks for conflicts.
        let separate = Tx::new(self.host.db.shards(), self.mode, &self.started, Isolation::Snapshot);
        let first_entry = separate.scan(table, ..)?.next().transpose()?;
        Ok(first_entry.is_some())
    }

    fn note_counted(&mut self, table: &str) {
        if !self.counted.contains(table) {
            self.counted.insert(table.into());
        }
    }

    /// The table of this name, with its kind (plain, counters or expiring). If this transaction has written to the
    /// table, that is the kind that the write used, and otherwise the kind that the database has stored.
    fn table(&self, name: &str) -> Result<Arc<Known>, Error> {
        match self.written.get(name) {
            Some(known) => Ok(Arc::clone(known)),
            None => self.host.kinds.resolve(name, self.mode, &self.started.snapshot),
        }
    }

    /// Calls `read` with the resumed transaction and the table of this name.
    fn read(&mut self, name: &str, read: impl Fn(&Tx<'_>, &Known) -> Result<Found, Error>) -> Result<Found, Error> {
        self.resume(|held, tx| match read(tx, &*held.table(name)?) {
            // Another transaction has stored the table's kind since the lookup, so look the table up again and repeat
            // the read.
            Err(error) if matches!(error.mismatch(), Some(Mismatch::TableKind { .. })) => read(tx, &*held.table(name)?),
            found => found,
        })
    }

    /// Builds an ordinary [`Tx`] from the saved reads and writes, calls `act` with it, and saves its reads and writes
    /// again.
    fn resume<T>(&mut self, act: impl FnOnce(&Held<'h>, &mut Tx<'_>) -> T) -> T {
        let mut tx =
            Tx::new(self.host.db.shards(), self.mode, &self.started, self.isolation).resume(take(&mut self.state));
        let result = act(self, &mut tx);
        self.state = tx.suspend();
        result
    }
}

/// If a table has no stored kind yet, records the reads of these keys as reads of counters too. The table may still
/// become a table of counters, and conflicts with adds to these keys must then be found.
fn note_as_counters(tx: &Tx<'_>, known: &Known, keys: &[&[u8]]) -> Result<(), Error> {
    if known.is_stored {
        return Ok(());
    }
    let counters = known.table.clone().with_adds();
    for key in keys {
        tx.note_read(&counters, &counters.row(key)?)?;
    }
    Ok(())
}

/// The longest start of `keys` in which no key occurs twice.
fn before_first_repeat<'a, 'k>(keys: &'a [&'k [u8]]) -> &'a [&'k [u8]] {
    let first_repeat = (1..keys.len()).find(|&index| keys[..index].contains(&keys[index]));
    &keys[..first_repeat.unwrap_or(keys.len())]
}

/// The lowest key that is above all keys with this prefix. `None` if there is no such key, because the prefix is empty
/// or has only 0xff bytes.
fn end_of_prefix(prefix: &[u8]) -> Option<Vec<u8>> {
    let last_to_raise = prefix.iter().rposition(|byte| *byte < u8::MAX)?;
    let mut end = prefix[..=last_to_raise].to_vec();
    end[last_to_raise] += 1;
    Some(end)
}
