//! The row cache, which keeps the newest version of rows that were read, so that further reads of them need no store.
//!
//! The cache is a part of the mirror, the process's copy of the recent entries of the feed. A cached row is right for
//! every snapshot from some commit number up to the mirror's end, because each entry that the mirror receives updates
//! the cached rows that it writes. When the result of a read enters the cache, the entries since the read's snapshot
//! are taken into account. If the mirror has dropped some of these entries, the result is not cached. So the cache
//! never serves an outdated value, and processes need not send each other invalidations.

use quick_cache::{Weighter, unsync};
use seriatim_core::CommitNumber;

use crate::logged::feed::entry::{Decoded, Kind, ShortRow, Write};
use crate::store::Version;

/// An estimate of the memory that a row takes in the cache, in addition to the bytes of its key and value.
const OVERHEAD_BYTES: usize = 160;
/// A row is cached only if it takes at most `1 / SHARE_MAX` of the cache's memory.
const SHARE_MAX: usize = 16;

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
    rows: unsync::Cache<ShortRow, Cached, WeightInBytes>,
    bytes_max: usize,
    /// The cache refuses rows that were read at a snapshot before this commit number. The cache was cleared at this
    /// number, and an older read could bring an outdated row back.
    floor: CommitNumber,
}

impl Default for Cache {
    fn default() -> Cache {
        Cache::new(0)
    }
}

impl Cache {
    pub fn new(bytes_max: usize) -> Cache {
        let rows = unsync::Cache::with_weighter(bytes_max / (2 * OVERHEAD_BYTES), bytes_max as u64, WeightInBytes);
        Cache { rows, bytes_max, floor: CommitNumber(0) }
    }

    pub fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// Drops all cached rows, and sets the cache's memory limit.
    pub fn resize(&mut self, bytes_max: usize) {
        *self = Cache { floor: self.floor, ..Cache::new(bytes_max) };
    }

    /// Drops all cached rows. From now on, the cache refuses rows that were read at a snapshot before `floor`.
    pub fn clear(&mut self, floor: CommitNumber) {
        self.rows.clear();
        self.floor = self.floor.max(floor);
    }

    pub fn get(&self, row: &[u8]) -> Option<&Cached> {
        self.rows.get(row)
    }

    /// Caches `version` as the state of `row` from the commit number `since` on, unless the row is too large or the
    /// cache was cleared at a commit after `since`. The caller must have checked that the mirror (the in-memory copy of
    /// the feed) has no later version of the row, and has not dropped an entry that could have a later version.
    pub fn insert(&mut self, row: &[u8], since: CommitNumber, version: Option<&Version>) {
        if since >= self.floor && self.fits(row, version.and_then(|version| version.value.as_deref())) {
            self.rows.insert(row.into(), Cached { since, version: version.cloned() });
        }
    }

    /// Applies the writes of the feed's next entry to the rows that are cached. A row is evicted if its new state
    /// cannot be cached. A write does not count as a use of the row, so writes alone do not keep a row in the cache.
    pub fn update(&mut self, entry: &Decoded) {
        for write @ Write { row, value, .. } in &entry.writes {
            let Some(mut cached) = self.rows.peek_mut(&row[..]) else { continue };
            let is_newest =
                write.kind == Kind::Plain && cached.version.as_ref().is_none_or(|old| old.pointer < write.version);
            // A new value of the same length overwrites the old value in place, which needs no allocation.
            if let Cached { since, version: Some(Version { pointer, value: Some(old) }) } = &mut *cached
                && let Some(new) = value.as_deref().filter(|new| is_newest && new.len() == old.len())
            {
                old.copy_from_slice(new);
                *since = entry.csn;
                *pointer = write.version;
                continue;
            }
            drop(cached);
            if is_newest && self.fits(row, value.as_deref()) {
                let updated = Cached { since: entry.csn, version: Some(write.to_version()) };
                let keeps_eviction_order = true;
                let _ = self.rows.replace(row[..].into(), updated, keeps_eviction_order);
            } else {
                self.rows.remove(&row[..]);
            }
        }
    }

    fn fits(&self, row: &[u8], value: Option<&[u8]>) -> bool {
        size(row, value) <= self.bytes_max / SHARE_MAX
    }
}
