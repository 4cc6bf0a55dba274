//! The background thread. It keeps slow file operations off the request path: preparing segments, saving images, and
//! cleanup.

use std::collections::VecDeque;
use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, TryRecvError, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

use crate::field::BLOCK_BYTES;
use crate::file_name::FileName;
use crate::storage::directory::{await_direct_writes, make_file, sync_directory};
use crate::storage::file_system::disable_copy_on_write;
use crate::storage::reading::evict;
use crate::storage::wake::Wake;
use crate::storage::zeros::Zeros;
use crate::storage::{Content, Finished, Job, Source, Wait, notes};

/// Bytes per write and sync. Short syncs let the log's own writes interleave. The thread checks its queue between
/// chunks.
const CHUNK_BYTES: usize = 256 << 10;

/// Bytes per sync for a segment that the log needs urgently.
const URGENT_BYTES: usize = 8 << 20;

/// Pause before a retry on a full disk.
pub(crate) const RETRY: Duration = Duration::from_millis(100);

/// A handle to the background thread.
pub(crate) struct BackgroundThread {
    /// Set to `None` to stop the thread.
    jobs: Option<Sender<Task>>,
    results: Receiver<Done>,
    /// Number of pending jobs that always report a result.
    due: usize,
    thread: Option<JoinHandle<()>>,
}

enum Task {
    Job {
        job: Job,
        /// Additional `open` flags for a prepared segment.
        open_flags: i32,
    },
    NoteReached(u64),
}

/// The result of a job.
pub(crate) enum Done {
    /// A prepared segment and its open file.
    Prepared(u64, io::Result<File>),
    Other(Finished),
}

impl BackgroundThread {
    pub(crate) fn new(directory: &Path, wake: Wake) -> io::Result<BackgroundThread> {
        let (jobs, tasks) = channel();
        let (outcomes, results) = channel();
        let worker = Worker { directory: directory.to_path_buf(), tasks, later: VecDeque::new(), outcomes, wake };
        let thread = std::thread::Builder::new().name("seriatim-wal-bg".into()).spawn(move || worker.run())?;
        Ok(BackgroundThread { jobs: Some(jobs), results, due: 0, thread: Some(thread) })
    }

    /// Starts a job. A prepared segment is opened for reading and writing, with `open_flags` added.
    pub(crate) fn start(&mut self, job: Job, open_flags: i32) {
        if matches!(job, Job::Prepare { .. } | Job::Save { .. }) {
            self.due += 1;
        }
        self.send(Task::Job { job, open_flags });
    }

    /// See [`crate::Storage::note_reached`].
    pub(crate) fn note_reached(&mut self, segment: u64) {
        self.send(Task::NoteReached(segment));
    }

    fn send(&self, task: Task) {
        // Fails only if the thread has died. `finished` then reports nothing, and the log continues with its existing
        // segments.
        let _ = self.jobs.as_ref().expect("the thread is running").send(task);
    }

    /// See [`crate::Storage::finished`].
    pub(crate) fn finished(&mut self, wait: Wait) -> Option<Done> {
        let outcome = match wait {
            Wait::Yes if self.due > 0 => self.results.recv().ok()?,
            _ => self.results.try_recv().ok()?,
        };
        if !matches!(outcome, Done::Other(Finished::Untidy { .. })) {
            self.due -= 1;
        }
        Some(outcome)
    }
}

impl Drop for BackgroundThread {
    fn drop(&mut self) {
        self.jobs = None;
        if let Some(thread) = self.thread.take() {
            // An error means that the thread panicked. That leaves its files as a crash would.
            let _ = thread.join();
        }
    }
}

/// The thread's state. Once the handle is dropped, it abandons long jobs and finishes short ones.
struct Worker {
    directory: PathBuf,
    tasks: Receiver<Task>,
    /// Jobs received during a long job.
    later: VecDeque<Task>,
    outcomes: Sender<Done>,
    wake: Wake,
}

impl Worker {
    fn run(mut self) {
        while let Some(task) = self.later.pop_front().or_else(|| self.tasks.recv().ok()) {
            self.perform(task);
        }
    }

