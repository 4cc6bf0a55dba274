//! The log's buffers that hold neither the open group nor a group in flight.

use crate::group::{Group, GroupHeader};
use crate::lsn::Lsn;
use crate::open_group::payload_in;
use crate::storage::Buffer;

/// The free buffers. A log has two buffers, and allocates more only when its writes overlap.
pub(super) struct Buffers {
    /// Each with the group that it last held; without one it is all zero. The last buffer is used next, so that few are touched.
    free: Vec<(Buffer, Option<GroupHeader>)>,
    /// The last free buffer holds the last durable group.
    has_durable: bool,
    /// The number of all buffers, and the length of each.
    count: usize,
    bytes: usize,
}

impl Buffers {
    /// For a log whose second buffer is `free`.
    pub fn new(free: Buffer) -> Buffers {
        Buffers { bytes: free.len(), free: vec![(free, None)], has_durable: false, count: 2 }
    }

    /// Allocates a buffer if none is free. False if there is no memory for it.
    pub fn ensure_free(&mut self) -> bool {
        if self.free.is_empty() {
            let Ok(buffer) = Buffer::new(self.count, self.bytes) else { return false };
            self.free.push((buffer, None));
            self.count += 1;
        }
        true
    }

    /// Takes a free buffer, with the group that it last held.
    pub fn take(&mut self) -> (Buffer, Option<GroupHeader>) {
        self.has_durable = false;
        self.free.pop().expect("a buffer is free while no write is in flight")
    }

    /// Takes back the buffer of a group that has become durable.
    pub fn put_durable(&mut self, buffer: Buffer, header: GroupHeader) {
        self.free.push((buffer, Some(header)));
        self.has_durable = true;
    }

    /// Forgets the last durable write, which has used the first `bytes` of its buffer.
    pub fn clear_durable(&mut self, bytes: usize) {
        let (mut buffer, _) = self.take();
        buffer[..bytes].fill(0);
        self.free.push((buffer, None));
    }

    /// The last durable group, until a buffer is taken.
    pub fn durable_group(&self) -> Option<Group<'_>> {
        let (buffer, Some(header)) = self.free.last().filter(|_| self.has_durable)? else { return None };
        Some(Group::new(*header, payload_in(buffer, header), Lsn::ZERO))
    }
}
