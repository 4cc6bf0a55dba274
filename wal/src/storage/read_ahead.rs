//! A thread that reads sealed segments into the page cache while recovery verifies the bytes before them.
//!
//! The kernel alone reads one request ahead, and not into the next file, so the disk would often wait for the verification.
//! The thread shares only the page cache with recovery: it has its own mappings and never looks at their bytes. It stops at
//! the first error, which recovery then meets and reports itself.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{Builder, JoinHandle};

use memmap2::Advice;

use crate::file_name::FileName;
use crate::storage::directory::Directory;
use crate::storage::{Bytes, FETCH_BYTES};

/// Fewer bytes are not worth a thread.
const BYTES_MIN: u64 = 4 << 20;

/// The running thread. Dropping it waits only for its current read.
pub(crate) struct ReadAhead {
    /// Relaxed: guards no other memory.
    is_cancelled: Arc<AtomicBool>,
    thread: Option<JoinHandle<Option<()>>>,
}

impl ReadAhead {
    /// Starts reading the first bytes of these files, in order; `None` if they are few or no thread can be started.
    pub(crate) fn start(directory: &Path, fronts: Vec<(FileName, u64)>) -> Option<ReadAhead> {
        if fronts.iter().map(|(_, bytes)| bytes).sum::<u64>() < BYTES_MIN {
            return None;
        }
        let (directory, is_cancelled) = (Directory::new(directory), Arc::<AtomicBool>::default());
        let for_thread = Arc::clone(&is_cancelled);
        let thread = Builder::new().name("seriatim-read".into()).spawn(move || read(&directory, &fronts, &for_thread));
        Some(ReadAhead { is_cancelled, thread: Some(thread.ok()?) })
    }
}

impl Drop for ReadAhead {
    fn drop(&mut self) {
        self.is_cancelled.store(true, Ordering::Relaxed);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// Returns `None` if it stopped early.
fn read(directory: &Directory, fronts: &[(FileName, u64)], is_cancelled: &AtomicBool) -> Option<()> {
    for (file, bytes) in fronts {
        let Bytes::Lazy(map, _) = directory.load_lazily(*file, *bytes).ok()?.0 else { continue };
        for start in (0..map.len()).step_by(FETCH_BYTES) {
            if is_cancelled.load(Ordering::Relaxed) {
                return None;
            }
            map.advise_range(Advice::PopulateRead, start, FETCH_BYTES.min(map.len() - start)).ok()?;
        }
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_log_gets_no_thread_and_errors_only_stop_it() {
        let path = tempfile::tempdir().unwrap();
        let (directory, name) = (Directory::new(path.path()), FileName::Segment(1));
        std::fs::File::create(directory.file_path(name)).unwrap().set_len(3 << 20).unwrap();
        assert!(ReadAhead::start(path.path(), vec![(name, 3 << 20)]).is_none());
        let with_missing = vec![(name, 8 << 20), (FileName::Segment(2), 8 << 20)];
        let mut running = ReadAhead::start(path.path(), with_missing).unwrap();
        assert_eq!(running.thread.take().unwrap().join().unwrap(), None);
        assert_eq!(read(&directory, &[(name, 3 << 20)], &AtomicBool::new(true)), None);
    }
}
