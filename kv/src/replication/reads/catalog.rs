//! The catalog: the kinds (plain, counters or expiring) of all tables of a database, in the memory of a table server.
//!
//! A remote client names a table without its kind, so every request needs the stored kind. The server reads all kinds
//! once, and the mirror of the feed then enters each kind that a later commit stores. So no request has to ask a store
//! for a kind, and a table that the catalog lacks has no stored kind. The same holds for the marks of queues.
//!
//! The catalog is as recent as the mirror. If the mirror skips entries it lets go of the catalog, and the server reads
//! a new one. A transaction may go on with the old catalog, which still has every kind that its snapshot includes.
//!
//! Each table in a catalog has its generation, and no generation changes within one catalog. At a commit that empties or
//! drops a table, the mirror goes on with a copy, and leaves the old catalog to the transactions that have older snapshots.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use rustc_hash::{FxHashMap, FxHashSet};
use seriatim_core::CommitNumber;

use crate::lock;
use crate::replication::feed::entry::{Decoded, Write};
use crate::rows::internal::{DECLARED, JOB_RECORDS, queue_of_mark};
use crate::rows::kinds;
use crate::rows::reserved;
use crate::rows::row::Table;
use crate::store::StoreError;

/// A table with its table kind, as far as this process knows it.
pub(crate) struct Known {
    pub table: Table,
    /// Whether the database has stored this table kind. If false, the table has no stored kind yet, and the kind in
    /// `table` is an assumption.
    pub is_stored: bool,
    /// Whether the table is known to be a queue. Outside a catalog, false only says that nobody has looked.
    pub is_queue: bool,
    /// The length in bytes of the longest value that this process has lately seen in the table, or 0 before the first
    /// read or write. Accesses are relaxed, because the length only decides how many keys are read at once.
    longest: AtomicUsize,
    /// Whether a value has been seen since the last call of [`Known::age`].
    is_used: AtomicBool,
    /// Whether an add to the table has had a bound since that call. Accesses are relaxed, because it only chooses a batch.
    has_bounds: AtomicBool,
}

impl Known {
    /// A table whose kind the database has stored.
    pub fn stored(table: Table) -> Arc<Known> {
        Known::new(table, true, false)
    }

    /// A table that has no stored kind yet, with the table kind that a transaction assumes for it.
    pub fn assumed(table: Table) -> Arc<Known> {
        Known::new(table, false, false)
    }

    /// The same table, with or without the mark of a queue.
    pub fn as_queue(&self, is_queue: bool) -> Arc<Known> {
        Known::new(self.table.clone(), self.is_stored, is_queue)
    }

    fn new(table: Table, is_stored: bool, is_queue: bool) -> Arc<Known> {
        Arc::new(Known {
            table,
            is_stored,
            is_queue,
            longest: 0.into(),
            is_used: false.into(),
            has_bounds: false.into(),
        })
    }

    /// Whether adds to the table have lately had bounds.
    #[inline]
    pub fn has_bounds(&self) -> bool {
        self.has_bounds.load(Ordering::Relaxed)
    }

    pub fn note_bound(&self) {
        self.has_bounds.store(true, Ordering::Relaxed);
    }

    /// The length of the longest value that was lately seen, and at least 1. `None` before the first read or write.
    pub fn longest(&self) -> Option<usize> {
        Some(self.longest.load(Ordering::Relaxed)).filter(|len| *len > 0)
    }

    /// Notes the length of a value that was read or written. An absent value has the length 0.
    pub fn note_value(&self, len: usize) {
        if len > 0 && !self.is_used.load(Ordering::Relaxed) {
            self.is_used.store(true, Ordering::Relaxed);
        }
        if len >= self.longest.load(Ordering::Relaxed) {
            self.longest.fetch_max(len.max(1), Ordering::Relaxed);
        }
    }

    /// Lowers the remembered length of the longest value by an eighth, if values have been seen since the last call.
    /// This is called every few seconds, so that a single long value does not keep the reads of its table small for
    /// good.
    pub fn age(&self) {
        self.has_bounds.store(false, Ordering::Relaxed);
        if self.is_used.swap(false, Ordering::Relaxed) {
            let longest = self.longest.load(Ordering::Relaxed);
            self.longest.store(longest - longest / 8, Ordering::Relaxed);
        }
    }
}

