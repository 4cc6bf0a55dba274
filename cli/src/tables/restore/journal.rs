//! The journal of an unfinished restore, from which an attempt learns what the attempts before it may have done.
//!
//! Each note is a line, and is synced before the change that it announces:
//!
//! - The ID of a new database. A later attempt may empty the stores that have this ID.
//! - That ID with the index of its database in the backup.
//! - [`REMOVED`] and a backup. An attempt with that backup has removed rows from a direct database. Such a removal can
//!   reach its store at any later time, so all further attempts must load the same rows into the same stores.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::path::Path;

use seriatim_core::CommitNumber;
use seriatim_kv::Identity;
use seriatim_kv::backup::RESTORE_JOURNAL;
use seriatim_wire::SequencerId;

const REMOVED: &str = "removed rows for ";
/// Ends a note of a removal, so that a torn note is not taken for that of another backup.
const END: char = '.';

/// What decides the rows of a backup: its sequencer, and its last commit.
#[derive(Clone, Copy)]
pub struct BackupId(pub SequencerId, pub CommitNumber);

impl BackupId {
    fn describe(self) -> String {
        let BackupId(sequencer, commit) = self;
        format!("the backup of sequencer {:016x} at commit {}", sequencer.0, commit.0)
    }
}

/// The journal, locked against a second restore.
pub struct Journal {
    file: File,
    backup: BackupId,
    has_noted_removal: bool,
}

impl Journal {
    pub fn open(directory: &Path, backup: BackupId) -> io::Result<Journal> {
        seriatim_wal::create_directory(directory)?;
        let file = File::options().append(true).create(true).open(directory.join(RESTORE_JOURNAL))?;
        file.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => io::Error::other("another restore into it is running"),
            TryLockError::Error(error) => error,
        })?;
        File::open(directory)?.sync_all()?;
        Ok(Journal { file, backup, has_noted_removal: false })
    }

    pub fn note_identities(&mut self, identities: &[Identity]) -> io::Result<()> {
        let mut lines = Vec::new();
        for (index, identity) in identities.iter().enumerate() {
            lines.extend([identity_note(identity), index_note(identity, index)]);
        }
        self.append(&lines.join("\n"))
    }

    pub fn note_removal(&mut self) -> io::Result<()> {
        if !self.has_noted_removal {
            self.append(&format!("{REMOVED}{}{END}", self.backup.describe()))?;
            self.has_noted_removal = true;
        }
        Ok(())
    }

    fn append(&mut self, lines: &str) -> io::Result<()> {
        // The line end comes first, because the line before may be torn.
        self.file.write_all(format!("\n{lines}").as_bytes())?;
        self.file.sync_all()
    }
}

/// The notes of the earlier attempts.
pub struct Notes(String);

impl Notes {
    pub fn read(directory: &Path) -> Notes {
        Notes(fs::read_to_string(directory.join(RESTORE_JOURNAL)).unwrap_or_default())
    }

    pub fn has_identity(&self, identity: &Identity) -> bool {
        self.0.lines().any(|line| line == identity_note(identity))
    }

    /// Whether this identity was chosen for the backup's database with this index.
    pub fn has_identity_at(&self, identity: &Identity, index: usize) -> bool {
        self.0.lines().any(|line| line == index_note(identity, index))
    }

    /// Fails if an attempt with another backup has removed rows.
    pub fn check_backup(&self, backup: BackupId) -> Result<(), String> {
        if self.removed_for() == Some(&backup.describe()) { Ok(()) } else { self.check_no_removal() }
    }

    pub fn check_no_removal(&self) -> Result<(), String> {
        let Some(backup) = self.removed_for() else { return Ok(()) };
        Err(format!(
            "an unfinished attempt to restore {backup} has sent removals to the stores, and a late removal could \
             delete rows of this restore: repeat that attempt with its backup and its stores file, or restore into \
             other empty stores with another --to"
        ))
    }

    fn removed_for(&self) -> Option<&str> {
        self.0.lines().find_map(|line| line.strip_prefix(REMOVED)?.strip_suffix(END))
    }
}

fn index_note(identity: &Identity, index: usize) -> String {
    format!("{} is database {index}", identity_note(identity))
}

fn identity_note(identity: &Identity) -> String {
    format!("{:016x}", identity.database)
}
