//! Turns the reads and writes of a transaction into the contents of its commit: the change set that the sequencer checks
//! for conflicts, and the entry for the feed.

use seriatim_core::{ChangeSet, WritePointer};

use super::generations::{clearing_id, tables_of};
use super::{encode, expiry, kind_conflicts, kind_write};
use crate::error::Error;
use crate::read::row::Table;
use crate::tx::expiry_marks::whole_table_id;
use crate::tx::finish::changes_of;
use crate::tx::touched::{Reads, Touched};

/// The contents of a commit, encoded for the sequencer.
pub(crate) struct Prepared {
    /// The hashes of the keys that the sequencer checks for conflicts.
    pub changes: ChangeSet,
    /// The encoded writes and messages, which become an entry of the feed.
    pub entry: Vec<u8>,
}

impl Prepared {
    /// Encodes the writes of the transaction `tx`. Adds the reminders of expiries, and the rows that store the kinds
    /// (counters, time to live) of the tables in `new_kinds`, unless the transaction has only deleted there.
    ///
    /// `touched` keeps its writes and reads. The sequencer reports a conflict by a hash, and they are searched for its key.
    #[inline(always)]
    pub fn new(tx: WritePointer, touched: &mut Touched, new_kinds: &[Table]) -> Result<Prepared, Error> {
        let mut kinds_to_store = Vec::new();
        for table in new_kinds {
            // The index of expiries gets its writes only below.
            if expiry::is_index(table) || !(touched.tables.contains(table) && touched.leave_kind_open(table)?) {
                kinds_to_store.push(table);
            }
        }
        let Touched { writes, marks, reads, tables, messages, token_name } = touched;
        let mut changes = changes_of(writes, marks, reads)?;
        for table in tables.iter() {
            changes.reads.push(clearing_id(table, tx));
        }
        if !(reads.rows.is_empty() && reads.ranges.is_empty()) {
            declare_read_tables(tx, reads, &mut changes);
        }
        for table in kinds_to_store {
            kind_conflicts::declare_write(table, &mut changes);
            let (row, kind) = kind_write(table);
            writes.insert(&row, kind.as_deref());
        }
        if tables.iter().any(expiry::is_index) {
            expiry::add_reminders(tables, tx, writes, &mut changes)?;
        }
        let mut entry = encode(writes, tables, messages);
        messages.clear();
        if let Some(name) = token_name {
            name.append_to(&mut entry);
        }
        Ok(Prepared { changes, entry })
    }
}

/// Makes a serializable transaction conflict with a commit that empties or drops a table which it has read, and with
/// a commit that has found very many of the table's values expired.
fn declare_read_tables(tx: WritePointer, reads: &Reads, changes: &mut ChangeSet) {
    let of_rows = tables_of(reads.rows.iter().map(Vec::as_slice));
    let of_ranges = reads.ranges.values().map(|predicate| &predicate.table);
    for table in of_rows.iter().chain(of_ranges) {
        for id in [clearing_id(table, tx), whole_table_id(table)] {
            // The search starts at the end, where the IDs of the tables are.
            if changes.reads.iter().rev().all(|declared| *declared != id) {
                changes.reads.push(id);
            }
        }
    }
}
