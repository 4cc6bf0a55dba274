//! Page-aligned I/O buffers with a single owner.

use std::fmt;
use std::io;
use std::ops::{Deref, DerefMut};

use memmap2::MmapMut;

/// An anonymous mapping, aligned to a page. It costs memory only where it was touched.
///
/// A write moves it into the storage and the result returns it, so its current owner may always change or drop it.
pub struct Buffer {
    memory: MmapMut,
    index: usize,
    /// Only zeros follow from here, until the buffer is changed.
    pub(crate) zeros_from: usize,
}

impl Buffer {
    /// `bytes` of zeros; `index` says which of the writer's buffers this is.
    ///
    /// # Errors
    /// If there is no memory.
    pub fn new(index: usize, bytes: usize) -> io::Result<Buffer> {
        Ok(Buffer { memory: MmapMut::map_anon(bytes)?, index, zeros_from: 0 })
    }

    /// Which of the writer's buffers this is, from 0.
    pub fn index(&self) -> usize {
        self.index
    }
}

impl Deref for Buffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.memory
    }
}

impl DerefMut for Buffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        self.zeros_from = usize::MAX;
        &mut self.memory
    }
}

impl fmt::Debug for Buffer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "buffer {} of {} bytes", self.index, self.len())
    }
}
