//! Messages of admin operations: truncation, fences, image downloads and hot change IDs.

use seriatim_types::{ChangeId, HotId, WritePointer};

use crate::bytes::{Reader, put_text, put_u64, put_varint};
use crate::error::DecodeError;
use crate::outcome::take_label;

/// The maximum number of bytes of one page of an image: 1 MiB.
pub const IMAGE_PAGE_BYTES_MAX: usize = 1 << 20;

/// The result of truncating the invalid set below a pointer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Truncated {
    /// The number of transactions and intervals that were removed or trimmed.
    Done(u64),
    /// Nothing was removed: this transaction is below the pointer, is open, and may still become invalid.
    InProgress(WritePointer),
}

impl Truncated {
    pub(crate) fn encode(self, body: &mut Vec<u8>) {
        match self {
            Truncated::Done(forgotten) => {
                body.push(0);
                put_varint(body, forgotten);
            }
            Truncated::InProgress(tx) => {
                body.push(1);
                put_u64(body, tx.0);
            }
        }
    }

    pub(crate) fn take(reader: &mut Reader<'_>) -> Result<Truncated, DecodeError> {
        match reader.u8()? {
            0 => Ok(Truncated::Done(reader.varint()?)),
            1 => Ok(Truncated::InProgress(reader.pointer()?)),
            code => Err(DecodeError::UnknownNumber { what: "outcome of a truncation", code: u64::from(code) }),
        }
    }
}

/// The result of a fence.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Fenced {
    /// Every transaction that was open at the time of the request has ended.
    Passed,
    /// The fence timed out with this number of those transactions still open.
    TimedOut(u64),
}

impl Fenced {
    pub(crate) fn encode(self, body: &mut Vec<u8>) {
        match self {
            Fenced::Passed => body.push(0),
            Fenced::TimedOut(open) => {
                body.push(1);
                put_varint(body, open);
            }
        }
    }

    pub(crate) fn take(reader: &mut Reader<'_>) -> Result<Fenced, DecodeError> {
        match reader.u8()? {
            0 => Ok(Fenced::Passed),
            1 => Ok(Fenced::TimedOut(reader.varint()?)),
            code => Err(DecodeError::UnknownNumber { what: "outcome of a fence", code: u64::from(code) }),
        }
    }
}

/// Asks for a part of an image of the published state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ImageRequest {
    /// The image number from an earlier page, or 0 for a new image.
    pub number: u64,
    /// The first byte asked for.
    pub offset: u64,
}

/// A part of an image, at most [`IMAGE_PAGE_BYTES_MAX`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ImagePage<'a> {
    /// The image number, for requesting the next page.
    pub number: u64,
    /// Bytes of the whole image.
    pub total: u64,
    /// The bytes from the offset that was asked for.
    pub bytes: &'a [u8],
}

impl<'a> ImagePage<'a> {
    pub(crate) fn encode(self, body: &mut Vec<u8>) {
        put_u64(body, self.number);
        put_varint(body, self.total);
        body.extend_from_slice(self.bytes);
    }

    pub(crate) fn take(reader: &mut Reader<'a>) -> Result<ImagePage<'a>, DecodeError> {
        Ok(ImagePage { number: reader.u64()?, total: reader.varint()?, bytes: reader.rest() })
    }
}

pub(crate) fn put_hot_id(body: &mut Vec<u8>, hot: &HotId) {
    put_u64(body, hot.id.0);
    put_varint(body, hot.conflicts);
    put_varint(body, hot.overestimate);
    put_text(body, hot.label.as_deref().unwrap_or_default());
}

pub(crate) fn take_hot_ids(reader: &mut Reader<'_>) -> Result<Vec<HotId>, DecodeError> {
    let mut hot = Vec::new();
    while !reader.is_empty() {
        let (id, conflicts) = (ChangeId(reader.u64()?), reader.varint()?);
        let overestimate = reader.varint()?;
        if overestimate > conflicts {
            return Err(DecodeError::OutOfRange { what: "overestimate of conflicts", value: overestimate });
        }
        hot.push(HotId { id, conflicts, overestimate, label: take_label(reader)? });
    }
    Ok(hot)
}
