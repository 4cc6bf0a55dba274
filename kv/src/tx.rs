//! A transaction inside its closure: reads at the snapshot, writes into a buffer.

pub(crate) mod attempt;
pub(crate) mod finish;
pub(crate) mod hot_keys;
pub(crate) mod options;
pub(crate) mod predicate;
pub(crate) mod retry;
pub(crate) mod scan;
pub(crate) mod touched;
pub(crate) mod view;

use std::cell::RefCell;
use std::collections::BTreeSet;

use rustc_hash::FxHashSet;
use seriatim_core::{ChangeId, Isolation, Snapshot, WritePointer};

use crate::counter;
use crate::counter::rows::{self, Kind};
use crate::db::backend::Mode;
use crate::error::Error;
use crate::identity::shards::Shards;
use crate::read::key_range::KeyRange;
use crate::read::row::{self, Table};
use crate::read::source::Stores;
use crate::read::{Buffer, Entry, Reader, ready, values};
use crate::store::DynStore;
use crate::tx::attempt::{Source, Started};
use crate::tx::predicate::{Predicate, mark};
use crate::tx::scan::Scan;
use crate::tx::touched::{Reads, TX_BYTES_MAX, Touched};

/// The longest value: 16 MiB.
pub const VALUE_BYTES_MAX: usize = 16 << 20;

/// The longest topic of a message: 255 bytes.
pub const TOPIC_BYTES_MAX: usize = 255;
/// What a message counts beyond its topic and payload, so that the number of empty ones is limited too.
const MESSAGE_OVERHEAD_BYTES: usize = 16;

/// The buffer entry that a write replaced: a value, a deletion, or none.
type Overwritten = Option<Option<Vec<u8>>>;

/// An open transaction, as passed to the closure of [`Db::run`](crate::Db::run).
///
/// Nothing it writes reaches the store before the closure has returned.
pub struct Tx<'a> {
    store: &'a Shards,
    mode: Mode<'a>,
    source: &'a dyn Source,
    isolation: Isolation,
    writes: Buffer,
    messages: Vec<(String, Vec<u8>)>,
    /// The size of both.
    writes_bytes: usize,
    /// The undo log since the first checkpoint, and its size.
    undo: Vec<(Vec<u8>, Overwritten)>,
    undo_bytes: usize,
    /// The checkpoints, and the lengths of `undo` and `messages` at each.
    checkpoints: Vec<(Checkpoint, usize, usize)>,
    last_checkpoint: u64,
    /// Predicates of what was written, if it is serializable.
    marks: BTreeSet<ChangeId>,
    reads: RefCell<Reads>,
    /// As [`Touched::tables`].
    tables: FxHashSet<Table>,
}

/// The reads and writes of a transaction without checkpoints, between two requests of a remote client.
#[derive(Default)]
pub(crate) struct Suspended {
    writes: Buffer,
    messages: Vec<(String, Vec<u8>)>,
    writes_bytes: usize,
    marks: BTreeSet<ChangeId>,
    reads: Reads,
    tables: FxHashSet<Table>,
}

impl Suspended {
    /// About the memory of a write or a read, besides its bytes.
    pub const ITEM_BYTES: usize = 128;

    /// About its memory.
    pub fn bytes(&self) -> usize {
        let Reads { rows, ranges, adds, counters, bytes } = &self.reads;
        let items = self.writes.len() + self.messages.len() + rows.len() + ranges.len() + adds.len() + counters.len();
        self.writes_bytes + bytes + Self::ITEM_BYTES * items + 2 * size_of::<ChangeId>() * self.marks.len()
    }

    pub fn has_writes(&self) -> bool {
        !(self.writes.is_empty() && self.messages.is_empty())
    }
}

/// A savepoint in a transaction. See [`Tx::checkpoint`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    tx: WritePointer,
    number: u64,
}

impl<'a> Tx<'a> {
    pub(crate) fn new(store: &'a Shards, mode: Mode<'a>, source: &'a dyn Source, isolation: Isolation) -> Tx<'a> {
        Tx {
            store,
            mode,
            source,
            isolation,
            writes: Buffer::new(),
            messages: Vec::new(),
            writes_bytes: 0,
            undo: Vec::new(),
            undo_bytes: 0,
            checkpoints: Vec::new(),
            last_checkpoint: 0,
            marks: BTreeSet::new(),
            reads: RefCell::default(),
            tables: FxHashSet::default(),
        }
    }

    pub(crate) fn resume(
        self,
        Suspended { writes, messages, writes_bytes, marks, reads, tables }: Suspended,
    ) -> Tx<'a> {
        Tx { writes, messages, writes_bytes, marks, reads: reads.into(), tables, ..self }
    }

