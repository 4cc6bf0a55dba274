//! The table server's guesses at table kinds: whether a table holds plain values or counters, and whether its values
//! expire.
//!
//! A local program states the kind of each table, but a remote client sends only the table's name. The server
//! usually has all kinds in its catalog, but may not have read the catalog yet.
//! The server then keeps a guess, which every use compares with the stored kind, and corrects if they differ.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use seriatim_core::Snapshot;

use crate::driver::Driver;
use crate::error::Error;
use crate::error::Mismatch;
use crate::lock;
use crate::replication::reads::catalog::Known;
use crate::rows::row::Table;

/// The most tables in the cache. A full cache is emptied before another table is added.
const TABLES_MAX: usize = 4096;

/// The cache of the tables whose kind the database has stored.
#[derive(Default)]
pub(super) struct KnownKinds {
    by_name: Mutex<HashMap<Box<str>, Arc<Known>>>,
}

impl KnownKinds {
    pub fn get(&self, name: &str) -> Option<Arc<Known>> {
        lock(&self.by_name).get(name).cloned()
    }

    /// Calls [`Known::age`] for every table.
    pub fn age(&self) {
        for known in lock(&self.by_name).values() {
            known.age();
        }
    }

    /// Finds the table of this name with its stored kind, and updates the cache. A table that has no stored kind is
    /// returned as a table without counters or expiry. This may read from a store. The name must not be too long.
    pub fn resolve(&self, name: &str, driver: &Driver, snapshot: &Snapshot) -> Result<Arc<Known>, Error> {
        let generation = driver.generation(name, snapshot)?;
        let cached = self.get(name).filter(|known| known.table.generation() == generation);
        let guess = cached.unwrap_or_else(|| Known::assumed(Table::new(name).in_generation(generation).pinned()));
        let stored = match driver.check_kind(&guess.table, snapshot) {
            Ok(is_stored) if is_stored == guess.is_stored => return Ok(guess),
            Ok(true) => guess.table.clone(),
            // The cache has a table kind that the database has not stored. A restore from a backup has undone
            // the commit that stored it.
            Ok(false) => {
                lock(&self.by_name).remove(name);
                return self.resolve(name, driver, snapshot);
            }
            Err(ref error) if let Some(Mismatch::TableKind { stored, .. }) = error.mismatch() => {
                stored.in_generation(generation).pinned()
            }
            Err(error) => return Err(error),
        };
        let known = Known::stored(stored);
        let mut by_name = lock(&self.by_name);
        if by_name.len() == TABLES_MAX {
            by_name.clear();
        }
        by_name.insert(name.into(), Arc::clone(&known));
        Ok(known)
    }
}
