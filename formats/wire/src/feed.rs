//! Messages about feeds: commits with writes, and the other requests. They need [`Features::FEEDS`](crate::Features::FEEDS).
//!
//! [`Op`](crate::Op), [`Request`](crate::Request) and [`Reply`](crate::Reply) are closed sets that programs match exhaustively, so these
//! operations have types of their own. The decoders of those sets report them as unknown.

mod commits;
mod errors;
mod replies;
mod requests;

use seriatim_types::CommitNumber;
use seriatim_types::feed::{FeedId, FeedMap, FeedPosition, FeedRequest, HolderLimits, Timeline};

pub use commits::{CommitItems, Outcomes, commit, commit_item_bytes, commit_reply, put_commit_item};
pub use replies::{decode_reply, reply};
pub use requests::{put_request, request};

use crate::bytes::{Reader, put_blob, put_u64, put_varint};
use crate::error::DecodeError;
pub use crate::frame::FeedOp;
use crate::frame::{FLAG_DEFER_SYNC, Frame, FrameWriter};
use crate::stores::take_bool;

/// The longest time for which a server lets a follow wait: 60 s.
pub const FOLLOW_WAIT_MS_MAX: u32 = 60_000;
/// The greatest size limit of a page that a server applies: 4 MiB.
pub const PAGE_BYTES_MAX: u32 = 4 << 20;

/// A decoded request about feeds.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Call<'a> {
    /// See [`FeedOp::Commit`]. The items are borrowed from the frame.
    Commit(CommitItems<'a>),
    /// See [`FeedOp::Request`].
    Request(FeedRequest),
}

impl<'a> Call<'a> {
    /// Decodes and validates a whole request.
    ///
    /// # Errors
    /// If the operation is not a [`FeedOp`], or the body is invalid.
    pub fn decode(frame: &Frame<'a>) -> Result<Call<'a>, DecodeError> {
        let op = FeedOp::from_u8(frame.op).ok_or(DecodeError::UnknownOp(frame.op))?;
        if frame.flags & !FLAG_DEFER_SYNC != 0 {
            return Err(DecodeError::UnknownFlags { what: "request", flags: u32::from(frame.flags) });
        }
        match op {
            FeedOp::Commit => CommitItems::decode(frame.body).map(Call::Commit),
            FeedOp::Request => requests::decode(frame.body).map(Call::Request),
        }
    }
}

/// Appends a request whose body was built elsewhere.
///
/// # Panics
/// If the body is over [`BODY_BYTES_MAX`](crate::BODY_BYTES_MAX).
pub fn with_body(out: &mut Vec<u8>, op: FeedOp, id: u64, body: &[u8]) {
    let mut frame = FrameWriter::feed_request(out, op, id);
    frame.body().extend_from_slice(body);
    frame.finish();
}

fn take_feed(reader: &mut Reader<'_>) -> Result<FeedId, DecodeError> {
    reader.u64().map(FeedId)
}

fn take_csn(reader: &mut Reader<'_>) -> Result<CommitNumber, DecodeError> {
    reader.varint().map(CommitNumber)
}

fn put_position(body: &mut Vec<u8>, position: FeedPosition) {
    put_u64(body, position.timeline.0);
    put_varint(body, position.csn.0);
}

fn take_position(reader: &mut Reader<'_>) -> Result<FeedPosition, DecodeError> {
    Ok(FeedPosition { timeline: Timeline(reader.u64()?), csn: take_csn(reader)? })
}

fn put_limits(body: &mut Vec<u8>, limits: HolderLimits) {
    put_varint(body, limits.age_ms);
    put_varint(body, limits.bytes);
}

fn take_limits(reader: &mut Reader<'_>) -> Result<HolderLimits, DecodeError> {
    Ok(HolderLimits { age_ms: reader.varint()?, bytes: reader.varint()? })
}

fn put_map(body: &mut Vec<u8>, map: &FeedMap) {
    put_varint(body, map.id);
    put_blob(body, &map.bytes);
}

fn take_map(reader: &mut Reader<'_>) -> Result<FeedMap, DecodeError> {
    Ok(FeedMap { id: reader.varint()?, bytes: reader.blob()?.to_vec() })
}

pub(crate) fn put_option<T>(body: &mut Vec<u8>, value: Option<T>, put: impl FnOnce(&mut Vec<u8>, T)) {
    body.push(value.is_some().into());
    if let Some(value) = value {
        put(body, value);
    }
}

pub(crate) fn take_option<'a, T>(
    reader: &mut Reader<'a>,
    take: impl FnOnce(&mut Reader<'a>) -> Result<T, DecodeError>,
) -> Result<Option<T>, DecodeError> {
    take_bool(reader)?.then(|| take(reader)).transpose()
}
