//! Fault injection: a storage that hangs on demand. For tests, the simulation and `seriatim check`.

use std::collections::VecDeque;
use std::io;
use std::os::fd::BorrowedFd;
use std::sync::Arc;

use crate::file_name::FileName;
use crate::history::{DiskSpace, HistoryFiles};
use crate::storage::{Buffer, FileBytes, Files, Finished, Job, Listing, LockError, Pace, SegmentWrite, Storage, Wait};

/// The part of a storage that hangs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Stall {
    /// Writes of groups. A write that hangs has not reached the medium.
    Writes,
    /// Background jobs, such as preparing the next segment.
    Jobs,
}

type Written = Option<io::Result<Buffer>>;
type OnPoll = Box<dyn FnMut(&mut dyn FnMut() -> Written) -> Written + Send>;

/// Wraps a storage. The end of a hang does not signal [`Storage::wake_fd`]: the next poll notices it.
pub struct Stallable<S> {
    inner: S,
    hangs: Box<dyn FnMut(Stall, Wait) -> bool + Send>,
    on_poll: OnPoll,
    /// The writes that hang, in order, and the number of earlier writes that are in flight in the inner storage.
    held: VecDeque<SegmentWrite>,
    passed: usize,
    is_blocking: bool,
}

impl<S> Stallable<S> {
    /// `hangs` returns whether a part hangs now. For a blocking call ([`Wait::Yes`]) it is called until it returns false,
    /// so it should pause before it returns true.
    pub fn new(inner: S, hangs: impl FnMut(Stall, Wait) -> bool + Send + 'static) -> Stallable<S> {
        Stallable {
            inner,
            hangs: Box::new(hangs),
            on_poll: Box::new(|poll| poll()),
            held: VecDeque::new(),
            passed: 0,
            is_blocking: false,
        }
    }

    /// If true, the first poll of a write that does not hang waits for it. The caller sees what a process sees that is
    /// preempted right after each submission.
    pub fn blocking(self, is_blocking: bool) -> Stallable<S> {
        Stallable { is_blocking, ..self }
    }

    /// `on_poll` answers each poll of a write. It may skip the inner storage's poll, its argument, or replace the result.
    pub fn on_poll(self, on_poll: impl FnMut(&mut dyn FnMut() -> Written) -> Written + Send + 'static) -> Stallable<S> {
        Stallable { on_poll: Box::new(on_poll), ..self }
    }

    fn passes(&mut self, part: Stall, wait: Wait) -> bool {
        while (self.hangs)(part, wait) {
            if wait == Wait::No {
                return false;
            }
        }
        true
    }
}

impl<S: Storage> Stallable<S> {
    /// Passes the held writes on, unless writes hang.
    fn pass_writes(&mut self, wait: Wait) {
        if self.passes(Stall::Writes, wait) {
            self.passed += self.held.len();
            self.held.drain(..).for_each(|write| self.inner.write(write));
        }
    }
}

// A method with a default has to be forwarded too.
#[warn(clippy::missing_trait_methods)]
impl<S: Files> Files for Stallable<S> {
    fn display(&self, file: FileName) -> String {
        self.inner.display(file)
    }

    fn directory(&self) -> String {
        self.inner.directory()
    }

    fn list(&mut self) -> io::Result<Listing> {
        self.inner.list()
    }

    fn load(&mut self, file: FileName, bytes_max: u64) -> io::Result<FileBytes> {
        self.inner.load(file, bytes_max)
    }

    fn load_lazily(&mut self, file: FileName, bytes_max: u64) -> io::Result<FileBytes> {
        self.inner.load_lazily(file, bytes_max)
    }

    fn read_ahead(&mut self, fronts: Vec<(FileName, u64)>) -> Option<Box<dyn Send>> {
        self.inner.read_ahead(fronts)
    }

    fn head(&mut self, file: FileName, bytes: usize) -> io::Result<Vec<u8>> {
        self.inner.head(file, bytes)
    }

    fn sync(&mut self, file: FileName) -> io::Result<()> {
        self.inner.sync(file)
    }
}

#[warn(clippy::missing_trait_methods)]
impl<S: Storage> Storage for Stallable<S> {
    fn lock(&mut self) -> Result<(), LockError> {
        self.inner.lock()
    }

    fn create(&mut self, file: FileName, content: &[u8]) -> io::Result<()> {
        self.inner.create(file, content)
    }

    fn random(&mut self) -> u64 {
        self.inner.random()
    }

    fn open_writer(&mut self, count: usize, bytes: usize) -> io::Result<Vec<Buffer>> {
        self.inner.open_writer(count, bytes)
    }

    fn is_durable(&self) -> bool {
        self.inner.is_durable()
    }

    fn has_page_cache(&self) -> bool {
        self.inner.has_page_cache()
    }

    fn history(&self) -> Option<Arc<dyn HistoryFiles>> {
        self.inner.history()
    }

    fn retry_write(&mut self) -> bool {
        self.inner.retry_write()
    }

    fn is_copy(&self) -> io::Result<bool> {
        self.inner.is_copy()
    }

    fn mark_as_original(&self) -> io::Result<()> {
        self.inner.mark_as_original()
    }

    fn note_reached(&mut self, segment: u64) {
        self.inner.note_reached(segment);
    }

    fn set_incomplete(&self, is_incomplete: bool) -> io::Result<()> {
        self.inner.set_incomplete(is_incomplete)
    }

    fn lacks_reserve(&self) -> bool {
        self.inner.lacks_reserve()
    }

    fn initial_segment_bytes(&self) -> Option<u64> {
        self.inner.initial_segment_bytes()
    }

    fn volume_space(&self) -> Option<DiskSpace> {
        self.inner.volume_space()
    }

    fn write_path(&self) -> String {
        self.inner.write_path()
    }

    fn pace(&self) -> Pace {
        self.inner.pace()
    }

    fn set_watched(&mut self, is_watched: bool) {
        self.inner.set_watched(is_watched);
    }

    fn write(&mut self, write: SegmentWrite) {
        self.held.push_back(write);
        self.pass_writes(Wait::No);
    }

    fn written(&mut self, wait: Wait) -> Option<io::Result<Buffer>> {
        if !self.held.is_empty() {
            self.pass_writes(if self.passed == 0 { wait } else { Wait::No });
            if self.passed == 0 {
                return None;
            }
        }
        let written = (self.on_poll)(&mut || self.inner.written(if self.is_blocking { Wait::Yes } else { wait }))?;
        // A failed write stays in flight if it is tried again.
        self.passed = self.passed.saturating_sub(usize::from(written.is_ok()));
        Some(written)
    }

    fn start(&mut self, job: Job) {
        self.inner.start(job);
    }

    fn finished(&mut self, wait: Wait) -> Option<Finished> {
        if self.passes(Stall::Jobs, wait) { self.inner.finished(wait) } else { None }
    }

    fn wake_fd(&self) -> Option<BorrowedFd<'_>> {
        self.inner.wake_fd()
    }

    fn clear_wake(&mut self) {
        self.inner.clear_wake();
    }
}
