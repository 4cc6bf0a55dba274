//! The default embedded store, which keeps row versions in a local directory, in the files of fjall.
//!
//! fjall is an LSM tree: it inserts each write into a memtable, and later flushes the memtable to sorted *table* files.
//! This store uses one *keyspace* of fjall, with one key for each version of a row:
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
//! # Two engines for the same files
//!
//! | store | opened by | a write is durable once |
//! |---|---|---|
//! | empty, or direct | fjall, which also appends each write as a *record* to a *journal* file | the journal is synced |
//! | logged | `lsm-tree`, the library below fjall; the sequencer's log replaces the journal | its memtable is flushed |
//!
//! A store that becomes logged, or whose conversion is undone, closes one engine and opens the other.
//!
//! fjall trusts the page cache, and takes a damaged record for the end of its journal, so it could drop acknowledged
//! writes without an error. This store therefore records how much is synced, in a file called the *sync mark*, and
//! refuses to open if its files lack a write that the mark covers. A direct store also refuses any damaged file.
//!
//! # Which changes belong here
//!
//! The layout of keys, syncing, recovery from a crash, the detection of damaged files, and whatever a new release of
//! fjall or `lsm-tree` requires. The rules that all stores follow for partitions are in `partitions/`. The decision
//! what to write or remove is made in `seriatim-kv`.
//!
//! | file | job |
//! |---|---|
//! | `fjall.rs` | the public type, the calls of a direct database, and the bytes of keys and values |
//! | `fjall/engine.rs`, `fjall/opening.rs` | choosing and changing the engine; passing the calls of a logged database on |
//! | `fjall/rows.rs`, `fjall/scan.rs` | reading a row, and a page of rows, from either engine |
//! | `fjall/gaps.rs` | remembering ranges without keys, so that scans skip removed keys and large values |
//! | `fjall/memory.rs` | what bounds the store's memory, and the options of its tables |
//! | **direct** | |
//! | `fjall/direct.rs` | opening fjall, and writing within its limits |
//! | `fjall/shared_sync.rs` | letting concurrent callers share one sync |
//! | `fjall/durable.rs` | syncing the journal and advancing the sync mark |
//! | **logged** | |
//! | `fjall/logged.rs` | opening a logged store, and taking over the journals that it may have |
//! | `fjall/tree.rs` | the LSM tree, with its flushes and compactions |
//! | `fjall/keys.rs` | the keys of a logged database, in both layouts |
//! | `fjall/partitions.rs` | the locks, and the calls that read and change a partition |
//! | `fjall/hints.rs` | what is kept in memory about partitions, under their locks |
//! | `fjall/turns.rs` | the lock by which the writers of a partition take turns |
//! | `fjall/changes.rs` | turning a step into inserts and removals of keys |
//! | `fjall/newest.rs` | reading and scanning the rows of tables in the second layout |
//! | `fjall/unflushed.rs` | skipping the memtables in a lookup of a row that was not written lately |
//! | `fjall/reclaim.rs` | deciding when to give the space of removed versions back |
//! | `fjall/intake.rs` | measuring how fast the store takes commits |
//! | `fjall/space.rs` | watching the volume, and setting space aside for deletes |
//! | `fjall/damage.rs` | confining damage to the rows of the damaged blocks |
//! | `fjall/convert.rs` | turning a direct store into a logged store |
//! | `fjall/stage.rs`, `fjall/upgrade.rs` | taking a logged store from the first layout to the second |
//! | `fjall/fence.rs` | keeping earlier releases from opening a logged store |
//! | **files** | |
//! | `fjall/mark.rs` | the format of the sync mark |
//! | `fjall/recovery.rs` | verifying and repairing a directory before an engine opens it |
//! | `fjall/keyspace.rs` | verifying a keyspace, and choosing its manifest |
//! | `fjall/journal.rs`, `fjall/manifest.rs`, `fjall/table_file.rs` | parsers of journals, manifests and tables |
//! | `fjall/new_table.rs`, `fjall/fields.rs` | writing a copy of a table; the format of the store's own small files |
//! | `fjall/beside_log.rs` | what an embedded database needs to compare its store with its log |
//! | `fjall/preview.rs` | reading a store's identity and partition headers before it is open |
//! | `fjall/files.rs`, `fjall/error.rs` | file operations, and the errors of opening |

#[doc(hidden)]
pub mod beside_log;
mod changes;
mod convert;
mod damage;
mod direct;
mod durable;
mod engine;
mod error;
mod fence;
mod fields;
mod files;
mod gaps;
mod hints;
mod intake;
mod journal;
mod keys;
mod keyspace;
mod logged;
mod manifest;
mod mark;
mod memory;
mod new_table;
mod newest;
mod opening;
mod partitions;
mod preview;
mod reclaim;
mod recovery;
mod rows;
mod scan;
mod shared_sync;
mod space;
mod stage;
mod table_file;
mod tree;
mod turns;
mod unflushed;
mod upgrade;

use std::path::Path;
use std::sync::atomic::AtomicUsize;
use std::sync::{Mutex, PoisonError, RwLock};

use seriatim_core::WritePointer;
use smallvec::SmallVec;

use self::direct::DirectStore;
use self::engine::Engine;
pub use self::error::OpenError;
pub use self::memory::CACHE_BYTES_DEFAULT;
use self::memory::Sizes;
use self::opening::Opening;
use self::recovery::Verified;
use self::rows::read_row;
use self::scan::scan_rows;
use super::partitions::{Partitions, StoreIsLogged};
use super::{Budget, Durability, Location, Page, PageLimits, RowVersion, Store, StoreError, Versions};
use crate::BoxError;
use crate::fork::process_id;

