//! The injected bugs that lie in the client, and the cleaners' store, which carries one of them.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use seriatim_core::{ChangeSet, WritePointer};
use seriatim_kv::{Page, PageLimits, RowVersion, Store, StoreError, Versions};

/// `add-overlooks-write`: removes each add's check for plain writes of its key.
pub fn overlook_writes(changes: &mut ChangeSet) {
    changes.reads.retain(|id| !changes.marks.contains(&id.adds()));
}

/// The store as the cleaners of a direct database use it.
pub struct CleanerStore<S> {
    pub store: S,
    /// `fold-drops-add`: each fold misses one add.
    pub drops_add: bool,
    /// A cleaner writes nothing but folds, so this counts its puts.
    pub folds: Arc<AtomicU64>,
}

impl<S: Store> Store for CleanerStore<S> {
    const VERSIONED: bool = S::VERSIONED;
    const ROW_BYTES_MAX: usize = S::ROW_BYTES_MAX;

    fn put(&self, row: &[u8], version: WritePointer, value: Option<&[u8]>) -> Result<(), StoreError> {
        self.store.put(row, version, value).inspect(|()| _ = self.folds.fetch_add(1, Ordering::Relaxed))
    }

    fn remove(&self, row: &[u8], version: WritePointer) -> Result<(), StoreError> {
        self.store.remove(row, version)
    }

    fn remove_all(&self, versions: &[RowVersion<'_>]) -> Result<(), StoreError> {
        self.store.remove_all(versions)
    }

    fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        self.store.versions(row, at_most, limit)
    }

    fn scan(&self, start: &[u8], end: &[u8], at_most: WritePointer, limits: PageLimits) -> Result<Page, StoreError> {
        let mut page = self.store.scan(start, end, at_most, limits)?;
        // Only a fold asks for single versions of a table. Its last row is the oldest add; a total would precede that.
        if self.drops_add && limits.versions == 1 && !start.starts_with(&[0xff]) {
            page.rows.pop();
        }
        Ok(page)
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.store.flush()
    }

    /// Records of progress are no folds.
    fn put_and_flush(&self, row: &[u8], version: WritePointer, value: &[u8]) -> Result<(), StoreError> {
        self.store.put_and_flush(row, version, value)
    }
}
