//! Counters: the keys of a table [with adds](crate::Table::with_adds), which concurrent transactions change without
//! conflicts.
//!
//! If transactions changed a popular number by reading and rewriting it, all but one of them would lose a conflict. So
//! [`Tx::add`](crate::Tx::add) leaves the key's row alone, and writes the amount into a new row, called an *add*. A put
//! or a delete writes a *plain version* into the key's row, as in any table. The counter's value is the newest visible
//! plain version, called the *base*, plus the visible adds whose write pointers are above the base's pointer. This file
//! has the read, [`Reader::counter`], which computes that sum.
//!
//! - **Order.** An add and a plain write of the same key conflict ([`ChangeSet::add`](seriatim_core::ChangeSet::add)).
//!   So if both commit, one transaction saw the other and has the greater pointer. The order of adds among themselves
//!   does not matter.
//! - **Folds.** Adds must not pile up, so a cleaner *folds* them. It chooses an add up to which all transactions have
//!   ended, writes the sum up to that add as a plain version under the add's pointer, flushes, and only then removes
//!   the adds. A fold changes no reader's value.
//! - **Reads** fetch the adds first and the plain version last. An add that a concurrent fold has removed is then part
//!   of that plain version. A failover of a database can take back a recent fold, so a read uses the highest
//!   plain version that it has seen.
//! - **Sums.** A process caches the sums that it has read, and the feed keeps them up to date (`replication/reads/sums.rs`). So only
//!   the first read of a counter, and a read at an old snapshot, fetches adds.
//! - **Totals.** Folds wait for old transactions, and once adds are stored, also for the maximum snapshot age. To keep reads short
//!   meanwhile, readers leave running totals between the adds, and later readers start from such a total.
//! - **Deletion** writes an empty value instead of a tombstone. Any cleaner may remove a tombstone, and the adds below
//!   the tombstone would then count again. A database can remove the empty value once the table's *horizon*
//!   tells readers to ignore those adds (`replication/garbage/deleted.rs`).
//!
//! Change this folder for how counters are stored, summed, scanned and folded. Which
//! reads and adds conflict is decided in `tx/`. When a fold happens is decided in `replication/garbage/`.
//!
//! | file | job |
//! |---|---|
//! | `fold.rs` | computes the plain version that replaces old adds |
//! | `horizon.rs` | the pointer up to which a table's adds are gone, so that readers ignore leftovers |
//! | `many.rs` | reads many counters with shared calls to the stores |
//! | `range.rs` | sums beyond 64 bits: their stored form, and the refusal to read them |
//! | `rows.rs` | the encoding of the rows of adds and totals |
//! | `scan.rs` | scans a range of counters |
//! | `total.rs` | running totals: when to leave one, its encoding, and which adds it may lack |

pub(crate) mod fold;
pub(crate) mod horizon;
mod many;
pub(crate) mod range;
pub(crate) mod rows;
pub(crate) mod scan;
mod total;

use seriatim_core::{Snapshot, WritePointer};

pub(crate) use self::many::entry_from;
use crate::error::Error;
use crate::rows::row;
use crate::rows::row::Table;
use crate::rows::{Buffer, Entry, Reader, Source};
use crate::store::{PageLimits, Row, StoreError, Version};
use rows::Kind;
use total::{Gap, Total};

/// The number of rows in the first page when a counter's adds are read. That page nearly always reaches a running
/// total, where the read can stop.
const ROWS_FIRST: usize = 48;
/// The number of rows in each page after the first when a counter's adds are read.
const ROWS_MORE: usize = 1024;
/// The number of rows that a reader fetches to look into one gap of a running total. A gap is a range of pointers whose
/// transactions were still open when the total was computed.
const ROWS_PER_GAP: usize = 4;

/// A plain version of a counter: a value in the key's own row, which a put, a delete or a cleaner that sums up old adds
/// has written. The default, with the pointer 0, stands for a counter without a plain version.
#[derive(Default)]
struct Plain {
    pointer: WritePointer,
    value: Option<Vec<u8>>,
}

