//! The writes of a transaction, in requests and in the feed.

use std::num::NonZeroU64;

use super::ITEMS_MAX;
use super::claim::Fingerprint;
use super::conditions::{Bounds, Expected};
use crate::bytes::{Reader, put_blob, put_text, put_u64, put_varint};
use crate::error::DecodeError;

/// The tag of a put with a time to live, which only an extended request may have.
const EXPIRING_PUT: u8 = 5;
/// The tag of a new job without its ID. Only a fingerprint has it: in requests the code is retired, and must never get
/// another meaning.
const ENQUEUE_WITHOUT_ID: u8 = 6;
/// The tag of a new job, which only an extended request may have.
const ENQUEUE: u8 = 7;
const INSERT: u8 = 8;
const EXPECT: u8 = 9;
const ADD_WITHIN: u8 = 10;
/// The tag of a claim, which only an extended request may have.
const CLAIM: u8 = 11;
const ADD_AND_GET: u8 = 12;
const APPEND: u8 = 13;

/// Whether a message may have claims, and puts with a [`Timing`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum ExtendedWrites {
    Refused,
    Allowed,
}

/// The time that an extended request can give a put.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Timing {
    /// The key expires after this many ms.
    ExpiresAfter(NonZeroU64),
    /// The value is a job, which is due after this many ms. The put's key is the text of the job's
    /// [ID](super::jobs::JobId).
    DueAfter(u64),
}

