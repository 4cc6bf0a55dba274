//! The thread-based I/O engine: the fallback without io_uring, and the lossy writer for crash tests.

use std::fs::File;
use std::io::{self, IoSlice};
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use rustix::io::{Errno, ReadWriteFlags};

use crate::storage::sync::Sync;
use crate::storage::transfer::{Next, Transfer};
use crate::storage::wake::Wake;
use crate::storage::{Buffer, SegmentWrite, Wait};

/// A writer thread and its write in flight.
pub(crate) struct LogThread {
    /// Set to `None` to stop the thread.
    writes: Option<Sender<(Arc<File>, SegmentWrite)>>,
    results: Receiver<(io::Result<()>, SegmentWrite)>,
    /// The write that failed last.
    pub(crate) failed: Option<SegmentWrite>,
    is_busy: bool,
    thread: Option<JoinHandle<()>>,
    /// Never sent to. Dropping it is the crash that ends the delay of a lossy write.
    alive: Option<Sender<()>>,
}

impl LogThread {
    /// A thread that makes writes durable.
    pub(crate) fn new(sync: Sync, wake: Wake) -> io::Result<LogThread> {
        LogThread::pausing(Duration::ZERO, sync, wake)
    }

    /// A thread that pauses before each write, for writes that are tried again.
    pub(crate) fn pausing(pause: Duration, sync: Sync, wake: Wake) -> io::Result<LogThread> {
        LogThread::spawn(wake, None, move |file, write| {
            if !pause.is_zero() {
                std::thread::sleep(pause);
            }
            match sync {
                Sync::Direct => write_direct(file, write),
                Sync::DirectThenFlush | Sync::Buffered => repeat(write, sync.is_direct(), |transfer, bytes, offset| {
                    write_then_sync(file, transfer, bytes, offset)
                }),
            }
        })
    }

    /// A thread that holds each write in memory for `delay`. Dropping it loses that write, as killing the process
    /// would.
    pub(crate) fn lossy(delay: Duration, wake: Wake) -> io::Result<LogThread> {
        let (alive, crash) = channel();
        LogThread::spawn(wake, Some(alive), move |file, write| {
            if crash.recv_timeout(delay) == Err(RecvTimeoutError::Disconnected) {
                return Err(io::Error::other("the log was dropped before the sync"));
            }
            file.write_all_at(&write.buffer[write.range.clone()], write.offset)
        })
    }

    fn spawn(
        wake: Wake,
        alive: Option<Sender<()>>,
        mut perform: impl FnMut(&File, &SegmentWrite) -> io::Result<()> + Send + 'static,
    ) -> io::Result<LogThread> {
        let (writes, todo) = channel::<(Arc<File>, SegmentWrite)>();
        let (done, results) = channel();
        let thread = std::thread::Builder::new().name("seriatim-log".into()).spawn(move || {
            for (file, write) in todo {
                let result = perform(&file, &write);
                if done.send((result, write)).is_err() {
                    return;
                }
                wake.notify();
            }
        })?;
        Ok(LogThread { writes: Some(writes), results, failed: None, is_busy: false, thread: Some(thread), alive })
    }

    pub(crate) fn write(&mut self, file: Arc<File>, write: SegmentWrite) {
        assert!(!self.is_busy, "a second write to segment {} at {}", write.segment, write.offset);
        // Fails only if the thread is gone, which `written` reports.
        let _ = self.writes.as_ref().expect("the thread is running").send((file, write));
        self.is_busy = true;
    }

    pub(crate) fn written(&mut self, wait: Wait) -> Option<io::Result<Buffer>> {
        if !self.is_busy {
            return None;
        }
        let answer = match wait {
            Wait::Yes => self.results.recv().ok(),
            Wait::No => match self.results.try_recv() {
                Err(std::sync::mpsc::TryRecvError::Empty) => return None,
                answer => answer.ok(),
            },
        };
        self.is_busy = false;
        Some(match answer {
            Some((Ok(()), write)) => Ok(write.buffer),
            Some((Err(error), write)) => {
                self.failed = Some(write);
                Err(error)
            }
            None => Err(io::Error::other("the log thread has ended")),
        })
    }
}

impl Drop for LogThread {
    fn drop(&mut self) {
        self.alive = None;
        self.writes = None;
        if let Some(thread) = self.thread.take() {
            // An error means that the thread panicked. Its write was never reported complete.
            let _ = thread.join();
        }
    }
}

fn write_direct(file: &File, write: &SegmentWrite) -> io::Result<()> {
    let mut can_dsync = true;
    repeat(write, true, |transfer, bytes, offset| {
        if can_dsync {
            match rustix::io::pwritev2(file, &[IoSlice::new(bytes)], offset, ReadWriteFlags::DSYNC) {
                // An old kernel, or a file system that does not know it.
                Err(Errno::NOSYS | Errno::OPNOTSUPP) => can_dsync = false,
                answer => return transfer.on_write(answer.map_err(io::Error::from)),
            }
        }
        write_then_sync(file, transfer, bytes, offset)
    })
}

fn write_then_sync(file: &File, transfer: &mut Transfer, bytes: &[u8], offset: u64) -> Next {
    let written = file.write_at(bytes, offset);
    let is_whole = written.as_ref().is_ok_and(|written| *written == bytes.len());
    let synced = if is_whole { file.sync_data() } else { Err(io::Error::from_raw_os_error(libc::ECANCELED)) };
    transfer.on_write_then_sync(written, synced)
}

fn repeat(
    write: &SegmentWrite,
    direct: bool,
    mut attempt: impl FnMut(&mut Transfer, &[u8], u64) -> Next,
) -> io::Result<()> {
    let bytes = &write.buffer[write.range.clone()];
    let mut transfer = Transfer::new(bytes.len(), direct);
    loop {
        let done = transfer.done();
        match attempt(&mut transfer, &bytes[done..], write.offset + done as u64) {
            Next::Write => {}
            Next::Done => return Ok(()),
            Next::Failed(error) => return Err(error),
        }
    }
}
