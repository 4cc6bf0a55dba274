//! The default embedded store: row versions in a fjall keyspace.
//!
//! ```text
//! key   = row, !pointer as 8 bytes big-endian     newest first within a row
//! value = 00                                      a tombstone
//!       = 01, bytes                               a value
//! ```
//! fjall trusts the page cache, and takes damage for the end of its journal. So this store verifies fjall's files before it
//! opens them, and records how much of them is synced. `fjall/partitions.rs` has the rows of a logged database.

mod convert;
#[cfg(feature = "embedded")]
mod database;
mod durable;
mod error;
mod fence;
mod files;
mod journal;
mod keyspace;
mod mark;
mod partitions;
#[cfg(feature = "embedded")]
mod preview;
mod recovery;
mod shared_sync;
mod writes;

use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError, RwLock};
use std::time::Duration;

use fjall::{AbstractTree, Database, Keyspace, KeyspaceCreateOptions, PersistMode};
use seriatim_core::WritePointer;

#[cfg(feature = "embedded")]
pub(crate) use self::database::open_database;
use self::durable::Durable;
pub use self::error::OpenError;
use self::partitions::{Cleared, Kind, LOCKS};
use self::recovery::Verified;
use self::shared_sync::{SharedSync, SyncError};
use self::writes::KEY_BYTES_MAX;
use super::partitions::{Partitions, StoreIsLogged};
use super::{Budget, Durability, Location, Page, PageLimits, Row, RowVersion, Store, StoreError, Version, Versions};
use crate::db::fork::process_id;
use crate::error::boxed::BoxError;

const KEYSPACE: &str = "seriatim_rows";
const POINTER_BYTES: usize = 8;
const TOMBSTONE: u8 = 0;
const VALUE: u8 = 1;
/// A key that is written with every removal, and that scans skip. Compaction drops removals, so without it the highest
/// sequence number in the tables could fall, which would look like lost data. It also carries the witnesses of syncs.
const ANCHOR: [u8; 32] = [0xff; 32];

/// Maximum removals in one record of the journal.
const REMOVALS_PER_RECORD: usize = 256;
/// Maximum versions of a row that a scan skips one by one before it seeks.
const STEPS_BEFORE_SEEK: usize = 16;

/// A store in a fjall database.
pub struct FjallStore {
    database: Database,
    rows: Keyspace,
    durability: Durability,
    syncs: SharedSync,
    /// Only the caller that runs a sync locks it.
    durable: Mutex<Durable>,
    /// The process that opened the store.
    pid: u32,
    location: Location,
    directory: PathBuf,
    kind: Kind,
    /// The locks of the partitions.
    locks: [RwLock<Cleared>; LOCKS],
    /// Held throughout a change of a partition that exists, and taken before its lock.
    writers: [Mutex<()>; LOCKS],
    /// Held by the writer that seals a full memtable.
    sealing: Mutex<()>,
}

impl FjallStore {
    /// Opens the store in a directory, which is made with mode 0700 if it is not there. Reads and verifies all its files,
    /// drops a write that a crash has torn, and makes the rest durable.
    ///
    /// # Errors
    /// If another process has locked it, or synced data is damaged or missing; nothing is changed then. See [`OpenError`].
    pub fn open(directory: impl AsRef<Path>, durability: Durability) -> Result<FjallStore, StoreError> {
        let directory = directory.as_ref();
        let open = || FjallStore::open_verified(directory, Verified::new(directory)?, durability);
        open().map_err(|source| StoreError::Refused { action: "open", source })
    }

    fn open_verified(directory: &Path, verified: Verified, durability: Durability) -> Result<FjallStore, BoxError> {
        let is_adopted = verified.mark.is_none() && verified.has_data();
        let (mark, fence) = verified.repair()?;
        let was_fenced = fence.is_some();
        let database = fence::open(directory, fence)?;
        files::sync_parents(directory).map_err(error::failed_to("sync the parents of", directory))?;
        let rows = database.keyspace(KEYSPACE, KeyspaceCreateOptions::default)?;
        let kind = Kind::of(&rows)?;
        // The file was changed by hand, or a crash has interrupted the creation.
        match (kind.is_logged(), was_fenced) {
            (true, false) => fence::raise(directory)?,
            (false, true) => fence::lower(directory)?,
            _ => {}
        }
        if is_adopted {
            anchor_in_tables(&database, &rows)?;
        }
        let durable = Mutex::new(Durable::new(directory, &rows, mark)?);
        let directory = directory.canonicalize()?;
        Ok(FjallStore {
            database,
            rows,
            durability,
            syncs: SharedSync::default(),
            durable,
            pid: process_id(),
            location: Location::of(&directory.to_string_lossy()),
            directory,
            kind,
            writers: Default::default(),
            locks: Default::default(),
            sealing: Mutex::default(),
        })
    }

