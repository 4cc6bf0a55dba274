//! The default embedded store: row versions in a fjall keyspace.
//!
//! ```text
//! key   = row, !pointer as 8 bytes big-endian     newest first within a row
//! value = 00                                      a tombstone
//!       = 01, bytes                               a value
//! ```

use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::{Condvar, Mutex, PoisonError};

use fjall::{Database, Keyspace, KeyspaceCreateOptions, PersistMode};
use seriatim_core::WritePointer;

use super::{Durability, Page, PageLimits, Row, Store, StoreError, Version, Versions};
use crate::box_error::BoxError;

const KEYSPACE: &str = "seriatim_rows";
const POINTER_BYTES: usize = 8;
const TOMBSTONE: u8 = 0;
const VALUE: u8 = 1;

/// Maximum versions of a row that a scan skips one by one before it seeks.
const STEPS_BEFORE_SEEK: usize = 16;

/// A store in a fjall database.
pub struct FjallStore {
    database: Database,
    rows: Keyspace,
    durability: Durability,
    syncs: SharedSync,
    /// The process that opened the store.
    pid: u32,
}

impl FjallStore {
    /// Opens the store in a directory, which is made with mode 0700 if it is not there.
    ///
    /// # Errors
    /// If fjall cannot open it, for example because another process has locked it.
    pub fn open(directory: impl AsRef<Path>, durability: Durability) -> Result<FjallStore, StoreError> {
        let open = || {
            create_private(directory.as_ref())?;
            discard_unfinished(directory.as_ref())?;
            let database = Database::builder(&directory).open()?;
            sync_parents(directory.as_ref())?;
            let rows = database.keyspace(KEYSPACE, KeyspaceCreateOptions::default)?;
            Ok((database, rows))
        };
        let (database, rows) =
            open().map_err(|source: fjall::Error| StoreError::Refused { action: "open", source: source.into() })?;
        Ok(FjallStore { database, rows, durability, syncs: SharedSync::default(), pid: std::process::id() })
    }

    /// Opens the store of an embedded database, and calls `open_log`, whose lock decides which process owns the database.
    ///
    /// If the database `is_new`, both run in parallel, because fjall alone takes about 30 syncs to create its files.
    /// Otherwise the store is not touched unless the log opens.
    #[cfg(feature = "embedded")]
    pub(crate) fn open_with_log<L>(
        directory: &Path,
        is_new: bool,
        open_log: impl Fn() -> Result<L, BoxError>,
    ) -> Result<(FjallStore, L), BoxError> {
        let log = (!is_new).then(&open_log).transpose()?;
        create_private(directory)?;
        // Without this lock, two racing processes could get one half each and both fail. With it, the owner of the log
        // waits until the other has closed the store. Errors are ignored: log and store have their own locks for safety.
        let opening = std::fs::File::open(directory)?;
        let _ = opening.lock();
        let open_store = || FjallStore::open(directory, Durability::Sync);
        let opened = std::thread::scope(|scope| {
            if let Some(log) = log {
                return Ok((open_store()?, log));
            }
            let store = std::thread::Builder::new().spawn_scoped(scope, open_store)?;
            let log = open_log();
            let store = store.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            log.and_then(|log| Ok((store?, log)))
        });
        // Explicitly, since a child that was forked meanwhile shares the lock.
        let _ = opening.unlock();
        opened
    }

    /// A forked child would read a stale copy of the memtable and write into its parent's journal.
    fn check_process(&self, action: &'static str) -> Result<(), StoreError> {
        if self.pid == std::process::id() {
            return Ok(());
        }
        let why = "the store was opened before fork(): open it in the one process that uses it";
        Err(StoreError::Refused { action, source: why.into() })
    }
}

/// Creates a directory and its missing parents with mode 0700. Existing directories keep their mode.
pub(crate) fn create_private(directory: &Path) -> std::io::Result<()> {
    std::fs::DirBuilder::new().recursive(true).mode(0o700).create(directory)
}

