//! The cache, which keeps the newest version of rows that were read, so that further reads of them need no store.
//!
//! The cache is a part of the mirror, the process's copy of the recent entries of the feed. A cached row is right for
//! every snapshot from some commit number up to the mirror's end, because each entry that the mirror receives updates
//! the cached rows that it writes. When the result of a read enters the cache, the entries since the read's snapshot
//! are taken into account. If the mirror has dropped some of these entries, the result is not cached. So the cache
//! never serves an outdated value, and processes need not send each other invalidations.
//!
//! Single rows are found by their hash, and so are the sums of counters (`counters.rs`). No row is in both. The rows that scans have read
//! are kept in order, as *spans* (`spans.rs`). The spans may take half of the memory, and whatever the rest leaves unused. Counters and
//! single rows share that rest in the same way.

use std::ops::Range;

use foldhash::fast::RandomState;
use quick_cache::Weighter;
use quick_cache::unsync::{self, DefaultLifecycle};
use seriatim_core::{CommitNumber, Snapshot};

use super::counters::Counters;
use super::spans::{Item, Spans};
use super::sums::Sums;
use crate::replication::feed::entry::{Decoded, Kind, VersionRef, Write};
use crate::replication::feed::recent::Found;
use crate::replication::injected_bugs::Hooks;
use crate::rows::row::ShortRow;
use crate::store::partitions::Order;
use crate::store::{Row, Version};

/// An estimate of the memory that a row takes in the cache, in addition to the bytes of its key and value.
const OVERHEAD_BYTES: usize = 160;
/// A row is cached only if it takes at most `1 / SHARE_MAX` of the cache's memory.
const SHARE_MAX: usize = 16;
/// The places in a span have 32 bits, so even a huge cache puts no larger row into a span.
const SPAN_ROW_BYTES_MAX: usize = 1 << 20;
/// The memory limit of the single rows changes in steps of `1 / LIMIT_STEPS` of the cache's memory, as the spans and the
/// counters grow and shrink.
const LIMIT_STEPS: usize = 16;

/// The cached state of one row.
pub(crate) struct Cached {
    /// `version` is right for the snapshots with this commit number or a later one.
    pub since: CommitNumber,
    /// The row's newest version, or `None` if the row has no version.
    pub version: Option<Version>,
}

#[derive(Clone)]
struct WeightInBytes;

impl Weighter<ShortRow, Cached> for WeightInBytes {
    fn weight(&self, row: &ShortRow, cached: &Cached) -> u64 {
        size(row, cached.version.as_ref().and_then(|version| version.value.as_deref())) as u64
    }
}

fn size(row: &[u8], value: Option<&[u8]>) -> usize {
    OVERHEAD_BYTES + row.len() + value.map_or(0, <[u8]>::len)
}

pub(crate) struct Cache {
    rows: unsync::Cache<ShortRow, Cached, WeightInBytes, RandomState>,
    pub counters: Counters,
    pub spans: Spans,
    bytes_max: usize,
    /// The cache refuses rows that were read at a snapshot before this commit number. The cache was cleared at this
    /// number, and an older read could bring an outdated row back.
    floor: CommitNumber,
    hooks: Hooks,
}

impl Default for Cache {
    fn default() -> Cache {
        Cache::new(0, Hooks::default())
    }
}

impl Cache {
    pub fn new(bytes_max: usize, hooks: Hooks) -> Cache {
        let hasher = RandomState::default();
        let rows = unsync::Cache::with(bytes_max as u64, WeightInBytes, hasher, DefaultLifecycle::default());
        Cache { rows, counters: Counters::default(), spans: Spans::default(), bytes_max, floor: CommitNumber(0), hooks }
    }

    pub fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// Drops all cached rows, and sets the cache's memory limit.
    pub fn resize(&mut self, bytes_max: usize) {
        *self = Cache { floor: self.floor, ..Cache::new(bytes_max, self.hooks) };
    }

