//! Writes to fjall, and enforces the limits that fjall does not enforce safely itself.
//!
//! fjall panics if a key or a value is too long, while it holds the journal's lock. Every later write would then fail.
//! So such a write is refused here, before it reaches fjall.
//!
//! fjall also leaves it to its worker threads to *seal* a full memtable, which means to replace it with an empty
//! memtable and queue it for a flush. Until then, each write adds a request to the workers' bounded queue. The worker
//! that seals the memtable then waits for space in that same queue. With one processor there is no other worker to make
//! space, so nothing is ever flushed again (fjall-rs/fjall#323). Therefore the writers seal a memtable themselves,
//! shortly before fjall would ask a worker. A second worker would also prevent the deadlock, but it spins while the
//! first worker compacts.

use std::time::Duration;

use fjall::{AbstractTree, Database, Keyspace, OwnedWriteBatch, PersistMode};
use seriatim_core::WritePointer;

use super::files::free_bytes;
use super::memory::release_replaced;
use super::{FjallStore, doubtful, encode, key};
use crate::lock;
use crate::partitions::Layout;
use crate::{Store, StoreError};

/// The longest key that fjall can hold or search for.
pub(super) const KEY_BYTES_MAX: usize = u16::MAX as usize;
/// The longest value that a caller can store. It is fjall's limit, less the first byte, which tells a value from a
/// tombstone.
const VALUE_BYTES_MAX: usize = u32::MAX as usize - 1;
/// The size above which a writer replaces the memtable with an empty memtable. It is 1 MiB below the size at which
/// fjall would ask its worker threads to do that, which can deadlock.
const MEMTABLE_BYTES_MAX: u64 = 63 << 20;
/// The same limit for a store of the second layout. A smaller memtable takes less memory, and a scan steps over every
/// value that a row has had in the memtable.
const OVERWRITTEN_MEMTABLE_BYTES_MAX: u64 = 32 << 20;
/// The number of replayed items from which the first write after an opening seals the memtable. The next opening would
/// otherwise replay those items again. Fewer items are replayed in under a tenth of a second.
const REPLAYED_ITEMS_MIN: usize = 20_000;

impl FjallStore {
    /// Writes one version of a row as one record of the journal, without a sync. A row or a value that is too long for
    /// fjall is refused.
    pub(super) fn write_version(
        &self,
        action: &'static str,
        row: &[u8],
        version: WritePointer,
        value: Option<&[u8]>,
    ) -> Result<(), StoreError> {
        let refused = |why: String| StoreError::Refused { action, source: why.into() };
        check_length("row", row, FjallStore::ROW_BYTES_MAX).map_err(refused)?;
        check_length("value", value.unwrap_or_default(), VALUE_BYTES_MAX).map_err(refused)?;
        self.rows.insert(key(row, version), encode(value)).map_err(doubtful(action))?;
        self.seal_full_memtable().map_err(doubtful(action))
    }

    /// Writes a batch of changes as one atomic record of the journal, without a sync.
    pub(super) fn write_batch(&self, action: &'static str, batch: OwnedWriteBatch) -> Result<(), StoreError> {
        batch.commit().map_err(doubtful(action))?;
        self.seal_full_memtable().map_err(doubtful(action))
    }

    fn seal_full_memtable(&self) -> fjall::Result<()> {
        let is_overwritten = self.kind.required_layout() == Some(Layout::Two);
        if is_overwritten {
            release_replaced(&self.rows);
        }
        let bytes_max = if is_overwritten { OVERWRITTEN_MEMTABLE_BYTES_MAX } else { MEMTABLE_BYTES_MAX };
        let is_full = || {
            let memtable = self.rows.tree.active_memtable();
            let is_replayed = Some(memtable.id()) == self.replayed_memtable;
            memtable.size() > bytes_max || (is_replayed && has_space_for_flush(&self.rows))
        };
        if is_full() {
            let _sealing = lock(&self.sealing);
            // Another writer may have sealed the memtable while this writer waited for the mutex.
            if is_full() {
                self.rows.rotate_memtable()?;
            }
        }
        Ok(())
    }
}

/// The ID of the memtable that fjall has just filled from its journal, if that memtable is worth an early flush.
pub(super) fn replayed_memtable(rows: &Keyspace) -> Option<u64> {
    let memtable = rows.tree.active_memtable();
    (memtable.len() >= REPLAYED_ITEMS_MIN).then(|| memtable.id())
}

/// Whether the disk has ample space for a table with the memtable's items. A failed flush stops all writes.
pub(super) fn has_space_for_flush(rows: &Keyspace) -> bool {
    free_bytes(rows.path()).is_some_and(|free| free / 2 >= rows.tree.active_memtable().size())
}

