//! The on-disk storage: selects the I/O engine and sync method, and owns the writer and background threads.

use std::collections::{HashMap, VecDeque};
use std::fs::File;
use std::io;
use std::os::fd::BorrowedFd;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use rustix::fs::{OFlags, fcntl_setfl};

use crate::file_name::FileName;
use crate::history::{DiskSpace, HistoryDirectory, HistoryFiles};
use crate::storage::background::{BackgroundThread, Done, RETRY};
use crate::storage::chooser::Chooser;
use crate::storage::directory::Directory;
use crate::storage::file_lock::FileLock;
use crate::storage::file_system::FileSystem;
use crate::storage::log_thread::LogThread;
use crate::storage::overlap::Overlap;
use crate::storage::probe::{DeferredProbe, OpenWriter, Probed, faster_sync};
use crate::storage::read_ahead::ReadAhead;
use crate::storage::reserve::Reserve;
use crate::storage::sync::Sync;
use crate::storage::wake::Wake;
use crate::storage::writer::Writer;
use crate::storage::{Buffer, FileBytes, Files, Finished, Job, Listing, LockError, Pace, SegmentWrite, Storage, Wait};

/// See [`DiskStorage::growing`].
const INITIAL_SEGMENT_BYTES: u64 = 256 << 10;

/// The reserve of a growing log, as a multiple of its longest segment: two groups, and the file system's metadata.
const RESERVE_SEGMENTS: u64 = 8;

/// The I/O engine that writes groups.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Engine {
    /// io_uring, or a thread where it is denied.
    #[default]
    Auto,
    /// io_uring on the caller's thread; opening fails where it is denied, as it often is in containers.
    Uring,
    /// A dedicated thread. Handing a group over to it adds about 30 µs.
    Thread,
}

/// How a group is made durable.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum SyncMode {
    /// The faster method, measured for a few milliseconds at each opening, and then on the log's own writes; see also
    /// [`DiskStorage::growing`].
    #[default]
    Probe,
    /// `O_DIRECT` with `RWF_DSYNC`; fails if the file system does not support direct I/O.
    Direct,
    /// Into the page cache, then `fdatasync`.
    Buffered,
}

/// Settings of a [`DiskStorage`].
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct DiskOptions {
    /// Default [`Engine::Auto`].
    pub engine: Engine,
    /// Default [`SyncMode::Probe`].
    pub sync: SyncMode,
}

/// A directory on disk. A completed write survives a power cut, provided that the device honours syncs.
pub struct DiskStorage {
    // Drop order matters: first the writes in flight, then the threads, and the directory lock last.
    writer: Option<Writer>,
    /// Takes the place of `writer` while a write is tried again.
    retrying: Option<Writer>,
    probe: Option<DeferredProbe>,
    /// With the time of its start. `None` unless a probe has found that several methods work.
    chooser: Option<(Chooser, Instant)>,
    overlap: Overlap,
    created: Instant,
    /// The start of each write in flight, and whether another write was in flight then.
    writes: VecDeque<(Instant, bool)>,
    reserve: Option<Reserve>,
    reserve_bytes_max: u64,
    background: Option<BackgroundThread>,
    /// Segments that are ready or being written.
    open: HashMap<u64, Arc<File>>,
    wake: Option<Wake>,
    kind: Kind,
    is_growing: bool,
    /// See [`Storage::set_watched`].
    is_watched: bool,
    /// The method of the next write.
    sync: Sync,
    /// A segment has refused to change between direct and buffered writes.
    has_wrong_flags: bool,
    /// The engine, and how `sync` was chosen, as text for the operator.
    engine_name: String,
    sync_reason: String,
    directory: Directory,
    /// See [`FileSystem::admit`].
    network_lock: Option<FileLock>,
}

enum Kind {
    Lasting(DiskOptions),
    Lossy(Duration),
}

impl DiskStorage {
    /// Storage in a directory, which is created at opening if needed. All segments have the full length.
    pub fn new(directory: impl AsRef<Path>, options: DiskOptions) -> DiskStorage {
        DiskStorage::of_kind(directory.as_ref(), Kind::Lasting(options))
    }

