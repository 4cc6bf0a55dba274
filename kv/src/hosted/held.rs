//! A remote client's open transaction.
//!
//! A remote client names a table without saying its *table kind*: plain values, counters, or values that expire. The
//! first commit that puts or adds to a table stores its kind. Until then, this transaction or another may still make it a
//! table of counters. A read of such a table is therefore recorded twice for conflict detection: as a read of plain
//! values, and as a read of counters.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;
use std::time::{Duration, Instant};

use seriatim_core::{CommitNumber, Isolation, WritePointer};
use seriatim_wire::tables::replies::{Found, ResultWriter};
use seriatim_wire::tables::{Action, ITEMS_MAX, Keys, PAGE_BYTES, Range, Timing, Write, WriteCounts, Writes};
use smallvec::SmallVec;

use super::Host;
use super::memory::{Memory, Misses, PageSink, ReadContext, Recalled, SHARED_BYTES_MAX};
use super::part_ahead::PartAhead;
use super::read_only::is_read_only;
use super::rebuilt::RebuiltTables;
use crate::commit::touched::TokenName;
use crate::driver::Driver;
use crate::driver::ToCommit;
use crate::driver::finish::Open;
use crate::driver::holds::Hold;
use crate::error::Error;
use crate::error::Mismatch;
use crate::jobs::mark::takes_only_jobs;
use crate::replication::reads::catalog::Known;
use crate::rows::counter;
use crate::rows::internal::{JOB_RECORDS, ORDER, ORDER_TABLE, RECORDS, declares_queue, mark_key};
use crate::rows::key_range::end_of_prefix;
use crate::rows::row::{TABLE_BYTES_MAX, Table};
use crate::tx::Tx;
use crate::tx::attempt::{Origin, Started};

/// The most keys in the first read that a request makes. It is small because the table may have longer values than this
/// server has seen, and the first read shows their length.
pub(super) const KEYS_IN_FIRST_READ: usize = 16;
/// The most keys in each further read that a request makes.
pub(super) const KEYS_IN_LATER_READ: usize = 64;
/// The most counters that one request reads, because each counter may have many adds. The client asks again for the
/// rest.
pub(super) const COUNTERS_MAX: usize = 256;
/// An estimate of the memory that a transaction needs for each table that it uses.
const TABLE_BYTES: usize = 1 << 10;

/// For what the thread that works on a request may wait.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Patience {
    /// For nothing, because the thread runs the server's loop.
    None,
    /// For nothing either, but it may do more work in memory. The thread works on a batch of requests.
    Little,
    /// For the sequencer and the stores, because the thread has this request alone.
    Full,
}

/// A remote client's open transaction, which the table server holds between the client's requests. Dropping it aborts
/// the transaction.
pub struct Held<'h> {
    pub(super) host: &'h Host,
    pub(super) driver: &'h Driver,
    /// The snapshot, the noted reads and the buffered writes, as a local program has them.
    pub(super) tx: Tx<'h>,
    open: Open<'h>,
    /// Keeps the values of a [read-only](super::read_only) transaction's snapshot from being overwritten.
    pub(super) hold: Option<Arc<Hold>>,
    /// `None` if the transaction cannot read without waiting.
    pub(super) memory: Option<Memory<'h>>,
    /// The tables that the transaction has written, in the order of their names, each with the table kind that the
    /// first write used. Later reads and writes of the transaction use the same table kind.
    pub(super) written: SmallVec<Arc<Known>, 2>,
    /// The tables in which the transaction has added to, set or read a counter. If such a table is new, the first write
    /// to it makes it a table of counters.
    counted: BTreeSet<Box<str>>,
    /// The name of the client's token, which the commit records.
    token_name: Option<TokenName>,
    /// Whether the transaction may be a [spare](super::spare), because it has done nothing but begin.
    pub(super) is_spare: bool,
    pub(super) needs_preparation: bool,
    /// Whether the transaction creates, empties or drops a table, and so may write nothing else.
    pub(super) is_managing: bool,
    /// Whether the transaction takes the effects of a consumer.
    pub(super) is_of_consumer: bool,
    /// Set if the transaction takes the effects of a consumer that rebuilds its tables.
    pub(super) rebuilt: Option<Box<RebuiltTables>>,
}

