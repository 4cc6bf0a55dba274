//! Writes to fjall, within the limits that it does not enforce safely.
//!
//! fjall panics at a key or a value that is too long, while it holds the journal's lock. Every later write would then fail.
//!
//! fjall also leaves a full memtable to its workers, and each write to that memtable adds a request to their bounded queue. The worker
//! that seals the memtable then waits for room in the same queue. With one processor there is no other worker to make room, so
//! nothing is flushed again (fjall-rs/fjall#323). Therefore the writers seal a memtable themselves, shortly before fjall would ask.
//! A second worker would end that wait too, but it spins while the first one compacts.

use std::sync::PoisonError;

use fjall::{AbstractTree, OwnedWriteBatch};
use seriatim_core::WritePointer;

use super::{FjallStore, doubtful, encode, key};
use crate::store::{Store, StoreError};

/// The longest key that fjall can hold or search for.
pub(super) const KEY_BYTES_MAX: usize = u16::MAX as usize;
/// The longest value: fjall's limit, less the byte that tells it from a tombstone.
const VALUE_BYTES_MAX: usize = u32::MAX as usize - 1;
/// The size beyond which a writer seals the memtable: 1 MiB below fjall's limit.
const MEMTABLE_BYTES_MAX: u64 = 63 << 20;

impl FjallStore {
    /// Writes one version as a record of the journal.
    pub(super) fn write_version(
        &self,
        action: &'static str,
        row: &[u8],
        version: WritePointer,
        value: Option<&[u8]>,
    ) -> Result<(), StoreError> {
        check_length("row", row, FjallStore::ROW_BYTES_MAX)
            .and_then(|()| check_length("value", value.unwrap_or_default(), VALUE_BYTES_MAX))
            .map_err(|why| StoreError::Refused { action, source: why.into() })?;
        self.rows.insert(key(row, version), encode(value)).map_err(doubtful(action))?;
        self.seal_full_memtable().map_err(doubtful(action))
    }

    /// Writes a batch as one record of the journal.
    pub(super) fn write_batch(&self, action: &'static str, batch: OwnedWriteBatch) -> Result<(), StoreError> {
        batch.commit().map_err(doubtful(action))?;
        self.seal_full_memtable().map_err(doubtful(action))
    }

    fn seal_full_memtable(&self) -> fjall::Result<()> {
        let is_full = || self.rows.tree.active_memtable().size() > MEMTABLE_BYTES_MAX;
        if is_full() {
            let _sealing = self.sealing.lock().unwrap_or_else(PoisonError::into_inner);
            if is_full() {
                self.rows.rotate_memtable()?;
            }
        }
        Ok(())
    }
}

fn check_length(what: &str, bytes: &[u8], max: usize) -> Result<(), String> {
    if bytes.len() > max {
        return Err(format!("a {what} of {} bytes is over the limit of {max}: shorten it", bytes.len()));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use seriatim_core::feed::Timeline;

    use super::*;
    use crate::store::partitions::{Header, Partitions, Position, Put, Step};
    use crate::store::{Durability, PageLimits, Versions};

    /// Writes 70 MiB, and checks that no write leaves a memtable for fjall's workers to seal.
    fn fill(store: &FjallStore, write: impl Fn(u32, &[u8])) {
        let value = vec![0; 1 << 19];
        for number in 1..=140 {
            write(number, &value);
            assert!(store.rows.tree.active_memtable().size() <= MEMTABLE_BYTES_MAX, "after write {number}");
        }
    }

    #[test]
    fn put_that_fills_the_memtable_seals_it() {
        let directory = tempfile::tempdir().unwrap();
        let store = FjallStore::open(&directory, Durability::Process).unwrap();
        fill(&store, |number, value| store.put(b"row", WritePointer(number.into()), Some(value)).unwrap());
    }

    #[test]
    fn step_that_fills_the_memtable_seals_it() {
        let directory = tempfile::tempdir().unwrap();
        let store = FjallStore::open(&directory, Durability::Process).unwrap();
        let (timeline, bound) = (Timeline(1), WritePointer(0));
        let at = |writes| Position { writes, ..Position::default() };
        store.create(b"manifest", &[0], Header { timeline, position: at(0), bound, undoing: None }).unwrap();
        fill(&store, |number, value| {
            let puts = vec![Put { row: b"row", version: WritePointer(number.into()), value: Some(value) }];
            let (from, to) = (at(number - 1), at(number));
            let step = Step { partition: 0, timeline, from, to, puts, removals: Vec::new(), bound };
            assert_eq!(store.apply(&[step]).unwrap()[0].unwrap().position, to);
        });
    }

    #[test]
    fn row_over_the_limit_is_refused_and_reads_as_absent() {
        let directory = tempfile::tempdir().unwrap();
        let store = FjallStore::open(&directory, Durability::Process).unwrap();
        let (longest, version) = (vec![7; 65_527], WritePointer(1));
        for row in [vec![7; 65_528], vec![7; 70_000]] {
            assert!(store.put(&row, version, None).unwrap_err().is_definite());
            store.remove(&row, version).unwrap();
            assert_eq!(store.versions(&row, WritePointer::MAX, 1).unwrap(), Versions::default());
        }
        // This number of versions makes a scan seek past the row.
        (1..=40).for_each(|version| store.put(&longest, WritePointer(version), None).unwrap());
        store.put(&[8], version, None).unwrap();
        let lengths = |start: &[u8], end: &[u8]| {
            let limits = PageLimits { versions: 1, ..PageLimits::default() };
            let page = store.scan(start, end, WritePointer::MAX, limits).unwrap();
            Vec::from_iter(page.rows.iter().map(|found| found.row.len()))
        };
        assert_eq!(lengths(&[6; 70_000], &[9; 70_000]), [65_527, 1]);
        assert_eq!(lengths(&[8; 70_000], &[8; 70_001]), [0; 0]);
    }
}
