//! The replies to the requests about feeds other than commits. A reply names its own kind.

use seriatim_types::feed::{FeedError, FeedInfo, FeedPage, FeedPiece, FeedReply, HolderInfo, HolderKind, Timeline};
use seriatim_types::feed::{HistoryInfo, HistoryMode, StoreHistory};
use seriatim_types::{CommitNumber, WritePointer};

use super::errors::{put_error, take_result};
use super::{
    FeedOp, put_limits, put_map, put_option, put_position, take_csn, take_feed, take_limits, take_map, take_option,
    take_position,
};
use crate::bytes::{Reader, put_blob, put_distance, put_text, put_u64, put_varint};
use crate::error::DecodeError;
use crate::frame::FrameWriter;
use crate::stores::{take_bool, take_store_name};

/// Appends the reply to a request.
pub fn reply(out: &mut Vec<u8>, id: u64, reply: &Result<FeedReply, FeedError>) {
    let mut frame = FrameWriter::feed_reply(out, FeedOp::Request, id);
    let body = frame.body();
    match reply {
        Ok(FeedReply::Done) => body.extend_from_slice(&[0, 0]),
        Ok(FeedReply::Feeds(feeds)) => {
            body.extend_from_slice(&[0, 1]);
            feeds.iter().for_each(|feed| put_info(body, feed));
        }
        Ok(FeedReply::Page(page)) => {
            body.extend_from_slice(&[0, 2]);
            put_page(body, page);
        }
        Ok(FeedReply::Held(position)) => {
            body.extend_from_slice(&[0, 3]);
            put_position(body, *position);
        }
        Ok(FeedReply::History(history)) => {
            body.extend_from_slice(&[0, 4]);
            put_history(body, history);
        }
        Ok(FeedReply::ShortBound(bound)) => {
            body.extend_from_slice(&[0, 5]);
            put_u64(body, bound.0);
        }
        Ok(other) => unreachable!("{other:?} has no encoding"),
        Err(error) => put_error(body, error),
    }
    frame.finish();
}

/// Reads the body of a reply to [`FeedOp::Request`], put together from all its frames.
///
/// # Errors
/// If it is malformed.
pub fn decode_reply(body: &[u8]) -> Result<Result<FeedReply, FeedError>, DecodeError> {
    let mut reader = Reader(body);
    let reply = take_result(&mut reader, |reader| match reader.u8()? {
        0 => Ok(FeedReply::Done),
        1 => {
            let feeds = std::iter::from_fn(|| (!reader.is_empty()).then(|| take_info(reader)));
            feeds.collect::<Result<_, _>>().map(FeedReply::Feeds)
        }
        2 => take_page(reader).map(FeedReply::Page),
        3 => take_position(reader).map(FeedReply::Held),
        4 => take_history(reader).map(FeedReply::History),
        5 => reader.pointer().map(FeedReply::ShortBound),
        code => Err(DecodeError::UnknownNumber { what: "reply about a feed", code: code.into() }),
    })?;
    reader.finish().map(|()| reply)
}

fn put_page(body: &mut Vec<u8>, page: &FeedPage) {
    put_u64(body, page.timeline.0);
    for csn in [page.start, page.last, page.complete_to] {
        put_varint(body, csn.0);
    }
    let mut before = [0; 3];
    for piece in &page.pieces {
        let numbers = [piece.csn.0, piece.tx.0, piece.at_ms];
        before.into_iter().zip(numbers).for_each(|(base, number)| put_distance(body, base, number));
        before = numbers;
        put_text(body, piece.label.as_deref().unwrap_or_default());
        put_varint(body, piece.index.into());
        put_varint(body, piece.count.into());
        put_blob(body, &piece.bytes);
    }
}

fn take_page(reader: &mut Reader<'_>) -> Result<FeedPage, DecodeError> {
    let timeline = Timeline(reader.u64()?);
    let (start, last, complete_to) = (take_csn(reader)?, take_csn(reader)?, take_csn(reader)?);
    let mut pieces = Vec::new();
    while !reader.is_empty() {
        pieces.push(take_piece(reader, pieces.last())?);
    }
    Ok(FeedPage { timeline, start, last, complete_to, pieces })
}