/// The longest key that a table can hold, or that a read can search for.
const KEY_BYTES_MAX: usize = u16::MAX as usize;
const ROW_BYTES_MAX: usize = KEY_BYTES_MAX - POINTER_BYTES;
/// The longest value that a caller can store. It is a table's limit, less the first byte, which tells a value from a
/// tombstone.
const VALUE_BYTES_MAX: usize = u32::MAX as usize - 1;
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

/// The maximum number of removals that are written as one batch.
const REMOVALS_PER_BATCH: usize = 256;

/// Bytes that need no allocation if they are as short as most keys.
type ShortBytes = SmallVec<u8, 128>;

/// A store in the files of a fjall database.
pub struct FjallStore {
    /// Every call shares this lock. Only a change of the engine, an upgrade and a repair take it exclusively.
    engine: RwLock<Engine>,
    /// The threads that wait for the exclusive lock. They keep all new calls out, so a long call gives way to them.
    engine_waiters: AtomicUsize,
    /// Lets only one thread at a time remove the outdated rows of a loss, or end a loss. It is taken before `engine`.
    repair: Mutex<()>,
    opening: Opening,
    /// The ID of the process that opened the store. A forked child has another ID, and its calls are refused.
    pid: u32,
    location: Location,
}

impl FjallStore {
    /// Opens the store in a directory. A missing directory is created with mode 0700. Opening verifies the checksums of
    /// a direct store's files, and drops a write that a crash has torn.
    ///
    /// `durability` applies to a direct database. The store of a logged database always syncs what it confirms.
    ///
    /// # Errors
    /// If another process has locked the store, or synced data is damaged or missing. Nothing is changed in these
    /// cases. See [`OpenError`].
    pub fn open(directory: impl AsRef<Path>, durability: Durability) -> Result<FjallStore, StoreError> {
        let directory = directory.as_ref();
        let open = || FjallStore::open_verified(directory, Verified::new(directory)?, durability, Sizes::default());
        open().map_err(|source| StoreError::Refused { action: "open", source })
    }

    /// Opens a directory in which no synced data is damaged or missing.
    fn open_verified(
        directory: &Path,
        verified: Verified,
        durability: Durability,
        sizes: Sizes,
    ) -> Result<FjallStore, BoxError> {
        let opening = Opening::new(std::path::absolute(directory)?, durability, sizes);
        let engine = RwLock::new(Engine::open(&opening, verified)?);
        let location = Location::of(&directory.canonicalize()?.to_string_lossy());
        Ok(FjallStore {
            engine,
            engine_waiters: AtomicUsize::new(0),
            repair: Mutex::default(),
            opening,
            pid: process_id(),
            location,
        })
    }

    /// Makes a call of a direct database. Refuses it if the store belongs to a logged database.
    fn with_direct<T>(
        &self,
        action: &'static str,
        call: impl FnOnce(&DirectStore) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        self.with_engine(action, call, |_| Err(StoreIsLogged::refusal(action)))
    }

    fn read_versions(
        &self,
        row: &[u8],
        at_most: WritePointer,
        limit: usize,
        mut budget: Budget,
    ) -> Result<Versions, StoreError> {
        let read = |direct: &DirectStore| read_row(direct, row, WritePointer(0)..=at_most, limit, &mut budget);
        self.with_direct("read the versions of a row", read)
    }
}

impl Drop for FjallStore {
    fn drop(&mut self) {
        let engine = self.engine.get_mut().unwrap_or_else(PoisonError::into_inner);
        let engine = std::mem::replace(engine, Engine::Closed);
        if self.pid == process_id() {
            drop(engine);
            files::give_to_owner(&self.opening.directory);
        } else {
            // A forked child has none of the engine's threads, and must not unlock its parent's store.
            std::mem::forget(engine);
        }
    }
}

impl Store for FjallStore {
    const VERSIONED: bool = true;
    const ROW_BYTES_MAX: usize = ROW_BYTES_MAX;

    fn put(&self, row: &[u8], version: WritePointer, value: Option<&[u8]>) -> Result<(), StoreError> {
        self.with_direct("put a version", |direct| direct.put("put a version", row, version, value))
    }

    fn remove(&self, row: &[u8], version: WritePointer) -> Result<(), StoreError> {
        self.remove_all(&[(row, version)])
    }

    fn remove_all(&self, versions: &[RowVersion<'_>]) -> Result<(), StoreError> {
        self.with_direct("remove a version", |direct| direct.remove_all(versions).map_err(doubtful("remove a version")))
    }

    fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        self.read_versions(row, at_most, limit, Budget::unlimited())
    }

    fn versions_page(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        self.read_versions(row, at_most, limit, Budget::page())
    }

    fn scan(&self, start: &[u8], end: &[u8], at_most: WritePointer, limits: PageLimits) -> Result<Page, StoreError> {
        self.with_direct("scan rows", |direct| scan_rows(direct, start, end, at_most, limits))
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
        const ACTION: &str = "sync the journal";
        self.with_engine(ACTION, |direct| direct.flush().map_err(doubtful(ACTION)), |logged| logged.flush())
    }
}

/// Refuses a row or a value that no table can hold. Both engines would panic at such a write, while they hold a lock.
fn check_lengths(action: &'static str, row: &[u8], value: Option<&[u8]>) -> Result<(), StoreError> {
    let lengths = [("row", row.len(), ROW_BYTES_MAX), ("value", value.map_or(0, <[u8]>::len), VALUE_BYTES_MAX)];
    match lengths.into_iter().find(|(_, length, max)| length > max) {
        Some((what, length, max)) => {
            let why = format!("a {what} of {length} bytes is over the limit of {max}: shorten it");
            Err(StoreError::Refused { action, source: why.into() })
        }
        None => Ok(()),
    }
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
    key.extend(row);
    key.extend(&(!pointer.0).to_be_bytes());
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
}
