//! Some rows of a backup or of the history in a temporary embedded database, for an export or a put-back. These commands
//! so read counters and times to live with the same code as any program.
//!
//! The database is in a directory of its own, which its process keeps locked. The directory is removed when the command
//! ends, also by SIGINT or SIGTERM. After any other kill, the next command that unpacks rows in the same place
//! finds the directory unlocked, and removes it.

use std::error::Error;
use std::fs::{self, File, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::thread;

use seriatim_backup::lead::Lead;
use seriatim_console::output::chain;
use seriatim_database::directory::temp_dir_or_default;
use seriatim_database::stores::{History, Place};
use seriatim_kv::Db;
use seriatim_kv::transfer::Selection;
use signal_hook::consts::{SIGINT, SIGTERM};
use signal_hook::iterator::Signals;

use super::moment::{AsOf, DatedSource, Purpose, restore_source};
use super::target::Target;

/// The start of the names of the temporary directories.
const PREFIX: &str = "seriatim-unpacked-";
/// How often a signal's removal is tried. The store may create a file while its directory is being removed.
const REMOVALS_MAX: usize = 10;

pub struct Unpacked {
    /// The rows. No transaction may run here: its end would move the time by which values expire to the present.
    pub db: Db,
    /// The ID of the database that the backup was taken from.
    pub original: u64,
    pub as_of: AsOf,
    pub lead: Lead,
    pub date_lead: Lead,
    /// Declared after `db`, so that the database is closed before its files are removed.
    _directory: LockedDirectory,
}

impl Unpacked {
    /// Unpacks the selected rows below `temp_dir`, which is the value of the flag `--temp-dir`.
    pub fn from_backup(
        source: &mut dyn DatedSource,
        selection: &Selection,
        temp_dir: Option<&Path>,
    ) -> Result<Unpacked, Box<dyn Error>> {
        let parent = temp_dir_or_default(temp_dir);
        let failed = |error: &(dyn Error + 'static)| {
            let advice = "if that directory is full or not writable, choose another with --temp-dir";
            format!("unpack the rows in {}: {}; {advice}", parent.display(), chain(error))
        };
        let directory = LockedDirectory::create_in(&parent).map_err(|error| failed(&error))?;
        let target = Target { directory: &directory.path, stores: None };
        restore_source(source, Purpose::Reading(selection), &target).map_err(|error| failed(&*error))?;
        let db = Place::Embedded(&directory.path).open(History::ReadOnly)?;
        Ok(Unpacked {
            db,
            original: source.extent().database,
            as_of: AsOf::of(source),
            lead: source.lead(),
            date_lead: source.date_lead(),
            _directory: directory,
        })
    }
}

/// A private directory, which is removed when this value is dropped.
struct LockedDirectory {
    path: PathBuf,
    /// The directory that holds `path`. It carries the lock, because opening a database locks `path` itself.
    outer: PathBuf,
    _lock: File,
}

impl LockedDirectory {
    fn create_in(parent: &Path) -> io::Result<LockedDirectory> {
        remove_abandoned(parent)?;
        loop {
            let private = Permissions::from_mode(0o700);
            let outer = tempfile::Builder::new().prefix(PREFIX).permissions(private).tempdir_in(parent)?.keep();
            let locked = File::open(&outer).and_then(|lock| lock.lock().map(|()| lock));
            // Until the lock was taken, another command could take the new directory for an abandoned one.
            if outer.exists() {
                let directory = LockedDirectory { path: outer.join("rows"), outer, _lock: locked? };
                remove_on_signals(directory.outer.clone())?;
                return Ok(directory);
            }
        }
    }
}

impl Drop for LockedDirectory {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.outer) {
            tracing::warn!("{} still has rows of the backup: {error}: remove it", self.outer.display());
        }
    }
}

/// Removes the directories that killed commands of this user have left in `parent`.
fn remove_abandoned(parent: &Path) -> io::Result<()> {
    let user = rustix::process::geteuid().as_raw();
    for entry in fs::read_dir(parent)? {
        let entry = entry?;
        let has_prefix = entry.file_name().to_string_lossy().starts_with(PREFIX);
        if has_prefix
            && entry.metadata().is_ok_and(|found| found.is_dir() && found.uid() == user)
            && let Ok(lock) = File::open(entry.path())
            && lock.try_lock().is_ok()
        {
            // A directory that cannot be removed is no reason to refuse the command.
            let _ = fs::remove_dir_all(entry.path());
        }
    }
    Ok(())
}

/// Makes the signals that end the command remove the directory first.
fn remove_on_signals(directory: PathBuf) -> io::Result<()> {
    let mut signals = Signals::new([SIGINT, SIGTERM])?;
    thread::Builder::new().name("signals".into()).spawn(move || {
        let Some(signal) = signals.forever().next() else { return };
        for _ in 0..REMOVALS_MAX {
            if fs::remove_dir_all(&directory).is_ok() || !directory.exists() {
                break;
            }
        }
        let _ = signal_hook::low_level::emulate_default_handler(signal);
    })?;
    Ok(())
}