impl<'h> Held<'h> {
    pub(super) fn new(host: &'h Host, (started, open): (Started<'h>, Open<'h>), isolation: Isolation) -> Held<'h> {
        let driver = host.driver();
        let tx = Tx::new(driver, Origin::Owned(started), isolation);
        Held {
            host,
            driver,
            tx,
            open,
            hold: None,
            memory: None,
            written: SmallVec::new(),
            counted: BTreeSet::new(),
            token_name: None,
            is_spare: false,
            needs_preparation: false,
            is_managing: false,
            is_of_consumer: false,
            rebuilt: None,
        }
    }

    /// The transaction's write pointer, which is its ID.
    pub fn tx(&self) -> WritePointer {
        self.open.tx()
    }

    /// Has the commit record the name of the client's token in the feed. Call it after the last write.
    pub fn record_token(&mut self, name: &str) {
        // A transaction that only emits has no table of its own, and the database may have none at all.
        let known = self.written.first().cloned().or_else(|| self.memory.as_ref()?.catalog.any());
        self.token_name = Some(TokenName::new(name, known.as_ref().map(|known| &known.table)));
    }

    /// Whether the transaction takes the effects of a consumer.
    pub fn is_of_consumer(&self) -> bool {
        self.is_of_consumer
    }

    /// The time at which the transaction's timeout is over.
    pub fn deadline(&self) -> Instant {
        self.open.deadline()
    }

    /// An estimate of the memory that the transaction's buffered writes take, and the reads that it remembers for
    /// conflict detection.
    pub fn bytes(&self) -> usize {
        self.tx.bytes() + TABLE_BYTES * (self.written.len() + self.counted.len())
    }

    /// Estimates the most that one request can add to [`Held::bytes`], beyond the size of the request itself.
    pub fn overhead_of(action: &Action<'_>, counts: WriteCounts) -> usize {
        // Each change of table between two writes is counted as if the transaction had not used that table yet.
        let mut bytes = 2 * counts.writes * Tx::ITEM_BYTES + counts.changes_of_table * TABLE_BYTES;
        match action {
            Action::Get(read) | Action::Count(read) => {
                bytes += 2 * read.keys.len() * (Tx::ITEM_BYTES + read.table.len())
            }
            Action::Query(parts) => bytes += Held::overhead_of_query(parts),
            _ => {}
        }
        bytes
    }

    /// Whether the transaction's abort should not be delayed, for example because other transactions are queued behind
    /// it for a hot key. Dropping such a transaction waits for the sequencer's answer.
    pub fn has_urgent_abort(&self) -> bool {
        !self.open.may_linger
    }

    /// Whether the commit can go to the sequencer in one round trip with other commits. It must have writes, be small,
    /// and need no call to a store, so each written table must have a stored kind.
    pub fn can_share_commit(&self) -> bool {
        self.tx.has_writes()
            && !is_read_only(self.tx())
            && self.bytes() <= SHARED_BYTES_MAX
            && self.written.iter().all(|known| known.is_stored)
    }

    /// Whether the commit belongs into a [round](Host::decide_all). That is so for a small commit with conditions on small values.
    /// It is also so for one that writes where others have bounds, because in another batch it would make their bases stale.
    #[inline]
    pub fn joins_round(&self) -> bool {
        (self.has_conditions() || self.written.iter().any(|known| known.has_bounds()))
            && self.can_share_commit()
            && self.written.iter().all(|known| known.longest().is_none_or(|bytes| bytes <= SHARED_BYTES_MAX))
    }

    /// Whether the commit has to read keys first, and so may wait for a store.
    #[inline]
    pub fn has_conditions(&self) -> bool {
        self.tx.conditions_len() > 0
    }

    /// Adds a request's writes to the transaction's buffer. Returns false, and adds none, if finding the kind (plain,
    /// counters or expiring) of a table would take more patience than the caller has.
    ///
    /// After an error the buffer may have only some of the writes, so the transaction must not commit.
    pub fn write(&mut self, writes: Writes<'_>, patience: Patience) -> Result<bool, Error> {
        self.open.check_deadline()?;
        if writes.0.is_empty() {
            return Ok(true);
        }
        self.check_not_managing()?;
        // A loop decodes each write straight into its place, whereas `collect` copies the writes and then the list.
        let mut decoded = SmallVec::<_, 4>::new();
        for write in writes.with_timings() {
            decoded.push(write);
        }
        let writes = &decoded[..];
        if let Some(rebuilt) = &self.rebuilt {
            for &(write, timing) in writes {
                rebuilt.check(write, timing)?;
            }
        }
        // All counters are noted first, because an add anywhere in the request makes a new table one of counters.
        let mut has_new_table = false;
        for &(write, timing) in writes {
            let is_prepared = match (write, timing) {
                (
                    Write::Add(table, ..)
                    | Write::Set(table, ..)
                    | Write::AddWithin(table, ..)
                    | Write::AddAndGet(table, ..),
                    _,
                ) => {
                    // A table with a stored kind cannot become anything else.
                    if !(self.note_written(write, Patience::None)? && self.has_written_stored(table)) {
                        self.note_counted(table);
                    }
                    true
                }
                (Write::Put(queue, ..), Some(Timing::DueAfter(_))) => self.prepare_enqueue(queue, patience)?,
                (Write::Append(..), _) => self.internal_table_within(&ORDER_TABLE, patience)?.is_some(),
                _ => true,
            };
            if !is_prepared {
                return Ok(false);
            }
            has_new_table = has_new_table || !self.note_written(write, Patience::None)?;
        }
        if has_new_table {
            for &(write, _) in writes {
                if !self.note_written(write, patience)? {
                    return Ok(false);
                }
            }
        }
        for &(write, timing) in writes {
            self.buffer(write, timing)?;
        }
        Ok(true)
    }

    fn has_written_stored(&self, table: &str) -> bool {
        place_of(&self.written, table).is_ok_and(|place| self.written[place].is_stored)
    }

    /// Returns false if an enqueue would take more patience than the caller has.
    #[inline(never)]
    fn prepare_enqueue(&mut self, queue: &str, patience: Patience) -> Result<bool, Error> {
        Ok(self.job_records(patience)?.is_some() && self.prepare_queue(queue, patience)?)
    }

    /// Prepares the transaction for writes to a table, and returns the table. `None` if that would take more patience than
    /// the caller has.
    pub(super) fn written_table(&mut self, name: &str, patience: Patience) -> Result<Option<Arc<Known>>, Error> {
        let is_noted = self.note_written(Write::Delete(name, &[]), patience)?;
        Ok(is_noted.then(|| Arc::clone(&self.written[place_of(&self.written, name).expect("the table was noted")])))
    }

    /// Puts the row of a job, which is the only put that a queue takes. May wait for a store.
    pub(super) fn put_job(&mut self, table: &str, key: &[u8], payload: &[u8]) -> Result<(), Error> {
        self.check_not_managing()?;
        if let Some(rebuilt) = &self.rebuilt {
            rebuilt.check(Write::Put(table, key, payload), None)?;
        }
        let known = self.written_table(table, Patience::Full)?.expect("it may wait");
        if known.table.is_counters() {
            return Err(Error::NotACounter { table: table.to_owned(), key: key.to_vec(), len: payload.len() });
        }
        known.note_value(payload.len());
        self.tx.put(&known.table, key, payload)
    }

    /// Adds one write to the transaction's buffer. May wait for a store.
    pub(super) fn write_one(&mut self, write: Write<'_>) -> Result<(), Error> {
        self.check_not_managing()?;
        if let Some(rebuilt) = &self.rebuilt {
            rebuilt.check(write, None)?;
        }
        self.note_written(write, Patience::Full)?;
        self.buffer(write, None)
    }

    /// Fails if the table's name starts with `seriatim.`, because remote clients must not write to internal tables.
    #[inline]
    pub(super) fn check_writable(name: &str) -> Result<(), Error> {
        if name.starts_with("seriatim.") { Err(Error::TableReserved { table: name.to_owned() }) } else { Ok(()) }
    }

    /// Prepares the transaction for writes to one of the database's own tables, which gets the kind of `new` unless it
    /// has a stored kind. May wait for a store.
    pub(super) fn internal_table(&mut self, new: Table) -> Result<Arc<Known>, Error> {
        self.check_not_managing()?;
        let place = match place_of(&self.written, new.name()) {
            Ok(place) => return Ok(Arc::clone(&self.written[place])),
            Err(place) => place,
        };
        let found = self.table(new.name())?;
        let known = if found.is_stored { found } else { Known::assumed(new) };
        self.written.insert(place, Arc::clone(&known));
        Ok(known)
    }

    /// As [`Held::internal_table`]. `None` if that would take more patience than the caller has.
    #[inline(never)]
    pub(super) fn internal_table_within(
        &mut self,
        new: &Table,
        patience: Patience,
    ) -> Result<Option<Arc<Known>>, Error> {
        self.check_not_managing()?;
        match (place_of(&self.written, new.name()), self.stored_table(new.name())) {
            (Ok(place), _) => Ok(Some(Arc::clone(&self.written[place]))),
            (Err(place), Some(known)) => {
                self.written.insert(place, Arc::clone(&known));
                Ok(Some(known))
            }
            (Err(_), None) if patience == Patience::Full => self.internal_table(new.clone()).map(Some),
            (Err(_), None) => Ok(None),
        }
    }

    /// Prepares the transaction for writes to the table of job records. `None` if that would take more patience than the
    /// caller has.
    #[inline(never)]
    pub(super) fn job_records(&mut self, patience: Patience) -> Result<Option<Arc<Known>>, Error> {
        let place = match place_of(&self.written, JOB_RECORDS) {
            Ok(place) => return Ok(Some(Arc::clone(&self.written[place]))),
            Err(place) => place,
        };
        let known = match self.stored_table(JOB_RECORDS) {
            Some(known) => known,
            None if patience == Patience::Full => self.table(JOB_RECORDS)?,
            None => return Ok(None),
        };
        self.written.insert(place, Arc::clone(&known));
        Ok(Some(known))
    }

    /// Fails if a remote client must not write to the table. At
    /// the transaction's first write to the table, it also decides which table kind (plain, counters or expiring) the
    /// transaction uses. Returns false if that would take more patience than the caller has.
    fn note_written(&mut self, write: Write<'_>, patience: Patience) -> Result<bool, Error> {
        let Some(name) = write.table() else { return Ok(true) };
        Held::check_writable(name)?;
        let place = match place_of(&self.written, name) {
            Ok(place) if self.written[place].is_stored => return Ok(true),
            Ok(place) => return self.reconsider_kind(place, patience),
            Err(place) => place,
        };
        let known = match (self.stored_table(name), patience) {
            (Some(known), _) => known,
            (None, Patience::Full) => return self.note_outside_catalog(name).map(|()| true),
            (None, _) => return Ok(false),
        };
        self.written.insert(place, known);
        Ok(true)
    }

    /// Notes the first write to a table that the catalog lacks, and so has to read the table's mark.
    #[cold]
    fn note_outside_catalog(&mut self, name: &str) -> Result<(), Error> {
        let mut known = self.table_to_write(name)?;
        if let Some(mark) = self.mark(name)? {
            if known.is_stored {
                known = known.as_queue(declares_queue(Some(mark)));
            } else {
                // A stored mark may have outlived its table, and must not make the new one a queue.
                self.job_records(Patience::Full)?;
                self.tx.delete(&RECORDS, &mark_key(name))?;
            }
        }
        let place = place_of(&self.written, name).expect_err("this is the first write to the table");
        self.written.insert(place, known);
        Ok(())
    }

    /// Lets a new table become a table of counters after all, if the transaction has so far only deleted keys there.
    /// `place` is the table's index in `self.written`. Returns false if that would take more patience than the caller has.
    #[cold]
    fn reconsider_kind(&mut self, place: usize, patience: Patience) -> Result<bool, Error> {
        let old = Arc::clone(&self.written[place]);
        let name = old.table.name();
        if old.is_stored || old.is_queue || old.table.is_counters() || !self.counted.contains(name) {
            return Ok(true);
        }
        if patience != Patience::Full {
            return Ok(false);
        }
        let new = self.table_to_write(name)?;
        if new.table.is_counters() && self.tx.has_only_deletes(&old.table)? {
            self.tx.repeat_deletes(&old.table, &new.table)?;
            self.written[place] = new;
        }
        Ok(true)
    }

    /// The table of this name, with the kind that the transaction's first write to it uses. May wait for a store.
    fn table_to_write(&self, name: &str) -> Result<Arc<Known>, Error> {
        let known = self.table(name)?;
        if !known.is_stored && self.counted.contains(name) && !self.has_rows(&known.table)? {
            return Ok(Known::assumed(known.table.clone().with_adds()));
        }
        Ok(known)
    }

    /// Adds one write to the transaction. The write's table must be in `self.written`.
    fn buffer(&mut self, write: Write<'_>, timing: Option<Timing>) -> Result<(), Error> {
        let Held { tx, written, .. } = self;
        let known = |name: &str| &*written[place_of(written, name).expect("the table was noted")];
        match write {
            Write::Put(name, key, value) | Write::Insert(name, key, value) | Write::Append(name, key, value) => {
                let (order, known) = (|| known(ORDER), known(name));
                // A remote client must use `Set` for a counter. Otherwise any value of 8 bytes, such as a short text,
                // would be taken for a number.
                if known.table.is_counters() {
                    return Err(Error::NotACounter { table: name.to_owned(), key: key.to_vec(), len: value.len() });
                }
                known.note_value(value.len());
                match timing {
                    None | Some(Timing::ExpiresAfter(_)) if known.is_queue => Err(takes_only_jobs(name)),
                    None if matches!(write, Write::Insert(..)) => tx.insert(&known.table, key, value),
                    None if matches!(write, Write::Append(..)) => {
                        tx.append_counting_in(&order().table, &known.table, key.to_vec(), value).map(drop)
                    }
                    None => tx.put(&known.table, key, value),
                    Some(Timing::ExpiresAfter(ms)) => {
                        tx.put_expiring(&known.table, key, value, Duration::from_millis(ms.get()))
                    }
                    Some(Timing::DueAfter(delay_ms)) => self.enqueue(name, key, value, delay_ms),
                }
            }
            Write::Delete(name, key) => tx.delete(&known(name).table, key),
            Write::Add(name, key, amount) => tx.add(&known(name).table, key, amount),
            Write::Set(name, ..) if !known(name).table.is_counters() => Err(Error::NoAdds { table: name.to_owned() }),
            Write::Set(name, key, value) => tx.put(&known(name).table, key, &value.to_be_bytes()),
            Write::Emit(topic, payload) => tx.emit(topic, payload),
            Write::Expect(name, key, expected) => tx.expect(&known(name).table, key, expected),
            Write::AddWithin(name, key, amount, bounds) => {
                known(name).note_bound();
                tx.add_within(&known(name).table, key, amount, bounds.floor..=bounds.ceiling)
            }
            Write::AddAndGet(name, key, amount, bounds) => {
                known(name).note_bound();
                tx.add_and_get(&known(name).table, key, amount, bounds.floor..=bounds.ceiling).map(drop)
            }
            // `Held::claim_all` has made it, before the other writes of its request.
            Write::Claim(..) => Ok(()),
        }
    }

    /// Tries to answer a read of values without waiting.
    pub fn get_from_memory(
        &self,
        Keys { table, keys }: &Keys<'_>,
        misses: &mut Misses,
        context: &mut ReadContext,
        result: &mut ResultWriter<'_>,
    ) -> Result<Recalled, Error> {
        let (Some(memory), Some(known)) = (&self.memory, self.table_in_memory(table)) else {
            return Ok(Recalled::NeedsThread);
        };
        let recalled = memory.get(&known, keys, Some(&self.tx), misses, context, result)?;
        Ok(self.unless_old(recalled))
    }

    /// Tries to answer a scan without waiting.
    pub fn scan_from_memory(
        &self,
        range: &Range<'_>,
        context: &mut ReadContext,
        result: &mut ResultWriter<'_>,
    ) -> Result<Recalled, Error> {
        let prefix_end = end_of_prefix(range.prefix);
        self.page_from_memory(range.table, bounds_of(range, prefix_end.as_deref()), limit_of(range), context, result)
    }

    /// Tries to give `result` the first `limit` entries within these bounds of a table, without waiting.
    pub(super) fn page_from_memory(
        &self,
        table: &str,
        bounds: (Bound<&[u8]>, Bound<&[u8]>),
        limit: usize,
        context: &mut ReadContext,
        result: &mut impl PageSink,
    ) -> Result<Recalled, Error> {
        let is_plain = |known: &Arc<Known>| known.is_stored && !known.table.is_counters() && !known.table.expires();
        let (Some(memory), Some(known)) = (&self.memory, self.table_in_memory(table).filter(is_plain)) else {
            return Ok(Recalled::NeedsThread);
        };
        let (rows, note) = self.tx.note_scan(&known.table, &bounds)?;
        if self.tx.writes().range(&rows.start, &rows.end).next().is_some() {
            return Ok(Recalled::NeedsThread);
        }
        let rows = &rows.start[..]..&rows.end[..];
        let recalled = memory.scan(&known, (rows, limit), (&self.tx, note.as_deref()), context, result);
        Ok(self.unless_old(recalled))
    }

    /// Passes on the outcome of a read from memory, unless the snapshot is past the age for which its versions are
    /// kept. The read then has to ask the sequencer whether the transaction still protects them.
    pub(super) fn unless_old(&self, recalled: Recalled) -> Recalled {
        if self.has_young_snapshot() { recalled } else { Recalled::NeedsThread }
    }

    #[inline]
    pub(super) fn has_young_snapshot(&self) -> bool {
        let lifetime = self.tx.started().lifetime();
        lifetime.taken.elapsed() <= lifetime.age_max
    }

    /// The number of the store that has all these keys, if there is such a store.
    pub fn only_store(&self, Keys { table, keys }: &Keys<'_>) -> Option<usize> {
        self.memory.as_ref()?.only_store(table, keys)
    }

    /// Whether this table has lately had large values, or no read has shown the size of its values yet. Never waits.
    pub fn may_have_large_values(&self, table: &str) -> bool {
        let known = self.stored_table(table).filter(|known| !known.table.is_counters());
        known.is_some_and(|known| known.longest().is_none_or(|bytes| bytes > SHARED_BYTES_MAX))
    }

    /// Reads the values of the keys in their order, and stops once the values fill one reply ([`PAGE_BYTES`]). The
    /// client asks again for the remaining keys. May wait for the stores.
    pub fn get(&self, keys: &Keys<'_>) -> Result<Found, Error> {
        self.values(keys, PAGE_BYTES, &PartAhead::default()).map(Found::Values)
    }

    /// Does the work of [`Held::get`], and stops once the values have `bytes_max`.
    pub(super) fn values(
        &self,
        Keys { table, keys }: &Keys<'_>,
        bytes_max: usize,
        ahead: &PartAhead,
    ) -> Result<Vec<Option<Vec<u8>>>, Error> {
        self.read(table, |tx, known| {
            let mut values = Vec::new();
            let mut bytes = 0;
            while bytes < bytes_max
                && let Some(key) = keys.get(values.len())
                && let Some(stored) = ahead.version_of(known, key)
            {
                note_as_counters(tx, known, &[key])?;
                let value = tx.get_from(&known.table, key, stored)?;
                bytes += value.as_ref().map_or(0, Vec::len);
                values.push(value);
            }
            while values.len() < keys.len() && bytes < bytes_max {
                let count_max = if values.is_empty() { KEYS_IN_FIRST_READ } else { KEYS_IN_LATER_READ };
                let count = (PAGE_BYTES / known.longest().unwrap_or(1)).clamp(1, count_max);
                let unread = &keys[values.len()..];
                // Each call of `get_many` ends before a repeated key. Otherwise a request could have one long value
                // copied many times, before this loop has seen how long the value is.
                let next_keys = before_first_repeat(&unread[..unread.len().min(count)]);
                note_as_counters(tx, known, next_keys)?;
                for value in tx.get_many(&known.table, next_keys)? {
                    let len = value.as_ref().map_or(0, Vec::len);
                    known.note_value(len);
                    if bytes < bytes_max {
                        values.push(value);
                    }
                    bytes += len;
                }
            }
            Ok(values)
        })
    }

    /// Reads the counters of the keys in their order, but at most 256. The client asks again for the remaining keys.
    /// Fails if the table holds values other than counters.
    pub fn count(&mut self, keys: &Keys<'_>) -> Result<Found, Error> {
        self.counters(keys, &PartAhead::default()).map(Found::Counters)
    }

    /// Does the work of [`Held::count`].
    pub(super) fn counters(&mut self, Keys { table, keys }: &Keys<'_>, ahead: &PartAhead) -> Result<Vec<i64>, Error> {
        let keys = &keys[..keys.len().min(COUNTERS_MAX)];
        self.note_counted(table);
        if let Ok(place) = place_of(&self.written, table) {
            self.reconsider_kind(place, Patience::Full)?;
        }
        let known = self.table(table)?;
        // A table that has no stored kind, no writes of this transaction and no rows may still become a table of
        // counters. All its counters read as 0.
        if !known.table.is_counters()
            && (known.is_stored || place_of(&self.written, table).is_ok() || self.has_rows(&known.table)?)
        {
            return Err(Error::NoAdds { table: (*table).to_owned() });
        }
        self.read(table, |tx, known| {
            note_as_counters(tx, known, keys)?;
            let table = &known.table;
            let stored: Option<Vec<_>> = keys.iter().map(|key| ahead.version_of(known, key)).collect();
            let values = match stored {
                Some(stored) => keys
                    .iter()
                    .zip(stored)
                    .map(|(key, stored)| tx.get_from(table, key, stored))
                    .collect::<Result<_, _>>()?,
                None => tx.get_many(table, keys)?,
            };
            counter::numbers(table, keys, values)
        })
    }

    /// Reads the first entries of a range of keys, up to the client's limit or the size of one reply. The result says
    /// whether the range may have more entries.
    pub fn scan(&self, range: &Range<'_>) -> Result<Found, Error> {
        let prefix_end = end_of_prefix(range.prefix);
        let bounds = bounds_of(range, prefix_end.as_deref());
        let limit = limit_of(range);
        self.read(range.table, |tx, known| {
            if !known.is_stored {
                tx.note_counters_in(&known.table, &bounds)?;
            }
            let mut entries = Vec::new();
            let mut bytes = 0;
            let mut may_have_more = false;
            for entry in tx.scan(&known.table, bounds)?.expecting(limit) {
                let entry = entry?;
                known.note_value(entry.value.len());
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

    /// The number of the last commit that the transaction's snapshot includes.
    pub(super) fn csn(&self) -> CommitNumber {
        self.tx.snapshot().csn
    }

    /// Takes the transaction apart into the pieces that its commit needs.
    #[inline(always)]
    pub(super) fn into_commit(self: Box<Self>) -> ToCommit<'h> {
        let snapshot = Arc::clone(&self.tx.started().snapshot);
        let mut touched = Box::new(self.tx.into_touched());
        touched.token_name = self.token_name;
        ToCommit { open: self.open, snapshot, touched, prepared: None }
    }

    /// Whether a table has any rows at the transaction's snapshot. A table without a stored kind has rows only if it
    /// was restored or migrated without one, and must then not become a table of counters.
    fn has_rows(&self, table: &Table) -> Result<bool, Error> {
        let first_entry = self.unchecked_reader().scan(table, ..)?.next().transpose()?;
        Ok(first_entry.is_some())
    }

    /// Reads the transaction's snapshot without its writes. The commit does not check these reads for conflicts.
    pub(super) fn unchecked_reader(&self) -> Tx<'_> {
        Tx::new(self.driver, Origin::Borrowed(self.tx.started()), Isolation::Snapshot)
    }

    fn note_counted(&mut self, table: &str) {
        if !self.counted.contains(table) {
            self.counted.insert(table.into());
        }
    }

    /// The table of this name, if the catalog in memory has a stored kind for it.
    fn stored_table(&self, name: &str) -> Option<Arc<Known>> {
        self.memory.as_ref()?.catalog.get(name)
    }

    /// The result of [`Held::table`], if that takes no waiting and the transaction or the database knows the table.
    pub(super) fn table_in_memory(&self, name: &str) -> Option<Arc<Known>> {
        match place_of(&self.written, name) {
            Ok(place) => Some(Arc::clone(&self.written[place])),
            Err(_) => self.stored_table(name),
        }
    }

    /// The table of this name, with its kind (plain, counters or expiring). If this transaction has written to the
    /// table, that is the kind that the write used, and otherwise the kind that the database has stored.
    pub(super) fn table(&self, name: &str) -> Result<Arc<Known>, Error> {
        if name.len() > TABLE_BYTES_MAX {
            return Err(Error::TableTooLong { len: name.len(), max: TABLE_BYTES_MAX });
        }
        if let Ok(place) = place_of(&self.written, name) {
            return Ok(Arc::clone(&self.written[place]));
        }
        match self.memory.as_ref().filter(|memory| memory.has_live_catalog()) {
            Some(memory) => match memory.catalog.get(name) {
                Some(known) => Ok(known),
                None => Ok(Known::assumed(self.tx.resolve(&Table::new(name))?.into_owned().pinned())),
            },
            None => self.host.kinds.resolve(name, self.driver, self.tx.snapshot()),
        }
    }

    /// Calls `read` with the transaction and the table of this name.
    pub(super) fn read<T>(&self, name: &str, read: impl Fn(&Tx<'_>, &Known) -> Result<T, Error>) -> Result<T, Error> {
        match read(&self.tx, &*self.table(name)?) {
            // Another transaction has stored the table's kind since the lookup, so look the table up again and repeat
            // the read.
            Err(error) if matches!(error.mismatch(), Some(Mismatch::TableKind { .. })) => {
                read(&self.tx, &*self.table(name)?)
            }
            found => found,
        }
    }
}

/// Searches tables that are sorted by name. The error is the place at which a table of this name belongs.
fn place_of(tables: &[Arc<Known>], name: &str) -> Result<usize, usize> {
    tables.binary_search_by(|known| known.table.name().cmp(name))
}

/// The keys that a scan covers: those that both have the prefix and lie between the range's start and end. `prefix_end`
/// is the result of [`end_of_prefix`].
pub(super) fn bounds_of<'a>(range: &Range<'a>, prefix_end: Option<&'a [u8]>) -> (Bound<&'a [u8]>, Bound<&'a [u8]>) {
    let start = if range.start < range.prefix {
        Bound::Included(range.prefix)
    } else if range.excludes_start {
        Bound::Excluded(range.start)
    } else {
        Bound::Included(range.start)
    };
    let end = match (prefix_end, range.end) {
        (Some(prefix_end), Some(range_end)) => Bound::Excluded(prefix_end.min(range_end)),
        (Some(end), None) | (None, Some(end)) => Bound::Excluded(end),
        (None, None) => Bound::Unbounded,
    };
    (start, end)
}

/// The most entries in the reply to a scan.
fn limit_of(range: &Range<'_>) -> usize {
    range.limit.min(ITEMS_MAX as u64) as usize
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
