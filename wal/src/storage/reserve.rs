//! Disk space held back for file systems on which overwriting a prepared segment can run out of space.
//!
//! The reserve is released when a write of the log finds the disk full, so that the decided commits can still be written. Until it
//! is allocated again the log reports a shortage, and servers refuse new work. It is a file without a name: no snapshot or reflink
//! keeps its blocks, and they are free for the next start however the process ends.

use std::io;
use std::os::fd::OwnedFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;

use rustix::fs::{FallocateFlags, Mode, OFlags};

use crate::storage::background::RETRY;
use crate::storage::is_out_of_space;
use crate::storage::wake::Wake;

/// The reserve, and the thread that releases and allocates it.
pub(crate) struct Reserve {
    /// Set to `None` to stop the thread.
    requests: Option<Sender<Request>>,
    /// Relaxed: a hint that guards no other memory.
    is_missing: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Reserve {
    /// Holds `bytes` back, now or when there is space. `None` if the file system cannot preallocate a file without a name.
    pub(crate) fn new(directory: &Path, bytes: u64, wake: Wake) -> io::Result<Option<Reserve>> {
        let file = match allocate(directory, bytes) {
            Err(error) if !is_out_of_space(&error) => return Ok(None),
            allocated => allocated.ok(),
        };
        let (requests, received) = channel();
        let is_missing = Arc::<AtomicBool>::default();
        let holder = Holder { directory: directory.to_owned(), bytes, file, is_missing: Arc::clone(&is_missing), wake };
        let thread = std::thread::Builder::new().name("seriatim-space".into()).spawn(move || holder.run(&received))?;
        Ok(Some(Reserve { requests: Some(requests), is_missing, thread: Some(thread) }))
    }

    /// Gives the space to the file system, in the background.
    pub(crate) fn release(&self) {
        // Fails only if the thread is gone, and the file with it.
        let _ = self.requests.as_ref().map(|requests| requests.send(Request::Release));
    }

    /// Enlarges the reserve to `bytes` in the background. It keeps its size if it is released or the disk is too full.
    pub(crate) fn grow(&self, bytes: u64) {
        let _ = self.requests.as_ref().map(|requests| requests.send(Request::Grow(bytes)));
    }

    pub(crate) fn is_missing(&self) -> bool {
        self.is_missing.load(Ordering::Relaxed)
    }
}

impl Drop for Reserve {
    fn drop(&mut self) {
        self.requests = None;
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

enum Request {
    Release,
    Grow(u64),
}

struct Holder {
    directory: PathBuf,
    bytes: u64,
    file: Option<OwnedFd>,
    is_missing: Arc<AtomicBool>,
    wake: Wake,
}

impl Holder {
    fn grow(&mut self, bytes: u64) {
        if bytes > self.bytes
            && self.file.is_some()
            && let Ok(file) = allocate(&self.directory, bytes)
        {
            (self.file, self.bytes) = (Some(file), bytes);
        }
    }

    fn run(mut self, received: &Receiver<Request>) {
        loop {
            // Longer than the pause before a retried write, which gets the space first.
            let asked = if self.file.is_some() {
                received.recv().map_err(Into::into)
            } else {
                received.recv_timeout(2 * RETRY)
            };
            let file = match asked {
                Ok(Request::Grow(bytes)) => {
                    self.grow(bytes);
                    continue;
                }
                Ok(Request::Release) => Err(io::ErrorKind::StorageFull.into()),
                Err(RecvTimeoutError::Timeout) => allocate(&self.directory, self.bytes),
                Err(RecvTimeoutError::Disconnected) => return,
            };
            // Most disks overwrite in place, so a reserve that never fitted is no reason to refuse work.
            let was_needed = asked.is_ok() || self.is_missing.load(Ordering::Relaxed);
            let is_missing = was_needed && file.as_ref().is_err_and(is_out_of_space);
            if self.is_missing.swap(is_missing, Ordering::Relaxed) != is_missing {
                self.wake.notify();
            }
            self.file = file.ok();
        }
    }
}

/// Allocates `bytes` if as much stays free, so that the space just released is not taken back at once.
fn allocate(directory: &Path, bytes: u64) -> io::Result<OwnedFd> {
    let space = rustix::fs::statvfs(directory)?;
    if space.f_blocks > 0 && space.f_bavail.saturating_mul(space.f_frsize) < 2 * bytes {
        return Err(io::ErrorKind::StorageFull.into());
    }
    let file = rustix::fs::open(directory, OFlags::TMPFILE | OFlags::WRONLY | OFlags::CLOEXEC, Mode::WUSR)?;
    rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, bytes)?;
    Ok(file)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserve_grows_only_into_free_space_and_never_shrinks() {
        let directory = tempfile::tempdir().unwrap();
        let (file, wake) = (allocate(directory.path(), 4096).ok(), Wake::new().unwrap());
        let mut holder =
            Holder { directory: directory.path().into(), bytes: 4096, file, is_missing: Arc::default(), wake };
        for bytes in [8192, 1 << 60, 4096] {
            holder.grow(bytes);
            assert_eq!(rustix::fs::fstat(holder.file.as_ref().unwrap()).unwrap().st_size, 8192);
        }
    }

    #[test]
    fn reserve_is_reported_missing_only_after_a_release() {
        let directory = tempfile::tempdir().unwrap();
        for is_released in [false, true] {
            let reserve = Reserve::new(directory.path(), 1 << 60, Wake::new().unwrap()).unwrap().unwrap();
            if is_released {
                reserve.release();
            }
            let is_missing = reserve.is_missing.clone();
            drop(reserve);
            assert_eq!(is_missing.load(Ordering::Relaxed), is_released);
        }
    }
}
