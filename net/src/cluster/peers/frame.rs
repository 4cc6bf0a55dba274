//! Frames between members: a header of 16 bytes, then a message or a piece of one.
//!
//! ```text
//! u32 length │ u32 kind │ u32 CRC32C of the payload │ u32 CRC32C of the 12 bytes before │ payload
//! ```
//!
//! Little-endian. The header has its own checksum, because a corrupted length would make the reader wait for bytes that
//! never come.

use seriatim_wire::BODY_BYTES_MAX;

/// Bytes before the payload.
const HEADER_BYTES: usize = 16;
/// Largest message that is sent in one frame and in order: 16 MiB, the same as a client's largest frame.
pub(super) const WHOLE_BYTES_MAX: usize = BODY_BYTES_MAX as usize;
/// Size of the pieces of a longer message: 128 KiB, a millisecond at 1 Gbit/s.
pub(super) const PIECE_BYTES: usize = 128 << 10;

/// The kind of a payload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Kind {
    /// A message.
    Whole = 1,
    /// A piece of a long message, of which more comes.
    Piece = 2,
    /// The last piece of it.
    Last = 3,
}

/// A frame with valid checksums.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Frame<'a> {
    pub kind: Kind,
    pub payload: &'a [u8],
}

impl Frame<'_> {
    /// Encoded size.
    pub fn len(&self) -> usize {
        HEADER_BYTES + self.payload.len()
    }
}

/// A malformed frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum BrokenFrame {
    #[error("frame header checksum mismatch")]
    Header,
    #[error("invalid frame of kind {kind} with {length} bytes")]
    Kind { kind: u32, length: u32 },
    #[error("frame payload checksum mismatch")]
    Payload,
}

/// Appends a frame.
pub(super) fn put(out: &mut Vec<u8>, kind: Kind, payload: &[u8]) {
    assert!(payload.len() <= WHOLE_BYTES_MAX, "the receiver would refuse this frame, and close the connection");
    let start = out.len();
    out.reserve(HEADER_BYTES + payload.len());
    for word in [payload.len() as u32, kind as u32, crc32c::crc32c(payload)] {
        out.extend_from_slice(&word.to_le_bytes());
    }
    let sum = crc32c::crc32c(&out[start..]);
    out.extend_from_slice(&sum.to_le_bytes());
    out.extend_from_slice(payload);
}

/// Decodes the first frame; `None` while it is incomplete.
pub(super) fn first(bytes: &[u8]) -> Result<Option<Frame<'_>>, BrokenFrame> {
    let Some((header, rest)) = bytes.split_first_chunk::<HEADER_BYTES>() else { return Ok(None) };
    let word = |place: usize| u32::from_le_bytes(std::array::from_fn(|byte| header[4 * place + byte]));
    let [length, kind, payload_sum, header_sum] = [0, 1, 2, 3].map(word);
    if crc32c::crc32c(&header[..12]) != header_sum {
        return Err(BrokenFrame::Header);
    }
    let (known_kind, max) = match kind {
        1 => (Kind::Whole, WHOLE_BYTES_MAX),
        2 => (Kind::Piece, PIECE_BYTES),
        3 => (Kind::Last, PIECE_BYTES),
        _ => return Err(BrokenFrame::Kind { kind, length }),
    };
    if length as usize > max {
        return Err(BrokenFrame::Kind { kind, length });
    }
    let Some(payload) = rest.get(..length as usize) else { return Ok(None) };
    if crc32c::crc32c(payload) != payload_sum {
        return Err(BrokenFrame::Payload);
    }
    Ok(Some(Frame { kind: known_kind, payload }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frame_round_trips_and_any_bit_flip_is_detected() {
        let mut bytes = Vec::new();
        put(&mut bytes, Kind::Whole, b"vote");
        assert_eq!(first(&bytes), Ok(Some(Frame { kind: Kind::Whole, payload: b"vote" })));
        for cut in 0..bytes.len() {
            assert_eq!(first(&bytes[..cut]), Ok(None), "cut at {cut}");
        }
        for bit in 0..8 * bytes.len() {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert!(first(&flipped).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn oversized_frame_is_rejected_by_its_header() {
        let mut bytes = Vec::new();
        put(&mut bytes, Kind::Piece, &vec![0; PIECE_BYTES + 1]);
        let length = PIECE_BYTES as u32 + 1;
        assert_eq!(first(&bytes[..HEADER_BYTES]), Err(BrokenFrame::Kind { kind: 2, length }));
    }
}
