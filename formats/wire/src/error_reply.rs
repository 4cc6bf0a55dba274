//! The error frame, with which a server rejects a request or closes a connection.

use crate::bytes::{Reader, put_text, put_varint};
use crate::error::{DecodeError, ErrorCode};
use crate::frame::FrameWriter;

/// The reply to a request that was rejected as a whole.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ErrorReply<'a> {
    /// The reason.
    pub code: ErrorCode,
    /// The server closes the connection after this frame.
    pub closes: bool,
    /// The requested or received value, if any; its meaning depends on the code.
    pub asked: u64,
    /// The allowed or expected value, if any.
    pub limit: u64,
    /// A human-readable description. Programs should use the code.
    pub message: &'a str,
}

impl<'a> ErrorReply<'a> {
    /// An error that closes if its code says so, without numbers.
    pub fn new(code: ErrorCode, message: &'a str) -> ErrorReply<'a> {
        ErrorReply { code, closes: code.closes(), asked: 0, limit: 0, message }
    }

    /// Sets `asked` and `limit`, whose meaning depends on the code.
    pub fn with_numbers(self, asked: u64, limit: u64) -> ErrorReply<'a> {
        ErrorReply { asked, limit, ..self }
    }

    /// Appends the error as a whole frame. `id` is the request's, or 0 if it answers none.
    pub fn encode(&self, out: &mut Vec<u8>, id: u64) {
        let mut frame = FrameWriter::error(out, id);
        let body = frame.body();
        body.extend_from_slice(&self.code.to_u16().to_le_bytes());
        body.push(u8::from(self.closes));
        put_varint(body, self.asked);
        put_varint(body, self.limit);
        put_text(body, self.message);
        frame.finish();
    }

    pub(crate) fn decode(body: &'a [u8]) -> Result<ErrorReply<'a>, DecodeError> {
        let mut reader = Reader(body);
        let code = ErrorCode::from_u16(reader.u16()?);
        let flags = reader.u8()?;
        if flags > 1 {
            return Err(DecodeError::UnknownFlags { what: "error", flags: u32::from(flags) });
        }
        let reply = ErrorReply {
            code,
            closes: flags & 1 != 0,
            asked: reader.varint()?,
            limit: reader.varint()?,
            message: reader.text("error message")?,
        };
        reader.finish()?;
        Ok(reply)
    }
}
