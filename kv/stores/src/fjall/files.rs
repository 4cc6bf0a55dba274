//! The file operations that are needed to open a store: locking, listing, atomic replacement, and syncing directories.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, fchown, lchown};
use std::path::{Path, PathBuf};

use super::error::{OpenError, failed_to};

/// A file on which this process holds an exclusive `flock`. Dropping the value releases the lock.
#[doc(hidden)]
pub struct Lock(pub File);

impl Drop for Lock {
    /// Unlocks the file explicitly. Closing the file would not be enough, because a child process that was forked
    /// meanwhile shares the lock and would keep it.
    fn drop(&mut self) {
        self.0.unlock().ok();
    }
}

/// Creates a directory and its missing parents with mode 0700. Existing directories keep their mode.
#[doc(hidden)]
pub fn create_private(directory: &Path) -> Result<(), OpenError> {
    seriatim_files::path::check_new_directory(directory).map_err(failed_to("create", directory))?;
    fs::DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(failed_to("create", directory))
}

/// Turns the error "not found" into `Ok(None)`, and a success into `Ok(Some(_))`.
#[doc(hidden)]
pub fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// Reads a whole file. Returns `None` if the file does not exist.
pub(super) fn read(file: &Path) -> Result<Option<Vec<u8>>, OpenError> {
    if_found(fs::read(file)).map_err(failed_to("read", file))
}

/// Lists the entries of a directory whose names are a number followed by `suffix`, such as `7.jnl`. Returns each number
/// with its path, in ascending order. A missing directory gives an empty list.
pub(super) fn numbered(directory: &Path, suffix: &str) -> Result<Vec<(u64, PathBuf)>, OpenError> {
    let number = |path: &Path| path.file_name()?.to_str()?.strip_suffix(suffix)?.parse().ok();
    let list = || if_found(directory.read_dir())?.into_iter().flatten().map(|entry| Ok(entry?.path())).collect();
    let paths: io::Result<Vec<PathBuf>> = list();
    let paths = paths.map_err(failed_to("list", directory))?;
    let mut entries: Vec<_> = paths.into_iter().filter_map(|path| Some((number(&path)?, path))).collect();
    entries.sort_unstable();
    Ok(entries)
}

/// Replaces a file, atomically and durably, with a new file that has this content.
pub(super) fn replace(file: &Path, mut content: impl Read) -> io::Result<()> {
    let temporary = file.with_file_name("replacement.tmp");
    let mut write = || {
        // Do not reuse a temporary file from an earlier attempt. It may have pages whose write has failed, and which no
        // later sync writes.
        if_found(fs::remove_file(&temporary))?;
        let new = File::create_new(&temporary)?;
        // After `sudo seriatim …`, the server must still be able to write the file. Only root may give a file away.
        if let Ok(old) = file.metadata() {
            new.set_permissions(old.permissions()).ok();
            fchown(&new, Some(old.uid()), Some(old.gid())).ok();
        }
        let mut out = io::BufWriter::with_capacity(1 << 20, new);
        // Between two files, `io::copy` may ask the kernel to share the original's disk blocks, but the bytes have to
        // be written anew. Passing the reader as `dyn Read` hides that it is a file.
        io::copy(&mut content as &mut dyn Read, &mut out)?;
        out.into_inner()?.sync_all()?;
        fs::rename(&temporary, file)
    };
    if let Err(error) = write() {
        fs::remove_file(&temporary).ok();
        return Err(error);
    }
    sync_directory_of(file)
}

pub(super) fn truncate(file: &File, length: u64) -> io::Result<()> {
    file.set_len(length)?;
    file.sync_all()
}

/// Deletes a file, if it exists.
pub(super) fn remove_durably(file: &Path) -> io::Result<()> {
    if_found(fs::remove_file(file))?;
    sync_directory_of(file)
}

/// Gives root's files in another user's directory to that user, so that the server can still use them after
/// `sudo seriatim …`. A failure is ignored, because the next opening names the file.
pub(super) fn give_to_owner(directory: &Path) {
    if rustix::process::geteuid().is_root()
        && let Ok(owner) = directory.metadata()
        && owner.uid() != 0
    {
        give_entries(directory, &owner).ok();
    }
}

fn give_entries(directory: &Path, owner: &fs::Metadata) -> io::Result<()> {
    for entry in directory.read_dir()? {
        let entry = entry?;
        let Some(found) = if_found(entry.metadata())? else { continue };
        // A file with a second link may be any file of root's.
        if found.uid() == 0 && (found.is_dir() || (found.is_file() && found.nlink() == 1)) {
            lchown(entry.path(), Some(owner.uid()), Some(owner.gid()))?;
        }
        if found.is_dir() {
            give_entries(&entry.path(), owner)?;
        }
    }
    Ok(())
}

/// Whether `path` still names this open file or directory.
pub(super) fn is_at(file: &File, path: &Path) -> io::Result<bool> {
    let open = file.metadata()?;
    Ok(if_found(path.metadata())?.is_some_and(|named| (open.dev(), open.ino()) == (named.dev(), named.ino())))
}

/// Whether the disk is full, or the user's quota is used up.
pub(super) fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded)
}

pub(super) fn sync_directory_of(file: &Path) -> io::Result<()> {
    File::open(file.with_file_name("."))?.sync_all()
}

/// Syncs every directory above `directory`, so that the path to a new store survives a power cut.
pub(super) fn sync_parents(directory: &Path) -> io::Result<()> {
    use ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem};
    for parent in directory.canonicalize()?.ancestors().skip(1) {
        match File::open(parent).and_then(|parent| parent.sync_all()) {
            // Skip a parent directory that this process may not open, or that is on a read-only file system.
            Err(error) if matches!(error.kind(), PermissionDenied | ReadOnlyFilesystem | InvalidInput) => {}
            synced => synced?,
        }
    }
    Ok(())
}