    fn sync(&self) -> Result<(), SyncError> {
        self.syncs.run(|| self.durable.lock().unwrap_or_else(PoisonError::into_inner).sync(&self.database, &self.rows))
    }

    fn read_row(
        &self,
        row: &[u8],
        [at_least, at_most]: [WritePointer; 2],
        limit: usize,
        mut budget: Budget,
    ) -> Result<Versions, StoreError> {
        let mut versions = Versions::default();
        if row.len() > Self::ROW_BYTES_MAX {
            return Ok(versions);
        }
        for entry in self.rows.range(key(row, at_most)..=key(row, at_least)) {
            let (key, value) = entry.into_inner().map_err(doubtful("read the versions of a row"))?;
            if versions.newest.len() == limit || !budget.take(row, value.len()) {
                versions.more = true;
                break;
            }
            let (_, pointer) = split(&key)?;
            versions.newest.push(Version { pointer, value: decode(&value)? });
        }
        Ok(versions)
    }

    fn scan_rows(
        &self,
        start: &[u8],
        end: &[u8],
        at_most: WritePointer,
        limits: PageLimits,
        mut budget: Budget,
    ) -> Result<Page, StoreError> {
        let mut page = Page::default();
        let mut from = start.to_vec();
        // One iteration per seek. It ends when the page is full or too many versions of a row have been skipped.
        'seek: while from.as_slice() < end {
            let mut current: Vec<u8> = Vec::new();
            let mut taken = 0;
            let mut steps = 0;
            for entry in self.rows.range::<&[u8], _>(key_bounds(&from, end)) {
                let (key, value) = entry.into_inner().map_err(doubtful("scan rows"))?;
                if *key == ANCHOR {
                    continue;
                }
                let (row, pointer) = split(&key)?;
                if row != current {
                    current = row.to_vec();
                    (taken, steps) = (0, 0);
                }
                if pointer > at_most || taken == limits.versions.max(1) {
                    steps += 1;
                    if pointer <= at_most
                        && let Some(last) = page.rows.last_mut()
                    {
                        last.versions.more = true;
                    }
                    if steps == STEPS_BEFORE_SEEK {
                        from = if pointer > at_most {
                            self::key(&current, at_most)
                        } else {
                            // Just past the row's last possible version.
                            [current.as_slice(), &[0xff; POINTER_BYTES], &[0]].concat()
                        };
                        // A seek within a row restarts that row, which has no entry in the page yet.
                        continue 'seek;
                    }
                    continue;
                }
                if page.rows.is_empty() && row == start {
                    budget.admit_first();
                }
                let fits = budget.take(row, value.len());
                if taken == 0 {
                    if !fits || page.rows.len() >= limits.rows.max(1) {
                        page.next = Some(current);
                        return Ok(page);
                    }
                    page.rows.push(Row { row: current.clone(), versions: Versions::default() });
                }
                let last = page.rows.last_mut().expect("pushed with its first version");
                if fits {
                    last.versions.newest.push(Version { pointer, value: decode(&value)? });
                    taken += 1;
                } else {
                    (last.versions.more, taken) = (true, limits.versions);
                }
            }
            break;
        }
        Ok(page)
    }

    fn check_direct(&self, action: &'static str) -> Result<(), StoreError> {
        self.check_process(action)?;
        if self.kind.is_logged() { Err(StoreIsLogged::refusal(action)) } else { Ok(()) }
    }

    /// A forked child would read a stale copy of the memtable and write into its parent's journal.
    fn check_process(&self, action: &'static str) -> Result<(), StoreError> {
        if self.pid == process_id() {
            return Ok(());
        }
        let why = "the store was opened before fork(): open it in the one process that uses it";
        Err(StoreError::Refused { action, source: why.into() })
    }
}

impl Drop for FjallStore {
    /// Leaves an exact mark on the disk. After an error the older one is still right.
    fn drop(&mut self) {
        if self.pid == process_id() && self.sync().is_ok() {
            self.durable.get_mut().unwrap_or_else(PoisonError::into_inner).sync_mark().ok();
        }
    }
}

impl Store for FjallStore {
    const VERSIONED: bool = true;
    const ROW_BYTES_MAX: usize = KEY_BYTES_MAX - POINTER_BYTES;

    fn put(&self, row: &[u8], version: WritePointer, value: Option<&[u8]>) -> Result<(), StoreError> {
        self.check_process("put a version")?;
        self.kind.claim_direct("put a version")?;
        self.write_version("put a version", row, version, value)
    }

    fn remove(&self, row: &[u8], version: WritePointer) -> Result<(), StoreError> {
        self.remove_all(&[(row, version)])
    }

