//! What happens before fjall opens a directory: a verification that changes nothing, and then the repair of a crash.
//!
//! A *position* is one more than a record's sequence number. The [mark](super::mark), and the log of an embedded
//! database, name a position that was synced. A store that ends before it is damaged. Beyond it a crash may have torn any
//! record, and the journal is cut there.
//!
//! After a failed sync Linux marks the pages clean: they read as written, and no later sync writes them. So a journal with
//! records beyond the mark is copied to a new file. Writing it in place is not enough, because ext4 may go on taking the
//! blocks for unwritten. A crash during the repair leaves the old file or the new one, and the old mark.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::error::{OpenError, damaged, failed_to, missing};
use super::files::{self, Lock, if_found, numbered};
use super::journal::{JOURNAL_SUFFIX, Journal, holds_record};
use super::keyspace::{CURRENT_FILE, Keyspace};
use super::mark::Mark;

const KEYSPACES: &str = "keyspaces";
const VERSION_FILE: &str = "version";
const LOCK_FILE: &str = "lock";
/// The keyspace in which fjall keeps the names and options of the others.
const META_KEYSPACE: u64 = 0;
/// The most sequence numbers that the creation of a keyspace takes.
const CREATION_NUMBERS_MAX: u64 = 8;
/// How often the lock is tried, as fjall does: a process that was killed holds it for a moment.
const LOCK_ATTEMPTS: u32 = 3;
const LOCK_PAUSE: Duration = Duration::from_millis(100);

/// A store's directory, locked and verified.
pub(super) struct Verified {
    directory: PathBuf,
    pub mark: Option<Mark>,
    /// `None` if the store's creation has not finished, so that nothing was ever written.
    content: Option<Content>,
    lock: Option<Lock>,
}

struct Content {
    /// The newest journal.
    active: Journal,
    /// The position after the last valid record, in a journal or a table.
    end: u64,
    /// The directories of the keyspaces with rows.
    keyspaces: Vec<PathBuf>,
}

impl Verified {
    /// Reads every file of the store in `directory`, which may be missing.
    pub fn new(directory: &Path) -> Result<Verified, OpenError> {
        let lock = lock(directory)?;
        let mark = Mark::read(directory)?;
        let mut journals: Vec<Journal> = Vec::new();
        for (id, path) in numbered(directory, JOURNAL_SUFFIX)? {
            let previous = journals.iter().rev().find_map(|journal| journal.numbers);
            journals.push(Journal::read(id, path, previous.map(|(_, last)| last))?);
        }
        let is_unfinished = mark.is_none() && is_blank(directory, &journals)?;
        let content = if is_unfinished { None } else { Some(verify(directory, journals, mark)?) };
        let verified = Verified { directory: directory.into(), mark, content, lock };
        verified.require(mark.map_or(0, |mark| mark.position), "synced records are invalid or missing from here on")?;
        Ok(verified)
    }

    /// Whether anything was ever written.
    #[cfg(feature = "embedded")]
    pub fn has_data(&self) -> bool {
        self.content.as_ref().is_some_and(|content| content.end > 0)
    }

    /// Fails if the store ends before a position that was synced.
    pub fn require(&self, position: u64, reason: &'static str) -> Result<(), OpenError> {
        match &self.content {
            Some(Content { active, end, .. }) if *end < position => Err(damaged(&active.path, active.end, reason)),
            _ => Ok(()),
        }
    }

    /// Drops a torn tail or an unfinished creation, makes the rest durable, and unlocks the directory for fjall.
    /// Returns the mark to write once fjall has opened it.
    pub fn repair(self) -> Result<Mark, OpenError> {
        let directory = &self.directory;
        if self.lock.is_none() {
            files::create_private(directory)?;
            let file = directory.join(LOCK_FILE);
            File::options().create(true).append(true).open(&file).map_err(failed_to("create", &file))?;
            // Another process may have been at work meanwhile.
            return Verified::new(directory)?.repair();
        }
        let first_journal = self.content.as_ref().map_or(0, |content| content.active.id);
        let mark = self.mark.unwrap_or_else(|| Mark { id: fastrand::u64(..), first_journal, position: 0 });
        let Some(Content { active, end, keyspaces }) = &self.content else {
            discard(directory).map_err(failed_to("remove the unfinished store in", directory))?;
            return Ok(mark);
        };
        let journal = File::options().read(true).write(true).open(&active.path);
        journal
            .and_then(|journal| match *end > mark.position {
                true => files::replace(&active.path, journal.take(active.end)),
                false => journal.set_len(active.end).and_then(|()| journal.sync_all()),
            })
            .map_err(failed_to("rewrite", &active.path))?;
        // fjall is about to delete what only an older manifest lists, and the switch to this one may have failed to sync.
        for file in keyspaces.iter().map(|keyspace| keyspace.join(CURRENT_FILE)) {
            match File::open(&file).and_then(|current| files::replace(&file, current)) {
                // A store on a full disk can still be read.
                Err(error) if error.kind() == io::ErrorKind::StorageFull => files::sync_directory_of(&file),
                replaced => replaced,
            }
            .map_err(failed_to("rewrite", &file))?;
        }
        Ok(Mark { position: *end, ..mark })
    }
}

