//! The storage interface of the log.
//!
//! The log reaches files only through [`Storage`]; readers need only [`Files`]. Slow operations are asynchronous, so
//! the log's caller never blocks: writes to segments ([`Storage::write`], [`Storage::written`]), and
//! background jobs ([`Storage::start`], [`Storage::finished`]). Operations that run only at startup block.
//!
//! | storage | data is in | a process crash loses | use |
//! |---|---|---|---|
//! | [`crate::DiskStorage`] | synced files | unacknowledged writes | production |
//! | [`crate::MemoryStorage`] | memory, shared by clones | writes not reported complete | tests, simulation |
//! | [`crate::DiskStorage::lossy`] | files; unsynced bytes in the process | as much as a power cut | crash tests |

mod background;
pub(crate) mod buffer;
mod chooser;
pub(crate) mod directory;
pub(crate) mod disk;
mod file_lock;
pub(crate) mod file_system;
mod log_thread;
pub(crate) mod memory;
pub(crate) mod notes;
pub(crate) mod origin;
mod overlap;
mod pace;
pub(crate) mod permissions;
mod probe;
mod read_ahead;
pub(crate) mod reading;
mod reserve;
mod ring;
mod sparse;
pub(crate) mod stallable;
mod sync;
mod transfer;
mod uring;
mod wake;
mod writer;
mod zeros;

use std::fmt;
use std::io::{self, Write};
use std::ops::{Deref, Range};
use std::os::fd::BorrowedFd;
use std::sync::Arc;

pub use buffer::Buffer;
pub use pace::{OverlapBug, Pace};

use crate::file_name::FileName;
use crate::history::{DiskSpace, HistoryFiles};
use crate::lsn::Lsn;

/// Read access to a directory of segments and images.
pub trait Files {
    /// The file's name for messages.
    fn display(&self, file: FileName) -> String;

    /// The directory's name for messages.
    fn directory(&self) -> String;

    /// Lists the directory.
    ///
    /// # Errors
    /// If it cannot be read.
    fn list(&mut self) -> io::Result<Listing>;

    /// Loads at most `bytes_max` of a file, possibly as a mapping. The bytes must not change while in use: call
    /// [`Files::sync`] first if an earlier process may have a write in flight.
    ///
    /// # Errors
    /// If it is not there or cannot be read.
    fn load(&mut self, file: FileName, bytes_max: u64) -> io::Result<FileBytes>;

    /// Like [`Files::load`], but may defer reading until the log checks the bytes. Only for recovery: no process may be
    /// writing the file.
    ///
    /// # Errors
    /// If it is not there or cannot be opened.
    #[doc(hidden)]
    fn load_lazily(&mut self, file: FileName, bytes_max: u64) -> io::Result<FileBytes> {
        self.load(file, bytes_max)
    }

    /// Announces that the first bytes of these files will be loaded, in order. Reading ahead ends when the result is
    /// dropped.
    #[doc(hidden)]
    fn read_ahead(&mut self, _fronts: Vec<(FileName, u64)>) -> Option<Box<dyn Send>> {
        None
    }

    /// The first `bytes` of a file, or all of it if it is shorter.
    ///
    /// # Errors
    /// If it is not there or cannot be read.
    fn head(&mut self, file: FileName, bytes: usize) -> io::Result<Vec<u8>>;

    /// Waits for writes in flight to a file, and syncs it. Bytes whose earlier sync failed may still be missing on
    /// disk. Read-only inspection does not need this.
    ///
    /// # Errors
    /// If it cannot be made durable.
    fn sync(&mut self, file: FileName) -> io::Result<()>;
}

/// Read and write access to a directory of segments and images.
pub trait Storage: Files + Send {
    /// Locks the directory exclusively until the storage is dropped. Creates it if needed, and removes temporary files
    /// of earlier processes. Must be called first.
    ///
    /// # Errors
    /// If another process holds it, or the directory cannot be used.
    fn lock(&mut self) -> Result<(), LockError>;

    /// Creates a small file atomically. It is durable when this returns.
    ///
    /// # Errors
    /// If it cannot be written.
    fn create(&mut self, file: FileName, content: &[u8]) -> io::Result<()>;

    /// An unpredictable number that differs from those of other runs.
    fn random(&mut self) -> u64;

    /// Opens the writer and allocates its buffers: `count` of `bytes` each, aligned to 4 KiB. Called once. Only a storage
    /// whose [`Storage::pace`] allows several writes is given further buffers.
    ///
    /// # Errors
    /// If memory is short, or the requested engine or sync method is unavailable.
    fn open_writer(&mut self, count: usize, bytes: usize) -> io::Result<Vec<Buffer>>;

