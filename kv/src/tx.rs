//! Transactions as a program sees them, from the begin to the outcome of the commit.
//!
//! A transaction must read one consistent snapshot, see its own writes, and show nothing to others before it commits.
//! So a [`Tx`] reads at its snapshot and keeps its writes in a buffer in memory. It also notes what the sequencer must
//! check for conflicts. The sequencer sees keys only as hashes, called *change IDs*.
//!
//! [`Db::run`](crate::Db::run) takes each attempt through these steps:
//!
//! 1. `attempt.rs` begins a transaction at the sequencer, which returns a write pointer and a snapshot.
//! 2. The program's closure calls the methods of [`Tx`], in this file.
//! 3. [`Tx::into_touched`] hands over the buffer and the read set. `decide.rs` checks the conditions, if there are any,
//!    and `driver/commit.rs` sends the commit.
//! 4. `driver/finish.rs` turns the sequencer's answer into a result, and ends a transaction that did not commit.
//!
//! Change this folder for the methods and size limits of a transaction or a view, for savepoints, isolation levels and
//! what counts as a conflict, and for the handling of hot keys and of commits in doubt. The retry loop is in `db.rs`,
//! the choice of the visible version is in `rows/`, and `hosted/` has the table server, which keeps a [`Tx`] for each
//! transaction of a remote client.
//!
//! | file | job |
//! |---|---|
//! | `ahead.rs` | reads that are made ahead of their turn, and note nothing until they are used |
//! | `attempt.rs` | begins one attempt, and moves it into the queue of a hot key |
//! | `conditions.rs` | the calls that make a commit depend on what a key holds |
//! | `contest.rs` | chooses the queue and the reservation of a run's next attempt |
//! | `decide.rs`, `decide/` | checks conditions against the newest state, for one commit or for a batch that shares a sync |
//! | `deletes.rs` | a transaction's deletes in a table without a stored kind |
//! | `expiring.rs` | the put of a value that has a time to live, and the start of that time |
//! | `manage.rs` | creates, empties and drops a table; changes its owner; finds the generation of a table's rows |
//! | `numbers.rs` | the add that returns its total, and the put under a key that grows with the order of commits |
//! | `options.rs` | the options of a transaction |
//! | `ranges.rs` | reverse scans, counts and deletions of ranges of keys |
//! | `scan.rs` | the iterator that a scan returns |
//! | `view.rs` | reads at a snapshot, with no commit |

mod ahead;
pub(crate) mod attempt;
mod conditions;
pub(crate) mod contest;
pub(crate) mod decide;
mod deletes;
mod expiring;
pub(crate) mod manage;
mod numbers;
pub(crate) mod options;
mod ranges;
pub(crate) mod scan;
pub(crate) mod view;

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::Arc;

use seriatim_core::{ChangeId, Isolation, Snapshot, WritePointer};

use crate::commit::conditions::Conditions;
use crate::commit::expiry_marks::ExpiryMarks;
use crate::commit::scanned::{ScanNote, Scans};
use crate::commit::touched::{Reads, TX_BYTES_MAX, Touched, WrittenTables};
use crate::driver::Driver;
use crate::driver::source::Stores;
use crate::error::Error;
use crate::replication::expiry::has_indexed_time_to_live;
use crate::rows::counter;
use crate::rows::counter::range;
use crate::rows::counter::rows;
use crate::rows::envelope;
use crate::rows::expiry::expiry_time;
use crate::rows::key_range::KeyRange;
use crate::rows::row;
use crate::rows::row::Table;
use crate::rows::{Buffer, Entry, Reader, ready};
use crate::tx::attempt::{Origin, Started};
use crate::tx::scan::Scan;

pub use seriatim_stores::VALUE_BYTES_MAX;

/// The longest topic of a message: 255 bytes.
pub const TOPIC_BYTES_MAX: usize = 255;
/// The bytes that each message counts towards the transaction's size limit, besides its topic and payload. Without this
/// charge a transaction could emit any number of empty messages.
const MESSAGE_OVERHEAD_BYTES: usize = 16;

