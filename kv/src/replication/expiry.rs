//! Deletes expired values with ordinary commits, so that the feed's consumers learn of them and their space comes back.
//!
//! Readers do not depend on this folder: they hide an expired value by themselves (`rows/expiry.rs`).
//!
//! A commit that writes a value which can expire also writes a *reminder* into the internal table `seriatim.expiry`, the
//! *index*. Reminders sort by the time at which they are due. The *reaper*, a background thread of every process that
//! commits, takes the reminders that are due, and looks at their rows. In one transaction it deletes the reminders,
//! deletes the values that have expired, and sets a new reminder for each value that lives on. The index is a table
//! like any other, so it agrees with the values after every crash, failover, restore and rebuild.
//!
//! Change this folder for the format of the index, for when reminders are due, and for the reaper's batches and pauses.
//! `garbage/` removes the versions that these deletes leave.
//!
//! | file | job |
//! |---|---|
//! | `expiry.rs` | the format of reminders, and the reminders that a commit writes |
//! | `expiry/reaper.rs` | finds out when reminders are due, and commits the deletes |
//!
//! ```text
//! key   = due u64 · change ID of the row u64                  a reminder that the value's writer has set
//!         due u64 · change ID of the row u64 · version u64    a reminder that the reaper has set
//! value = 00 · version u64 · length of the value u32 · row
//!
//! key   = due u64 · change ID of the table's prefix u64 · FF  a search: set reminders for a range of rows
//! value = 01 · length of the start u32 · start · end
//! ```
//!
//! **Keys that are renewed often.** A writer does not read, and so cannot remove the reminder of the value that it
//! replaces. Instead, time is cut into slots of at least an eighth of the time to live, and all writes of a key whose
//! deadlines are in one slot set the same reminder. So a key has about nine reminders at most, or 17 if it lives only for
//! seconds. A reminder is due at the start of its slot, and the reaper then replaces it by one at the exact deadline.
//!
//! **Conflicts.** The writers of one key conflict over that key, so their reminders commit in the order of their versions.
//! A slow writer may set a reminder that the reaper is deleting at the same time. So a writer declares its reminder as it
//! would an add to a counter, and the reaper conflicts with such adds. A plain write would do too, but two writers of a key
//! could then be told that they had conflicted over the index. Only reapers write the other keys of the index.

pub(crate) mod reaper;

use std::ops::Range;
use std::sync::LazyLock;

use seriatim_core::{CHANGE_IDS_MAX, ChangeSet, WritePointer};

use crate::error::Error;
use crate::rows::internal::{EXPIRY, is_internal_table};
use crate::rows::row;
use crate::rows::row::{Table, change_id, pointers_in};
use crate::rows::{Buffer, envelope};
use crate::store::StoreError;

/// The index. Its name is also the label of the reaper's transactions.
pub(crate) static INDEX: LazyLock<Table> = LazyLock::new(|| Table::new(EXPIRY));

/// A reminder at a deadline is due at the next multiple of this many pointers, about 0.54 s.
const EXACT_SLOT: u64 = 1 << 29;
/// A value that lives for less than this many pointers, about 8.6 s, gets a reminder at its deadline from its writer.
const SHORT_LIFE: u64 = 1 << 33;
/// A commit whose reminders would take more bytes than this leaves them to a search, so that they do not take the commit
/// over a limit of the sequencer.
const COMMIT_BYTES_MAX: usize = 4 << 20;

const ROW: u8 = 0;
const SEARCH: u8 = 1;

/// The work that an entry of the index asks for.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Reminder {
    /// Look whether the value in this row has expired.
    Row {
        row: Vec<u8>,
        /// The version for which the reminder was set. A later version has a reminder of its own.
        version: WritePointer,
        /// The length of that version's value, by which the reaper limits how much it reads at once.
        value_bytes: usize,
    },
    /// Set reminders for the values in this range of one table's rows.
    Search(Range<Vec<u8>>),
}

impl Reminder {
    fn encode(&self) -> Vec<u8> {
        match self {
            Reminder::Row { row, version, value_bytes } => {
                [&[ROW][..], &version.0.to_be_bytes(), &(*value_bytes as u32).to_be_bytes(), row].concat()
            }
            Reminder::Search(Range { start, end }) => {
                [&[SEARCH][..], &(start.len() as u32).to_be_bytes(), start, end].concat()
            }
        }
    }

    fn decode(value: &[u8]) -> Result<Reminder, StoreError> {
        let decode = || match value.split_first()? {
            (&ROW, rest) => {
                let (version, rest) = rest.split_first_chunk()?;
                let (value_bytes, row) = rest.split_first_chunk()?;
                let version = WritePointer(u64::from_be_bytes(*version));
                Some(Reminder::Row {
                    row: row.to_vec(),
                    version,
                    value_bytes: u32::from_be_bytes(*value_bytes) as usize,
                })
            }
            (&SEARCH, rest) => {
                let (start_bytes, bounds) = rest.split_first_chunk()?;
                let (start, end) = bounds.split_at_checked(u32::from_be_bytes(*start_bytes) as usize)?;
                Some(Reminder::Search(start.to_vec()..end.to_vec()))
            }
            _ => None,
        };
        decode().ok_or_else(|| StoreError::Corrupt { what: "reminder of an expiry", bytes: value.to_vec() })
    }

    /// The row or the start of the range that the reminder is about. Both begin with the prefix of their table.
    fn first_row(&self) -> &[u8] {
        match self {
            Reminder::Row { row, .. } => row,
            Reminder::Search(rows) => &rows.start,
        }
    }
}