    /// Like [`DiskStorage::new`] and equally durable, but quick to open and small at first: for embedded use.
    ///
    /// Segments start at 256 KiB and grow with the bytes written. With [`SyncMode::Probe`], writes are buffered and
    /// synced until a background probe, started by the 32nd write, has a result.
    ///
    /// Less disk space is allocated ahead. A group that is larger than the next segment waits until a longer one is
    /// prepared, which on a full disk means until space is freed.
    pub fn growing(directory: impl AsRef<Path>, options: DiskOptions) -> DiskStorage {
        DiskStorage { is_growing: true, ..DiskStorage::new(directory, options) }
    }

    /// Storage for crash tests. A write stays in the process for `sync_delay` (2 ms resembles a disk) before it reaches
    /// the file. Killing the process or dropping the storage therefore loses as much as a power cut, which exposes
    /// replies sent before their sync. It does not survive a real power cut.
    pub fn lossy(directory: impl AsRef<Path>, sync_delay: Duration) -> DiskStorage {
        DiskStorage::of_kind(directory.as_ref(), Kind::Lossy(sync_delay))
    }

    fn of_kind(directory: &Path, kind: Kind) -> DiskStorage {
        DiskStorage {
            writer: None,
            retrying: None,
            probe: None,
            chooser: None,
            overlap: Overlap::default(),
            created: Instant::now(),
            writes: VecDeque::new(),
            reserve: None,
            reserve_bytes_max: 0,
            background: None,
            open: HashMap::new(),
            wake: None,
            kind,
            is_growing: false,
            is_watched: false,
            has_wrong_flags: false,
            sync: Sync::Buffered,
            engine_name: String::new(),
            sync_reason: String::new(),
            directory: Directory::new(directory),
            network_lock: None,
        }
    }

    fn start_threads(&mut self) -> io::Result<()> {
        let wake = Wake::new()?;
        self.background = Some(BackgroundThread::new(self.directory.path(), wake.clone())?);
        self.wake = Some(wake);
        Ok(())
    }

    fn choose_writer(&mut self, buffers: &[Buffer], wake: Wake) -> io::Result<Writer> {
        let options = match self.kind {
            Kind::Lasting(options) => options,
            Kind::Lossy(delay) => return LogThread::lossy(delay, wake).map(Writer::Thread),
        };
        let denied = match options.engine {
            Engine::Thread => Some(String::new()),
            Engine::Uring => None,
            Engine::Auto => {
                let tried = Writer::uring(Sync::Direct, &[], Wake::new()?);
                tried.err().map(|error| format!(", since io_uring is denied ({error})"))
            }
        };
        let (name, open): (_, OpenWriter) = match &denied {
            None => ("io_uring".to_string(), Writer::uring),
            Some(why) => (format!("a log thread{why}"), |sync, _, wake| Writer::thread(sync, wake)),
        };
        self.engine_name = name;
        let probed = match options.sync {
            SyncMode::Probe if self.is_growing => {
                self.probe = Some(DeferredProbe::new(open));
                Probed::only(Sync::Buffered, "not probed yet")
            }
            SyncMode::Probe => faster_sync(self.directory.path(), open)?,
            SyncMode::Direct => Probed::only(Sync::Direct, "as configured"),
            SyncMode::Buffered => Probed::only(Sync::Buffered, "as configured"),
        };
        let writer = open(probed.sync, buffers, wake)?;
        self.sync = probed.sync;
        self.keep(probed, matches!(writer, Writer::Uring(_)));
        Ok(writer)
    }

    fn keep(&mut self, probed: Probed, has_uring: bool) {
        // A thread does its own syncs, and gains nothing from separating them.
        let methods: &[_] = match has_uring {
            true => &[Sync::Direct, Sync::DirectThenFlush, Sync::Buffered],
            false => &[Sync::Direct, Sync::Buffered],
        };
        self.chooser = probed.both_work.then(|| (Chooser::new(probed.sync, methods), Instant::now()));
        self.sync_reason = probed.reason;
    }

