//! The frames in which an operator's command calls the stores of a table server. Not a stable API.
//!
//! This crate does not know what a call or its answer means: `kv/stores/src/calls.rs` has their bytes.

pub use seriatim_types::encoding::{put_varint, take_varint};

use super::failure::Failure;
use crate::bytes::{Reader, put_u64};
use crate::error::DecodeError;
use crate::frame::{FLAG_DEFER_SYNC, Frame};
use crate::stores::take_bool;

/// One request with a part of a call. A call that writes a large value is longer than a frame, and takes several.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StorePiece<'a> {
    /// A number that the pieces of one call share, and no other unfinished call of the connection.
    pub call: u64,
    /// The number of the call's bytes in the earlier pieces.
    pub offset: u64,
    /// Whether this piece completes the call. Only its reply has the call's answer.
    pub is_last: bool,
    /// The part of the call.
    pub bytes: &'a [u8],
}

impl<'a> StorePiece<'a> {
    /// The most bytes that a request's body has before [`StorePiece::bytes`].
    pub const HEAD_BYTES_MAX: usize = 19;

    /// Decodes a request.
    ///
    /// # Errors
    /// If the frame is invalid.
    pub fn decode(frame: &Frame<'a>) -> Result<StorePiece<'a>, DecodeError> {
        if frame.flags & !FLAG_DEFER_SYNC != 0 {
            return Err(DecodeError::UnknownFlags { what: "request", flags: frame.flags.into() });
        }
        let mut reader = Reader(frame.body);
        let call = reader.u64()?;
        let offset = reader.varint()?;
        let is_last = take_bool(&mut reader)?;
        Ok(StorePiece { call, offset, is_last, bytes: reader.rest() })
    }

    /// Appends the body of its request.
    pub fn put(&self, body: &mut Vec<u8>) {
        put_u64(body, self.call);
        put_varint(body, self.offset);
        body.push(self.is_last.into());
        body.extend_from_slice(self.bytes);
    }
}

/// Appends the start of a successful reply. The call's answer follows.
pub fn begin_answer(body: &mut Vec<u8>) {
    body.push(0);
}

/// Decodes the body of a reply: the call's answer, or the reason why the server has not made the call.
///
/// # Errors
/// If the body is invalid.
pub fn decode_answer(body: &[u8]) -> Result<Result<&[u8], Failure>, DecodeError> {
    let mut reader = Reader(body);
    match reader.u8()? {
        0 => Ok(Ok(reader.rest())),
        kind => Failure::take(kind, reader).map(Err),
    }
}
