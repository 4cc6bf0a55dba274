//! Prepares a directory before the engine opens it. A store with an [older format](super::old_format) is refused first.
//! Then damaged files are [mended](super::damage), a verification changes nothing, and a repair drops what a crash has
//! left.
//!
//! A *position* is one more than the sequence number of a batch. The [sync mark](super::mark), and the log of
//! an embedded database, name positions that were synced. A store that lacks the records before such a position is
//! damaged. Beyond these positions a crash may have torn any record, so the journal is cut at its first invalid record.
//!
//! # Opening with an earlier manifest
//!
//! A [`Fallback`] may lack a table whose journal fjall has deleted since. While the mark's own journal exists, the mark
//! reveals that, because it has the ends of all earlier journals. Otherwise nothing is lost if the tables reach the
//! first record of the oldest journal. If they do not, there may be a *hole*: sequence numbers have gaps, so the files
//! do not show whether records are missing in between.
//!
//! No record after such a hole was ever reported as synced, because the mark on disk names a journal before any of its
//! records is. Dropping those records therefore leaves what a power cut could have left, unless the hole had synced
//! records. The mark may be behind, so only the log of an embedded database can rule that out. A store without such a
//! log is refused.

use std::fs::{File, TryLockError};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::damage::opening::mend;
use super::error::{OpenError, damaged, failed_to, missing};
use super::fence::{Fence, VERSION_FILE};
use super::files::{self, Lock, if_found, numbered, truncate};
use super::journal::{JOURNAL_SUFFIX, Journal, holds_record, journal_path};
use super::keyspace::{
    Fallback, KEYSPACES, META_KEYSPACE, has_tables, keyspace_of_rows, rewrite_current, verify_keyspace,
};
use super::manifest::CURRENT_FILE;
use super::mark::Mark;
use super::{creation, old_format};

const LOCK_FILE: &str = "lock";
/// The number of attempts to lock the directory. A process that was just killed may hold the lock for another moment.
const LOCK_ATTEMPTS: u32 = 3;
const LOCK_PAUSE: Duration = Duration::from_millis(100);

/// A store's directory in which no synced data was found damaged or missing, and which is not open yet.
pub struct Verified {
    directory: PathBuf,
    pub(super) mark: Option<Mark>,
    /// The journals and keyspaces that were found. `None` if the store's creation has not finished, in which case no
    /// data was ever written.
    pub(super) content: Option<Content>,
    /// The lock on the directory. `None` if the lock file does not exist yet.
    lock: Option<Lock>,
    /// Whether the caller compares the store with the synced position in the log of an embedded database.
    has_log: bool,
    /// Whether damaged files were mended before the verification.
    was_mended: bool,
}

/// A summary of the verified files of a store.
pub(super) struct Content {
    /// The store's journals, oldest first. There is at least one journal.
    pub journals: Vec<Journal>,
    /// One more than the highest sequence number in the table files. All earlier records are in the tables, and
    /// need no journal.
    pub flushed_to: u64,
    /// The directories of all keyspaces with rows. There is at least one such directory.
    pub keyspaces: Vec<PathBuf>,
    /// The earlier manifests that keyspaces must be opened with. `flushed_to` is according to these manifests.
    pub fallbacks: Vec<Fallback>,
    /// The files of the journals that the repair deletes, oldest first. They are all newer than `journals`.
    dropped_journals: Vec<PathBuf>,
}

impl Content {
    fn active(&self) -> &Journal {
        self.journals.last().expect("a store has a journal")
    }

    /// One more than the highest sequence number of any valid record, in a journal or in a table.
    fn end(&self) -> u64 {
        self.journals.iter().map(Journal::position).fold(self.flushed_to, u64::max)
    }

    fn journal(&self, id: u64) -> Option<&Journal> {
        self.journals.iter().find(|journal| journal.id == id)
    }

