//! The requests about feeds other than commits. The first byte of a body names the request.

use seriatim_types::feed::{FeedId, FeedRequest, Follow, Release, Remap};
use seriatim_types::{STORES_MAX, StoreName};

use super::{
    FeedOp, put_limits, put_map, put_option, put_position, take_csn, take_feed, take_limits, take_map, take_option,
    take_position,
};
use crate::bytes::{Reader, put_blob, put_text, put_u64, put_varint};
use crate::error::DecodeError;
use crate::frame::FrameWriter;
use crate::stores::take_store_name;

/// Appends a request.
///
/// # Panics
/// If it is over [`BODY_BYTES_MAX`](crate::BODY_BYTES_MAX).
pub fn request(out: &mut Vec<u8>, id: u64, request: &FeedRequest) {
    let mut frame = FrameWriter::feed_request(out, FeedOp::Request, id);
    put_request(frame.body(), request);
    frame.finish();
}

/// Appends the body of a request.
pub fn put_request(body: &mut Vec<u8>, request: &FeedRequest) {
    match request {
        FeedRequest::Create { feed, stores } => {
            put_head(body, 1, *feed);
            put_stores(body, stores);
        }
        FeedRequest::Remove(feed) => put_head(body, 2, *feed),
        FeedRequest::List(feed) => {
            body.push(3);
            put_option(body, feed.map(|feed| feed.0), put_u64);
        }
        FeedRequest::Follow(Follow { feed, after, skip, needs, wait_ms, bytes_max }) => {
            put_head(body, 4, *feed);
            put_option(body, *after, put_position);
            put_varint(body, (*skip).into());
            put_option(body, needs.map(|csn| csn.0), put_varint);
            put_varint(body, (*wait_ms).into());
            put_varint(body, (*bytes_max).into());
        }
        FeedRequest::Stage { tx, feed, index, bytes } => {
            put_head(body, 5, *feed);
            put_u64(body, tx.0);
            put_varint(body, (*index).into());
            put_blob(body, bytes);
        }
        FeedRequest::Hold { feed, holder, from, limits } => {
            put_holder(body, 6, *feed, holder);
            put_option(body, *from, put_position);
            put_option(body, *limits, put_limits);
        }
        FeedRequest::Release(Release { feed, holder, to, replicas, confirmed, map }) => {
            put_holder(body, 7, *feed, holder);
            put_position(body, *to);
            put_varint(body, (*replicas).into());
            put_varint(body, (*confirmed).into());
            put_varint(body, *map);
        }
        FeedRequest::RemoveHolder { feed, holder } => put_holder(body, 8, *feed, holder),
        FeedRequest::SetReplicas { feed, holder, replicas } => {
            put_holder(body, 9, *feed, holder);
            put_varint(body, (*replicas).into());
        }
        FeedRequest::Remap(feed, remap) => {
            put_head(body, 10, *feed);
            put_varint(body, remap.replaces);
            put_map(body, &remap.map);
            put_stores(body, &remap.stores);
            put_option(body, remap.gains.as_ref(), |body, (store, position)| {
                put_text(body, store.as_str());
                put_position(body, *position);
            });
        }
        FeedRequest::History(feed) => put_head(body, 11, *feed),
        FeedRequest::Repair { feed, holder, at } => {
            put_holder(body, 12, *feed, holder);
            put_position(body, *at);
        }
        FeedRequest::ShortBound => body.push(13),
        FeedRequest::HoldShortBound { hold, at } => {
            body.push(14);
            put_u64(body, *hold);
            put_option(body, at.map(|at| at.0), put_u64);
        }
        other => unreachable!("{other:?} has no encoding"),
    }
}

fn put_head(body: &mut Vec<u8>, kind: u8, feed: FeedId) {
    body.push(kind);
    put_u64(body, feed.0);
}

fn put_stores(body: &mut Vec<u8>, stores: &[StoreName]) {
    put_varint(body, stores.len() as u64);
    stores.iter().for_each(|store| put_text(body, store.as_str()));
}

fn put_holder(body: &mut Vec<u8>, kind: u8, feed: FeedId, holder: &StoreName) {
    put_head(body, kind, feed);
    put_text(body, holder.as_str());
}

pub(super) fn decode(body: &[u8]) -> Result<FeedRequest, DecodeError> {
    let reader = &mut Reader(body);
    let request = match reader.u8()? {
        1 => FeedRequest::Create { feed: take_feed(reader)?, stores: take_stores(reader)? },
        2 => FeedRequest::Remove(take_feed(reader)?),
        3 => FeedRequest::List(take_option(reader, take_feed)?),
        4 => FeedRequest::Follow(Follow {
            feed: take_feed(reader)?,
            after: take_option(reader, take_position)?,
            skip: reader.varint_u32("number of pieces")?,
            needs: take_option(reader, take_csn)?,
            wait_ms: reader.varint_u32("time to wait")?,
            bytes_max: reader.varint_u32("size of a page")?,
        }),
        5 => FeedRequest::Stage {
            feed: take_feed(reader)?,
            tx: reader.pointer()?,
            index: reader.varint_u32("number of pieces")?,
            bytes: reader.blob()?.to_vec(),
        },
        6 => FeedRequest::Hold {
            feed: take_feed(reader)?,
            holder: take_store_name(reader)?,
            from: take_option(reader, take_position)?,
            limits: take_option(reader, take_limits)?,
        },
        7 => FeedRequest::Release(Release {
            feed: take_feed(reader)?,
            holder: take_store_name(reader)?,
            to: take_position(reader)?,
            replicas: reader.varint_u32("number of replicas")?,
            confirmed: reader.varint_u32("number of replicas")?,
            map: reader.varint()?,
        }),
        8 => FeedRequest::RemoveHolder { feed: take_feed(reader)?, holder: take_store_name(reader)? },
        9 => FeedRequest::SetReplicas {
            feed: take_feed(reader)?,
            holder: take_store_name(reader)?,
            replicas: reader.varint_u32("number of replicas")?,
        },
        10 => {
            let (feed, replaces) = (take_feed(reader)?, reader.varint()?);
            let (map, stores) = (take_map(reader)?, take_stores(reader)?);
            let gains = take_option(reader, |reader| Ok((take_store_name(reader)?, take_position(reader)?)))?;
            FeedRequest::Remap(feed, Box::new(Remap { replaces, map, stores, gains }))
        }
        11 => FeedRequest::History(take_feed(reader)?),
        12 => FeedRequest::Repair {
            feed: take_feed(reader)?,
            holder: take_store_name(reader)?,
            at: take_position(reader)?,
        },
        13 => FeedRequest::ShortBound,
        14 => FeedRequest::HoldShortBound { hold: reader.u64()?, at: take_option(reader, |reader| reader.pointer())? },
        code => return Err(DecodeError::UnknownNumber { what: "request about a feed", code: code.into() }),
    };
    reader.finish().map(|()| request)
}

/// A name takes twenty times its shortest encoding in memory, so their number is bounded before any is read.
fn take_stores(reader: &mut Reader<'_>) -> Result<Vec<StoreName>, DecodeError> {
    match reader.varint()? {
        count if count > STORES_MAX as u64 => Err(DecodeError::OutOfRange { what: "number of stores", value: count }),
        count => (0..count).map(|_| take_store_name(reader)).collect(),
    }
}