    /// Drops all cached rows. From now on, the cache refuses rows that were read at a snapshot before `floor`.
    pub fn clear(&mut self, floor: CommitNumber) {
        self.rows.clear();
        self.counters = Counters::default();
        self.spans = Spans::default();
        self.share_memory();
        self.floor = self.floor.max(floor);
    }

    pub fn get(&self, row: &[u8]) -> Option<&Cached> {
        self.rows.get(row)
    }

    /// Whether the cache would take the sum of a counter that was read at the commit number `csn`.
    pub fn wants_sum(&self, row: &[u8], csn: CommitNumber) -> bool {
        csn >= self.floor && self.fits(row, None) && !self.counters.contains(row)
    }

    /// Caches a counter that the cache [wants](Cache::wants_sum). The arguments are those of [`Sums::from_read`].
    pub fn insert_sum(&mut self, row: &[u8], snapshot: &Snapshot, version: Option<&Version>, later: Vec<Found<'_>>) {
        if let Some(sums) = Sums::from_read(snapshot, version, later, self.bytes_max / SHARE_MAX, self.hooks) {
            self.rows.remove(row);
            self.counters.insert(row, sums);
            self.share_memory();
        }
    }

    /// Caches `version` as the state of `row` from the commit number `since` on, unless the row is too large or the
    /// cache was cleared at a commit after `since`. The caller must have checked that the mirror (the in-memory copy of
    /// the feed) has no later version of the row, and has not dropped an entry that could have a later version.
    pub fn insert(&mut self, row: &[u8], since: CommitNumber, version: Option<&Version>) {
        let value = version.and_then(|version| version.value.as_deref());
        if since >= self.floor && self.fits(row, value) {
            self.counters.remove(row);
            // Otherwise counters that nobody reads any more would keep their share for ever.
            if self.rows.weight() + size(row, value) as u64 > self.rows.capacity() {
                self.counters.age(size(row, value));
            }
            self.rows.insert(ShortRow::from(row), Cached { since, version: version.cloned() });
            self.share_memory();
        }
    }

