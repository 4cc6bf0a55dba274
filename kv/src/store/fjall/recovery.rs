//! What happens before fjall opens a directory: a verification that changes nothing, and then the repair of a crash.
//!
//! A *position* is one more than a record's sequence number. The [mark](super::mark), and the log of an embedded
//! database, name positions that were synced. A store that lacks one is damaged. Beyond them a crash may have torn any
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
use super::fence::{self, VERSION_FILE};
use super::files::{self, Lock, if_found, numbered};
use super::journal::{JOURNAL_SUFFIX, Journal, holds_record, journal_path};
use super::keyspace::{CURRENT_FILE, verify_keyspace};
use super::mark::Mark;

const KEYSPACES: &str = "keyspaces";
const LOCK_FILE: &str = "lock";
/// The keyspace in which fjall keeps the names and options of the others.
const META_KEYSPACE: u64 = 0;
/// How often the lock is tried, as fjall does: a process that was killed holds it for a moment.
const LOCK_ATTEMPTS: u32 = 3;
const LOCK_PAUSE: Duration = Duration::from_millis(100);

/// A store's directory, locked and verified.
pub(super) struct Verified {
    directory: PathBuf,
    pub mark: Option<Mark>,
    /// `None` if the store's creation has not finished, so that nothing was ever written.
    pub content: Option<Content>,
    lock: Option<Lock>,
}

pub(super) struct Content {
    /// Oldest first; at least one.
    pub journals: Vec<Journal>,
    /// The position after the last record in a table.
    pub flushed_to: u64,
    /// The directories of the keyspaces with rows; at least one.
    pub keyspaces: Vec<PathBuf>,
}

impl Content {
    fn active(&self) -> &Journal {
        self.journals.last().expect("a store has a journal")
    }

    /// The position after the last valid record, in a journal or a table.
    fn end(&self) -> u64 {
        self.journals.iter().map(Journal::position).fold(self.flushed_to, u64::max)
    }

    fn journal(&self, id: u64) -> Option<&Journal> {
        self.journals.iter().find(|journal| journal.id == id)
    }

    /// Fails unless a table or a journal has the record before `position`, which was written to the journal `id`.
    fn require(&self, id: u64, position: u64, reason: &'static str) -> Result<(), OpenError> {
        let has =
            |journal: &Journal| journal.numbers.is_some_and(|(first, last)| (first..=last).contains(&(position - 1)));
        if position <= self.flushed_to || self.journals.iter().any(has) {
            return Ok(());
        }
        Err(match self.journal(id) {
            Some(journal) => damaged(&journal.path, journal.end, reason),
            None => {
                missing(&journal_path(&self.active().path.with_file_name(""), id), "the tables do not have its records")
            }
        })
    }

