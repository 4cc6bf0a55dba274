//! Decoding errors and error codes.

use seriatim_types::encoding::EventError;

/// The first bytes of an HTTP response, read as a frame length.
const HTTP: u64 = u32::from_le_bytes(*b"HTTP") as u64;

fn too_large(len: u64, max: u64) -> String {
    match len {
        HTTP => "the peer speaks HTTP: this may be the admin port; the client port is usually one lower".to_owned(),
        _ => format!("a frame of {len} bytes is over the limit of {max}"),
    }
}

/// An error in decoding a frame, request or reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum DecodeError {
    /// A header announces a length over the limit. Nothing was allocated, and the next frame boundary is unknown.
    #[error("{}", too_large(*len, *max))]
    FrameTooLarge {
        /// Bytes that the header announces.
        len: u64,
        /// The limit.
        max: u64,
    },
    /// An operation that this version does not know, or a request where a reply was due.
    #[error("operation {0:#04x} is not known")]
    UnknownOp(u8),
    /// Flags that this version does not know.
    #[error("{what} has unknown flags {flags:#x}")]
    UnknownFlags {
        /// The structure that has the flags.
        what: &'static str,
        /// All of its flags.
        flags: u32,
    },
    /// An enumeration value that this version does not know.
    #[error("unknown {what}: {code}")]
    UnknownNumber {
        /// The field.
        what: &'static str,
        /// The number.
        code: u64,
    },
    /// The bytes end early.
    #[error("the message body is truncated")]
    TooShort,
    /// The body has trailing bytes.
    #[error("the message body has {extra} trailing bytes")]
    TooLong {
        /// Bytes left over.
        extra: u64,
    },
    /// A number outside what its field allows.
    #[error("{what} is out of range: {value}")]
    OutOfRange {
        /// The field.
        what: &'static str,
        /// Its value.
        value: u64,
    },
    /// A count that is encoded correctly and does not fit 32 bits. A server refuses the request and keeps the connection.
    #[error("{what} is {value}, over the limit of {}", u32::MAX)]
    CountTooLarge {
        /// The field.
        what: &'static str,
        /// Its value.
        value: u64,
    },
    /// A request has too many items. A server refuses it and keeps the connection.
    #[error("the request has more than {max} {what}")]
    TooMany {
        /// The items.
        what: &'static str,
        /// The limit.
        max: u64,
    },
    /// Bytes that should be UTF-8 and are not.
    #[error("{what} is not UTF-8")]
    NotText {
        /// The field.
        what: &'static str,
    },
    /// A hello without the magic number: the peer uses another protocol.
    #[error("{0:#010x} is not the magic number of this protocol")]
    BadMagic(u32),
    /// A snapshot delta refers to a base other than the receiver's. Applying it would hide or show the wrong versions.
    /// Discard this connection's snapshots and request a full one.
    #[error("snapshot {new} is a delta from snapshot {named}, but the local base is {have:?}")]
    WrongBase {
        /// Number of the snapshot sent.
        new: u64,
        /// Number of the base it was made from.
        named: u64,
        /// Number of the receiver's base, if it has one.
        have: Option<u64>,
    },
    /// The reconstructed snapshot differs from the sender's. Discard it and request a full one.
    #[error("snapshot {number} has digest {computed:#018x}, but the sender computed {sent:#018x}")]
    DigestMismatch {
        /// Number of the snapshot.
        number: u64,
        /// Digest of the reconstructed snapshot.
        computed: u64,
        /// Digest that came with it.
        sent: u64,
    },
}

impl DecodeError {
    /// The error code with which a server replies.
    pub fn code(&self) -> ErrorCode {
        match self {
            DecodeError::FrameTooLarge { .. } => ErrorCode::FrameTooLarge,
            DecodeError::UnknownOp(_) => ErrorCode::UnknownOp,
            DecodeError::BadMagic(_) => ErrorCode::NotHello,
            DecodeError::CountTooLarge { .. } | DecodeError::TooMany { .. } => ErrorCode::LimitExceeded,
            _ => ErrorCode::Malformed,
        }
    }

    /// The values of `asked` and `limit` in the [`ErrorReply`](crate::ErrorReply) for this error.
    pub fn numbers(&self) -> (u64, u64) {
        match *self {
            DecodeError::FrameTooLarge { len, max } => (len, max),
            DecodeError::UnknownOp(op) => (u64::from(op), 0),
            DecodeError::CountTooLarge { value, .. } => (value, u32::MAX.into()),
            DecodeError::TooMany { max, .. } => (max + 1, max),
            _ => (0, 0),
        }
    }
}

