//! The warning about a run or a snapshot inside the closure of a transaction.
//!
//! Such a call is not atomic with the outer transaction, which is rarely what the program means. It is not refused,
//! because programs written for earlier releases may rely on it.

use std::collections::BTreeSet;
use std::panic::Location;
use std::sync::{Arc, Mutex};

use seriatim_core::nesting;

use crate::db::Db;

impl Db {
    /// The number by which [`nesting`] knows this database, which all clones share.
    pub(super) fn nesting_id(&self) -> u64 {
        Arc::as_ptr(&self.backend).addr() as u64
    }

    /// Called before a run or a snapshot.
    #[inline]
    #[track_caller]
    pub(super) fn warn_if_nested(&self) {
        if !self.is_independent && nesting::is_inside(self.nesting_id()) {
            warn_of_nested_call(Location::caller());
        }
    }
}

/// Logs the warning, once for each `place`, which is the inner call.
#[cold]
fn warn_of_nested_call(place: &'static Location<'static>) {
    static WARNED: Mutex<BTreeSet<&Location<'static>>> = Mutex::new(BTreeSet::new());
    // In a forked process the lock may be held for ever. A warning that is left out comes with the next such call.
    if WARNED.try_lock().is_ok_and(|mut places| places.insert(place)) {
        tracing::warn!(
            "the call at {place} is inside the closure of a transaction, but not part of that transaction, so a change of \
             what it reads causes no conflict there, and what it writes commits by itself, again in each attempt: pass \
             the outer transaction on, or use Db::independent"
        );
    }
}
