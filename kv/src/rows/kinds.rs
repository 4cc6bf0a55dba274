//! Checks that a program uses each table as its stored *table kind*: plain, with adds (counters), or with a time to live.
//!
//! The first commit that puts or adds to a table stores its kind, and any use as another kind is then refused. The rows
//! of a table need no inspection: only a restore or a migration leaves a table with rows and no stored kind, and such a
//! table never has adds.

use std::sync::atomic::{AtomicU64, Ordering};

use seriatim_core::Snapshot;

use crate::error::Error;
use crate::error::Mismatch;
use crate::rows::reserved;
use crate::rows::row::Table;

/// The byte that follows the reserved prefix in the rows that store table kinds.
pub(crate) const TAG: u8 = b't';
/// The number of slots in the cache of checked tables, which is a hash table with linear probing.
const SLOTS: usize = 1024;
/// The number of consecutive cache slots that are searched for a table.
const PROBES: usize = 8;
// A cache slot is one `u64`. Its upper 46 bits are from the table's fingerprint, a hash of name and table kind. The
// next 2 bits are the `State`, and the lowest 16 bits are the second in which that state was read from the stores.
const STATE_SHIFT: u32 = 16;
const FINGERPRINT_SHIFT: u32 = 18;
/// What the stores say about a table whose kind, as the program uses it, does not contradict them.
#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// The table has a stored table kind, and the program uses the table as that kind.
    Stored = 1,
    /// The table has no stored table kind. Any commit may give it one.
    Empty = 2,
}

/// A cache of the tables whose table kind, as the program uses it, was found not to contradict the stored one. An entry
/// is valid until the current second ends. Each slot is a single word that depends on no other, so all accesses are
/// relaxed. A lost update only costs one more read from the stores.
pub(crate) struct Kinds {
    slots: Box<[AtomicU64; SLOTS]>,
    /// For tables that were found empty: the table's fingerprint XOR the commit number of the snapshot at that check.
    /// The result "empty" holds only for that commit number, because any later commit may have given the table a kind.
    empty_at: [AtomicU64; 64],
}

impl Default for Kinds {
    fn default() -> Kinds {
        Kinds { slots: Box::new([const { AtomicU64::new(0) }; SLOTS]), empty_at: [const { AtomicU64::new(0) }; 64] }
    }
}

impl Kinds {
    pub fn clear(&self) {
        for slot in self.slots.iter() {
            slot.store(0, Ordering::Relaxed);
        }
    }

    /// The cache slot for a table: the slot that already holds the table, or else a free slot, or else a random slot
    /// whose entry will be overwritten.
    #[inline]
    fn slot(&self, table: &Table) -> &AtomicU64 {
        let fingerprint = table.fingerprint();
        let slot_at = |probe| &self.slots[(fingerprint as usize + probe) % SLOTS];
        let is_free_or_own = |word: u64| word == 0 || (word ^ fingerprint) >> FINGERPRINT_SHIFT == 0;
        let found = (0..PROBES).map(slot_at).find(|slot| is_free_or_own(slot.load(Ordering::Relaxed)));
        found.unwrap_or_else(|| slot_at(fastrand::usize(..PROBES)))
    }

    /// Whether the table was found to have its stored kind during this second.
    #[inline]
    pub fn knows(&self, table: &Table, second: u64) -> bool {
        self.slot(table).load(Ordering::Relaxed) == word(table, State::Stored, second)
    }

    /// Fails if the database has stored another table kind than `table` has, and returns whether a kind is stored.
    /// `stored` reads the stored table kind, and is called only if the cache has no answer.
    pub fn check(
        &self,
        table: &Table,
        snapshot: &Snapshot,
        second: u64,
        stored: impl FnOnce() -> Result<Option<Table>, Error>,
    ) -> Result<bool, Error> {
        let read = || match stored()? {
            Some(stored) => compare(&stored, table).map(|()| State::Stored),
            None => Ok(State::Empty),
        };
        if self.knows(table, second) { Ok(true) } else { self.refresh(table, snapshot, second, read) }
    }

    /// Fails if `table` has another table kind than the stored one, and updates the cache, which has no current entry
    /// with a stored kind for the table. `read` gets the table's state from the stores, and is skipped if the cache
    /// already knows that no kind is stored. Returns whether a table kind is stored.
    #[cold]
    fn refresh(
        &self,
        table: &Table,
        snapshot: &Snapshot,
        second: u64,
        read: impl FnOnce() -> Result<State, Error>,
    ) -> Result<bool, Error> {
        table.has_adds()?;
        let slot = self.slot(table);
        let known = slot.load(Ordering::Relaxed);
        let empty_at = &self.empty_at[table.fingerprint() as usize % self.empty_at.len()];
        let table_at_commit = table.fingerprint() ^ snapshot.csn.0;
        if known == word(table, State::Empty, second) && empty_at.load(Ordering::Relaxed) == table_at_commit {
            return Ok(false);
        }
        let state = match read() {
            // While a store fails, a table keeps the kind from its last check.
            Err(Error::Store(_)) if has_state(known, table, State::Stored) => State::Stored,
            state => state?,
        };
        if state == State::Empty {
            empty_at.store(table_at_commit, Ordering::Relaxed);
        }
        slot.store(word(table, state, second), Ordering::Relaxed);
        Ok(state == State::Stored)
    }
}

/// The content of a cache slot which says that `table` was found in `state` during `second`.
fn word(table: &Table, state: State, second: u64) -> u64 {
    table.fingerprint() >> FINGERPRINT_SHIFT << FINGERPRINT_SHIFT
        | (state as u64) << STATE_SHIFT
        | u64::from(second as u16)
}

/// Whether the content of a cache slot says that `table` was found in `state`, no matter in which second.
fn has_state(slot_content: u64, table: &Table, state: State) -> bool {
    (slot_content ^ word(table, state, 0)) >> STATE_SHIFT == 0
}

/// The key of the reserved row that stores the table's kind.
pub(crate) fn row_of(table: &Table) -> Vec<u8> {
    reserved::row(TAG, table.prefix())
}

/// Fails if the program uses a table with another table kind than the stored one.
pub(crate) fn compare(stored: &Table, used: &Table) -> Result<(), Error> {
    if stored == used {
        Ok(())
    } else {
        let [stored, used] = [stored, used].map(Table::without_generation);
        Mismatch::TableKind { stored, used }.refuse().map_err(Error::from)
    }
}
