//! Spare output buffers. With long lists every start needs a large one, and new memory costs a page fault for each 4 KiB.

use crate::transport::connection::{Connection, SMALL_BYTES};

/// Bytes of all spare buffers: 64 MiB.
const SPARE_BYTES_MAX: usize = 64 << 20;

#[derive(Default)]
pub(crate) struct SpareBuffers {
    all: Vec<Vec<u8>>,
    bytes: usize,
}

impl SpareBuffers {
    /// Gives a buffer to a connection that has none.
    pub fn lend(&mut self, connection: &mut Connection) {
        if connection.output.is_empty()
            && connection.output.capacity() <= SMALL_BYTES
            && let Some(buffer) = self.all.pop()
        {
            self.bytes -= buffer.capacity();
            connection.output = buffer;
        }
    }

    /// Takes a large buffer away once it is sent.
    pub fn reclaim(&mut self, connection: &mut Connection) {
        if connection.output.is_empty() && connection.output.capacity() > SMALL_BYTES {
            let buffer = std::mem::take(&mut connection.output);
            if self.bytes + buffer.capacity() <= SPARE_BYTES_MAX {
                self.bytes += buffer.capacity();
                self.all.push(buffer);
            }
        }
    }
}
