//! The history's folder on disk.

use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, chown};
use std::path::{Path, PathBuf};

use rustix::fs::{Advice, fadvise, statvfs};

use super::{DiskSpace, HISTORY_DIRECTORY, HistoryFiles};
use crate::storage::directory::sync_directory;
use crate::storage::permissions::{create_private_directory, create_private_file};

/// A file starts its way to the disk each time that it has grown by 1 MiB. Otherwise the kernel would collect many megabytes, and a
/// sync of the log would wait behind them. Smaller steps cost more requests to the disk.
const WRITE_BACK_BYTES: u64 = 1 << 20;

/// Whether an entry of a data directory is a history's folder without files, as a new mount point is.
pub fn is_empty_history(data: &Path, name: &str) -> bool {
    let is_ignored = |entry: io::Result<fs::DirEntry>| entry.is_ok_and(|entry| entry.file_name() == "lost+found");
    name == HISTORY_DIRECTORY && fs::read_dir(data.join(name)).is_ok_and(|mut entries| entries.all(is_ignored))
}

pub(crate) struct HistoryDirectory {
    data: PathBuf,
    path: PathBuf,
}

impl HistoryDirectory {
    /// The folder of this data directory. It is created with its first file.
    pub(crate) fn of(data: &Path) -> HistoryDirectory {
        // The program may change its working directory while the history's threads run.
        let data = std::path::absolute(data).unwrap_or_else(|_| data.to_owned());
        HistoryDirectory { path: data.join(HISTORY_DIRECTORY), data }
    }

    /// A copy of the data directory would have the same link, and its sequencer would cut the original's files.
    fn refuse_link(&self) -> io::Result<()> {
        match self.path.is_symlink() {
            true => Err(io::Error::other("the folder is a link: remove it, and mount the other disk in its place")),
            false => Ok(()),
        }
    }

    fn create_folder(&self) -> io::Result<()> {
        self.refuse_link()?;
        if self.path.is_dir() {
            return Ok(());
        }
        // Creating the parents would bring back a data directory that its owner has deleted.
        let owner = self.data.metadata()?;
        create_private_directory(&self.path)?;
        // After one `sudo seriatim …` the server's own user must still be able to write here.
        if self.path.metadata()?.uid() == 0 && owner.uid() != 0 {
            let _ = chown(&self.path, Some(owner.uid()), Some(owner.gid()));
        }
        sync_directory(&self.data)
    }

    fn open_to_write(&self, name: &str) -> io::Result<File> {
        File::options().write(true).custom_flags(libc::O_NOFOLLOW).open(self.path.join(name))
    }
}

impl HistoryFiles for HistoryDirectory {
    fn display(&self, name: &str) -> String {
        self.path.join(name).display().to_string()
    }

    fn list(&self) -> io::Result<Vec<(String, u64)>> {
        self.refuse_link()?;
        let entries = match fs::read_dir(&self.path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
            entries => entries?,
        };
        let mut files = Vec::new();
        for entry in entries {
            let entry = entry?;
            files.push((entry.file_name().to_string_lossy().into_owned(), entry.metadata()?.len()));
        }
        Ok(files)
    }

    fn read(&self, name: &str, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let mut file = File::open(self.path.join(name))?;
        file.seek(SeekFrom::Start(offset))?;
        let mut bytes = Vec::with_capacity(len);
        file.take(len as u64).read_to_end(&mut bytes)?;
        Ok(bytes)
    }

    fn write(&self, name: &str, offset: u64, parts: &[&[u8]]) -> io::Result<()> {
        let mut file = if offset == 0 {
            self.create_folder()?;
            create_private_file(&self.path.join(name))?
        } else {
            self.open_to_write(name)?
        };
        if file.metadata()?.len() > offset {
            file.set_len(offset)?;
        }
        file.seek(SeekFrom::Start(offset))?;
        for part in parts {
            file.write_all(part)?;
        }
        let end = offset + parts.iter().map(|part| part.len() as u64).sum::<u64>();
        if end / WRITE_BACK_BYTES > offset / WRITE_BACK_BYTES {
            // This starts writing the dirty pages, and evicts those that were written before, which are rarely read again.
            let _ = fadvise(&file, 0, None, Advice::DontNeed);
        }
        Ok(())
    }

    fn sync(&self, name: &str) -> io::Result<()> {
        self.open_to_write(name)?.sync_data()
    }

    fn sync_names(&self) -> io::Result<()> {
        sync_directory(&self.path)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        match fs::remove_file(self.path.join(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            removed => removed,
        }
    }

    fn space(&self) -> io::Result<DiskSpace> {
        // The folder may be the mount point of another disk.
        let found = statvfs(&self.path).or_else(|_| statvfs(&self.data))?;
        Ok(DiskSpace { free_bytes: found.f_bavail * found.f_frsize, total_bytes: found.f_blocks * found.f_frsize })
    }

    fn blocks(&self) -> bool {
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn linked_folder_is_neither_listed_nor_written() {
        let (data, other) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        std::os::unix::fs::symlink(other.path(), data.path().join(HISTORY_DIRECTORY)).unwrap();
        let files = HistoryDirectory::of(data.path());
        assert!(files.list().unwrap_err().to_string().contains("mount the other disk"));
        assert!(files.write("file", 0, &[b"bytes"]).is_err());
        assert_eq!(fs::read_dir(other.path()).unwrap().count(), 0);

        fs::remove_file(data.path().join(HISTORY_DIRECTORY)).unwrap();
        fs::create_dir_all(data.path().join("history/lost+found")).unwrap();
        assert!(is_empty_history(data.path(), HISTORY_DIRECTORY));
        files.write("file", 0, &[b"bytes"]).unwrap();
        assert!(!is_empty_history(data.path(), HISTORY_DIRECTORY));
    }
}