/// One write. All but a message and a claim start with table and key.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Write<'a> {
    /// A value.
    Put(&'a str, &'a [u8], &'a [u8]),
    /// A deletion.
    Delete(&'a str, &'a [u8]),
    /// An amount to add to a counter.
    Add(&'a str, &'a [u8], i64),
    /// The value of a counter.
    Set(&'a str, &'a [u8], i64),
    /// A message: topic and payload.
    Emit(&'a str, &'a [u8]),
    /// A value for a key that must be absent.
    Insert(&'a str, &'a [u8], &'a [u8]),
    /// A condition alone, which writes nothing.
    Expect(&'a str, &'a [u8], Expected<'a>),
    /// An amount to add to a counter, whose total must then be within the bounds.
    AddWithin(&'a str, &'a [u8], i64, Bounds),
    /// The same, and the result of the commit has the total.
    AddAndGet(&'a str, &'a [u8], i64, Bounds),
    /// A value for a new key: the given prefix, followed by a number that grows with the order of commits. The result of the
    /// commit has the number.
    Append(&'a str, &'a [u8], &'a [u8]),
    /// The claim of an idempotency key: the key, the request that it stands for, and the result.
    Claim(&'a [u8], Fingerprint, &'a [u8]),
}

impl<'a> Write<'a> {
    /// `None` for a message and a claim.
    pub fn table(&self) -> Option<&'a str> {
        match *self {
            Write::Put(table, ..) | Write::Delete(table, _) | Write::Add(table, ..) | Write::Set(table, ..) => {
                Some(table)
            }
            Write::Insert(table, ..) | Write::Expect(table, ..) | Write::AddWithin(table, ..) => Some(table),
            Write::AddAndGet(table, ..) | Write::Append(table, ..) => Some(table),
            Write::Emit(..) | Write::Claim(..) => None,
        }
    }

    /// Whether the feed has writes of this kind. It shows each other kind as the put or the add that it has led to, or not at all.
    pub(super) fn is_of_feed(&self) -> bool {
        matches!(self, Write::Put(..) | Write::Delete(..) | Write::Add(..) | Write::Set(..) | Write::Emit(..))
    }

    /// Appends it to a body.
    pub fn put(&self, body: &mut Vec<u8>) {
        let (tag, name, bytes) = match *self {
            Write::Put(table, key, _) => (0, table, key),
            Write::Delete(table, key) => (1, table, key),
            Write::Add(table, key, _) => (2, table, key),
            Write::Set(table, key, _) => (3, table, key),
            Write::Emit(topic, payload) => (4, topic, payload),
            Write::Insert(table, key, _) => (INSERT, table, key),
            Write::Expect(table, key, _) => (EXPECT, table, key),
            Write::AddWithin(table, key, ..) => (ADD_WITHIN, table, key),
            Write::AddAndGet(table, key, ..) => (ADD_AND_GET, table, key),
            Write::Append(table, prefix, _) => (APPEND, table, prefix),
            Write::Claim(key, ..) => (CLAIM, "", key),
        };
        body.push(tag);
        put_text(body, name);
        put_blob(body, bytes);
        match *self {
            Write::Put(.., value) | Write::Insert(.., value) | Write::Append(.., value) => put_blob(body, value),
            Write::Add(.., number) | Write::Set(.., number) => put_u64(body, number as u64),
            Write::Delete(..) | Write::Emit(..) => {}
            Write::Expect(.., expected) => expected.put(body),
            Write::AddWithin(.., amount, bounds) | Write::AddAndGet(.., amount, bounds) => {
                put_u64(body, amount as u64);
                bounds.put(body);
            }
            Write::Claim(_, fingerprint, result) => {
                fingerprint.put(body);
                put_blob(body, result);
            }
        }
    }

    /// Appends a put with a timing. Only an extended request may have such a write.
    pub fn put_timed(table: &str, key: &[u8], value: &[u8], timing: Timing, body: &mut Vec<u8>) {
        let (tag, time_ms) = match timing {
            Timing::ExpiresAfter(ms) => (EXPIRING_PUT, ms.get()),
            Timing::DueAfter(ms) => (ENQUEUE, ms),
        };
        body.push(tag);
        put_text(body, table);
        put_blob(body, key);
        put_blob(body, value);
        put_varint(body, time_ms);
    }

    /// Appends the bytes from which the [fingerprint](super::Fingerprint::of_write) of an enqueue is made. They lack the
    /// job's ID, because a repetition has another one.
    pub fn put_enqueue_for_fingerprint(queue: &str, payload: &[u8], delay_ms: u64, bytes: &mut Vec<u8>) {
        bytes.push(ENQUEUE_WITHOUT_ID);
        put_text(bytes, queue);
        put_blob(bytes, payload);
        put_varint(bytes, delay_ms);
    }

    /// Takes a write, and its timing.
    #[inline(always)]
    pub(super) fn take(
        reader: &mut Reader<'a>,
        extended: ExtendedWrites,
    ) -> Result<(Write<'a>, Option<Timing>), DecodeError> {
        let (tag, name, bytes) = (reader.u8()?, reader.text("table or topic")?, reader.blob()?);
        let write = match tag {
            0 => Write::Put(name, bytes, reader.blob()?),
            1 => Write::Delete(name, bytes),
            2 => Write::Add(name, bytes, reader.u64()? as i64),
            3 => Write::Set(name, bytes, reader.u64()? as i64),
            4 => Write::Emit(name, bytes),
            INSERT => Write::Insert(name, bytes, reader.blob()?),
            EXPECT => Write::Expect(name, bytes, Expected::take(reader)?),
            ADD_WITHIN => Write::AddWithin(name, bytes, reader.u64()? as i64, Bounds::take(reader)?),
            ADD_AND_GET => Write::AddAndGet(name, bytes, reader.u64()? as i64, Bounds::take(reader)?),
            APPEND => Write::Append(name, bytes, reader.blob()?),
            CLAIM if extended == ExtendedWrites::Allowed && name.is_empty() => {
                Write::Claim(bytes, Fingerprint::take(reader)?, reader.blob()?)
            }
            EXPIRING_PUT if extended == ExtendedWrites::Allowed => {
                let put = Write::Put(name, bytes, reader.blob()?);
                return match NonZeroU64::new(reader.varint()?) {
                    None => Err(DecodeError::OutOfRange { what: "time to live", value: 0 }),
                    Some(ms) => Ok((put, Some(Timing::ExpiresAfter(ms)))),
                };
            }
            ENQUEUE if extended == ExtendedWrites::Allowed => {
                let put = Write::Put(name, bytes, reader.blob()?);
                return Ok((put, Some(Timing::DueAfter(reader.varint()?))));
            }
            _ => return Err(DecodeError::UnknownNumber { what: "write", code: tag.into() }),
        };
        Ok((write, None))
    }
}

/// The writes of a request, as [`Write::put`] and [`Write::put_timed`] have encoded them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Writes<'a>(pub &'a [u8]);

/// What a request's writes add to the bookkeeping of their transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct WriteCounts {
    /// The number of writes.
    pub writes: usize,
    /// The number of writes whose table is not that of the write before. The first write is one of them.
    pub changes_of_table: usize,
}

impl<'a> Writes<'a> {
    /// Validates the writes, and counts them.
    #[inline]
    pub(super) fn check(self, extended: ExtendedWrites) -> Result<WriteCounts, DecodeError> {
        let mut reader = Reader(self.0);
        let mut counts = WriteCounts::default();
        let mut previous_table = None;
        while !reader.is_empty() {
            if counts.writes == ITEMS_MAX {
                return Err(DecodeError::TooMany { what: "writes", max: ITEMS_MAX as u64 });
            }
            let table = Some(Write::take(&mut reader, extended)?.0.table());
            counts.writes += 1;
            counts.changes_of_table += usize::from(previous_table != table);
            previous_table = table;
        }
        Ok(counts)
    }

    /// Whether one of the writes is a job.
    pub(super) fn has_job(self) -> bool {
        self.with_timings().any(|(_, timing)| matches!(timing, Some(Timing::DueAfter(_))))
    }

    /// Each write, in order. A put with a timing looks like any other put.
    pub fn iter(self) -> impl Iterator<Item = Write<'a>> {
        self.with_timings().map(|(write, _)| write)
    }

    /// Each write, in order, with its timing. Only a put can have a timing.
    pub fn with_timings(self) -> impl Iterator<Item = (Write<'a>, Option<Timing>)> {
        let mut reader = Reader(self.0);
        std::iter::from_fn(move || {
            if reader.is_empty() { None } else { Write::take(&mut reader, ExtendedWrites::Allowed).ok() }
        })
    }
}