    fn remove_all(&self, versions: &[RowVersion<'_>]) -> Result<(), StoreError> {
        self.check_direct("remove a version")?;
        versions.chunks(REMOVALS_PER_RECORD).try_for_each(|versions| {
            let mut batch = self.database.batch();
            let storable = versions.iter().filter(|(row, _)| row.len() <= Self::ROW_BYTES_MAX);
            storable.for_each(|(row, version)| batch.remove(&self.rows, key(row, *version)));
            batch.insert(&self.rows, ANCHOR, encode(None));
            self.write_batch("remove a version", batch)
        })
    }

    fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        self.check_direct("read the versions of a row")?;
        self.read_row(row, [WritePointer(0), at_most], limit, Budget::unlimited())
    }

    fn versions_page(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        self.check_direct("read the versions of a row")?;
        self.read_row(row, [WritePointer(0), at_most], limit, Budget::page())
    }

    fn scan(&self, start: &[u8], end: &[u8], at_most: WritePointer, limits: PageLimits) -> Result<Page, StoreError> {
        self.check_direct("scan rows")?;
        self.scan_rows(start, end, at_most, limits, Budget::page())
    }

    fn store_location(&self) -> Location {
        self.location.clone()
    }

    /// The open files stay the same, whatever happens to their names.
    fn require_version(&self, _: &[u8], _: WritePointer) -> bool {
        true
    }

    fn partitions(&self) -> Option<&dyn Partitions> {
        Some(self)
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.check_process("sync the journal")?;
        match self.durability {
            // Every insert and remove has written its journal record to the operating system before it returns.
            Durability::Process => Ok(()),
            Durability::Sync => self.sync().map_err(doubtful("sync the journal")),
        }
    }
}

/// Flushes an anchor behind all records. An earlier release wrote none, so its last records may be removals that compaction drops.
fn anchor_in_tables(database: &Database, rows: &Keyspace) -> fjall::Result<()> {
    rows.insert(ANCHOR, encode(None))?;
    rows.rotate_memtable()?;
    while rows.tree.sealed_memtable_count() > 0 {
        // Fails if the flush has, where fjall's own wait would never end.
        database.persist(PersistMode::Buffer)?;
        std::thread::sleep(Duration::from_millis(1));
    }
    Ok(())
}

fn doubtful<E: Into<BoxError>>(action: &'static str) -> impl FnOnce(E) -> StoreError {
    move |source| StoreError::Doubtful { action, source: source.into() }
}

fn key(row: &[u8], pointer: WritePointer) -> Vec<u8> {
    [row, &(!pointer.0).to_be_bytes()].concat()
}

/// The keys in `start..end`. A bound that is too long for fjall is cut, and no key lies between it and what remains.
fn key_bounds<'k>(start: &'k [u8], end: &'k [u8]) -> (Bound<&'k [u8]>, Bound<&'k [u8]>) {
    let cut = |bound: &'k [u8]| (bound.len() > KEY_BYTES_MAX).then(|| &bound[..KEY_BYTES_MAX]);
    (cut(start).map_or(Bound::Included(start), Bound::Excluded), cut(end).map_or(Bound::Excluded(end), Bound::Included))
}

fn split(key: &[u8]) -> Result<(&[u8], WritePointer), StoreError> {
    let (row, pointer) =
        key.split_last_chunk().ok_or_else(|| StoreError::Corrupt { what: "versioned key", bytes: key.to_vec() })?;
    Ok((row, WritePointer(!u64::from_be_bytes(*pointer))))
}

fn encode(value: Option<&[u8]>) -> Vec<u8> {
    match value {
        Some(value) => [&[VALUE], value].concat(),
        None => vec![TOMBSTONE],
    }
}