/// Seals the memtable, and waits until fjall has flushed it to a table.
pub(super) fn flush_memtable(database: &Database, rows: &Keyspace) -> fjall::Result<()> {
    // This call fails after a failed write, which may have left half a record in the journal. fjall would still flush,
    // and might start its next journal. The next opening would then take that record for damage.
    database.persist(PersistMode::Buffer)?;
    rows.rotate_memtable()?;
    while rows.tree.sealed_memtable_count() > 0 {
        // This call fails if the flush of the memtable has failed. fjall's own function to wait for a flush would never
        // return in that case.
        database.persist(PersistMode::Buffer)?;
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}

fn check_length(what: &str, bytes: &[u8], max: usize) -> Result<(), String> {
    if bytes.len() > max {
        return Err(format!("a {what} of {} bytes is over the limit of {max}: shorten it", bytes.len()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use seriatim_core::feed::Timeline;

    use super::*;
    use crate::partitions::{Header, Partitions, Position, Put, Step};
    use crate::{Durability, PageLimits, Versions};

    /// Writes 70 MiB, and checks that no write leaves a full memtable for fjall's workers to replace, which could
    /// deadlock.
    fn fill(store: &FjallStore, bytes_max: u64, write: impl Fn(u32, &[u8])) {
        let value = vec![0; 1 << 19];
        for number in 1..=140 {
            write(number, &value);
            assert!(store.rows.tree.active_memtable().size() <= bytes_max, "after write {number}");
        }
    }

    #[test]
    fn put_that_fills_the_memtable_seals_it() {
        let directory = tempfile::tempdir().unwrap();
        let store = FjallStore::open(&directory, Durability::Process).unwrap();
        fill(&store, MEMTABLE_BYTES_MAX, |number, value| {
            store.put(b"row", WritePointer(number.into()), Some(value)).unwrap()
        });
    }

    #[test]
    fn step_that_fills_the_memtable_seals_it() {
        let directory = tempfile::tempdir().unwrap();
        let store = FjallStore::open(&directory, Durability::Process).unwrap();
        let timeline = Timeline(1);
        let bound = WritePointer(0);
        let at = |writes| Position { writes, ..Position::default() };
        let header = Header { timeline, position: at(0), bound, undoing: None };
        store.create(Layout::Two, b"manifest", &[0], header).unwrap();
        fill(&store, OVERWRITTEN_MEMTABLE_BYTES_MAX, |number, value| {
            let overwrites = vec![Put { row: b"row", version: WritePointer(number.into()), value: Some(value) }];
            let from = at(number - 1);
            let to = at(number);
            let step =
                Step { partition: 0, timeline, from, to, puts: Vec::new(), overwrites, removals: Vec::new(), bound };
            assert_eq!(store.apply(&[step]).unwrap()[0].unwrap().position, to);
        });
    }

    #[test]
    fn first_write_after_a_long_replay_seals_the_memtable() {
        let directory = tempfile::tempdir().unwrap();
        let store = FjallStore::open(&directory, Durability::Process).unwrap();
        let version = WritePointer(1);
        let mut batch = store.database.batch();
        for row in 0..REPLAYED_ITEMS_MIN {
            batch.insert(&store.rows, key(&row.to_be_bytes(), version), encode(None));
        }
        store.write_batch("fill", batch).unwrap();
        drop(store);
        let store = FjallStore::open(&directory, Durability::Process).unwrap();
        let unflushed_items = || store.rows.tree.active_memtable().len();
        assert!(unflushed_items() >= REPLAYED_ITEMS_MIN, "a reader flushes nothing");
        store.put(b"first", version, None).unwrap();
        store.put(b"second", version, None).unwrap();
        assert_eq!(unflushed_items(), 1);
    }

    #[test]
    fn row_over_the_limit_is_refused_and_reads_as_absent() {
        let directory = tempfile::tempdir().unwrap();
        let store = FjallStore::open(&directory, Durability::Process).unwrap();
        let longest = vec![7; 65_527];
        let version = WritePointer(1);
        for row in [vec![7; 65_528], vec![7; 70_000]] {
            assert!(store.put(&row, version, None).unwrap_err().is_definite());
            store.remove(&row, version).unwrap();
            assert_eq!(store.versions(&row, WritePointer::MAX, 1).unwrap(), Versions::default());
        }
        // With 40 versions of the longest row, a scan seeks past that row. The key that it seeks is longer than fjall
        // allows.
        for version in 1..=40 {
            store.put(&longest, WritePointer(version), None).unwrap();
        }
        store.put(&[8], version, None).unwrap();
        let lengths = |start: &[u8], end: &[u8]| {
            let limits = PageLimits { versions: 1, ..PageLimits::default() };
            let page = store.scan(start, end, WritePointer::MAX, limits).unwrap();
            Vec::from_iter(page.rows.iter().map(|found| found.row.len()))
        };
        assert_eq!(lengths(&[6; 70_000], &[9; 70_000]), [65_527, 1]);
        assert_eq!(lengths(&[8; 70_000], &[8; 70_001]), [0; 0]);
    }

    #[test]
    fn no_flush_begins_after_fjall_has_failed() {
        let directory = tempfile::tempdir().unwrap();
        let store = FjallStore::open(&directory, Durability::Process).unwrap();
        store.put(b"row", WritePointer(1), None).unwrap();
        std::fs::remove_dir(store.rows.path().join("tables")).unwrap();
        flush_memtable(&store.database, &store.rows).unwrap_err();
        store.rows.tree.insert(key(b"row", WritePointer(2)), encode(None), 100);
        flush_memtable(&store.database, &store.rows).unwrap_err();
        assert_eq!(store.rows.tree.sealed_memtable_count(), 1);
    }
}
