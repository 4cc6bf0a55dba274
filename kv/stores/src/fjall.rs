//! The embedded store, which keeps its partitions in a local directory.
//!
//! The store is an LSM tree of `lsm-tree`, the library below fjall. It inserts each write into a memtable, and later
//! flushes the memtable to sorted *table* files, in a folder that is called the *keyspace*. A write is durable once its
//! memtable is flushed. Until then the sequencer's log has the same commits, so the store writes no journal.
//!
//! The store records how much is flushed, in a file called the *sync mark*, and refuses to open if its files lack a
//! write that the mark covers.
//!
//! # Which changes belong here
//!
//! The keys, syncing, recovery from a crash, the detection of damaged files, and whatever a new release of
//! `lsm-tree` requires. The rules that all stores follow for partitions are in `partitions/`. The decision
//! what to write or remove is made in `seriatim-kv`.
//!
//! | file | job |
//! |---|---|
//! | `fjall.rs` | the public type, and the bytes of a version's key and value |
//! | `fjall/calls.rs` | passing the store's calls to the engine |
//! | **the open store** | |
//! | `fjall/engine.rs` | opening the tree, writing batches, and recording how much is durable |
//! | `fjall/tree.rs` | the LSM tree, with its flushes and compactions |
//! | `fjall/memory.rs` | what bounds the store's memory, and the options of its tables |
//! | `fjall/keys.rs` | the keys of partitions and records |
//! | `fjall/partitions.rs` | the locks, and the calls that read and change a partition |
//! | `fjall/rows.rs`, `fjall/scan.rs` | reading the versions of a row, and a page of rows |
//! | `fjall/gaps.rs` | remembering ranges without keys, so that scans skip removed keys and large values |
//! | `fjall/hints.rs` | what is kept in memory about partitions, under their locks |
//! | `fjall/turns.rs` | the lock by which the writers of a partition take turns |
//! | `fjall/changes.rs` | turning a step into inserts and removals of keys |
//! | `fjall/newest.rs` | reading and scanning the rows of tables |
//! | `fjall/unflushed.rs` | skipping the memtables in a lookup of a row that was not written lately |
//! | `fjall/reclaim.rs` | deciding when to give the space of removed versions back |
//! | `fjall/intake.rs` | measuring how fast the store takes commits |
//! | `fjall/space.rs` | watching the volume, and setting space aside for deletes |
//! | `fjall/damage.rs` | confining damage to the rows of the damaged blocks |
//! | **files** | |
//! | `fjall/mark.rs` | the format of the sync mark |
//! | `fjall/fence.rs` | the file `version` |
//! | `fjall/creation.rs` | the files of a new store |
//! | `fjall/old_format.rs` | refusing a directory that has to be migrated |
//! | `fjall/raw.rs` | the records of a journal, for a migration |
//! | `fjall/recovery.rs` | verifying and repairing a directory before the engine opens it |
//! | `fjall/keyspace.rs` | verifying a keyspace, and choosing its manifest |
//! | `fjall/journal.rs`, `fjall/manifest.rs`, `fjall/table_file.rs` | parsers of journals, manifests and tables |
//! | `fjall/new_table.rs`, `fjall/fields.rs` | writing a copy of a table; the format of the store's own small files |
//! | `fjall/beside_log.rs` | what an embedded database needs to compare its store with its log |
//! | `fjall/records.rs` | reading the manifest and the headers of a store that is not open |
//! | `fjall/files.rs`, `fjall/error.rs` | file operations, and the errors of opening |

#[doc(hidden)]
pub mod beside_log;
mod calls;
mod changes;
mod creation;
mod damage;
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
mod manifest;
mod mark;
mod memory;
mod new_table;
mod newest;
mod old_format;
mod partitions;
#[doc(hidden)]
pub mod raw;
mod reclaim;
mod records;
mod recovery;
mod rows;
mod scan;
mod space;
mod table_file;
mod tree;
mod turns;
mod unflushed;

use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicUsize;
use std::sync::{Arc, Mutex, RwLock};

use seriatim_core::WritePointer;
use smallvec::SmallVec;

use self::engine::Engine;
pub use self::error::OpenError;
use self::intake::IntakeGauge;
pub use self::memory::CACHE_BYTES_DEFAULT;
use self::memory::Sizes;
use self::recovery::Verified;
use self::space::Space;
use super::{Durability, Location, StoreError};
use crate::BoxError;
use crate::fork::process_id;