    fn perform(&mut self, task: Task) {
        let (job, open_flags) = match task {
            Task::Job { job, open_flags } => (job, open_flags),
            // Without the note, recovery only knows less.
            Task::NoteReached(segment) => return drop(notes::note_reached(&self.directory, segment)),
        };
        let outcome = match job {
            Job::Prepare { segment, bytes, source, is_urgent, again } => {
                let result = if again { self.pause() } else { Ok(()) };
                let result = result.and_then(|()| self.prepare(segment, bytes, source, is_urgent, open_flags));
                Done::Prepared(segment, result)
            }
            Job::Seal { bytes: None, .. } => return,
            Job::Seal { segment, bytes: Some(bytes) } => {
                let file = FileName::Segment(segment);
                let result = self.cut(file, bytes);
                let Err(error) = result else { return };
                Done::Other(Finished::Untidy { file, error: Arc::new(error) })
            }
            Job::Remove(file) => {
                let Err(error) = std::fs::remove_file(self.path(file)) else { return };
                Done::Other(Finished::Untidy { file, error: Arc::new(error) })
            }
            Job::Save { file, content } => {
                let result = self.save(file, content);
                Done::Other(Finished::Saved { file, result })
            }
        };
        // Fails only if the handle was dropped.
        let _ = self.outcomes.send(outcome);
        self.wake.notify();
    }

    fn path(&self, file: FileName) -> PathBuf {
        self.directory.join(file.to_string())
    }

    fn cut(&self, file: FileName, bytes: u64) -> io::Result<()> {
        let file = OpenOptions::new().write(true).open(self.path(file))?;
        if file.metadata()?.len() > bytes { file.set_len(bytes) } else { Ok(()) }
    }

