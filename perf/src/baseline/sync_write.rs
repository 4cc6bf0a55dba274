//! The disk work of a commit: write some blocks, and wait until they will survive a power cut.

use std::fs::{File, OpenOptions};
use std::io::{self, IoSlice};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::OnceLock;
use std::time::Instant;

use hdrhistogram::Histogram;
use rustix::fs::OFlags;
use rustix::io::{ReadWriteFlags, pwritev2};

use super::ring::Ring;

/// Bytes of a block: what is written is a whole number of them.
pub const BLOCK_BYTES: usize = 4096;

/// The most bytes of one write: those of a large group.
pub const WRITE_BYTES_MAX: usize = 1 << 20;

/// How a write is made durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SyncPath {
    /// Past the page cache, synced by the write itself (`O_DIRECT`, `RWF_DSYNC`).
    Direct,
    /// Into the page cache, then `fdatasync`.
    Buffered,
}

/// Who is asked to write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Engine {
    /// System calls that return when it is done.
    Calls,
    /// io_uring, waited for.
    Ring,
}

/// What was done.
#[derive(Clone, Debug)]
pub struct Synced {
    /// Writes, each of them synced.
    pub writes: u64,
    /// Bytes that were written.
    pub bytes: u64,
    /// Nanoseconds of each.
    pub latency_ns: Histogram<u64>,
}

/// A file of zeroes that was written once before, as a log makes its segments ahead.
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
    /// Makes the file, of so many bytes in whole blocks, and syncs it. The most that one write takes is [`WRITE_BYTES_MAX`].
    ///
    /// # Errors
    /// If it cannot be made, its file system takes no direct writes, or the kernel denies io_uring.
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

    /// Writes so many bytes, in whole blocks, `writes` times, each where the one before ended, and syncs each.
    ///
    /// # Errors
    /// If a write or a sync fails, or is not whole.
    pub fn write(&mut self, bytes: usize, writes: u64) -> io::Result<Synced> {
        let most = WRITE_BYTES_MAX / BLOCK_BYTES;
        let count = bytes.div_ceil(BLOCK_BYTES).clamp(1, most.min(self.blocks as usize));
        let length = count * BLOCK_BYTES;
        let latency_ns = Histogram::new_with_max(60_000_000_000, 3).expect("bounds that histograms take");
        let mut synced = Synced { writes: 0, bytes: 0, latency_ns };
        for _ in 0..writes {
            if self.next + count as u64 > self.blocks {
                self.next = 0;
            }
            let offset = self.next * BLOCK_BYTES as u64;
            let started = Instant::now();
            let written = match &mut self.ring {
                Some(ring) => ring.write(&self.file, length, offset, self.path)?,
                None => self.call(length, offset)?,
            };
            let ns = started.elapsed().as_nanos() as u64;
            if written != length {
                return Err(io::ErrorKind::WriteZero.into());
            }
            synced.latency_ns.record(ns.clamp(1, 60_000_000_000)).expect("within bounds");
            synced.writes += 1;
            synced.bytes += written as u64;
            self.next += count as u64;
        }
        Ok(synced)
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

/// What every write takes its bytes from, where direct writes take them from. It is made once and stays.
fn aligned_bytes() -> &'static [u8] {
    static BYTES: OnceLock<Vec<u8>> = OnceLock::new();
    let bytes = BYTES.get_or_init(|| vec![0xa5; WRITE_BYTES_MAX + BLOCK_BYTES]);
    let ahead = bytes.as_ptr().align_offset(BLOCK_BYTES);
    &bytes[ahead..ahead + WRITE_BYTES_MAX]
}