/// Whether this table is the index.
#[inline]
pub(crate) fn is_index(table: &Table) -> bool {
    table.name() == EXPIRY
}

/// Whether the values of this table get reminders because of the table's time to live. No consumer sees an internal
/// table, so garbage collection alone removes the expired values of such a table.
#[inline]
pub(crate) fn has_indexed_time_to_live(table: &Table) -> bool {
    table.expires() && !is_internal_table(table.name())
}

/// The last time at which a stored value is alive, or `None` if the value never expires.
fn deadline_of(table: &Table, version: WritePointer, stored: &[u8]) -> Option<WritePointer> {
    let time_to_live = table.time_to_live().filter(|_| has_indexed_time_to_live(table));
    let start = envelope::start_of_life(version, Some(stored));
    let of_table = time_to_live.and_then(|time| start.0.checked_add(pointers_in(time))).map(WritePointer);
    of_table.into_iter().chain(envelope::open(stored).deadline).min()
}

/// The time at which a reminder for exactly this deadline is due.
fn due_after(deadline: WritePointer) -> u64 {
    (deadline.0 | (EXACT_SLOT - 1)).saturating_add(1)
}

/// The time at which the reminder of a value's writer is due. The slots of each row are shifted by the row's hash.
/// Otherwise the reminders of all values that were written within hours would be due at the same instant.
fn first_due(row: &[u8], version: WritePointer, deadline: WritePointer) -> u64 {
    let life = deadline.0.saturating_sub(version.0);
    if life < SHORT_LIFE {
        return due_after(deadline);
    }
    let slot = 1 << (life.ilog2() - 2);
    deadline.0 - deadline.0.wrapping_sub(change_id(row).0) % slot
}

/// The row of the index for a reminder that is due at `due`, and is about `subject`.
fn index_row(due: u64, subject: &[u8], suffix: &[u8]) -> Result<Vec<u8>, Error> {
    INDEX.row(&[&due.to_be_bytes()[..], &change_id(subject).0.to_be_bytes(), suffix].concat())
}

/// The row and the value of a search through these rows of a table, which the transaction `tx` asks for.
pub fn search(table: &Table, rows: Range<Vec<u8>>, tx: WritePointer) -> Result<(Vec<u8>, Vec<u8>), Error> {
    Ok((index_row(tx.0, table.prefix(), &[0xff])?, Reminder::Search(rows).encode()))
}

/// Adds the reminders for the values that the transaction `tx` has written into `tables` to its writes, and declares
/// them in `changes`.
#[cold]
pub(crate) fn add_reminders(
    tables: &[Table],
    tx: WritePointer,
    writes: &mut Buffer,
    changes: &mut ChangeSet,
) -> Result<(), Error> {
    let mut reminders = Buffer::new();
    let mut searches = Vec::new();
    // An add takes two change IDs.
    let count_max = CHANGE_IDS_MAX.saturating_sub(changes.len()) / 2;
    let mut is_too_large = false;
    for table in tables.iter().filter(|table| !table.is_counters()) {
        let (start, end) = table.rows(&..)?;
        let mut first_and_last = None;
        for (row, stored) in writes.range(&start, &end) {
            let Some(stored) = stored else { continue };
            let Some(deadline) = deadline_of(table, tx, stored) else { continue };
            first_and_last.get_or_insert((row, row)).1 = row;
            is_too_large |= reminders.bytes() > COMMIT_BYTES_MAX || reminders.len() >= count_max;
            if !is_too_large {
                let reminder = Reminder::Row { row: row.to_vec(), version: tx, value_bytes: stored.len() };
                reminders.insert(&index_row(first_due(row, tx, deadline), row, &[])?, Some(&reminder.encode()));
            }
        }
        if let Some((first, last)) = first_and_last {
            searches.push(search(table, first.to_vec()..row::after(last), tx)?);
        }
    }
    if is_too_large {
        // The key of a search has the transaction's pointer, so no other transaction writes that key before this commit.
        for (row, value) in searches {
            writes.insert(&row, Some(&value));
        }
        return Ok(());
    }
    for (row, value) in reminders.iter() {
        changes.add(change_id(row));
        writes.insert(row, value);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn renewed_key_has_few_reminders_and_none_is_late() {
        const SECOND: u64 = 1_000_000_000;
        for life in [SECOND, 8 * SECOND, 9 * SECOND, 17 * SECOND, 86_400 * SECOND] {
            let mut dues = BTreeSet::new();
            for renewal in 0..1_000 {
                let version = WritePointer(1_800_000_000 * SECOND + renewal * (life / 1_000));
                let deadline = WritePointer(version.0 + life);
                let due = first_due(b"row", version, deadline);
                assert!(version.0 + life / 2 < due && due <= deadline.0 + EXACT_SLOT, "{life}");
                dues.insert(due);
            }
            assert!(dues.len() <= if life < SHORT_LIFE { 17 } else { 9 }, "{} for {life}", dues.len());
        }
    }

    #[test]
    fn reminders_decode_and_damage_is_an_error() {
        let of_row = Reminder::Row { row: b"row".to_vec(), version: WritePointer(7), value_bytes: 3 };
        for reminder in [of_row, Reminder::Search(b"a".to_vec()..b"bc".to_vec())] {
            assert_eq!(Reminder::decode(&reminder.encode()).unwrap(), reminder);
            assert!(Reminder::decode(&reminder.encode()[..5]).is_err());
        }
    }
}