    /// Whether completed writes survive a process crash and a power cut.
    fn is_durable(&self) -> bool;

    /// Whether reads may return bytes that the medium lacks because their sync failed. If so, the log writes its last group again
    /// when it is opened. Default: every durable storage.
    fn has_page_cache(&self) -> bool {
        self.is_durable()
    }

    /// Whether the files are a copy of those that were last [marked](Storage::mark_as_original). The original may have gone on since.
    /// Default: false.
    ///
    /// # Errors
    /// If the mark cannot be read.
    fn is_copy(&self) -> io::Result<bool> {
        Ok(false)
    }

    /// Marks the files durably, so that [`Storage::is_copy`] is true only for copies of them. Default: nothing.
    ///
    /// # Errors
    /// If the mark cannot be written. The earlier one may then remain.
    fn mark_as_original(&self) -> io::Result<()> {
        Ok(())
    }

    /// Notes in the background that `segment` has a durable group, so that recovery misses its file. Default: nothing.
    fn note_reached(&mut self, _segment: u64) {}

    /// Notes durably that the log has lost its end, or removes that note and those of [`Storage::note_reached`]. Default: nothing.
    ///
    /// # Errors
    /// If the directory cannot be changed.
    fn set_incomplete(&self, _is_incomplete: bool) -> io::Result<()> {
        Ok(())
    }

    /// The length of a run's first segments, if segments are to grow with use up to [`crate::Options::segment_bytes`].
    /// The log may then ask [`Job::Prepare`] to replace an unused segment atomically with a longer one. Default: `None`,
    /// all segments have the full length.
    fn initial_segment_bytes(&self) -> Option<u64> {
        None
    }

    /// The space of the volume that holds the files. On a small volume the log takes shorter segments, and so does a
    /// growing log on a nearly full volume. Default: `None`, the space is unknown.
    fn volume_space(&self) -> Option<DiskSpace> {
        None
    }

    /// Describes the I/O engine and sync method in use, for the operator.
    fn write_path(&self) -> String;

    /// How the volume is best written to now. Default: one write at a time, and at once.
    fn pace(&self) -> Pace {
        Pace::default()
    }

    /// Tells the storage whether its owner now asks for the result of a write as soon as [`Storage::wake_fd`] is readable. Only
    /// then does a write that nobody blocks on show how fast the volume is.
    fn set_watched(&mut self, _is_watched: bool) {}

    /// Starts a write to a segment from [`Job::Prepare`], as far as [`Storage::pace`] allows. The storage owns the buffer
    /// until it returns it, so the buffer cannot be freed or changed while a device may read it.
    fn write(&mut self, write: SegmentWrite);

    /// The result of the oldest write in flight; `None` if there is none or, with [`Wait::No`], it has not finished. Success
    /// means durable, and returns the buffer. An error does not return it: a device may still use it, and no further
    /// group is written.
    fn written(&mut self, wait: Wait) -> Option<io::Result<Buffer>>;

    /// Starts the write that has just failed for lack of space again, after a pause; [`Storage::written`] reports it. Every byte
    /// has to be written again, since a second sync alone proves nothing. False, the default, if the storage cannot do that: then
    /// the log is poisoned.
    fn retry_write(&mut self) -> bool {
        false
    }

    /// Whether the disk is too full for the space that this storage holds back for [`Storage::retry_write`]. Default: false.
    fn lacks_reserve(&self) -> bool {
        false
    }

    /// The folder for the history of feeds, which may be used while the storage is locked. Default: none, so no history is kept.
    fn history(&self) -> Option<Arc<dyn HistoryFiles>> {
        None
    }

    /// Starts a job in the background. Jobs of a kind end in the order in which they were started.
    fn start(&mut self, job: Job);

    /// The next finished job. `None` if no job is pending or, with [`Wait::No`], none has finished.
    fn finished(&mut self, wait: Wait) -> Option<Finished>;

    /// Becomes readable when [`Storage::written`] or [`Storage::finished`] has a result; suits edge-triggered pollers.
    /// `None` if results are always immediate.
    fn wake_fd(&self) -> Option<BorrowedFd<'_>>;

    /// Resets [`Storage::wake_fd`] until the next result. Check for results again afterwards.
    fn clear_wake(&mut self);
}

impl<S: Files + ?Sized> Files for Box<S> {
    fn display(&self, file: FileName) -> String {
        (**self).display(file)
    }

    fn directory(&self) -> String {
        (**self).directory()
    }

    fn list(&mut self) -> io::Result<Listing> {
        (**self).list()
    }

    fn load(&mut self, file: FileName, bytes_max: u64) -> io::Result<FileBytes> {
        (**self).load(file, bytes_max)
    }

