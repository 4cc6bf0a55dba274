//! A receive buffer that reassembles frames from a byte stream.

use std::io::{self, Read};

use crate::constants::HEADER_BYTES;
use crate::error::DecodeError;
use crate::frame::{Frame, Frames};

/// Minimum buffer space for one read: 16 KiB. For a larger frame, the buffer grows as bytes arrive.
const READ_BYTES: usize = 16 << 10;

/// Maximum memory that an empty buffer retains: 64 KiB.
const KEEP_BYTES: usize = 64 << 10;

/// Memory that is zeroed at once at most, since each new page is a page fault: 256 KiB.
const GROW_BYTES: usize = 256 << 10;

/// Collects bytes and hands out complete frames, in order.
///
/// Memory use follows the bytes received, never the length in a header: at most twice the buffered bytes plus one read.
/// A new or [`released`](FrameBuffer::release) buffer holds no memory.
#[derive(Debug)]
pub struct FrameBuffer {
    /// Fully initialised; `start..end` holds the unconsumed bytes.
    bytes: Vec<u8>,
    start: usize,
    end: usize,
    body_max: u32,
}

impl FrameBuffer {
    /// An empty buffer for frames whose bodies hold at most `body_max` bytes.
    pub fn new(body_max: u32) -> FrameBuffer {
        FrameBuffer { bytes: Vec::new(), start: 0, end: 0, body_max }
    }

    /// Sets the body size limit for later frames.
    pub fn allow(&mut self, body_max: u32) {
        self.body_max = body_max;
    }

    /// Number of unconsumed bytes.
    pub fn len(&self) -> usize {
        self.end - self.start
    }

    /// True if all bytes are consumed.
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The unconsumed bytes.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes[self.start..self.end]
    }

    /// Bytes of memory held.
    pub fn capacity(&self) -> usize {
        self.bytes.capacity()
    }

    /// Appends bytes.
    pub fn extend(&mut self, bytes: &[u8]) {
        self.reserve(bytes.len());
        self.bytes[self.end..self.end + bytes.len()].copy_from_slice(bytes);
        self.end += bytes.len();
    }

    /// Free space to read into, at least 16 KiB. Call [`filled`](FrameBuffer::filled) afterwards.
    pub fn room(&mut self) -> &mut [u8] {
        self.reserve(READ_BYTES);
        &mut self.bytes[self.end..]
    }

    /// Marks the first `count` bytes of the free space as received.
    pub fn filled(&mut self, count: usize) {
        self.end += count;
        assert!(self.end <= self.bytes.len(), "filled {count} bytes, more than the free space");
    }

    /// Reads once, retrying if a signal interrupts. Returns 0 if the peer has closed.
    ///
    /// # Errors
    /// Those of the reader.
    pub fn read_from(&mut self, reader: &mut impl Read) -> io::Result<usize> {
        loop {
            match reader.read(self.room()) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                read => {
                    let count = read?;
                    self.filled(count);
                    return Ok(count);
                }
            }
        }
    }

    /// Takes the next frame; `None` until more bytes arrive.
    ///
    /// # Errors
    /// As [`Frames::next`]; the buffer is of no use afterwards.
    pub fn next_frame(&mut self) -> Result<Option<Frame<'_>>, DecodeError> {
        let mut frames = Frames::new(&self.bytes[self.start..self.end], self.body_max);
        let frame = frames.next()?;
        self.start += frames.taken();
        Ok(frame)
    }

    /// Borrows all complete frames. Remove them afterwards with [`consume`](FrameBuffer::consume).
    pub fn frames(&self) -> Frames<'_> {
        Frames::new(&self.bytes[self.start..self.end], self.body_max)
    }

    /// The size of the first frame according to its header, header included; `None` until the header has arrived.
    pub fn announced(&self) -> Option<usize> {
        let header = self.bytes[self.start..self.end].first_chunk::<HEADER_BYTES>()?;
        let [l0, l1, l2, l3, ..] = *header;
        Some(HEADER_BYTES + u32::from_le_bytes([l0, l1, l2, l3]) as usize)
    }

    /// Removes `count` bytes, as returned by [`Frames::taken`].
    pub fn consume(&mut self, count: usize) {
        assert!(count <= self.len(), "consumed {count} bytes of {}", self.len());
        self.start += count;
    }

    /// Frees the memory if the buffer is empty. Meant for idle connections.
    pub fn release(&mut self) {
        if self.is_empty() {
            *self = FrameBuffer::new(self.body_max);
        }
    }

    /// Ensures `count` bytes of space after `end`.
    fn reserve(&mut self, count: usize) {
        if self.is_empty() {
            (self.start, self.end) = (0, 0);
            if self.bytes.len() > KEEP_BYTES && count <= KEEP_BYTES {
                self.bytes = Vec::new();
            }
        }
        if self.bytes.len() - self.end >= count {
            return;
        }
        if self.start > 0 {
            self.bytes.copy_within(self.start..self.end, 0);
            (self.start, self.end) = (0, self.len());
        }
        // The capacity doubles, so copying stays linear in the bytes received, however small the reads are.
        let wanted = self.end + count.max(self.end.min(GROW_BYTES));
        if self.bytes.len() < wanted {
            self.bytes.resize(wanted, 0);
        }
    }
}