    fn prepare(
        &mut self,
        segment: u64,
        bytes: u64,
        source: Source,
        is_urgent: bool,
        open_flags: i32,
    ) -> io::Result<File> {
        let name = FileName::Segment(segment);
        let sync_bytes = if is_urgent { URGENT_BYTES } else { CHUNK_BYTES };
        match source {
            Source::New => {
                let directory = self.directory.clone();
                drop(make_file(&directory, name, |file| {
                    disable_copy_on_write(file);
                    self.fill(file, 0, bytes, sync_bytes)
                })?);
            }
            Source::Recycle(old) => self.recycle(FileName::Segment(old), name, bytes, sync_bytes)?,
            Source::Existing => {
                self.check_unused(name)?;
                // Unused segments before this one may just have been removed. If a crash brought one back, recovery
                // would look for a torn first write in the wrong file.
                sync_directory(&self.directory)?;
            }
        }
        let file = OpenOptions::new().read(true).write(true).custom_flags(open_flags).open(self.path(name))?;
        let found = file.metadata()?.len();
        if found != bytes {
            let text = format!("the prepared segment has {found} bytes, expected {bytes}");
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        // Direct writes would have to evict cached pages one by one, and recovery may have left huge ones.
        evict(&file);
        Ok(file)
    }

    /// Checks that a segment prepared by an earlier process is still unused once that process's writes have ended.
    fn check_unused(&self, name: FileName) -> io::Result<()> {
        let file = OpenOptions::new().read(true).write(true).open(self.path(name))?;
        await_direct_writes(&file)?;
        let mut first = [0; BLOCK_BYTES];
        file.read_exact_at(&mut first, 0)?;
        if first.iter().any(|byte| *byte != 0) {
            return Err(io::Error::new(
                io::ErrorKind::InvalidData,
                "a late write of an earlier process changed the prepared segment",
            ));
        }
        Ok(())
    }

    /// Reuses a file, which saves writing all its blocks. The first block is zeroed before the rename, so the file is
    /// never mistaken for a segment in use.
    fn recycle(&mut self, old: FileName, new: FileName, bytes: u64, sync_bytes: usize) -> io::Result<()> {
        let file = OpenOptions::new().read(true).write(true).open(self.path(old))?;
        file.write_all_at(&[0; BLOCK_BYTES], 0)?;
        file.sync_data()?;
        let found = file.metadata()?.len();
        if found > bytes {
            file.set_len(bytes)?;
        } else {
            self.fill(&file, found, bytes, sync_bytes)?;
        }
        file.sync_all()?;
        std::fs::rename(self.path(old), self.path(new))?;
        sync_directory(&self.directory)
    }

    /// Allocates and zeroes `from..to`. Syncing a previously written block costs half as much as syncing one that is
    /// only allocated, because no metadata changes.
    fn fill(&mut self, file: &File, from: u64, to: u64, sync_bytes: usize) -> io::Result<()> {
        if from == to {
            return Ok(());
        }
        match fallocate(file, FallocateFlags::empty(), from, to - from) {
            // Without `fallocate`, the writes allocate the blocks.
            Ok(()) | Err(Errno::OPNOTSUPP | Errno::NOSYS) => {}
            Err(error) => return Err(error.into()),
        }
        // The log waits for a whole segment, usually at a start.
        let is_direct = from == 0 && sync_bytes == URGENT_BYTES && to >= URGENT_BYTES as u64;
        let mut zeros = if is_direct { Zeros::direct(file) } else { Zeros::buffered(file, CHUNK_BYTES) }?;
        let mut at = from;
        while at < to {
            self.check_cancelled()?;
            at = zeros.write(at, to)?;
            if (at - from).is_multiple_of(sync_bytes as u64) {
                file.sync_data()?;
            }
        }
        file.sync_all()
    }

    fn save(&mut self, name: FileName, content: Content) -> io::Result<u64> {
        let directory = self.directory.clone();
        let file = make_file(&directory, name, |file| {
            let mut out = Chunks { file, buffer: Vec::with_capacity(CHUNK_BYTES), worker: self };
            // `content` is the caller's code. Its panic must not kill this thread, or the log would run out of
            // segments.
            let panicked = |_| Err(io::Error::other("the image writer panicked"));
            catch_unwind(AssertUnwindSafe(|| content(&mut out))).unwrap_or_else(panicked)?;
            out.write_chunk()
        })?;
        let bytes = file.metadata()?.len();
        evict(&file);
        Ok(bytes)
    }

    /// Fails if the handle was dropped. Queues newly received jobs.
    fn check_cancelled(&mut self) -> io::Result<()> {
        loop {
            match self.tasks.try_recv() {
                Ok(task) => self.later.push_back(task),
                Err(TryRecvError::Empty) => return Ok(()),
                Err(TryRecvError::Disconnected) => return Err(dropped()),
            }
        }
    }

    fn pause(&mut self) -> io::Result<()> {
        match self.tasks.recv_timeout(RETRY) {
            // Another job replaces the pause: it may free disk space.
            Ok(task) => {
                self.perform(task);
                Ok(())
            }
            Err(RecvTimeoutError::Timeout) => Ok(()),
            Err(RecvTimeoutError::Disconnected) => Err(dropped()),
        }
    }

    /// Prepares requested segments between the chunks of an image, so that the log does not run out of them.
    fn prepare_between(&mut self) -> io::Result<()> {
        self.check_cancelled()?;
        while let Some(at) =
            self.later.iter().position(|task| matches!(task, Task::Job { job: Job::Prepare { again: false, .. }, .. }))
        {
            let task = self.later.remove(at).expect("a task that was found");
            self.perform(task);
        }
        Ok(())
    }
}

fn dropped() -> io::Error {
    // Not `Interrupted`, which `write_all` would retry.
    io::Error::other("the log was dropped")
}

/// A file written in chunks.
struct Chunks<'a> {
    file: &'a mut File,
    buffer: Vec<u8>,
    worker: &'a mut Worker,
}

impl Chunks<'_> {
    fn write_chunk(&mut self) -> io::Result<()> {
        self.file.write_all(&self.buffer)?;
        self.buffer.clear();
        self.file.sync_data()?;
        self.worker.prepare_between()
    }
}

