//! The default embedded store, which keeps row versions in a local directory with fjall, an LSM tree.
//!
//! fjall appends each write as a *record* to a *journal* file, inserts it into a memtable, and later flushes the
//! memtable to sorted *table* files. This store uses one fjall keyspace, with one key for each version of a row:
//!
//! ```text
//! key   = row, !pointer as 8 bytes big-endian     newest first within a row
//! value = 00                                      a tombstone
//!       = 01, bytes                               a value
//! ```
//!
//! A *direct* database calls [`Store`], and uses these keys as they are. A *logged* database puts the number of a
//! partition before each row. In its second layout, the newest version of a table's row has a key without a pointer.
//!
//! # The problem
//!
//! fjall trusts the page cache, and takes a damaged record for the end of its journal, so it could drop acknowledged
//! writes without an error. This store therefore records how much is synced, in a file called the *sync mark*, and
//! refuses to open if fjall's files are damaged or lack a write that the mark covers.
//!
//! # The path of a call
//!
//! Opening verifies the directory without changing it, cuts off a write that a crash has torn, and only then starts
//! fjall. A write goes to the journal without a sync. [`Store::flush`] then joins the other callers in one shared sync
//! of the journal, which advances the mark. A read is a range scan of the keyspace, except that a read of a newest
//! version in the second layout is a point lookup.
//!
//! # Which changes belong here
//!
//! The layout of keys in fjall, syncing, recovery from a crash, the detection of damaged files, and whatever a new
//! release of fjall requires. The rules that all stores follow for partitions are in `partitions/`. The decision
//! what to write or remove is made in `seriatim-kv`.
//!
//! | file | job |
//! |---|---|
//! | `fjall.rs` | opening the store; keys and values; reading a row; the calls of a direct database |
//! | `fjall/scan.rs` | reading a page of rows |
//! | `fjall/gaps.rs` | remembering ranges without keys, so that scans skip removed keys and large values |
//! | `fjall/writes.rs` | writing within fjall's limits on keys, values and memtables |
//! | `fjall/memory.rs` | what bounds the store's memory, and the options of fjall's tables |
//! | `fjall/kind.rs` | whether the open store is direct or logged, and the stage of its upgrade |
//! | `fjall/keys.rs` | the keys of a logged database, in both layouts |
//! | `fjall/partitions.rs` | the locks and calls of a logged database |
//! | `fjall/hints.rs` | what is kept in memory about partitions, under their locks |
//! | `fjall/changes.rs` | turning a step into inserts and removals of keys |
//! | `fjall/newest.rs` | reading and scanning the rows of tables in the second layout |
//! | `fjall/unflushed.rs` | skipping the memtables in a lookup of a row that was not written lately |
//! | `fjall/reclaim.rs` | deciding when to give the space of removed versions back |
//! | `fjall/rewrite.rs` | rewriting all tables without the removed keys |
//! | `fjall/trim.rs` | emptying the journal when a store that has shrunk closes |
//! | `fjall/convert.rs` | turning a direct store into a logged store |
//! | `fjall/upgrade.rs` | taking a logged store from the first layout to the second |
//! | `fjall/fence.rs` | keeping earlier releases from opening a logged store |
//! | `fjall/shared_sync.rs` | letting concurrent callers share one sync |
//! | `fjall/durable.rs` | syncing the journal and advancing the sync mark |
//! | `fjall/mark.rs` | the format of the sync mark |
//! | `fjall/recovery.rs` | verifying and repairing a directory before fjall opens it |
//! | `fjall/journal.rs`, `fjall/keyspace.rs` | read-only parsers of fjall's journals, manifests and tables |
//! | `fjall/beside_log.rs` | what an embedded database needs to compare its store with its log |
//! | `fjall/preview.rs` | reading a store's identity and partition headers before it is open |
//! | `fjall/files.rs`, `fjall/error.rs` | file operations, and the errors of opening |

#[doc(hidden)]
pub mod beside_log;
mod changes;
mod convert;
mod durable;
mod error;
mod fence;
mod files;
mod gaps;
mod hints;
mod journal;
mod keys;
mod keyspace;
mod kind;
mod mark;
mod memory;
mod newest;
mod partitions;
mod preview;
mod reclaim;
mod recovery;
mod rewrite;
mod scan;
mod shared_sync;
mod trim;
mod unflushed;
mod upgrade;
mod writes;

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use fjall::{AbstractTree, Database, Keyspace, SeqNo};
use lsm_tree::Guard;
use seriatim_core::WritePointer;
use smallvec::SmallVec;

