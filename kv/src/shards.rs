//! Distributes rows over one or more stores by their hash. The adds of a counter lie with its row, so that a fold stays
//! within one store.

use std::cmp::Ordering;
use std::convert::Infallible;

use seriatim_core::{ChangeId, StoreName, WritePointer};

use crate::counter::rows::{all_of, key_row};
use crate::store::{AnyStore, DynStore, Page, PageLimits, RowVersion, StoreError, Versions, Write};

/// The placeholder name of an unnamed store.
const UNNAMED: &str = "store";

/// The stores of a database, and whether the user named them. Several databases of one sequencer can each have an
/// unnamed store, so a batch could not identify it.
pub(crate) struct Shards(Vec<(StoreName, AnyStore)>, bool);

impl Shards {
    pub fn one(store: AnyStore) -> Shards {
        Shards(vec![(StoreName::new(UNNAMED).expect("a name"), store)], false)
    }

    /// # Panics
    /// If there is none, or two have the same name.
    pub fn new(mut shards: Vec<(StoreName, AnyStore)>) -> Shards {
        assert!(!shards.is_empty(), "a database needs a store");
        // Sorted, so that clients may list the stores in any order.
        shards.sort_by(|(one, _), (other, _)| one.cmp(other));
        assert!(shards.windows(2).all(|pair| pair[0].0 != pair[1].0), "two stores of a database have the same name");
        Shards(shards, true)
    }

    pub fn iter(&self) -> impl Iterator<Item = (&StoreName, &dyn DynStore)> {
        self.0.iter().map(|(name, store)| (name, &*store.0))
    }

    /// True if the stores have names, which atomic batches need.
    pub fn are_named(&self) -> bool {
        self.1
    }

    /// The store with this name.
    pub fn named(&self, name: &StoreName) -> Option<&dyn DynStore> {
        self.iter().find(|(known, _)| *known == name).map(|(_, store)| store)
    }

    /// The store that a row is in, and its name.
    pub fn of(&self, row: &[u8]) -> (&StoreName, &dyn DynStore) {
        let (name, store) = &self.0[self.place(row)];
        (name, &*store.0)
    }

    fn place(&self, row: &[u8]) -> usize {
        match self.0.len() {
            1 => 0,
            count => (ChangeId::of(key_row(row).as_deref().unwrap_or(row)).0 % count as u64) as usize,
        }
    }

    /// Splits `all` by shard, and calls `act` with each store and its part.
    pub fn by_store<'r, T: Copy, E>(
        &self,
        all: &[T],
        row: impl Fn(&T) -> &'r [u8],
        mut act: impl FnMut(&dyn DynStore, &[T]) -> Result<(), E>,
    ) -> Result<(), E> {
        if let [(_, store)] = &self.0[..] {
            return act(&*store.0, all);
        }
        let mut parts = vec![Vec::new(); self.0.len()];
        all.iter().for_each(|one| parts[self.place(row(one))].push(*one));
        let mut parts = self.0.iter().zip(&parts).filter(|(_, part)| !part.is_empty());
        parts.try_for_each(|((_, store), part)| act(&*store.0, part))
    }
}

impl DynStore for Shards {
    fn row_bytes_max(&self) -> usize {
        self.iter().map(|(_, store)| store.row_bytes_max()).min().expect("a database has a store")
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
        self.of(row).1.versions(row, at_most, limit)
    }

    fn scan(&self, start: &[u8], end: &[u8], at_most: WritePointer, limits: PageLimits) -> Result<Page, StoreError> {
        if let [(_, store)] = &self.0[..] {
            return store.0.scan(start, end, at_most, limits);
        }
        if let Some(counter) = key_row(start).filter(|counter| end <= &all_of(counter).end[..]) {
            return self.of(&counter).1.scan(start, end, at_most, limits);
        }
        let (mut page, mut next) = (Page::default(), None);
        for (_, store) in &self.0 {
            let part = store.0.scan(start, end, at_most, limits)?;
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
        self.iter().try_for_each(|(_, store)| store.flush())
    }
}
