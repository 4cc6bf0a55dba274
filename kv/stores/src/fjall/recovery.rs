//! Prepares a directory before an engine opens it: first a verification that changes nothing, then the repair of what a
//! crash has left. Only in a logged store, damaged files are [mended](super::damage) before the verification.
//!
//! A *position* is one more than the sequence number of a journal record. The [sync mark](super::mark), and the log of
//! an embedded database, name positions that were synced. A store that lacks the records before such a position is
//! damaged. Beyond these positions a crash may have torn any record, so the journal is cut at its first invalid record.
//!
//! After a failed sync, Linux marks the pages clean: they read as if they were written, and no later sync writes them.
//! So a journal with records beyond the mark is copied to a new file. Writing the journal again in place is not enough,
//! because ext4 may go on treating its blocks as unwritten. A crash during the repair leaves either the old file or the
//! new file, and the old mark.
//!
//! # Records that the tables have
//!
//! fjall starts a new journal only after 64 MB, and its replay takes a system call and a lookup even for an item that it
//! then skips. With small rows that takes seconds. So the repair drops the start of the oldest journal, as far as the
//! tables have its records. Before that, the file `current` is made durable, and the mark records how far the tables
//! reach. An earlier manifest or an older copy of the tables, which would need the dropped records, is then refused.
//!
//! The price is that an opening copies the rest of the journal, and that the store depends on the format of fjall's
//! files.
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

use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};
use std::time::Duration;

use super::damage::opening::mend;
use super::error::{OpenError, damaged, failed_to, missing};
use super::fence::{self, VERSION_FILE};
use super::files::{self, Lock, if_found, numbered, truncate};
use super::journal::{JOURNAL_SUFFIX, Journal, holds_record, journal_path};
use super::keyspace::{Fallback, KEYSPACES, META_KEYSPACE, Proof, rewrite_current, verify_keyspace};
use super::manifest::CURRENT_FILE;
use super::mark::Mark;

const LOCK_FILE: &str = "lock";
/// The number of attempts to lock the directory. A process that was just killed may hold the lock for another moment,
/// so fjall makes several attempts too.
const LOCK_ATTEMPTS: u32 = 3;
const LOCK_PAUSE: Duration = Duration::from_millis(100);

/// A store's directory in which no synced data was found damaged or missing, and which no engine has opened yet.
pub struct Verified {
    directory: PathBuf,
    pub(super) mark: Option<Mark>,
    /// The journals and keyspaces that were found. `None` if the store's creation has not finished, in which case no
    /// data was ever written.
    pub(super) content: Option<Content>,
    /// fjall's lock on the directory. `None` if the lock file does not exist yet.
    lock: Option<Lock>,
    /// Whether the caller compares the store with the synced position in the log of an embedded database.
    has_log: bool,
    /// Whether damaged files of a logged store were mended before the verification.
    was_mended: bool,
}

/// A summary of the verified files of a store.
pub(super) struct Content {
    /// The store's journals, oldest first. There is at least one journal.
    pub journals: Vec<Journal>,
    /// One more than the highest sequence number in fjall's table files. All earlier records are in the tables, and
    /// need no journal.
    pub flushed_to: u64,
    /// The directories of all keyspaces except fjall's own meta keyspace. There is at least one such directory.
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

    /// The length of a start of the oldest journal whose records are all in the tables.
    fn flushed_bytes(&self) -> u64 {
        // With several keyspaces, `flushed_to` holds only for the keyspace that was flushed last.
        let is_certain = self.keyspaces.len() == 1 && self.fallbacks.is_empty();
        if is_certain { self.journals[0].offset_before(self.flushed_to) } else { 0 }
    }

    /// Makes each keyspace's file `current` durable. That file names the newest manifest, and the engine is about to
    /// delete the tables that only older manifests list. Returns false if the disk is too full for that.
    fn rewrite_current(&self) -> Result<bool, OpenError> {
        self.keyspaces.iter().try_fold(true, |are_durable, keyspace| Ok(rewrite_current(keyspace)? && are_durable))
    }