/// The longest key that a table can hold, or that a read can search for.
const KEY_BYTES_MAX: usize = u16::MAX as usize;
const ROW_BYTES_MAX: usize = KEY_BYTES_MAX - POINTER_BYTES;
const POINTER_BYTES: usize = 8;
/// The first and only byte of a stored value that marks its row as deleted.
const TOMBSTONE: u8 = 0;
/// The first byte of a stored value that is no tombstone. The caller's bytes follow.
const VALUE: u8 = 1;
/// A dummy key that is written together with every removal, and that scans skip.
///
/// Compaction drops removals. If a removal were the newest record, the highest sequence number in the tables would
/// then fall, and the next opening would take that for lost data. The anchor is an insert, so it keeps that number up.
const ANCHOR: [u8; 32] = [0xff; 32];

/// Bytes that need no allocation if they are as short as most keys.
type ShortBytes = SmallVec<u8, 128>;

/// A store in a local directory.
pub struct FjallStore {
    /// Every call shares this lock. Only the creation of a database and a repair take it exclusively. `None` only while
    /// the store is dropped.
    engine: Option<RwLock<Engine>>,
    /// The threads that wait for the exclusive lock. They keep all new calls out, so a long call gives way to them.
    engine_waiters: AtomicUsize,
    /// Lets only one thread at a time remove the outdated rows of a loss, or end a loss. It is taken before `engine`.
    repair: Mutex<()>,
    /// An absolute path.
    directory: PathBuf,
    /// The engine's measurements of its volume and its speed, which each commit reads without the engine's lock.
    space: Arc<Space>,
    intake: Arc<IntakeGauge>,
    /// The ID of the process that opened the store. A forked child has another ID, and its calls are refused.
    pid: u32,
    location: Location,
}

impl FjallStore {
    /// Opens the store in a directory. A missing directory is created with mode 0700.
    ///
    /// This store syncs what it confirms under either [`Durability`].
    ///
    /// # Errors
    /// If another process has locked the store, synced data is damaged or missing, or the data has an older format.
    /// Nothing is changed in these cases. See [`OpenError`].
    pub fn open(directory: impl AsRef<Path>, _durability: Durability) -> Result<FjallStore, StoreError> {
        let directory = directory.as_ref();
        let open = || FjallStore::open_verified(directory, Verified::new(directory)?, Sizes::default());
        open().map_err(|source| StoreError::refused("open", source))
    }

    /// Opens a directory in which no synced data is damaged or missing.
    fn open_verified(directory: &Path, verified: Verified, sizes: Sizes) -> Result<FjallStore, BoxError> {
        let directory = std::path::absolute(directory)?;
        let space = Arc::new(Space::new(directory.clone()));
        let engine = Engine::open(directory.clone(), verified, sizes, Arc::clone(&space))?;
        Ok(FjallStore {
            location: Location::of(&directory.canonicalize()?.to_string_lossy()),
            intake: Arc::clone(&engine.intake),
            engine: Some(RwLock::new(engine)),
            engine_waiters: AtomicUsize::new(0),
            repair: Mutex::default(),
            directory,
            space,
            pid: process_id(),
        })
    }

    fn engine(&self) -> &RwLock<Engine> {
        self.engine.as_ref().expect("the store is not being dropped")
    }
}

impl Drop for FjallStore {
    fn drop(&mut self) {
        let engine = self.engine.take();
        if self.pid == process_id() {
            drop(engine);
            files::give_to_owner(&self.directory);
        } else {
            // A forked child has none of the engine's threads, and must not unlock its parent's store.
            std::mem::forget(engine);
        }
    }
}

/// Returns a function that turns a cause into the error for a request that may have taken effect.
fn doubtful<E: Into<BoxError>>(action: &'static str) -> impl FnOnce(E) -> StoreError {
    move |source| StoreError::doubtful(action, source)
}

/// The key of one version of a row. The pointer is inverted, so that newer versions sort first.
fn key(row: &[u8], pointer: WritePointer) -> Vec<u8> {
    [row, &(!pointer.0).to_be_bytes()].concat()
}

/// Like [`key`], without an allocation if the row is short.
fn short_key(row: &[u8], pointer: WritePointer) -> ShortBytes {
    let mut key = ShortBytes::with_capacity(row.len() + POINTER_BYTES);
    key.extend_from_slice_copy(row);
    key.extend_from_slice_copy(&(!pointer.0).to_be_bytes());
    key
}

/// Splits a key into the row and the write pointer of the version.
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
mod tests;