    /// Switches to the sync method that a deferred probe has found. If anything fails, the log keeps its method.
    fn advance_probe(&mut self) {
        let Some(probed) = self.probe.as_mut().and_then(|probe| probe.on_write(self.directory.path(), Instant::now()))
        else {
            return;
        };
        self.probe = None;
        match probed.and_then(|probed| self.switch_to(probed.sync).map(|()| probed)) {
            Ok(probed) => self.keep(probed, matches!(self.writer, Some(Writer::Uring(_)))),
            Err(error) => self.sync_reason = format!("not probed: {error}"),
        }
    }

    /// Whether the engine can have several writes in flight.
    fn has_queue(&self) -> bool {
        matches!(self.writer, Some(Writer::Uring(_)))
    }

    /// Learns from the time of a write that has succeeded at its first attempt.
    fn time_write(&mut self, started: Instant, was_overlapping: bool) {
        let now = Instant::now();
        if was_overlapping {
            return self.overlap.note_overlapping(now - started, now - self.created);
        }
        self.overlap.note_lone(now - started, now - self.created);
        if self.writes.is_empty() {
            self.advance_chooser(now - started, now);
        }
    }

    /// Passes a write's time to the chooser, and switches to the method for the next one. No write may be in flight.
    fn advance_chooser(&mut self, took: Duration, now: Instant) {
        let cost = self.sync.cost(took, self.has_queue());
        let Some((chooser, started)) = &mut self.chooser else { return };
        let next = chooser.on_write(cost, now - *started);
        if let Some((loser, median)) = chooser.replaced.take() {
            self.sync_reason = format!("chosen in use, when {} took {median:.0?}", loser.name());
        }
        if let Err(error) = self.switch_to(next) {
            (self.chooser, self.sync_reason) = (None, format!("cannot change the method: {error}"));
        }
    }

    /// Called between two writes: all earlier ones are synced, so a direct write never meets a dirty page.
    fn switch_to(&mut self, sync: Sync) -> io::Result<()> {
        if sync != self.sync {
            self.writer.as_mut().expect(TOO_EARLY).set_sync(sync, self.wake.clone().expect(TOO_EARLY))?;
            self.sync = sync;
            self.has_wrong_flags |= self.open.values().filter(|file| !self.apply_sync(file)).count() > 0;
        }
        Ok(())
    }

    /// Sets or clears `O_DIRECT` on an open segment, and returns whether that has worked. Every method makes a lone write durable
    /// with or without that flag.
    fn apply_sync(&self, segment: &File) -> bool {
        fcntl_setfl(segment, if self.sync.is_direct() { OFlags::DIRECT } else { OFlags::empty() }).is_ok()
    }

    fn reserve_bytes(&self, segment_bytes: u64) -> u64 {
        if self.is_growing {
            self.reserve_bytes_max.min(RESERVE_SEGMENTS * segment_bytes)
        } else {
            self.reserve_bytes_max
        }
    }
}

/// Panic message for a call before `lock` or `open_writer`.
const TOO_EARLY: &str = "`lock` and `open_writer` were called";

impl Files for DiskStorage {
    fn display(&self, file: FileName) -> String {
        self.directory.file_path(file).display().to_string()
    }

    fn directory(&self) -> String {
        self.directory.path().display().to_string()
    }

    fn list(&mut self) -> io::Result<Listing> {
        self.directory.list()
    }

    fn load(&mut self, file: FileName, bytes_max: u64) -> io::Result<FileBytes> {
        self.directory.load(file, bytes_max)
    }

    fn load_lazily(&mut self, file: FileName, bytes_max: u64) -> io::Result<FileBytes> {
        self.directory.load_lazily(file, bytes_max)
    }

    fn read_ahead(&mut self, fronts: Vec<(FileName, u64)>) -> Option<Box<dyn Send>> {
        Some(Box::new(ReadAhead::start(self.directory.path(), fronts)?))
    }

    fn head(&mut self, file: FileName, bytes: usize) -> io::Result<Vec<u8>> {
        self.directory.head(file, bytes)
    }

    fn sync(&mut self, file: FileName) -> io::Result<()> {
        self.directory.sync(file)
    }
}

