//! Thrift's framed transport: a big-endian length, then one message.

/// The largest frame that Tephra's clients read. It is fixed in their Thrift library.
pub const REPLY_BYTES_MAX: usize = 16_384_000;

const LENGTH_BYTES: usize = 4;

/// A frame length over the limit. The peer most likely speaks another protocol.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("a Thrift frame of {bytes} bytes is over the limit of {max}: only Tephra's clients can use this port")]
pub struct FrameError {
    /// The length in the header.
    pub bytes: u32,
    /// The limit.
    pub max: u32,
}

/// The size of the first frame, its length included; `None` until the length has arrived.
pub fn announced(input: &[u8]) -> Option<usize> {
    input.first_chunk().map(|length| LENGTH_BYTES + u32::from_be_bytes(*length) as usize)
}

/// A message, and the input after its frame.
type Split<'a> = (&'a [u8], &'a [u8]);

/// The message of the first frame and the input after it; `None` until the frame is complete.
///
/// # Errors
/// If the message is longer than `max` bytes.
pub fn next_frame(input: &[u8], max: u32) -> Result<Option<Split<'_>>, FrameError> {
    let Some((length, rest)) = input.split_first_chunk() else { return Ok(None) };
    match u32::from_be_bytes(*length) {
        bytes if bytes > max => Err(FrameError { bytes, max }),
        bytes => Ok(rest.split_at_checked(bytes as usize)),
    }
}

/// Appends a frame with the message that `write` appends, and returns the message's length.
pub(crate) fn put_frame(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) -> usize {
    let start = out.len();
    out.extend_from_slice(&[0; LENGTH_BYTES]);
    write(out);
    let bytes = out.len() - start - LENGTH_BYTES;
    out[start..][..LENGTH_BYTES].copy_from_slice(&(bytes as u32).to_be_bytes());
    bytes
}
