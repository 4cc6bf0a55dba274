//! The journal of an unfinished restore, from which an attempt learns what the attempts before it may have done.
//!
//! Each line has the ID of a new database, and is synced before a store gets that ID. A later attempt may take such stores.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::path::Path;

use seriatim_kv::Identity;
use seriatim_kv::backup::RESTORE_JOURNAL;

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

    pub fn note_identity(&mut self, identity: &Identity) -> io::Result<()> {
        // The line end comes first, because the line before may be torn.
        self.file.write_all(format!("\n{}", identity_note(identity)).as_bytes())?;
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
}

fn identity_note(identity: &Identity) -> String {
    format!("{:016x}", identity.database)
}
