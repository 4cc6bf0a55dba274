//! The engine of an empty or a direct store: fjall, with its journal and its own threads.
//!
//! fjall leaves it to its worker threads to *seal* a full memtable, which means to replace it with an empty memtable
//! and queue it for a flush. Until then, each write adds a request to the workers' bounded queue. The worker that seals
//! the memtable then waits for space in that same queue. With one processor there is no other worker to make space, so
//! nothing is ever flushed again (fjall-rs/fjall#323). Therefore the writers seal a memtable themselves, shortly before
//! fjall would ask a worker. A second worker would also prevent the deadlock, but it spins while the first worker
//! compacts.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use fjall::{AbstractTree, Database, Keyspace, PersistMode, SeqNo, Slice};
use lsm_tree::Guard;
use seriatim_core::WritePointer;

use super::durable::Durable;
use super::error::failed_to;
use super::files::{free_bytes, sync_parents};
use super::memory::keyspace_options;
use super::opening::Opening;
use super::recovery::Verified;
use super::rows::{Entries, KeyBounds, Rows};
use super::shared_sync::{SharedSync, SyncError};
use super::{ANCHOR, REMOVALS_PER_BATCH, ROW_BYTES_MAX, check_lengths, doubtful, encode, key};
use crate::partitions::Order;
use crate::{BoxError, Durability, RowVersion, StoreError, lock};

const KEYSPACE: &str = "seriatim_rows";
/// The size above which a writer replaces the memtable with an empty memtable. It is 1 MiB below the size at which
/// fjall would ask its worker threads to do that, which can deadlock.
const MEMTABLE_BYTES_MAX: u64 = 63 << 20;
/// The number of replayed items from which the first write after an opening seals the memtable. The next opening would
/// otherwise replay those items again. Fewer items are replayed in under a tenth of a second.
const REPLAYED_ITEMS_MIN: usize = 20_000;

pub(super) struct DirectStore {
    pub database: Database,
    pub rows: Keyspace,
    durability: Durability,
    syncs: SharedSync,
    /// The state for syncing the journal. `syncs` lets only one caller sync at a time, and only that caller locks this
    /// mutex.
    pub durable: Mutex<Durable>,
    /// Held by a writer while it replaces a full memtable with an empty memtable, so that a second writer does not
    /// replace the new, empty memtable too.
    sealing: Mutex<()>,
    /// The ID of a memtable that the opening took long to replay. That memtable counts as full at any size, unless the
    /// disk lacks the space to flush it.
    replayed_memtable: Option<u64>,
    /// Whether this process has put a row. Its transaction may put further rows, even if all rows are removed now.
    was_written: AtomicBool,
}

impl DirectStore {
    /// Drops what a crash has left half written, and lets fjall open the directory.
    pub fn open(opening: &Opening, verified: Verified) -> Result<DirectStore, BoxError> {
        let directory = &opening.directory;
        // This release creates the sync mark, the file that records how much is durable, before any data. So data
        // without that file was written by an earlier release.
        let is_from_earlier_release = verified.mark.is_none() && verified.has_data();
        let mark = verified.repair_for_fjall()?;
        let database = Database::builder(directory).cache_size(opening.sizes.cache_bytes).open()?;
        sync_parents(directory).map_err(failed_to("sync the parents of", directory))?;
        let rows = database.keyspace(KEYSPACE, keyspace_options)?;
        if is_from_earlier_release {
            anchor_in_tables(&database, &rows)?;
        }
        let durable = Mutex::new(Durable::new(opening, &rows, mark)?);
        let memtable = rows.tree.active_memtable();
        Ok(DirectStore {
            database,
            rows,
            durability: opening.durability,
            syncs: SharedSync::default(),
            durable,
            sealing: Mutex::default(),
            replayed_memtable: (memtable.len() >= REPLAYED_ITEMS_MIN).then(|| memtable.id()),
            was_written: AtomicBool::new(false),
        })
    }

    /// Whether the store can become logged without a conversion. No other call may run meanwhile.
    pub fn is_unused(&self) -> bool {
        !self.was_written.load(Ordering::Relaxed) && self.rows.range(..ANCHOR.to_vec()).next().is_none()
    }

    /// Writes one version of a row as one record of the journal, without a sync.
    pub fn put(
        &self,
        action: &'static str,
        row: &[u8],
        version: WritePointer,
        value: Option<&[u8]>,
    ) -> Result<(), StoreError> {
        check_lengths(action, row, value)?;
        if !self.was_written.load(Ordering::Relaxed) {
            self.was_written.store(true, Ordering::Relaxed);
        }
        self.rows.insert(key(row, version), encode(value)).map_err(doubtful(action))?;
        self.seal_full_memtable().map_err(doubtful(action))
    }

