//! The table server's cache of table kinds: whether a table holds plain values or counters, and whether its values
//! expire.
//!
//! A local program states the kind of each table, but a remote client sends only the table's name. A cached table kind
//! is only a guess, which every use compares with the database's stored kind, and corrects if they differ.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};

use seriatim_core::Snapshot;

use crate::db::backend::Mode;
use crate::error::Error;
use crate::identity::Mismatch;
use crate::lock;
use crate::read::row::{TABLE_BYTES_MAX, Table};

/// The most tables in the cache. A full cache is emptied before another table is added.
const TABLES_MAX: usize = 4096;

/// A table with its table kind, as far as this server knows it.
pub(super) struct Known {
    pub table: Table,
    /// Whether the database has stored this table kind. If false, the table has no stored kind yet, and the kind in
    /// `table` is an assumption.
    pub is_stored: bool,
    /// The length in bytes of the longest value that this server has lately seen in the table, and at least 1. Accesses
    /// are relaxed, because the length only decides how many keys are read at once.
    longest: AtomicUsize,
}

impl Known {
    /// A table whose kind the database has stored.
    fn stored(table: Table) -> Arc<Known> {
        Arc::new(Known { table, is_stored: true, longest: AtomicUsize::new(1) })
    }

    /// A table that has no stored kind yet, with the table kind that a transaction assumes for it.
    pub fn assumed(table: Table) -> Arc<Known> {
        Arc::new(Known { table, is_stored: false, longest: AtomicUsize::new(1) })
    }

    pub fn longest(&self) -> usize {
        self.longest.load(Ordering::Relaxed)
    }

    pub fn note_value(&self, len: usize) {
        if len > self.longest() {
            self.longest.fetch_max(len, Ordering::Relaxed);
        }
    }
}

/// The cache of the tables whose kind the database has stored.
#[derive(Default)]
pub(super) struct KnownKinds {
    by_name: Mutex<HashMap<Box<str>, Arc<Known>>>,
}

impl KnownKinds {
    pub fn get(&self, name: &str) -> Option<Arc<Known>> {
        lock(&self.by_name).get(name).cloned()
    }

    /// Lowers the remembered length of each table's longest value by an eighth. This is called every few seconds, so
    /// that a single long value does not keep the reads of its table small for good.
    pub fn age(&self) {
        for known in lock(&self.by_name).values() {
            known.longest.store(known.longest() - known.longest() / 8, Ordering::Relaxed);
        }
    }

    /// Finds the table of this name with its stored kind, and updates the cache. A table that has no stored kind is
    /// returned as a table without counters or expiry. This may read from a store.
    pub fn resolve(&self, name: &str, mode: Mode<'_>, snapshot: &Snapshot) -> Result<Arc<Known>, Error> {
        if name.len() > TABLE_BYTES_MAX {
            return Err(Error::TableTooLong { len: name.len(), max: TABLE_BYTES_MAX });
        }
        let guess = self.get(name).unwrap_or_else(|| Known::assumed(Table::new(name)));
        let stored = match mode.check_kind(&guess.table, snapshot) {
            Ok(is_stored) if is_stored == guess.is_stored => return Ok(guess),
            Ok(true) => guess.table.clone(),
            // The cache has a table kind that the database has not stored. Either a restore from a backup has undone
            // the commit that stored it, or it was only inferred from counter rows that an earlier release of Seriatim
            // wrote.
            Ok(false) => {
                lock(&self.by_name).remove(name);
                return self.resolve(name, mode, snapshot);
            }
            Err(ref error) if let Some(Mismatch::TableKind { stored, .. }) = error.mismatch() => stored.clone(),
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
