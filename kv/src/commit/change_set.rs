//! Builds the list of hashed keys that the sequencer checks for conflicts.

use std::collections::BTreeSet;

use seriatim_core::{CHANGE_IDS_MAX, ChangeId, ChangeSet, CommitError};

use super::touched::Reads;
use crate::error::Error;
use crate::rows::counter::rows::counter_of;
use crate::rows::{Buffer, row};

/// Builds the change set of a transaction: the change IDs (hashes) of its writes, its reads and its `marks`, which the
/// sequencer checks for conflicts. Fails if there are more IDs than one commit may carry.
pub(crate) fn changes_of(writes: &Buffer, marks: &BTreeSet<ChangeId>, reads: &Reads) -> Result<ChangeSet, Error> {
    let mut changes = ChangeSet::default();
    if reads.has_any() || !marks.is_empty() {
        // A written row is checked anyway.
        changes.reads.extend(reads.rows.rows().filter(|row| !writes.contains(row)).map(row::change_id));
        changes.reads.extend(reads.predicates.keys().copied());
        changes.marks.extend(marks.iter().copied());
    }
    for row in writes.rows() {
        match counter_of(row) {
            Some(counter) => changes.add(row::change_id(&counter)),
            None => changes.writes.push(row::change_id(row)),
        }
    }
    for counter in &reads.adds {
        changes.check_adds(row::change_id(counter));
    }
    let len = changes.len();
    if len > CHANGE_IDS_MAX {
        return Err(CommitError::ChangeSetTooLarge { len: len as u64, max: CHANGE_IDS_MAX as u64 }.into());
    }
    Ok(changes)
}
