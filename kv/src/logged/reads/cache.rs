//! The cache: the newest version of rows that were read, so that further reads need no store.
//!
//! A cached row is right from some commit number on, up to the end of the mirror. Each entry that the mirror gets updates its cached
//! rows. A read is cached together with what the mirror has got since its snapshot, and not at all if the mirror has dropped some of
//! that. So the cache never serves an outdated value, and needs no message from other processes.

use quick_cache::{Weighter, unsync};
use seriatim_core::CommitNumber;

use crate::logged::feed::entry::{Decoded, Kind, ShortRow, Write};
use crate::store::Version;

/// About the memory that a row takes in the cache, besides its bytes.
const OVERHEAD_BYTES: usize = 160;
/// One row may take this fraction of the cache.
const SHARE_MAX: usize = 16;

/// A row as the snapshots from `since` on see it. `None` if it has no version.
pub(crate) struct Cached {
    pub since: CommitNumber,
    pub version: Option<Version>,
}

#[derive(Clone)]
struct Bytes;

impl Weighter<ShortRow, Cached> for Bytes {
    fn weight(&self, row: &ShortRow, cached: &Cached) -> u64 {
        size(row, cached.version.as_ref().and_then(|version| version.value.as_deref())) as u64
    }
}

fn size(row: &[u8], value: Option<&[u8]>) -> usize {
    OVERHEAD_BYTES + row.len() + value.map_or(0, <[u8]>::len)
}

pub(crate) struct Cache {
    rows: unsync::Cache<ShortRow, Cached, Bytes>,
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

    pub fn get(&self, row: &[u8]) -> Option<&Cached> {
        self.rows.get(row)
    }

    /// Adds a row. The mirror must have no later version of it, and must not have dropped one.
    pub fn insert(&mut self, row: &[u8], since: CommitNumber, version: Option<&Version>) {
        if since >= self.floor && self.fits(row, version.and_then(|version| version.value.as_deref())) {
            self.rows.insert(row.into(), Cached { since, version: version.cloned() });
        }
    }

    /// Takes over the versions of the next entry. A write is no use of a row, and does not keep it in the cache.
    pub fn update(&mut self, entry: &Decoded) {
        for write @ Write { row, value, .. } in &entry.writes {
            let Some(mut cached) = self.rows.peek_mut(&row[..]) else { continue };
            let is_newest =
                write.kind == Kind::Plain && cached.version.as_ref().is_none_or(|it| it.pointer < write.version);
            if let Cached { since, version: Some(Version { pointer, value: Some(old) }) } = &mut *cached
                && let Some(new) = value.as_deref().filter(|new| is_newest && new.len() == old.len())
            {
                old.copy_from_slice(new);
                (*since, *pointer) = (entry.csn, write.version);
                continue;
            }
            drop(cached);
            if is_newest && self.fits(row, value.as_deref()) {
                let _ = self.rows.replace(
                    row[..].into(),
                    Cached { since: entry.csn, version: Some(write.to_version()) },
                    true,
                );
            } else {
                self.rows.remove(&row[..]);
            }
        }
    }

    fn fits(&self, row: &[u8], value: Option<&[u8]>) -> bool {
        size(row, value) <= self.bytes_max / SHARE_MAX
    }
}
