//! Reads that a table server answers from memory, without waiting for the sequencer or a store.
//!
//! The values go from the transaction's buffer or the cache straight into the reply. If the cache lacks rows, the
//! request notes them as its [`Misses`]. The server fetches the misses of many requests from a store together, and
//! each request then tries again. Work that is large or rare is left to a thread that may wait, and that runs the
//! ordinary reads of a [`Tx`].

use std::ops::{ControlFlow, Range};
use std::sync::{Arc, MutexGuard};

use seriatim_core::{Snapshot, WritePointer};
use seriatim_wire::tables::replies::ResultWriter;

use crate::commit::scanned::ScanNote;
use crate::driver::Driver;
use crate::error::Error;
use crate::replication::feed::mirror::Mirror;
use crate::replication::reads::catalog::{Catalog, Known};
use crate::replication::reads::spans::Reached;
use crate::replication::{Gathered, Wanted};
use crate::rows::envelope;
use crate::rows::row::Table;
use crate::store::partitions::Order;
use crate::store::{StoreError, Version};
use crate::tx::Tx;

/// The most keys of a read that is answered from memory.
pub(super) const KEYS_MAX: usize = 64;
/// The most bytes that a commit or a read may have if it runs in turn with other requests. Larger work would delay them.
pub(super) const SHARED_BYTES_MAX: usize = 128 << 10;

/// The most bytes for which a scan makes room in its reply, on the guess that all entries are as long as the first.
const RESERVED_BYTES_MAX: usize = 32 << 10;
/// The most bytes of values that one call to a store is expected to return.
const CALL_BYTES_MAX: usize = 1 << 20;
/// The expected length of a value of a table in which the server has so far read only absent keys.
const UNSEEN_VALUE_BYTES: usize = 64 << 10;

/// The outcome of an attempt to answer a read from memory. Unless the read is answered, the caller must discard what
/// the attempt has written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recalled {
    /// The result is complete.
    Answered {
        /// Whether a scan may have further entries.
        has_more: bool,
    },
    /// Some rows have to be fetched with [`Host::fetch`](super::Host::fetch). Try again afterwards.
    Missing {
        /// The number of the store to ask next.
        store: usize,
    },
    /// Another thread has locked the cache. Try again on a thread that may wait for the lock.
    Busy,
    /// The read needs a thread of its own, which may wait.
    NeedsThread,
}

/// The receiver of the values that a read of single keys finds in memory.
pub(super) trait ValueSink {
    /// The bytes that the reply has so far.
    fn bytes(&self) -> usize;
    fn value(&mut self, value: Option<&[u8]>);
}

impl ValueSink for ResultWriter<'_> {
    #[inline]
    fn bytes(&self) -> usize {
        ResultWriter::bytes(self)
    }

    #[inline]
    fn value(&mut self, value: Option<&[u8]>) {
        ResultWriter::value(self, value);
    }
}

/// The receiver of the entries that a scan finds in memory.
pub(super) trait PageSink {
    /// The order in which the receiver wants the entries.
    fn order(&self) -> Order;
    /// The bytes that the reply has so far.
    fn bytes(&self) -> usize;
    /// Makes room for about this many entries, with this many bytes together.
    fn reserve_entries(&mut self, count: usize, bytes: usize);
    fn entry(&mut self, key: &[u8], value: &[u8]);
    /// Whether the receiver uses the last entry that it asks for only to learn that there is one.
    fn looks_ahead(&self) -> bool {
        false
    }
    fn begin_page(&mut self) {}
    fn end_page(&mut self, _has_more: bool) {}
}

impl PageSink for ResultWriter<'_> {
    fn order(&self) -> Order {
        Order::Ascending
    }

    fn bytes(&self) -> usize {
        ResultWriter::bytes(self)
    }

    fn reserve_entries(&mut self, count: usize, bytes: usize) {
        ResultWriter::reserve_entries(self, count, bytes);
    }

    fn entry(&mut self, key: &[u8], value: &[u8]) {
        ResultWriter::entry(self, key, value);
    }

    fn begin_page(&mut self) {
        ResultWriter::begin_page(self);
    }

    fn end_page(&mut self, has_more: bool) {
        ResultWriter::end_page(self, has_more);
    }
}

/// What a thread brings to its reads from memory.
pub struct ReadContext {
    /// Space for encoding rows and keys, which is kept so that a read allocates nothing.
    pub(super) scratch: Vec<u8>,
    may_wait_for_lock: bool,
}

impl ReadContext {
    /// The context of the server's loop, which does not even wait for the lock of the cache.
    pub fn for_loop() -> ReadContext {
        ReadContext { scratch: Vec::new(), may_wait_for_lock: false }
    }