    /// Fails unless the record with the sequence number `position - 1` is still in a table or a journal. That record
    /// was written to the journal `id`, so the error names that journal as damaged or missing.
    fn require(&self, id: u64, position: u64, reason: &'static str) -> Result<(), OpenError> {
        let has_record = |journal: &Journal| {
            journal.numbers.is_some_and(|numbers| (numbers.first..=numbers.last).contains(&(position - 1)))
        };
        if position <= self.flushed_to || self.journals.iter().any(has_record) {
            return Ok(());
        }
        Err(match self.journal(id) {
            Some(journal) => damaged(&journal.path, journal.end, reason),
            None => {
                missing(&journal_path(&self.active().path.with_file_name(""), id), "the tables do not have its records")
            }
        })
    }

    /// Fails if the store lacks a record that is known to be synced. `mark`, the store's record of its syncs, gives the
    /// end of each earlier journal, and a position in the active journal. A later position may be in a witness, a copy
    /// of the synced position that was written into the journal and lies behind the first invalid record.
    fn require_marked(&self, mark: &Mark) -> Result<(), OpenError> {
        const REASON: &str = "synced records are invalid or missing from here on";
        for (id, end) in (0..mark.journal).rev().zip(mark.sealed) {
            self.require(id, end, REASON)?;
            // The next journal must not begin before this journal ends. No checksum covers a sequence number, and fjall
            // would silently skip a record whose damaged number is so low that the tables seem to have it.
            if let Some(next) = self.journal(id + 1)
                && next.numbers.is_some_and(|numbers| numbers.first < end)
            {
                return Err(damaged(&next.path, 0, "this record and the one before are out of sequence"));
            }
        }
        // The same holds for the first journal, if records that the tables have were dropped from it.
        let first_journal_start = mark.sealed.get(mark.journal as usize).copied().unwrap_or(0);
        if let Some(journal) = self.journal(0)
            && journal.numbers.is_some_and(|numbers| numbers.first < first_journal_start)
        {
            return Err(damaged(&journal.path, 0, "this record and the one before are out of sequence"));
        }
        self.require(mark.journal, mark.position, REASON)?;
        if self.flushed_to < first_journal_start.max(mark.required_of_tables()) {
            let current = self.keyspaces[0].join(CURRENT_FILE);
            return Err(damaged(&current, 0, "its tables lack records that they had when the store was last opened"));
        }
        let witnessed = mark.witnessed_in(&self.active().rest()?);
        self.require(self.active().id, witnessed, REASON)
    }

    /// Whether records may be missing between the tables and the oldest journal, without `mark` revealing that.
    fn may_have_hole(&self, mark: &Mark) -> bool {
        let oldest = &self.journals[0];
        let follows_tables = oldest.numbers.is_some_and(|numbers| numbers.first <= self.flushed_to);
        oldest.id > mark.journal && !follows_tables
    }

    /// Deletes the dropped journals, cuts each other journal after its last valid record, and installs the fallbacks.
    fn repair_files(&self) -> Result<(), OpenError> {
        // The file `current` must be durable, because the engine is about to delete the tables that only older
        // manifests list.
        self.keyspaces.iter().try_for_each(|keyspace| rewrite_current(keyspace))?;
        // Journals are dropped newest first, and before a fallback is installed. After a crash in between, the next
        // opening thus finds the same hole, and no journal missing between two others.
        for path in self.dropped_journals.iter().rev() {
            files::remove_durably(path).map_err(failed_to("remove", path))?;
        }
        for Journal { path, end, .. } in &self.journals {
            if path.metadata().map_err(failed_to("read", path))?.len() > *end {
                let file = File::options().write(true).open(path);
                file.and_then(|file| truncate(&file, *end)).map_err(failed_to("rewrite", path))?;
            }
        }
        self.fallbacks.iter().try_for_each(Fallback::install)
    }

    /// Leaves the records of all journals out of this summary, so that the repair drops them.
    fn drop_journals(&mut self) {
        self.dropped_journals = self.journals.drain(1..).map(|journal| journal.path).collect();
        let oldest = &mut self.journals[0];
        oldest.end = 0;
        oldest.numbers = None;
    }
}

impl Verified {
    /// Locks the store in `directory` and reads all its files. Fails if synced data is damaged or missing. A missing
    /// directory counts as a store that has yet to be created.
    pub fn new(directory: &Path) -> Result<Verified, OpenError> {
        let has_log = false;
        Verified::read(directory, has_log)
    }