    fn load_lazily(&mut self, file: FileName, bytes_max: u64) -> io::Result<FileBytes> {
        (**self).load_lazily(file, bytes_max)
    }

    fn read_ahead(&mut self, fronts: Vec<(FileName, u64)>) -> Option<Box<dyn Send>> {
        (**self).read_ahead(fronts)
    }

    fn head(&mut self, file: FileName, bytes: usize) -> io::Result<Vec<u8>> {
        (**self).head(file, bytes)
    }

    fn sync(&mut self, file: FileName) -> io::Result<()> {
        (**self).sync(file)
    }
}

impl<S: Storage + ?Sized> Storage for Box<S> {
    fn lock(&mut self) -> Result<(), LockError> {
        (**self).lock()
    }

    fn create(&mut self, file: FileName, content: &[u8]) -> io::Result<()> {
        (**self).create(file, content)
    }

    fn random(&mut self) -> u64 {
        (**self).random()
    }

    fn open_writer(&mut self, count: usize, bytes: usize) -> io::Result<Vec<Buffer>> {
        (**self).open_writer(count, bytes)
    }

    fn is_durable(&self) -> bool {
        (**self).is_durable()
    }

    fn has_page_cache(&self) -> bool {
        (**self).has_page_cache()
    }

    fn retry_write(&mut self) -> bool {
        (**self).retry_write()
    }

    fn lacks_reserve(&self) -> bool {
        (**self).lacks_reserve()
    }

    fn is_copy(&self) -> io::Result<bool> {
        (**self).is_copy()
    }

    fn mark_as_original(&self) -> io::Result<()> {
        (**self).mark_as_original()
    }

    fn note_reached(&mut self, segment: u64) {
        (**self).note_reached(segment);
    }

    fn set_incomplete(&self, is_incomplete: bool) -> io::Result<()> {
        (**self).set_incomplete(is_incomplete)
    }

    fn initial_segment_bytes(&self) -> Option<u64> {
        (**self).initial_segment_bytes()
    }

    fn volume_space(&self) -> Option<DiskSpace> {
        (**self).volume_space()
    }

    fn write_path(&self) -> String {
        (**self).write_path()
    }

    fn pace(&self) -> Pace {
        (**self).pace()
    }

    fn set_watched(&mut self, is_watched: bool) {
        (**self).set_watched(is_watched);
    }

    fn write(&mut self, write: SegmentWrite) {
        (**self).write(write);
    }

    fn written(&mut self, wait: Wait) -> Option<io::Result<Buffer>> {
        (**self).written(wait)
    }

    fn history(&self) -> Option<Arc<dyn HistoryFiles>> {
        (**self).history()
    }

    fn start(&mut self, job: Job) {
        (**self).start(job);
    }

    fn finished(&mut self, wait: Wait) -> Option<Finished> {
        (**self).finished(wait)
    }

    fn wake_fd(&self) -> Option<BorrowedFd<'_>> {
        (**self).wake_fd()
    }

    fn clear_wake(&mut self) {
        (**self).clear_wake();
    }
}

/// Whether to block.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wait {
    /// Return immediately.
    No,
    /// Block until there is a result, if an operation is pending.
    Yes,
}

/// The files of a directory.
#[derive(Clone, Default, Debug)]
pub struct Listing {
    /// The log's files in order, with their lengths in bytes.
    pub files: Vec<(FileName, u64)>,
    /// Names of the entries that are not the log's.
    pub others: Vec<String>,
}

impl Listing {
    /// The last record that each image covers, and its length, in order.
    pub(crate) fn images(&self) -> impl Iterator<Item = (Lsn, u64)> {
        self.files.iter().filter_map(|&(name, bytes)| match name {
            FileName::Image(covers) => Some((Lsn(covers), bytes)),
            _ => None,
        })
    }

    /// The length of a file; 0 if it is not there.
    pub(crate) fn bytes_of(&self, file: FileName) -> u64 {
        self.files.binary_search_by_key(&file, |(name, _)| *name).map_or(0, |at| self.files[at].1)
    }
}

/// Bytes of a lazily loaded file that recovery fetches at a time: a huge page.
pub(crate) const FETCH_BYTES: usize = 2 << 20;

/// The bytes of a file.
pub struct FileBytes(pub(crate) Bytes);

pub(crate) enum Bytes {
    Owned(Vec<u8>),
    Mapped(memmap2::Mmap),
    /// A mapping whose pages have not been read yet, and its file.
    Lazy(memmap2::Mmap, std::fs::File),
}

