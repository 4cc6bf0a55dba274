//! Log records of feeds. Each payload starts with the feed's ID, 8 little-endian bytes.
//!
//! | kind | record | rest of the payload |
//! |---|---|---|
//! | 20 | entries | for each: transaction; staged pieces; label; last piece |
//! | 21 | staged piece | transaction; index; piece |
//! | 22 | create | the names of the stores |
//! | 23 | remove | nothing |
//! | 24 | hold | holder; 0, or 1 and a position; age limit in ms; size limit |
//! | 25 | release | holder; position; replicas; those that confirmed; map ID |
//! | 26 | remove holder | holder |
//! | 27 | set replicas | holder; replicas |
//! | 28 | remap | the old map ID; the new one; the map; 0, or 1, the store that gains and a position; the names of the stores |
//!
//! Numbers are varints. Names, labels, maps and pieces follow their length. A position is a timeline of 8 bytes and a commit number.
//! Transactions are relative to the one before in the same record, so no record uses or changes the group's [`PointerContext`].
//!
//! An entries record has the writes of the commits whose ordinary records follow it directly, in the same group. Kinds 22 to 28
//! are requests: replay judges each against the state at its place in the log, and one that it refuses has no effect.

use crate::encoding::{EventError, put_name, put_varint, take_byte, take_name, take_varint};
use crate::event::{PointerContext, take_pointer};
use crate::feed::{FeedId, FeedMap, FeedPosition, HolderLimits, Remap, Timeline};
use crate::label_id::LABEL_BYTES_MAX;
use crate::pointer::{CommitNumber, WritePointer};
use crate::store::StoreName;

const KIND_ENTRIES: u8 = 20;
const KIND_PIECE: u8 = 21;
const KIND_CREATE: u8 = 22;
const KIND_REMOVE: u8 = 23;
const KIND_HOLD: u8 = 24;
const KIND_RELEASE: u8 = 25;
const KIND_REMOVE_HOLDER: u8 = 26;
const KIND_SET_REPLICAS: u8 = 27;
const KIND_REMAP: u8 = 28;

/// An upper bound of what an entry adds to a group besides its piece and its change IDs, in both of its records.
pub(crate) const ENTRY_FIELDS_BYTES_MAX: usize = 64 + LABEL_BYTES_MAX;

/// A record about a feed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FeedRecord<'a> {
    /// The writes of the next commits.
    Entries {
        /// The feed.
        feed: FeedId,
        /// One for each commit.
        entries: Vec<LoggedEntry<'a>>,
    },
    /// A piece that is staged for a commit.
    Piece {
        /// The feed.
        feed: FeedId,
        /// The open transaction.
        tx: WritePointer,
        /// The number of pieces before it.
        index: u32,
        /// The piece.
        bytes: &'a [u8],
    },
    /// A request to change a feed.
    Change {
        /// The feed.
        feed: FeedId,
        /// The change.
        change: FeedChange,
    },
}

/// The writes of one commit.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct LoggedEntry<'a> {
    /// The transaction.
    pub tx: WritePointer,
    /// Its label.
    pub label: Option<&'a str>,
    /// The number of pieces that earlier records have staged.
    pub staged: u32,
    /// The last piece.
    pub bytes: &'a [u8],
}

/// A change of a feed, other than an entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FeedChange {
    /// Creates it, with these stores as its holders.
    Create(Vec<StoreName>),
    /// Removes it.
    Remove,
    /// Changes one of its holders.
    Holder(StoreName, HolderChange),
    /// Replaces its map and its stores.
    Remap(Box<Remap>),
}

/// A change of a holder. The fields are those of the [request](crate::feed::FeedRequest).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum HolderChange {
    /// Registers a consumer, or changes its limits.
    Hold {
        /// Where a new holder starts.
        from: Option<FeedPosition>,
        /// Its limits. They are logged, so that members with other settings drop it alike.
        limits: HolderLimits,
    },
    /// Releases entries.
    Release {
        /// The position.
        to: FeedPosition,
        /// The replicas that a store has now.
        replicas: u32,
        /// Those that have the position.
        confirmed: u32,
        /// The map by which a store knows its rows.
        map: u64,
    },
    /// Removes a consumer.
    Remove,
    /// Sets the number of a store's replicas.
    SetReplicas(u32),
}