impl Storage for DiskStorage {
    fn lock(&mut self) -> Result<(), LockError> {
        self.network_lock = FileSystem::of(self.directory.path()).admit(self.directory.path())?.map(FileLock::new);
        self.directory.lock()?;
        self.start_threads().map_err(|source| LockError::Io {
            action: "start the background thread for",
            path: self.directory(),
            source,
        })
    }

    fn create(&mut self, file: FileName, content: &[u8]) -> io::Result<()> {
        self.directory.create(file, content)
    }

    fn history(&self) -> Option<Arc<dyn HistoryFiles>> {
        Some(Arc::new(HistoryDirectory::of(self.directory.path())))
    }

    fn random(&mut self) -> u64 {
        let mut bytes = [0; 8];
        // Blocks only before the machine has gathered any randomness, and is not interrupted for eight bytes.
        rustix::rand::getrandom(&mut bytes, rustix::rand::GetRandomFlags::empty()).expect("random bytes of the system");
        u64::from_ne_bytes(bytes)
    }

    fn open_writer(&mut self, count: usize, bytes: usize) -> io::Result<Vec<Buffer>> {
        let buffers = (0..count).map(|index| Buffer::new(index, bytes)).collect::<io::Result<Vec<_>>>()?;
        let wake = self.wake.clone().expect(TOO_EARLY);
        let writer = self.choose_writer(&buffers, wake.clone())?;
        if FileSystem::of(self.directory.path()) == FileSystem::MayCopyOnWrite {
            // Enough for the group in flight and the open one.
            self.reserve_bytes_max = (count * bytes) as u64;
            self.reserve = Reserve::new(self.directory.path(), self.reserve_bytes(INITIAL_SEGMENT_BYTES), wake)?;
        }
        self.writer = Some(writer);
        Ok(buffers)
    }

    fn is_durable(&self) -> bool {
        matches!(self.kind, Kind::Lasting(_))
    }

    fn is_copy(&self) -> io::Result<bool> {
        super::origin::is_copy(self.directory.path())
    }

    fn mark_as_original(&self) -> io::Result<()> {
        super::origin::mark_as_original(self.directory.path())
    }

    fn note_reached(&mut self, segment: u64) {
        self.background.as_mut().expect(TOO_EARLY).note_reached(segment);
    }

    fn set_incomplete(&self, is_incomplete: bool) -> io::Result<()> {
        super::notes::set_incomplete(self.directory.path(), is_incomplete)
    }

    fn initial_segment_bytes(&self) -> Option<u64> {
        self.is_growing.then_some(INITIAL_SEGMENT_BYTES)
    }

    fn volume_space(&self) -> Option<DiskSpace> {
        crate::volume::disk_space(self.directory.path())
    }

    fn write_path(&self) -> String {
        match self.kind {
            _ if self.writer.is_none() => String::new(),
            Kind::Lasting(_) => {
                let sync = self.chooser.as_ref().map_or(self.sync, |(chooser, _)| chooser.chosen());
                format!("{}, {} ({})", self.engine_name, sync.name(), self.sync_reason)
            }
            Kind::Lossy(delay) => format!("lossy, reaches the file after {delay:?}"),
        }
    }

    fn pace(&self) -> Pace {
        // The kernel reports a failed write from the page cache to one sync only, which may be that of another group.
        let is_on_trial = self.chooser.as_ref().is_some_and(|(chooser, _)| chooser.is_on_trial());
        self.overlap.pace(self.has_queue() && self.sync.is_direct() && !self.has_wrong_flags && !is_on_trial)
    }

    fn set_watched(&mut self, is_watched: bool) {
        self.is_watched = is_watched;
    }

    fn write(&mut self, write: SegmentWrite) {
        self.advance_probe();
        self.writes.push_back((Instant::now(), !self.writes.is_empty()));
        let file = self.open.get(&write.segment).expect("a segment that was made ready");
        self.writer.as_mut().expect(TOO_EARLY).write(Arc::clone(file), write);
    }