impl From<EventError> for DecodeError {
    fn from(error: EventError) -> DecodeError {
        match error {
            EventError::TooShort => DecodeError::TooShort,
            _ => DecodeError::OutOfRange { what: "varint", value: u64::MAX },
        }
    }
}

/// The reason why a server rejected a request. The numbers never change; `PROTOCOL.md` says how to handle each.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
#[non_exhaustive]
pub enum ErrorCode {
    /// The announced frame is over the limit. Closes the connection.
    FrameTooLarge,
    /// The operation is not known to this server. The connection stays open.
    UnknownOp,
    /// The server supports no version in the client's range. Closes the connection.
    BadVersion,
    /// Something other than a hello came first, or a second hello. Closes the connection.
    NotHello,
    /// The body is invalid for its operation; no part of the frame was executed. Closes the connection.
    Malformed,
    /// A count is over its limit; nothing was done. The connection stays open.
    LimitExceeded,
    /// Temporary overload; nothing was done. Retry after a pause.
    Overloaded,
    /// There is no disk space for a new log segment; nothing was done. Retry when there is space.
    DiskFull,
    /// The server is stopping. Reconnect and settle in-doubt commits.
    ShuttingDown,
    /// The server's sequencer ID is not the one that the client expects.
    WrongStore,
    /// This member is not the leader; nothing was done. The message is the leader's client address, or empty if no
    /// leader is known. With request ID 0, the member has just lost leadership, and unanswered requests are in doubt.
    /// Closes.
    NotLeader,
    /// The token is unknown or does not permit the request. [`ErrorReply::asked`] is the number of the required
    /// [`Role`], and [`ErrorReply::limit`] that of the client's role, or 0. Closes if it replies to the hello.
    ///
    /// [`Role`]: crate::Role
    /// [`ErrorReply::asked`]: crate::ErrorReply::asked
    /// [`ErrorReply::limit`]: crate::ErrorReply::limit
    Unauthorized,
    /// The log failed and the server is exiting. Settle in-doubt commits once a server is available.
    LogFailed,
    /// The connection limit is reached. Closes the connection.
    TooManyConnections,
    /// The client does not read its replies. Closes the connection.
    SlowReader,
    /// A begin with priority has waited for as long as it allowed, and got no transaction. Send it again at once.
    StillQueued,
    /// A code of a newer server.
    Other(u16),
}

/// Every code of this version with its number.
const CODES: [(ErrorCode, u16); 16] = [
    (ErrorCode::FrameTooLarge, 1),
    (ErrorCode::UnknownOp, 2),
    (ErrorCode::BadVersion, 3),
    (ErrorCode::NotHello, 4),
    (ErrorCode::Malformed, 5),
    (ErrorCode::LimitExceeded, 6),
    (ErrorCode::Overloaded, 7),
    (ErrorCode::DiskFull, 8),
    (ErrorCode::ShuttingDown, 9),
    (ErrorCode::WrongStore, 10),
    (ErrorCode::NotLeader, 11),
    (ErrorCode::Unauthorized, 12),
    (ErrorCode::LogFailed, 13),
    (ErrorCode::TooManyConnections, 14),
    (ErrorCode::SlowReader, 15),
    (ErrorCode::StillQueued, 16),
];

impl ErrorCode {
    /// The number on the wire.
    pub fn to_u16(self) -> u16 {
        match self {
            ErrorCode::Other(number) => number,
            code => CODES.iter().find(|(known, _)| *known == code).map_or(0, |(_, number)| *number),
        }
    }

    /// The code with this number.
    pub fn from_u16(number: u16) -> ErrorCode {
        CODES.iter().find(|(_, known)| *known == number).map_or(ErrorCode::Other(number), |(code, _)| *code)
    }

    /// True if the connection closes after this error.
    pub fn closes(self) -> bool {
        use ErrorCode::*;
        matches!(
            self,
            FrameTooLarge
                | BadVersion
                | NotHello
                | Malformed
                | ShuttingDown
                | NotLeader
                | LogFailed
                | TooManyConnections
                | SlowReader
        )
    }

    /// True if the same request may succeed later, here or after connecting again.
    pub fn is_retryable(self) -> bool {
        use ErrorCode::*;
        matches!(self, Overloaded | DiskFull | ShuttingDown | NotLeader | LogFailed | TooManyConnections | SlowReader)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_codes_round_trip() {
        for (code, number) in CODES {
            assert_eq!(code.to_u16(), number);
            assert_eq!(ErrorCode::from_u16(number), code);
        }
        assert_eq!(ErrorCode::from_u16(999), ErrorCode::Other(999));
        assert_eq!(ErrorCode::Other(999).to_u16(), 999);
    }
}