    /// The context of a thread that works on queued requests.
    pub fn for_worker() -> ReadContext {
        ReadContext { scratch: Vec::new(), may_wait_for_lock: true }
    }
}

/// The rows that one request has missed in the cache, with their values once they have been fetched.
#[derive(Default)]
pub struct Misses {
    /// The snapshot at which the request reads. `None` until the first miss.
    snapshot: Option<Arc<Snapshot>>,
    rows: Vec<Miss>,
}

struct Miss {
    known: Arc<Known>,
    row: Vec<u8>,
    store: usize,
    /// `None` until the store has been asked.
    fetched: Option<Gathered>,
}

impl Misses {
    /// The rows that still have to be fetched from `store`, each with its table.
    fn wanted(&self, store: usize) -> impl Iterator<Item = (Wanted<'_>, &Known)> {
        self.rows.iter().filter(move |miss| miss.is_wanted_from(store)).filter_map(|miss| {
            let snapshot = self.snapshot.as_ref()?;
            Some((Wanted { snapshot, table: &miss.known.table, row: &miss.row }, &*miss.known))
        })
    }

    /// Fetches the rows that any of the requests still needs from one store, usually in one call.
    pub(super) fn fetch_all(driver: &Driver, store: usize, all: &mut [&mut Misses]) -> Result<(), Error> {
        let (wanted, tables): (Vec<_>, Vec<_>) = all.iter().flat_map(|misses| misses.wanted(store)).unzip();
        let mut results = Vec::with_capacity(wanted.len());
        while results.len() < wanted.len() {
            let first = results.len();
            let count = rows_in_next_call(&tables[first..]);
            match driver.gather(&wanted[first..first + count]) {
                Ok(gathered) => results.extend(gathered),
                // One damaged row must not fail the other requests, so each request reads its own rows again.
                Err(Error::Store(StoreError::Corrupt { .. })) => results.resize(first + count, Gathered::Unsettled),
                Err(error) => return Err(error),
            }
            for (result, known) in results[first..].iter_mut().zip(&tables[first..]) {
                let Gathered::Found(Some(Version { value: Some(value), .. })) = result else { continue };
                known.note_value(value.len());
                // Such a value is not answered from memory, so it need not be kept until its request runs again.
                if value.len() > SHARED_BYTES_MAX {
                    *result = Gathered::Unsettled;
                }
            }
        }
        let asked = all.iter_mut().flat_map(|misses| &mut misses.rows).filter(|miss| miss.is_wanted_from(store));
        for (miss, result) in asked.zip(results) {
            miss.fetched = Some(result);
        }
        Ok(())
    }
}

/// Whether a version is older than its table's time to live at the begin of `tx`. Only transactions read such tables.
fn has_outlived(table: &Table, version: &Version, tx: Option<&Tx<'_>>) -> bool {
    let start = || envelope::start_of_life(version.pointer, version.value.as_deref());
    table.expires() && tx.is_some_and(|tx| start() < table.oldest_unexpired(tx.expiry_time()))
}

/// Whether the transaction's commit has to mark the expired values that it meets. Only the ordinary reads note them.
fn must_note_expiries(tx: &Tx<'_>) -> bool {
    tx.is_serializable()
}

/// Tells a serializable transaction that it has read a value with this deadline, if the value has a deadline.
#[inline]
fn note_alive(tx: Option<&Tx<'_>>, table: &Table, key: &[u8], deadline: Option<WritePointer>) -> Result<(), Error> {
    match (deadline, tx.and_then(Tx::expiry_marks)) {
        (Some(deadline), Some(marks)) => marks.note_alive(table, key, deadline),
        _ => Ok(()),
    }
}

/// How many rows of these tables, one table for each row, are expected to fit into one call to a store. At least 1.
fn rows_in_next_call(tables: &[&Known]) -> usize {
    let mut bytes = 0;
    let fitting = tables.iter().take_while(|known| {
        bytes += known.longest().filter(|longest| *longest > 1).unwrap_or(UNSEEN_VALUE_BYTES);
        bytes <= CALL_BYTES_MAX
    });
    fitting.count().max(1)
}

impl Miss {
    fn is_wanted_from(&self, store: usize) -> bool {
        self.store == store && self.fetched.is_none()
    }
}

/// The means to read at one snapshot without waiting. It exists only while this process has all commits of the snapshot
/// and the kinds of all tables in memory.
#[derive(Clone)]
pub(super) struct Memory<'h> {
    pub driver: &'h Driver,
    pub catalog: Arc<Catalog>,
    pub snapshot: Arc<Snapshot>,
}