    pub(crate) fn suspend(self) -> Suspended {
        let Tx { writes, messages, writes_bytes, marks, reads, tables, .. } = self;
        Suspended { writes, messages, writes_bytes, marks, reads: reads.into_inner(), tables }
    }

    /// The transaction's ID, and the version of its writes.
    pub fn write_pointer(&self) -> WritePointer {
        self.source.started().holder.tx
    }

    /// The snapshot that this transaction reads.
    pub fn snapshot(&self) -> &Snapshot {
        &self.source.started().snapshot
    }

    /// The value of a key: this transaction's own, else the snapshot's.
    ///
    /// # Errors
    /// If the key is too long or the store fails.
    pub fn get(&self, table: &Table, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        Ok(self.entry(table, key)?.map(|entry| entry.value))
    }

    /// The value of a key, with its version.
    ///
    /// # Errors
    /// As for [`Tx::get`].
    pub fn entry(&self, table: &Table, key: &[u8]) -> Result<Option<Entry>, Error> {
        let row = table.row(key)?;
        self.note_read(table, &row)?;
        ready(self.reader(self.source.started_for(&row), table)?.entry(table, key, &row, &self.writes))
    }

    /// The values of several keys, in their order. A logged database reads them with one round trip to each store.
    ///
    /// ```
    /// # fn main() -> Result<(), seriatim_kv::Error> {
    /// let db = seriatim_kv::Db::in_memory()?;
    /// let purses = db.table("purses");
    /// db.run(|tx| tx.put(&purses, b"bob", b"7"))?;
    /// assert_eq!(db.run(|tx| tx.get_many(&purses, &["alice", "bob"]))?, [None, Some(b"7".to_vec())]);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As for [`Tx::get`].
    pub fn get_many<K: AsRef<[u8]>>(&self, table: &Table, keys: &[K]) -> Result<Vec<Option<Vec<u8>>>, Error> {
        let mut started = None;
        for key in keys {
            let row = table.row(key.as_ref())?;
            self.note_read(table, &row)?;
            started.get_or_insert_with(|| self.source.started_for(&row));
        }
        let Some(started) = started else { return Ok(Vec::new()) };
        ready(self.reader(started, table)?.get_many(table, keys, &self.writes)).map(values)
    }

    #[inline]
    pub(crate) fn note_read(&self, table: &Table, row: &[u8]) -> Result<(), Error> {
        if self.writes.contains_key(row) {
            return Ok(());
        }
        let (mut reads, is_serializable) = (self.reads.borrow_mut(), self.isolation == Isolation::Serializable);
        if is_serializable {
            reads.note_row(row)?;
        }
        match table.has_adds()? {
            true if is_serializable => reads.check_adds(row),
            true => reads.note_counters(row.to_vec()..row::after(row)),
            false => Ok(()),
        }
    }

    /// The value of a counter, with this transaction's own adds; 0 if the key is absent.
    ///
    /// # Errors
    /// As for [`Tx::get`], and if the value is not a number.
    pub fn counter(&self, table: &Table, key: &[u8]) -> Result<i64, Error> {
        counter::number(&table.row(key)?, self.entry(table, key)?)
    }