/// An entry of the undo log, with which a rollback to a checkpoint takes back one write.
struct Undo {
    row: Vec<u8>,
    /// The buffer's entry for the row before the write: `None` if the buffer had no entry, and `Some(None)` if the
    /// entry was a deletion.
    before: Option<Option<Vec<u8>>>,
}

/// A checkpoint to which the transaction can still roll back, with the lengths that the undo log and the lists of
/// messages and conditions had when the checkpoint was set.
#[derive(Clone, Copy)]
struct CheckpointState {
    checkpoint: Checkpoint,
    undo_len: usize,
    messages_len: usize,
    conditions_len: usize,
}

/// An open transaction, as passed to the closure of [`Db::run`](crate::Db::run).
///
/// The transaction buffers its writes. No write reaches a store before the transaction has committed.
pub struct Tx<'a> {
    driver: &'a Driver,
    /// Provides the write pointer and the snapshot.
    source: Origin<'a>,
    isolation: Isolation,
    writes: Buffer,
    /// The topic and the payload of each message that [`Tx::emit`] has added.
    messages: Vec<(String, Vec<u8>)>,
    /// `None` until the first condition.
    conditions: Option<Box<Conditions>>,
    /// See [`Conditions::has_read`].
    has_read: Cell<bool>,
    /// The bytes of `writes`, `messages` and `conditions` together, which count towards [`TX_BYTES_MAX`].
    writes_bytes: usize,
    /// The undo log: one entry for each write since the first checkpoint, oldest first.
    undo: Vec<Undo>,
    /// The bytes of the undo log, which count towards [`TX_BYTES_MAX`].
    undo_bytes: usize,
    /// The checkpoints that no rollback has discarded, oldest first.
    checkpoints: Vec<CheckpointState>,
    /// The number of the checkpoint that was set last. Numbers are not reused, so a discarded checkpoint is recognised.
    last_checkpoint: u64,
    /// See [`Touched::marks`].
    marks: BTreeSet<ChangeId>,
    /// The values that can expire which a serializable transaction has met. `None` at the other isolation level.
    expiry_marks: Option<ExpiryMarks>,
    reads: RefCell<Reads>,
    /// The written tables whose table kind (plain, with adds, or with a time to live) the commit has to store, or
    /// compare with the stored kind. The commit fails if they differ. The list is sorted by [`Table::identity`].
    tables: WrittenTables,
    /// The [name ID](Table::name_id) of the table whose generation was looked up last, and that generation.
    last_generation: Cell<Option<(ChangeId, u64)>>,
    /// The time from the begin to the latest [`Tx::put_expiring`]. The deadlines in `writes` count from the begin, and the
    /// commit postpones them all by this time.
    expiry_delay_ms: u64,
    /// The time from the begin to the latest put into a table with a time to live.
    table_delay_ms: u64,
    /// See [`Touched::moved_rows`].
    pub(crate) moved_rows: u32,
}

/// The result of [`Tx::note_scan`].
type NotedScan = (Range<Vec<u8>>, Option<Arc<ScanNote>>);

/// A savepoint in a transaction. See [`Tx::checkpoint`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    tx: WritePointer,
    number: u64,
}

