//! Owner notes: the log records that say which session has begun a transaction, and with which label.
//!
//! A note has the form of [`EventKind::StoreRemoved`], for a bookmark of the sequencer that never exists.
//! Its name is [`OWN_PREFIX`], a tag and a body:
//!
//! | tag | body | meaning |
//! |---|---|---|
//! | 1 | up to 55 bytes of text | the label of the owners that follow. Each series of notes begins with this note |
//! | 2 | more text | the rest of that label |
//! | 3 | first pointer, count and session, in 9, 5 and 10 digits | the owner of consecutive transactions |
//!
//! A name has to be UTF-8, so each digit is a byte below 128. The lowest digit comes first.

use crate::event::EventKind;
use crate::pointer::WritePointer;
use crate::store::{OWN_PREFIX, STORE_NAME_BYTES_MAX};

const TAG_LABEL: u8 = 1;
const TAG_MORE_LABEL: u8 = 2;
const TAG_OWNER: u8 = 3;
const BODY_BYTES_MAX: usize = STORE_NAME_BYTES_MAX - OWN_PREFIX.len() - 1;
const DIGIT_BITS: usize = 7;
const POINTER_DIGITS: usize = 9;
const COUNT_DIGITS: usize = 5;
const SESSION_DIGITS: usize = 10;
const OWNER_DIGITS: usize = POINTER_DIGITS + COUNT_DIGITS + SESSION_DIGITS;

/// Consecutive transactions of one session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct OwnedBlock {
    /// The first one's pointer.
    pub first: WritePointer,
    /// Their number.
    pub count: u32,
    /// The session; 0 if the next run is not to know it.
    pub session: u64,
}

/// One record about owners.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum OwnerNote<'a> {
    /// The label of the owners that follow, or its start. Empty if they have none.
    Label(&'a str),
    /// The rest of that label.
    MoreLabel(&'a str),
    /// Transactions that have that label.
    Owner(OwnedBlock),
}

impl<'a> OwnerNote<'a> {
    /// The kind of its record.
    pub const KIND: u8 = EventKind::StoreRemoved as u8;

    /// The one or two notes that give a label.
    pub(crate) fn of_label(label: &'a str) -> impl Iterator<Item = OwnerNote<'a>> {
        let (start, rest) = label.split_at(label.floor_char_boundary(BODY_BYTES_MAX));
        std::iter::once(OwnerNote::Label(start)).chain((!rest.is_empty()).then_some(OwnerNote::MoreLabel(rest)))
    }

    /// Appends the payload of its record.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let mut digits = [0; OWNER_DIGITS];
        let (tag, body) = match self {
            OwnerNote::Label(text) => (TAG_LABEL, text.as_bytes()),
            OwnerNote::MoreLabel(text) => (TAG_MORE_LABEL, text.as_bytes()),
            OwnerNote::Owner(block) => {
                put_digits(&mut digits[..POINTER_DIGITS], block.first.0);
                put_digits(&mut digits[POINTER_DIGITS..][..COUNT_DIGITS], block.count.into());
                put_digits(&mut digits[POINTER_DIGITS + COUNT_DIGITS..], block.session);
                (TAG_OWNER, &digits[..])
            }
        };
        out.push((OWN_PREFIX.len() + 1 + body.len()) as u8);
        out.extend_from_slice(OWN_PREFIX.as_bytes());
        out.push(tag);
        out.extend_from_slice(body);
    }

    /// Reads a record; `None` if it is not an owner note.
    #[inline]
    pub fn decode(kind: u8, mut payload: &'a [u8]) -> Option<OwnerNote<'a>> {
        if kind != OwnerNote::KIND {
            return None;
        }
        OwnerNote::take(&mut payload).filter(|_| payload.is_empty())
    }

    /// Takes a note's payload off the front of `bytes`.
    pub(crate) fn take(bytes: &mut &'a [u8]) -> Option<OwnerNote<'a>> {
        let length = usize::from(*bytes.split_off_first()?);
        let name = bytes.split_off(..length).filter(|name| name.len() <= STORE_NAME_BYTES_MAX)?;
        let (tag, body) = name.strip_prefix(OWN_PREFIX.as_bytes())?.split_first()?;
        match *tag {
            TAG_LABEL => std::str::from_utf8(body).ok().map(OwnerNote::Label),
            TAG_MORE_LABEL => std::str::from_utf8(body).ok().map(OwnerNote::MoreLabel),
            TAG_OWNER if body.len() == OWNER_DIGITS && body.is_ascii() => Some(OwnerNote::Owner(OwnedBlock {
                first: WritePointer(number_of(&body[..POINTER_DIGITS])),
                count: number_of(&body[POINTER_DIGITS..][..COUNT_DIGITS]).try_into().ok()?,
                session: number_of(&body[POINTER_DIGITS + COUNT_DIGITS..]),
            })),
            _ => None,
        }
    }
}

#[inline]
fn put_digits(digits: &mut [u8], number: u64) {
    for (place, digit) in digits.iter_mut().enumerate() {
        *digit = (number >> (DIGIT_BITS * place)) as u8 & 0x7f;
    }
}

#[inline]
fn number_of(digits: &[u8]) -> u64 {
    digits.iter().rev().fold(0, |number, digit| number << DIGIT_BITS | u64::from(*digit))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::event::{Event, PointerContext};

    #[test]
    fn note_round_trips_and_is_the_removal_of_an_own_bookmark() {
        let label = "é".repeat(32);
        let block = OwnedBlock { first: WritePointer::MAX, count: u32::MAX, session: u64::MAX - 1 };
        let notes: Vec<_> = OwnerNote::of_label(&label).chain(OwnerNote::of_label("")).collect();
        assert_eq!(notes, [OwnerNote::Label(&label[..54]), OwnerNote::MoreLabel(&label[54..]), OwnerNote::Label("")]);
        for note in notes.into_iter().chain([OwnerNote::Owner(block)]) {
            let mut payload = Vec::new();
            note.encode(&mut payload);
            assert_eq!(OwnerNote::decode(OwnerNote::KIND, &payload), Some(note));
            let event = Event::decode(OwnerNote::KIND, &payload, &mut PointerContext::default());
            assert!(matches!(&event, Ok(Event::StoreRemoved { name }) if name.is_reserved()), "{event:?}");
        }
    }
}
