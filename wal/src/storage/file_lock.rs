//! A file lock that ends when its owner drops it.
//!
//! Closing the file is not enough: a child process that another thread is spawning shares the lock until its `exec`, and an
//! immediate reopen would find the directory locked.

use std::fs::File;

/// A locked file.
pub(crate) struct FileLock {
    file: File,
    /// The process that locked it. A forked child must not release its parent's lock.
    owner: u32,
}

impl FileLock {
    /// Takes over a file that this process has locked.
    pub(crate) fn new(file: File) -> FileLock {
        FileLock { file, owner: std::process::id() }
    }
}

impl Drop for FileLock {
    fn drop(&mut self) {
        if self.owner == std::process::id() {
            // If this fails, the last close releases the lock.
            let _ = self.file.unlock();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_owner_releases_a_shared_descriptors_lock() {
        let directory = tempfile::tempdir().unwrap();
        let open = || File::open(&directory).unwrap();
        // A duplicate shares the lock as a child's descriptor does.
        let shared = open();
        shared.try_lock().unwrap();
        drop(FileLock { file: shared.try_clone().unwrap(), owner: 0 });
        assert!(open().try_lock().is_err());
        drop(FileLock::new(shared.try_clone().unwrap()));
        open().try_lock().unwrap();
    }
}