    /// Deletes the dropped journals, has `cut` shorten each other journal, and installs the fallbacks.
    fn repair_files(&self, cut: impl Fn(usize, &Journal) -> io::Result<()>) -> Result<(), OpenError> {
        // Journals are dropped newest first, and before a fallback is installed. After a crash in between, the next
        // opening thus finds the same hole, and no journal missing between two others.
        for path in self.dropped_journals.iter().rev() {
            files::remove_durably(path).map_err(failed_to("remove", path))?;
        }
        for (index, journal) in self.journals.iter().enumerate() {
            cut(index, journal).map_err(failed_to("rewrite", &journal.path))?;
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
        let was_mended = lock.is_some() && mend(directory)?;
        let mark = Mark::read(directory)?;
        let mut journals: Vec<Journal> = Vec::new();
        for (id, path) in numbered(directory, JOURNAL_SUFFIX)? {
            let previous = journals.iter().rev().find_map(|journal| journal.numbers);
            journals.push(Journal::read(id, path, previous.map(|numbers| numbers.last))?);
        }
        let is_unfinished = mark.is_none() && is_blank(directory, &journals)?;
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
    pub(super) fn locked(self) -> Result<Verified, OpenError> {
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

    fn mark_or_new(&self) -> Mark {
        self.mark.unwrap_or_else(|| Mark { id: fastrand::u64(..), ..Mark::default() })
    }

    /// Whether the store has a [`fence`], and so belongs to a logged database, unless a crash has intervened.
    pub(super) fn is_fenced(&self) -> Result<bool, OpenError> {
        let Some(content) = &self.content else { return Ok(false) };
        fence::is_up(&self.directory, &content.keyspaces[0])
    }

    /// Drops the torn end of a journal or the files of an unfinished creation, makes the remaining data durable, and
    /// unlocks the directory for fjall. Returns the sync mark to write once fjall has opened the directory.
    pub(super) fn repair_for_fjall(self) -> Result<Mark, OpenError> {
        let directory = &self.directory;
        let mark = self.mark_or_new();
        let Some(content) = &self.content else {
            discard(directory).map_err(failed_to("remove the unfinished store in", directory))?;
            return Ok(mark);
        };
        let is_current_durable = content.rewrite_current()?;
        // A compaction may drop the newest deletions, which lowers the highest sequence number in the tables. The key
        // `ANCHOR` prevents that, but a store without a mark may lack that key.
        let flushed_bytes = if is_current_durable && self.mark.is_some() { content.flushed_bytes() } else { 0 };
        if flushed_bytes > 0 {
            mark.requiring_tables_to(content.flushed_to).write(directory)?;
        }
        content
            .repair_files(|index, journal| cut_journal(journal, if index == 0 { flushed_bytes } else { 0 }, &mark))?;
        Ok(Mark { position: content.end(), ..mark })
    }

    /// Repairs a [fenced](Verified::is_fenced) store for an engine that appends to no journal. This needs no free
    /// space. The journals' last records may stay unsynced, because only a flush will count them as durable.
    pub(super) fn repair_for_tree(self) -> Result<Repaired, OpenError> {
        let mark = self.mark_or_new();
        let (Some(content), Some(lock)) = (self.content, self.lock) else {
            unreachable!("the store is fenced and locked");
        };
        content.rewrite_current()?;
        content.repair_files(|_, journal| match journal.path.metadata()?.len() > journal.end {
            true => truncate(&File::options().write(true).open(&journal.path)?, journal.end),
            false => Ok(()),
        })?;
        Ok(Repaired { content, mark, lock, was_mended: self.was_mended })
    }
}

/// A logged store that is ready to be opened.
pub(super) struct Repaired {
    pub content: Content,
    pub mark: Mark,
    pub lock: Lock,
    pub was_mended: bool,
}

/// Cuts a journal after its last valid record, and makes it durable. A journal with records beyond the synced position
/// in `mark` is copied to a new file, because a sync of those records may have failed, and Linux would not write them
/// again. The records before the offset `start` are dropped, unless the disk is too full for a copy.
fn cut_journal(journal: &Journal, start: u64, mark: &Mark) -> io::Result<()> {
    let mut file = File::options().read(true).write(true).open(&journal.path)?;
    let must_copy = journal.position() > mark.position;
    if must_copy || start > 0 {
        file.seek(SeekFrom::Start(start))?;
        match files::replace(&journal.path, (&file).take(journal.end - start)) {
            Err(error) if !must_copy && files::is_out_of_space(&error) => files::sync_directory_of(&journal.path)?,
            copied => return copied,
        }
    }
    truncate(&file, journal.end)
}

/// Locks the file that fjall itself locks when it opens the directory. Returns `None` if that file is missing.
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

/// Whether the directory holds only files that fjall writes while it creates a store, and so no data. fjall creates the
/// first journal before any keyspace, so keyspaces without a journal do not count as blank.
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

/// Removes the files of an unfinished creation, which fjall would refuse to open for ever. The keyspaces are removed
/// durably before the journal, so that [`is_blank`] still holds after a crash in between.
fn discard(directory: &Path) -> io::Result<()> {
    if if_found(fs::remove_dir_all(directory.join(KEYSPACES)))?.is_some() {
        File::open(directory)?.sync_all()?;
    }
    for name in [VERSION_FILE, "0.jnl"] {
        if_found(fs::remove_file(directory.join(name)))?;
    }
    Ok(())
}

/// Reads a store whose creation has finished. Fails if it is not in fjall's format 3, if a keyspace is damaged, if a
/// journal is missing or damaged, or if the store lacks a record that was synced according to `mark`.
fn verify(directory: &Path, journals: Vec<Journal>, mark: Option<Mark>, has_log: bool) -> Result<Content, OpenError> {
    let file = directory.join(VERSION_FILE);
    let version = files::read(&file)?.ok_or_else(|| missing(&file, "the store has data"))?;
    if !fence::is_known(&version) {
        return Err(damaged(&file, 0, "it names neither format 3 of fjall nor a layout of this release, such as SRT2"));
    }
    let mut content = verify_keyspaces(&directory.join(KEYSPACES), journals, fence::has_fence(&version))?;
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
fn verify_keyspaces(directory: &Path, journals: Vec<Journal>, is_logged: bool) -> Result<Content, OpenError> {
    // Only fjall reads the meta keyspace.
    if !is_logged {
        verify_meta_keyspace(&directory.join(META_KEYSPACE.to_string()))?;
    }
    let mut ids: Vec<u64> = journals.iter().flat_map(|journal| &journal.keyspaces).copied().collect();
    for (id, keyspace) in numbered(directory, "")? {
        // A keyspace with neither the file `current` nor tables is left from an interrupted creation. It is not
        // verified, and fjall removes it.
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
        let verified = verify_keyspace(keyspace, if is_logged { Proof::Properties } else { Proof::Blocks })?;
        flushed_to = flushed_to.max(verified.flushed_to);
        fallbacks.extend(verified.fallback);
    }
    Ok(Content { journals, flushed_to, keyspaces, fallbacks, dropped_journals: Vec::new() })
}

fn verify_meta_keyspace(directory: &Path) -> Result<(), OpenError> {
    let verified = verify_keyspace(directory, Proof::Blocks)?;
    // No journal has the records of the meta keyspace, so nothing could show that an earlier manifest is complete.
    if let Some(fallback) = verified.fallback {
        return Err(fallback.refusal());
    }
    if verified.flushed_to == 0 { Err(missing(directory, "the store has data")) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};

    use fjall::{AbstractTree, SeqNo};
    use seriatim_core::WritePointer;
    use xxhash_rust::xxh3::xxh3_128;

    use super::super::direct::DirectStore;
    use super::super::direct::tests::opening;
    use super::super::durable::Durable;
    use super::*;
    use crate::Durability;

    const VERSION: WritePointer = WritePointer(1);

    fn manifest_path(store: &DirectStore, number: u64) -> PathBuf {
        store.rows.path().join(format!("v{number}"))
    }

    /// Puts a row, and flushes it to a table. fjall's workers do not learn of that, so they start no compaction and
    /// delete no manifest. Returns the path of the new manifest.
    fn put_into_table(store: &DirectStore, row: &[u8]) -> PathBuf {
        store.write(row, VERSION, Some(b"value"));
        store.rows.tree.flush_active_memtable(0).unwrap();
        manifest_path(store, store.rows.tree.current_version().id())
    }

    fn assert_refused_for(directory: &Path, manifest: &Path) {
        let Err(OpenError::Damaged { file, .. }) = Verified::new(directory) else { panic!("no damage was reported") };
        assert_eq!(file.file_name(), manifest.file_name());
    }

    #[test]
    fn store_opens_after_fjall_has_overwritten_its_manifest() {
        for written_bytes in [0, 100, usize::MAX] {
            let directory = tempfile::tempdir().unwrap();
            let store = DirectStore::at(&directory, Durability::Sync);
            put_into_table(&store, b"flushed");
            let number = store.rows.tree.current_version().id() + 1;
            let manifest = manifest_path(&store, number);
            // With a directory in place of `current`, each change of the tables fails after writing its manifest.
            let current = store.rows.path().join(CURRENT_FILE);
            fs::remove_file(&current).unwrap();
            fs::create_dir(&current).unwrap();
            store.rows.tree.major_compact(1 << 20, SeqNo::MAX).unwrap_err();
            let of_compaction = fs::read(&manifest).unwrap();
            store.write_synced(b"in journal", VERSION, Some(b"value"));
            store.rows.tree.flush_active_memtable(0).unwrap_err();
            let of_flush = fs::read(&manifest).unwrap();
            assert_ne!(of_flush, of_compaction);
            drop(store);

            // Imitate that the compaction failed only after it had replaced `current`, and the flush while it wrote.
            fs::remove_dir(&current).unwrap();
            let checksum = xxh3_128(&of_compaction).to_le_bytes();
            fs::write(&current, [&number.to_le_bytes()[..], &checksum[..], &[0][..]].concat()).unwrap();
            fs::write(&manifest, &of_flush[..written_bytes.min(of_flush.len())]).unwrap();
            for _opening in 0..2 {
                let store = DirectStore::at(&directory, Durability::Sync);
                for row in [&b"flushed"[..], &b"in journal"[..]] {
                    assert_eq!(store.versions(row, VERSION, 1).unwrap().newest.len(), 1, "{written_bytes}");
                }
            }
        }
    }

    #[test]
    fn earlier_manifest_is_refused_if_it_loses_synced_records() {
        let directory = tempfile::tempdir().unwrap();
        let store = DirectStore::at(&directory, Durability::Sync);
        store.write_synced(b"row", VERSION, None);
        store.rows.tree.flush_active_memtable(0).unwrap();
        let manifest = manifest_path(&store, store.rows.tree.current_version().id());
        drop(store);
        fs::write(journal_path(directory.path(), 0), b"").unwrap();
        assert!(Verified::new(directory.path()).is_ok());
        fs::write(&manifest, b"").unwrap();
        assert_refused_for(directory.path(), &manifest);
    }

    /// Leaves a store whose table has the row `flushed`, and whose first journal has only the later row `later`. The
    /// mark is from before both rows. Returns the path of the manifest that has added the table.
    fn flush_and_trim(directory: &Path) -> PathBuf {
        let journal = journal_path(directory, 0);
        let journal_end = || Journal::read(0, journal.clone(), None).unwrap().end as usize;
        let store = DirectStore::at(directory, Durability::Process);
        let unsynced_mark = Mark::read(directory).unwrap().unwrap();
        let manifest = put_into_table(&store, b"flushed");
        let flushed_end = journal_end();
        store.write(b"later", VERSION, None);
        let later_record = fs::read(&journal).unwrap()[flushed_end..journal_end()].to_vec();
        drop(store);
        fs::write(&journal, later_record).unwrap();
        unsynced_mark.write(directory).unwrap();
        manifest
    }

    /// Imitates that fjall went on to its second journal, and deleted the first.
    fn renumber_journal(directory: &Path) {
        fs::rename(journal_path(directory, 0), journal_path(directory, 1)).unwrap();
    }

    #[test]
    fn earlier_manifest_is_refused_if_it_may_leave_a_hole() {
        let directory = tempfile::tempdir().unwrap();
        let manifest = flush_and_trim(directory.path());
        renumber_journal(directory.path());
        assert!(Verified::new(directory.path()).is_ok());
        fs::write(&manifest, b"").unwrap();
        assert_refused_for(directory.path(), &manifest);
        // After a power cut the mark may be behind, so the flushed row may have been synced.
        fs::write(journal_path(directory.path(), 1), b"").unwrap();
        assert_refused_for(directory.path(), &manifest);
    }

    #[test]
    fn earlier_manifest_is_refused_if_it_lacks_trimmed_records() {
        let directory = tempfile::tempdir().unwrap();
        let manifest = flush_and_trim(directory.path());
        // An opening after the trim would have recorded how far the tables reach.
        let flushed_to = Verified::new(directory.path()).unwrap().content.unwrap().flushed_to;
        let mut mark = Mark::read(directory.path()).unwrap().unwrap();
        mark.sealed[0] = flushed_to;
        mark.write(directory.path()).unwrap();
        assert!(Verified::new(directory.path()).is_ok());
        fs::write(&manifest, b"").unwrap();
        assert_refused_for(directory.path(), &manifest);
    }

    #[test]
    fn earlier_manifest_opens_if_it_reaches_into_the_journal() {
        let directory = tempfile::tempdir().unwrap();
        let store = DirectStore::at(&directory, Durability::Process);
        let unsynced_mark = Mark::read(directory.path()).unwrap().unwrap();
        put_into_table(&store, b"first");
        let manifest = put_into_table(&store, b"second");
        drop(store);
        renumber_journal(directory.path());
        unsynced_mark.write(directory.path()).unwrap();
        fs::write(&manifest, b"").unwrap();
        let store = DirectStore::at(&directory, Durability::Process);
        for row in [&b"first"[..], &b"second"[..]] {
            assert_eq!(store.versions(row, VERSION, 1).unwrap().newest.len(), 1);
        }
    }

    /// Leaves a store with the rows `0..20` of 64 KiB each, of which the last two are only in the journal. Returns the
    /// path of the manifest that has added the table.
    fn flush_most_rows(directory: &Path) -> PathBuf {
        let store = DirectStore::at(directory, Durability::Process);
        let mut value = vec![0; 64 << 10];
        fastrand::fill(&mut value);
        let put = |row| store.write(&[row], VERSION, Some(&value));
        (0..18).for_each(put);
        let manifest = put_into_table(&store, b"flushed");
        (18..20).for_each(put);
        manifest
    }

    #[test]
    fn opening_drops_the_records_that_the_tables_have() {
        for was_killed in [false, true] {
            let directory = tempfile::tempdir().unwrap();
            let directory = directory.path();
            flush_most_rows(directory);
            if was_killed {
                Mark { position: 0, ..Mark::read(directory).unwrap().unwrap() }.write(directory).unwrap();
                // The next process is killed too, before it writes its mark.
                Verified::new(directory).unwrap().repair_for_fjall().unwrap();
            }
            for new_row in 20..23 {
                let store = DirectStore::at(directory, Durability::Sync);
                assert!(journal_path(directory, 0).metadata().unwrap().len() < 5 * (64 << 10));
                for row in 0..new_row {
                    assert_eq!(store.versions(&[row], VERSION, 1).unwrap().newest.len(), 1, "{row}");
                }
                store.write(&[new_row], VERSION, None);
            }
        }
    }

    #[test]
    fn shortened_journal_keeps_its_owner_and_mode() {
        let directory = tempfile::tempdir().unwrap();
        flush_most_rows(directory.path());
        let journal = journal_path(directory.path(), 0);
        fs::set_permissions(&journal, fs::Permissions::from_mode(0o660)).unwrap();
        // This succeeds only for root.
        chown(&journal, Some(1), Some(1)).ok();
        let access = || journal.metadata().map(|file| (file.uid(), file.gid(), file.mode())).unwrap();
        let before = access();
        drop(DirectStore::at(&directory, Durability::Sync));
        assert_eq!(access(), before);
    }

    #[test]
    fn earlier_manifest_is_refused_once_records_are_dropped() {
        let directory = tempfile::tempdir().unwrap();
        let manifest = flush_most_rows(directory.path());
        Verified::new(directory.path()).unwrap().repair_for_fjall().unwrap();
        fs::write(&manifest, b"").unwrap();
        assert_refused_for(directory.path(), &manifest);
    }

    #[test]
    fn older_tables_that_lack_the_dropped_records_are_refused() {
        for is_sealed in [false, true] {
            let directory = tempfile::tempdir().unwrap();
            let directory = directory.path();
            let earlier = flush_most_rows(directory).with_file_name("v0");
            let without_tables = fs::read(&earlier).unwrap();
            let store = DirectStore::at(directory, Durability::Sync);
            if is_sealed {
                // Imitate that fjall has begun its second journal, and that a sync has noticed it.
                fs::write(journal_path(directory, 1), b"").unwrap();
            }
            let mark = Durable::new(
                &opening(directory, Durability::Sync),
                &store.rows,
                Mark::read(directory).unwrap().unwrap(),
            )
            .unwrap()
            .mark;
            drop(store);
            mark.write(directory).unwrap();
            assert!(Verified::new(directory).is_ok());

            assert_refused_with_first_manifest(directory, &earlier, &without_tables);
        }
    }

    #[test]
    fn older_tables_are_refused_after_an_interrupted_opening() {
        let directory = tempfile::tempdir().unwrap();
        let earlier = flush_most_rows(directory.path()).with_file_name("v0");
        let without_tables = fs::read(&earlier).unwrap();
        Verified::new(directory.path()).unwrap().repair_for_fjall().unwrap();
        assert_refused_with_first_manifest(directory.path(), &earlier, &without_tables);
    }

    /// Imitates an older copy of the keyspace, by making the manifest `v0` current again.
    fn assert_refused_with_first_manifest(directory: &Path, manifest: &Path, content: &[u8]) {
        let checksum = xxh3_128(content).to_le_bytes();
        let current = manifest.with_file_name(CURRENT_FILE);
        fs::write(manifest, content).unwrap();
        fs::write(&current, [&[0; 8][..], &checksum[..], &[0][..]].concat()).unwrap();
        assert_refused_for(directory, &current);
    }

    /// No checksum covers the earlier manifest. With a changed byte it could omit tables, or claim later records.
    #[test]
    fn earlier_manifest_is_refused_if_its_list_is_damaged() {
        let directory = tempfile::tempdir().unwrap();
        let store = DirectStore::at(&directory, Durability::Sync);
        let earlier = put_into_table(&store, b"first");
        let manifest = put_into_table(&store, b"second");
        drop(store);
        fs::write(&manifest, b"").unwrap();
        assert!(Verified::new(directory.path()).is_ok());
        let intact = fs::read(&earlier).unwrap();
        let archive = sfa::Reader::new(&earlier).unwrap();
        let list = archive.toc().section(b"tables").unwrap();
        for offset in list.pos()..list.pos() + list.len() {
            let mut damaged = intact.clone();
            damaged[offset as usize] ^= 1;
            fs::write(&earlier, damaged).unwrap();
            assert_refused_for(directory.path(), &manifest);
        }
    }
}
