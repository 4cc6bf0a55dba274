//! The partitions of a logged database. They are stored in the same fjall keyspace that a direct database would use.
//!
//! ```text
//! FD · partition u16 · row       the rows of a partition
//! FF×8 "h2" · partition u16      the partition's header, as version 0
//! FF×8 'm'                       the manifest, as version 0
//! ```
//!
//! A partition's header records how far the partition has applied the feed of commits. A [`Step`] is one atomic change
//! of a partition's rows and header. It is written as one record of fjall's journal, so a crash keeps all steps up to
//! some point and loses the later ones.
//!
//! fjall's readers can see a part of a record. So a step holds its partition's lock exclusively while it writes, and a
//! read shares that lock. Before the write, the step searches for the versions to remove. That takes much longer, so it
//! keeps only other writers out.
//!
//! An empty store becomes direct or logged by one compare-and-swap of its [`DatabaseKind`], before the first write. So
//! the creation of a logged database and the first direct put cannot both succeed.

use std::collections::{BTreeMap, HashMap};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU8, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use fjall::Keyspace;
use rustc_hash::FxHashMap;
use seriatim_core::WritePointer;

use super::gaps::Gaps;
use super::scan::{Cursor, read_page};
use super::{ANCHOR, FjallStore, ShortBytes, TOMBSTONE, decode, doubtful, encode, fence, key};
use crate::lock;
use crate::store::partitions::convertible::Convertible;
use crate::store::partitions::{
    ADD, APPLY, Answer, CONFIRM, CREATE, Confirmation, Header, Partition, Partitions, Put, Query, READ, REPLACE, Read,
    Step, StepRows, StoreIsDirect, StoreIsLogged, Wait, check_steps, row_page, without_prefix,
};
use crate::store::{Budget, Page, RESERVED, Store, StoreError};

/// The number of locks for all partitions of a store. Partition `n` uses lock `n % LOCKS`.
pub(super) const LOCKS: usize = 16;
/// The first byte of every stored row of a partition. No row of a direct database starts with this byte, so the
/// keyspace can hold both kinds of rows during a conversion.
pub(super) const PARTITION_ROWS: u8 = 0xfd;
/// The length of the prefix before each row of a partition: [`PARTITION_ROWS`] and the partition's number.
const PREFIX_BYTES: usize = 3;
const ROW_BYTES_MAX: usize = FjallStore::ROW_BYTES_MAX - PREFIX_BYTES;

/// The maximum number of rows in one [`Floors`] cache. A full map is emptied before the next row is added.
const FLOORS_MAX: usize = 256;

/// A cache that maps a stored row to its *floor*: a write pointer below which the row has no version. A row is added
/// when one removal takes several of its versions.
///
/// fjall's iterators step over each removed key until a compaction drops it. Reads and removals stop at the floor
/// instead. Without that, a row that is written often would get slower with every removal.
type Floors = HashMap<Arc<[u8]>, WritePointer>;

/// What is kept in memory about the partitions that share a lock. All of it only saves work, and may be forgotten.
/// Readers add to the parts that have a mutex, while they share the lock.
#[derive(Default)]
pub(super) struct Hints {
    floors: Floors,
    gaps: Mutex<Gaps>,
    /// The stored headers that have been read or written. The absence of a header is not cached, so adding a partition
    /// need not change this.
    headers: Mutex<FxHashMap<Partition, Header>>,
}

/// Whether the store belongs to a direct or a logged database. A store that was opened without the manifest of a logged
/// database stays undecided until its first write. Relaxed ordering is enough, because the value guards no other
/// memory.
pub(super) struct DatabaseKind(AtomicU8);

impl DatabaseKind {
    const UNWRITTEN: u8 = 0;
    const DIRECT: u8 = 1;
    const LOGGED: u8 = 2;

    pub fn of(rows: &Keyspace) -> fjall::Result<DatabaseKind> {
        let kind = if rows.contains_key(manifest_key())? { DatabaseKind::LOGGED } else { DatabaseKind::UNWRITTEN };
        Ok(DatabaseKind(AtomicU8::new(kind)))
    }

