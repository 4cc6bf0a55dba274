//! Offline data directories: reads one, or creates one whole.

use std::error::Error;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

use clap::Args;
use seriatim_backup::paths::{log_in, require_directory};
use seriatim_console::output::OutputArgs;
use seriatim_core::Published;
use seriatim_net::SavedState;
use seriatim_wal::{DiskOptions, DiskStorage, FileName, HISTORY_DIRECTORY, Inspection, OpenError};

#[derive(Args)]
pub struct DirectoryArgs {
    /// Data directory of a stopped server or table server, or a copy
    #[arg(value_name = "DIR")]
    pub data: PathBuf,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Opens the log of a data directory or of an embedded database read-only.
pub fn open_directory(directory: &Path) -> Result<Inspection, Box<dyn Error>> {
    require_directory(directory)?;
    Inspection::open(log_in(directory)).map_err(|error| match error {
        OpenError::Locked { directory } => {
            format!("{directory} is in use by a server: stop it, or inspect a copy of the directory").into()
        }
        error => error.into(),
    })
}

/// The directory for a command's large temporary files: the value of its flag `--temp-dir`, or else a default.
pub fn temp_dir_or_default(given: Option<&Path>) -> PathBuf {
    // `/tmp` is often memory.
    let on_disk = Some(Path::new("/var/tmp")).filter(|directory| {
        std::env::var_os("TMPDIR").is_none() && rustix::fs::access(*directory, rustix::fs::Access::WRITE_OK).is_ok()
    });
    given.or(on_disk).map_or_else(std::env::temp_dir, Path::to_owned)
}

/// The storage for a new log in a directory.
pub fn storage_in(directory: &Path) -> DiskStorage {
    DiskStorage::new(directory, DiskOptions::default())
}

/// Has `write` fill a temporary directory, checks the state that a server would recover from it, and moves the files into
/// place. The identity file goes last, so that a server refuses an incomplete directory.
pub fn write_directory<T>(
    to: &Path,
    write: impl FnOnce(&Path) -> Result<T, Box<dyn Error>>,
    is_right: impl FnOnce(&Published) -> bool,
) -> Result<T, Box<dyn Error>> {
    let named = |error: io::Error| format!("write {}: {error}", to.display());
    seriatim_wal::create_directory(to).map_err(named)?;
    let part = tempfile::Builder::new().prefix("restore-").suffix(".part").tempdir_in(to).map_err(named)?;
    // No other host knows this directory.
    File::create(part.path().join(seriatim_wal::NETWORK_MARKER)).map_err(named)?;
    let written = write(part.path())?;
    let replayed = SavedState::replay(&Inspection::open(part.path())?.recover()?, |_| {})?.published;
    if !is_right(&replayed) {
        return Err("the new directory failed verification: report this as a bug".into());
    }
    let sync = || File::open(to).and_then(|directory| directory.sync_all());
    let mut identity = None;
    for entry in fs::read_dir(part.path()).map_err(named)? {
        let path = entry.map_err(named)?.path();
        match path.file_name().and_then(|name| FileName::parse(name.to_str()?)) {
            Some(FileName::Identity) => identity = Some(path),
            Some(name) => fs::rename(&path, to.join(name.to_string())).map_err(named)?,
            None if path.ends_with(HISTORY_DIRECTORY) => move_history(&path, to).map_err(named)?,
            None => {}
        }
    }
    sync().map_err(named)?;
    let identity = identity.ok_or("the new directory has no identity file: report this as a bug")?;
    fs::rename(identity, to.join(FileName::Identity.to_string())).map_err(named)?;
    part.close().map_err(named)?;
    sync().map_err(named)?;
    Ok(written)
}

/// Moves the files of a history into a data directory, whose folder for them may be a mount point.
fn move_history(from: &Path, data: &Path) -> io::Result<()> {
    let folder = data.join(HISTORY_DIRECTORY);
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        seriatim_wal::create_directory(&folder)?;
        let target = folder.join(entry.file_name());
        match fs::rename(entry.path(), &target) {
            Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                let mut copy = seriatim_wal::create_private_file(&target)?;
                io::copy(&mut File::open(entry.path())?, &mut copy)?;
                copy.sync_all()?;
            }
            moved => moved?,
        }
        File::open(&folder)?.sync_all()?;
    }
    Ok(())
}
