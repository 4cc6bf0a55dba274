//! The files of a backup in a directory.
//!
//! **Durability.** A file is written under a temporary name, synced, closed and renamed, and then the directory is
//! synced. So a kill or a power cut leaves the whole file or none. A mount of a bucket uploads a file once it is closed.
//!
//! **Locks.** The writer holds an exclusive lock on the file `lock`. Readers share a lock on the directory itself, and
//! the writer removes no file meanwhile.

use std::fs::{self, File, TryLockError};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, fchown};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::io::Errno;

use super::{Listed, LocationError, Names};

const LOCK: &str = "lock";
/// The end of the name of a file that is being written.
const TEMPORARY_SUFFIX: &str = ".new";
/// The errors with which a disk or a file system reports a damaged file.
const OF_BAD_FILES: [Errno; 4] = [Errno::IO, Errno::BADMSG, Errno::UCLEAN, Errno::ISDIR];

fn read_error(path: &Path, error: &io::Error) -> LocationError {
    LocationError::Failed(format!("read {}: {error}", path.display()))
}

fn write_error(path: &Path, error: &io::Error) -> LocationError {
    let text = format!("write {}: {error}", path.display());
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => LocationError::Full(text),
        _ => LocationError::Failed(text),
    }
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}

pub fn list(directory: &Path, names: Names<'_>) -> Result<Vec<Listed>, LocationError> {
    let named = |error: io::Error| read_error(directory, &error);
    let mut files = Vec::new();
    for entry in unless_missing(fs::read_dir(directory)).map_err(named)?.into_iter().flatten() {
        let entry = entry.map_err(named)?;
        let name = entry.file_name().to_string_lossy().into_owned();
        if name.starts_with(names.prefix)
            && name.as_str() > names.after
            && let Some(file) = unless_missing(fs::metadata(entry.path())).map_err(named)?
        {
            files.push(Listed { name, bytes: file.len(), written_at: file.modified().map_err(named)? });
        }
    }
    Ok(files)
}

pub fn read(path: &Path, offset: u64, bytes_max: usize) -> Result<Option<Vec<u8>>, LocationError> {
    let read = File::open(path).and_then(|mut file| {
        let left = file.metadata()?.len().saturating_sub(offset);
        let mut bytes = Vec::with_capacity(left.min(bytes_max as u64) as usize);
        file.seek(SeekFrom::Start(offset))?;
        file.take(bytes_max as u64).read_to_end(&mut bytes)?;
        Ok(bytes)
    });
    match unless_missing(read) {
        // Such a file counts as cut off, so that its spare, an older copy or a new copy stands in.
        Err(error) if Errno::from_io_error(&error).is_some_and(|errno| OF_BAD_FILES.contains(&errno)) => {
            tracing::warn!("{}", read_error(path, &error));
            Ok(Some(Vec::new()))
        }
        read => read.map_err(|error| read_error(path, &error)),
    }
}

pub fn create(directory: &Path, name: &str, content: &[u8]) -> Result<bool, LocationError> {
    let (path, temporary) = (directory.join(name), directory.join(format!("{name}{TEMPORARY_SUFFIX}")));
    let created = write_and_close(&temporary, content).and_then(|()| rename_unless_taken(&temporary, &path));
    if !matches!(created, Ok(true)) {
        // The unfinished file may have filled the disk.
        let _ = fs::remove_file(&temporary);
    }
    let synced = created.and_then(|is_created| sync(directory).map(|()| is_created));
    synced.map_err(|error| write_error(&path, &error))
}

fn write_and_close(path: &Path, content: &[u8]) -> io::Result<()> {
    let mut file = seriatim_wal::create_private_file(path)?;
    file.write_all(content)?;
    file.sync_all()
}

fn rename_unless_taken(from: &Path, to: &Path) -> io::Result<bool> {
    match renameat_with(CWD, from, CWD, to, RenameFlags::NOREPLACE) {
        Ok(()) => Ok(true),
        Err(Errno::EXIST) => Ok(false),
        // Network and FUSE file systems lack the flag. No two terms use the same name anyway.
        Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) if to.try_exists()? => Ok(false),
        Err(Errno::INVAL | Errno::NOSYS | Errno::OPNOTSUPP) => fs::rename(from, to).map(|()| true),
        Err(error) => Err(error.into()),
    }
}

