//! The disk baseline for a commit: writes a few blocks and waits until they are durable.

mod ring;

use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::OnceLock;
use std::time::Instant;

use hdrhistogram::Histogram;
use rustix::fs::OFlags;
use rustix::io::{ReadWriteFlags, pwritev2};
use seriatim_load::tally::{histogram, record};

use self::ring::Ring;

/// Block size; every write is a multiple of it.
pub const BLOCK_BYTES: usize = 4096;

/// Maximum size of a write, that of a large group.
pub const WRITE_BYTES_MAX: usize = 1 << 20;

/// How a write is made durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SyncPath {
    /// Bypasses the page cache; the write itself syncs (`O_DIRECT`, `RWF_DSYNC`).
    Direct,
    /// Into the page cache, then `fdatasync`.
    Buffered,
}

/// The kernel interface for writes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Engine {
    /// Blocking system calls.
    Calls,
    /// io_uring, waiting for each completion.
    Ring,
}

/// The result of [`SyncFile::write`].
#[derive(Clone, Debug)]
pub struct Synced {
    /// Writes, each of them synced.
    pub writes: u64,
    /// Bytes that were written.
    pub bytes: u64,
    /// Latency of each write.
    pub latency_ns: Histogram<u64>,
}

/// A file filled with zeroes in advance, like a preallocated log segment.
pub struct SyncFile {
    file: File,
    blocks: u64,
    next: u64,
    path: SyncPath,
    /// `None`: system calls.
    ring: Option<Ring>,
    bytes: &'static [u8],
}

impl SyncFile {
    /// Creates and syncs a file of `bytes`, rounded down to whole blocks.
    ///
    /// # Errors
    /// If the file cannot be created, its file system does not support direct I/O, or the kernel denies io_uring.
    pub fn create(file: &Path, bytes: u64, path: SyncPath, engine: Engine) -> io::Result<SyncFile> {
        let blocks = (bytes / BLOCK_BYTES as u64).max(1);
        let zeroes = File::create(file)?;
        for block in 0..blocks {
            zeroes.write_all_at(&[0; BLOCK_BYTES], block * BLOCK_BYTES as u64)?;
        }
        zeroes.sync_all()?;
        let flags = if path == SyncPath::Direct { OFlags::DIRECT } else { OFlags::empty() };
        let file = OpenOptions::new().write(true).custom_flags(flags.bits() as i32).open(file)?;
        let bytes = aligned_bytes();
        let ring = if engine == Engine::Ring { Some(Ring::new(bytes)?) } else { None };
        Ok(SyncFile { file, blocks, next: 0, path, ring, bytes })
    }

    /// Busy-polls for the end of each write, which only io_uring can.
    pub(crate) fn polled(mut self, polls: bool) -> SyncFile {
        self.ring.iter_mut().for_each(|ring| ring.polls = polls);
        self
    }

    /// Makes `writes` sequential synced writes of `bytes` each, rounded up to whole blocks and at most
    /// [`WRITE_BYTES_MAX`].
    ///
    /// # Errors
    /// If a write or a sync fails, or a write is short.
    pub fn write(&mut self, bytes: usize, writes: u64) -> io::Result<Synced> {
        let mut synced = Synced { writes: 0, bytes: 0, latency_ns: histogram() };
        for _ in 0..writes {
            let started = Instant::now();
            synced.bytes += self.write_once(bytes)? as u64;
            record(&mut synced.latency_ns, started.elapsed(), 1);
            synced.writes += 1;
        }
        Ok(synced)
    }

    /// One of those writes. Returns its rounded length.
    pub(crate) fn write_once(&mut self, bytes: usize) -> io::Result<usize> {
        let most = WRITE_BYTES_MAX / BLOCK_BYTES;
        let count = bytes.div_ceil(BLOCK_BYTES).clamp(1, most.min(self.blocks as usize));
        if self.next + count as u64 > self.blocks {
            self.next = 0;
        }
        let (length, offset) = (count * BLOCK_BYTES, self.next * BLOCK_BYTES as u64);
        let written = match &mut self.ring {
            Some(ring) => ring.write(&self.file, length, offset, self.path)?,
            None => self.call(length, offset)?,
        };
        self.next += count as u64;
        if written == length { Ok(length) } else { Err(io::ErrorKind::WriteZero.into()) }
    }

    fn call(&self, length: usize, offset: u64) -> io::Result<usize> {
        let flags = if self.path == SyncPath::Direct { ReadWriteFlags::DSYNC } else { ReadWriteFlags::empty() };
        let written = pwritev2(&self.file, &[IoSlice::new(&self.bytes[..length])], offset, flags)?;
        if self.path == SyncPath::Buffered {
            self.file.sync_data()?;
        }
        Ok(written)
    }
}

/// The static source buffer of all writes, aligned for direct I/O.
fn aligned_bytes() -> &'static [u8] {
    static BYTES: OnceLock<Vec<u8>> = OnceLock::new();
    let bytes = BYTES.get_or_init(|| vec![0xa5; WRITE_BYTES_MAX + BLOCK_BYTES]);
    let ahead = bytes.as_ptr().align_offset(BLOCK_BYTES);
    &bytes[ahead..ahead + WRITE_BYTES_MAX]
}