/// A [`FeedRecord`] as the log stores it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct EncodedRecord {
    /// Its kind.
    pub kind: u8,
    /// Its payload.
    pub payload: Vec<u8>,
}

impl<'a> FeedRecord<'a> {
    /// Whether records of this kind are read here, and not by [`Event::decode`](crate::event::Event::decode).
    #[inline]
    pub fn has_kind(kind: u8) -> bool {
        (KIND_ENTRIES..=KIND_REMAP).contains(&kind)
    }

    /// Encodes it.
    pub fn encode(&self) -> EncodedRecord {
        let (FeedRecord::Entries { feed, .. } | FeedRecord::Piece { feed, .. } | FeedRecord::Change { feed, .. }) =
            self;
        let entries = if let FeedRecord::Entries { entries, .. } = self { &entries[..] } else { &[] };
        let entry_bytes: usize = entries.iter().map(|entry| ENTRY_FIELDS_BYTES_MAX + entry.bytes.len()).sum();
        let mut payload = Vec::with_capacity(size_of::<FeedId>() + entry_bytes);
        payload.extend_from_slice(&feed.0.to_le_bytes());
        let out = &mut payload;
        let kind = match self {
            FeedRecord::Entries { entries, .. } => {
                let mut context = PointerContext::default();
                for entry in entries {
                    context.put(out, entry.tx);
                    put_varint(out, entry.staged.into());
                    put_label(out, entry.label);
                    put_bytes(out, entry.bytes);
                }
                KIND_ENTRIES
            }
            FeedRecord::Piece { tx, index, bytes, .. } => {
                put_varints(out, [tx.0, u64::from(*index)]);
                put_bytes(out, bytes);
                KIND_PIECE
            }
            FeedRecord::Change { change: FeedChange::Create(stores), .. } => {
                stores.iter().for_each(|store| put_name(out, store));
                KIND_CREATE
            }
            FeedRecord::Change { change: FeedChange::Remove, .. } => KIND_REMOVE,
            FeedRecord::Change { change: FeedChange::Holder(name, change), .. } => {
                put_name(out, name);
                change.encode(out)
            }
            FeedRecord::Change { change: FeedChange::Remap(remap), .. } => {
                put_varint(out, remap.replaces);
                put_map(out, &remap.map);
                out.push(remap.gains.is_some().into());
                if let Some((store, position)) = &remap.gains {
                    put_name(out, store);
                    put_position(out, *position);
                }
                remap.stores.iter().for_each(|store| put_name(out, store));
                KIND_REMAP
            }
        };
        EncodedRecord { kind, payload }
    }