impl Write for Chunks<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let take = bytes.len().min(CHUNK_BYTES - self.buffer.len());
        self.buffer.extend_from_slice(&bytes[..take]);
        if self.buffer.len() == CHUNK_BYTES {
            self.write_chunk()?;
        }
        Ok(take)
    }

    /// Does nothing: the file is published atomically at the end.
    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES: u64 = 64 << 10;

    fn prepare(background: &mut BackgroundThread, segment: u64, source: Source) -> io::Result<File> {
        background.start(Job::Prepare { segment, bytes: BYTES, source, is_urgent: true, again: false }, 0);
        match background.finished(Wait::Yes) {
            Some(Done::Prepared(prepared, result)) if prepared == segment => result,
            _ => panic!("segment {segment} was asked for"),
        }
    }

    fn content(directory: &Path, segment: u64) -> Vec<u8> {
        std::fs::read(directory.join(FileName::Segment(segment).to_string())).unwrap()
    }

    #[test]
    fn prepare_zeroes_new_file_or_first_block_of_recycled_one() {
        let directory = tempfile::tempdir().unwrap();
        let mut background = BackgroundThread::new(directory.path(), Wake::new().unwrap()).unwrap();
        let file = prepare(&mut background, 1, Source::New).unwrap();
        assert!(content(directory.path(), 1) == vec![0; BYTES as usize]);
        file.write_all_at(&[7; BYTES as usize], 0).unwrap();
        prepare(&mut background, 2, Source::Recycle(1)).unwrap();
        let recycled = content(directory.path(), 2);
        assert!(recycled[..BLOCK_BYTES] == [0; BLOCK_BYTES] && recycled[BLOCK_BYTES..].iter().all(|byte| *byte == 7));
        assert!(!directory.path().join(FileName::Segment(1).to_string()).exists());
        // A truncated file is extended again.
        file.set_len(2 * BLOCK_BYTES as u64).unwrap();
        prepare(&mut background, 3, Source::Recycle(2)).unwrap();
        assert_eq!(content(directory.path(), 3).len() as u64, BYTES);
    }

    /// A killed process's write may still land in a segment that it had prepared.
    #[test]
    fn existing_segment_with_a_late_write_is_rejected() {
        let directory = tempfile::tempdir().unwrap();
        let mut background = BackgroundThread::new(directory.path(), Wake::new().unwrap()).unwrap();
        let file = prepare(&mut background, 1, Source::New).unwrap();
        prepare(&mut background, 1, Source::Existing).unwrap();
        file.write_all_at(b"late", 100).unwrap();
        let refused = prepare(&mut background, 1, Source::Existing).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::InvalidData);
        file.write_all_at(&[0; 4], 100).unwrap();
        file.set_len(BYTES / 2).unwrap();
        let refused = prepare(&mut background, 1, Source::Existing).unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::InvalidData);
    }

    #[test]
    fn segments_are_prepared_while_an_image_is_written() {
        let directory = tempfile::tempdir().unwrap();
        let mut background = BackgroundThread::new(directory.path(), Wake::new().unwrap()).unwrap();
        let (go_on, may_go_on) = channel::<()>();
        let image = move |out: &mut dyn Write| {
            out.write_all(&vec![1; CHUNK_BYTES])?;
            may_go_on.recv().expect("a test that goes on");
            out.write_all(&vec![2; 2 * CHUNK_BYTES])
        };
        background.start(Job::Save { file: FileName::Image(1), content: Box::new(image) }, 0);
        background
            .start(Job::Prepare { segment: 1, bytes: BYTES, source: Source::New, is_urgent: true, again: false }, 0);
        go_on.send(()).unwrap();
        assert!(matches!(background.finished(Wait::Yes), Some(Done::Prepared(1, Ok(_)))));
        let saved = background.finished(Wait::Yes);
        let Some(Done::Other(Finished::Saved { file: FileName::Image(1), result: Ok(bytes) })) = saved else {
            panic!("the image was asked for")
        };
        assert_eq!(bytes, 3 * CHUNK_BYTES as u64);
        assert!(background.finished(Wait::Yes).is_none());
    }

    #[test]
    fn dropped_background_thread_leaves_no_partial_files() {
        let directory = tempfile::tempdir().unwrap();
        let mut background = BackgroundThread::new(directory.path(), Wake::new().unwrap()).unwrap();
        let (started, has_started) = channel::<()>();
        let (go_on, may_go_on) = channel::<()>();
        let image = move |out: &mut dyn Write| {
            started.send(()).expect("a test that listens");
            may_go_on.recv().expect_err("the test drops its end");
            (0..1000).try_for_each(|_| out.write_all(&[3; CHUNK_BYTES]))
        };
        background.start(Job::Save { file: FileName::Image(1), content: Box::new(image) }, 0);
        background
            .start(Job::Prepare { segment: 1, bytes: 1 << 30, source: Source::New, is_urgent: true, again: false }, 0);
        has_started.recv().unwrap();
        // Close the queue before the image continues.
        background.jobs = None;
        drop(go_on);
        drop(background);
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);
    }
}
