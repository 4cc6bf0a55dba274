//! Refusals. Their tags continue those of a plain commit's outcome, so a [`FeedError::Commit`] has that encoding.

use seriatim_types::CommitNumber;
use seriatim_types::feed::{FeedError, FeedLimit, TailCause, Timeline};

use super::{put_position, take_feed, take_position};
use crate::bytes::{Reader, put_text, put_u64, put_varint};
use crate::error::DecodeError;
use crate::outcome::{put_commit_error, take_commit_error, take_full};
use crate::stores::{take_bool, take_store_name};

/// The tags below this one are those of a plain commit's outcome.
const FIRST_TAG: u8 = 32;

const LIMITS: [FeedLimit; 9] = [
    FeedLimit::PieceBytes,
    FeedLimit::Pieces,
    FeedLimit::EntryBytes,
    FeedLimit::Feeds,
    FeedLimit::Holders,
    FeedLimit::HolderAge,
    FeedLimit::HolderBytes,
    FeedLimit::Follows,
    FeedLimit::MapBytes,
];

pub(super) fn put_error(body: &mut Vec<u8>, error: &FeedError) {
    match error {
        FeedError::Commit(error) => put_commit_error(body, error),
        FeedError::UnknownFeed(feed) => put_u64(tagged(body, 32), feed.0),
        FeedError::UnknownHolder(holder) => put_text(tagged(body, 33), holder.as_str()),
        FeedError::WrongKind(holder) => put_text(tagged(body, 34), holder.as_str()),
        FeedError::Dropped { holder, start } => {
            put_text(tagged(body, 35), holder.as_str());
            put_position(body, *start);
        }
        FeedError::BeforeTail { start } => put_position(tagged(body, 36), *start),
        FeedError::Ahead { end } => put_position(tagged(body, 37), *end),
        FeedError::Forked { at, settled } => {
            put_position(tagged(body, 38), *at);
            put_u64(body, settled.0);
        }
        FeedError::UnknownTimeline(timeline) => put_u64(tagged(body, 39), timeline.0),
        FeedError::TailFull { cause, bytes_max } => {
            body.push(40);
            match cause {
                TailCause::Store(store) => put_text(tagged(body, 0), store.as_str()),
                TailCause::Staged => body.push(1),
                TailCause::OtherFeed(feed) => put_u64(tagged(body, 2), feed.0),
            }
            put_varint(body, *bytes_max);
        }
        FeedError::ReplicasAbsent { holder, confirmed, replicas } => {
            put_text(tagged(body, 41), holder.as_str());
            put_varint(body, (*confirmed).into());
            put_varint(body, (*replicas).into());
        }
        FeedError::Pieces { tx, staged, named } => {
            put_u64(tagged(body, 42), tx.0);
            put_varint(body, (*staged).into());
            put_varint(body, (*named).into());
        }
        FeedError::OverLimit { what, value, max } => {
            body.extend_from_slice(&[43, *what as u8]);
            put_varint(body, *value);
            put_varint(body, *max);
        }
        FeedError::Unsupported => body.push(44),
        FeedError::Overloaded(full) => body.extend_from_slice(&[45, *full as u8]),
        FeedError::Restored { holder, at } => {
            put_text(tagged(body, 46), holder.as_str());
            put_position(body, *at);
        }
        FeedError::OtherPiece { tx, index } => {
            put_u64(tagged(body, 47), tx.0);
            put_varint(body, (*index).into());
        }
        FeedError::MapChanged => body.push(48),
        FeedError::NeedsValidation { needs_ids } => body.extend_from_slice(&[49, (*needs_ids).into()]),
        FeedError::MalformedValidation => body.push(50),
        FeedError::StaleBasis { change_id, csn } => {
            put_u64(tagged(body, 51), *change_id);
            put_varint(body, csn.0);
        }
        other => unreachable!("{other:?} has no encoding"),
    }
}

fn tagged(body: &mut Vec<u8>, tag: u8) -> &mut Vec<u8> {
    body.push(tag);
    body
}

fn take_cause(reader: &mut Reader<'_>) -> Result<TailCause, DecodeError> {
    match reader.u8()? {
        0 => take_store_name(reader).map(TailCause::Store),
        1 => Ok(TailCause::Staged),
        2 => take_feed(reader).map(TailCause::OtherFeed),
        code => Err(DecodeError::UnknownNumber { what: "cause of a full tail", code: code.into() }),
    }
}

/// Decodes a refusal or, with `take`, the result that follows tag 0.
pub(super) fn take_result<'a, T>(
    reader: &mut Reader<'a>,
    take: impl FnOnce(&mut Reader<'a>) -> Result<T, DecodeError>,
) -> Result<Result<T, FeedError>, DecodeError> {
    if reader.0.first().is_none_or(|tag| *tag < FIRST_TAG) {
        return Ok(take_commit_error(reader, take)?.map_err(FeedError::Commit));
    }
    Ok(Err(match reader.u8()? {
        32 => FeedError::UnknownFeed(take_feed(reader)?),
        33 => FeedError::UnknownHolder(take_store_name(reader)?),
        34 => FeedError::WrongKind(take_store_name(reader)?),
        35 => FeedError::Dropped { holder: take_store_name(reader)?, start: take_position(reader)? },
        36 => FeedError::BeforeTail { start: take_position(reader)? },
        37 => FeedError::Ahead { end: take_position(reader)? },
        38 => FeedError::Forked { at: take_position(reader)?, settled: reader.pointer()? },
        39 => FeedError::UnknownTimeline(Timeline(reader.u64()?)),
        40 => FeedError::TailFull { cause: take_cause(reader)?, bytes_max: reader.varint()? },
        41 => FeedError::ReplicasAbsent {
            holder: take_store_name(reader)?,
            confirmed: reader.varint_u32("number of replicas")?,
            replicas: reader.varint_u32("number of replicas")?,
        },
        42 => FeedError::Pieces {
            tx: reader.pointer()?,
            staged: reader.varint_u32("number of pieces")?,
            named: reader.varint_u32("number of pieces")?,
        },
        43 => {
            let code = reader.u8()?;
            let unknown = DecodeError::UnknownNumber { what: "limit of a feed", code: code.into() };
            let what = LIMITS.into_iter().find(|limit| *limit as u8 == code).ok_or(unknown)?;
            FeedError::OverLimit { what, value: reader.varint()?, max: reader.varint()? }
        }
        44 => FeedError::Unsupported,
        45 => FeedError::Overloaded(take_full(reader)?),
        46 => FeedError::Restored { holder: take_store_name(reader)?, at: take_position(reader)? },
        47 => FeedError::OtherPiece { tx: reader.pointer()?, index: reader.varint_u32("index of a piece")? },
        48 => FeedError::MapChanged,
        49 => FeedError::NeedsValidation { needs_ids: take_bool(reader)? },
        50 => FeedError::MalformedValidation,
        51 => FeedError::StaleBasis { change_id: reader.u64()?, csn: CommitNumber(reader.varint()?) },
        code => return Err(DecodeError::UnknownNumber { what: "refusal about a feed", code: code.into() }),
    }))
}