impl FileBytes {
    /// Reads the pages of `range` that [`Files::load_lazily`] left unread. The range may extend past the end.
    pub(crate) fn fetch(&self, range: Range<usize>) -> io::Result<()> {
        match &self.0 {
            Bytes::Lazy(map, file) if range.start < map.len() => {
                reading::populate(map, file, range.start..range.end.min(map.len()))
            }
            _ => Ok(()),
        }
    }

    /// Closes the file of a mapping that was fetched completely. A long log would otherwise hold a descriptor for each
    /// segment.
    pub(crate) fn into_fetched(self) -> FileBytes {
        match self.0 {
            Bytes::Lazy(map, _) => FileBytes(Bytes::Mapped(map)),
            read => FileBytes(read),
        }
    }

    /// Takes fetched pages that are no longer needed out of this process's resident memory, and whole huge pages out of
    /// the page cache too.
    pub(crate) fn release(&self, range: Range<usize>) {
        if let Bytes::Lazy(map, file) = &self.0 {
            directory::release_pages(map, range.clone());
            reading::evict_range(file, range.start.next_multiple_of(FETCH_BYTES)..range.end);
        }
    }
}

impl From<Vec<u8>> for FileBytes {
    fn from(bytes: Vec<u8>) -> FileBytes {
        FileBytes(Bytes::Owned(bytes))
    }
}

impl Deref for FileBytes {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        match &self.0 {
            Bytes::Owned(bytes) => bytes,
            Bytes::Mapped(map) | Bytes::Lazy(map, _) => map,
        }
    }
}

impl fmt::Debug for FileBytes {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let how = if matches!(self.0, Bytes::Owned(_)) { "owned" } else { "mapped" };
        write!(f, "{} bytes, {how}", self.len())
    }
}

/// One write to a segment.
#[derive(Debug)]
pub struct SegmentWrite {
    /// The segment number.
    pub segment: u64,
    /// The file offset; a multiple of 4 KiB.
    pub offset: u64,
    /// A buffer from [`Storage::open_writer`].
    pub buffer: Buffer,
    /// The part of the buffer to write; both ends are multiples of 4 KiB.
    pub range: Range<usize>,
}

/// A background job.
pub enum Job {
    /// Prepare a segment durably: a file with a zero first block, and all blocks allocated and written once.
    Prepare {
        /// The segment number. Its file exists only for [`Source::Existing`], or when a growing log replaces it.
        segment: u64,
        /// Its length.
        bytes: u64,
        /// The file to use.
        source: Source,
        /// The log has no usable segment ready. Otherwise the job should yield the disk to the log's writes.
        is_urgent: bool,
        /// The previous attempt failed: pause first.
        again: bool,
    },
    /// Close a segment that will never be written again, and optionally truncate it.
    Seal {
        /// The file's name.
        segment: u64,
        /// The new length; `None` keeps the length.
        bytes: Option<u64>,
    },
    /// Remove a file.
    Remove(FileName),
    /// Write a file atomically and durably.
    Save {
        /// The segment number.
        file: FileName,
        /// Writes its content.
        content: Content,
    },
}

/// Writes the content of a file.
pub type Content = Box<dyn FnOnce(&mut dyn Write) -> io::Result<()> + Send>;

/// The file from which a segment is prepared.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Source {
    /// A new file.
    New,
    /// The file of this obsolete segment.
    Recycle(u64),
    /// The segment's own file, prepared by an earlier process.
    Existing,
}

/// The result of a background job.
#[derive(Debug)]
pub enum Finished {
    /// A [`Job::Prepare`].
    Prepared {
        /// The segment number.
        segment: u64,
        /// Whether it is ready.
        result: io::Result<()>,
    },
    /// A [`Job::Save`].
    Saved {
        /// The file's name.
        file: FileName,
        /// The length of the saved file.
        result: io::Result<u64>,
    },
    /// A failed [`Job::Seal`] or [`Job::Remove`]. It only wastes disk space.
    Untidy {
        /// The affected file.
        file: FileName,
        /// The cause.
        error: Arc<io::Error>,
    },
}

/// An error from locking a directory.
#[derive(Debug, thiserror::Error)]
pub enum LockError {
    /// Another process holds the lock.
    #[error("another process has locked the data directory {directory}")]
    Held {
        /// The directory.
        directory: String,
    },
    /// The directory holds unrelated files and no identity file.
    #[error("{file} is in a directory that is not empty and has no identity file")]
    Occupied {
        /// One of the files.
        file: String,
    },
    /// An I/O operation failed.
    #[error("cannot {action} {path}")]
    Io {
        /// The operation.
        action: &'static str,
        /// The affected path.
        path: String,
        /// The cause.
        source: io::Error,
    },
}

/// Whether an error means a full disk, which is recoverable, as opposed to a failing one.
pub(crate) fn is_out_of_space(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}
