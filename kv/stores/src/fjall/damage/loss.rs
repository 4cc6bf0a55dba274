//! The record of the keys that a damaged table has lost, and the reads that must fail because of it.
//!
//! ```text
//! damaged/N.loss     a position · (first key · last key) …        as `fields.rs` encodes them
//! damaged/N.table    the damaged table, if it could be kept
//! ```
//!
//! Each range reaches from the last intact key before a damage to the first intact key after it. An older table may
//! have an outdated value for any key in between, so only a value that was written after the position can be trusted.
//! Most keys of a range were never in the damaged table. Its Bloom filter tells these apart, which is why the table is
//! kept.

use std::ops::{Bound, RangeInclusive};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fs, io};

use lsm_tree::{SeqNo, Table};

use super::super::fence;
use super::super::fields::{Fields, number};
use super::super::files::{self, numbered};
use super::super::keys::{is_bookkeeping, lost_range_of};
use super::super::keyspace::{LOSS_SUFFIX, LOSSES};
use super::super::rows::KeyBounds;
use super::super::table_file::{key_hash, open_alone};
use crate::partitions::LostRange;

const TABLE_SUFFIX: &str = ".table";

pub type Keys = RangeInclusive<Vec<u8>>;

/// All keys that a store can have.
pub fn all_keys() -> Keys {
    vec![0]..=vec![0xff; 64]
}

fn path_of(keyspace: &Path, loss: u64, suffix: &str) -> PathBuf {
    keyspace.join(LOSSES).join(format!("{loss}{suffix}"))
}

fn recorded_numbers(keyspace: &Path) -> io::Result<Vec<u64>> {
    let records = numbered(&keyspace.join(LOSSES), LOSS_SUFFIX).map_err(io::Error::other)?;
    Ok(records.into_iter().map(|(number, _)| number).collect())
}

fn write_record(keyspace: &Path, loss: u64, position: SeqNo, ranges: &[Keys]) -> io::Result<()> {
    let mut fields = Fields::default();
    fields.push_number(position);
    for range in ranges {
        fields.push(range.start());
        fields.push(range.end());
    }
    files::replace(&path_of(keyspace, loss, LOSS_SUFFIX), &fields.into_file()[..])
}

fn delete_files(keyspace: &Path, loss: u64) -> io::Result<()> {
    files::remove_durably(&path_of(keyspace, loss, LOSS_SUFFIX))?;
    files::remove_durably(&path_of(keyspace, loss, TABLE_SUFFIX))
}

/// Whether two records are about the same damaged table. Without kept tables, only equal records count as such.
fn are_of_same_table(keyspace: &Path, losses: [u64; 2]) -> io::Result<bool> {
    let [first, second] = losses.map(|loss| files::if_found(path_of(keyspace, loss, TABLE_SUFFIX).metadata()));
    let record = |loss| files::if_found(fs::read(path_of(keyspace, loss, LOSS_SUFFIX)));
    Ok(match (first?, second?) {
        (Some(first), Some(second)) => first.ino() == second.ino(),
        (None, None) => record(losses[0])? == record(losses[1])?,
        _ => false,
    })
}

pub struct Loss {
    pub number: u64,
    /// An entry with at least this sequence number is newer than the lost entries.
    pub position: SeqNo,
    pub ranges: Vec<Keys>,
    table: Option<Table>,
}

impl Loss {
    /// Durably records that the table at `damaged` has lost keys in these ranges. A repair of an ended loss may
    /// still be running, so the loss gets at least the number `unused`, which no earlier loss had.
    pub fn record(keyspace: &Path, damaged: &Path, unused: u64, position: SeqNo, ranges: &[Keys]) -> io::Result<Loss> {
        let folder = keyspace.join(LOSSES);
        fs::create_dir_all(&folder)?;
        files::sync_directory_of(&folder)?;
        let earlier_numbers = recorded_numbers(keyspace)?;
        let number = earlier_numbers.last().map_or(1, |last| last + 1).max(unused);
        let kept = path_of(keyspace, number, TABLE_SUFFIX);
        files::if_found(fs::remove_file(&kept))?;
        // Without the table, every key in the ranges counts as lost.
        fs::hard_link(damaged, &kept).ok();
        if let Err(error) = write_record(keyspace, number, position, ranges) {
            delete_files(keyspace, number).ok();
            return Err(error);
        }
        // The table is still in service, so any earlier record about that table is from a failed replacement.
        for earlier in earlier_numbers {
            if are_of_same_table(keyspace, [earlier, number])? {
                delete_files(keyspace, earlier)?;
            }
        }
        fence::raise_for_loss(keyspace).map_err(io::Error::other)?;
        Ok(Loss { number, position, ranges: ranges.to_vec(), table: open_alone(kept) })
    }