    fn written(&mut self, wait: Wait) -> Option<io::Result<Buffer>> {
        let written = self.retrying.as_mut().or(self.writer.as_mut()).expect(TOO_EARLY).written(wait)?;
        // Otherwise an embedded log, which is the kind that grows, looks for results only now and then.
        let is_prompt = wait == Wait::Yes || self.is_watched || !self.is_growing;
        if written.is_ok() {
            let (started, was_overlapping) = self.writes.pop_front().expect("a write was in flight");
            if self.retrying.take().is_none() && is_prompt {
                self.time_write(started, was_overlapping);
            }
        }
        Some(written)
    }

    fn retry_write(&mut self) -> bool {
        let Some(write) = self.retrying.as_mut().or(self.writer.as_mut()).and_then(Writer::take_failed) else {
            return false;
        };
        self.reserve.iter().for_each(Reserve::release);
        if self.retrying.is_none() {
            self.retrying =
                LogThread::pausing(RETRY, self.sync, self.wake.clone().expect(TOO_EARLY)).ok().map(Writer::Thread);
        }
        let Some(retrying) = &mut self.retrying else { return false };
        retrying.write(Arc::clone(&self.open[&write.segment]), write);
        true
    }

    fn lacks_reserve(&self) -> bool {
        self.reserve.as_ref().is_some_and(Reserve::is_missing)
    }

    fn start(&mut self, job: Job) {
        if let (Job::Prepare { bytes, again: false, .. }, Some(reserve)) = (&job, &self.reserve) {
            reserve.grow(self.reserve_bytes(*bytes));
        }
        if let Job::Seal { segment, .. } = job {
            self.open.remove(&segment);
        }
        self.background.as_mut().expect(TOO_EARLY).start(job, self.sync.open_flags());
    }

    fn finished(&mut self, wait: Wait) -> Option<Finished> {
        match self.background.as_mut().expect(TOO_EARLY).finished(wait)? {
            Done::Other(finished) => Some(finished),
            Done::Prepared(segment, result) => {
                let result = result.map(|file| {
                    // The job may have started before the method changed.
                    self.has_wrong_flags |= !self.apply_sync(&file);
                    self.open.insert(segment, Arc::new(file));
                });
                Some(Finished::Prepared { segment, result })
            }
        }
    }