    /// Reads the payload of a record.
    ///
    /// # Errors
    /// As [`Event::decode`](crate::event::Event::decode).
    pub fn decode(kind: u8, mut payload: &'a [u8]) -> Result<FeedRecord<'a>, EventError> {
        if !Self::has_kind(kind) {
            return Err(EventError::UnknownKind(kind));
        }
        let rest = &mut payload;
        let feed = FeedId(take_word(rest)?);
        let change = |change| FeedRecord::Change { feed, change };
        let record = match kind {
            KIND_ENTRIES => {
                let mut context = PointerContext::default();
                let entries = take_all(rest, |rest| {
                    let (tx, staged) = (context.take(rest)?, take_u32(rest)?);
                    Ok(LoggedEntry { tx, staged, label: take_label(rest)?, bytes: take_bytes(rest)? })
                })?;
                FeedRecord::Entries { feed, entries }
            }
            KIND_PIECE => {
                FeedRecord::Piece { feed, tx: take_pointer(rest)?, index: take_u32(rest)?, bytes: take_bytes(rest)? }
            }
            KIND_CREATE => change(FeedChange::Create(take_all(rest, take_name)?)),
            KIND_REMOVE => change(FeedChange::Remove),
            KIND_REMAP => {
                let (replaces, map) = (take_varint(rest)?, take_map(rest)?);
                let gains = take_option(rest, |rest| Ok((take_name(rest)?, take_position(rest)?)))?;
                change(FeedChange::Remap(Box::new(Remap { replaces, map, gains, stores: take_all(rest, take_name)? })))
            }
            _ => change(FeedChange::Holder(take_name(rest)?, HolderChange::decode(kind, rest)?)),
        };
        if rest.is_empty() { Ok(record) } else { Err(EventError::TooLong) }
    }
}

impl HolderChange {
    fn encode(self, out: &mut Vec<u8>) -> u8 {
        match self {
            HolderChange::Hold { from, limits } => {
                out.push(from.is_some().into());
                from.into_iter().for_each(|from| put_position(out, from));
                put_varints(out, [limits.age_ms, limits.bytes]);
                KIND_HOLD
            }
            HolderChange::Release { to, replicas, confirmed, map } => {
                put_position(out, to);
                put_varints(out, [replicas.into(), confirmed.into(), map]);
                KIND_RELEASE
            }
            HolderChange::Remove => KIND_REMOVE_HOLDER,
            HolderChange::SetReplicas(replicas) => {
                put_varint(out, replicas.into());
                KIND_SET_REPLICAS
            }
        }
    }

    fn decode(kind: u8, rest: &mut &[u8]) -> Result<HolderChange, EventError> {
        Ok(match kind {
            KIND_HOLD => HolderChange::Hold { from: take_option(rest, take_position)?, limits: take_limits(rest)? },
            KIND_RELEASE => HolderChange::Release {
                to: take_position(rest)?,
                replicas: take_u32(rest)?,
                confirmed: take_u32(rest)?,
                map: take_varint(rest)?,
            },
            KIND_REMOVE_HOLDER => HolderChange::Remove,
            _ => HolderChange::SetReplicas(take_u32(rest)?),
        })
    }
}

fn take_all<'a, T>(
    rest: &mut &'a [u8],
    mut take: impl FnMut(&mut &'a [u8]) -> Result<T, EventError>,
) -> Result<Vec<T>, EventError> {
    let mut all = Vec::new();
    while !rest.is_empty() {
        all.push(take(rest)?);
    }
    Ok(all)
}

fn take_option<T>(
    rest: &mut &[u8],
    take: impl FnOnce(&mut &[u8]) -> Result<T, EventError>,
) -> Result<Option<T>, EventError> {
    match take_byte(rest)? {
        0 => Ok(None),
        1 => take(rest).map(Some),
        flags => Err(EventError::UnknownFlags(flags)),
    }
}

pub(crate) fn put_map(out: &mut Vec<u8>, map: &FeedMap) {
    put_varint(out, map.id);
    put_bytes(out, &map.bytes);
}

pub(crate) fn take_map(rest: &mut &[u8]) -> Result<FeedMap, EventError> {
    Ok(FeedMap { id: take_varint(rest)?, bytes: take_bytes(rest)?.to_vec() })
}

pub(crate) fn put_varints<const N: usize>(out: &mut Vec<u8>, numbers: [u64; N]) {
    numbers.into_iter().for_each(|number| put_varint(out, number));
}

pub(crate) fn take_u32(rest: &mut &[u8]) -> Result<u32, EventError> {
    u32::try_from(take_varint(rest)?).map_err(|_| EventError::OutOfRange)
}

pub(crate) fn take_word(rest: &mut &[u8]) -> Result<u64, EventError> {
    let word;
    (word, *rest) = rest.split_first_chunk().ok_or(EventError::TooShort)?;
    Ok(u64::from_le_bytes(*word))
}

#[inline]
pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

pub(crate) fn take_bytes<'a>(rest: &mut &'a [u8]) -> Result<&'a [u8], EventError> {
    let len = take_u32(rest)? as usize;
    rest.split_off(..len).ok_or(EventError::TooShort)
}