    /// Fails unless everything is there that the mark and its witnesses know to be synced.
    fn require_marked(&self, mark: &Mark) -> Result<(), OpenError> {
        const REASON: &str = "synced records are invalid or missing from here on";
        for (id, end) in (0..mark.journal).rev().zip(mark.sealed) {
            self.require(id, end, REASON)?;
            // No checksum covers the number, and fjall would skip a record whose number is in the tables.
            if let Some(next) = self.journal(id + 1).filter(|next| next.numbers.is_some_and(|(first, _)| first < end)) {
                return Err(damaged(&next.path, 0, "this record and the one before are out of sequence"));
            }
        }
        self.require(mark.journal, mark.position, REASON)?;
        self.require(self.active().id, mark.witnessed_in(&self.active().rest()?), REASON)
    }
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
        Ok(Verified { directory: directory.into(), mark, content, lock })
    }

    /// Whether anything was ever written.
    pub fn has_data(&self) -> bool {
        self.content.as_ref().is_some_and(|content| content.end() > 0)
    }

    /// Fails if the store lacks a position that was synced.
    #[cfg(feature = "embedded")]
    pub fn require(&self, position: u64, reason: &'static str) -> Result<(), OpenError> {
        self.content
            .as_ref()
            .zip(self.mark)
            .map_or(Ok(()), |(content, mark)| content.require(mark.journal, position, reason))
    }

    /// Whether valid records follow an invalid one in the active journal. [`Verified::repair`] would drop them.
    #[cfg(feature = "embedded")]
    pub fn has_records_after_damage(&self) -> Result<bool, OpenError> {
        let Some(content) = &self.content else { return Ok(false) };
        Ok(holds_record(&content.active().rest()?))
    }

    /// Makes the store's positions unrelated to those that a log has of it, from its next mark on.
    #[cfg(feature = "embedded")]
    pub fn renew_id(&mut self) {
        if let Some(mark) = &mut self.mark {
            mark.id = fastrand::u64(..);
        }
    }

    /// Drops a torn tail or an unfinished creation, makes the rest durable, and unlocks the directory for fjall.
    /// Returns the mark to write once fjall has opened it, and the fence of a logged store.
    pub fn repair(self) -> Result<(Mark, Option<fence::Inner>), OpenError> {
        let directory = &self.directory;
        if self.lock.is_none() {
            files::create_private(directory)?;
            let file = directory.join(LOCK_FILE);
            File::options().create(true).append(true).open(&file).map_err(failed_to("create", &file))?;
            // Another process may have been at work meanwhile.
            return Verified::new(directory)?.repair();
        }
        let mark = self.mark.unwrap_or_else(|| Mark { id: fastrand::u64(..), ..Mark::default() });
        let Some(content) = &self.content else {
            discard(directory).map_err(failed_to("remove the unfinished store in", directory))?;
            return Ok((mark, None));
        };
        for journal in &content.journals {
            let file = File::options().read(true).write(true).open(&journal.path);
            file.and_then(|file| match journal.position() > mark.position {
                true => files::replace(&journal.path, file.take(journal.end)),
                false => file.set_len(journal.end).and_then(|()| file.sync_all()),
            })
            .map_err(failed_to("rewrite", &journal.path))?;
        }
        // fjall is about to delete what only an older manifest lists, and the switch to this one may have failed to sync.
        for file in content.keyspaces.iter().map(|keyspace| keyspace.join(CURRENT_FILE)) {
            match File::open(&file).and_then(|current| files::replace(&file, current)) {
                // A store on a full disk can still be read.
                Err(error) if error.kind() == io::ErrorKind::StorageFull => files::sync_directory_of(&file),
                replaced => replaced,
            }
            .map_err(failed_to("rewrite", &file))?;
        }
        Ok((Mark { position: content.end(), ..mark }, fence::move_inside(directory, &content.keyspaces[0])?))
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

fn verify(directory: &Path, journals: Vec<Journal>, mark: Option<Mark>) -> Result<Content, OpenError> {
    let file = directory.join(VERSION_FILE);
    if !fence::is_known(&files::read(&file)?.ok_or_else(|| missing(&file, "the store has data"))?) {
        return Err(damaged(&file, 0, "it does not name format 3 of fjall"));
    }
    let (keyspaces, flushed_to) = verify_keyspaces(&directory.join(KEYSPACES), &journals)?;
    for (sealed, next) in journals.iter().zip(journals.iter().skip(1)) {
        if next.id != sealed.id + 1 {
            return Err(missing(&journal_path(directory, sealed.id + 1), "there are journals before and after it"));
        }
        // fjall syncs a journal before it starts the next.
        if !sealed.rest()?.is_empty() {
            return Err(damaged(&sealed.path, sealed.end, "a record of a sealed journal is invalid"));
        }
        if sealed.numbers.is_none() {
            return Err(missing(&sealed.path, "only a full journal is followed by another"));
        }
    }
    if let Some(mark) = mark.filter(|mark| journals.last().is_none_or(|newest| newest.id < mark.journal)) {
        return Err(missing(&journal_path(directory, mark.journal), "the file `synced` names it"));
    }
    if journals.is_empty() {
        return Err(missing(&directory.join("*.jnl"), "the store has keyspaces"));
    }
    let content = Content { journals, flushed_to, keyspaces };
    let active = content.active();
    match mark {
        Some(mark) => content.require_marked(&mark)?,
        // Without a mark it is unknown what was synced, and a valid record may be a later commit.
        None if holds_record(&active.rest()?) => {
            return Err(damaged(&active.path, active.end, "a record is invalid, yet valid ones follow it"));
        }
        None => {}
    }
    Ok(content)
}

/// Returns the directories of the keyspaces with rows, and the position that their tables have reached.
fn verify_keyspaces(directory: &Path, journals: &[Journal]) -> Result<(Vec<PathBuf>, u64), OpenError> {
    let meta = directory.join(META_KEYSPACE.to_string());
    if verify_keyspace(&meta)? == 0 {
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
    let flushed_to = paths.iter().try_fold(0, |highest, path| verify_keyspace(path).map(|to| to.max(highest)))?;
    Ok((paths, flushed_to))
}