fn take_piece(reader: &mut Reader<'_>, before: Option<&FeedPiece>) -> Result<FeedPiece, DecodeError> {
    let [csn, tx, at_ms] = before.map_or([0; 3], |before| [before.csn.0, before.tx.0, before.at_ms]);
    let (csn, tx) = (CommitNumber(reader.distance(csn)?), WritePointer(reader.distance(tx)?));
    let at_ms = reader.distance(at_ms)?;
    let label = match (reader.text("label")?, before.and_then(|before| before.label.as_ref())) {
        ("", _) => None,
        // Most pieces have the label of the one before, and share its allocation.
        (text, Some(same)) if text == &**same => Some(same.clone()),
        (text, _) => Some(text.into()),
    };
    let (index, count) = (reader.varint_u32("index of a piece")?, reader.varint_u32("number of pieces")?);
    if index >= count {
        return Err(DecodeError::OutOfRange { what: "index of a piece", value: index.into() });
    }
    Ok(FeedPiece { csn, tx, at_ms, label, index, count, bytes: reader.blob()?.to_vec() })
}

fn put_info(body: &mut Vec<u8>, info: &FeedInfo) {
    put_u64(body, info.feed.0);
    put_u64(body, info.timeline.0);
    for number in [info.start.0, info.last.0, info.bytes, info.bytes_max, info.holders.len() as u64] {
        put_varint(body, number);
    }
    for holder in &info.holders {
        put_text(body, holder.name.as_str());
        match holder.kind {
            HolderKind::Store { replicas } => {
                body.push(0);
                put_varint(body, replicas.into());
            }
            HolderKind::Consumer(limits) => {
                body.push(1);
                put_limits(body, limits);
            }
            HolderKind::Dropped => body.push(2),
        }
        for number in [holder.released.0, holder.bytes, holder.oldest_ms, holder.absent_replicas.into()] {
            put_varint(body, number);
        }
    }
    put_map(body, &info.map);
}

fn take_info(reader: &mut Reader<'_>) -> Result<FeedInfo, DecodeError> {
    Ok(FeedInfo {
        feed: take_feed(reader)?,
        timeline: Timeline(reader.u64()?),
        start: take_csn(reader)?,
        last: take_csn(reader)?,
        bytes: reader.varint()?,
        bytes_max: reader.varint()?,
        holders: (0..reader.varint()?).map(|_| take_holder(reader)).collect::<Result<_, _>>()?,
        map: take_map(reader)?,
    })
}

fn take_holder(reader: &mut Reader<'_>) -> Result<HolderInfo, DecodeError> {
    let name = take_store_name(reader)?;
    let kind = match reader.u8()? {
        0 => HolderKind::Store { replicas: reader.varint_u32("number of replicas")? },
        1 => HolderKind::Consumer(take_limits(reader)?),
        2 => HolderKind::Dropped,
        code => return Err(DecodeError::UnknownNumber { what: "kind of a holder", code: code.into() }),
    };
    let (released, bytes, oldest_ms) = (take_csn(reader)?, reader.varint()?, reader.varint()?);
    Ok(HolderInfo { name, kind, released, bytes, oldest_ms, absent_replicas: reader.varint_u32("absent replicas")? })
}

fn put_history(body: &mut Vec<u8>, history: &HistoryInfo) {
    body.push(history.mode as u8);
    for number in [history.start.0, history.bytes, history.bytes_max, history.age_ms, history.age_ms_max] {
        put_varint(body, number);
    }
    body.push(history.is_damaged.into());
    body.push(history.is_incomplete.into());
    put_varint(body, history.stores.len() as u64);
    for store in &history.stores {
        put_text(body, store.name.as_str());
        put_varint(body, store.replicated.0);
        put_option(body, store.repaired_to.map(|csn| csn.0), put_varint);
        body.push(store.has_given_up_replicas.into());
    }
}

fn take_history(reader: &mut Reader<'_>) -> Result<HistoryInfo, DecodeError> {
    let (code, mut history) = (reader.u8()?, HistoryInfo::default());
    let unknown = DecodeError::UnknownNumber { what: "mode of a history", code: code.into() };
    history.mode = HistoryMode::from_u8(code).ok_or(unknown)?;
    history.start = take_csn(reader)?;
    history.bytes = reader.varint()?;
    history.bytes_max = reader.varint()?;
    history.age_ms = reader.varint()?;
    history.age_ms_max = reader.varint()?;
    history.is_damaged = take_bool(reader)?;
    history.is_incomplete = take_bool(reader)?;
    for _ in 0..reader.varint()? {
        let mut store = StoreHistory::new(take_store_name(reader)?, take_csn(reader)?);
        store.repaired_to = take_option(reader, take_csn)?;
        store.has_given_up_replicas = take_bool(reader)?;
        history.stores.push(store);
    }
    Ok(history)
}
