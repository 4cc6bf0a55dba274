//! Distributes rows over one or more stores by their hash. The adds of a counter lie with its row, so that a fold stays
//! within one store.

mod adoption;
mod binding;
pub(crate) mod kinds;

use std::cmp::Ordering;
use std::convert::Infallible;
use std::sync::{Arc, OnceLock, atomic};

use seriatim_core::{ChangeId, StoreName, WritePointer};

use self::binding::Binding;
use self::kinds::Kinds;
use crate::counter::rows::{all_of, key_row};
use crate::error::Error;
use crate::identity::Identity;
use crate::identity::guard::{Guarded, UNNAMED};
use crate::sequencer::Coordinator;
use crate::sequencer::registry::Entries;
use crate::store::{AnyStore, DynStore, Page, PageLimits, RowVersion, StoreError, Versions, Write};

/// The program's way to a store that it has not listed, once it has given one.
pub(crate) type Connector = Arc<OnceLock<Box<Connect>>>;
type Connect = dyn Fn(&StoreName) -> Result<Option<AnyStore>, StoreError> + Send + Sync;

/// The stores of a database, with the sequencer that they are checked against.
pub(crate) struct Shards {
    all: Vec<Arc<Guarded>>,
    /// Whether the user named the stores. Several databases of one sequencer can each have an unnamed store, so a batch could not
    /// identify it.
    are_named: bool,
    sequencer: Arc<dyn Coordinator>,
    /// Whether the sequencer serves this database alone.
    pub owns_sequencer: bool,
    pub binding: Binding,
    pub kinds: Kinds,
    pub connector: Connector,
    /// The process that opened the database.
    pub pid: u32,
}

/// The hash that places a row: it lies in the shard whose position is this modulo their number.
pub(crate) fn placement(row: &[u8]) -> u64 {
    ChangeId::of(key_row(row).as_deref().unwrap_or(row)).0
}

impl Shards {
    pub fn one(store: AnyStore, sequencer: Arc<dyn Coordinator>) -> Shards {
        let mut shards = Shards::new(vec![(StoreName::new(UNNAMED).expect("a name"), store)], sequencer);
        shards.are_named = false;
        shards
    }

    /// # Panics
    /// If there is none, or two have the same name.
    pub fn new(mut shards: Vec<(StoreName, AnyStore)>, sequencer: Arc<dyn Coordinator>) -> Shards {
        assert!(!shards.is_empty(), "a database needs a store");
        // Sorted, so that clients may list the stores in any order.
        shards.sort_by(|(one, _), (other, _)| one.cmp(other));
        assert!(shards.windows(2).all(|pair| pair[0].0 != pair[1].0), "two stores of a database have the same name");
        let all = shards.into_iter().map(|(name, store)| Guarded::new(name, store, Arc::clone(&sequencer))).collect();
        let (binding, kinds, connector) = Default::default();
        Shards {
            all,
            are_named: true,
            sequencer,
            owns_sequencer: false,
            binding,
            kinds,
            connector,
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

    /// Whether a call has met a store that a conversion has fenced.
    #[inline]
    pub fn is_converting(&self) -> bool {
        self.all.iter().any(|shard| shard.is_converting.load(atomic::Ordering::Relaxed))
    }

    /// Whether a logged database was direct before.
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

    /// Splits `all` by shard, and calls `act` with each store and its part.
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
        all.iter().for_each(|one| parts[self.place(row(one))].push(*one));
        let mut parts = self.all.iter().zip(&parts).filter(|(_, part)| !part.is_empty());
        parts.try_for_each(|(store, part)| act(&**store, part))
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
        // Continue after a failure, so that the other stores are still rolled back.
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
        if let Some(counter) = key_row(start).filter(|counter| end <= &all_of(counter).end[..]) {
            return self.of(&counter).scan(start, end, at_most, limits);
        }
        let (mut page, mut next) = (Page::default(), None);
        for store in &self.all {
            let part = store.scan(start, end, at_most, limits)?;
            // The merged page is complete only up to the lowest continuation row.
            next = match (next, part.next) {
                (Some(one), Some(other)) => Some(std::cmp::min::<Vec<u8>>(one, other)),
                (one, other) => one.or(other),
            };
            page.rows.extend(part.rows);
        }
        page.rows.sort_unstable_by(|one, other| one.row.cmp(&other.row));
        let known = |row: &[u8]| next.as_deref().is_none_or(|next| row.cmp(next) == Ordering::Less);
        page.rows.retain(|row| known(&row.row));
        if page.rows.len() > limits.rows.max(1) {
            next = Some(page.rows.swap_remove(limits.rows.max(1)).row);
            page.rows.truncate(limits.rows.max(1));
        }
        Ok(Page { next, ..page })
    }

    fn flush(&self) -> Result<(), StoreError> {
        self.all.iter().try_for_each(|store| store.flush())
    }
}