use self::durable::Durable;
pub use self::error::OpenError;
use self::gaps::Gaps;
use self::hints::{Hints, LOCKS};
use self::kind::DatabaseKind;
pub use self::memory::CACHE_BYTES_DEFAULT;
use self::memory::keyspace_options;
use self::reclaim::Reclaimer;
use self::recovery::Verified;
use self::rewrite::Rewriter;
use self::scan::{Cursor, read_page};
use self::shared_sync::{SharedSync, SyncError};
use self::trim::Trim;
use self::writes::{KEY_BYTES_MAX, flush_memtable, replayed_memtable};
use super::partitions::{Partitions, StoreIsLogged};
use super::{Budget, Durability, Location, Page, PageLimits, RowVersion, Store, StoreError, Version, Versions};
use crate::BoxError;
use crate::fork::process_id;
use crate::lock;

const KEYSPACE: &str = "seriatim_rows";
const POINTER_BYTES: usize = 8;
/// The first and only byte of a stored value that marks its row as deleted.
const TOMBSTONE: u8 = 0;
/// The first byte of a stored value that is no tombstone. The caller's bytes follow.
const VALUE: u8 = 1;
/// A dummy key that is written together with every removal, and that scans skip.
///
/// Compaction drops removals. If a removal were the newest record, the highest sequence number in fjall's tables would
/// then fall, and the next opening would take that for lost data. The anchor is an insert, so it keeps that number up.
/// In a store without an embedded sequencer, each sync also writes into the anchor's value how far the previous sync
/// reached. Recovery can then tell damaged records from torn records: see [`mark`].
const ANCHOR: [u8; 32] = [0xff; 32];

/// The maximum number of removals that are written as one record of fjall's journal.
const REMOVALS_PER_RECORD: usize = 256;

/// Bytes that need no allocation if they are as short as most keys.
type ShortBytes = SmallVec<[u8; 128]>;

/// A store in a fjall database.
pub struct FjallStore {
    database: Database,
    rows: Keyspace,
    durability: Durability,
    syncs: SharedSync,
    /// The state for syncing the journal. `syncs` lets only one caller sync at a time, and only that caller locks this
    /// mutex.
    durable: Mutex<Durable>,
    /// The ID of the process that opened the store. A forked child has another ID, and its calls are refused.
    pid: u32,
    location: Location,
    directory: PathBuf,
    kind: DatabaseKind,
    /// The locks that keep readers out of a partition while a change is written to it. Partition `n` uses the lock at
    /// `n % LOCKS`. Each lock also guards the [`Hints`] about its partitions.
    locks: [RwLock<Hints>; LOCKS],
    /// The mutexes that let only one thread at a time change an existing partition, indexed like `locks`. A writer
    /// holds its mutex while it prepares and writes the change, and takes it before the partition's entry in `locks`.
    writers: [Mutex<()>; LOCKS],
    /// The lock that keeps scans of the second layout out while a change is written to any partition. It also guards
    /// the gaps among the newest versions, which all partitions share.
    newest_lock: RwLock<Mutex<Gaps>>,
    /// Held by a writer while it replaces a full memtable with an empty memtable, so that a second writer does not
    /// replace the new, empty memtable too.
    sealing: Mutex<()>,
    /// The ID of a memtable that the opening took long to replay. That memtable counts as full at any size, unless the
    /// disk lacks the space to flush it.
    replayed_memtable: Option<u64>,
    reclaimer: Reclaimer,
    /// Set while the store closes. This must be the last field, so that it is dropped after every handle of fjall.
    trim: Option<Trim>,
}

impl FjallStore {
    /// Opens the store in a directory. A missing directory is created with mode 0700. Opening verifies the checksums of
    /// the store's files, drops a write that a crash has torn, and makes the remaining writes durable.
    ///
    /// # Errors
    /// If another process has locked the store, or synced data is damaged or missing. Nothing is changed in these
    /// cases. See [`OpenError`].
    pub fn open(directory: impl AsRef<Path>, durability: Durability) -> Result<FjallStore, StoreError> {
        let directory = directory.as_ref();
        let open = || FjallStore::open_verified(directory, Verified::new(directory)?, durability, CACHE_BYTES_DEFAULT);
        open().map_err(|source| StoreError::Refused { action: "open", source })
    }