impl<'h> Memory<'h> {
    /// Returns `None` if the process would first have to ask the sequencer or a store. So it does if the cache is locked,
    /// unless `may_wait_for_lock` is set.
    pub fn at(driver: &'h Driver, snapshot: Arc<Snapshot>, may_wait_for_lock: bool) -> Option<Memory<'h>> {
        let catalog = driver.lock_mirror(may_wait_for_lock)?.catalog_at(&snapshot)?;
        driver.has_admitted(&snapshot).then_some(Memory { driver, catalog, snapshot })
    }

    /// Whether the feed still keeps this value's catalog up to date. Waits for the lock of the cache.
    pub fn has_live_catalog(&self) -> bool {
        self.driver.catalog_at(&self.snapshot).is_some_and(|live| Arc::ptr_eq(&live, &self.catalog))
    }

    /// Locks the mirror of the feed with its cache, or else returns the outcome of the read.
    pub fn lock_mirror(&self, context: &ReadContext) -> Result<MutexGuard<'h, Mirror>, Recalled> {
        let mirror = self.driver.lock_mirror(context.may_wait_for_lock).ok_or(Recalled::Busy)?;
        // A restore of the sequencer may have emptied the mirror since the snapshot was taken.
        mirror.covers(self.snapshot.id.boot, self.snapshot.csn).map_err(|_| Recalled::NeedsThread)?;
        Ok(mirror)
    }

    /// Writes the values of `keys` to `result`, or else notes the rows that are not in memory in `misses`. `tx` is the
    /// reading transaction, if there is one. The caller has to check afterwards that the snapshot is not too old.
    pub fn get(
        &self,
        known: &Arc<Known>,
        keys: &[&[u8]],
        tx: Option<&Tx<'_>>,
        misses: &mut Misses,
        context: &mut ReadContext,
        result: &mut ResultWriter<'_>,
    ) -> Result<Recalled, Error> {
        if keys.len() > KEYS_MAX {
            return Ok(Recalled::NeedsThread);
        }
        Ok(match self.look_up(known, keys, tx, misses, context, result)? {
            Recalled::Answered { .. } => self.next_store(misses),
            unanswered => unanswered,
        })
    }

    /// The first half of [`Memory::get`], which a query repeats for each of its tables. [`Recalled::Answered`] only means
    /// that each key has either its value in `result` or its row in `misses`. [`Memory::next_store`] has to follow.
    #[inline(always)]
    pub fn look_up(
        &self,
        known: &Arc<Known>,
        keys: &[&[u8]],
        tx: Option<&Tx<'_>>,
        misses: &mut Misses,
        context: &mut ReadContext,
        result: &mut impl ValueSink,
    ) -> Result<Recalled, Error> {
        let table = &known.table;
        if !known.is_stored {
            return Ok(Recalled::NeedsThread);
        } else if table.is_counters() {
            return self.look_up_counters(table, keys, tx, context, |value| result.value(value));
        }
        let mirror = match self.lock_mirror(context) {
            Ok(mirror) => mirror,
            Err(outcome) => return Ok(outcome),
        };
        let row = &mut context.scratch;
        // Values with a time to live expire without any entry in the feed, so the cache would not notice.
        let uses_cache = !table.expires();
        for key in keys {
            table.encode_row(key, row)?;
            let mut own_write = None;
            if let Some(tx) = tx {
                tx.note_read(table, row)?;
                own_write = tx.writes().get(row);
            }
            let value = if let Some(value) = own_write {
                value
            } else if let Some(miss) = misses.rows.iter().find(|miss| miss.row == *row) {
                match &miss.fetched {
                    // The table's kind has changed since the row was missed.
                    _ if !Arc::ptr_eq(&miss.known, known) => return Ok(Recalled::NeedsThread),
                    Some(Gathered::Found(Some(version))) if has_outlived(table, version, tx) => match tx {
                        Some(tx) if must_note_expiries(tx) => return Ok(Recalled::NeedsThread),
                        _ => None,
                    },
                    Some(Gathered::Found(Some(Version { pointer, value: Some(value) }))) => {
                        let start = envelope::start_of_life(*pointer, Some(value));
                        note_alive(tx, table, key, table.deadline_of(start, None))?;
                        Some(&value[..])
                    }
                    Some(Gathered::Found(_)) => None,
                    Some(Gathered::Unsettled) => return Ok(Recalled::NeedsThread),
                    None => continue,
                }
            } else if uses_cache && let Some(version) = mirror.cached(row, &self.snapshot) {
                version.and_then(|version| version.value)
            } else {
                // The store is looked up later, because the map's lock must not be taken under the mirror's.
                misses.rows.push(Miss { known: Arc::clone(known), row: row.clone(), store: usize::MAX, fetched: None });
                continue;
            };
            let value = match value {
                Some(stored) if envelope::is_envelope(stored) => match tx {
                    // A transaction's own write has a deadline that is not before the transaction's pointer.
                    Some(tx) => match envelope::open(stored).alive_at(tx.expiry_time()) {
                        None if must_note_expiries(tx) => return Ok(Recalled::NeedsThread),
                        alive => {
                            note_alive(Some(tx), table, key, envelope::open(stored).deadline)?;
                            alive
                        }
                    },
                    // A snapshot alone does not tell the time.
                    None => return Ok(Recalled::NeedsThread),
                },
                value => value,
            };
            let len = value.map_or(0, <[u8]>::len);
            known.note_value(len);
            if result.bytes() + len > SHARED_BYTES_MAX {
                return Ok(Recalled::NeedsThread);
            }
            result.value(value);
        }
        Ok(Recalled::Answered { has_more: false })
    }