    pub fn remove_all(&self, versions: &[RowVersion<'_>]) -> fjall::Result<()> {
        for versions in versions.chunks(REMOVALS_PER_BATCH) {
            let mut batch = self.database.batch();
            for (row, version) in versions {
                // A longer row cannot have been stored, and its key would make fjall panic.
                if row.len() <= ROW_BYTES_MAX {
                    batch.remove(&self.rows, key(row, *version));
                }
            }
            batch.insert(&self.rows, ANCHOR, encode(None));
            batch.commit()?;
            self.seal_full_memtable()?;
        }
        Ok(())
    }

    fn seal_full_memtable(&self) -> fjall::Result<()> {
        let is_full = || {
            let memtable = self.rows.tree.active_memtable();
            let is_replayed = Some(memtable.id()) == self.replayed_memtable;
            memtable.size() > MEMTABLE_BYTES_MAX || (is_replayed && has_space_for_flush(&self.rows))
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

    /// Makes the writes so far as durable as the store was opened to make them.
    pub fn flush(&self) -> Result<(), SyncError> {
        match self.durability {
            // Every insert and remove has written its journal record to the operating system before it returns.
            Durability::Process => Ok(()),
            Durability::Sync => self.sync(),
        }
    }

    pub fn sync(&self) -> Result<(), SyncError> {
        self.syncs.run(|| lock(&self.durable).sync(&self.database, &self.rows))
    }
}

impl Rows for DirectStore {
    fn get(&self, key: &[u8]) -> lsm_tree::Result<Option<Slice>> {
        self.rows.tree.get(key, SeqNo::MAX)
    }

    /// The keyspace's own `range` makes the same call, but also registers a snapshot that it does not read from.
    fn range_in(&self, order: Order, bounds: KeyBounds<'_>) -> Entries {
        Box::new(order.arrange(self.rows.tree.range::<&[u8], _>(bounds, SeqNo::MAX, None)).map(Guard::into_inner))
    }
}

impl Drop for DirectStore {
    /// Syncs the journal and then the sync mark, the file that records how much is durable, so that the mark on disk
    /// covers every write. Errors are ignored: the mark then keeps an earlier position, which is still a valid lower
    /// bound of what is durable.
    fn drop(&mut self) {
        if self.sync().is_ok() {
            self.durable.get_mut().unwrap_or_else(PoisonError::into_inner).sync_mark().ok();
        }
    }
}

/// Writes the dummy key [`ANCHOR`] after all existing records, and waits until fjall has flushed it to a table.
///
/// This is needed when a store of an earlier release is first opened. Such a release did not add this key to its
/// removals, so its last records may be removals. When compaction dropped those, the store would seem to have lost its
/// newest data.
fn anchor_in_tables(database: &Database, rows: &Keyspace) -> fjall::Result<()> {
    rows.insert(ANCHOR, encode(None))?;
    flush_memtable(database, rows)
}

/// Whether the disk has ample space for a table with the memtable's items. A failed flush stops all writes.
fn has_space_for_flush(rows: &Keyspace) -> bool {
    free_bytes(rows.path()).is_some_and(|free| free / 2 >= rows.tree.active_memtable().size())
}

/// Seals the memtable, and waits until fjall has flushed it to a table.
fn flush_memtable(database: &Database, rows: &Keyspace) -> fjall::Result<()> {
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

#[cfg(test)]
pub(super) mod tests {
    use std::path::Path;

    use super::super::memory::Sizes;
    use super::super::rows::read_row;
    use super::super::scan::scan_rows;
    use super::super::{VALUE, journal, mark};
    use super::*;
    use crate::{Budget, PageLimits, Versions};

    pub fn opening(directory: impl AsRef<Path>, durability: Durability) -> Opening {
        Opening::new(directory.as_ref().into(), durability, Sizes::default())
    }

    impl DirectStore {
        pub fn at(directory: impl AsRef<Path>, durability: Durability) -> DirectStore {
            let opening = opening(directory, durability);
            DirectStore::open(&opening, Verified::new(&opening.directory).unwrap()).unwrap()
        }

        pub fn write(&self, row: &[u8], version: WritePointer, value: Option<&[u8]>) {
            self.put("put", row, version, value).unwrap();
        }

        pub fn write_synced(&self, row: &[u8], version: WritePointer, value: Option<&[u8]>) {
            self.write(row, version, value);
            self.flush().unwrap();
        }

        pub fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
            read_row(self, row, WritePointer(0)..=at_most, limit, &mut Budget::unlimited())
        }
    }

    /// A full memtable that is left to fjall's workers could deadlock them.
    #[test]
    fn put_that_fills_the_memtable_seals_it() {
        let directory = tempfile::tempdir().unwrap();
        let store = DirectStore::at(&directory, Durability::Process);
        let value = vec![0; 1 << 19];
        for number in 1..=140 {
            store.write(b"row", WritePointer(number), Some(&value));
            assert!(store.rows.tree.active_memtable().size() <= MEMTABLE_BYTES_MAX, "after write {number}");
        }
    }

    #[test]
    fn first_write_after_a_long_replay_seals_the_memtable() {
        let directory = tempfile::tempdir().unwrap();
        let store = DirectStore::at(&directory, Durability::Process);
        let version = WritePointer(1);
        let mut batch = store.database.batch();
        for row in 0..REPLAYED_ITEMS_MIN {
            batch.insert(&store.rows, key(&row.to_be_bytes(), version), encode(None));
        }
        batch.commit().unwrap();
        drop(store);
        let store = DirectStore::at(&directory, Durability::Process);
        let unflushed_items = || store.rows.tree.active_memtable().len();
        assert!(unflushed_items() >= REPLAYED_ITEMS_MIN, "a reader flushes nothing");
        store.write(b"first", version, None);
        store.write(b"second", version, None);
        assert_eq!(unflushed_items(), 1);
    }

    #[test]
    fn no_flush_begins_after_fjall_has_failed() {
        let directory = tempfile::tempdir().unwrap();
        let store = DirectStore::at(&directory, Durability::Process);
        store.write(b"row", WritePointer(1), None);
        std::fs::remove_dir(store.rows.path().join("tables")).unwrap();
        flush_memtable(&store.database, &store.rows).unwrap_err();
        store.rows.tree.insert(key(b"row", WritePointer(2)), encode(None), 100);
        flush_memtable(&store.database, &store.rows).unwrap_err();
        assert_eq!(store.rows.tree.sealed_memtable_count(), 1);
    }

    #[test]
    fn syncs_follow_fjall_to_its_next_journal() {
        let directory = tempfile::tempdir().unwrap();
        let store = DirectStore::at(&directory, Durability::Sync);
        let kept = directory.path().join("kept");
        std::fs::hard_link(directory.path().join("0.jnl"), &kept).unwrap();
        let mut value = vec![0; 1 << 20];
        fastrand::fill(&mut value);
        // 70 MiB are enough to fill both a journal and a memtable.
        for version in 1..=70 {
            store.write_synced(b"row", WritePointer(version), Some(&value));
        }
        let mut version = 70;
        while directory.path().join("0.jnl").exists() {
            version += 1;
            store.write_synced(b"row", WritePointer(version), None);
        }
        store.write_synced(b"last", WritePointer(1), None);
        assert!(store.durable.lock().unwrap().journal.path.ends_with("1.jnl"));
        let mark = mark::Mark::read(directory.path()).unwrap().unwrap();
        let next = journal::Journal::read(1, directory.path().join("1.jnl"), None).unwrap();
        let sealed = journal::Journal::read(0, kept, None).unwrap();
        assert_eq!(journal::sealed_position(&std::fs::File::open(&sealed.path).unwrap()).unwrap(), sealed.position());
        assert!(
            mark.journal == 1 && (sealed.position()..=next.numbers.unwrap().first).contains(&mark.sealed[0]),
            "{mark:?}"
        );
        assert!(store.rows.tree.get_highest_persisted_seqno() >= Some(sealed.position() - 1));
        drop(store);
        let store = DirectStore::at(&directory, Durability::Sync);
        assert_eq!(store.versions(b"row", WritePointer::MAX, usize::MAX).unwrap().newest.len() as u64, version);
    }

    #[test]
    fn journal_may_end_with_a_record_of_65_536_removals() {
        let directory = tempfile::tempdir().unwrap();
        let store = DirectStore::at(&directory, Durability::Sync);
        let mut batch = store.database.batch();
        for version in 0..1 << 16 {
            batch.remove(&store.rows, key(b"row", WritePointer(version)));
        }
        batch.commit().unwrap();
        let journal = journal::Journal::read(0, directory.path().join("0.jnl"), None).unwrap();
        let sealed = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&sealed, &std::fs::read(&journal.path).unwrap()[..journal.end as usize]).unwrap();
        assert_eq!(journal::sealed_position(sealed.as_file()).unwrap(), journal.position());
    }

    #[test]
    fn flush_syncs_while_a_new_memtable_gets_its_first_record() {
        let directory = tempfile::tempdir().unwrap();
        let store = DirectStore::at(&directory, Durability::Sync);
        store.write_synced(b"row", WritePointer(1), None);
        store.write(b"row", WritePointer(2), None);
        let written = store.rows.tree.get_highest_seqno().unwrap();
        store.rows.tree.rotate_memtable().unwrap();
        // Imitate another thread that has inserted the first record into the new memtable, but has not yet noted its
        // sequence number. The memtable then reports 0 as its highest number.
        store.rows.tree.insert(key(b"other", WritePointer(3)), encode(None), 0);
        store.flush().unwrap();
        assert!(store.durable.lock().unwrap().mark.position > written);
    }

    #[test]
    fn malformed_keys_and_values_are_errors() {
        let directory = tempfile::tempdir().unwrap();
        let store = DirectStore::at(&directory, Durability::Process);
        store.rows.insert(key(b"row", WritePointer(1)), [7]).unwrap();
        store.rows.insert(b"short", [VALUE]).unwrap();
        assert!(matches!(store.versions(b"row", WritePointer::MAX, 1), Err(StoreError::Corrupt { .. })));
        let all = scan_rows(&store, b"s", b"t", WritePointer::MAX, PageLimits::default());
        assert!(matches!(all, Err(StoreError::Corrupt { .. })));
    }
}
