//! What several kinds of request have in common: the options of a transaction, and the keys to read.

use super::ITEMS_MAX;
use crate::bytes::{Reader, put_blob, put_text, put_varint};
use crate::error::DecodeError;
use crate::feed::{put_option, take_option};
use crate::frame::{FLAG_DEFER_SYNC, Frame};
use crate::stores::take_bool;

const SERIALIZABLE: u8 = 1;
const ONCE: u8 = 2;

/// The options of a new transaction.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Begin<'a> {
    /// Its reads are checked too.
    pub is_serializable: bool,
    /// It ends with the reply, unless that leaves something to read.
    pub is_once: bool,
    /// 0 for the default.
    pub timeout_ms: u64,
    /// The number that its retries share, or 0.
    pub run: u64,
    /// The number of its function.
    pub site: u64,
    /// Empty for that of the connection.
    pub label: &'a str,
}

/// Keys of one table.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Keys<'a> {
    /// The table.
    pub table: &'a str,
    /// At most [`ITEMS_MAX`].
    pub keys: Vec<&'a [u8]>,
}

/// The allocation of a list of keys between two requests, so that a server decodes a read without allocating.
#[derive(Debug, Default)]
pub struct SpareKeys(pub(super) Vec<&'static [u8]>);

/// The keys of a table that have a prefix and lie between two bounds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Range<'a> {
    /// The table.
    pub table: &'a str,
    /// The prefix.
    pub prefix: &'a [u8],
    /// The lower bound.
    pub start: &'a [u8],
    /// The key `start` is left out.
    pub excludes_start: bool,
    /// The upper bound, which is left out.
    pub end: Option<&'a [u8]>,
    /// The most entries; at least 1.
    pub limit: u64,
}

#[inline]
pub(super) fn check_flags(frame: &Frame<'_>) -> Result<(), DecodeError> {
    if frame.flags & !FLAG_DEFER_SYNC != 0 {
        return Err(DecodeError::UnknownFlags { what: "request", flags: frame.flags.into() });
    }
    Ok(())
}

impl<'a> Begin<'a> {
    #[inline(always)]
    pub(super) fn take(reader: &mut Reader<'a>) -> Result<Begin<'a>, DecodeError> {
        let flags = reader.u8()?;
        if flags & !(SERIALIZABLE | ONCE) != 0 {
            return Err(DecodeError::UnknownFlags { what: "begin", flags: flags.into() });
        }
        let (is_serializable, is_once) = (flags & SERIALIZABLE != 0, flags & ONCE != 0);
        let (timeout_ms, run, site) = (reader.varint()?, reader.varint()?, reader.varint()?);
        Ok(Begin { is_serializable, is_once, timeout_ms, run, site, label: reader.text("label")? })
    }

    pub(super) fn put(&self, body: &mut Vec<u8>) {
        body.push(u8::from(self.is_serializable) * SERIALIZABLE + u8::from(self.is_once) * ONCE);
        [self.timeout_ms, self.run, self.site].into_iter().for_each(|number| put_varint(body, number));
        put_text(body, self.label);
    }
}

impl<'a> Keys<'a> {
    #[inline(always)]
    pub(super) fn take(reader: &mut Reader<'a>, spare: &mut SpareKeys) -> Result<Keys<'a>, DecodeError> {
        let (table, count) = (reader.text("table")?, reader.varint()?);
        if count > ITEMS_MAX as u64 {
            return Err(DecodeError::TooMany { what: "keys", max: ITEMS_MAX as u64 });
        }
        let mut keys = std::mem::take(&mut spare.0);
        for _ in 0..count {
            keys.push(reader.blob()?);
        }
        Ok(Keys { table, keys })
    }

    pub(super) fn put(&self, action: u8, body: &mut Vec<u8>) {
        body.push(action);
        put_text(body, self.table);
        put_varint(body, self.keys.len() as u64);
        self.keys.iter().for_each(|key| put_blob(body, key));
    }
}

impl<'a> Range<'a> {
    pub(super) fn take(reader: &mut Reader<'a>) -> Result<Range<'a>, DecodeError> {
        match Range::take_any(reader)? {
            Range { limit: 0, .. } => Err(DecodeError::OutOfRange { what: "limit of a scan", value: 0 }),
            range => Ok(range),
        }
    }

    /// Takes a range whose limit may be 0.
    pub(super) fn take_any(reader: &mut Reader<'a>) -> Result<Range<'a>, DecodeError> {
        let (table, prefix, start) = (reader.text("table")?, reader.blob()?, reader.blob()?);
        let (excludes_start, end) = (take_bool(reader)?, take_option(reader, Reader::blob)?);
        Ok(Range { table, prefix, start, excludes_start, end, limit: reader.varint()? })
    }

    pub(super) fn put(&self, action: u8, body: &mut Vec<u8>) {
        body.push(action);
        [self.table.as_bytes(), self.prefix, self.start].into_iter().for_each(|bytes| put_blob(body, bytes));
        body.push(self.excludes_start.into());
        put_option(body, self.end, put_blob);
        put_varint(body, self.limit);
    }
}
