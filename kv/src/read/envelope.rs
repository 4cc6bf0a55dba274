//! The *envelope*, in which a value of a logged database carries its own deadline.
//!
//! ```text
//! envelope = marker, 16 fixed bytes · deadline u64, big-endian · the application's value
//! ```
//!
//! The deadline is a write pointer, and the value has expired for every reader whose time is above it. Stores, the
//! feed, caches, moves and backups treat an envelope as any other value. Only the code that hands values to an
//! application opens it: a [`Reader`](super::Reader), a table server's reads from memory, and the feed's consumers.
//!
//! A value without a deadline is stored as it is, unless it would pass for an envelope. Such a value is put into an
//! envelope whose deadline is [`NEVER`], so an application can store any bytes.

use std::borrow::Cow;

use seriatim_core::WritePointer;

/// These bytes were drawn at random. They are stored, and must not change.
const MARKER: [u8; 16] = *b"\xf9\x5e\xc1\x7a\x93\x2d\xe8\x46\xb7\x0c\xd4\x61\x8f\x35\xaa\x1b";
/// The bytes that an envelope adds to its value.
pub(crate) const HEADER_BYTES: usize = MARKER.len() + size_of::<u64>();
/// The stored deadline of a value that has none.
const NEVER: u64 = u64::MAX;

/// The contents of a stored value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Opened<'a> {
    /// The application's value.
    pub value: &'a [u8],
    /// The last time at which the value is alive, if the value has a time to live of its own.
    pub deadline: Option<WritePointer>,
}

impl<'a> Opened<'a> {
    /// The application's value, unless its deadline is before `now`.
    pub fn alive_at(self, now: WritePointer) -> Option<&'a [u8]> {
        self.deadline.is_none_or(|deadline| now <= deadline).then_some(self.value)
    }
}

/// Whether a stored value is an envelope.
#[inline(always)]
pub(crate) fn is_envelope(stored: &[u8]) -> bool {
    stored.len() >= HEADER_BYTES && stored.first_chunk() == Some(&MARKER)
}

/// Takes a stored value apart. A value that is no envelope has no deadline.
#[inline]
pub(crate) fn open(stored: &[u8]) -> Opened<'_> {
    if !is_envelope(stored) {
        return Opened { value: stored, deadline: None };
    }
    let (header, value) = stored.split_at(HEADER_BYTES);
    let deadline = u64::from_be_bytes(*header.last_chunk().expect("a header ends with the deadline"));
    Opened { value, deadline: (deadline != NEVER).then_some(WritePointer(deadline)) }
}

/// The bytes that are stored for a value with this deadline.
#[inline]
pub(crate) fn seal(value: &[u8], deadline: Option<WritePointer>) -> Cow<'_, [u8]> {
    if deadline.is_none() && !is_envelope(value) {
        return Cow::Borrowed(value);
    }
    let deadline = deadline.map_or(NEVER, |deadline| deadline.0);
    Cow::Owned([&MARKER[..], &deadline.to_be_bytes(), value].concat())
}

/// Moves the deadline of a stored value, if it has one, to a later time.
pub(crate) fn postpone(stored: &mut [u8], pointers: u64) {
    if let Some(deadline) = open(stored).deadline {
        stored[MARKER.len()..HEADER_BYTES].copy_from_slice(&deadline.0.saturating_add(pointers).to_be_bytes());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_value_comes_out_as_it_went_in() {
        let nested = seal(b"inner", Some(WritePointer(3))).into_owned();
        for value in [&b""[..], b"plain", &MARKER, &nested[..HEADER_BYTES], &nested] {
            for deadline in [None, Some(WritePointer(0)), Some(WritePointer(7))] {
                assert_eq!(open(&seal(value, deadline)), Opened { value, deadline });
            }
        }
    }
}
