//! Why a transaction is invalid.

/// Why a transaction became invalid.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
#[repr(u8)]
pub enum InvalidCause {
    /// Its client or an operator invalidated it.
    Asked = 1,
    /// Its deadline passed.
    Expired = 2,
    /// Its client disconnected and did not reconnect within the grace period.
    Disconnected = 3,
    /// A settle request for an in-doubt commit found it still open.
    Settled = 4,
    /// It was LONG and aborted.
    LongAborted = 5,
    /// Its pointer may have been issued before a crash, but no begin was logged.
    Unaccounted = 6,
}

impl InvalidCause {
    /// The cause with this number on disk or on the wire.
    #[inline]
    pub fn from_u8(code: u8) -> Option<InvalidCause> {
        use InvalidCause::*;
        [Asked, Expired, Disconnected, Settled, LongAborted, Unaccounted].into_iter().find(|c| *c as u8 == code)
    }
}