const _: () = assert!(READ_BYTES > HEADER_BYTES && READ_BYTES <= KEEP_BYTES);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frame::{FrameWriter, Op};

    fn frame(id: u64, body: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        let mut frame = FrameWriter::request(&mut out, Op::Ping, id);
        frame.body().extend_from_slice(body);
        frame.finish();
        out
    }

    #[test]
    fn frames_reassemble_from_reads_of_any_size() {
        let bodies: Vec<Vec<u8>> = [0, 1, 15, 16, 17, 5000, 40_000, 3].map(|n| vec![n as u8; n]).to_vec();
        let stream: Vec<u8> = bodies.iter().enumerate().flat_map(|(id, body)| frame(id as u64, body)).collect();
        for step in [1, 7, 16, 17, 1000, 16_384, stream.len()] {
            let mut buffer = FrameBuffer::new(50_000);
            let mut got = Vec::new();
            for piece in stream.chunks(step) {
                buffer.extend(piece);
                while let Some(frame) = buffer.next_frame().unwrap() {
                    assert_eq!(frame.id, got.len() as u64);
                    got.push(frame.body.to_vec());
                }
            }
            assert_eq!(got, bodies, "step {step}");
            assert!(buffer.is_empty());
        }
    }

    #[test]
    fn all_frames_of_a_read_can_be_held_at_once() {
        let mut buffer = FrameBuffer::new(100);
        let stream = [frame(1, b"one"), frame(2, b"two"), frame(3, b"three")].concat();
        buffer.extend(&stream[..stream.len() - 1]);
        let mut frames = buffer.frames();
        let (one, two) = (frames.next().unwrap().unwrap(), frames.next().unwrap().unwrap());
        assert_eq!((one.body, two.body, frames.next()), (&b"one"[..], &b"two"[..], Ok(None)));
        let taken = frames.taken();
        buffer.consume(taken);
        buffer.extend(&stream[stream.len() - 1..]);
        assert_eq!(buffer.next_frame().unwrap().unwrap().body, b"three");
    }

    #[test]
    fn memory_follows_received_bytes_not_the_header() {
        let mut buffer = FrameBuffer::new(16 << 20);
        let huge = frame(1, &vec![7; 16 << 20]);
        buffer.extend(&huge[..1000]);
        assert_eq!(buffer.next_frame(), Ok(None));
        assert_eq!(buffer.announced(), Some(huge.len()));
        buffer.room();
        assert!(buffer.capacity() < 2 * (1000 + READ_BYTES), "{}", buffer.capacity());
        buffer.extend(&huge[1000..]);
        assert!(buffer.next_frame().unwrap().is_some());
        buffer.room();
        assert!(buffer.capacity() <= KEEP_BYTES, "{}", buffer.capacity());
        buffer.release();
        assert_eq!(buffer.capacity(), 0);
    }
}