    pub fn is_logged(&self) -> bool {
        self.0.load(Ordering::Relaxed) == DatabaseKind::LOGGED
    }

    /// Marks an undecided store as direct, and fails if the store is logged. Every direct put calls this first.
    pub fn claim_direct(&self, action: &'static str) -> Result<(), StoreError> {
        if self.claim(DatabaseKind::DIRECT) { Ok(()) } else { Err(StoreIsLogged::refusal(action)) }
    }

    /// Marks the store as logged even if it was direct, when a conversion begins. A direct write may still be under way
    /// then; the later phases of the conversion wait for such writes.
    pub fn set_logged(&self) {
        self.0.store(DatabaseKind::LOGGED, Ordering::Relaxed);
    }

    /// Marks a logged store as direct again, when a conversion is undone.
    pub fn set_direct(&self) {
        self.0.store(DatabaseKind::DIRECT, Ordering::Relaxed);
    }

    /// Gives an undecided store this kind. Returns whether the store has this kind afterwards.
    fn claim(&self, kind: u8) -> bool {
        if self.0.load(Ordering::Relaxed) == kind {
            return true;
        }
        match self.0.compare_exchange(DatabaseKind::UNWRITTEN, kind, Ordering::Relaxed, Ordering::Relaxed) {
            Ok(_) => true,
            Err(found) => found == kind,
        }
    }
}

pub(super) fn manifest_key() -> Vec<u8> {
    key(&[&RESERVED[..], b"m"].concat(), WritePointer(0))
}

pub(super) fn header_key(partition: Partition) -> Vec<u8> {
    key(&[&RESERVED[..], b"h2", &partition.to_be_bytes()].concat(), WritePointer(0))
}

fn stored_row(partition: Partition, row: &[u8]) -> ShortBytes {
    let mut stored = ShortBytes::with_capacity(PREFIX_BYTES + row.len());
    stored.push(PARTITION_ROWS);
    stored.extend_from_slice(&partition.to_be_bytes());
    stored.extend_from_slice(row);
    stored
}

/// Reads the headers of all partitions in a store. `scan` returns a page of the store's rows between a start and an
/// end, so that this works both for an open store and for the preview of a closed store.
#[cfg(feature = "embedded")]
pub(super) fn headers_in(
    scan: impl Fn(&[u8], &[u8], crate::store::PageLimits) -> Result<Page, StoreError>,
) -> Result<Vec<Header>, StoreError> {
    let mut headers = Vec::new();
    let mut next = Some([&RESERVED[..], b"h"].concat());
    while let Some(start) = next {
        let page = scan(&start, &[&RESERVED[..], b"i"].concat(), Default::default())?;
        for version in page.rows.iter().flat_map(|found| &found.versions.newest) {
            headers.push(Header::decode(version.value.as_deref().unwrap_or_default())?);
        }
        next = page.next;
    }
    Ok(headers)
}

impl FjallStore {
    fn partition_lock(&self, partition: Partition) -> &RwLock<Hints> {
        &self.locks[usize::from(partition) % LOCKS]
    }

    fn value(&self, action: &'static str, key: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
        self.check_process(action)?;
        self.rows.get(key).map_err(doubtful(action))?.map_or(Ok(None), |value| decode(&value))
    }

    pub(super) fn header(&self, action: &'static str, partition: Partition) -> Result<Option<Header>, StoreError> {
        self.value(action, &header_key(partition))?.as_deref().map(Header::decode).transpose()
    }

    /// Like [`FjallStore::header`], but from memory if possible. `hints` come from the partition's lock.
    fn cached_header(
        &self,
        action: &'static str,
        partition: Partition,
        hints: &Hints,
    ) -> Result<Option<Header>, StoreError> {
        if let Some(header) = lock(&hints.headers).get(&partition) {
            return Ok(Some(*header));
        }
        let header = self.header(action, partition)?;
        if let Some(header) = header {
            lock(&hints.headers).insert(partition, header);
        }
        Ok(header)
    }