/// All tables that have a stored kind. Only the mirror changes them, under the mirror's own lock. While `by_name` is locked, only
/// `queues` is locked too.
pub(crate) struct Catalog {
    by_name: RwLock<FxHashMap<Box<str>, Arc<Known>>>,
    /// The names of the tables that have a mark. An emptied table is entered anew, and keeps its mark.
    queues: Mutex<FxHashSet<String>>,
    /// Whether the table of marks exists. Without it, no entry of the feed is searched for marks.
    may_have_marks: AtomicBool,
    /// The generations are right for the snapshots that include this commit.
    pub since: CommitNumber,
}

impl Catalog {
    /// The catalog of the tables that a snapshot with the commit number `since` sees.
    pub fn of(tables: Vec<Table>, queues: FxHashSet<String>, since: CommitNumber) -> Catalog {
        let known = |table: &Table| Known::new(table.clone().pinned(), true, queues.contains(table.name()));
        Catalog::new(tables.iter().map(|table| (table.name().into(), known(table))).collect(), queues, since)
    }

    fn new(by_name: FxHashMap<Box<str>, Arc<Known>>, queues: FxHashSet<String>, since: CommitNumber) -> Catalog {
        let may_have_marks = AtomicBool::new(by_name.contains_key(JOB_RECORDS));
        Catalog { by_name: RwLock::new(by_name), queues: Mutex::new(queues), may_have_marks, since }
    }

    /// A copy that takes the writes of the commit `since`, which changes a generation, and of later commits.
    pub fn copy_from(&self, since: CommitNumber) -> Catalog {
        let by_name = self.by_name.read().unwrap_or_else(PoisonError::into_inner).clone();
        Catalog::new(by_name, lock(&self.queues).clone(), since)
    }

    /// The table of this name, or `None` if it has no stored kind.
    pub fn get(&self, name: &str) -> Option<Arc<Known>> {
        self.by_name.read().unwrap_or_else(PoisonError::into_inner).get(name).cloned()
    }

    /// Any one of the tables.
    pub fn any(&self) -> Option<Arc<Known>> {
        self.by_name.read().unwrap_or_else(PoisonError::into_inner).values().next().cloned()
    }

    /// Calls [`Known::age`] for every table.
    pub fn age(&self) {
        for known in self.by_name.read().unwrap_or_else(PoisonError::into_inner).values() {
            known.age();
        }
    }

    /// Enters a write of a reserved row from the feed. Returns true if the cache of rows may stay as it is, because
    /// the write only stores the kind of a new table whose values do not expire. After false, the caller clears the cache.
    pub fn note(&self, write: Write<'_>) -> Result<bool, StoreError> {
        let Some(prefix) = write.row.strip_prefix(&reserved::row(kinds::TAG, &[])[..]) else { return Ok(false) };
        let named = Table::of_prefix(prefix)?;
        let mut by_name = self.by_name.write().unwrap_or_else(PoisonError::into_inner);
        let Some(kind) = write.value else {
            // The kind of the table's next generation may come first in the entry.
            if by_name.get(named.name()).is_some_and(|known| known.table.generation() == named.generation()) {
                by_name.remove(named.name());
            }
            return Ok(false);
        };
        let table = named.with_stored_kind(kind)?.pinned();
        let expires = table.expires();
        if by_name.get(table.name()).is_some_and(|known| known.table.identity() == table.identity()) {
            return Ok(!expires);
        }
        self.may_have_marks.fetch_or(table.name() == JOB_RECORDS, Ordering::Relaxed);
        let is_queue = lock(&self.queues).contains(table.name());
        let was_new = by_name.insert(table.name().into(), Known::new(table, true, is_queue)).is_none();
        Ok(was_new && !expires)
    }

    /// Enters the marks of queues that an entry of the feed writes or deletes. Its reserved rows must have been entered.
    #[inline]
    pub fn note_marks(&self, entry: &Decoded) {
        // Relaxed: it changes only under the mirror's lock, which the caller has.
        if self.may_have_marks.load(Ordering::Relaxed) {
            self.search_for_marks(entry);
        }
    }

    #[inline(never)]
    fn search_for_marks(&self, entry: &Decoded) {
        for write in entry.writes().filter(|write| write.value.is_none_or(|mark| mark == DECLARED)) {
            let Some(queue) = queue_of_mark(write.row) else { continue };
            let mut by_name = self.by_name.write().unwrap_or_else(PoisonError::into_inner);
            if let Some(known) = by_name.get_mut(&*queue) {
                *known = known.as_queue(write.value.is_some());
            }
            match write.value {
                Some(_) => lock(&self.queues).insert(queue),
                None => lock(&self.queues).remove(&queue),
            };
        }
    }
}