/// A counter's value, and the greatest write pointer that has changed the value.
#[derive(Clone, Copy)]
struct Sum {
    value: i128,
    version: WritePointer,
}

/// The amount that one transaction has added to a counter.
#[derive(Clone, Copy)]
struct Add {
    pointer: WritePointer,
    amount: i64,
}

/// The result of reading a counter's adds from the newest downwards, until a running total or a lower limit was
/// reached.
#[derive(Default)]
struct Adds {
    /// The adds that the snapshot sees, and that `total` does not include.
    visible: Vec<Add>,
    /// The running total at which the read stopped, if it found a usable total.
    total: Option<Total>,
    /// The ranges of pointers in which a transaction may have committed after `total` was computed, in ascending order.
    /// They were searched for adds that the total lacks.
    changed_gaps: Vec<Gap>,
    /// The pointers of the adds that were read, but that the snapshot does not see.
    invisible: Vec<WritePointer>,
    /// The pointers of running totals that readers with later snapshots have left. This reader must not leave its total
    /// under such a pointer, or the readers would overwrite each other's totals for ever.
    later_totals: Vec<WritePointer>,
}

impl Adds {
    fn push(&mut self, add: &Version, snapshot: &Snapshot) -> Result<(), StoreError> {
        if snapshot.is_visible(add.pointer) {
            self.visible.push(Add { pointer: add.pointer, amount: amount(add.value.as_deref())? });
        } else {
            self.invisible.push(add.pointer);
        }
        Ok(())
    }

    /// Adds the visible amounts to `sum`, which is `None` for an absent counter.
    fn added_to(&self, mut sum: Option<Sum>) -> Option<Sum> {
        for add in &self.visible {
            let before = sum.unwrap_or(Sum { value: 0, version: add.pointer });
            sum = Some(Sum { value: before.value + i128::from(add.amount), version: before.version.max(add.pointer) });
        }
        sum
    }
}

/// Tells whether a scanned row is an add or a running total, and returns the row's only version.
fn kind_and_version(found: &Row) -> Option<(Kind, &Version)> {
    Some((rows::kind(&found.row), found.versions.newest.first()?))
}

/// Decodes the value in a counter's row as a number. Returns `None` if the counter is absent or deleted, which an empty
/// value records. `row` serves only to name the key in an error.
pub(crate) fn decode(row: &[u8], value: Option<&[u8]>) -> Result<Option<i128>, Error> {
    let Some(value) = value.filter(|value| !value.is_empty()) else { return Ok(None) };
    let Some(sum) = range::decode(value) else {
        let (table, key) = row::split(row)?;
        return Err(Error::NotACounter { table, key, len: value.len() });
    };
    Ok(Some(sum))
}

/// Decodes the value in a counter's row as an application gets it. An absent counter has the value 0.
fn narrow(row: &[u8], value: Option<&[u8]>) -> Result<i64, Error> {
    let sum = decode(row, value)?.unwrap_or(0);
    sum.try_into().or_else(|_| {
        let (table, key) = row::split(row)?;
        range::narrow(&table, &key, sum)
    })
}

/// Decodes the entry of a counter as a number. A counter without an entry has the value 0. `row` serves only to name
/// the key in an error.
pub(crate) fn number(row: &[u8], entry: Option<Entry>) -> Result<i64, Error> {
    narrow(row, entry.as_ref().map(|entry| &entry.value[..]))
}

/// Decodes the values that were read for these keys of a table as numbers. An absent counter has the value 0.
pub(crate) fn numbers<K: AsRef<[u8]>>(
    table: &Table,
    keys: &[K],
    values: Vec<Option<Vec<u8>>>,
) -> Result<Vec<i64>, Error> {
    let number = |(key, value): (&K, Option<Vec<u8>>)| narrow(&table.row(key.as_ref())?, value.as_deref());
    keys.iter().zip(values).map(number).collect()
}

/// Decodes the amount in the row of an add, which is a big-endian `i64`.
pub(crate) fn amount(value: Option<&[u8]>) -> Result<i64, StoreError> {
    let bytes = value.unwrap_or_default();
    bytes.try_into().map(i64::from_be_bytes).map_err(|_| StoreError::Corrupt { what: "add", bytes: bytes.to_vec() })
}