fn decode(value: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
    match value {
        [TOMBSTONE] => Ok(None),
        [VALUE, bytes @ ..] => Ok(Some(bytes.to_vec())),
        _ => Err(StoreError::Corrupt { what: "value", bytes: value.to_vec() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_survive_a_restart() {
        let directory = tempfile::tempdir().unwrap();
        for round in 1..=3_u64 {
            let store = FjallStore::open(&directory, Durability::Sync).unwrap();
            store.put(b"row", WritePointer(round), Some(&[round as u8])).unwrap();
            store.put(b"gone", WritePointer(round), None).unwrap();
            store.remove(b"gone", WritePointer(round)).unwrap();
            store.flush().unwrap();
            let found = store.versions(b"row", WritePointer::MAX, 10).unwrap();
            let pointers: Vec<u64> = found.newest.iter().map(|version| version.pointer.0).collect();
            assert_eq!(pointers, (1..=round).rev().collect::<Vec<_>>());
            assert_eq!(store.versions(b"gone", WritePointer::MAX, 10).unwrap(), Versions::default());
        }
    }

    #[test]
    fn syncs_follow_fjall_to_its_next_journal() {
        let directory = tempfile::tempdir().unwrap();
        let store = FjallStore::open(&directory, Durability::Sync).unwrap();
        let kept = directory.path().join("kept");
        std::fs::hard_link(directory.path().join("0.jnl"), &kept).unwrap();
        let mut value = vec![0; 1 << 20];
        fastrand::fill(&mut value);
        // Enough to fill a journal and a memtable.
        for version in 1..=70 {
            store.put(b"row", WritePointer(version), Some(&value)).and_then(|()| store.flush()).unwrap();
        }
        let mut version = 70;
        while directory.path().join("0.jnl").exists() {
            version += 1;
            store.put(b"row", WritePointer(version), None).and_then(|()| store.flush()).unwrap();
        }
        store.put(b"last", WritePointer(1), None).and_then(|()| store.flush()).unwrap();
        assert!(store.durable.lock().unwrap().journal.path.ends_with("1.jnl"));
        let mark = mark::Mark::read(directory.path()).unwrap().unwrap();
        let next = journal::Journal::read(1, directory.path().join("1.jnl"), None).unwrap();
        let sealed = journal::Journal::read(0, kept, None).unwrap();
        assert_eq!(journal::sealed_position(&std::fs::File::open(&sealed.path).unwrap()).unwrap(), sealed.position());
        assert!(
            mark.journal == 1 && (sealed.position()..=next.numbers.unwrap().0).contains(&mark.sealed[0]),
            "{mark:?}"
        );
        assert!(store.rows.tree.get_highest_persisted_seqno() >= Some(sealed.position() - 1));
        drop(store);
        let store = FjallStore::open(&directory, Durability::Sync).unwrap();
        assert_eq!(store.versions(b"row", WritePointer::MAX, usize::MAX).unwrap().newest.len() as u64, version);
    }

    #[test]
    fn journal_may_end_with_a_record_of_65_536_removals() {
        let directory = tempfile::tempdir().unwrap();
        let store = FjallStore::open(&directory, Durability::Sync).unwrap();
        let mut batch = store.database.batch();
        (0..1 << 16).for_each(|version| batch.remove(&store.rows, key(b"row", WritePointer(version))));
        batch.commit().unwrap();
        let journal = journal::Journal::read(0, directory.path().join("0.jnl"), None).unwrap();
        let sealed = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&sealed, &std::fs::read(&journal.path).unwrap()[..journal.end as usize]).unwrap();
        assert_eq!(journal::sealed_position(sealed.as_file()).unwrap(), journal.position());
    }

    #[test]
    fn flush_syncs_while_a_new_memtable_gets_its_first_record() {
        let directory = tempfile::tempdir().unwrap();
        let store = FjallStore::open(&directory, Durability::Sync).unwrap();
        store.put(b"row", WritePointer(1), None).and_then(|()| store.flush()).unwrap();
        store.put(b"row", WritePointer(2), None).unwrap();
        let written = store.rows.tree.get_highest_seqno().unwrap();
        store.rows.tree.rotate_memtable().unwrap();
        // As another thread leaves the memtable between inserting a record and noting its number.
        store.rows.tree.insert(key(b"other", WritePointer(3)), encode(None), 0);
        store.flush().unwrap();
        assert!(store.durable.lock().unwrap().mark.position > written);
    }

    #[test]
    fn inherited_store_refuses_every_call() {
        let directory = tempfile::tempdir().unwrap();
        let mut store = FjallStore::open(&directory, Durability::Process).unwrap();
        store.pid += 1;
        let at = WritePointer(1);
        let reads = [store.versions(b"a", at, 1).err(), store.scan(b"a", b"b", at, PageLimits::default()).err()];
        let writes = [store.put(b"a", at, None).err(), store.remove(b"a", at).err(), store.flush().err()];
        assert!(reads.into_iter().chain(writes).all(|error| error.unwrap().is_definite()));
    }

    #[test]
    fn malformed_keys_and_values_are_errors() {
        let directory = tempfile::tempdir().unwrap();
        let store = FjallStore::open(&directory, Durability::Process).unwrap();
        store.rows.insert(key(b"row", WritePointer(1)), [7]).unwrap();
        store.rows.insert(b"short", [VALUE]).unwrap();
        assert!(matches!(store.versions(b"row", WritePointer::MAX, 1), Err(StoreError::Corrupt { .. })));
        let all = store.scan(b"s", b"t", WritePointer::MAX, PageLimits::default());
        assert!(matches!(all, Err(StoreError::Corrupt { .. })));
    }
}