    /// Caches a range of rows that a scan has read at the snapshot `since`. `found` has each row of the range that has
    /// a version in the snapshot, with that version alone, in this order. `later` must be all entries that the mirror
    /// has after the snapshot. The cached range ends early at the first row that is too large to be cached.
    pub fn insert_range<'e>(
        &mut self,
        rows: Range<&[u8]>,
        order: Order,
        since: CommitNumber,
        found: &'e [Row],
        later: impl Iterator<Item = &'e Decoded>,
    ) {
        debug_assert!(
            found.iter().all(|row| row.versions.newest.len() <= 1),
            "a row has more than its visible version"
        );
        let items = found.iter().filter_map(|Row { row, versions }| {
            let version = versions.newest.first().map(VersionRef::of).filter(|version| version.value.is_some())?;
            Some(Item { row, since: CommitNumber(0), version })
        });
        let large = items.clone().find(|item| !self.fits_span(item.row, item.version.value));
        let before_large = large.map(|large| order.bound_before(large.row.to_vec()));
        let rows = order.covered(rows, before_large.as_deref());
        if since < self.floor || self.bytes_max == 0 {
            return;
        }
        let Some(added) = self.spans.fill(rows, since, order.arrange(items)) else { return };
        for entry in later {
            for write in entry.writes().filter(|write| *added.start <= *write.row && *write.row < *added.end) {
                self.update_spans(entry.csn, write);
            }
        }
        self.spans.join_at(&added.start);
        self.spans.join_at(&added.end);
        self.share_memory();
    }

    fn update_spans(&mut self, csn: CommitNumber, write: Write<'_>) {
        if write.value.is_none() && !self.hooks.ranges_take_deletes() {
            return;
        }
        if write.kind == Kind::Plain && self.fits_span(write.row, write.value) {
            self.spans.write(Item { row: write.row, since: csn, version: write.version() });
        } else {
            self.spans.forget(write.row);
        }
    }

    /// Evicts spans, counters and single rows until all together fit into the cache's memory.
    fn share_memory(&mut self) {
        let step = (self.bytes_max / LIMIT_STEPS).max(1);
        let share = |all: usize, others: usize| (all / 2).max(all.saturating_sub(others));
        let rest = |all: usize, taken: usize| all - taken.next_multiple_of(step).min(all / 2);
        let row_bytes = self.rows.weight() as usize;
        self.spans.shrink_to(share(self.bytes_max, row_bytes + self.counters.memory()));
        let beside_spans = rest(self.bytes_max, self.spans.memory());
        self.counters.shrink_to(share(beside_spans, row_bytes));
        let rows_max = rest(beside_spans, self.counters.memory()) as u64;
        if rows_max != self.rows.capacity() {
            self.rows.set_capacity(rows_max);
        }
    }

    /// Applies the writes of the feed's next entry to the rows that are cached. A row is evicted if its new state
    /// cannot be cached. A write does not count as a use of the row, so writes alone do not keep a row in the cache.
    pub fn update(&mut self, entry: &Decoded) {
        let counter_bytes = self.counters.memory();
        self.update_rows(entry);
        let has_spans = self.spans.memory() > 0;
        if has_spans {
            entry.writes().for_each(|write| self.update_spans(entry.csn, write));
        }
        if has_spans || self.counters.memory() > counter_bytes {
            self.share_memory();
        }
    }

    fn update_rows(&mut self, entry: &Decoded) {
        let has_counters = self.counters.memory() > 0;
        for (hash, write @ Write { row, value, .. }) in entry.hashes().zip(entry.writes()) {
            if has_counters && self.counters.follow(entry.csn, (hash, write), self.bytes_max / SHARE_MAX, self.hooks) {
                continue;
            }
            if hash.is_add() {
                // A key of a new table may have been read as a plain row, before the table got counters.
                self.rows.remove(&write.counter_of_add().expect("the write is an add")[..]);
                continue;
            }
            let Some(mut kept) = self.rows.peek_mut(row) else { continue };
            let cached = &mut *kept;
            let is_newest =
                write.kind == Kind::Plain && cached.version.as_ref().is_none_or(|old| old.pointer < write.version);
            // A new value of the same length overwrites the old value in place, which needs no allocation.
            if let Cached { since, version: Some(Version { pointer, value: Some(old) }) } = cached
                && let Some(new) = value.filter(|new| is_newest && new.len() == old.len())
            {
                old.copy_from_slice(new);
                *since = entry.csn;
                *pointer = write.version;
                continue;
            }
            drop(kept);
            if is_newest && self.fits(row, value) {
                let updated = Cached { since: entry.csn, version: Some(write.to_version()) };
                let keeps_eviction_order = true;
                let _ = self.rows.replace(ShortRow::from(row), updated, keeps_eviction_order);
            } else {
                self.rows.remove(row);
            }
        }
    }

    fn fits(&self, row: &[u8], value: Option<&[u8]>) -> bool {
        size(row, value) <= self.bytes_max / SHARE_MAX
    }

    fn fits_span(&self, row: &[u8], value: Option<&[u8]>) -> bool {
        self.fits(row, value) && size(row, value) <= SPAN_ROW_BYTES_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::row::Table;

    #[test]
    fn single_rows_win_the_memory_of_unread_counters() {
        let [counters, plain] = ["counters", "plain"].map(Table::new);
        let row = |table: &Table, key: u32| table.row(&key.to_be_bytes()).unwrap();
        let (mut cache, snapshot) = (Cache::new(64 << 10, Hooks::default()), Snapshot::default());
        (0..1_000).for_each(|key| cache.insert_sum(&row(&counters, key), &snapshot, None, Vec::new()));
        assert!(cache.counters.memory() > 60 << 10);
        let read = row(&counters, 999);
        for key in 0..2_000 {
            assert_eq!(cache.counters.sum(&read, snapshot.csn), Some(None));
            cache.insert(&row(&plain, key), snapshot.csn, None);
            assert!(cache.rows.weight() as usize + cache.counters.memory() <= cache.bytes_max());
        }
        assert!(cache.rows.weight() > 56 << 10, "{}", cache.rows.weight());
    }
}