    /// Decides how a read goes on that has passed over all its keys.
    #[inline]
    pub fn next_store(&self, misses: &mut Misses) -> Recalled {
        let mut first_store = None;
        for miss in misses.rows.iter_mut().filter(|miss| miss.fetched.is_none()) {
            miss.store = self.driver.store_of(&miss.row);
            first_store.get_or_insert(miss.store);
        }
        let Some(store) = first_store else { return Recalled::Answered { has_more: false } };
        // Many requests share a call to the store, so each may bring only small values. The first read of a table shows
        // how long its values are.
        let expected_bytes: Option<usize> = misses.rows.iter().map(|miss| miss.known.longest()).sum();
        if expected_bytes.is_none_or(|bytes| bytes > SHARED_BYTES_MAX) {
            return Recalled::NeedsThread;
        }
        misses.snapshot.get_or_insert_with(|| Arc::clone(&self.snapshot));
        Recalled::Missing { store }
    }

    /// Writes the first `limit` entries of a range of rows to `result`, if the cache has them. The table must have a
    /// stored kind without counters or a time to live, and `tx` must have no own writes in the range. `note`
    /// learns how far the scan has come.
    pub fn scan(
        &self,
        known: &Known,
        (rows, limit): (Range<&[u8]>, usize),
        (tx, note): (&Tx<'_>, Option<&ScanNote>),
        context: &mut ReadContext,
        result: &mut impl PageSink,
    ) -> Recalled {
        debug_assert!(
            known.is_stored && !known.table.is_counters() && !known.table.expires(),
            "the table is not plain"
        );
        debug_assert!(tx.writes().range(rows.start, rows.end).next().is_none(), "the scan would miss own writes");
        let mirror = match self.lock_mirror(context) {
            Ok(mirror) => mirror,
            Err(outcome) => return outcome,
        };
        let key = &mut context.scratch;
        let now = tx.expiry_time();
        let mut count = 0;
        result.begin_page();
        let reached = mirror.cache.spans.scan(rows, result.order(), self.snapshot.csn, |row, _, stored| {
            let opened = envelope::open(stored);
            let Some(value) = opened.alive_at(now) else {
                return if must_note_expiries(tx) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) };
            };
            if result.bytes() + value.len() > SHARED_BYTES_MAX || !known.table.decode_key(row, key) {
                return ControlFlow::Break(());
            }
            if count == 0 {
                let entry_bytes = key.len() + value.len();
                let expected = limit.min(RESERVED_BYTES_MAX / entry_bytes.max(1));
                result.reserve_entries(expected, expected * entry_bytes);
            }
            if note_alive(Some(tx), &known.table, key, opened.deadline).is_err() {
                return ControlFlow::Break(());
            }
            result.entry(key, value);
            count += 1;
            match note {
                Some(note) if count == limit && result.looks_ahead() => note.see_next(key),
                Some(note) if count + 1 >= limit => note.reach(key, result.order()),
                _ => {}
            }
            if count < limit { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
        });
        let has_more = match reached {
            Reached::End => false,
            Reached::Stop if count == limit => true,
            Reached::Stop | Reached::Gap(_) => return Recalled::NeedsThread,
        };
        if let Some(note) = note.filter(|_| !has_more) {
            note.end();
        }
        result.end_page(has_more);
        Recalled::Answered { has_more }
    }

    /// The number of the store that has all these keys. `None` if they are in several stores, or if that is not known.
    pub fn only_store(&self, table: &str, keys: &[&[u8]]) -> Option<usize> {
        let known = self.catalog.get(table).filter(|_| keys.len() <= KEYS_MAX)?;
        let mut stores = keys.iter().map(|key| Some(self.driver.store_of(&known.table.row(key).ok()?)));
        let first = stores.next()??;
        stores.all(|store| store == Some(first)).then_some(first)
    }
}