    /// Makes the store logged. It first raises the [`fence`], a deliberate defect in the store's files that keeps
    /// earlier releases from opening the store, and then writes the manifest and the partitions' first headers as one
    /// atomic record.
    pub(super) fn write_manifest(
        &self,
        action: &'static str,
        manifest: &[u8],
        partitions: &[Partition],
        header: Header,
    ) -> Result<(), StoreError> {
        fence::raise(&self.directory).map_err(doubtful(action))?;
        let mut batch = self.database.batch();
        batch.insert(&self.rows, manifest_key(), encode(Some(manifest)));
        for partition in partitions {
            batch.insert(&self.rows, header_key(*partition), encode(Some(&header.encode())));
        }
        self.write_batch(action, batch)
    }

    /// Reads a partition's header and the rows that `query` asks for. The partition's lock is held for both, so the
    /// rows match the header.
    fn answer(&self, action: &'static str, partition: Partition, query: &Query) -> Result<Answer, StoreError> {
        self.check_process(action)?;
        let hints = self.partition_lock(partition).read().unwrap_or_else(PoisonError::into_inner);
        let Some(header) = self.cached_header(action, partition, &hints)? else { return Ok(Answer::default()) };
        let stored = |row| stored_row(partition, row);
        let page = match query {
            Query::Header => Page::default(),
            Query::Row { row, at_most, limit } => {
                let stored = stored(row);
                let at_least = hints.floors.get(&stored[..]).map_or(WritePointer(0), |floor| *floor.min(at_most));
                row_page(row, self.read_row(&stored, at_least..=*at_most, (*limit).max(1), Budget::page())?)
            }
            Query::Range { start, end, at_most, limits, share } => {
                let start = stored(start);
                let end = stored(end);
                let cursor = Cursor::new(&self.rows, Some(&hints.gaps), &start, &end);
                let page = read_page(cursor, *at_most, *limits, Budget::of_share(*share))?;
                without_prefix(page, PREFIX_BYTES)
            }
        };
        Ok(Answer { header: Some(header), page })
    }

    /// Changes a partition atomically. The closure `change` gets the current header, collects puts and removals in
    /// [`Changes`], and returns the new header. All of that is then written as one record of the journal.
    ///
    /// Returns the new header, or `None` if the store does not have the partition.
    fn change(
        &self,
        action: &'static str,
        partition: Partition,
        change: impl FnOnce(Header, &mut Changes<'_>) -> Result<Header, StoreError>,
    ) -> Result<Option<Header>, StoreError> {
        self.check_process(action)?;
        let _writer = lock(&self.writers[usize::from(partition) % LOCKS]);
        let hints = self.partition_lock(partition).read().unwrap_or_else(PoisonError::into_inner);
        let Some(old) = self.cached_header(action, partition, &hints)? else { return Ok(None) };
        let floors = hints.floors.clone();
        drop(hints);
        let mut changes = Changes { rows: &self.rows, partition, values: BTreeMap::new(), floors, removed_bytes: 0 };
        let new = change(old, &mut changes)?;
        let mut hints = self.partition_lock(partition).write().unwrap_or_else(PoisonError::into_inner);
        // If the write below fails, it may or may not have taken effect, so the partition's header and the floors
        // of its rows are unknown. They therefore stay out of the hints until the write has succeeded.
        hints.floors.clear();
        lock(&hints.headers).remove(&partition);
        let mut written_bytes = 0;
        if new != old || !changes.values.is_empty() {
            let mut batch = self.database.batch();
            let gaps = hints.gaps.get_mut().unwrap_or_else(PoisonError::into_inner);
            for (key, value) in changes.values {
                if let Some(value) = value {
                    written_bytes += (key.len() + value.len()) as u64;
                    gaps.note_put(&key);
                    batch.insert(&self.rows, key, value);
                } else {
                    gaps.note_removal(&key);
                    batch.remove(&self.rows, key);
                }
            }
            // The header is written even if it is unchanged. This insert keeps the record's sequence number in fjall's
            // tables after compaction has dropped the removals. Otherwise the next opening would take the record for
            // lost.
            batch.insert(&self.rows, header_key(partition), encode(Some(&new.encode())));
            self.write_batch(action, batch)?;
        }
        hints.floors = changes.floors;
        lock(&hints.headers).insert(partition, new);
        drop(hints);
        self.reclaimer.note_change(written_bytes, changes.removed_bytes);
        Ok(Some(new))
    }
}

/// The unwritten puts and removals of one [`Step`], which is one atomic change of a partition. Lookups see them on top
/// of the stored rows.
struct Changes<'a> {
    rows: &'a Keyspace,
    partition: Partition,
    /// The new encoded value of each changed key. `None` means that the key is removed.
    values: BTreeMap<Vec<u8>, Option<Vec<u8>>>,
    /// A copy of the cache that has, for some rows, the write pointer below which the row has no version. The copy is
    /// kept up to date with these changes, and replaces the cache after the write.
    floors: Floors,
    /// The bytes of the stored keys and values that these changes remove.
    removed_bytes: u64,
}