/// Takes fjall's lock; `None` if its file is missing.
fn lock(directory: &Path) -> Result<Option<Lock>, OpenError> {
    let path = directory.join(LOCK_FILE);
    let file = if_found(File::options().read(true).write(true).open(&path)).map_err(failed_to("open", &path))?;
    let Some(file) = file else { return Ok(None) };
    for attempt in 1..=LOCK_ATTEMPTS {
        match file.try_lock() {
            Ok(()) => return Ok(Some(Lock(file))),
            Err(TryLockError::Error(error)) => return Err(failed_to("lock", &path)(error)),
            Err(TryLockError::WouldBlock) if attempt < LOCK_ATTEMPTS => std::thread::sleep(LOCK_PAUSE),
            Err(TryLockError::WouldBlock) => {}
        }
    }
    Err(OpenError::Locked { directory: directory.into() })
}

/// Whether the directory holds no more than a creation writes. That makes the first journal before any keyspace.
fn is_blank(directory: &Path, journals: &[Journal]) -> Result<bool, OpenError> {
    let keyspaces = numbered(&directory.join(KEYSPACES), "")?;
    for (id, keyspace) in &keyspaces {
        if *id != META_KEYSPACE && has_tables(keyspace)? {
            return Ok(false);
        }
    }
    Ok(match journals {
        [] => keyspaces.is_empty(),
        [first] => first.id == 0 && first.end == 0 && (keyspaces.is_empty() || first.rest()?.is_empty()),
        _ => false,
    })
}

fn has_tables(keyspace: &Path) -> Result<bool, OpenError> {
    Ok(!numbered(&keyspace.join("tables"), "")?.is_empty())
}

/// Removes the files of an unfinished creation, which fjall would refuse for ever. The directory stays blank at each step.
fn discard(directory: &Path) -> io::Result<()> {
    if if_found(fs::remove_dir_all(directory.join(KEYSPACES)))?.is_some() {
        File::open(directory)?.sync_all()?;
    }
    [VERSION_FILE, "0.jnl"].iter().try_for_each(|name| if_found(fs::remove_file(directory.join(name))).map(drop))
}

fn verify(directory: &Path, mut journals: Vec<Journal>, mark: Option<Mark>) -> Result<Content, OpenError> {
    let file = directory.join(VERSION_FILE);
    if !files::read(&file)?.ok_or_else(|| missing(&file, "the store has data"))?.starts_with(b"FJL\x03") {
        return Err(damaged(&file, 0, "it does not name format 3 of fjall"));
    }
    let (keyspaces, flushed) = verify_keyspaces(&directory.join(KEYSPACES), &journals)?;
    let journal_path = |id: u64| directory.join(format!("{id}{JOURNAL_SUFFIX}"));
    for (sealed, next) in journals.iter().zip(journals.iter().skip(1)) {
        if next.id != sealed.id + 1 {
            return Err(missing(&journal_path(sealed.id + 1), "there are journals before and after it"));
        }
        // fjall syncs a journal before it starts the next.
        if !sealed.rest()?.is_empty() {
            return Err(damaged(&sealed.path, sealed.end, "a record of a sealed journal is invalid"));
        }
    }
    // fjall deletes a journal once the tables have its last record.
    if let (Some(Journal { id, numbers: Some((first, _)), .. }), Some(mark)) = (journals.first(), mark)
        && *id > mark.first_journal
        && *first > flushed.flushed_to + flushed.version + CREATION_NUMBERS_MAX
    {
        return Err(missing(&journal_path(id - 1), "the tables do not have its records"));
    }
    let last = journals.iter().rev().find_map(|journal| journal.numbers);
    let end = last.map_or(0, |(_, last)| last + 1).max(flushed.flushed_to);
    let active = journals.pop().ok_or_else(|| missing(&directory.join("*.jnl"), "the store has keyspaces"))?;
    // Without a mark it is unknown what was synced, and a valid record may be a later commit.
    if mark.is_none() && holds_record(&active.rest()?) {
        return Err(damaged(&active.path, active.end, "a record is invalid, yet valid ones follow it"));
    }
    Ok(Content { active, end, keyspaces })
}

/// Returns the directories of the keyspaces with rows, and their state taken together.
fn verify_keyspaces(directory: &Path, journals: &[Journal]) -> Result<(Vec<PathBuf>, Keyspace), OpenError> {
    let meta = directory.join(META_KEYSPACE.to_string());
    if Keyspace::verify(&meta)?.flushed_to == 0 {
        return Err(missing(&meta, "the store has data"));
    }
    let mut ids: Vec<u64> = journals.iter().flat_map(|journal| &journal.keyspaces).copied().collect();
    for (id, keyspace) in numbered(directory, "")? {
        // Otherwise its creation was interrupted, and fjall removes it.
        if id != META_KEYSPACE && (keyspace.join(CURRENT_FILE).exists() || has_tables(&keyspace)?) {
            ids.push(id);
        }
    }
    ids.sort_unstable();
    ids.dedup();
    if ids.is_empty() {
        return Err(missing(&directory.join("1"), "the store was created with it"));
    }
    let paths: Vec<PathBuf> = ids.iter().map(|id| directory.join(id.to_string())).collect();
    let mut all = Keyspace { version: 0, flushed_to: 0 };
    for path in &paths {
        let Keyspace { version, flushed_to } = Keyspace::verify(path)?;
        all = Keyspace { version: all.version + version, flushed_to: all.flushed_to.max(flushed_to) };
    }
    Ok((paths, all))
}