    /// If the record is damaged, any key may have been lost up to `tables_position`.
    fn read(keyspace: &Path, loss: u64, tables_position: SeqNo) -> io::Result<Loss> {
        let file = fs::read(path_of(keyspace, loss, LOSS_SUFFIX))?;
        let fields = Fields::parse(&file).unwrap_or_default();
        let table = open_alone(path_of(keyspace, loss, TABLE_SUFFIX));
        let Some((position, bounds)) = fields.split_first() else {
            return Ok(Loss { number: loss, position: tables_position, ranges: vec![all_keys()], table });
        };
        let ranges = bounds.as_chunks().0.iter().map(|[first, last]| first.to_vec()..=last.to_vec()).collect();
        Ok(Loss { number: loss, position: number(position), ranges, table })
    }

    pub fn delete(&self, keyspace: &Path) -> io::Result<()> {
        delete_files(keyspace, self.number)
    }

    /// The range in which the damaged table may have had an entry for this key.
    pub fn range_with(&self, key: &[u8]) -> Option<&Keys> {
        let range = self.ranges.iter().find(|range| (&range.start()[..]..=&range.end()[..]).contains(&key))?;
        let may_have_had = match self.table.as_ref().map(|table| table.get(key, SeqNo::MAX, key_hash(key))) {
            Some(Ok(None)) => false,
            // Inside the range, the disk has delivered a block that it could not deliver before.
            Some(Ok(Some(_))) => (key != range.start() && key != range.end()) || self.is_edge_of_table(key),
            Some(Err(_)) | None => true,
        };
        (may_have_had && !is_bookkeeping(key)).then_some(range)
    }

    /// A range that begins or ends with the table has no intact key on that side.
    fn is_edge_of_table(&self, key: &[u8]) -> bool {
        let is_edge = |table: &Table| {
            [table.metadata.key_range.min(), table.metadata.key_range.max()].iter().any(|edge| **edge == key)
        };
        self.table.as_ref().is_some_and(is_edge)
    }

    fn describe(&self, range: &Keys) -> Option<LostRange> {
        lost_range_of(self.number, range)
    }
}

/// The losses that have not ended.
#[derive(Clone, Default)]
pub struct Losses(pub Vec<Arc<Loss>>);

/// Where a scan must fail: at its first key that is not before, or not after, a lost range.
pub struct Barrier {
    pub first: (Vec<u8>, LostRange),
    pub last: (Vec<u8>, LostRange),
}

impl Losses {
    pub fn read(keyspace: &Path, tables_position: SeqNo) -> io::Result<Losses> {
        let read = |number| Loss::read(keyspace, number, tables_position).map(Arc::new);
        recorded_numbers(keyspace)?.into_iter().map(read).collect::<io::Result<_>>().map(Losses)
    }

    pub fn describe(&self) -> Vec<LostRange> {
        self.0.iter().flat_map(|loss| loss.ranges.iter().filter_map(|range| loss.describe(range))).collect()
    }

    /// The range that may have had a newer entry for `key` than the entry with this sequence number.
    #[inline]
    pub fn newer_than(&self, key: &[u8], number: SeqNo) -> Option<LostRange> {
        self.0.iter().filter(|loss| number < loss.position).find_map(|loss| loss.describe(loss.range_with(key)?))
    }

    /// Returns `None` if a scan within these bounds misses no lost key.
    #[inline]
    pub fn barrier(&self, (lower, upper): KeyBounds<'_>) -> Option<Barrier> {
        if self.0.is_empty() || matches!(lower, Bound::Included(key) | Bound::Excluded(key) if is_bookkeeping(key)) {
            return None;
        }
        let overlaps = |range: &&Keys| {
            let starts_in_time = match upper {
                Bound::Included(key) => &range.start()[..] <= key,
                Bound::Excluded(key) => &range.start()[..] < key,
                Bound::Unbounded => true,
            };
            starts_in_time && !matches!(lower, Bound::Included(key) | Bound::Excluded(key) if key > &range.end()[..])
        };
        let mut crossed = Vec::new();
        for loss in &self.0 {
            crossed.extend(loss.ranges.iter().filter(overlaps).filter_map(|keys| Some((keys, loss.describe(keys)?))));
        }
        let (first, first_lost) = crossed.iter().min_by_key(|(keys, _)| keys.start())?;
        let (last, last_lost) = crossed.iter().max_by_key(|(keys, _)| keys.end())?;
        Some(Barrier {
            first: (first.start().clone(), first_lost.clone()),
            last: (last.end().clone(), last_lost.clone()),
        })
    }
}