impl StepRows for Changes<'_> {
    type Error = StoreError;

    fn put(&mut self, put: &Put<'_>) {
        let row = stored_row(self.partition, put.row);
        if let Some(floor) = self.floors.get_mut(&row[..]) {
            *floor = put.version.min(*floor);
        }
        self.values.insert(key(&row, put.version), Some(encode(put.value)));
    }

    fn is_tombstone(&self, row: &[u8], version: WritePointer) -> Result<Option<bool>, StoreError> {
        let key = key(&stored_row(self.partition, row), version);
        Ok(match self.values.get(&key) {
            Some(value) => value.as_ref().map(|value| **value == [TOMBSTONE]),
            None => self.rows.get(key).map_err(doubtful(APPLY))?.map(|value| *value == [TOMBSTONE]),
        })
    }

    fn remove(&mut self, row: &[u8], versions: RangeInclusive<WritePointer>) -> Result<(), StoreError> {
        let row = stored_row(self.partition, row);
        let (oldest, newest) = versions.into_inner();
        let floor = self.floors.get_mut(&row[..]);
        let from = floor.as_deref().map_or(oldest, |floor| oldest.max(*floor));
        if from > newest {
            return Ok(());
        }
        let keys = key(&row, newest)..=key(&row, from);
        for (_, value) in self.values.range_mut(keys.clone()) {
            *value = None;
        }
        let mut taken = 0;
        for entry in self.rows.range(keys) {
            let (key, value) = entry.into_inner().map_err(doubtful(APPLY))?;
            if self.values.insert(key.to_vec(), None).is_none() {
                self.removed_bytes += (key.len() + value.len()) as u64;
            }
            taken += 1;
        }
        // Only a removal that reaches down to version 0 proves that the row has no version up to `newest`.
        if oldest > WritePointer(0) {
            return Ok(());
        }
        if let Some(floor) = floor {
            *floor = WritePointer(newest.0 + 1);
        } else if taken > 1 {
            if self.floors.len() == FLOORS_MAX {
                self.floors.clear();
            }
            self.floors.insert(Arc::from(&row[..]), WritePointer(newest.0 + 1));
        }
        Ok(())
    }
}

impl Partitions for FjallStore {
    fn manifest(&self) -> Result<Option<Vec<u8>>, StoreError> {
        self.value(READ, &manifest_key())
    }

    /// Returns the store's memory address as its unique name. A directory can be open only once, so no two values of
    /// this type are the same store.
    fn check_creation(&self) -> Result<String, StoreError> {
        Ok(format!("{self:p}"))
    }

    fn create(&self, manifest: &[u8], partitions: &[Partition], header: Header) -> Result<Vec<u8>, StoreError> {
        self.check_process(CREATE)?;
        let _all = self.locks.each_ref().map(|lock| lock.write().unwrap_or_else(PoisonError::into_inner));
        let earlier = self.manifest()?;
        if earlier.is_none() {
            let has_rows = self.rows.range(..ANCHOR.to_vec()).next().is_some();
            if has_rows || !self.kind.claim(DatabaseKind::LOGGED) {
                return Err(StoreIsDirect::refusal());
            }
            self.write_manifest(CREATE, manifest, partitions, header)?;
        }
        self.flush()?;
        Ok(earlier.unwrap_or_else(|| manifest.to_vec()))
    }

