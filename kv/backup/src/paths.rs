//! What a path holds, which decides whether a backup may be kept there or restored to there.

use std::error::Error;
use std::path::{Component, Path, PathBuf};
use std::{fs, io};

use seriatim_kv::backup::RESTORE_JOURNAL;
use seriatim_wal::{FileName, RESTORED_MARK};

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

/// Whether this is the name of a temporary directory in which a restore writes a log.
pub fn is_part(name: &str) -> bool {
    name.starts_with("restore-") && name.ends_with(".part")
}
