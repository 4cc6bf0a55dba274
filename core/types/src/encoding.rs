//! Varints, names, change IDs and the decoding error that events, batches and images share.

use crate::change_set::ChangeId;
use crate::store::StoreName;

/// An error in decoding an event.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum EventError {
    /// Written by a newer version.
    #[error("event kind {0} is not known to this version")]
    UnknownKind(u8),
    /// Written by a newer version.
    #[error("event flags {0:#04x} are not known to this version")]
    UnknownFlags(u8),
    /// The payload ends early.
    #[error("event payload is too short")]
    TooShort,
    /// The payload has trailing bytes.
    #[error("event payload is too long")]
    TooLong,
    /// A number beyond what its field allows.
    #[error("event holds a number out of range")]
    OutOfRange,
}

/// Appends an unsigned LEB128 varint.
#[inline]
pub fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

/// Takes an unsigned LEB128 varint off the front.
///
/// # Errors
/// If the bytes end inside it, or it is over 64 bits.
#[inline]
pub fn take_varint(bytes: &mut &[u8]) -> Result<u64, EventError> {
    let value;
    (value, *bytes) = match *bytes {
        [byte @ ..0x80, rest @ ..] => (u64::from(*byte), rest),
        longer => split_varint(longer)?,
    };
    Ok(value)
}

fn split_varint(mut bytes: &[u8]) -> Result<(u64, &[u8]), EventError> {
    let mut value = 0;
    for shift in (0..64).step_by(7) {
        let byte = take_byte(&mut bytes)?;
        if shift == 63 && byte > 1 {
            return Err(EventError::OutOfRange);
        }
        value |= u64::from(byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Ok((value, bytes));
        }
    }
    Err(EventError::OutOfRange)
}

/// Appends a length-prefixed name.
pub fn put_name(out: &mut Vec<u8>, name: &StoreName) {
    put_varint(out, name.as_str().len() as u64);
    out.extend_from_slice(name.as_str().as_bytes());
}

pub fn take_name(bytes: &mut &[u8]) -> Result<StoreName, EventError> {
    let length = usize::try_from(take_varint(bytes)?).map_err(|_| EventError::OutOfRange)?;
    let name = bytes.split_off(..length).ok_or(EventError::TooShort)?;
    let name = std::str::from_utf8(name).map_err(|_| EventError::OutOfRange)?;
    StoreName::new(name).map_err(|_| EventError::OutOfRange)
}

#[inline]
pub fn take_byte(bytes: &mut &[u8]) -> Result<u8, EventError> {
    let (first, rest) = bytes.split_first().ok_or(EventError::TooShort)?;
    *bytes = rest;
    Ok(*first)
}

/// Encoded change IDs, borrowed from a record.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct IdBytes<'a>(&'a [[u8; 8]]);

impl<'a> IdBytes<'a> {
    /// Wraps encoded IDs of 8 little-endian bytes each.
    #[inline]
    pub fn new(ids: &'a [[u8; 8]]) -> IdBytes<'a> {
        IdBytes(ids)
    }

    /// Their bytes.
    #[inline]
    pub fn bytes(&self) -> &'a [[u8; 8]] {
        self.0
    }

    /// The IDs in order.
    #[inline]
    pub fn iter(&self) -> impl ExactSizeIterator<Item = ChangeId> + Clone + 'a {
        self.0.iter().map(|bytes| ChangeId(u64::from_le_bytes(*bytes)))
    }
}
