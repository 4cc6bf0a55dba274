//! A common interface to the two I/O engines that write groups.

use std::fs::File;
use std::io;
use std::sync::Arc;

use crate::storage::log_thread::LogThread;
use crate::storage::sync::Sync;
use crate::storage::uring::Uring;
use crate::storage::wake::Wake;
use crate::storage::{Buffer, SegmentWrite, Wait};

/// An I/O engine. Only io_uring takes a write while another is in flight.
pub(crate) enum Writer {
    /// Asynchronous I/O without a thread handover.
    Uring(Box<Uring>),
    /// Blocking I/O on a dedicated thread.
    Thread(LogThread),
}

impl Writer {
    pub(crate) fn uring(sync: Sync, buffers: &[Buffer], wake: Wake) -> io::Result<Writer> {
        Uring::new(sync, buffers, wake).map(|uring| Writer::Uring(Box::new(uring)))
    }

    pub(crate) fn thread(sync: Sync, wake: Wake) -> io::Result<Writer> {
        LogThread::new(sync, wake).map(Writer::Thread)
    }

    /// Changes the sync method between two writes. After an error the writer is unchanged.
    pub(crate) fn set_sync(&mut self, sync: Sync, wake: Wake) -> io::Result<()> {
        match self {
            Writer::Uring(uring) => uring.set_sync(sync),
            Writer::Thread(thread) => *thread = LogThread::new(sync, wake)?,
        }
        Ok(())
    }

    /// Starts a write to `file`, which is open with the flags for this writer's sync method.
    pub(crate) fn write(&mut self, file: Arc<File>, write: SegmentWrite) {
        match self {
            Writer::Uring(uring) => uring.write(file, write),
            Writer::Thread(thread) => thread.write(file, write),
        }
    }

    /// The write that has just failed, unless a device may still read its buffer.
    pub(crate) fn take_failed(&mut self) -> Option<SegmentWrite> {
        match self {
            Writer::Uring(uring) => uring.failed.take(),
            Writer::Thread(thread) => thread.failed.take(),
        }
    }

    /// See [`crate::Storage::written`].
    pub(crate) fn written(&mut self, wait: Wait) -> Option<io::Result<Buffer>> {
        match self {
            Writer::Uring(uring) => uring.written(wait),
            Writer::Thread(thread) => thread.written(wait),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs::OpenOptions;
    use std::os::unix::fs::OpenOptionsExt;
    use std::path::Path;

    use super::*;
    use crate::field::BLOCK_BYTES;

    const SYNCS: [Sync; 3] = [Sync::Direct, Sync::DirectThenFlush, Sync::Buffered];

    fn zeros(path: &Path, blocks: usize) {
        std::fs::write(path, vec![0; blocks * BLOCK_BYTES]).unwrap();
    }

    fn open(path: &Path, sync: Sync, writable: bool) -> Arc<File> {
        Arc::new(OpenOptions::new().read(true).write(writable).custom_flags(sync.open_flags()).open(path).unwrap())
    }

    fn write(writer: &mut Writer, file: Arc<File>, fill: u8) -> io::Result<Buffer> {
        let mut buffer = Buffer::new(0, 3 * BLOCK_BYTES)?;
        buffer.fill(fill);
        let range = BLOCK_BYTES..3 * BLOCK_BYTES;
        writer.write(file, SegmentWrite { segment: u64::from(fill), offset: BLOCK_BYTES as u64, buffer, range });
        writer.written(Wait::Yes).expect("a write that was started")
    }

    /// The writers that this machine allows, with the default writer last. Containers usually deny io_uring.
    fn all_writers(sync: Sync) -> Vec<Writer> {
        let mut writers = vec![Writer::thread(sync, Wake::new().unwrap()).unwrap()];
        if let Ok(mut bare) = Uring::new(sync, &[], Wake::new().unwrap()) {
            // Simulates a kernel that registers neither buffers nor files.
            bare.disable_file_slots();
            writers.push(Writer::Uring(Box::new(bare)));
            writers.push(Writer::uring(sync, &[], Wake::new().unwrap()).unwrap());
        }
        writers
    }

    #[test]
    fn every_writer_writes_its_range_and_returns_the_buffer() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        for sync in SYNCS {
            for (number, mut writer) in all_writers(sync).into_iter().enumerate() {
                zeros(&path, 4);
                assert!(writer.written(Wait::Yes).is_none());
                // More segments than registered-file slots.
                for fill in 1..10 {
                    let buffer = write(&mut writer, open(&path, sync, true), fill).unwrap();
                    assert!(buffer.iter().all(|byte| *byte == fill), "{sync:?} {number}");
                    let content = std::fs::read(&path).unwrap();
                    let expected = |at: usize| if (1..3).contains(&(at / BLOCK_BYTES)) { fill } else { 0 };
                    assert!((0..content.len()).all(|at| content[at] == expected(at)), "{sync:?} {number}");
                    assert!(writer.written(Wait::Yes).is_none());
                }
            }
        }
    }

    #[test]
    fn write_outlives_the_thread_that_started_it() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        zeros(&path, 1);
        for sync in SYNCS {
            let mut writer = std::thread::spawn(move || all_writers(sync).pop()).join().unwrap().unwrap();
            for fill in 1..=20 {
                let (file, mut buffer) = (open(&path, sync, true), Buffer::new(0, BLOCK_BYTES).unwrap());
                buffer.fill(fill);
                let write = SegmentWrite { segment: 1, offset: 0, buffer, range: 0..BLOCK_BYTES };
                std::thread::scope(|scope| scope.spawn(|| writer.write(file, write)).join().unwrap());
                assert_eq!(writer.written(Wait::Yes).unwrap().map(drop).map_err(|error| error.to_string()), Ok(()));
                assert!(std::fs::read(&path).unwrap() == [fill; BLOCK_BYTES], "{sync:?}");
            }
        }
    }

    #[test]
    fn every_writer_reports_a_failed_write() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        zeros(&path, 4);
        for sync in SYNCS {
            for (number, mut writer) in all_writers(sync).into_iter().enumerate() {
                let error = write(&mut writer, open(&path, sync, false), 1).unwrap_err();
                assert_eq!(error.raw_os_error(), Some(libc::EBADF), "{sync:?} {number}");
            }
        }
        assert!(std::fs::read(&path).unwrap().iter().all(|byte| *byte == 0));
    }
}
