//! Makes an expiry conflict with serializable readers, as a delete by a serializable writer would.
//!
//! A value expires without any commit. So the holder of a lease may have read the lease as alive, while a younger
//! transaction reads the lease as absent and acts on that. If the younger transaction commits first, the holder must not
//! commit. The first commit that depends on the expiry therefore *marks* the change IDs of the key and of the key's
//! prefixes, which the holder has read. That commit is either a serializable transaction that has met the expired value,
//! or the reaper's delete.
//!
//! A value needs no marks if it had expired at the snapshot's settled pointer. Every transaction that can have read the
//! value as alive has a lower pointer, and so has ended.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use seriatim_core::ChangeId;

use super::predicate::{FINE_MARKS_MAX, Rule, mark};
use crate::error::Error;
use crate::logged::generations::all_clearing_ids;
use crate::read::row::Table;

/// The marks for the expired values that one transaction has met. The transaction's scans share them, and a scan may be
/// sent to another thread.
#[derive(Default)]
pub(crate) struct ExpiryMarks {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    marks: BTreeSet<ChangeId>,
    /// The tables that are marked as a whole, by their name IDs.
    whole_tables: Vec<ChangeId>,
}

impl ExpiryMarks {
    /// Notes that the value of this key has expired.
    pub fn note(&self, table: &Table, key: &[u8], rule: Rule) -> Result<(), Error> {
        let state = &mut *self.lock();
        if state.marks.len() < FINE_MARKS_MAX {
            state.marks.insert(table.change_id(key)?);
            return mark(table, key, rule, &mut state.marks);
        }
        // A scan may pass more expired values than a commit can name. The commit then marks the IDs of a drop, one of
        // which every serializable reader of the table has read.
        if !state.whole_tables.contains(&table.name_id()) {
            state.whole_tables.push(table.name_id());
            state.marks.extend(all_clearing_ids(table));
        }
        Ok(())
    }

    pub fn count(&self) -> usize {
        self.lock().marks.len()
    }

    pub fn into_marks(self) -> BTreeSet<ChangeId> {
        self.state.into_inner().unwrap_or_else(PoisonError::into_inner).marks
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