    /// Like [`Verified::new`], for the store of an embedded database. The caller must [require](Verified::require) the
    /// synced position that the database's log has.
    pub fn beside_log(directory: &Path) -> Result<Verified, OpenError> {
        let has_log = true;
        Verified::read(directory, has_log)
    }

    fn read(directory: &Path, has_log: bool) -> Result<Verified, OpenError> {
        let lock = lock(directory)?;
        let journals = read_journals(directory)?;
        old_format::refuse(directory, &journals)?;
        let was_mended = lock.is_some() && mend(directory)?;
        let mark = Mark::read(directory)?;
        let is_unfinished = mark.is_none() && creation::is_blank(directory, &journals)?;
        let content = if is_unfinished { None } else { Some(verify(directory, journals, mark, has_log)?) };
        Ok(Verified { directory: directory.into(), mark, content, lock, has_log, was_mended })
    }

    /// The store's random ID, or `None` if the store has no sync mark yet.
    pub fn id(&self) -> Option<u64> {
        self.mark.map(|mark| mark.id)
    }

    /// Whether any record was ever written to the store.
    pub fn has_data(&self) -> bool {
        self.reaches_beyond(0)
    }

    /// Fails if the store lacks the records before `position`, which the caller knows to be synced. A store passes if
    /// it has no content, or no sync mark (its own record of how much is durable).
    pub fn require(&self, position: u64, reason: &'static str) -> Result<(), OpenError> {
        match (&self.content, self.mark) {
            (Some(content), Some(mark)) => content.require(mark.journal, position, reason),
            _ => Ok(()),
        }
    }

    /// Whether valid records follow an invalid record in the active journal. The repair would drop those
    /// valid records, because it cuts the journal at the invalid record.
    pub fn has_records_after_damage(&self) -> Result<bool, OpenError> {
        let Some(content) = &self.content else { return Ok(false) };
        Ok(holds_record(&content.active().rest()?))
    }

    /// Gives the store a new random ID, which is saved when `mark` is next written to its file. A sequencer's log keeps
    /// synced positions by ID, so the positions that it has for the old ID no longer apply to this store.
    pub fn renew_id(&mut self) {
        if let Some(mark) = &mut self.mark {
            mark.id = fastrand::u64(..);
        }
    }

    /// Whether the store has a valid record that was written after `position`.
    pub fn reaches_beyond(&self, position: u64) -> bool {
        self.content.as_ref().is_some_and(|content| content.end() > position)
    }

    /// This store with its directory locked. The directory and its lock file are created if they are missing.
    fn locked(self) -> Result<Verified, OpenError> {
        if self.lock.is_some() {
            return Ok(self);
        }
        files::create_private(&self.directory)?;
        let file = self.directory.join(LOCK_FILE);
        File::options().create(true).append(true).open(&file).map_err(failed_to("create", &file))?;
        // The directory was verified without a lock, because the lock file was missing. Another process may have
        // changed the directory meanwhile, so verify it again under the lock.
        Verified::read(&self.directory, self.has_log)?.locked()
    }

    /// Creates the store's files, or drops what a crash has left in them. An existing store needs no free space for
    /// that. The journals' last records may stay unsynced, because only a flush will count them as durable.
    pub(super) fn repair(self) -> Result<Repaired, OpenError> {
        let Verified { directory, mark, content, lock, has_log, was_mended } = self.locked()?;
        let content = match content {
            Some(content) => {
                content.repair_files()?;
                content
            }
            None => {
                creation::create(&directory).map_err(failed_to("create a store in", &directory))?;
                verify(&directory, read_journals(&directory)?, mark, has_log)?
            }
        };
        let mark = mark.unwrap_or_else(|| Mark { id: fastrand::u64(..), ..Mark::default() });
        Ok(Repaired { content, mark, lock: lock.expect("the directory has been locked"), was_mended })
    }
}

/// A store that is ready to be opened.
pub(super) struct Repaired {
    pub content: Content,
    pub mark: Mark,
    pub lock: Lock,
    pub was_mended: bool,
}