    /// The entries of a range of keys, ascending, this transaction's own writes among them. Take `..` for the table.
    ///
    /// In a [serializable](Isolation::Serializable) transaction the whole range counts as read, even if the iterator is
    /// dropped early.
    ///
    /// # Errors
    /// If a bound is too long. A failure of the store comes from the iterator.
    pub fn scan(&self, table: &Table, range: impl KeyRange) -> Result<Scan<'_>, Error> {
        let rows = self.note_scan(table, &range)?;
        Scan::new(self.reader(self.source.started(), table)?, table, &self.writes, rows)
    }

    /// Returns the rows of the range.
    pub(crate) fn note_scan(&self, table: &Table, range: &impl KeyRange) -> Result<(Vec<u8>, Vec<u8>), Error> {
        let rows = table.rows(range)?;
        if self.isolation == Isolation::Serializable && rows.0 < rows.1 {
            self.reads.borrow_mut().note_range(Predicate::covering(table, range))?;
        }
        if table.has_adds()? && rows.0 < rows.1 {
            self.reads.borrow_mut().note_counters(rows.0.clone()..rows.1.clone())?;
        }
        Ok(rows)
    }

    /// Writes a value.
    ///
    /// # Errors
    /// If the key, the value or the transaction exceeds its size limit, or the table has adds and the value does not have 8
    /// bytes. The write then has no effect.
    pub fn put(&mut self, table: &Table, key: &[u8], value: &[u8]) -> Result<(), Error> {
        if value.len() > VALUE_BYTES_MAX {
            return Err(Error::ValueTooLong { len: value.len(), max: VALUE_BYTES_MAX });
        }
        if table.has_adds()? && value.len() != size_of::<i64>() {
            return Err(Error::NotACounter { table: table.name().to_owned(), key: key.to_vec(), len: value.len() });
        }
        self.write(table, key, Some(value.to_vec()))
    }

    /// Adds to a counter in a table [with adds](Table::with_adds). An absent counter starts at 0, and sums wrap around.
    ///
    /// Adds do not conflict with each other, but with every put and delete of the key. If the transaction also reads the
    /// counter, before or afterwards, it conflicts with other adds as well, so a limit that it has checked holds.
    ///
    /// ```
    /// # fn main() -> Result<(), seriatim_kv::Error> {
    /// let db = seriatim_kv::Db::in_memory()?;
    /// let views = db.table("views").with_adds();
    /// db.run(|tx| tx.add(&views, b"home", 3))?;
    /// assert_eq!(db.snapshot()?.counter(&views, b"home")?, 3);
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// If the table has no adds, or the key or the transaction exceeds its size limit. The add then has no effect.
    pub fn add(&mut self, table: &Table, key: &[u8], amount: i64) -> Result<(), Error> {
        if !table.has_adds()? {
            return Err(Error::NoAdds { table: table.name().to_owned() });
        }
        let mut row = table.row(key)?;
        // After the transaction's own put or delete, the add goes into that.
        if !self.writes.contains_key(&row) {
            row = rows::of(&row, self.write_pointer(), Kind::Add);
        }
        let before = counter::decode(&row, self.writes.get(&row).and_then(Option::as_deref))?.unwrap_or(0);
        self.buffer(table, key, row, Some(before.wrapping_add(amount).to_be_bytes().to_vec()))
    }

    /// Deletes a key, whether it is there or not.
    ///
    /// # Errors
    /// If the key or the transaction exceeds its size limit. The deletion then has no effect.
    pub fn delete(&mut self, table: &Table, key: &[u8]) -> Result<(), Error> {
        self.write(table, key, table.has_adds()?.then(Vec::new))
    }

    /// Replaces the value with the result of `update`, or deletes the key for `None`. Returns the previous value.
    ///
    /// # Errors
    /// As for [`Tx::get`] and [`Tx::put`].
    pub fn fetch_update(
        &mut self,
        table: &Table,
        key: &[u8],
        update: impl FnOnce(Option<&[u8]>) -> Option<Vec<u8>>,
    ) -> Result<Option<Vec<u8>>, Error> {
        let before = self.get(table, key)?;
        match update(before.as_deref()) {
            Some(value) => self.put(table, key, &value)?,
            None => self.delete(table, key)?,
        }
        Ok(before)
    }

    /// Adds a message to the transaction's entry in the [feed](crate::Db::follow). It goes to no store, and consumers get it if and
    /// only if the transaction commits, even one that writes nothing else.
    ///
    /// # Errors
    /// [`Error::NotLogged`] in a direct database, or if the topic, the payload or the transaction exceeds its size limit. The payload
    /// has the limit of a value. The call then has no effect.
    pub fn emit(&mut self, topic: &str, payload: &[u8]) -> Result<(), Error> {
        if !self.mode.is_logged() {
            return Err(Error::NotLogged { action: "emit a message" });
        } else if topic.len() > TOPIC_BYTES_MAX {
            return Err(Error::TopicTooLong { len: topic.len(), max: TOPIC_BYTES_MAX });
        } else if payload.len() > VALUE_BYTES_MAX {
            return Err(Error::ValueTooLong { len: payload.len(), max: VALUE_BYTES_MAX });
        }
        let writes_bytes = self.writes_bytes + message_bytes(topic, payload);
        check_size(writes_bytes + self.undo_bytes)?;
        self.writes_bytes = writes_bytes;
        self.messages.push((topic.to_owned(), payload.to_vec()));
        Ok(())
    }

    /// Sets a savepoint, to which the transaction can roll back any number of times. From now on, overwritten entries
    /// count towards the size limit.
    pub fn checkpoint(&mut self) -> Checkpoint {
        self.last_checkpoint += 1;
        let checkpoint = Checkpoint { tx: self.write_pointer(), number: self.last_checkpoint };
        self.checkpoints.push((checkpoint, self.undo.len(), self.messages.len()));
        checkpoint
    }

    /// Undoes the writes and messages after `checkpoint`, and discards later checkpoints. The read set is not changed.
    ///
    /// # Errors
    /// [`Error::NoCheckpoint`] if the checkpoint was discarded. Nothing is undone.
    pub fn roll_back_to(&mut self, checkpoint: Checkpoint) -> Result<(), Error> {
        let at = self.checkpoints.iter().position(|(known, ..)| *known == checkpoint).ok_or(Error::NoCheckpoint)?;
        self.checkpoints.truncate(at + 1);
        let (_, undo_len, messages_len) = self.checkpoints[at];
        for (topic, payload) in self.messages.drain(messages_len..) {
            self.writes_bytes -= message_bytes(&topic, &payload);
        }
        for (row, before) in self.undo.drain(undo_len..).rev() {
            self.undo_bytes -= entry_bytes(&row, before.as_ref()).max(row.len());
            self.writes_bytes -= entry_bytes(&row, self.writes.get(&row));
            match before {
                Some(before) => {
                    self.writes_bytes += entry_bytes(&row, Some(&before));
                    self.writes.insert(row, before);
                }
                None => drop(self.writes.remove(&row)),
            }
        }
        Ok(())
    }

    fn write(&mut self, table: &Table, key: &[u8], value: Option<Vec<u8>>) -> Result<(), Error> {
        let row = table.row(key)?;
        if table.has_adds()? {
            self.reads.get_mut().check_adds(&row)?;
        }
        self.buffer(table, key, row, value)
    }

    fn buffer(&mut self, table: &Table, key: &[u8], row: Vec<u8>, value: Option<Vec<u8>>) -> Result<(), Error> {
        table.check_row(key, &row, self.store.row_bytes_max())?;
        let replaced = entry_bytes(&row, self.writes.get(&row));
        let writes_bytes = self.writes_bytes - replaced + entry_bytes(&row, Some(&value));
        let undo_bytes = if self.checkpoints.is_empty() { 0 } else { self.undo_bytes + replaced.max(row.len()) };
        check_size(writes_bytes + undo_bytes)?;
        if self.isolation == Isolation::Serializable {
            mark(table, key, &mut self.marks)?;
        }
        if self.mode.needs_table(table) && !self.tables.contains(table) {
            self.tables.insert(table.clone());
        }
        (self.writes_bytes, self.undo_bytes) = (writes_bytes, undo_bytes);
        if self.checkpoints.is_empty() {
            self.writes.insert(row, value);
        } else {
            let before = self.writes.insert(row.clone(), value);
            self.undo.push((row, before));
        }
        Ok(())
    }

    /// What to commit.
    pub(crate) fn into_touched(self) -> Touched {
        let mut reads = self.reads.into_inner();
        if !reads.counters.is_empty() {
            let added = self.writes.keys().filter_map(|row| rows::key_row(row)).collect::<BTreeSet<_>>();
            let read = reads.counters.iter().flat_map(|(start, end)| added.range(start.clone()..end.clone()));
            reads.adds.extend(read.cloned());
        }
        let tables = self.tables.into_iter().collect();
        Touched { writes: self.writes, marks: self.marks, reads, tables, messages: self.messages }
    }

    fn reader(&self, started: &'a Started<'a>, table: &Table) -> Result<Reader<'a, Stores<'a>>, Error> {
        let snapshot = &*started.snapshot;
        Ok(Reader { source: self.mode.source(table, snapshot, started.lifetime())?, snapshot })
    }
}

fn check_size(bytes: usize) -> Result<(), Error> {
    if bytes <= TX_BYTES_MAX { Ok(()) } else { Err(Error::TransactionTooLarge { bytes, max: TX_BYTES_MAX }) }
}

fn message_bytes(topic: &str, payload: &[u8]) -> usize {
    MESSAGE_OVERHEAD_BYTES + topic.len() + payload.len()
}

/// The size of a buffer entry; 0 for `None`.
fn entry_bytes(row: &[u8], write: Option<&Option<Vec<u8>>>) -> usize {
    write.map_or(0, |value| row.len() + value.as_ref().map_or(0, Vec::len))
}
