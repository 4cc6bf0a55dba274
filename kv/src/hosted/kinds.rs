//! The stored kinds of the tables that remote clients name. They are guesses, which every use checks.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use seriatim_core::Snapshot;

use crate::db::backend::Mode;
use crate::error::Error;
use crate::identity::Mismatch;
use crate::read::row::{TABLE_BYTES_MAX, Table};

const TABLES_MAX: usize = 4096;

pub(super) struct Known {
    pub table: Table,
    /// False if the table has no kind yet.
    pub is_stored: bool,
    /// The longest value that this server has lately seen in it. Relaxed: it only sizes reads.
    longest: AtomicUsize,
}

impl Known {
    pub fn new(table: Table, is_stored: bool) -> Arc<Known> {
        Arc::new(Known { table, is_stored, longest: AtomicUsize::new(1) })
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

#[derive(Default)]
pub(super) struct KnownKinds(Mutex<HashMap<Box<str>, Arc<Known>>>);

impl KnownKinds {
    pub fn get(&self, name: &str) -> Option<Arc<Known>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).get(name).cloned()
    }

    /// Lets the longest values fade, so that one of them does not slow a table for good.
    pub fn age(&self) {
        for known in self.0.lock().unwrap_or_else(PoisonError::into_inner).values() {
            known.longest.store(known.longest() - known.longest() / 8, Ordering::Relaxed);
        }
    }

    /// The table with its stored kind, or else a plain one.
    pub fn resolve(&self, name: &str, mode: Mode<'_>, snapshot: &Snapshot) -> Result<Arc<Known>, Error> {
        if name.len() > TABLE_BYTES_MAX {
            return Err(Error::TableTooLong { len: name.len(), max: TABLE_BYTES_MAX });
        }
        let guess = self.get(name).unwrap_or_else(|| Known::new(Table::new(name), false));
        let stored = match mode.check_kind(&guess.table, snapshot) {
            Ok(is_stored) if is_stored == guess.is_stored => return Ok(guess),
            Ok(true) => guess.table.clone(),
            // A restore has undone the kind, or only the adds of an earlier release have shown it.
            Ok(false) => {
                self.0.lock().unwrap_or_else(PoisonError::into_inner).remove(name);
                return self.resolve(name, mode, snapshot);
            }
            Err(ref error) if let Some(Mismatch::TableKind { stored, .. }) = error.mismatch() => stored.clone(),
            Err(error) => return Err(error),
        };
        let (known, mut all) = (Known::new(stored, true), self.0.lock().unwrap_or_else(PoisonError::into_inner));
        if all.len() == TABLES_MAX {
            all.clear();
        }
        all.insert(name.into(), Arc::clone(&known));
        Ok(known)
    }
}
