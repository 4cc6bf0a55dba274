//! The requests of the feed's readers: followers, consumers, and watches of a key.

use super::TableOp;
use super::filter::{Filter, SELECTORS_MAX};
use super::operands::Begin;
use crate::bytes::{Reader, put_blob, put_text, put_varint};
use crate::error::DecodeError;
use crate::feed::{put_option, take_option};

/// A request of a feed's reader.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Follow<'a> {
    /// Its holder, or empty.
    pub holder: &'a str,
    /// Its state, from the last reply.
    pub cursor: &'a [u8],
    /// The part of the feed that it asks for. A consume and a watch must have a filter.
    pub filter: Option<Filter<'a>>,
    /// The work.
    pub action: FollowAction<'a>,
}

/// The work of a [`Follow`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FollowAction<'a> {
    /// Starts after this position, unless it is empty.
    Open(&'a str),
    /// Reads the next commits, and waits up to the given time in ms for them.
    Poll(u64),
    /// Releases the entries up to this position.
    Acknowledge(&'a str),
    /// Begins a transaction with this timeout in ms, and moves to its snapshot.
    FirstCopy(u64),
    /// Removes the holder.
    Remove,
    /// Asks for a consumer's next work, in a new transaction.
    Consume(Consume<'a>),
    /// Waits until a key has another value.
    Watch(Watch<'a>),
}

/// The options of a consumer's request for work.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Consume<'a> {
    /// The options of the transaction that takes the consumer's effects. It is not *once*.
    pub begin: Begin<'a>,
    /// The longest time to wait for work.
    pub wait_ms: u64,
    /// The most commits, and the most rows of a first copy, in the reply. At least 1.
    pub batch: u64,
    /// The tables that the server empties if the consumer has to start over. At most [`SELECTORS_MAX`].
    pub rebuilt: Vec<&'a str>,
}

/// The key that a request waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Watch<'a> {
    /// The table's name.
    pub table: &'a str,
    /// The key.
    pub key: &'a [u8],
    /// The value that the client has seen, or `None` if the key was absent.
    pub seen: Option<&'a [u8]>,
    /// The longest time to wait for another value.
    pub wait_ms: u64,
}

impl<'a> Follow<'a> {
    /// A request without a filter.
    pub fn new(holder: &'a str, cursor: &'a [u8], action: FollowAction<'a>) -> Follow<'a> {
        Follow { holder, cursor, filter: None, action }
    }

    pub(super) fn op(&self) -> TableOp {
        if self.filter.is_some() { TableOp::ExtendedFollow } else { TableOp::Follow }
    }

    pub(super) fn take(op: TableOp, reader: &mut Reader<'a>) -> Result<Follow<'a>, DecodeError> {
        let (code, holder, cursor) = (reader.u8()?, reader.text("holder")?, reader.blob()?);
        let filter = op.is_extended().then(|| Filter::take(reader)).transpose()?;
        let action = match code {
            0 => FollowAction::Open(reader.text("position")?),
            1 => FollowAction::Poll(reader.varint()?),
            2 => FollowAction::Acknowledge(reader.text("position")?),
            3 => FollowAction::FirstCopy(reader.varint()?),
            4 => FollowAction::Remove,
            5 if op.is_extended() => FollowAction::Consume(Consume::take(reader)?),
            6 if op.is_extended() => FollowAction::Watch(Watch::take(reader)?),
            _ => return Err(DecodeError::UnknownNumber { what: "action", code: code.into() }),
        };
        Ok(Follow { holder, cursor, filter, action })
    }

    pub(super) fn put(&self, body: &mut Vec<u8>) {
        let code = match self.action {
            FollowAction::Open(_) => 0,
            FollowAction::Poll(_) => 1,
            FollowAction::Acknowledge(_) => 2,
            FollowAction::FirstCopy(_) => 3,
            FollowAction::Remove => 4,
            FollowAction::Consume(_) => 5,
            FollowAction::Watch(_) => 6,
        };
        assert!(code < 5 || self.filter.is_some(), "a consume or a watch has no filter");
        body.push(code);
        put_text(body, self.holder);
        put_blob(body, self.cursor);
        if let Some(filter) = &self.filter {
            filter.put(body);
        }
        match &self.action {
            FollowAction::Open(position) | FollowAction::Acknowledge(position) => put_text(body, position),
            FollowAction::Poll(ms) | FollowAction::FirstCopy(ms) => put_varint(body, *ms),
            FollowAction::Remove => {}
            FollowAction::Consume(consume) => consume.put(body),
            FollowAction::Watch(watch) => watch.put(body),
        }
    }
}

impl<'a> Consume<'a> {
    fn take(reader: &mut Reader<'a>) -> Result<Consume<'a>, DecodeError> {
        let begin = Begin::take(reader)?;
        if begin.is_once {
            return Err(DecodeError::UnknownFlags { what: "begin of a consumer", flags: 2 });
        }
        let wait_ms = reader.varint()?;
        let batch = reader.varint()?;
        if batch == 0 {
            return Err(DecodeError::OutOfRange { what: "batch of a consumer", value: 0 });
        }
        let mut rebuilt = Vec::new();
        while !reader.is_empty() {
            if rebuilt.len() == SELECTORS_MAX {
                return Err(DecodeError::TooMany { what: "rebuilt tables", max: SELECTORS_MAX as u64 });
            }
            rebuilt.push(reader.text("table")?);
        }
        Ok(Consume { begin, wait_ms, batch, rebuilt })
    }

    fn put(&self, body: &mut Vec<u8>) {
        self.begin.put(body);
        put_varint(body, self.wait_ms);
        put_varint(body, self.batch);
        for table in &self.rebuilt {
            put_text(body, table);
        }
    }
}

impl<'a> Watch<'a> {
    fn take(reader: &mut Reader<'a>) -> Result<Watch<'a>, DecodeError> {
        let (table, key) = (reader.text("table")?, reader.blob()?);
        let seen = take_option(reader, Reader::blob)?;
        Ok(Watch { table, key, seen, wait_ms: reader.varint()? })
    }

    fn put(&self, body: &mut Vec<u8>) {
        put_text(body, self.table);
        put_blob(body, self.key);
        put_option(body, self.seen, put_blob);
        put_varint(body, self.wait_ms);
    }
}