#[inline]
pub(crate) fn put_label(out: &mut Vec<u8>, label: Option<&str>) {
    put_bytes(out, label.unwrap_or_default().as_bytes());
}

pub(crate) fn take_label<'a>(rest: &mut &'a [u8]) -> Result<Option<&'a str>, EventError> {
    match take_bytes(rest)? {
        [] => Ok(None),
        label => str::from_utf8(label).map(Some).map_err(|_| EventError::OutOfRange),
    }
}

pub(crate) fn put_position(out: &mut Vec<u8>, position: FeedPosition) {
    out.extend_from_slice(&position.timeline.0.to_le_bytes());
    put_varint(out, position.csn.0);
}

pub(crate) fn take_position(rest: &mut &[u8]) -> Result<FeedPosition, EventError> {
    Ok(FeedPosition { timeline: Timeline(take_word(rest)?), csn: CommitNumber(take_varint(rest)?) })
}

pub(crate) fn take_limits(rest: &mut &[u8]) -> Result<HolderLimits, EventError> {
    Ok(HolderLimits { age_ms: take_varint(rest)?, bytes: take_varint(rest)? })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_have_the_documented_bytes() {
        let (feed, tx, name) = (FeedId(7), WritePointer(3), StoreName::new("s").unwrap());
        let to = FeedPosition { timeline: Timeline(9), csn: CommitNumber(5) };
        let change = |change| FeedRecord::Change { feed, change };
        let holder = |of_holder| change(FeedChange::Holder(name.clone(), of_holder));
        let hold = |from| holder(HolderChange::Hold { from, limits: HolderLimits { age_ms: 2, bytes: 3 } });
        let entries = vec![
            LoggedEntry { tx, label: Some("a"), staged: 2, bytes: &[8, 9] },
            LoggedEntry { tx: WritePointer(4), label: None, staged: 0, bytes: &[] },
        ];
        let (map, gains) = (FeedMap { id: 4, bytes: vec![8] }, Some((name.clone(), to)));
        let remap = FeedChange::Remap(Box::new(Remap { replaces: 3, map, stores: vec![name.clone()], gains }));
        let cases: [(FeedRecord<'_>, u8, &[u8]); 10] = [
            (FeedRecord::Entries { feed, entries }, 20, &[6, 2, 1, b'a', 2, 8, 9, 2, 0, 0, 0]),
            (FeedRecord::Piece { feed, tx, index: 1, bytes: &[8] }, 21, &[3, 1, 1, 8]),
            (change(FeedChange::Create(vec![name.clone()])), 22, &[1, b's']),
            (change(FeedChange::Remove), 23, &[]),
            (hold(None), 24, &[1, b's', 0, 2, 3]),
            (hold(Some(to)), 24, &[1, b's', 1, 9, 0, 0, 0, 0, 0, 0, 0, 5, 2, 3]),
            (
                holder(HolderChange::Release { to, replicas: 2, confirmed: 1, map: 6 }),
                25,
                &[1, b's', 9, 0, 0, 0, 0, 0, 0, 0, 5, 2, 1, 6],
            ),
            (holder(HolderChange::Remove), 26, &[1, b's']),
            (holder(HolderChange::SetReplicas(4)), 27, &[1, b's', 4]),
            (change(remap), 28, &[3, 4, 1, 8, 1, 1, b's', 9, 0, 0, 0, 0, 0, 0, 0, 5, 1, b's']),
        ];
        for (record, kind, rest) in cases {
            let payload = [&7u64.to_le_bytes(), rest].concat();
            assert_eq!(record.encode(), EncodedRecord { kind, payload: payload.clone() });
            assert_eq!(FeedRecord::decode(kind, &payload), Ok(record));
            assert!(FeedRecord::decode(kind, &payload[..payload.len() - 1]).is_err(), "kind {kind}");
            assert!(FeedRecord::decode(kind, &[&payload[..], &[0]].concat()).is_err(), "kind {kind}");
        }
    }
}
