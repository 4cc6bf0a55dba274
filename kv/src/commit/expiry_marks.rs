//! Makes an expiry conflict with serializable readers, as a delete would.
//!
//! A value expires without any commit. So the holder of a lease may have read the lease as alive, while a younger
//! transaction reads the lease as absent and acts on that. If the younger transaction commits first, the holder must not
//! commit. A serializable transaction that has met an expired value therefore *marks* the change ID of the key. The
//! holder reads that ID, even if it has found the value in a scan, because a mark is no row in any range. The table's
//! empty prefix is marked too, for a holder that has read more values than its commit can name.
//!
//! A value needs no marks if it had expired at the snapshot's settled pointer. Every transaction that can have read the
//! value as alive has a lower pointer, and so has ended.
//!
//! With these marks the sequencer needs no clock to order a lease's holders. But a reader that writes nothing may see a
//! key as absent that a renewal then brings back.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

use seriatim_core::{ChangeId, WritePointer};

use super::predicate::Predicate;
use super::touched::{FirstExpiry, Touched};
use crate::error::Error;
use crate::lock;
use crate::rows::Buffer;
use crate::rows::row::{Table, change_id};

/// A scan may pass more values than a commit can name. Beyond this many marks or rows, whole tables stand for them.
const NOTED_MAX: usize = 1 << 16;

/// The change ID that stands for the expiry of any values of a table. A serializable transaction reads it if it has read
/// a value of the table that can expire.
pub(crate) fn whole_table_id(table: &Table) -> ChangeId {
    // The IDs of a drop follow the ID of the name.
    ChangeId(table.name_id().0.wrapping_sub(1))
}

/// The values that can expire which one transaction has met. The transaction's scans share them, and a scan may be
/// sent to another thread.
#[derive(Default)]
pub(crate) struct ExpiryMarks(Mutex<Option<Box<Met>>>);

#[derive(Default)]
struct Met {
    /// The marks for the expired values.
    marks: BTreeSet<ChangeId>,
    /// The rows of the values that were alive.
    alive: Buffer,
    /// The tables of the values that were alive, each with whether some of its rows had no room in `alive`.
    tables: Vec<(Table, bool)>,
    first_expiry: Option<FirstExpiry>,
}

impl ExpiryMarks {
    /// Notes that the value of this key has expired.
    pub fn note_expired(&self, table: &Table, key: &[u8]) -> Result<(), Error> {
        let mut met = lock(&self.0);
        let marks = &mut met.get_or_insert_default().marks;
        if marks.len() >= NOTED_MAX {
            marks.insert(whole_table_id(table));
            return Ok(());
        }
        marks.extend([table.change_id(key)?, table.predicate_id(&[])?]);
        Ok(())
    }

    /// Notes that the value of this key is alive, and that `deadline` is the last time at which it is.
    pub fn note_alive(&self, table: &Table, key: &[u8], deadline: WritePointer) -> Result<(), Error> {
        let mut met = lock(&self.0);
        let Met { alive, tables, first_expiry, .. } = &mut **met.get_or_insert_default();
        let row = table.row(key)?;
        let expiry = FirstExpiry { deadline, id: change_id(&row) };
        *first_expiry = Some(first_expiry.map_or(expiry, |first| first.min(expiry)));
        let has_room = alive.len() < NOTED_MAX && alive.bytes() < 128 * NOTED_MAX;
        match tables.iter_mut().find(|(known, _)| known == table) {
            Some((_, lacks_rows)) => *lacks_rows |= !has_room,
            None => tables.push((table.clone(), !has_room)),
        }
        if has_room {
            alive.insert(&row, None);
        }
        Ok(())
    }

    /// The number of change IDs that these values add to a commit, about.
    pub fn count(&self) -> usize {
        lock(&self.0).as_ref().map_or(0, |met| met.marks.len() + met.alive.len() + 3 * met.tables.len())
    }

    /// Adds the marks and the reads for these values to a commit.
    #[inline]
    pub fn add_to(self, touched: &mut Touched) {
        let Some(met) = self.0.into_inner().unwrap_or_else(PoisonError::into_inner) else { return };
        touched.marks.extend(met.marks);
        let reads = &mut *touched.reads;
        for row in met.alive.rows() {
            reads.rows.insert(row, None);
        }
        reads.first_expiry = reads.first_expiry.into_iter().chain(met.first_expiry).min();
        for (table, lacks_rows) in met.tables {
            // Every expired value of the table marks the empty prefix.
            let all_keys = Predicate { table, prefix: Vec::new() };
            let of_prefix = all_keys.id().into_iter().filter(|_| lacks_rows);
            for id in of_prefix.chain([whole_table_id(&all_keys.table)]) {
                reads.predicates.insert(id, all_keys.clone());
            }
        }
    }
}
