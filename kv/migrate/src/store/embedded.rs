//! The folder `store` of an embedded database, which the engine fjall has written.
//!
//! No engine has a read-only mode: an opening deletes the files that it does not need. So the tree is opened in a
//! private folder, with links to the table files. The journals are replayed into its memory, which is never flushed.
//!
//! A *position* is one more than the sequence number of a journal's record. The file `synced` and the sequencer's log
//! name positions that were durable, and a store that lacks one is refused. The tree checks each block that it reads.
//! What remains undetected is the torn end of the last journal, which no commit has waited for.

use std::fs::{self, File, TryLockError};
use std::io;
use std::ops::Range;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use lsm_tree::{AbstractTree, AnyTree, Config, Guard, SeqNo};
use seriatim_core::{Published, StoreName};
use seriatim_kv::store::fjall::raw::Journal;
use seriatim_kv::store::partitions::{Header, Partition};
use tempfile::TempDir;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use super::{Content, EachVersion, OldStore, RESERVED, Skipping, corrupt, decode_header, decode_version};
use crate::error::{Error, failed_to, interrupted_upgrade};

/// The first byte of the keys of a partition's versions in layout 1.
const FIRST_LAYOUT: u8 = 0xfd;
/// The length of the file `synced` in words, and the index of its first end of an earlier journal.
const MARK_WORDS: usize = 21;
const FIRST_END: usize = 4;

pub(crate) struct Embedded {
    name: StoreName,
    folder: PathBuf,
    tree: AnyTree,
    /// The position up to which the table files have all records.
    flushed_to: u64,
    /// The journals, oldest first.
    journals: Vec<Journal>,
    /// The random ID in the file `synced`, which the first two releases did not write.
    id: Option<u64>,
    /// A file that records a loss of rows.
    loss: Option<PathBuf>,
    _links: TempDir,
    _lock: File,
}

fn damaged(file: &Path, why: impl ToString) -> Error {
    Error::DamagedStore { file: file.to_owned(), why: why.to_string() }
}

fn read(file: &Path) -> Result<Vec<u8>, Error> {
    fs::read(file).map_err(|error| match error.kind() {
        io::ErrorKind::NotFound => damaged(file, "every store has it"),
        _ => failed_to("read", file)(error),
    })
}

/// The entries of a folder whose names are a number and `suffix`, in ascending order. A missing folder has none.
fn numbered(folder: &Path, suffix: &str) -> Result<Vec<(u64, PathBuf)>, Error> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries.map_err(failed_to("list", folder))?,
    };
    let number = |path: &Path| path.file_name()?.to_str()?.strip_suffix(suffix)?.parse().ok();
    let mut found = Vec::new();
    for entry in entries {
        let path = entry.map_err(failed_to("list", folder))?.path();
        found.extend(number(&path).map(|number| (number, path)));
    }
    found.sort();
    Ok(found)
}