    fn wake_fd(&self) -> Option<BorrowedFd<'_>> {
        self.wake.as_ref().map(Wake::as_fd)
    }

    fn clear_wake(&mut self) {
        self.wake.as_ref().expect(TOO_EARLY).clear();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::{Source, is_out_of_space};

    #[test]
    fn pages_that_recovery_read_are_evicted_before_writing() {
        let directory = tempfile::tempdir().unwrap();
        let (name, bytes) = (FileName::Segment(1), 4 << 20);
        let mut storage = DiskStorage::new(directory.path(), DiskOptions::default());
        storage.lock().unwrap();
        let bytes_from_disk = || {
            let counters = std::fs::read_to_string("/proc/thread-self/io").unwrap_or_default();
            counters.lines().find_map(|line| line.strip_prefix("read_bytes: ")?.parse().ok()).unwrap_or(0u64)
        };
        let was_cold = [Source::New, Source::Existing].map(|source| {
            storage.start(Job::Prepare { segment: 1, bytes, source, is_urgent: true, again: false });
            storage.finished(Wait::Yes).unwrap();
            let before = bytes_from_disk();
            storage.load_lazily(name, bytes).unwrap().fetch(0..usize::MAX).unwrap();
            bytes_from_disk() - before > bytes / 2
        });
        // A file system in memory never reads a disk.
        assert_eq!(was_cold[1], was_cold[0]);
    }

    /// A storage with buffered writes whose segment 1 is ready, and its buffer of one block.
    fn prepared(directory: &Path, engine: Engine) -> (DiskStorage, Buffer) {
        prepare(DiskStorage::new(directory, DiskOptions { engine, sync: SyncMode::Buffered }))
    }

    fn prepare(mut storage: DiskStorage) -> (DiskStorage, Buffer) {
        storage.lock().unwrap();
        let buffer = storage.open_writer(1, 4096).unwrap().remove(0);
        storage.start(Job::Prepare { segment: 1, bytes: 1 << 16, source: Source::New, is_urgent: true, again: false });
        storage.finished(Wait::Yes).unwrap();
        (storage, buffer)
    }

    #[test]
    fn methods_alternate_in_one_segment_and_lose_no_block() {
        use super::Sync::{Buffered, Direct, DirectThenFlush};
        const ORDER: [Sync; 7] = [Direct, Buffered, DirectThenFlush, Direct, DirectThenFlush, Buffered, Direct];
        for engine in [Engine::Auto, Engine::Thread] {
            let directory = tempfile::tempdir().unwrap();
            let (mut storage, mut buffer) = prepared(directory.path(), engine);
            let mut expected = Vec::new();
            for (block, sync) in (1..).zip(ORDER) {
                storage.switch_to(sync).unwrap();
                let flags = rustix::fs::fcntl_getfl(&storage.open[&1]).unwrap();
                assert_eq!(flags.contains(OFlags::DIRECT), sync.is_direct());
                buffer.fill(block);
                storage.write(SegmentWrite { segment: 1, offset: expected.len() as u64, buffer, range: 0..4096 });
                buffer = storage.written(Wait::Yes).unwrap().unwrap();
                expected.extend([block; 4096]);
                assert!(storage.head(FileName::Segment(1), expected.len()).unwrap() == expected, "{engine:?} {block}");
            }
        }
    }

    #[test]
    fn embedded_log_times_a_polled_write_only_while_watched() {
        let directory = tempfile::tempdir().unwrap();
        let slow = DiskStorage::lossy(directory.path(), Duration::from_millis(2));
        let (mut storage, mut buffer) = prepare(DiskStorage { is_growing: true, ..slow });
        for is_watched in [false, true] {
            storage.set_watched(is_watched);
            for _ in 0..16 {
                storage.write(SegmentWrite { segment: 1, offset: 0, buffer, range: 0..4096 });
                let mut polls = std::iter::repeat_with(|| storage.written(Wait::No));
                buffer = polls.find_map(|written| written).unwrap().unwrap();
            }
            assert_eq!(storage.pace().slow_write.is_some(), is_watched);
        }
    }

    #[test]
    fn writes_do_not_overlap_once_a_segment_has_refused_direct_io() {
        let directory = tempfile::tempdir().unwrap();
        let (mut storage, _) = prepared(directory.path(), Engine::Auto);
        (0..16).for_each(|_| storage.overlap.note_lone(Duration::from_millis(2), Duration::ZERO));
        storage.switch_to(Sync::Direct).unwrap();
        assert_eq!(storage.pace().writes_max > 1, storage.has_queue());
        storage.switch_to(Sync::Buffered).unwrap();
        // This device takes no `O_DIRECT`.
        storage.open.insert(2, Arc::new(File::open("/dev/full").unwrap()));
        storage.switch_to(Sync::Direct).unwrap();
        assert_eq!(storage.pace().writes_max, 1);
    }

    #[test]
    fn write_refused_for_space_is_retried_by_every_engine() {
        for engine in [Engine::Auto, Engine::Thread] {
            let directory = tempfile::tempdir().unwrap();
            let (mut storage, mut buffer) = prepared(directory.path(), engine);
            buffer.fill(7);
            let full = File::options().write(true).open("/dev/full").unwrap();
            let segment = storage.open.insert(1, Arc::new(full)).unwrap();
            storage.write(SegmentWrite { segment: 1, offset: 0, buffer, range: 0..4096 });
            assert!(is_out_of_space(&storage.written(Wait::Yes).unwrap().unwrap_err()));
            assert!(storage.retry_write());
            assert!(is_out_of_space(&storage.written(Wait::Yes).unwrap().unwrap_err()));
            storage.open.insert(1, segment);
            assert!(storage.retry_write());
            storage.written(Wait::Yes).unwrap().unwrap();
            assert_eq!(storage.head(FileName::Segment(1), 4096).unwrap(), [7; 4096]);
            assert!(!storage.retry_write() && storage.retrying.is_none());
        }
    }
}