impl<'a> Tx<'a> {
    pub(crate) fn new(driver: &'a Driver, source: Origin<'a>, isolation: Isolation) -> Tx<'a> {
        Tx {
            driver,
            source,
            isolation,
            writes: Buffer::new(),
            messages: Vec::new(),
            conditions: None,
            has_read: Cell::new(false),
            writes_bytes: 0,
            undo: Vec::new(),
            undo_bytes: 0,
            checkpoints: Vec::new(),
            last_checkpoint: 0,
            marks: BTreeSet::new(),
            expiry_marks: (isolation == Isolation::Serializable).then(ExpiryMarks::default),
            reads: RefCell::default(),
            tables: WrittenTables::new(),
            last_generation: Cell::new(None),
            expiry_delay_ms: 0,
            table_delay_ms: 0,
            moved_rows: 0,
        }
    }

    /// An estimate of the memory that one buffered write, message or noted read takes, besides its key and value.
    pub(crate) const ITEM_BYTES: usize = 128;

    /// An estimate of the memory that the transaction's writes and noted reads take.
    pub(crate) fn bytes(&self) -> usize {
        let mut items = self.writes.len() + self.messages.len() + self.conditions_len();
        let mut bytes = self.writes_bytes.max(self.writes.bytes());
        let reads = self.reads.borrow();
        if reads.has_any() {
            items += reads.rows.len() + reads.predicates.len() + reads.adds.len() + reads.counters.len();
            bytes += reads.bytes + reads.scans.bytes();
        }
        bytes + Self::ITEM_BYTES * items + 2 * size_of::<ChangeId>() * self.marks.len()
    }

    pub(crate) fn has_writes(&self) -> bool {
        !(self.writes.is_empty() && self.messages.is_empty())
    }

    pub(crate) fn is_serializable(&self) -> bool {
        self.isolation == Isolation::Serializable
    }

    /// The place at which a serializable transaction notes the values that can expire.
    pub(crate) fn expiry_marks(&self) -> Option<&ExpiryMarks> {
        self.expiry_marks.as_ref()
    }

    pub(crate) fn writes(&self) -> &Buffer {
        &self.writes
    }

    pub(crate) fn started(&self) -> &Started<'_> {
        self.source.started()
    }

    /// The time of the begin, by which jobs become due for this transaction, and from which its deadlines count.
    pub(crate) fn time(&self) -> WritePointer {
        self.source.started().holder.time
    }

    /// The present by the sequencer's clock, in ms since the Unix epoch: [`Tx::time`] plus the time since the begin was
    /// answered. It is for times that count from a call, because the transaction may be much older than that call.
    pub(crate) fn now_ms(&self) -> u64 {
        self.time().ms_since_epoch() + self.age_ms()
    }

    fn age_ms(&self) -> u64 {
        self.source.started().answered.elapsed().as_millis() as u64
    }

    /// The time by which values expire for this transaction.
    #[inline]
    pub(crate) fn expiry_time(&self) -> WritePointer {
        expiry_time(self.snapshot(), self.time())
    }

    /// The transaction's ID, and the version of its writes.
    pub fn write_pointer(&self) -> WritePointer {
        self.source.started().holder.tx
    }

    /// The snapshot that this transaction reads.
    pub fn snapshot(&self) -> &Snapshot {
        &self.source.started().snapshot
    }

    /// The value of a key. If this transaction has written or deleted the key, the result shows that write. Otherwise
    /// it is the value in the snapshot.
    ///
    /// # Errors
    /// If the key is too long, the store fails, or the key is a [counter beyond 64 bits](Error::CounterOutOfRange).
    pub fn get(&self, table: &Table, key: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        Ok(self.entry(table, key)?.map(|entry| entry.value))
    }

    /// The value of a key, with its version.
    ///
    /// # Errors
    /// As for [`Tx::get`].
    pub fn entry(&self, table: &Table, key: &[u8]) -> Result<Option<Entry>, Error> {
        let mut row = table.row(key)?;
        let started = self.source.started_for(&mut std::iter::once_with(|| row::change_id(&row)));
        let resolved = self.resolve(table)?;
        if resolved.generation() != table.generation() {
            row = resolved.row(key)?;
        }
        let table = &*resolved;
        self.note_read(table, &row)?;
        range::checked(table, ready(self.reader(started, table)?.entry(table, key, &row, &self.writes))?)
    }

    /// The values of several keys, in the order of `keys`. All the keys are read with one round trip to
    /// each store. Counters that are not cached usually take two round trips, which up to 128 counters share.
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
        if keys.is_empty() {
            return Ok(Vec::new());
        }
        let started = self.source.started_for(&mut keys.iter().filter_map(|key| table.change_id(key.as_ref()).ok()));
        let table = &*self.resolve(table)?;
        for key in keys {
            self.note_read(table, &table.row(key.as_ref())?)?;
        }
        range::checked_values(table, ready(self.reader(started, table)?.get_many(table, keys, &self.writes))?)
    }

    /// Adds a row to the read set, as far as the commit has to check the row for conflicts. A row that the transaction
    /// has already written needs no note, because the read returns that write.
    #[inline]
    pub(crate) fn note_read(&self, table: &Table, row: &[u8]) -> Result<(), Error> {
        if self.writes.contains(row) {
            return Ok(());
        }
        self.has_read.set(true);
        let mut reads = self.reads.borrow_mut();
        let is_serializable = self.isolation == Isolation::Serializable;
        if is_serializable {
            reads.note_row(row)?;
        }
        if !table.has_adds()? {
            Ok(())
        } else if is_serializable {
            reads.check_adds(row)
        } else {
            reads.note_counters(row.to_vec()..row::after(row))
        }
    }

    /// The value of a counter, with this transaction's own adds; 0 if the key is absent.
    ///
    /// # Errors
    /// As for [`Tx::get`], and if the value is not a number.
    pub fn counter(&self, table: &Table, key: &[u8]) -> Result<i64, Error> {
        counter::number(&table.row(key)?, self.entry(table, key)?)
    }

    /// The entries of a range of keys in ascending order, including this transaction's own writes. Pass `..` to scan
    /// the whole table.
    ///
    /// A [serializable](Isolation::Serializable) transaction has read the range up to the last entry that it has taken, or
    /// the whole range once the iterator has ended.
    ///
    /// # Errors
    /// If a bound is too long. A failure of the store comes from the iterator.
    pub fn scan(&self, table: &Table, range: impl KeyRange) -> Result<Scan<'_>, Error> {
        let table = &*self.resolve(table)?;
        let (rows, note) = self.note_scan(table, &range)?;
        Ok(Scan::new(self.reader(self.source.started(), table)?, table, &self.writes, rows)?.noting(note))
    }

    /// Adds a scanned range of keys to the read set, as far as the commit has to check the range for conflicts. Returns
    /// the range of encoded rows that holds those keys, and the note that has to learn how far the scan comes.
    pub(crate) fn note_scan(&self, table: &Table, range: &impl KeyRange) -> Result<NotedScan, Error> {
        let (start, end) = table.rows(range)?;
        self.has_read.set(true);
        let mut note = None;
        if (table.has_adds()? || self.is_serializable()) && start < end && self.driver.hooks().notes_scans() {
            let added = self.reads.borrow_mut().scans.add(table, range)?;
            self.driver.hooks().start_scan(&added);
            note = Some(added);
        }
        Ok((start..end, note))
    }

    /// Notes that the transaction has read all counters in a range of keys.
    pub(crate) fn note_counters_in(&self, table: &Table, range: &impl KeyRange) -> Result<(), Error> {
        let (start, end) = table.rows(range)?;
        if start < end { self.reads.borrow_mut().note_counters(start..end) } else { Ok(()) }
    }

    /// Sets the value of a key. Other transactions see the value once this transaction has committed.
    ///
    /// # Errors
    /// If the key, the value or the transaction exceeds its size limit, or the table has adds and the value does not
    /// have 8 bytes. The write then has no effect.
    pub fn put(&mut self, table: &Table, key: &[u8], value: &[u8]) -> Result<(), Error> {
        if value.len() > VALUE_BYTES_MAX {
            return Err(Error::ValueTooLong { len: value.len(), max: VALUE_BYTES_MAX });
        }
        if table.has_adds()? && value.len() != size_of::<i64>() {
            return Err(Error::NotACounter { table: table.name().to_owned(), key: key.to_vec(), len: value.len() });
        }
        if envelope::is_envelope(value) {
            return self.write(table, key, Some(&envelope::seal(value, None)));
        }
        self.write(table, key, Some(value))
    }

    /// Adds to a counter in a table [with adds](Table::with_adds). An absent counter starts at 0. While the sum is
    /// beyond the range of an `i64`, reads of the counter fail with [`Error::CounterOutOfRange`].
    ///
    /// Adds do not conflict with each other, but they conflict with every put and delete of the key. If the transaction
    /// also reads the counter, before or after the add, it conflicts with other adds as well. So a limit that the
    /// transaction has checked still holds when it commits. [`Tx::add_within`] checks a limit without a read.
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
    /// If the table has no adds, the key or the transaction exceeds its size limit, or this transaction's own changes of
    /// the counter sum up to more than 64 bits. The add then has no effect.
    pub fn add(&mut self, table: &Table, key: &[u8], amount: i64) -> Result<(), Error> {
        if !table.has_adds()? {
            return Err(Error::NoAdds { table: table.name().to_owned() });
        }
        let table = &*self.resolve(table)?;
        let mut row = table.short_row(key)?;
        // If the transaction has already put or deleted this key, the amount is added to that buffered value. Otherwise
        // the add gets a separate row, so that it does not conflict with other transactions' adds.
        if !self.writes.contains(&row) {
            row = rows::of_add(&row, self.write_pointer());
        }
        let before = counter::decode(&row, self.writes.get(&row).flatten())?.unwrap_or(0);
        let sum = range::narrow(table.name(), key, before + i128::from(amount))?;
        self.buffer(table, key, &row, Some(&sum.to_be_bytes()))
    }

    /// Deletes a key, whether it is there or not. A delete neither creates a table nor decides its kind.
    ///
    /// # Errors
    /// If the key or the transaction exceeds its size limit. The deletion then has no effect.
    pub fn delete(&mut self, table: &Table, key: &[u8]) -> Result<(), Error> {
        // A deleted counter gets an empty value instead of a tombstone. Cleaning removes tombstones, and the counter's
        // earlier adds would then count again.
        let value: Option<&[u8]> = if table.has_adds()? { Some(&[]) } else { None };
        self.write(table, key, value)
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

    /// Adds a message to the transaction's entry in the [feed](crate::Db::follow). The message goes to no store.
    /// Consumers get it if and only if the transaction commits, even if the transaction writes nothing else.
    ///
    /// # Errors
    /// If the topic, the payload or the transaction exceeds its size limit.
    /// The payload may be as long as a value. The call then has no effect.
    pub fn emit(&mut self, topic: &str, payload: &[u8]) -> Result<(), Error> {
        if topic.len() > TOPIC_BYTES_MAX {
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

    /// Sets a savepoint, to which the transaction can roll back any number of times. From now on the transaction keeps
    /// the buffered values that it overwrites, and they count towards its size limit.
    pub fn checkpoint(&mut self) -> Checkpoint {
        self.last_checkpoint += 1;
        let checkpoint = Checkpoint { tx: self.write_pointer(), number: self.last_checkpoint };
        self.checkpoints.push(CheckpointState {
            checkpoint,
            undo_len: self.undo.len(),
            messages_len: self.messages.len(),
            conditions_len: self.conditions_len(),
        });
        checkpoint
    }

    /// Undoes the writes, messages and conditions after `checkpoint`, and discards later checkpoints. Reads after the checkpoint
    /// are not undone, so they can still make the commit conflict.
    ///
    /// # Errors
    /// [`Error::NoCheckpoint`] if the checkpoint was discarded. Nothing is undone.
    pub fn roll_back_to(&mut self, checkpoint: Checkpoint) -> Result<(), Error> {
        let at = self.checkpoints.iter().position(|state| state.checkpoint == checkpoint).ok_or(Error::NoCheckpoint)?;
        self.checkpoints.truncate(at + 1);
        let CheckpointState { undo_len, messages_len, conditions_len, .. } = self.checkpoints[at];
        self.truncate_conditions(conditions_len);
        for (topic, payload) in self.messages.drain(messages_len..) {
            self.writes_bytes -= message_bytes(&topic, &payload);
        }
        for Undo { row, before } in self.undo.drain(undo_len..).rev() {
            let before = before.as_ref().map(Option::as_deref);
            self.undo_bytes -= entry_bytes(&row, before).max(row.len());
            self.writes_bytes -= entry_bytes(&row, self.writes.get(&row));
            match before {
                Some(before) => {
                    self.writes_bytes += entry_bytes(&row, Some(before));
                    self.writes.insert(&row, before);
                }
                None => self.writes.remove(&row),
            }
        }
        Ok(())
    }

    /// Buffers a put or a deletion of a key. Overwriting a counter also makes the commit conflict with concurrent adds
    /// to that counter.
    fn write(&mut self, table: &Table, key: &[u8], value: Option<&[u8]>) -> Result<(), Error> {
        let table = &*self.resolve(table)?;
        thread_local! {
            /// The buffer copies each row, so a thread's writes can share one allocation for encoding it.
            static ROW: Cell<Vec<u8>> = const { Cell::new(Vec::new()) };
        }
        // A thread that is ending has lost that allocation.
        let mut row = ROW.try_with(Cell::take).unwrap_or_default();
        table.encode_row(key, &mut row)?;
        if table.has_adds()? {
            self.reads.get_mut().check_adds(&row)?;
        }
        self.buffer(table, key, &row, value)?;
        _ = ROW.try_with(|spare| spare.set(row));
        if value.is_some() && has_indexed_time_to_live(table) {
            self.table_delay_ms = self.age_ms();
        }
        Ok(())
    }

    /// Enters a write into the buffer. Fails without effect if the row is too long for the stores, or the transaction
    /// would exceed its size limit. `row` is the row of `key`, or the row of an add to `key`.
    fn buffer(&mut self, table: &Table, key: &[u8], row: &[u8], value: Option<&[u8]>) -> Result<(), Error> {
        table.check_row(key, row, self.driver.row_bytes_max())?;
        let searched = self.writes.search(row);
        let before = self.writes.get_at(searched);
        let replaced = entry_bytes(row, before);
        let writes_bytes = self.writes_bytes - replaced + entry_bytes(row, Some(value));
        let undo_bytes = if self.checkpoints.is_empty() { 0 } else { self.undo_bytes + replaced.max(row.len()) };
        check_size(writes_bytes + undo_bytes)?;
        self.writes_bytes = writes_bytes;
        self.undo_bytes = undo_bytes;
        if !self.checkpoints.is_empty() {
            self.undo.push(Undo { row: row.to_vec(), before: before.map(|before| before.map(<[u8]>::to_vec)) });
        }
        self.writes.insert_at(searched, row, value);
        self.note_table(table);
        Ok(())
    }

    /// Adds a table to the written tables.
    #[inline(always)]
    fn note_table(&mut self, table: &Table) {
        if let Err(place) = self.tables.binary_search_by_key(&table.identity(), Table::identity) {
            self.tables.insert(place, table.clone());
        }
    }

    /// Ends the reading and writing, and returns everything that the commit needs.
    #[inline(always)]
    pub(crate) fn into_touched(mut self) -> Touched {
        if self.expiry_delay_ms > 0 || self.table_delay_ms > 0 {
            self.postpone_deadlines();
        }
        let mut reads = self.reads.into_inner();
        if reads.has_any() {
            reads.check_adds_to_read_counters(&self.writes);
            if self.isolation != Isolation::Serializable && !reads.checks_scans_always {
                reads.scans = Scans::new();
            }
        }
        let mut numbers = Vec::new();
        if let Some(conditions) = &mut self.conditions {
            conditions.has_read = self.has_read.get();
            numbers.extend(conditions.numberings().map(|numbering| numbering.pending.clone()));
        }
        let Tx { writes, marks, tables, messages, moved_rows, conditions, .. } = self;
        let mut touched =
            Touched { writes, marks, reads, tables, messages, moved_rows, token_name: None, conditions, numbers };
        if let Some(expiry_marks) = self.expiry_marks {
            expiry_marks.add_to(&mut touched);
        }
        touched
    }

    fn reader<'s>(&'s self, started: &'s Started<'s>, table: &Table) -> Result<Reader<'s, Stores<'s>>, Error> {
        let snapshot = &*started.snapshot;
        let source = Stores::of_table(self.driver, table, snapshot, started.lifetime())?;
        Ok(Reader { source: source.marking_expiries(self.expiry_marks.as_ref()), snapshot })
    }
}

fn check_size(bytes: usize) -> Result<(), Error> {
    if bytes <= TX_BYTES_MAX { Ok(()) } else { Err(Error::TransactionTooLarge { bytes, max: TX_BYTES_MAX }) }
}

fn message_bytes(topic: &str, payload: &[u8]) -> usize {
    MESSAGE_OVERHEAD_BYTES + topic.len() + payload.len()
}

/// The bytes of a row and its buffered value together. The result is 0 if the buffer has no entry for the row, which
/// `write` shows as `None`.
fn entry_bytes(row: &[u8], write: Option<Option<&[u8]>>) -> usize {
    write.map_or(0, |value| row.len() + value.map_or(0, <[u8]>::len))
}
