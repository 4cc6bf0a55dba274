//! A store in memory, for tests and temporary data. Nothing survives the process.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::{PoisonError, RwLock};

use seriatim_core::WritePointer;

use super::{Budget, Location, Page, PageLimits, Row, Store, StoreError, Version, Versions};

/// Versions of one row: newest first.
type RowVersions = BTreeMap<Reverse<WritePointer>, Option<Vec<u8>>>;

/// Rows in a tree behind one lock.
#[derive(Debug, Default)]
pub struct MemoryStore {
    rows: RwLock<BTreeMap<Vec<u8>, RowVersions>>,
}

impl MemoryStore {
    /// An empty store.
    pub fn new() -> MemoryStore {
        MemoryStore::default()
    }

    /// Number of versions in the store's tables, tombstones counted.
    pub fn version_count(&self) -> usize {
        self.rows.read().unwrap_or_else(PoisonError::into_inner).range(..vec![0xff]).map(|(_, row)| row.len()).sum()
    }

    fn read(&self, row: &[u8], at_most: WritePointer, limit: usize, mut budget: Budget) -> Versions {
        let rows = self.rows.read().unwrap_or_else(PoisonError::into_inner);
        rows.get(row).map(|versions| newest(row, versions, at_most, limit, &mut budget)).unwrap_or_default()
    }
}

// Poisoning is ignored: only a failed allocation can panic under the lock, and it leaves the trees consistent.
impl Store for MemoryStore {
    const VERSIONED: bool = true;

    fn put(&self, row: &[u8], version: WritePointer, value: Option<&[u8]>) -> Result<(), StoreError> {
        let value = value.map(<[u8]>::to_vec);
        let mut rows = self.rows.write().unwrap_or_else(PoisonError::into_inner);
        match rows.get_mut(row) {
            Some(versions) => drop(versions.insert(Reverse(version), value)),
            None => drop(rows.insert(row.to_vec(), BTreeMap::from([(Reverse(version), value)]))),
        }
        Ok(())
    }

    fn remove(&self, row: &[u8], version: WritePointer) -> Result<(), StoreError> {
        let mut rows = self.rows.write().unwrap_or_else(PoisonError::into_inner);
        if let Some(versions) = rows.get_mut(row) {
            versions.remove(&Reverse(version));
            if versions.is_empty() {
                rows.remove(row);
            }
        }
        Ok(())
    }

    fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        Ok(self.read(row, at_most, limit, Budget::unlimited()))
    }

    fn versions_page(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        Ok(self.read(row, at_most, limit, Budget::page()))
    }

    fn scan(&self, start: &[u8], end: &[u8], at_most: WritePointer, limits: PageLimits) -> Result<Page, StoreError> {
        let (mut page, mut budget) = (Page::default(), Budget::page());
        if start >= end {
            return Ok(page);
        }
        let rows = self.rows.read().unwrap_or_else(PoisonError::into_inner);
        for (row, versions) in rows.range::<[u8], _>((Bound::Included(start), Bound::Excluded(end))) {
            let versions = newest(row, versions, at_most, limits.versions.max(1), &mut budget);
            if versions.newest.is_empty() && !versions.more {
                continue;
            }
            if versions.newest.is_empty() || page.rows.len() >= limits.rows.max(1) {
                page.next = Some(row.clone());
                break;
            }
            page.rows.push(Row { row: row.clone(), versions });
        }
        Ok(page)
    }

    fn flush(&self) -> Result<(), StoreError> {
        Ok(())
    }

    fn store_location(&self) -> Location {
        Location::Memory { is_shared: false }
    }

    fn require_version(&self, _: &[u8], _: WritePointer) -> bool {
        true
    }
}

fn newest(row: &[u8], versions: &RowVersions, at_most: WritePointer, limit: usize, budget: &mut Budget) -> Versions {
    let mut newest = Vec::new();
    for (pointer, value) in versions.range(Reverse(at_most)..) {
        if newest.len() == limit || !budget.take(row, value.as_ref().map_or(0, Vec::len)) {
            return Versions { newest, more: true };
        }
        newest.push(Version { pointer: pointer.0, value: value.clone() });
    }
    Versions { newest, more: false }
}