/// Takes the lock that every release holds while it has the store open.
fn lock(folder: &Path) -> Result<File, Error> {
    let path = folder.join("lock");
    let file = File::open(&path).map_err(failed_to("open", &path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(Error::Locked(folder.to_owned())),
        Err(TryLockError::Error(error)) => Err(failed_to("lock", &path)(error)),
    }
}

/// Opens the table files of a keyspace through the empty folder `links`.
fn open_tree(keyspace: &Path, links: &Path) -> Result<AnyTree, Error> {
    // The tree would believe a damaged list of its files, and do without the files that the list lacks.
    let current = read(&keyspace.join("current"))?;
    let Some((number, rest)) = current.split_first_chunk() else {
        return Err(damaged(&keyspace.join("current"), "it is too short"));
    };
    let list_name = format!("v{}", u64::from_le_bytes(*number));
    let list = read(&keyspace.join(&list_name))?;
    if !rest.starts_with(&xxh3_128(&list).to_le_bytes()) {
        return Err(damaged(&keyspace.join(list_name), "it does not match the checksum in the file `current`"));
    }
    let tables = numbered(&keyspace.join("tables"), "")?;
    let fill = || {
        fs::write(links.join("current"), &current)?;
        fs::write(links.join(&list_name), &list)?;
        fs::create_dir(links.join("tables"))?;
        tables.iter().try_for_each(|(id, file)| symlink(std::path::absolute(file)?, links.join(format!("tables/{id}"))))
    };
    fill().map_err(failed_to("write", links))?;
    let config = Config::new(links, Default::default(), Default::default());
    config.open().map_err(|error| damaged(&keyspace.join("tables"), error))
}

/// Reads the journals, and fails if anything but the end of the last one is invalid.
fn read_journals(folder: &Path) -> Result<Vec<Journal>, Error> {
    let files = numbered(folder, ".jnl")?;
    let mut journals: Vec<Journal> = Vec::new();
    for (index, (id, file)) in files.iter().enumerate() {
        if *id != files[0].0 + index as u64 {
            return Err(damaged(&folder.join(format!("{}.jnl", id - 1)), "there are journals before and after it"));
        }
        let journal = Journal::read(*id, file, journals.last()).map_err(|error| damaged(file, error))?;
        // fjall syncs a journal before it begins the next, so no crash can have torn an earlier one.
        let is_sealed = index + 1 < files.len();
        if journal.has_records_after_damage || (is_sealed && (journal.is_torn || journal.numbers.is_empty())) {
            return Err(damaged(file, "a record is invalid, and later ones follow it"));
        }
        journals.push(journal);
    }
    if journals.is_empty() { Err(damaged(&folder.join("0.jnl"), "every store has a journal")) } else { Ok(journals) }
}

/// The key of a logged store's own record.
fn record_key(name: &[u8]) -> Vec<u8> {
    [&RESERVED[..], name, &[0xff; 8]].concat()
}

impl Embedded {
    /// Locks and verifies the store in `folder`. The links go below `scratch`.
    pub fn open(folder: &Path, scratch: &Path) -> Result<Embedded, Error> {
        let lock = lock(folder)?;
        // The keyspace 0 has only fjall's settings.
        let keyspaces = numbered(&folder.join("keyspaces"), "")?;
        let Some((_, keyspace)) = keyspaces.iter().rfind(|(id, _)| *id > 0) else {
            return Err(damaged(&folder.join("keyspaces/1"), "every store has it"));
        };
        let links = tempfile::tempdir_in(scratch).map_err(failed_to("write", scratch))?;
        let tree = open_tree(keyspace, links.path())?;
        let flushed_to = tree.get_highest_persisted_seqno().map_or(0, |highest| highest + 1);
        let journals = read_journals(folder)?;
        for journal in &journals {
            let replayed = journal.replay(flushed_to, |number, key, value| match value {
                Some(value) => _ = tree.insert(key, value, number),
                None => _ = tree.remove(key, number),
            });
            replayed.map_err(|error| damaged(folder, error))?;
        }
        let name = seriatim_kv::backup::embedded_store_name();
        let folder = folder.to_owned();
        let loss = numbered(&keyspace.join("damaged"), ".loss")?.into_iter().next().map(|(_, file)| file);
        let mut store =
            Embedded { name, folder, tree, flushed_to, journals, id: None, loss, _links: links, _lock: lock };
        store.id = store.check_mark()?;
        Ok(store)
    }

    /// Fails if the store lacks a position that its file `synced` names. Returns the ID in that file.
    fn check_mark(&self) -> Result<Option<u64>, Error> {
        let file = self.folder.join("synced");
        if !file.try_exists().map_err(failed_to("read", &file))? {
            return Ok(None);
        }
        let bytes = read(&file)?;
        let words = Vec::from_iter(bytes.as_chunks().0.iter().map(|word| u64::from_le_bytes(*word)));
        if bytes.len() != 8 * MARK_WORDS || words[MARK_WORDS - 1] != xxh3_64(&bytes[..bytes.len() - 8]) {
            return Err(damaged(&file, "it fails its checksum"));
        }
        let (id, position, active_journal) = (words[1], words[2], words[3]);
        if self.journals.last().is_none_or(|newest| newest.id < active_journal) {
            return Err(damaged(&self.folder.join(format!("{active_journal}.jnl")), "the file `synced` names it"));
        }
        let ends = &words[FIRST_END..MARK_WORDS - 1];
        ends.iter().chain([&position]).try_for_each(|position| self.require(*position))?;
        // No checksum covers a sequence number, and a replay would skip a record whose number is too low.
        for journal in self.journals.iter().filter(|journal| !journal.numbers.is_empty()) {
            let end_before = active_journal.checked_sub(journal.id).and_then(|age| ends.get(age as usize));
            if end_before.is_some_and(|end| journal.numbers.start < *end) {
                return Err(damaged(&self.folder.join(format!("{}.jnl", journal.id)), "it begins out of sequence"));
            }
        }
        Ok(Some(id))
    }

    /// Fails unless a table file or a journal has the record before this position.
    fn require(&self, position: u64) -> Result<(), Error> {
        if position <= self.flushed_to || self.journals.iter().any(|it| it.numbers.contains(&(position - 1))) {
            return Ok(());
        }
        Err(damaged(&self.folder, "it lacks records that were synced"))
    }

    /// Whether nothing was ever written to the store, which then has no format.
    pub fn is_blank(&self) -> bool {
        self.flushed_to == 0 && self.journals.iter().all(|journal| journal.numbers.is_empty())
    }

    /// Fails if the store or the sequencer's log shows that the store has lost data.
    pub fn check_whole(&self, log: &Published) -> Result<(), Error> {
        if let Some(loss) = &self.loss {
            let state = format!("damage has cost the store rows, as {} records", loss.display());
            return Err(Error::Unfinished { state, command: "tables rebuild" });
        }
        let bookmark = |id: u64| StoreName::bookmark(&format!("fjall/{id:016x}")).expect("a short name");
        match self.id.and_then(|id| log.stores().get(bookmark(id).as_str())) {
            Some(synced) => self.require(synced.bound.0),
            None if self.is_blank() && log.csn().0 > 0 => {
                Err(damaged(&self.folder, "it is empty, and the log has commits"))
            }
            None => Ok(()),
        }
    }

    fn unreadable(&self, error: lsm_tree::Error) -> Error {
        damaged(&self.folder.join("keyspaces"), format!("a table file cannot be read ({error})"))
    }

    /// The value of a logged store's record. It is empty if the record is a tombstone.
    fn record(&self, name: &[u8]) -> Result<Option<Vec<u8>>, Error> {
        let stored = self.tree.get(record_key(name), SeqNo::MAX).map_err(|error| self.unreadable(error))?;
        Ok(stored.map(|stored| stored.get(1..).unwrap_or_default().to_vec()))
    }
}

impl OldStore for Embedded {
    fn name(&self) -> &StoreName {
        &self.name
    }

    fn content(&self) -> Result<Content, Error> {
        if self.record(b"u")?.is_some() {
            return Err(interrupted_upgrade(&self.name));
        }
        Ok(match (self.record(b"n")?, self.record(b"m")?) {
            (Some(manifest), _) => Content::Current(manifest),
            (None, Some(manifest)) => Content::FirstLayout(manifest),
            (None, None) => Content::Direct,
        })
    }

    fn header(&self, partition: Partition) -> Result<Option<Header>, Error> {
        if let Content::Current(_) = self.content()? {
            let state = "the database has moved only partly, to stores in layout 1".into();
            return Err(Error::Unfinished { state, command: "tables upgrade --yes" });
        }
        let [high, low] = partition.to_be_bytes();
        self.record(&[b'h', b'2', high, low])?.map(|bytes| decode_header(&self.name, &bytes)).transpose()
    }

    fn read(&self, partition: Option<Partition>, rows: Range<Vec<u8>>, each: EachVersion<'_>) -> Result<(), Error> {
        let prefix = partition.map_or_default(|partition| [&[FIRST_LAYOUT][..], &partition.to_be_bytes()].concat());
        let [start, end] = [rows.start, rows.end].map(|row| [&prefix[..], &row].concat());
        let mut versions = Skipping::new(each);
        for entry in self.tree.range(start..end, SeqNo::MAX, None) {
            let (key, stored) = entry.into_inner().map_err(|error| self.unreadable(error))?;
            let (row, place) =
                key[prefix.len()..].split_last_chunk().ok_or_else(|| corrupt(&self.name, "key", &key))?;
            versions.offer(row, decode_version(&self.name, *place, &stored)?)?;
        }
        Ok(())
    }
}
