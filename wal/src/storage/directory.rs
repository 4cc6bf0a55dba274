//! Directory operations: locking, listing, reading, and atomic file creation.
#![allow(unsafe_code)] // a mapping is only as constant as its file

use std::fmt::Display;
use std::fs::{File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use memmap2::Mmap;

use crate::field::BLOCK_BYTES;
use crate::file_name::{FileName, TEMPORARY_SUFFIX};
use crate::storage::file_lock::FileLock;
use crate::storage::file_system::NETWORK_MARKER;
use crate::storage::permissions::{create_private_directory, create_private_file, restrict};
use crate::storage::reading::{advise_huge_pages, advise_small_pages, forbid_readahead, read_front};
use crate::storage::{Bytes, FETCH_BYTES, FileBytes, Listing, LockError};

/// A shorter file is not worth a mapping.
const MAPPED_BYTES_MIN: usize = 32 << 10;

/// A directory, locked while `lock` is open.
pub(crate) struct Directory {
    path: PathBuf,
    lock: Option<FileLock>,
}

impl Directory {
    pub(crate) fn new(path: &Path) -> Directory {
        Directory { path: path.to_path_buf(), lock: None }
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn file_path(&self, file: FileName) -> PathBuf {
        self.path.join(file.to_string())
    }

    /// See [`crate::Storage::lock`].
    pub(crate) fn lock(&mut self) -> Result<(), LockError> {
        let directory = self.path.display().to_string();
        let error = |action, path: &Path| {
            let path = path.display().to_string();
            move |source| LockError::Io { action, path, source }
        };
        create_directory(&self.path).map_err(error("make the directory", &self.path))?;
        let foreign = self.foreign_file().map_err(error("list", &self.path))?;
        if let Some(file) = foreign {
            return Err(LockError::Occupied { file });
        }
        // Lock the directory itself: a lock file could be deleted while it is held. The kernel releases the lock
        // however the process ends.
        let lock = File::open(&self.path).map_err(error("open", &self.path))?;
        lock.try_lock().map_err(|why| match why {
            TryLockError::WouldBlock => LockError::Held { directory },
            TryLockError::Error(source) => error("lock", &self.path)(source),
        })?;
        self.remove_temporary().map_err(error("remove temporary files from", &self.path))?;
        // Existing files may have wider modes, and segments are recycled for new records.
        for (file, _) in self.list().map_err(error("list", &self.path))?.files {
            restrict(&self.file_path(file));
        }
        self.lock = Some(FileLock::new(lock));
        Ok(())
    }

    /// Takes a shared lock for reading, and changes nothing.
    pub(crate) fn lock_to_read(&mut self) -> Result<(), LockError> {
        let path = self.path.display().to_string();
        let error = |action| {
            let path = path.clone();
            move |source| LockError::Io { action, path, source }
        };
        let lock = File::open(&self.path).map_err(error("open"))?;
        lock.try_lock_shared().map_err(|why| match why {
            TryLockError::WouldBlock => LockError::Held { directory: path.clone() },
            TryLockError::Error(source) => error("lock")(source),
        })?;
        self.lock = Some(FileLock::new(lock));
        Ok(())
    }

    /// A file that shows that this is not a data directory. Checked before any cleanup, so that unrelated files stay
    /// untouched.
    fn foreign_file(&self) -> io::Result<Option<String>> {
        let listing = self.list()?;
        if listing.files.iter().any(|(file, _)| *file == FileName::Identity) {
            return Ok(None);
        }
        // A mount point has `lost+found`, and a first start may have crashed while writing the identity file.
        let allowed = ["lost+found", "identity.tmp", NETWORK_MARKER];
        let is_allowed = |name: &str| allowed.contains(&name) || crate::is_empty_history(&self.path, name);
        let foreign = listing.others.into_iter().find(|name| !is_allowed(name));
        Ok(foreign.map(|name| self.path.join(name).display().to_string()))
    }

    fn remove_temporary(&self) -> io::Result<()> {
        for entry in std::fs::read_dir(&self.path)? {
            let name = entry?.file_name();
            let is_ours = |name: &str| {
                let made = name.strip_suffix(TEMPORARY_SUFFIX);
                made.is_some_and(|made| {
                    [super::probe::NAME, super::origin::NAME, crate::archive_end::NAME].contains(&made)
                        || FileName::parse(made).is_some()
                })
            };
            if name.to_str().is_some_and(is_ours) {
                std::fs::remove_file(self.path.join(name))?;
            }
        }
        Ok(())
    }

    /// See [`crate::Storage::list`].
    pub(crate) fn list(&self) -> io::Result<Listing> {
        let mut listing = Listing::default();
        for entry in std::fs::read_dir(&self.path)? {
            let entry = entry?;
            let name = entry.file_name();
            match name.to_str().and_then(FileName::parse) {
                Some(file) => match entry.metadata() {
                    Ok(metadata) => listing.files.push((file, metadata.len())),
                    // A running server may remove files during the listing.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                    Err(error) => return Err(error),
                },
                None if name == super::origin::NAME => {}
                None => listing.others.push(name.to_string_lossy().into_owned()),
            }
        }
        listing.files.sort_unstable();
        listing.others.sort_unstable();
        Ok(listing)
    }

    /// See [`crate::Storage::load`].
    pub(crate) fn load(&self, file: FileName, bytes_max: u64) -> io::Result<FileBytes> {
        // A backup loads segments that a server is writing; see `reading`.
        let advise = if matches!(file, FileName::Segment(_)) { advise_small_pages } else { advise_huge_pages };
        let bytes = self.map(file, bytes_max, advise)?;
        bytes.fetch(0..bytes.len())?;
        Ok(bytes.into_fetched())
    }

    /// See [`crate::Storage::load_lazily`].
    pub(crate) fn load_lazily(&self, file: FileName, bytes_max: u64) -> io::Result<FileBytes> {
        self.map(file, bytes_max, advise_huge_pages)
    }

    fn map(&self, file: FileName, bytes_max: u64, advise: fn(&Mmap)) -> io::Result<FileBytes> {
        let file = File::open(self.file_path(file))?;
        let bytes = file.metadata()?.len().min(bytes_max);
        let bytes = usize::try_from(bytes).map_err(|_| io::ErrorKind::FileTooLarge)?;
        if bytes < MAPPED_BYTES_MIN {
            return read_front(&file, bytes_max).map(FileBytes::from);
        }
        // SAFETY: the file has that length now, and the bytes that are read do not change while it is mapped. The lock
        // keeps other processes out, and their writes have ended: recovery first syncs any file that they may have been
        // writing. This process writes only to files that it has prepared, and prepares none before recovery has
        // unmapped the unused ones. It truncates the last recovered segment to the end of its groups, past which
        // nothing is read by then. Other segments are recycled only after their mappings are dropped
        // (`Segments::release` checks); removing a segment or image leaves its mapping valid. The last group may change
        // if its pages are evicted after a failed sync, so recovery copies it and verifies the copy. `FileBytes::fetch`
        // reports unreadable pages.
        let map = unsafe { memmap2::MmapOptions::new().len(bytes).map(&file)? };
        advise(&map);
        Ok(FileBytes(Bytes::Lazy(map, file)))
    }

    /// See [`crate::Storage::head`].
    pub(crate) fn head(&self, file: FileName, bytes: usize) -> io::Result<Vec<u8>> {
        let file = File::open(self.file_path(file))?;
        if bytes < FETCH_BYTES {
            // Readahead that starts here would continue in small pages when the file is loaded.
            forbid_readahead(&file);
        }
        read_front(&file, bytes as u64)
    }

    /// See [`crate::Storage::sync`].
    pub(crate) fn sync(&self, file: FileName) -> io::Result<()> {
        let file = OpenOptions::new().write(true).open(self.file_path(file))?;
        await_direct_writes(&file)?;
        file.sync_all()?;
        sync_directory(&self.path)
    }

    /// See [`crate::Storage::create`].
    pub(crate) fn create(&self, file: FileName, content: &[u8]) -> io::Result<()> {
        let made = make_file(&self.path, file, |out| out.write_all(content));
        made.map(|_| ())
    }
}

/// Unmaps the pages of `range` in a mapping of [`Directory::load_lazily`]. A failure only costs memory.
pub(crate) fn release_pages(map: &Mmap, range: Range<usize>) {
    assert!(range.end <= map.len(), "the range is inside the mapping");
    // SAFETY: the mapping is shared and read-only, so it has no private pages to lose. The next access maps the same
    // page of the file again, as after an eviction.
    let _ = unsafe { map.unchecked_advise_range(memmap2::UncheckedAdvice::DontNeed, range.start, range.len()) };
}

/// Creates a directory and its missing parents with mode 0700, and makes the name of each durable. An existing empty directory
/// loses the permissions of its group and of others.
///
/// Directories that exist are synced into their parents too: a process may have been killed between creating and syncing them.
///
/// # Errors
/// If a directory cannot be created or synced, or if `path` is an address such as `s3://bucket`.
pub fn create_directory(path: &Path) -> io::Result<()> {
    seriatim_files::path::check_new_directory(path)?;
    create_directory_with(path, sync_directory)
}

fn create_directory_with(path: &Path, mut sync: impl FnMut(&Path) -> io::Result<()>) -> io::Result<()> {
    use io::ErrorKind::{InvalidInput, PermissionDenied, ReadOnlyFilesystem};
    let missing = std::path::absolute(path)?.ancestors().take_while(|path| !path.is_dir()).count();
    create_private_directory(path)?;
    let path = path.canonicalize()?;
    let device = path.metadata()?.dev();
    let on_device = |parent: &&Path| parent.metadata().is_ok_and(|parent| parent.dev() == device);
    for (level, parent) in path.ancestors().skip(1).take_while(on_device).enumerate() {
        match sync(parent) {
            // A parent that this process may not open. If it got a new entry, the whole file system is synced instead.
            Err(error) if matches!(error.kind(), PermissionDenied | ReadOnlyFilesystem | InvalidInput) => {
                if level < missing {
                    rustix::fs::syncfs(File::open(&path)?)?;
                }
            }
            synced => synced?,
        }
    }
    Ok(())
}

/// Waits for direct writes that a killed process still has in flight, which could otherwise overwrite newer data. File
/// systems wait for them before truncating, so this extends the file by a block and truncates it again.
pub(crate) fn await_direct_writes(file: &File) -> io::Result<()> {
    let bytes = file.metadata()?.len();
    file.set_len(bytes + BLOCK_BYTES as u64)?;
    file.set_len(bytes)
}

/// Makes the names in a directory durable.
pub(crate) fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Creates a file atomically: fills and syncs it under a temporary name, renames it, and syncs the directory. After a
/// failure, tries to remove the temporary file.
pub(crate) fn make_file(
    directory: &Path,
    name: impl Display,
    fill: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<File> {
    let temporary = directory.join(format!("{name}{TEMPORARY_SUFFIX}"));
    let made = (|| {
        let mut file = create_private_file(&temporary)?;
        fill(&mut file)?;
        file.sync_all()?;
        std::fs::rename(&temporary, directory.join(name.to_string()))?;
        sync_directory(directory)?;
        Ok(file)
    })();
    if made.is_err() {
        // Report the first error.
        let _ = std::fs::remove_file(&temporary);
    }
    made
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A page past the end of its file raises `SIGBUS`, like one on a bad sector.
    #[test]
    fn unreadable_page_of_a_mapping_is_an_error_with_offset() {
        let path = tempfile::tempdir().unwrap();
        let (directory, name) = (Directory::new(path.path()), FileName::Segment(1));
        let file = File::create(directory.file_path(name)).unwrap();
        file.set_len(3 << 20).unwrap();
        let bytes = directory.load_lazily(name, u64::MAX).unwrap();
        bytes.fetch(0..usize::MAX).unwrap();
        file.set_len(1_114_112).unwrap();
        let error = bytes.fetch(4096..usize::MAX).unwrap_err().to_string();
        assert!(error.starts_with("unreadable at byte 1114112: "), "{error}");
    }

    #[test]
    fn every_new_directory_is_synced_into_its_parent() {
        let root = tempfile::tempdir().unwrap();
        let root = root.path().canonicalize().unwrap();
        let data = root.join("new/newer/data");
        // The first attempt leaves directories that exist and are not durable.
        create_directory_with(&data, |_| Err(io::Error::from_raw_os_error(libc::EIO))).unwrap_err();
        let mut synced = Vec::new();
        let note = |parent: &Path| {
            synced.push(parent.to_owned());
            Ok(())
        };
        create_directory_with(&data, note).unwrap();
        assert_eq!(synced[..3], [root.join("new/newer"), root.join("new"), root]);
        create_directory_with(&data, |_| Err(io::ErrorKind::PermissionDenied.into())).unwrap();
    }
}