    fn add(&self, partition: Partition, header: Header) -> Result<Option<Header>, StoreError> {
        self.check_process(ADD)?;
        let _alone = self.partition_lock(partition).write().unwrap_or_else(PoisonError::into_inner);
        if self.kind.is_logged() && self.header(ADD, partition)?.is_none() {
            self.rows.insert(header_key(partition), encode(Some(&header.encode()))).map_err(doubtful(ADD))?;
        }
        self.header(ADD, partition)
    }

    fn read(&self, reads: &[Read]) -> Result<Vec<Answer>, StoreError> {
        let mut answers = Vec::with_capacity(reads.len());
        for read in reads {
            answers.push(self.answer(READ, read.partition, &read.query)?);
        }
        let searches = reads.iter().filter(|read| !matches!(read.query, Query::Header)).count();
        self.reclaimer.note_reads(searches as u64);
        Ok(answers)
    }

    fn apply(&self, steps: &[Step<'_>]) -> Result<Vec<Option<Header>>, StoreError> {
        check_steps(steps, ROW_BYTES_MAX)?;
        let apply = |step: &Step<'_>| {
            // This loop over atomic changes (steps) can run for long without ever blocking. Yield before each step, or
            // other threads that are ready to run on this processor would wait for whole time slices.
            std::thread::yield_now();
            self.change(APPLY, step.partition, |header, rows| step.run(header, rows))
        };
        steps.iter().map(apply).collect()
    }

    fn replace_header(&self, partition: Partition, old: Header, new: Header) -> Result<Option<Header>, StoreError> {
        self.change(REPLACE, partition, |found, _| Ok(if found == old { new } else { found }))
    }

    fn confirm(&self, partitions: &[Partition], _: u32, _: Wait<'_>) -> Result<Confirmation, StoreError> {
        let headers = partitions.iter().map(|partition| Ok(self.answer(CONFIRM, *partition, &Query::Header)?.header));
        let headers = headers.collect::<Result<_, StoreError>>()?;
        self.flush()?;
        Ok(Confirmation { headers, replicas: 0, confirmed: 0 })
    }

    fn reclaim_space(&self, is_stopping: &mut dyn FnMut() -> bool) {
        if self.check_process("give space back").is_ok() {
            self.reclaimer.clean(is_stopping);
        }
    }

    fn convertible(&self) -> Option<&dyn Convertible> {
        Some(self)
    }
}

#[cfg(test)]
mod tests {
    use seriatim_core::feed::Timeline;

    use super::*;
    use crate::store::Durability;

    #[test]
    fn cached_header_follows_changes_and_an_undone_conversion() {
        let directory = tempfile::tempdir().unwrap();
        let store = FjallStore::open(&directory, Durability::Process).unwrap();
        let header_of = |partition| store.answer(READ, partition, &Query::Header).unwrap().header;
        let [old, new] = [1, 2].map(|number| Header::draft(Timeline(number)));
        store.set_aside(b"manifest", &[0], old).unwrap();
        assert_eq!([0, 16].map(header_of), [Some(old), None]);
        store.add(16, old).unwrap();
        store.replace_header(0, old, new).unwrap();
        assert_eq!([0, 16].map(header_of), [Some(new), Some(old)]);
        store.put_back(&[0, 16], new).unwrap();
        assert_eq!([0, 16].map(header_of), [None, None]);
    }

    #[test]
    fn readers_go_on_while_a_step_is_prepared() {
        let directory = tempfile::tempdir().unwrap();
        let store = FjallStore::open(&directory, Durability::Process).unwrap();
        let [old, new] = [1, 2].map(|number| Header::draft(Timeline(number)));
        store.create(b"manifest", &[0], old).unwrap();
        let prepare = |_, _: &mut Changes<'_>| Ok(if store.partition_lock(0).try_read().is_ok() { new } else { old });
        assert_eq!(store.change(APPLY, 0, prepare).unwrap(), Some(new));
    }
}
