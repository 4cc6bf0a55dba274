//! Keeps a consumer's own changes out of the counters of its first copy.
//!
//! A counter's sum does not record which program has added to it. So while the copy has not reached a counter, the
//! consumer's part of the sum is kept in an internal table, and the copy subtracts that part. The parts are taken from the
//! feed, and commit together with the consumer's position, so each change counts once.
//!
//! ```text
//! key   = the consumer's name · FF · pointer of its first transaction u64 · hash of table and key, 16 bytes
//! value = the consumer's part, as a counter stores its sum
//! ```

use std::collections::BTreeMap;

use seriatim_core::{ChangeId, WritePointer};

use super::record::Record;
use crate::error::Error;
use crate::follower::{Change, ChangeKind};
use crate::hosted::Held;
use crate::rows::counter::range;
use crate::rows::internal::CONSUMER_SUMS;
use crate::rows::row::Table;
use crate::store::StoreError;
use crate::tx::Tx;

/// The most parts that one transaction forgets.
const FORGOTTEN_MAX: usize = 10_000;

/// A change of a counter that the first copy has not reached.
pub(super) struct UncopiedChange {
    pub change: Change,
    /// Whether the consumer's own function has made the change.
    pub is_own: bool,
}

/// The own parts of one consumer.
pub(super) struct OwnSums<'a> {
    pub consumer: &'a str,
    /// The consumer's first transaction, which tells its parts from those of a removed consumer of the same name.
    pub started: WritePointer,
}

impl OwnSums<'_> {
    /// Updates the parts with changes from the feed, which must be in commit order.
    pub fn follow(&self, held: &mut Held<'_>, changes: &[UncopiedChange]) -> Result<(), Error> {
        // Another writer's add leaves the consumer's part as it is.
        let matters = |it: &&UncopiedChange| it.is_own || !matches!(it.change.kind, ChangeKind::Add(_));
        let mut by_key = BTreeMap::<Vec<u8>, Vec<&UncopiedChange>>::new();
        for uncopied in changes.iter().filter(matters) {
            by_key.entry(self.key_of(&uncopied.change)).or_default().push(uncopied);
        }
        let stored = read(held, &Vec::from_iter(by_key.keys()))?;
        for ((key, changes), before) in by_key.iter().zip(stored) {
            let mut part = before;
            for UncopiedChange { change, is_own } in changes {
                part = match (&change.kind, is_own) {
                    (ChangeKind::Add(amount), _) => Some(part.unwrap_or(0) + i128::from(*amount)),
                    (ChangeKind::Put(value), true) => Some(number(value)?),
                    // The counter has lost all its earlier adds.
                    _ => None,
                };
            }
            if part != before {
                write(held, key, part)?;
            }
        }
        Ok(())
    }

    /// Subtracts the consumer's parts from the counters among these copied rows, and forgets those parts. A counter of
    /// which nothing is left is taken out. `record` is the consumer's record before the rows were copied.
    pub fn subtract(&self, held: &mut Held<'_>, record: &Record, rows: Vec<Change>) -> Result<Vec<Change>, Error> {
        let is_counter = |row: &Change| record.has_uncopied_counters(&row.table);
        let keys = Vec::from_iter(rows.iter().filter(|row| is_counter(row)).map(|row| self.key_of(row)));
        let parts = read(held, &keys)?;
        let mut parts = keys.iter().zip(parts);
        let mut kept = Vec::with_capacity(rows.len());
        for mut row in rows {
            if is_counter(&row)
                && let Some((key, Some(part))) = parts.next()
                && let ChangeKind::Put(sum) = &mut row.kind
            {
                write(held, key, None)?;
                let of_others = range::narrow(&row.table, &row.key, number(sum)? - part)?;
                if of_others == 0 {
                    continue;
                }
                *sum = of_others.to_be_bytes().to_vec();
            }
            kept.push(row);
        }
        Ok(kept)
    }

    fn key_of(&self, counter: &Change) -> Vec<u8> {
        let mut key = prefix_of(self.consumer);
        key.extend(self.started.0.to_be_bytes());
        // A counter's key may be as long as a store allows, and so would not fit behind the consumer's name.
        for seed in [0, 1] {
            let hash = ChangeId::of(&[&[seed], counter.table.as_bytes(), &[0xff], &counter.key].concat());
            key.extend(hash.0.to_be_bytes());
        }
        key
    }
}

/// Deletes parts that the copy of this consumer will not reach any more. Returns whether no part is left.
pub(super) fn forget(tx: &mut Tx<'_>, consumer: &str) -> Result<bool, Error> {
    let table = Table::new(CONSUMER_SUMS);
    let start = prefix_of(consumer);
    let end = [&start[..], &[0xff]].concat();
    let parts = tx.scan(&table, start..end)?.take(FORGOTTEN_MAX).collect::<Result<Vec<_>, _>>()?;
    for part in &parts {
        tx.delete(&table, &part.key)?;
    }
    Ok(parts.len() < FORGOTTEN_MAX)
}

/// The start of all keys of a consumer. No name has the byte FF, because names are UTF-8.
fn prefix_of(consumer: &str) -> Vec<u8> {
    [consumer.as_bytes(), &[0xff]].concat()
}

fn number(value: &[u8]) -> Result<i128, Error> {
    Ok(range::decode(value).ok_or_else(|| StoreError::Corrupt { what: "sum of a counter", bytes: value.to_vec() })?)
}

/// Reads the parts with these keys, all at once.
fn read(held: &Held<'_>, keys: &[impl AsRef<[u8]>]) -> Result<Vec<Option<i128>>, Error> {
    if keys.is_empty() {
        return Ok(Vec::new());
    }
    let known = held.table(CONSUMER_SUMS)?;
    let values = held.tx.get_many(&known.table, keys)?;
    values.iter().map(|value| value.as_deref().map(number).transpose()).collect()
}

fn write(held: &mut Held<'_>, key: &[u8], part: Option<i128>) -> Result<(), Error> {
    let known = held.internal_table(Table::new(CONSUMER_SUMS))?;
    match part {
        Some(part) => held.tx.put(&known.table, key, &range::encode(part)),
        None => held.tx.delete(&known.table, key),
    }
}