    /// Takes a directory in which no synced data is damaged or missing, drops what a crash has left half written, and
    /// lets fjall open it with a cache of `cache_bytes`.
    fn open_verified(
        directory: &Path,
        verified: Verified,
        durability: Durability,
        cache_bytes: u64,
    ) -> Result<FjallStore, BoxError> {
        // This release creates the sync mark, the file that records how much is durable, before any data. So data
        // without that file was written by an earlier release.
        let is_from_earlier_release = verified.mark.is_none() && verified.has_data();
        let (mark, fence) = verified.repair()?;
        let fenced_for = fence.as_ref().map(|fence| fence.layout);
        let rewriter = Arc::new(Rewriter::default());
        let database = fence::open(directory, fence, rewriter.clone(), cache_bytes)?;
        files::sync_parents(directory).map_err(error::failed_to("sync the parents of", directory))?;
        let rows = database.keyspace(KEYSPACE, keyspace_options)?;
        let kind = DatabaseKind::of(&rows)?;
        // The fence is a deliberate defect in the store's files that keeps earlier releases from opening it. A store
        // must have the fence of its layout, and none if it is not logged. The two disagree if the fence's file was
        // changed by hand, or if a crash has interrupted a creation, an upgrade or an opening.
        if kind.required_layout() != fenced_for {
            match kind.required_layout() {
                Some(layout) => fence::raise(directory, layout)?,
                None => fence::lower(directory)?,
            }
        }
        if is_from_earlier_release {
            anchor_in_tables(&database, &rows)?;
        }
        let durable = Mutex::new(Durable::new(directory, &rows, mark)?);
        let directory = directory.canonicalize()?;
        let reclaimer = Reclaimer::new(&database, &rows, rewriter);
        let replayed_memtable = replayed_memtable(&rows);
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
            newest_lock: RwLock::default(),
            sealing: Mutex::default(),
            replayed_memtable,
            reclaimer,
            trim: None,
        })
    }

    fn sync(&self) -> Result<(), SyncError> {
        self.syncs.run(|| lock(&self.durable).sync(&self.database, &self.rows))
    }

    /// Reads the versions of a row whose write pointers are in `pointers`, newest first. The read ends after `limit`
    /// versions, or when `budget` has no bytes left.
    fn read_row(
        &self,
        row: &[u8],
        pointers: RangeInclusive<WritePointer>,
        limit: usize,
        budget: &mut Budget,
    ) -> Result<Versions, StoreError> {
        let mut versions = Versions::default();
        if row.len() > Self::ROW_BYTES_MAX {
            return Ok(versions);
        }
        // Keys hold the inverted pointer, so the newest version has the lowest key.
        let keys = short_key(row, *pointers.end())..=short_key(row, *pointers.start());
        // The keyspace's own `range` makes the same call, but also registers a snapshot that it does not read from.
        for entry in self.rows.tree.range(keys, SeqNo::MAX, None) {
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

    /// Reads one page of the rows in `start..end`, each with its newest versions at or below `at_most`. This is for
    /// rows outside of the partitions, which have no lock and therefore no gaps.
    fn scan_rows(
        &self,
        start: &[u8],
        end: &[u8],
        at_most: WritePointer,
        limits: PageLimits,
    ) -> Result<Page, StoreError> {
        read_page(Cursor::new(&self.rows, None, start, end), at_most, limits, Budget::page())
    }

    /// Refuses a call of [`Store`] in a forked child, and in a store that belongs to a logged database.
    fn check_direct(&self, action: &'static str) -> Result<(), StoreError> {
        self.check_process(action)?;
        if self.kind.is_logged() { Err(StoreIsLogged::refusal(action)) } else { Ok(()) }
    }

    /// Refuses a call from a process that was forked after the store was opened. Such a child would read a stale copy
    /// of the memtable and write into its parent's journal.
    fn check_process(&self, action: &'static str) -> Result<(), StoreError> {
        if self.pid == process_id() {
            return Ok(());
        }
        let why = "the store was opened before fork(): open it in the one process that uses it";
        Err(StoreError::Refused { action, source: why.into() })
    }
}

impl Drop for FjallStore {
    /// Syncs the journal and then the sync mark, the file that records how much is durable, so that the mark on disk
    /// covers every write. Errors are ignored: the mark then keeps an earlier position, which is still a valid lower
    /// bound of what is durable.
    fn drop(&mut self) {
        if self.pid != process_id() {
            return;
        }
        let may_have_shrunk = self.reclaimer.close();
        if self.sync().is_err() {
            return;
        }
        let durable = self.durable.get_mut().unwrap_or_else(PoisonError::into_inner);
        if durable.sync_mark().is_ok() && may_have_shrunk {
            self.trim = Trim::prepare(&self.database, &self.rows, &durable.journal);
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
        for versions in versions.chunks(REMOVALS_PER_RECORD) {
            let mut batch = self.database.batch();
            for (row, version) in versions {
                // A longer row cannot have been stored, and its key would make fjall panic.
                if row.len() <= Self::ROW_BYTES_MAX {
                    batch.remove(&self.rows, key(row, *version));
                }
            }
            batch.insert(&self.rows, ANCHOR, encode(None));
            self.write_batch("remove a version", batch)?;
        }
        Ok(())
    }

    fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        self.check_direct("read the versions of a row")?;
        self.read_row(row, WritePointer(0)..=at_most, limit, &mut Budget::unlimited())
    }

    fn versions_page(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        self.check_direct("read the versions of a row")?;
        self.read_row(row, WritePointer(0)..=at_most, limit, &mut Budget::page())
    }

    fn scan(&self, start: &[u8], end: &[u8], at_most: WritePointer, limits: PageLimits) -> Result<Page, StoreError> {
        self.check_direct("scan rows")?;
        self.scan_rows(start, end, at_most, limits)
    }

    fn store_location(&self) -> Location {
        self.location.clone()
    }

    /// Returns true without checking anything, because this store cannot lose rows while it is open. It keeps using the
    /// files that it has opened, even if they are deleted or replaced in the directory.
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

/// Writes the dummy key [`ANCHOR`] after all existing records, and waits until fjall has flushed it to a table.
///
/// This is needed when a store of an earlier release is first opened. Such a release did not add this key to its
/// removals, so its last records may be removals. When compaction dropped those, the store would seem to have lost its
/// newest data.
fn anchor_in_tables(database: &Database, rows: &Keyspace) -> fjall::Result<()> {
    rows.insert(ANCHOR, encode(None))?;
    flush_memtable(database, rows)
}

/// Returns a function that turns a cause into the error for a request that may have taken effect.
fn doubtful<E: Into<BoxError>>(action: &'static str) -> impl FnOnce(E) -> StoreError {
    move |source| StoreError::Doubtful { action, source: source.into() }
}

/// The fjall key of one version of a row. The pointer is inverted, so that newer versions sort first.
fn key(row: &[u8], pointer: WritePointer) -> Vec<u8> {
    [row, &(!pointer.0).to_be_bytes()].concat()
}

/// Like [`key`], without an allocation if the row is short.
fn short_key(row: &[u8], pointer: WritePointer) -> ShortBytes {
    let mut key = ShortBytes::with_capacity(row.len() + POINTER_BYTES);
    key.extend_from_slice(row);
    key.extend_from_slice(&(!pointer.0).to_be_bytes());
    key
}

/// Splits a fjall key into the row and the write pointer of the version.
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
    Ok(value_in(value)?.map(<[u8]>::to_vec))
}

/// The caller's bytes in a stored value, or `None` for a tombstone. The other seven bits of the first byte are flags,
/// of which this release knows none.
fn value_in(value: &[u8]) -> Result<Option<&[u8]>, StoreError> {
    match value {
        [TOMBSTONE] => Ok(None),
        [VALUE, bytes @ ..] => Ok(Some(bytes)),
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
        // 70 MiB are enough to fill both a journal and a memtable.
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
            mark.journal == 1 && (sealed.position()..=next.numbers.unwrap().first).contains(&mark.sealed[0]),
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
        let store = FjallStore::open(&directory, Durability::Sync).unwrap();
        store.put(b"row", WritePointer(1), None).and_then(|()| store.flush()).unwrap();
        store.put(b"row", WritePointer(2), None).unwrap();
        let written = store.rows.tree.get_highest_seqno().unwrap();
        store.rows.tree.rotate_memtable().unwrap();
        // Imitate another thread that has inserted the first record into the new memtable, but has not yet noted its
        // sequence number. The memtable then reports 0 as its highest number.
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
