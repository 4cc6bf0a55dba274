//! The writes of a transaction, in requests and in the feed.

use super::ITEMS_MAX;
use crate::bytes::{Reader, put_blob, put_text, put_u64};
use crate::error::DecodeError;

/// One write. All but a message start with table and key.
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
}

impl<'a> Write<'a> {
    /// `None` for a message.
    pub fn table(&self) -> Option<&'a str> {
        match *self {
            Write::Put(table, ..) | Write::Delete(table, _) | Write::Add(table, ..) | Write::Set(table, ..) => {
                Some(table)
            }
            Write::Emit(..) => None,
        }
    }

    /// Appends it to a body.
    pub fn put(&self, body: &mut Vec<u8>) {
        let (tag, name, bytes) = match *self {
            Write::Put(table, key, _) => (0, table, key),
            Write::Delete(table, key) => (1, table, key),
            Write::Add(table, key, _) => (2, table, key),
            Write::Set(table, key, _) => (3, table, key),
            Write::Emit(topic, payload) => (4, topic, payload),
        };
        body.push(tag);
        put_text(body, name);
        put_blob(body, bytes);
        match *self {
            Write::Put(.., value) => put_blob(body, value),
            Write::Add(.., number) | Write::Set(.., number) => put_u64(body, number as u64),
            Write::Delete(..) | Write::Emit(..) => {}
        }
    }

    pub(super) fn take(reader: &mut Reader<'a>) -> Result<Write<'a>, DecodeError> {
        let (tag, name, bytes) = (reader.u8()?, reader.text("table or topic")?, reader.blob()?);
        Ok(match tag {
            0 => Write::Put(name, bytes, reader.blob()?),
            1 => Write::Delete(name, bytes),
            2 => Write::Add(name, bytes, reader.u64()? as i64),
            3 => Write::Set(name, bytes, reader.u64()? as i64),
            4 => Write::Emit(name, bytes),
            _ => return Err(DecodeError::UnknownNumber { what: "write", code: tag.into() }),
        })
    }
}

/// The writes of a request, as [`Write::put`] has encoded them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Writes<'a>(pub &'a [u8]);

impl<'a> Writes<'a> {
    pub(super) fn take(reader: &mut Reader<'a>) -> Result<Writes<'a>, DecodeError> {
        let writes = Writes(reader.0);
        for _ in 0..ITEMS_MAX {
            if reader.is_empty() {
                break;
            }
            Write::take(reader)?;
        }
        if reader.is_empty() { Ok(writes) } else { Err(DecodeError::TooMany { what: "writes", max: ITEMS_MAX as u64 }) }
    }

    /// Each write, in order.
    pub fn iter(self) -> impl Iterator<Item = Write<'a>> {
        let mut reader = Reader(self.0);
        std::iter::from_fn(move || if reader.is_empty() { None } else { Write::take(&mut reader).ok() })
    }
}
