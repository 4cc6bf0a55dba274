//! Counters: keys of a table [with adds](crate::Table::with_adds), which concurrent transactions change without conflicts.
//!
//! A counter has its *plain* versions, in the key's row, and one row for each add (`counter/rows.rs`). Its value is the newest
//! visible plain version plus the visible adds above that version's pointer.
//!
//! - **Order.** An add and a plain write conflict ([`ChangeSet::add`](seriatim_core::ChangeSet::add)), so of two that commit, one
//!   saw the other and has the greater pointer. Adds among themselves commute.
//! - **Folds.** A cleaner writes the sum up to a settled add as a plain version under that add's pointer, flushes, and only then
//!   removes the adds (`counter/fold.rs`). That changes no reader's value.
//! - **Reads** take the adds first and the plain version last. An add that a fold has removed is then part of that version.
//!   A failover of a logged database can take back a recent fold, so a read uses the highest plain version that it has seen.
//! - **Totals.** Folds lag by the snapshot age and wait for old transactions, so readers leave running totals
//!   between the adds (`counter/total.rs`).
//! - **Deletion** writes an empty value. Any cleaner removes a tombstone, which would uncover the adds below it.

pub(crate) mod fold;
pub(crate) mod rows;
pub(crate) mod scan;
pub(crate) mod stock;
mod total;

use seriatim_core::{Snapshot, WritePointer};

use crate::error::Error;
use crate::read::row;
use crate::read::{Buffer, Entry, Reader, Source};
use crate::store::{PageLimits, Row, StoreError, Version};
use rows::Kind;
use total::{Gap, Total};

/// Rows in the first page of a read, which nearly always reaches a total, and in each further page.
const ROWS_FIRST: usize = 48;
const ROWS_MORE: usize = 1024;
/// Rows that a reader fetches to look into one gap of a total.
const ROWS_PER_GAP: usize = 4;

/// The pointer and the value of a plain version. The pointer is 0 if there is none.
type Plain = (WritePointer, Option<Vec<u8>>);

/// A counter's value, and the greatest pointer that changed it.
#[derive(Clone, Copy)]
struct Sum {
    value: i64,
    version: WritePointer,
}

/// The visible adds of a counter down to a floor or a total.
#[derive(Default)]
struct Adds {
    all: Vec<(WritePointer, i64)>,
    total: Option<Total>,
    /// The total's gaps that were looked into, ascending.
    changed: Vec<Gap>,
    /// The pointers of adds that were read, and are not visible.
    skipped: Vec<WritePointer>,
    /// The pointers of later snapshots' totals. Overwriting one would make their readers and this one take turns at it for ever.
    taken: Vec<WritePointer>,
}

impl Adds {
    fn push(&mut self, add: &Version, snapshot: &Snapshot) -> Result<(), StoreError> {
        match snapshot.is_visible(add.pointer) {
            true => self.all.push((add.pointer, amount(add.value.as_deref())?)),
            false => self.skipped.push(add.pointer),
        }
        Ok(())
    }
}

fn kind_and_version(found: &Row) -> Option<(Kind, &Version)> {
    Some((rows::kind(&found.row), found.versions.newest.first()?))
}

/// Decodes a plain value. `None` stands for a deleted counter.
pub(crate) fn decode(row: &[u8], value: Option<&[u8]>) -> Result<Option<i64>, Error> {
    let Some(value) = value.filter(|value| !value.is_empty()) else { return Ok(None) };
    value.try_into().map(|bytes| Some(i64::from_be_bytes(bytes))).or_else(|_| {
        let (table, key) = row::split(row)?;
        Err(Error::NotACounter { table, key, len: value.len() })
    })
}

/// The number in an entry of a counter's row; 0 without one.
pub(crate) fn number(row: &[u8], entry: Option<Entry>) -> Result<i64, Error> {
    Ok(decode(row, entry.as_ref().map(|entry| &entry.value[..]))?.unwrap_or(0))
}

pub(crate) fn amount(value: Option<&[u8]>) -> Result<i64, StoreError> {
    let bytes = value.unwrap_or_default();
    bytes.try_into().map(i64::from_be_bytes).map_err(|_| StoreError::Corrupt { what: "add", bytes: bytes.to_vec() })
}

