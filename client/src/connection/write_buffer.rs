//! The bytes on their way to the socket, which may take them in several writes.

use std::mem::take;
use std::time::{Duration, Instant};

use crate::connection::stream::READ_BYTES;

/// A larger buffer is freed once it is written.
const CAPACITY_MAX: usize = 16 * READ_BYTES;

/// The buffer that writers reuse, guarded by the link's lock.
#[derive(Debug, Default)]
pub(crate) struct WriteBuffer {
    bytes: Vec<u8>,
    /// The bytes at the end that the socket has not taken yet, and since when it has taken none.
    unwritten: usize,
    stalled_since: Option<Instant>,
}

impl WriteBuffer {
    /// True if the last write left bytes for the next.
    pub fn has_rest(&self) -> bool {
        self.unwritten > 0
    }

    /// Hands the bytes to a writer, with the number that are unwritten.
    pub fn lend(&mut self) -> (Vec<u8>, usize) {
        (take(&mut self.bytes), self.unwritten)
    }

    /// Takes the bytes back, after the socket has taken `written` of the last `rest`.
    pub fn give_back(&mut self, bytes: Vec<u8>, rest: usize, written: Option<usize>) {
        self.unwritten = rest - written.unwrap_or(0);
        if written.is_some() {
            self.stalled_since = None;
        }
        if self.has_rest() || bytes.capacity() <= CAPACITY_MAX {
            self.bytes = bytes;
        }
    }

    /// Notes a write that timed out, and returns how long the socket has taken nothing.
    pub fn stalled(&mut self) -> Duration {
        self.stalled_since.get_or_insert_with(Instant::now).elapsed()
    }
}
