//! File operations of opening a store.

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use super::error::{OpenError, failed_to};

/// An exclusive `flock`.
pub(super) struct Lock(pub File);

impl Drop for Lock {
    /// Unlocks explicitly, since a child that was forked meanwhile shares the lock.
    fn drop(&mut self) {
        self.0.unlock().ok();
    }
}

/// Creates a directory and its missing parents with mode 0700. Existing directories keep their mode.
pub(super) fn create_private(directory: &Path) -> Result<(), OpenError> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(directory).map_err(failed_to("create", directory))
}

/// Turns "not found" into `None`.
pub(super) fn if_found<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

/// The content of a file; `None` if it is missing.
pub(super) fn read(file: &Path) -> Result<Option<Vec<u8>>, OpenError> {
    if_found(fs::read(file)).map_err(failed_to("read", file))
}

/// The entries of a directory whose names are a number and `suffix`, in ascending order. A missing directory has none.
pub(super) fn numbered(directory: &Path, suffix: &str) -> Result<Vec<(u64, PathBuf)>, OpenError> {
    let number = |path: &Path| path.file_name()?.to_str()?.strip_suffix(suffix)?.parse().ok();
    let list = || if_found(directory.read_dir())?.into_iter().flatten().map(|entry| Ok(entry?.path())).collect();
    let paths: io::Result<Vec<PathBuf>> = list();
    let paths = paths.map_err(failed_to("list", directory))?;
    let mut entries: Vec<_> = paths.into_iter().filter_map(|path| Some((number(&path)?, path))).collect();
    entries.sort();
    Ok(entries)
}

/// Replaces a file, atomically and durably, with a new one that has this content.
pub(super) fn replace(file: &Path, mut content: impl Read) -> io::Result<()> {
    let temporary = file.with_file_name("replacement.tmp");
    let mut write = || {
        // A leftover may have pages whose write failed.
        if_found(fs::remove_file(&temporary))?;
        let mut out = io::BufWriter::with_capacity(1 << 20, File::create_new(&temporary)?);
        // Through `dyn`, `copy` cannot ask the kernel to share the original's blocks.
        io::copy(&mut content as &mut dyn Read, &mut out)?;
        out.into_inner()?.sync_all()?;
        fs::rename(&temporary, file)
    };
    write().inspect_err(|_| drop(fs::remove_file(&temporary)))?;
    sync_directory_of(file)
}

pub(super) fn sync_directory_of(file: &Path) -> io::Result<()> {
    File::open(file.with_file_name("."))?.sync_all()
}

/// Makes the names of a directory and its parents durable; fjall syncs only what is inside it.
pub(super) fn sync_parents(directory: &Path) -> io::Result<()> {
    use ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem};
    directory.canonicalize()?.ancestors().skip(1).try_for_each(|parent| {
        match File::open(parent).and_then(|parent| parent.sync_all()) {
            // This process may not open the parent, or it is read-only.
            Err(error) if matches!(error.kind(), PermissionDenied | ReadOnlyFilesystem | InvalidInput) => Ok(()),
            synced => synced,
        }
    })
}