fn sync(directory: &Path) -> io::Result<()> {
    File::open(directory)?.sync_all()
}

pub fn remove(path: &Path) -> Result<(), LocationError> {
    unless_missing(fs::remove_file(path)).map(drop).map_err(|error| write_error(path, &error))
}

/// The lock of the only process that writes a directory.
pub struct WritersLock {
    directory: PathBuf,
    file: File,
}

impl WritersLock {
    /// Whether a writer may leave a file of this name in a directory that has no backup yet.
    pub fn may_leave(name: &str) -> bool {
        let is_of_backup = ["backup", "catalog-", "claim-", "copy-", "end-", "entries-", "merged-"]
            .iter()
            .any(|of| name.starts_with(of));
        name == LOCK || (is_of_backup && name.ends_with(TEMPORARY_SUFFIX))
    }

    /// Creates the directory if it is missing, locks it, and removes the unfinished files of a killed writer. `None` if
    /// another process has the lock.
    pub fn take(directory: &Path) -> Result<Option<WritersLock>, LocationError> {
        let named = |error: io::Error| write_error(directory, &error);
        seriatim_wal::create_directory(directory).map_err(named)?;
        let file = open_lock(directory).map_err(named)?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Ok(None),
            Err(TryLockError::Error(error)) => return Err(named(error)),
        }
        let lock = WritersLock { directory: directory.to_owned(), file };
        for entry in fs::read_dir(directory).map_err(named)? {
            let name = entry.map_err(named)?.file_name();
            if name.to_str().is_some_and(|name| name != LOCK && WritersLock::may_leave(name)) {
                remove(&directory.join(name))?;
            }
        }
        // The last writer may have died before the name of its last file was durable.
        sync(directory).map_err(named)?;
        Ok(Some(lock))
    }

    /// Fails if the directory was moved or removed, or its disk was unmounted. The lock then protects nothing.
    pub fn check(&self) -> Result<(), LocationError> {
        let identity = |file: fs::Metadata| (file.dev(), file.ino());
        let held = self.file.metadata().map(identity).ok();
        if held.is_some() && held == fs::metadata(self.directory.join(LOCK)).map(identity).ok() {
            return Ok(());
        }
        let directory = self.directory.display();
        Err(LocationError::Failed(format!(
            "the backup in {directory} was moved or removed, or its disk is gone: put it back"
        )))
    }

    /// Whether a process holds a [`ReadersLock`].
    pub fn has_readers(&self) -> bool {
        let Ok(directory) = File::open(&self.directory) else { return false };
        let has_readers = matches!(directory.try_lock(), Err(TryLockError::WouldBlock));
        let _ = directory.unlock();
        has_readers
    }
}

impl Drop for WritersLock {
    fn drop(&mut self) {
        // Closing the file is not enough while a child process that another thread has just started shares it.
        let _ = self.file.unlock();
    }
}

/// Opens the file `lock`, which is never replaced, so that all writers lock the same file.
fn open_lock(directory: &Path) -> io::Result<File> {
    let path = directory.join(LOCK);
    let file = match File::options().write(true).create_new(true).mode(0o600).open(&path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => return File::options().write(true).open(&path),
        created => created?,
    };
    // A command that root runs must not lock the directory's owner out. Any other user fails here, which does no harm.
    let owner = fs::metadata(directory)?;
    let _ = fchown(&file, Some(owner.uid()), Some(owner.gid()));
    Ok(file)
}

/// Keeps the writer of a directory from removing files.
pub struct ReadersLock(File);

impl ReadersLock {
    /// `None` if the file system cannot lock a directory.
    pub fn take(directory: &Path) -> Option<ReadersLock> {
        let directory = File::open(directory).ok()?;
        directory.lock_shared().ok()?;
        Some(ReadersLock(directory))
    }
}

impl Drop for ReadersLock {
    fn drop(&mut self) {
        let _ = self.0.unlock();
    }
}
