//! All stores of a database, behind the interface of a single store. Each store is a *shard*, and a row's hash decides
//! which shard has the row.
//!
//! The rows that hold the adds to a counter are placed in the same shard as the row of the counter's key. So a *fold*,
//! which replaces old adds with their sum, stays within one store.

mod adoption;
mod binding;
pub(crate) mod kinds;
pub(crate) mod losses;

use std::convert::Infallible;
use std::sync::{Arc, OnceLock, atomic};

use seriatim_core::{ChangeId, StoreName, WritePointer};

use self::binding::Binding;
use self::kinds::Kinds;
use self::losses::Losses;
use crate::counter::rows::{all_of, key_row};
use crate::error::Error;
use crate::identity::Identity;
use crate::identity::guard::{Guarded, UNNAMED};
use crate::sequencer::Coordinator;
use crate::sequencer::registry::Entries;
use crate::store::{AnyStore, DynStore, Page, PageLimits, RowVersion, StoreError, Versions, Write};

/// The function with which a program connects to a store that it did not pass when it opened the `Db`, given the
/// store's name. It is empty until `Db::with_connector` sets it.
pub(crate) type Connector = Arc<OnceLock<Box<Connect>>>;
type Connect = dyn Fn(&StoreName) -> Result<Option<AnyStore>, StoreError> + Send + Sync;

/// The stores of a database, with the sequencer that their identity records must name.
pub(crate) struct Shards {
    all: Vec<Arc<Guarded>>,
    /// Whether the program gave names to the stores. Atomic batches need names: several databases of one sequencer can
    /// each have an unnamed store, so a batch could not say which store it is for.
    are_named: bool,
    sequencer: Arc<dyn Coordinator>,
    /// Whether no other database uses the sequencer.
    pub owns_sequencer: bool,
    /// The directory of an embedded database, in which it can keep the addresses of external stores.
    #[cfg(feature = "_servers")]
    pub directory: Option<std::path::PathBuf>,
    pub binding: Binding,
    pub kinds: Kinds,
    pub connector: Connector,
    pub losses: Arc<Losses>,
    /// The process that opened the database.
    pub pid: u32,
}

/// The hash that decides where a row is stored. The position of the row's shard is this hash modulo the number of
/// shards. The row of an add has the hash of its counter's row.
pub(crate) fn placement(row: &[u8]) -> u64 {
    ChangeId::of(key_row(row).as_deref().unwrap_or(row)).0
}

impl Shards {
    pub fn one(store: AnyStore, sequencer: Arc<dyn Coordinator>) -> Shards {
        let mut shards = Shards::new(vec![(StoreName::new(UNNAMED).expect("a name"), store)], sequencer);
        shards.are_named = false;
        shards
    }

    /// Wraps each of the named stores in a guard. No store is called yet.
    ///
    /// # Panics
    /// If `shards` is empty, or two stores have the same name.
    pub fn new(mut shards: Vec<(StoreName, AnyStore)>, sequencer: Arc<dyn Coordinator>) -> Shards {
        assert!(!shards.is_empty(), "a database needs a store");
        // A store's position decides which rows it gets. Sorting by name lets clients pass the stores in any order.
        shards.sort_by(|(left, _), (right, _)| left.cmp(right));
        let has_distinct_names = shards.is_sorted_by(|(left, _), (right, _)| left < right);
        assert!(has_distinct_names, "two stores of a database have the same name");
        let all = shards.into_iter().map(|(name, store)| Guarded::new(name, store, Arc::clone(&sequencer))).collect();
        Shards {
            all,
            are_named: true,
            sequencer,
            owns_sequencer: false,
            #[cfg(feature = "_servers")]
            directory: None,
            binding: Binding::default(),
            kinds: Kinds::default(),
            connector: Connector::default(),
            losses: Arc::default(),
            pid: std::process::id(),
        }
    }

    /// The stores, in the order of their names.
    pub fn all(&self) -> &[Arc<Guarded>] {
        &self.all
    }

    pub fn names(&self) -> Vec<StoreName> {
        self.all.iter().map(|shard| shard.name.clone()).collect()
    }

    pub fn sequencer(&self) -> &dyn Coordinator {
        &*self.sequencer
    }

    /// True if the stores have names, which atomic batches need.
    pub fn are_named(&self) -> bool {
        self.are_named
    }

    /// Whether a call has found that the database is being converted from direct to logged, or has been converted.
    #[inline]
    pub fn is_converting(&self) -> bool {
        self.all.iter().any(|shard| shard.is_converting.load(atomic::Ordering::Relaxed))
    }

