//! The parts of a query, which reads keys and ranges of several tables in one request, and their results.

use crate::bytes::{Reader, put_blob, put_text, put_u64, put_varint};
use crate::error::DecodeError;
use crate::feed::{put_option, take_option};
use crate::stores::take_bool;
use crate::tables::ITEMS_MAX;
use crate::tables::operands::{Keys, Range, SpareKeys};

/// The most parts in a query.
pub const PARTS_MAX: usize = 256;

/// One read of a query, or the deletion of a range.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Part<'a> {
    /// Reads values.
    Values(Keys<'a>),
    /// Reads counters.
    Counters(Keys<'a>),
    /// Reads keys with their values.
    Entries(Selection<'a>),
    /// Reads keys alone.
    Keys(Selection<'a>),
    /// Counts keys.
    Size(Selection<'a>),
    /// Deletes keys, and counts them.
    Delete(Selection<'a>),
}

/// The first or the last keys of a range.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Selection<'a> {
    /// The range. A limit of 0 selects all its keys.
    pub range: Range<'a>,
    /// Whether the keys are taken from the end of the range, in descending order.
    pub is_reverse: bool,
    /// The cursor of an earlier result, after which the keys are taken, or empty.
    pub cursor: &'a str,
}

/// The result of a [`Part`]. It may cover only the first keys. An empty cursor says that the range has no further key.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PartResult {
    /// The values of the first keys.
    Values(Vec<Option<Vec<u8>>>),
    /// The counters of the first keys.
    Counters(Vec<i64>),
    /// Keys with their values, and the cursor.
    Entries(Vec<(Vec<u8>, Vec<u8>)>, String),
    /// Keys, and the cursor.
    Keys(Vec<Vec<u8>>, String),
    /// The number of keys that were counted or deleted, and the cursor.
    Count(u64, String),
    /// Entries or keys that a server has encoded already, and the cursor. Decoding never returns this variant.
    Encoded(EncodedItems, String),
}

/// The entries or the keys of a result, in the form in which they are sent. A server needs no allocation for each.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EncodedItems {
    count: usize,
    bytes: Vec<u8>,
    /// The place of the last key in `bytes`.
    last_key: std::ops::Range<usize>,
}

impl EncodedItems {
    /// Makes room for further items, whose keys and values have `bytes` together.
    pub fn reserve(&mut self, count: usize, bytes: usize) {
        // Most keys and values need at most two bytes for their length.
        self.bytes.reserve(bytes + 4 * count);
    }

    /// Adds an entry, or only a key if there is no `value`. All items of a result must be alike in that.
    #[inline]
    pub fn push(&mut self, key: &[u8], value: Option<&[u8]>) {
        self.count += 1;
        put_blob(&mut self.bytes, key);
        self.last_key = self.bytes.len() - key.len()..self.bytes.len();
        if let Some(value) = value {
            put_blob(&mut self.bytes, value);
        }
    }

    /// The number of items.
    pub fn count(&self) -> usize {
        self.count
    }

    /// The key of the last item, if there is any item.
    pub fn last_key(&self) -> Option<&[u8]> {
        (self.count > 0).then(|| &self.bytes[self.last_key.clone()])
    }
}

impl<'a> Part<'a> {
    /// The first part of a query whose client need not know whether further keys follow a limit. A server of an earlier
    /// release takes it for a read of no values, so `table` must be one that the client may read.
    pub fn limit_mark(table: &'a str) -> Part<'a> {
        Part::Values(Keys { table, keys: Vec::new() })
    }

    /// Whether this part, as the first of several, is a [limit mark](Part::limit_mark).
    pub fn is_limit_mark(&self) -> bool {
        matches!(self, Part::Values(Keys { keys, .. }) if keys.is_empty())
    }

    /// The name of the part's table.
    pub fn table(&self) -> &'a str {
        match self {
            Part::Values(keys) | Part::Counters(keys) => keys.table,
            Part::Entries(selection) | Part::Keys(selection) | Part::Size(selection) | Part::Delete(selection) => {
                selection.range.table
            }
        }
    }

    /// The number of single keys that the part names.
    pub fn key_count(&self) -> usize {
        match self {
            Part::Values(keys) | Part::Counters(keys) => keys.keys.len(),
            _ => 0,
        }
    }

    /// Whether `result` leaves nothing of this part for a further request.
    pub fn is_finished_by(&self, result: &PartResult) -> bool {
        match self {
            Part::Values(keys) | Part::Counters(keys) => result.count() == keys.keys.len() as u64,
            Part::Entries(selection) | Part::Keys(selection) | Part::Size(selection) | Part::Delete(selection) => {
                result.cursor().is_empty() || (selection.range.limit > 0 && result.count() == selection.range.limit)
            }
        }
    }

    pub(super) fn take_all(reader: &mut Reader<'a>) -> Result<Vec<Part<'a>>, DecodeError> {
        let count = reader.varint()?;
        if count == 0 {
            return Err(DecodeError::OutOfRange { what: "parts of a query", value: 0 });
        } else if count > PARTS_MAX as u64 {
            return Err(DecodeError::TooMany { what: "parts of a query", max: PARTS_MAX as u64 });
        }
        let mut parts = Vec::new();
        let mut keys = 0;
        for _ in 0..count {
            let part = Part::take(reader)?;
            keys += part.key_count();
            if keys > ITEMS_MAX {
                return Err(DecodeError::TooMany { what: "keys", max: ITEMS_MAX as u64 });
            }
            parts.push(part);
        }
        Ok(parts)
    }

    fn take(reader: &mut Reader<'a>) -> Result<Part<'a>, DecodeError> {
        Ok(match reader.u8()? {
            0 => Part::Values(Keys::take(reader, &mut SpareKeys::default())?),
            1 => Part::Counters(Keys::take(reader, &mut SpareKeys::default())?),
            2 => Part::Entries(Selection::take(reader)?),
            3 => Part::Keys(Selection::take(reader)?),
            4 => Part::Size(Selection::take(reader)?),
            5 => Part::Delete(Selection::take(reader)?),
            code => return Err(DecodeError::UnknownNumber { what: "part of a query", code: code.into() }),
        })
    }

    pub(super) fn put(&self, body: &mut Vec<u8>) {
        match self {
            Part::Values(keys) => keys.put(0, body),
            Part::Counters(keys) => keys.put(1, body),
            Part::Entries(selection) => selection.put(2, body),
            Part::Keys(selection) => selection.put(3, body),
            Part::Size(selection) => selection.put(4, body),
            Part::Delete(selection) => selection.put(5, body),
        }
    }
}

impl<'a> Selection<'a> {
    fn take(reader: &mut Reader<'a>) -> Result<Selection<'a>, DecodeError> {
        let range = Range::take_any(reader)?;
        let is_reverse = take_bool(reader)?;
        Ok(Selection { range, is_reverse, cursor: reader.text("cursor")? })
    }

    fn put(&self, code: u8, body: &mut Vec<u8>) {
        self.range.put(code, body);
        body.push(self.is_reverse.into());
        put_text(body, self.cursor);
    }
}

impl PartResult {
    /// The number of keys that the result covers.
    pub fn count(&self) -> u64 {
        match self {
            PartResult::Values(values) => values.len() as u64,
            PartResult::Counters(counters) => counters.len() as u64,
            PartResult::Entries(entries, _) => entries.len() as u64,
            PartResult::Keys(keys, _) => keys.len() as u64,
            PartResult::Count(count, _) => *count,
            PartResult::Encoded(items, _) => items.count as u64,
        }
    }

    /// The cursor after the result's last key. It is empty if there is no further key, and for single keys.
    pub fn cursor(&self) -> &str {
        match self {
            PartResult::Values(_) | PartResult::Counters(_) => "",
            PartResult::Entries(_, cursor)
            | PartResult::Keys(_, cursor)
            | PartResult::Count(_, cursor)
            | PartResult::Encoded(_, cursor) => cursor,
        }
    }

    pub(super) fn put(&self, body: &mut Vec<u8>) {
        if !matches!(self, PartResult::Values(_) | PartResult::Counters(_)) {
            put_text(body, self.cursor());
        }
        put_varint(body, self.count());
        match self {
            PartResult::Values(values) => {
                for value in values {
                    put_option(body, value.as_deref(), put_blob);
                }
            }
            PartResult::Counters(counters) => {
                for counter in counters {
                    put_u64(body, *counter as u64);
                }
            }
            PartResult::Entries(entries, _) => {
                for (key, value) in entries {
                    put_blob(body, key);
                    put_blob(body, value);
                }
            }
            PartResult::Keys(keys, _) => {
                for key in keys {
                    put_blob(body, key);
                }
            }
            PartResult::Count(..) => {}
            PartResult::Encoded(items, _) => body.extend_from_slice(&items.bytes),
        }
    }

    pub(super) fn take(part: &Part<'_>, reader: &mut Reader<'_>) -> Result<PartResult, DecodeError> {
        let (cursor, count_max) = match part {
            Part::Values(keys) | Part::Counters(keys) => (String::new(), keys.keys.len() as u64),
            Part::Entries(selection) | Part::Keys(selection) | Part::Size(selection) | Part::Delete(selection) => {
                let limit = selection.range.limit;
                (reader.text("cursor")?.to_owned(), if limit == 0 { u64::MAX } else { limit })
            }
        };
        let count = reader.varint()?;
        if count > count_max {
            return Err(DecodeError::TooMany { what: "results", max: count_max });
        }
        let bytes = |reader: &mut Reader<'_>| reader.blob().map(<[u8]>::to_vec);
        Ok(match part {
            Part::Values(_) => PartResult::Values(repeat(count, || take_option(reader, bytes))?),
            Part::Counters(_) => PartResult::Counters(repeat(count, || Ok(reader.u64()? as i64))?),
            Part::Entries(_) => PartResult::Entries(repeat(count, || Ok((bytes(reader)?, bytes(reader)?)))?, cursor),
            Part::Keys(_) => PartResult::Keys(repeat(count, || bytes(reader))?, cursor),
            Part::Size(_) | Part::Delete(_) => PartResult::Count(count, cursor),
        })
    }
}

/// Takes `count` items. The list grows with the items that are really there, whatever the count claims.
fn repeat<T>(count: u64, mut take: impl FnMut() -> Result<T, DecodeError>) -> Result<Vec<T>, DecodeError> {
    (0..count).map(|_| take()).collect()
}
