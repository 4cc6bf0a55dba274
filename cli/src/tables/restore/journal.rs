//! The journal of an unfinished restore, from which an attempt learns what the attempts before it may have done.
//!
//! Each note is a line, and is synced before the change that it announces:
//!
//! - The ID of a new database. A later attempt may take the stores that have this ID.
//! - That ID with the index of its database in the backup.
//! - [`LOADING`] and a backup. An attempt has sent rows of that backup to a direct database. Such a row can reach its
//!   store at any later time, so all further attempts must load the same rows into the same stores.

use std::fmt::Display;
use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::path::Path;

use seriatim_kv::Identity;
use seriatim_kv::backup::RESTORE_JOURNAL;

const LOADING: &str = "loading ";
/// Ends a note of loading, so that a torn note is not taken for that of another backup.
const END: char = ';';
const OTHER_STORES: &str = "restore into other empty stores with another --to";

/// The journal, locked against a second restore.
pub struct Journal {
    file: File,
}

impl Journal {
    pub fn open(directory: &Path) -> io::Result<Journal> {
        seriatim_wal::create_directory(directory)?;
        let file = File::options().append(true).create(true).open(directory.join(RESTORE_JOURNAL))?;
        file.try_lock().map_err(|error| match error {
            TryLockError::WouldBlock => io::Error::other("another restore into it is running"),
            TryLockError::Error(error) => error,
        })?;
        File::open(directory)?.sync_all()?;
        Ok(Journal { file })
    }

    pub fn note_identities(&mut self, identities: &[Identity]) -> io::Result<()> {
        let mut lines = Vec::new();
        for (index, identity) in identities.iter().enumerate() {
            lines.extend([identity_note(identity), index_note(identity, index)]);
        }
        self.append(&lines.join("\n"))
    }

    pub fn note_loading(&mut self, backup: &str) -> io::Result<()> {
        self.append(&format!("{LOADING}{backup}{END}"))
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

    /// Fails if an attempt has loaded a direct database from another backup.
    pub fn check_backup(&self, direct_backup: Option<&str>) -> Result<(), String> {
        if self.loaded_backup() == direct_backup { Ok(()) } else { self.check_nothing_loaded() }
    }

    pub fn check_nothing_loaded(&self) -> Result<(), String> {
        let Some(backup) = self.loaded_backup() else { return Ok(()) };
        Err(format!(
            "an unfinished attempt to restore {backup} has sent rows to the stores, and a late one could get among the \
             rows of this restore: repeat that attempt with its backup and its stores file, or {OTHER_STORES}"
        ))
    }

    /// Fails for a direct database of an earlier release's attempt, which noted neither an index nor its backup.
    pub fn check_backup_is_known(&self, identity: &Identity) -> Result<(), String> {
        if self.0.contains(&index_note(identity, "")) {
            return Ok(());
        }
        Err(format!("an earlier release has begun to restore an unknown backup into these stores: {OTHER_STORES}"))
    }

    fn loaded_backup(&self) -> Option<&str> {
        self.0.lines().find_map(|line| line.strip_prefix(LOADING)?.strip_suffix(END))
    }
}

fn index_note(identity: &Identity, index: impl Display) -> String {
    format!("{} is database {index}", identity_note(identity))
}

fn identity_note(identity: &Identity) -> String {
    format!("{:016x}", identity.database)
}