    /// Whether the database with this identity was converted from direct to logged, according to the entry that a
    /// conversion leaves in the sequencer's registry.
    pub fn was_converted(&self, identity: &Identity) -> Result<bool, Error> {
        let entries = Entries::of(self.sequencer()).map_err(Error::Transport)?;
        Ok(entries.is_some_and(|entries| entries.get(&identity.converted()).is_some()))
    }

    /// The store with this name.
    pub fn named(&self, name: &StoreName) -> Option<&Guarded> {
        self.all.iter().find(|shard| shard.name == *name).map(|shard| &**shard)
    }

    /// The store that a row is in.
    pub fn of(&self, row: &[u8]) -> &Guarded {
        &self.all[self.place(row)]
    }

    /// The position of the store that a row is in.
    pub fn place(&self, row: &[u8]) -> usize {
        match self.all.len() {
            1 => 0,
            count => (placement(row) % count as u64) as usize,
        }
    }

    /// Groups the items `all` by the store that has their row, which `row` extracts from an item. Calls `act` with each
    /// store that has items, and stops at the first error. A database with a single store always gets one call.
    pub fn by_store<'r, T: Copy, E>(
        &self,
        all: &[T],
        row: impl Fn(&T) -> &'r [u8],
        mut act: impl FnMut(&dyn DynStore, &[T]) -> Result<(), E>,
    ) -> Result<(), E> {
        if let [store] = &self.all[..] {
            return act(&**store, all);
        }
        let mut parts = vec![Vec::new(); self.all.len()];
        for item in all {
            parts[self.place(row(item))].push(*item);
        }
        for (store, part) in self.all.iter().zip(&parts) {
            if !part.is_empty() {
                act(&**store, part)?;
            }
        }
        Ok(())
    }
}

impl Drop for Shards {
    fn drop(&mut self) {
        self.close();
    }
}

impl DynStore for Shards {
    fn row_bytes_max(&self) -> usize {
        self.all.iter().map(|store| store.row_bytes_max()).min().expect("a database has a store")
    }

    fn put_all(&self, version: WritePointer, writes: &[Write<'_>]) -> Result<(), StoreError> {
        self.by_store(writes, |(row, _)| row, |store, writes| store.put_all(version, writes))
    }

    fn remove_all(&self, versions: &[RowVersion<'_>]) -> Result<(), StoreError> {
        // When one store fails, go on with the others, so that a rollback removes as many versions as it can. The first
        // error is returned.
        let mut removed = Ok(());
        let Ok(()) = self.by_store(
            versions,
            |(row, _)| row,
            |store, versions| {
                let result = store.remove_all(versions);
                if removed.is_ok() {
                    removed = result;
                }
                Ok::<(), Infallible>(())
            },
        );
        removed
    }

    fn versions(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        self.of(row).versions(row, at_most, limit)
    }

    fn versions_page(&self, row: &[u8], at_most: WritePointer, limit: usize) -> Result<Versions, StoreError> {
        self.of(row).versions_page(row, at_most, limit)
    }

    fn scan(&self, start: &[u8], end: &[u8], at_most: WritePointer, limits: PageLimits) -> Result<Page, StoreError> {
        if let [store] = &self.all[..] {
            return store.scan(start, end, at_most, limits);
        }
        // A range within the adds of a single counter is stored in that counter's shard alone.
        if let Some(counter) = key_row(start).filter(|counter| end <= &all_of(counter).end[..]) {
            return self.of(&counter).scan(start, end, at_most, limits);
        }
        let mut rows = Vec::new();
        let mut next: Option<Vec<u8>> = None;
        for store in &self.all {
            let part = store.scan(start, end, at_most, limits)?;
            // Each store's page ends at a different row. The merged page is complete only below the lowest row at which
            // any store would continue.
            next = match (next, part.next) {
                (Some(lowest), Some(of_store)) => Some(lowest.min(of_store)),
                (lowest, of_store) => lowest.or(of_store),
            };
            rows.extend(part.rows);
        }
        rows.sort_unstable_by(|left, right| left.row.cmp(&right.row));
        if let Some(next) = &next {
            rows.retain(|found| found.row < *next);
        }
        let rows_max = limits.rows.max(1);
        if rows.len() > rows_max {
            next = Some(rows.swap_remove(rows_max).row);
            rows.truncate(rows_max);
        }
        Ok(Page { rows, next })
    }

    fn flush(&self) -> Result<(), StoreError> {
        for store in &self.all {
            store.flush()?;
        }
        Ok(())
    }
}