impl<S: Source> Reader<'_, S> {
    /// The entry of a counter, with a transaction's own write or add.
    pub(crate) async fn counter(&self, key: &[u8], row: &[u8], own: &Buffer) -> Result<Option<Entry>, Error> {
        let entry = |value: i64, version| Entry { key: key.to_vec(), value: value.to_be_bytes().to_vec(), version };
        if let Some(written) = own.get(row) {
            return Ok(decode(row, written.as_deref())?.map(|value| entry(value, None)));
        }
        let stored = self.sum(row).await?;
        Ok(match own.range(rows::all_of(row)).next() {
            Some((_, add)) => {
                Some(entry(stored.map_or(0, |sum| sum.value).wrapping_add(amount(add.as_deref())?), None))
            }
            None => stored.map(|sum| entry(sum.value, Some(sum.version))),
        })
    }

    async fn sum(&self, row: &[u8]) -> Result<Option<Sum>, Error> {
        let mut plain = Plain::default();
        let mut adds = self.adds(row, None, &mut plain).await?;
        loop {
            let base = self.raise(row, &mut plain).await?;
            if adds.total.take_if(|total| total.pointer < base).is_some() {
                adds.changed.clear();
            }
            let start = match &adds.total {
                // Otherwise a straggler may have written the plain version, or a fold may have put its add there.
                Some(total) if adds.changed.first().is_none_or(|gap| gap.first > base) => {
                    Some(Sum { value: total.value, version: total.pointer })
                }
                Some(_) => {
                    adds = self.adds(row, Some(base), &mut plain).await?;
                    continue;
                }
                None => decode(row, plain.1.as_deref())?.map(|value| Sum { value, version: base }),
            };
            adds.all.retain(|(pointer, _)| *pointer > base);
            let sum = adds.all.iter().fold(start, |sum, &(pointer, amount)| {
                let Sum { value, version } = sum.unwrap_or(Sum { value: 0, version: pointer });
                Some(Sum { value: value.wrapping_add(amount), version: version.max(pointer) })
            });
            if let Some(total) = sum.and_then(|sum| Total::of(self.snapshot, base, sum.value, &adds)) {
                self.source
                    .keep_total(&rows::of(row, total.pointer, Kind::Total), total.pointer, &total.encode())
                    .await;
            }
            return Ok(sum);
        }
    }

    /// The newest visible plain version up to a pointer.
    async fn plain(&self, row: &[u8], at_most: WritePointer) -> Result<Plain, Error> {
        let newest = self.newest_version(row, at_most).await?;
        Ok(newest.map(|version| (version.pointer, version.value)).unwrap_or_default())
    }

    /// Reads the plain version, keeps the higher one, and returns its pointer.
    async fn raise(&self, row: &[u8], highest: &mut Plain) -> Result<WritePointer, Error> {
        let plain = self.plain(row, self.snapshot.read_pointer).await?;
        if plain.0 >= highest.0 {
            *highest = plain;
        }
        Ok(highest.0)
    }

    /// Reads from the newest add downwards: to `floor`, or without one to the first total that this snapshot includes.
    async fn adds(&self, row: &[u8], floor: Option<WritePointer>, plain: &mut Plain) -> Result<Adds, Error> {
        let (mut adds, uses_totals, mut floor) = (Adds::default(), floor.is_none(), floor);
        let (mut start, mut limit) = (rows::of(row, self.snapshot.read_pointer, Kind::Total), ROWS_FIRST);
        loop {
            let end = floor.map_or_else(|| rows::all_of(row).end, |floor| rows::of(row, floor, Kind::Total));
            if start >= end {
                return Ok(adds);
            }
            let limits = PageLimits { rows: limit, versions: 1 };
            let page = self.source.scan(&start, &end, self.snapshot.read_pointer, limits).await?;
            for (kind, version) in page.rows.iter().filter_map(kind_and_version) {
                if kind == Kind::Add {
                    adds.push(version, self.snapshot)?;
                } else if let Some(total) = Total::decode(version.pointer, version.value.as_deref(), self.snapshot) {
                    if !total.is_in(self.snapshot) {
                        adds.taken.push(total.pointer);
                    } else if uses_totals && self.snapshot.is_visible(total.pointer) {
                        let changed = total.changed_gaps(self.snapshot);
                        self.read_gaps(row, &changed, &mut adds).await?;
                        return Ok(Adds { total: Some(total), changed, ..adds });
                    }
                }
            }
            let Some(next) = page.next else { return Ok(adds) };
            (start, limit) = (next, ROWS_MORE);
            if floor.is_none() {
                // Many adds may lie below the plain version, until a cleaner comes.
                floor = Some(self.raise(row, plain).await?);
            }
        }
    }

    /// Reads the adds in gaps, newest first. Pages grow while they cover several gaps or end within one, and jump between the others.
    async fn read_gaps(&self, row: &[u8], mut gaps: &[Gap], adds: &mut Adds) -> Result<(), Error> {
        let top = |gap: &Gap| rows::of(row, gap.last, Kind::Add);
        let bottom = |gap: &Gap| rows::of(row, WritePointer(gap.first.0.saturating_sub(1)), Kind::Total);
        let (mut next, mut limit) = (Vec::new(), ROWS_PER_GAP);
        while let Some((oldest, newest)) = gaps.first().zip(gaps.last()) {
            let (start, limits) = (next.max(top(newest)), PageLimits { rows: limit, versions: 1 });
            let page = self.source.scan(&start, &bottom(oldest), self.snapshot.read_pointer, limits).await?;
            for (kind, add) in page.rows.iter().filter_map(kind_and_version) {
                let gap = gaps.get(gaps.partition_point(|gap| gap.last < add.pointer));
                if kind == Kind::Add && gap.is_some_and(|gap| gap.first <= add.pointer) {
                    adds.push(add, self.snapshot)?;
                }
            }
            let Some(rest) = page.next else { break };
            let (left, done) = gaps.split_at(gaps.partition_point(|gap| bottom(gap) > rest));
            limit = (ROWS_PER_GAP * if done.is_empty() { limit } else { done.len() }).min(ROWS_MORE);
            (gaps, next) = (left, rest);
        }
        Ok(())
    }
}
