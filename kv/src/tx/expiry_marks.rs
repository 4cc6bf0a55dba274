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
//!
//! With these marks the sequencer needs no clock to order a lease's holders. But a reader that writes nothing may see a
//! key as absent that a renewal then brings back.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

use seriatim_core::ChangeId;

use super::predicate::{FINE_MARKS_MAX, Rule, mark};
use crate::error::Error;
use crate::read::row::Table;

/// The change ID that stands for the expiry of any values of a table. Every serializable reader of the table reads it.
pub(crate) fn whole_table_id(table: &Table) -> ChangeId {
    // The IDs of a drop follow the ID of the name.
    ChangeId(table.name_id().0.wrapping_sub(1))
}

/// The marks for the expired values that one transaction has met. The transaction's scans share them, and a scan may be
/// sent to another thread.
#[derive(Default)]
pub(crate) struct ExpiryMarks {
    marks: Mutex<BTreeSet<ChangeId>>,
}

impl ExpiryMarks {
    /// Notes that the value of this key has expired.
    pub fn note(&self, table: &Table, key: &[u8], rule: Rule) -> Result<(), Error> {
        let marks = &mut *self.lock();
        // A scan may pass more expired values than a commit can name.
        if marks.len() >= FINE_MARKS_MAX {
            marks.insert(whole_table_id(table));
            return Ok(());
        }
        marks.insert(table.change_id(key)?);
        mark(table, key, rule, marks)
    }

    pub fn count(&self) -> usize {
        self.lock().len()
    }

    pub fn into_marks(self) -> BTreeSet<ChangeId> {
        self.marks.into_inner().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<ChangeId>> {
        self.marks.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