/// Removes the files of a creation that a crash or a full disk interrupted, which fjall would refuse forever.
///
/// fjall creates its journal, then its 4-byte version marker, then the first keyspace. With neither of the last two there is no data.
fn discard_unfinished(directory: &Path) -> std::io::Result<()> {
    use std::io::ErrorKind::NotFound;
    let is_unfinished = || {
        directory.join("version").metadata().map_or_else(|error| error.kind() == NotFound, |marker| marker.len() < 4)
            && directory.join("keyspaces").read_dir().is_ok_and(|mut keyspaces| keyspaces.next().is_none())
    };
    // The second check holds fjall's lock: another process may have been creating the store.
    if is_unfinished()
        && let Ok(lock) = std::fs::File::open(directory.join("lock"))
        && lock.try_lock().is_ok()
    {
        if is_unfinished() {
            for name in ["version", "0.jnl"] {
                // fjall reports a file that remains.
                let _ = std::fs::remove_file(directory.join(name));
            }
        }
        lock.unlock()?;
    }
    Ok(())
}

/// Makes the names of a directory and its parents durable; fjall syncs only what is inside it.
fn sync_parents(directory: &Path) -> std::io::Result<()> {
    use std::io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem};
    directory.canonicalize()?.ancestors().skip(1).try_for_each(|parent| {
        match std::fs::File::open(parent).and_then(|parent| parent.sync_all()) {
            // This process may not open the parent, or it is read-only.
            Err(error) if matches!(error.kind(), PermissionDenied | ReadOnlyFilesystem | InvalidInput) => Ok(()),
            synced => synced,
        }
    })
}

impl Store for FjallStore {
    const VERSIONED: bool = true;

    fn put(&self, row: &[u8], version: WritePointer, value: Option<&[u8]>) -> Result<(), StoreError> {
        self.check_process("put a version")?;
        let bytes = match value {
            Some(value) => [&[VALUE], value].concat(),
            None => vec![TOMBSTONE],
        };
        self.rows.insert(key(row, version), bytes).map_err(doubtful("put a version"))
    }

    fn remove(&self, row: &[u8], version: WritePointer) -> Result<(), StoreError> {
        self.check_process("remove a version")?;
        self.rows.remove(key(row, version)).map_err(doubtful("remove a version"))
    }

    fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        self.check_process("read the versions of a row")?;
        let mut versions = Versions::default();
        for entry in self.rows.range(key(row, at_most)..=key(row, WritePointer(0))) {
            let (key, value) = entry.into_inner().map_err(doubtful("read the versions of a row"))?;
            if versions.newest.len() == limit {
                versions.more = true;
                break;
            }
            let (_, pointer) = split(&key)?;
            versions.newest.push(Version { pointer, value: decode(&value)? });
        }
        Ok(versions)
    }

    fn scan(&self, start: &[u8], end: &[u8], at_most: WritePointer, limits: PageLimits) -> Result<Page, StoreError> {
        self.check_process("scan rows")?;
        let mut page = Page::default();
        let mut from = start.to_vec();
        // One iteration per seek. It ends when the page is full or too many versions of a row have been skipped.
        'seek: while from.as_slice() < end {
            let mut current: Vec<u8> = Vec::new();
            let mut taken = 0;
            let mut steps = 0;
            for entry in self.rows.range(from.as_slice()..end) {
                let (key, value) = entry.into_inner().map_err(doubtful("scan rows"))?;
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
                if taken == 0 {
                    if page.rows.len() >= limits.rows.max(1) {
                        page.next = Some(current);
                        return Ok(page);
                    }
                    page.rows.push(Row { row: current.clone(), versions: Versions::default() });
                }
                let last = page.rows.last_mut().expect("pushed with its first version");
                last.versions.newest.push(Version { pointer, value: decode(&value)? });
                taken += 1;
            }
            break;
        }
        Ok(page)
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.check_process("sync the journal")?;
        match self.durability {
            // Every insert and remove has written its journal record to the operating system before it returns.
            Durability::Process => Ok(()),
            Durability::Sync => {
                let sync = || self.database.persist(PersistMode::SyncData);
                self.syncs.run(sync).map_err(doubtful("sync the journal"))
            }
        }
    }
}

fn doubtful<E: Into<BoxError>>(action: &'static str) -> impl FnOnce(E) -> StoreError {
    move |source| StoreError::Doubtful { action, source: source.into() }
}

fn key(row: &[u8], pointer: WritePointer) -> Vec<u8> {
    [row, &(!pointer.0).to_be_bytes()].concat()
}

