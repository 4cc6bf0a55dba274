//! Turns the reads and writes of a transaction into the contents of its commit: the change set and the ranges that the
//! sequencer checks for conflicts, and the entry for the feed.

use std::sync::LazyLock;

use seriatim_core::feed::rows::RANGES_BYTES_MAX;
use seriatim_core::feed::validation::{Basis, Validation};
use seriatim_core::feed::{FeedId, FeedWrites};
use seriatim_core::{ChangeSet, CommitNumber, WritePointer};

use super::feed::entry::append_numbers;
use super::generations::{clearing_id, tables_of};
use super::{encode, expiry, kind_conflicts, kind_write};
use crate::commit::change_set::changes_of;
use crate::commit::touched::{FirstExpiry, Reads, Touched};
use crate::error::Error;
use crate::rows::counter::rows::is_in;
use crate::rows::row::Table;

static PLAIN_VALIDATION: LazyLock<Validation> = LazyLock::new(Validation::default);

/// The contents of a commit, encoded for the sequencer.
pub struct Prepared {
    /// The hashes of the keys that the sequencer checks for conflicts.
    pub changes: ChangeSet,
    /// The encoded writes and messages, which become an entry of the feed.
    pub entry: Vec<u8>,
    /// `None` for most commits, which need no more than their change set.
    pub(super) checks: Option<Box<Checks>>,
}

/// The part of a commit that `validation.rs` works on.
#[derive(Default)]
pub(super) struct Checks {
    pub validation: Validation,
    pub first_expiry: Option<FirstExpiry>,
    /// No entry after the snapshot and up to this number has changed an ID of the commit. The sequencer is told only once it
    /// asks, because its index knows marks that no entry shows.
    pub ids_unchanged_to: CommitNumber,
    /// How often the commit has been validated.
    pub rounds: u32,
    /// The entry with the validation behind it, while the commit is in a batch.
    piece: Vec<u8>,
}

impl Prepared {
    /// A commit that has no ranges.
    pub fn of(changes: ChangeSet, entry: Vec<u8>) -> Prepared {
        Prepared { changes, entry, checks: None }
    }

    /// Encodes the writes of the transaction `tx`. Adds the reminders of expiries, and the rows that store the kinds
    /// (counters, time to live) of the tables in `new_kinds`, unless the transaction has only deleted there.
    ///
    /// `touched` keeps its writes and reads. The sequencer reports a conflict by a hash, and they are searched for its key.
    #[inline(always)]
    pub(crate) fn new(tx: WritePointer, touched: &mut Touched, new_kinds: &[Table]) -> Result<Prepared, Error> {
        let mut kinds_to_store = Vec::new();
        for table in new_kinds {
            // The index of expiries gets its writes only below.
            if expiry::is_index(table) || !(touched.tables.contains(table) && touched.leave_kind_open(table)?) {
                kinds_to_store.push(table);
            }
        }
        let Touched { writes, marks, reads, tables, messages, token_name, numbers, .. } = touched;
        let mut changes = changes_of(writes, marks, reads)?;
        for table in tables.iter() {
            changes.reads.push(clearing_id(table, tx));
        }
        let mut checks = None;
        if reads.has_any() {
            checks = declare_reads(tx, reads, tables, &mut changes)?;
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
        if !numbers.is_empty() {
            append_numbers(&mut entry, numbers);
        }
        if let Some(name) = token_name {
            name.append_to(&mut entry);
        }
        Ok(Prepared { changes, entry, checks })
    }

    /// The ranges of the commit, and how far this process has validated it.
    #[inline]
    pub fn validation(&self) -> &Validation {
        self.checks.as_ref().map_or_else(|| &*PLAIN_VALIDATION, |checks| &checks.validation)
    }

    /// Sets the totals of counters that the commit relies on.
    pub(crate) fn set_basis(&mut self, basis: Basis) {
        if self.checks.is_some() || !basis.links.is_empty() {
            self.checks.get_or_insert_default().validation.basis = basis;
        }
    }

    /// The change set and the writes of a validating commit that stages no piece.
    #[inline]
    pub(crate) fn in_one_piece(&mut self, feed: FeedId) -> (&ChangeSet, FeedWrites<'_>) {
        let writes = FeedWrites { feed, staged: 0, bytes: &self.entry };
        let writes = match self.checks.as_deref_mut() {
            Some(Checks { validation, piece, .. }) => writes.with_validation(validation, piece),
            None => FeedWrites { staged: FeedWrites::IS_VALIDATING, ..writes },
        };
        (&self.changes, writes)
    }
}

/// Makes a serializable transaction conflict with a commit that empties or drops a table which it has read, and returns its
/// ranges. The `written` tables are declared already.
fn declare_reads(
    tx: WritePointer,
    reads: &Reads,
    written: &[Table],
    changes: &mut ChangeSet,
) -> Result<Option<Box<Checks>>, Error> {
    let of_rows = tables_of(reads.rows.rows().filter(|row| !written.iter().any(|table| is_in(table, row))));
    for table in of_rows.iter().chain(reads.scans.notes().map(|scan| &scan.asked.table)) {
        let id = clearing_id(table, tx);
        // The search starts at the end, where the IDs of the tables are.
        if changes.reads.iter().rev().all(|declared| *declared != id) {
            changes.reads.push(id);
        }
    }
    if reads.scans.is_empty() && reads.first_expiry.is_none() {
        return Ok(None);
    }
    let validation = Validation { ranges: reads.scans.covered(&[], RANGES_BYTES_MAX)?, ..Validation::default() };
    Ok(Some(Box::new(Checks { validation, first_expiry: reads.first_expiry, ..Checks::default() })))
}