fn entry(key: &[u8], value: i128, version: Option<WritePointer>) -> Entry {
    Entry { key: key.to_vec(), value: range::encode(value), version }
}

/// The entry of a counter with the `stored` value, plus the amount that the write buffer `own` adds to the counter.
fn with_own_add(key: &[u8], row: &[u8], stored: Option<Sum>, own: &Buffer) -> Result<Option<Entry>, Error> {
    let adds = (!own.is_empty()).then(|| rows::all_of(row));
    let Some((_, own_add)) = adds.and_then(|adds| own.range(&adds.start, &adds.end).next()) else {
        return Ok(stored.map(|sum| entry(key, sum.value, Some(sum.version))));
    };
    let stored_value = stored.map_or(0, |sum| sum.value);
    let own_amount = amount(own_add)?;
    Ok(Some(entry(key, stored_value + i128::from(own_amount), None)))
}

impl<S: Source> Reader<'_, S> {
    /// Reads the entry of a counter. `own` is the write buffer of the reading transaction: a put or a delete there
    /// replaces the stored value, and an add there is added to it.
    pub(crate) async fn counter(&self, key: &[u8], row: &[u8], own: &Buffer) -> Result<Option<Entry>, Error> {
        if let Some(written) = own.get(row) {
            return Ok(decode(row, written)?.map(|value| entry(key, value, None)));
        }
        // The box keeps the future small for the reads of other tables.
        match Box::pin(self.source.sums(&[row])).await {
            Some(sums) => entry_from(key, row, own, sums?.pop().flatten()),
            None => with_own_add(key, row, self.sum(row).await?, own),
        }
    }

    /// Computes a counter's value at the snapshot, or `None` if the counter is absent. If the read took many rows, it
    /// leaves a running total for later readers.
    async fn sum(&self, row: &[u8]) -> Result<Option<Sum>, Error> {
        let mut plain = Plain::default();
        let mut adds = self.adds(row, None, &mut plain).await?;
        let has_adds = adds.total.is_some() || !adds.visible.is_empty();
        let horizon = if has_adds { self.source.horizon(row).await? } else { WritePointer(0) };
        loop {
            let base = self.refresh_plain(row, &mut plain).await?;
            if adds.total.as_ref().is_some_and(|total| total.pointer < base || total.pointer <= horizon) {
                // A plain version (a value in the key's own row) replaces the running total. If the total is at or
                // below the horizon, that version may have been a deletion that is gone.
                adds.total = None;
                adds.changed_gaps.clear();
            }
            let sum = match &adds.total {
                Some(total) if adds.changed_gaps.first().is_none_or(|gap| gap.first > base) => {
                    Some(Sum { value: total.value.into(), version: total.pointer })
                }
                // A transaction at or below the plain version was open when the total was computed, and may have
                // committed since. That transaction may have written the plain version, or a cleaner may have summed
                // its add into that version. So the total is unusable, and all adds above the plain version are read.
                Some(_) => {
                    adds = self.adds(row, Some(base), &mut plain).await?;
                    continue;
                }
                None => decode(row, plain.value.as_deref())?.map(|value| Sum { value, version: base }),
            };
            adds.visible.retain(|add| add.pointer > base.max(horizon));
            let sum = adds.added_to(sum);
            if let Some(total) = sum.and_then(|sum| Total::of(self.snapshot, base, sum.value, &adds)) {
                let total_row = rows::of(row, total.pointer, Kind::Total);
                self.source.keep_total(&total_row, total.pointer, &total.encode()).await;
            }
            return Ok(sum);
        }
    }

    /// Reads the newest visible version in the row of the counter's key, which a put or a delete writes, up to the
    /// pointer `at_most`. Adds are not counted.
    async fn plain(&self, row: &[u8], at_most: WritePointer) -> Result<Plain, Error> {
        let newest = self.newest_version(row, at_most).await?;
        Ok(newest.map(|Version { pointer, value }| Plain { pointer, value }).unwrap_or_default())
    }

    /// Reads the counter's plain version (the value in the key's own row) again, and stores it in `highest` unless
    /// `highest` is newer. Returns the pointer of `highest`. A second read can find an older version, because a
    /// failover of a store can lose the version into which a cleaner has summed old adds.
    async fn refresh_plain(&self, row: &[u8], highest: &mut Plain) -> Result<WritePointer, Error> {
        let plain = self.plain(row, self.snapshot.read_pointer).await?;
        if plain.pointer >= highest.pointer {
            *highest = plain;
        }
        Ok(highest.pointer)
    }

    /// Reads a counter's adds from the newest downwards.
    ///
    /// With a `floor`, it reads all adds above that pointer and uses no running total. Without a floor, it stops at the
    /// first running total that the snapshot can use. If the first page has no such total, it reads the plain version
    /// (the value in the key's own row) into `plain`, and goes no lower than that version.
    async fn adds(&self, row: &[u8], mut floor: Option<WritePointer>, plain: &mut Plain) -> Result<Adds, Error> {
        let uses_totals = floor.is_none();
        let mut adds = Adds::default();
        let mut start = rows::of(row, self.snapshot.read_pointer, Kind::Total);
        let mut limit = ROWS_FIRST;
        loop {
            let end = match floor {
                Some(floor) => rows::of(row, floor, Kind::Total),
                None => rows::all_of(row).end,
            };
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
                        adds.later_totals.push(total.pointer);
                    } else if uses_totals && self.snapshot.is_visible(total.pointer) {
                        let changed_gaps = total.changed_gaps(self.snapshot);
                        self.read_gaps(row, &changed_gaps, &mut adds).await?;
                        return Ok(Adds { total: Some(total), changed_gaps, ..adds });
                    }
                }
            }
            let Some(next) = page.next else { return Ok(adds) };
            start = next;
            limit = ROWS_MORE;
            if floor.is_none() {
                // Adds below the plain version (the value in the key's own row) no longer count, but many may be stored
                // until a cleaner removes them. Stopping at the plain version avoids reading them.
                floor = Some(self.refresh_plain(row, plain).await?);
            }
        }
    }

    /// Reads the adds whose pointers lie in `gaps`, newest first, and enters them into `adds`. The gaps are the
    /// ascending ranges of pointers in which a running total may lack adds.
    ///
    /// Each page starts no earlier than the newest gap that is left, so the rows between distant gaps are skipped.
    /// Pages grow while they cover several gaps or end within one gap.
    async fn read_gaps(&self, row: &[u8], mut gaps: &[Gap], adds: &mut Adds) -> Result<(), Error> {
        // The rows of adds sort newest first, so a gap's rows start at its last pointer.
        let start_of = |gap: &Gap| rows::of(row, gap.last, Kind::Add);
        let end_of = |gap: &Gap| rows::of(row, WritePointer(gap.first.0.saturating_sub(1)), Kind::Total);
        let mut next = Vec::new();
        let mut limit = ROWS_PER_GAP;
        while let Some((oldest, newest)) = gaps.first().zip(gaps.last()) {
            let start = next.max(start_of(newest));
            let limits = PageLimits { rows: limit, versions: 1 };
            let page = self.source.scan(&start, &end_of(oldest), self.snapshot.read_pointer, limits).await?;
            for (kind, add) in page.rows.iter().filter_map(kind_and_version) {
                let gap = gaps.get(gaps.partition_point(|gap| gap.last < add.pointer));
                if kind == Kind::Add && gap.is_some_and(|gap| gap.first <= add.pointer) {
                    adds.push(add, self.snapshot)?;
                }
            }
            let Some(rest) = page.next else { break };
            let (left, done) = gaps.split_at(gaps.partition_point(|gap| end_of(gap) > rest));
            let wanted = if done.is_empty() { ROWS_PER_GAP * limit } else { ROWS_PER_GAP * done.len() };
            limit = wanted.min(ROWS_MORE);
            gaps = left;
            next = rest;
        }
        Ok(())
    }
}
