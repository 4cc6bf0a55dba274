//! Log records about the history of a feed. Fields are encoded as in [`crate::feed_record`], and start with the feed's ID.
//!
//! | kind | record | rest of the payload |
//! |---|---|---|
//! | 29 | mode | the mode, one byte |
//! | 30 | drop consumer | holder; the number that it had released |
//! | 31 | give up replicas | holder; the number that they had confirmed; the replicas that remain |
//!
//! Each member has a history of its own, which starts and expires at other entries than the next member's. So replay never looks at
//! one. The leader looks at its own, and logs what follows from it. A record has no effect if its holder has moved meanwhile.

use crate::encoding::{EventError, put_name, put_varint, take_byte, take_name, take_varint};
use crate::feed::{FeedId, HistoryMode};
use crate::feed_record::{EncodedRecord, put_varints, take_u32, take_word};
use crate::pointer::CommitNumber;
use crate::store::StoreName;

const KIND_MODE: u8 = 29;
const KIND_DROP_CONSUMER: u8 = 30;
const KIND_GIVE_UP_REPLICAS: u8 = 31;

/// A leader's decision about a feed's history.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct HistoryRecord {
    /// The feed.
    pub feed: FeedId,
    /// The decision.
    pub change: HistoryChange,
}

/// What a [`HistoryRecord`] changes.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum HistoryChange {
    /// Sets how far the feed relies on its history.
    Mode(HistoryMode),
    /// Drops a consumer that is behind the tail, because the history or its own limits have passed it.
    DropConsumer {
        /// The consumer.
        holder: StoreName,
        /// The position at which the leader saw it.
        released: CommitNumber,
    },
    /// Stops counting on a store's absent replicas, because the history has passed them.
    GiveUpReplicas {
        /// The store.
        holder: StoreName,
        /// The position at which the leader saw them.
        replicated: CommitNumber,
        /// The number of replicas that still confirm.
        replicas: u32,
    },
}

impl HistoryRecord {
    /// Whether records of this kind are read here.
    #[inline]
    pub fn has_kind(kind: u8) -> bool {
        (KIND_MODE..=KIND_GIVE_UP_REPLICAS).contains(&kind)
    }

    /// Encodes it.
    pub fn encode(&self) -> EncodedRecord {
        let mut payload = self.feed.0.to_le_bytes().to_vec();
        let kind = match &self.change {
            HistoryChange::Mode(mode) => {
                payload.push(*mode as u8);
                KIND_MODE
            }
            HistoryChange::DropConsumer { holder, released } => {
                put_name(&mut payload, holder);
                put_varint(&mut payload, released.0);
                KIND_DROP_CONSUMER
            }
            HistoryChange::GiveUpReplicas { holder, replicated, replicas } => {
                put_name(&mut payload, holder);
                put_varints(&mut payload, [replicated.0, u64::from(*replicas)]);
                KIND_GIVE_UP_REPLICAS
            }
        };
        EncodedRecord { kind, payload }
    }

    /// Reads the payload of a record.
    ///
    /// # Errors
    /// As [`Event::decode`](crate::event::Event::decode).
    pub fn decode(kind: u8, mut payload: &[u8]) -> Result<HistoryRecord, EventError> {
        let rest = &mut payload;
        let feed = FeedId(take_word(rest)?);
        let change = match kind {
            KIND_MODE => HistoryChange::Mode(take_mode(rest)?),
            KIND_DROP_CONSUMER => {
                HistoryChange::DropConsumer { holder: take_name(rest)?, released: CommitNumber(take_varint(rest)?) }
            }
            KIND_GIVE_UP_REPLICAS => HistoryChange::GiveUpReplicas {
                holder: take_name(rest)?,
                replicated: CommitNumber(take_varint(rest)?),
                replicas: take_u32(rest)?,
            },
            _ => return Err(EventError::UnknownKind(kind)),
        };
        if rest.is_empty() { Ok(HistoryRecord { feed, change }) } else { Err(EventError::TooLong) }
    }
}

pub(crate) fn take_mode(rest: &mut &[u8]) -> Result<HistoryMode, EventError> {
    let number = take_byte(rest)?;
    HistoryMode::from_u8(number).ok_or(EventError::UnknownFlags(number))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_have_the_documented_bytes() {
        let (holder, csn) = (StoreName::new("s").unwrap(), CommitNumber(5));
        let cases: [(HistoryChange, u8, &[u8]); 3] = [
            (HistoryChange::Mode(HistoryMode::StrictReplicas), 29, &[2]),
            (HistoryChange::DropConsumer { holder: holder.clone(), released: csn }, 30, &[1, b's', 5]),
            (HistoryChange::GiveUpReplicas { holder, replicated: csn, replicas: 2 }, 31, &[1, b's', 5, 2]),
        ];
        for (change, kind, rest) in cases {
            let (record, payload) = (HistoryRecord { feed: FeedId(7), change }, [&7u64.to_le_bytes(), rest].concat());
            assert_eq!(record.encode(), EncodedRecord { kind, payload: payload.clone() });
            assert_eq!(HistoryRecord::decode(kind, &payload), Ok(record));
            assert!(HistoryRecord::decode(kind, &payload[..payload.len() - 1]).is_err(), "kind {kind}");
            assert!(HistoryRecord::decode(kind, &[&payload[..], &[0]].concat()).is_err(), "kind {kind}");
        }
    }
}