/// The store's journals, oldest first.
fn read_journals(directory: &Path) -> Result<Vec<Journal>, OpenError> {
    let mut journals: Vec<Journal> = Vec::new();
    for (id, path) in numbered(directory, JOURNAL_SUFFIX)? {
        let previous = journals.iter().rev().find_map(|journal| journal.numbers);
        journals.push(Journal::read(id, path, previous.map(|numbers| numbers.last))?);
    }
    Ok(journals)
}

/// Locks the directory. Returns `None` if its lock file is missing.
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

/// Reads a store whose creation has finished. Fails if its format is unknown, if a keyspace is damaged, if a
/// journal is missing or damaged, or if the store lacks a record that was synced according to `mark`.
fn verify(directory: &Path, journals: Vec<Journal>, mark: Option<Mark>, has_log: bool) -> Result<Content, OpenError> {
    let file = directory.join(VERSION_FILE);
    match Fence::read(directory, &keyspace_of_rows(directory)?.unwrap_or_else(|| directory.join(KEYSPACES)))? {
        Fence::Missing => return Err(missing(&file, "the store has data")),
        Fence::Later | Fence::Damaged => {
            return Err(damaged(&file, 0, "it names no format of this release, such as SRT2"));
        }
        Fence::Current | Fence::Older => {}
    }
    let mut content = verify_keyspaces(&directory.join(KEYSPACES), journals)?;
    let journals = &content.journals;
    for (sealed, next) in journals.iter().zip(journals.iter().skip(1)) {
        if next.id != sealed.id + 1 {
            return Err(missing(&journal_path(directory, sealed.id + 1), "there are journals before and after it"));
        }
        // fjall syncs a journal before it starts the next journal. So a crash cannot have torn this journal, and an
        // invalid record in it is damage.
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
    if let Some(refusal) = content.fallbacks.first().map(Fallback::refusal) {
        let Some(mark) = mark else { return Err(refusal) };
        if content.may_have_hole(&mark) {
            if !has_log {
                return Err(refusal);
            }
            content.drop_journals();
        }
        content.require_marked(&mark).map_err(|_| refusal)?;
        return Ok(content);
    }
    let active = content.active();
    match mark {
        Some(mark) => content.require_marked(&mark)?,
        // Without a sync mark it is unknown how much was synced. A valid record behind an invalid record may then be an
        // acknowledged commit, so the journal must not be cut.
        None if holds_record(&active.rest()?) => {
            return Err(damaged(&active.path, active.end, "a record is invalid, yet valid ones follow it"));
        }
        None => {}
    }
    Ok(content)
}

/// Fails if a file of any keyspace in `directory` is missing or does not match its checksum. Returns the summary of the
/// keyspaces that hold rows, together with `journals`, which the caller has yet to verify.
fn verify_keyspaces(directory: &Path, journals: Vec<Journal>) -> Result<Content, OpenError> {
    let mut ids: Vec<u64> = journals.iter().flat_map(|journal| &journal.keyspaces).copied().collect();
    for (id, keyspace) in numbered(directory, "")? {
        // A keyspace with neither the file `current` nor tables is left from an interrupted creation. It is not
        // verified.
        if id != META_KEYSPACE && (keyspace.join(CURRENT_FILE).exists() || has_tables(&keyspace)?) {
            ids.push(id);
        }
    }
    ids.sort_unstable();
    ids.dedup();
    if ids.is_empty() {
        return Err(missing(&directory.join("1"), "the store was created with it"));
    }
    let keyspaces: Vec<PathBuf> = ids.iter().map(|id| directory.join(id.to_string())).collect();
    let mut flushed_to = 0;
    let mut fallbacks = Vec::new();
    for keyspace in &keyspaces {
        let verified = verify_keyspace(keyspace)?;
        flushed_to = flushed_to.max(verified.flushed_to);
        fallbacks.extend(verified.fallback);
    }
    Ok(Content { journals, flushed_to, keyspaces, fallbacks, dropped_journals: Vec::new() })
}
