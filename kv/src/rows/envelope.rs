//! The *envelope*, in which a value of a database carries its own deadline, its delay, or both.
//!
//! ```text
//! envelope = marker, 16 fixed bytes · deadline u64, big-endian · the application's value
//!          | marker · FF FE · delay u48, big-endian · the application's value
//!          | marker · FE · deadline in s u32 · delay in ms u24, big-endian · the application's value
//! ```
//!
//! The deadline is a write pointer, and the value has expired for every reader whose time is above it. Stores, the
//! feed, caches, moves and backups treat an envelope as any other value. Only the code that hands values to an
//! application opens it: a [`Reader`](super::Reader), a table server's reads from memory, and the feed's consumers.
//!
//! A table's time to live counts from a value's version, which is the begin of its writer, plus the value's *delay*: the
//! pointers that have passed between that begin and the put.
//!
//! A value without either is stored as it is, unless it would pass for an envelope. Such a value is put into an
//! envelope whose deadline is [`NEVER`], so an application can store any bytes.

use std::borrow::Cow;

use seriatim_core::{POINTERS_PER_MS, WritePointer};

/// These bytes were drawn at random. They are stored, and must not change.
const MARKER: [u8; 16] = *b"\xf9\x5e\xc1\x7a\x93\x2d\xe8\x46\xb7\x0c\xd4\x61\x8f\x35\xaa\x1b";
/// The bytes that an envelope adds to its value.
pub(crate) const HEADER_BYTES: usize = MARKER.len() + size_of::<u64>();
/// The stored deadline of a value that has none.
const NEVER: u64 = u64::MAX;
/// The stored form of the delay 0. As a deadline, it would be in the year 2554.
const DELAY_BASE: u64 = 0xfffe << 48;
/// The longest delay: 78 hours, which is more than any transaction lasts.
const DELAY_MAX: u64 = (1 << 48) - 1;
/// The first stored form of a deadline together with a delay. As a deadline, it would be in the year 2549.
const BOTH_FIRST: u64 = 0xfe << 56;
const BOTH_LAST: u64 = (0xff << 56) - 1;
/// The bits that a delay has beside a deadline, which are enough for 4 hours.
const SHORT_DELAY_BITS: u32 = 24;
const POINTERS_PER_SECOND: u64 = 1_000 * POINTERS_PER_MS;

/// The contents of a stored value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Opened<'a> {
    /// The application's value.
    pub value: &'a [u8],
    /// The last time at which the value is alive, if the value has a time to live of its own.
    pub deadline: Option<WritePointer>,
    /// The pointers by which the time to live of the value's table starts after the value's version.
    pub delay: u64,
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
        return Opened { value: stored, deadline: None, delay: 0 };
    }
    let (header, value) = stored.split_at(HEADER_BYTES);
    match u64::from_be_bytes(*header.last_chunk().expect("a header ends with the deadline")) {
        both @ BOTH_FIRST..=BOTH_LAST => {
            let (seconds, delay_ms) = ((both - BOTH_FIRST) >> SHORT_DELAY_BITS, both % (1 << SHORT_DELAY_BITS));
            let deadline = Some(WritePointer(seconds * POINTERS_PER_SECOND));
            Opened { value, deadline, delay: delay_ms * POINTERS_PER_MS }
        }
        deadline if deadline < DELAY_BASE => Opened { value, deadline: Some(WritePointer(deadline)), delay: 0 },
        delayed if delayed - DELAY_BASE <= DELAY_MAX => Opened { value, deadline: None, delay: delayed - DELAY_BASE },
        _ => Opened { value, deadline: None, delay: 0 },
    }
}

/// The time from which the time to live of its table counts for a stored value with this version.
#[inline]
pub(crate) fn start_of_life(version: WritePointer, stored: Option<&[u8]>) -> WritePointer {
    WritePointer(version.0.saturating_add(stored.map_or(0, |stored| open(stored).delay)))
}

/// The bytes that are stored for a value with this delay. A deadline is rounded up to a second, and is left out if it does not
/// fit beside the delay.
pub(crate) fn seal_delayed(value: &[u8], delay: u64, deadline: Option<WritePointer>) -> Vec<u8> {
    let delay_ms = delay.div_ceil(POINTERS_PER_MS);
    let times = match deadline.map(|deadline| u32::try_from(deadline.0.div_ceil(POINTERS_PER_SECOND))) {
        Some(Ok(seconds)) if delay_ms < (1 << SHORT_DELAY_BITS) => {
            BOTH_FIRST + (u64::from(seconds) << SHORT_DELAY_BITS) + delay_ms
        }
        _ => DELAY_BASE + delay.min(DELAY_MAX),
    };
    [&MARKER[..], &times.to_be_bytes(), value].concat()
}

/// The stored form of a deadline. A deadline that is centuries away must not pass for a delay.
fn encode(deadline: u64) -> [u8; 8] {
    if deadline < BOTH_FIRST { deadline } else { NEVER }.to_be_bytes()
}

/// The bytes that are stored for a value with this deadline.
#[inline]
pub fn seal(value: &[u8], deadline: Option<WritePointer>) -> Cow<'_, [u8]> {
    if deadline.is_none() && !is_envelope(value) {
        return Cow::Borrowed(value);
    }
    let deadline = deadline.map_or(NEVER, |deadline| deadline.0);
    Cow::Owned([&MARKER[..], &encode(deadline), value].concat())
}

/// Moves the deadline of a stored value, if it has one, to a later time.
pub(crate) fn postpone(stored: &mut [u8], pointers: u64) {
    if let Some(deadline) = open(stored).deadline {
        stored[MARKER.len()..HEADER_BYTES].copy_from_slice(&encode(deadline.0.saturating_add(pointers)));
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
                assert_eq!(open(&seal(value, deadline)), Opened { value, deadline, delay: 0 });
            }
            assert_eq!(open(&seal_delayed(value, 9, None)), Opened { value, deadline: None, delay: 9 });
            let both = seal_delayed(value, 9 * POINTERS_PER_MS, Some(WritePointer::at_ms(1_500)));
            let deadline = Some(WritePointer::at_ms(2_000));
            assert_eq!(open(&both), Opened { value, deadline, delay: 9 * POINTERS_PER_MS });
            assert_eq!(open(&seal(value, Some(WritePointer(BOTH_FIRST + 9)))).deadline, None);
            assert_eq!(open(&seal(value, Some(WritePointer(DELAY_BASE + 9)))).delay, 0);
        }
    }
}
