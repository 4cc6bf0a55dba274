//! The feeds in an image, in the order of their IDs. Fields are encoded as in [`crate::feed_record`].
//!
//! | item | fields |
//! |---|---|
//! | feed | ID, 8 bytes; timeline and start of the tail, as a position; list of forks; entries, then a 0; list of holders; ID and bytes of the map |
//! | fork | the earlier timeline and the last shared commit, as a position; the last shared entry; the settled pointer |
//! | entry | commit number and time, each less that of the entry before; transaction; label; list of pieces |
//! | holder | name; released number; 0 and replicas for a store, 1 and limits for a consumer, 2 for a dropped one, or 3 and limits for one that is to be told of a restore |
//!
//! Version 5 of an image ends with more about each feed, in the same order: its history's mode, one byte; and for each store, the number
//! that all its replicas have confirmed.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::holders::Holder;
use super::tail::{Head, Tail};
use super::{Feed, Feeds, Fork};
use crate::encoding::{EventError, put_name, put_varint, take_byte, take_name, take_varint};
use crate::event::{PointerContext, take_pointer};
use crate::feed::{FeedId, HolderKind, PIECES_MAX};
use crate::feed_record::{
    put_bytes, put_label, put_map, put_position, put_varints, take_bytes, take_label, take_limits, take_map,
    take_position, take_u32, take_word,
};
use crate::history_record::take_mode;
use crate::pointer::CommitNumber;

const STORE: u8 = 0;
const CONSUMER: u8 = 1;
const DROPPED: u8 = 2;
const RESTORED: u8 = 3;

impl Feeds {
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        put_varint(out, self.0.len() as u64);
        for (id, feed) in self.iter() {
            out.extend_from_slice(&id.0.to_le_bytes());
            put_position(out, feed.position(feed.tail.start));
            put_varint(out, feed.forks.len() as u64);
            for fork in &feed.forks {
                put_position(out, fork.at);
                put_varints(out, [fork.last.0, fork.settled.0]);
            }
            put_entries(out, &feed.tail);
            put_varint(out, feed.holders.len() as u64);
            for (name, holder) in &feed.holders {
                put_name(out, name);
                put_varint(out, holder.released.0);
                match holder.kind {
                    HolderKind::Store { replicas } => put_varints(out, [STORE.into(), replicas.into()]),
                    HolderKind::Consumer(limits) => {
                        let tag = if holder.is_restored { RESTORED } else { CONSUMER };
                        put_varints(out, [tag.into(), limits.age_ms, limits.bytes]);
                    }
                    HolderKind::Dropped => out.push(DROPPED),
                }
            }
            put_map(out, &feed.map);
        }
    }

    pub(crate) fn decode(rest: &mut &[u8]) -> Result<Feeds, EventError> {
        let mut feeds = BTreeMap::new();
        for _ in 0..take_varint(rest)? {
            let (id, start) = (FeedId(take_word(rest)?), take_position(rest)?);
            let mut feed = Feed { timeline: start.timeline, tail: Tail::after(start.csn), ..Feed::new(id, &[]) };
            for _ in 0..take_varint(rest)? {
                let (at, last) = (take_position(rest)?, CommitNumber(take_varint(rest)?));
                feed.forks.push(Fork { at, last, settled: take_pointer(rest)? });
            }
            take_entries(rest, &mut feed.tail)?;
            for _ in 0..take_varint(rest)? {
                let (name, released) = (take_name(rest)?, CommitNumber(take_varint(rest)?));
                let tag = take_byte(rest)?;
                let kind = match tag {
                    STORE => HolderKind::Store { replicas: take_u32(rest)? },
                    CONSUMER | RESTORED => HolderKind::Consumer(take_limits(rest)?),
                    DROPPED => HolderKind::Dropped,
                    flags => return Err(EventError::UnknownFlags(flags)),
                };
                feed.holders.insert(name, Holder { is_restored: tag == RESTORED, ..feed.holder_at(kind, released) });
            }
            feed.map = Arc::new(take_map(rest)?);
            if feeds.insert(id, Arc::new(feed)).is_some() {
                return Err(EventError::OutOfRange);
            }
        }
        Ok(Feeds(Arc::new(feeds)))
    }

    pub(crate) fn encode_history(&self, out: &mut Vec<u8>) {
        for (_, feed) in self.iter() {
            out.push(feed.history as u8);
            for store in feed.holders.values().filter(|holder| holder.is_store()) {
                put_varint(out, store.replicated.0);
            }
        }
    }

    pub(crate) fn decode_history(&mut self, rest: &mut &[u8]) -> Result<(), EventError> {
        for feed in Arc::make_mut(&mut self.0).values_mut().map(Arc::make_mut) {
            feed.history = take_mode(rest)?;
            for store in feed.holders.values_mut().filter(|holder| holder.is_store()) {
                store.replicated = CommitNumber(take_varint(rest)?);
            }
        }
        Ok(())
    }
}

fn put_entries(out: &mut Vec<u8>, tail: &Tail) {
    let (mut csn, mut at_ms, mut context) = (tail.start, 0, PointerContext::default());
    for piece in tail.pieces_after(tail.start) {
        let head = piece.head;
        if head.index == 0 {
            put_varints(out, [head.csn.0 - csn.0, head.at_ms.wrapping_sub(at_ms)]);
            context.put(out, head.tx);
            put_label(out, head.label.as_deref());
            put_varint(out, head.count.into());
            (csn, at_ms) = (head.csn, head.at_ms);
        }
        put_bytes(out, piece.bytes);
    }
    out.push(0);
}

fn take_entries(rest: &mut &[u8], tail: &mut Tail) -> Result<(), EventError> {
    let (mut at_ms, mut context) = (0u64, PointerContext::default());
    while let later @ 1.. = take_varint(rest)? {
        let csn = CommitNumber(tail.last.0.checked_add(later).ok_or(EventError::OutOfRange)?);
        at_ms = at_ms.wrapping_add(take_varint(rest)?);
        let (tx, label, count) = (context.take(rest)?, take_label(rest)?, take_u32(rest)?);
        if !(1..=PIECES_MAX).contains(&count) {
            return Err(EventError::OutOfRange);
        }
        for index in 0..count {
            tail.push(Head { csn, tx, at_ms, label, index, count }, take_bytes(rest)?.into());
        }
    }
    Ok(())
}
