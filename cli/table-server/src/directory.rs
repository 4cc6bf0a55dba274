//! Offline data directories: reads one, or creates one whole.

use std::error::Error;
use std::fs::{self, File};
use std::io;
use std::path::{Component, Path, PathBuf};

use clap::Args;
use seriatim_console::output::OutputArgs;
use seriatim_core::Published;
use seriatim_kv::backup::RESTORE_JOURNAL;
use seriatim_net::SavedState;
use seriatim_server::serve::tephra::RESTORED_MARK;
use seriatim_wal::{DiskOptions, DiskStorage, FileName, HISTORY_DIRECTORY, Inspection, OpenError};

#[derive(Args)]
pub struct DirectoryArgs {
    /// Data directory of a stopped server or table server, or a copy
    #[arg(value_name = "DIR")]
    pub data: PathBuf,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Fails if the directory does not exist.
pub fn require_directory(directory: &Path) -> Result<(), Box<dyn Error>> {
    match directory.is_dir() {
        true => Ok(()),
        false => Err(format!("there is no directory {}", directory.display()).into()),
    }
}

/// The folder of an embedded database that is the data directory of its sequencer.
const EMBEDDED_LOG: &str = "log";
/// The folder of an embedded database that has its tables.
const EMBEDDED_STORE: &str = "store";

/// The folder in which `tables migrate` keeps the new database until that is in place.
const MIGRATED: &str = ".seriatim-migrated";

/// The directory with a sequencer's log: `directory` itself, unless that is the directory of an embedded database.
pub fn log_in(directory: &Path) -> PathBuf {
    let has_log = |directory: &Path| directory.join(FileName::Identity.to_string()).exists();
    let embedded_log = directory.join(EMBEDDED_LOG);
    if !has_log(directory) && has_log(&embedded_log) { embedded_log } else { directory.to_owned() }
}

/// Whether the log in this directory is one half of an embedded database, whose tables are in the other half.
pub fn is_embedded_log(log: &Path) -> bool {
    fs::canonicalize(log).is_ok_and(|log| log.ends_with(EMBEDDED_LOG) && log.with_file_name(EMBEDDED_STORE).is_dir())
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

/// Refuses a directory with content: a restore or an import never overwrites.
pub fn check_empty(directory: &Path) -> Result<(), Box<dyn Error>> {
    check_empty_except(directory, |_| false)
}

/// As [`check_empty`], but the files that `is_ignored` names do not count.
pub fn check_empty_except(directory: &Path, is_ignored: impl Fn(&str) -> bool) -> Result<(), Box<dyn Error>> {
    let named = |error: io::Error| format!("read {}: {error}", directory.display());
    let entries = match fs::read_dir(once_created(directory)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(named)?,
    };
    for entry in entries {
        // A mount point contains `lost+found`, and a failed restore leaves its mark.
        let name = entry.map_err(named)?.file_name();
        let name = name.to_string_lossy();
        if is_ignored(&name) || seriatim_wal::is_empty_history(directory, &name) {
            continue;
        }
        if is_part(&name) {
            let why =
                format!("{} contains {name} from an interrupted restore: remove it and try again", directory.display());
            return Err(why.into());
        }
        if name != "lost+found" && name != seriatim_wal::NETWORK_MARKER && name != RESTORED_MARK {
            return Err(format!("{} is not empty: choose a new directory", directory.display()).into());
        }
    }
    Ok(())
}

/// Where a path leads once its missing directories are created: `missing/..` leads nowhere before that.
pub fn once_created(path: &Path) -> PathBuf {
    let mut resolved = PathBuf::from(".");
    for part in path.components() {
        if part == Component::ParentDir && !resolved.exists() {
            resolved.pop();
        } else {
            resolved.push(part);
        }
    }
    resolved
}

/// As [`once_created`], but absolute and without symbolic links.
pub fn resolved(path: &Path) -> PathBuf {
    let path = once_created(path);
    let from_existing = |start: &Path| Some(start.canonicalize().ok()?.join(path.strip_prefix(start).ok()?));
    path.ancestors().find_map(from_existing).unwrap_or(path.clone())
}

/// The data directory in which a path lies, if there is one.
pub fn data_directory_around(path: &Path) -> Option<PathBuf> {
    // An archive has an identity too, but only the start of a sequencer writes `origin`.
    let is_log = |log: PathBuf| log.join(FileName::Identity.to_string()).is_file() && log.join("origin").is_file();
    resolved(path).ancestors().skip(1).filter(|above| is_log(log_in(above))).last().map(Path::to_owned)
}

/// Whether `tables restore` has begun to fill a directory, and has not put the sequencer's identity file into place.
pub fn has_unfinished_restore(directory: &Path) -> bool {
    let has = |file: &str| directory.join(file).exists() || directory.join(EMBEDDED_LOG).join(file).exists();
    // Only the start of a sequencer writes `origin`. Such a directory was complete, even if it has lost its identity.
    directory.join(RESTORE_JOURNAL).exists() && !has(&FileName::Identity.to_string()) && !has("origin")
}

/// Refuses a directory that `tables restore` is filling or has left unfinished, or whose folders `tables migrate` is moving.
pub fn refuse_unfinished_restore(directory: &Path) -> Result<(), String> {
    if directory.join(MIGRATED).join(EMBEDDED_LOG).exists() && !directory.join(EMBEDDED_LOG).exists() {
        let directory = directory.display();
        return Err(format!(
            "the migration of {directory} has not finished: repeat `seriatim tables migrate --data DIR`"
        ));
    }
    if !has_unfinished_restore(directory) {
        return Ok(());
    }
    let directory = directory.display();
    Err(format!("the restore into {directory} has not finished: wait for it, or repeat `seriatim tables restore`"))
}

/// Whether this is the name of a temporary directory of [`write_directory`].
pub fn is_part(name: &str) -> bool {
    name.starts_with("restore-") && name.ends_with(".part")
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
