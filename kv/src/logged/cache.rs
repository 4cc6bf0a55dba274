//! The cache: the newest version of rows that were read, so that further reads need no store.
//!
//! A cached row is right from some commit number on, up to the start of the mirror. The mirror has all later versions. To keep that
//! true, a row is cached only from a snapshot that has every entry that the mirror has dropped, and each entry that the mirror drops
//! later updates its cached rows. So the cache never serves an outdated value, and needs no message from other processes.

use std::sync::Arc;

use quick_cache::{Weighter, unsync};
use seriatim_core::CommitNumber;

use super::entry::{Decoded, Kind};
use crate::store::Version;

/// About the memory that a row takes in the cache, besides its bytes.
const OVERHEAD_BYTES: usize = 160;
/// One row may take this fraction of the cache.
const SHARE_MAX: usize = 16;

/// A row as the snapshots from `since` on see it, apart from the mirror. `None` if it has no version.
struct Cached {
    since: CommitNumber,
    version: Option<Version>,
}

#[derive(Clone)]
struct Bytes;

impl Weighter<Arc<[u8]>, Cached> for Bytes {
    fn weight(&self, row: &Arc<[u8]>, cached: &Cached) -> u64 {
        size(row, cached.version.as_ref().and_then(|version| version.value.as_deref())) as u64
    }
}

fn size(row: &[u8], value: Option<&[u8]>) -> usize {
    OVERHEAD_BYTES + row.len() + value.map_or(0, <[u8]>::len)
}

pub(super) struct Cache {
    rows: unsync::Cache<Arc<[u8]>, Cached, Bytes>,
    bytes_max: usize,
    /// Older snapshots add nothing.
    floor: CommitNumber,
}

impl Default for Cache {
    fn default() -> Cache {
        Cache::new(0)
    }
}

impl Cache {
    pub fn new(bytes_max: usize) -> Cache {
        let rows = unsync::Cache::with_weighter(bytes_max / (2 * OVERHEAD_BYTES), bytes_max as u64, Bytes);
        Cache { rows, bytes_max, floor: CommitNumber(0) }
    }

    pub fn bytes_max(&self) -> usize {
        self.bytes_max
    }

    /// Drops all rows, and sets the limit.
    pub fn resize(&mut self, bytes_max: usize) {
        *self = Cache { floor: self.floor, ..Cache::new(bytes_max) };
    }

    /// Drops all rows, and takes none from snapshots before `floor`.
    pub fn clear(&mut self, floor: CommitNumber) {
        self.rows.clear();
        self.floor = self.floor.max(floor);
    }

    /// The row as a snapshot with this number sees it, apart from the mirror.
    pub fn get(&self, row: &[u8], csn: CommitNumber) -> Option<&Option<Version>> {
        self.rows.get(row).filter(|cached| cached.since <= csn).map(|cached| &cached.version)
    }

    /// Adds what a snapshot has read. Its number must be at least the start of the mirror.
    pub fn insert(&mut self, row: &[u8], since: CommitNumber, version: Option<&Version>) {
        if since >= self.floor && self.fits(row, version.and_then(|version| version.value.as_deref())) {
            self.rows.insert(row.into(), Cached { since, version: version.cloned() });
        }
    }

    /// Takes over the versions of an entry that leaves the mirror.
    pub fn update(&mut self, entry: &Decoded) {
        for write in &entry.writes {
            let Some(cached) = self.rows.peek(&write.row).filter(|cached| cached.since < entry.csn) else { continue };
            let is_newest = cached.version.as_ref().is_none_or(|version| version.pointer < write.version);
            if is_newest && write.kind == Kind::Plain && self.fits(&write.row, write.value.as_deref()) {
                let version = Version { pointer: write.version, value: write.value.as_deref().map(<[u8]>::to_vec) };
                // A write is no use of the row, and does not keep it in the cache.
                let _ = self.rows.replace(
                    Arc::clone(&write.row),
                    Cached { since: entry.csn, version: Some(version) },
                    true,
                );
            } else {
                self.rows.remove(&write.row);
            }
        }
    }

    fn fits(&self, row: &[u8], value: Option<&[u8]>) -> bool {
        size(row, value) <= self.bytes_max / SHARE_MAX
    }
}