fn split(key: &[u8]) -> Result<(&[u8], WritePointer), StoreError> {
    let (row, pointer) =
        key.split_last_chunk().ok_or_else(|| StoreError::Corrupt { what: "versioned key", bytes: key.to_vec() })?;
    Ok((row, WritePointer(!u64::from_be_bytes(*pointer))))
}

fn decode(value: &[u8]) -> Result<Option<Vec<u8>>, StoreError> {
    match value {
        [TOMBSTONE] => Ok(None),
        [VALUE, bytes @ ..] => Ok(Some(bytes.to_vec())),
        _ => Err(StoreError::Corrupt { what: "value", bytes: value.to_vec() }),
    }
}

/// Group commit for journal syncs: each caller waits for the first sync that starts after its request.
#[derive(Default)]
struct SharedSync {
    rounds: Mutex<Rounds>,
    ended: Condvar,
}

#[derive(Default)]
struct Rounds {
    started: u64,
    ended: u64,
    running: bool,
    /// Callers that wait for a round to end.
    waiting: usize,
    /// After a failed sync the durable state is unknown, so all later calls fail.
    failed: bool,
}

/// A sync failed, now or before.
#[derive(Debug, thiserror::Error)]
enum SyncError {
    #[error("the sync failed")]
    Failed(#[source] fjall::Error),
    #[error("an earlier sync failed, and what was written since the one before may be lost")]
    FailedBefore,
}

impl SharedSync {
    fn run(&self, sync: impl FnOnce() -> Result<(), fjall::Error>) -> Result<(), SyncError> {
        let mut rounds = self.rounds.lock().unwrap_or_else(PoisonError::into_inner);
        let mine = rounds.started + 1;
        while rounds.running && rounds.ended < mine {
            rounds.waiting += 1;
            rounds = self.ended.wait(rounds).unwrap_or_else(PoisonError::into_inner);
            rounds.waiting -= 1;
        }
        if rounds.failed {
            return Err(SyncError::FailedBefore);
        }
        if rounds.ended >= mine {
            return Ok(());
        }
        rounds.running = true;
        rounds.started += 1;
        let round = rounds.started;
        drop(rounds);
        let result = sync();
        let mut rounds = self.rounds.lock().unwrap_or_else(PoisonError::into_inner);
        rounds.running = false;
        rounds.ended = round;
        rounds.failed |= result.is_err();
        drop(rounds);
        self.ended.notify_all();
        result.map_err(SyncError::Failed)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::sync::mpsc;
    use std::thread;

    use super::*;

    #[test]
    fn waiting_callers_share_the_next_sync() {
        const CALLERS: usize = 8;
        let shared = SharedSync::default();
        let syncs = AtomicU64::new(0);
        let count = || {
            syncs.fetch_add(1, Ordering::SeqCst);
            Ok(())
        };
        let (entered, first_runs) = mpsc::channel();
        let (release, released) = mpsc::channel::<()>();
        thread::scope(|scope| {
            let shared = &shared;
            let first = scope.spawn(move || {
                let stand_still = || {
                    entered.send(()).unwrap();
                    released.recv().unwrap();
                    Ok(())
                };
                shared.run(stand_still)
            });
            first_runs.recv().unwrap();
            // The running sync may have started before their writes, so it does not count for them.
            let callers: Vec<_> = (0..CALLERS).map(|_| scope.spawn(|| shared.run(count))).collect();
            while shared.rounds.lock().unwrap().waiting < CALLERS {
                thread::yield_now();
            }
            assert_eq!(syncs.load(Ordering::SeqCst), 0);
            release.send(()).unwrap();
            first.join().unwrap().unwrap();
            callers.into_iter().for_each(|caller| caller.join().unwrap().unwrap());
        });
        assert_eq!(syncs.load(Ordering::SeqCst), 1);
    }

    #[test]
    fn failed_sync_fails_all_later_calls() {
        let shared = SharedSync::default();
        assert!(matches!(shared.run(|| Err(fjall::Error::Poisoned)), Err(SyncError::Failed(_))));
        assert!(matches!(shared.run(|| Ok(())), Err(SyncError::FailedBefore)));
    }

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
