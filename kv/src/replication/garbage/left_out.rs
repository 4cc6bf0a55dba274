//! What a step records if it leaves out adds whose folds come later in the feed (`applier/folded.rs`).
//!
//! The step puts all these adds into one reserved row, its *list*. The step's garbage record has the list removed once the partition
//! has the folds. Readers get the folds from the feed, and need no list. It has two other uses:
//!
//! - **The partition depends on the folds**, as it does on an entry for which it has removed rows (`dependency.rs`). The list's row names
//!   the last of them, so the partition is refused if the sequencer loses that entry.
//! - **A salvage** has no feed, and must still find the partition exactly at its position. It takes the adds from the lists.
//!
//! ```text
//! FF×8 'k' · !commit number of the last fold u64 · the step's positions, as in a garbage record
//! value = each add, as a write of its row
//! ```

use std::collections::BTreeMap;

use seriatim_core::{CommitNumber, WritePointer};
use seriatim_wire::{Writes, put_write};

use super::{Encoded, Garbage, put_positions};
use crate::error::Error;
use crate::replication::feed::entry::Write;
use crate::replication::injected_bugs::Hooks;
use crate::rows::counter::rows;
use crate::rows::reserved;
use crate::store::partitions::{Answer, GARBAGE_TAGS, Query, Step};
use crate::store::{Page, PageLimits, RESERVED, Row, StoreError, Version, Versions};

const TAG: u8 = GARBAGE_TAGS[2];

/// The start of the rows of the lists that wait for this fold. Later folds sort first.
fn rows_of(fold: CommitNumber) -> Vec<u8> {
    reserved::row(TAG, &(!fold.0).to_be_bytes())
}

/// If `row` is that of a list, the last fold that the list waits for.
pub(crate) fn fold_of(row: &[u8]) -> Option<CommitNumber> {
    let inverted = row.strip_prefix(&RESERVED[..])?.strip_prefix(&[TAG])?.first_chunk()?;
    Some(CommitNumber(!u64::from_be_bytes(*inverted)))
}

/// The query for [`last_fold_in`].
pub(crate) fn query() -> Query {
    Query::first_row_in(reserved::row(TAG, &[])..reserved::row(TAG + 1, &[]))
}

/// The last fold for which a partition has left out adds, unless the lists are gone.
pub(crate) fn last_fold_in(answer: &Answer) -> Option<CommitNumber> {
    fold_of(answer.first_row()?)
}

/// The last commit and the highest transaction of some folds.
#[derive(Clone, Copy)]
pub(crate) struct LastFold {
    pub csn: CommitNumber,
    pub tx: WritePointer,
}

/// The adds that one step leaves out.
#[derive(Default)]
pub(crate) struct LeftOut(Vec<u8>);

impl LeftOut {
    pub fn push(&mut self, add: Write<'_>) {
        put_write(&mut self.0, add.row, add.value);
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Extends the step, whose adds are covered by the folds up to `last`. The caller must add the result to the step's puts.
    pub fn record(
        self,
        last: LastFold,
        step: &mut Step<'_>,
        garbage: &mut Garbage<'_>,
        hooks: Hooks,
    ) -> Option<Encoded> {
        step.bound = step.bound.max(last.tx);
        if last.csn <= step.to.csn || !hooks.records_left_out_adds() {
            return None;
        }
        let mut row = rows_of(last.csn);
        put_positions(&mut row, step.from, step.to);
        garbage.list_for_removal(&row, last.tx, last.csn);
        Some(Encoded { row, due: last.tx, value: self.0 })
    }
}

/// The adds that some partitions have left out, and whose folds they lack.
#[derive(Default)]
pub(crate) struct Unfolded {
    adds: BTreeMap<Vec<u8>, Vec<u8>>,
}

impl Unfolded {
    /// Adds those of one partition, which is at `position`. `ask` reads from that partition.
    pub fn read(&mut self, position: CommitNumber, ask: impl Fn(Query) -> Result<Page, Error>) -> Result<(), Error> {
        let mut next = Some(reserved::row(TAG, &[]));
        let limits = PageLimits { versions: 1, ..PageLimits::default() };
        while let Some(start) = next {
            let end = rows_of(position);
            let page = ask(Query::Range { start, end, at_most: WritePointer::MAX, limits, share: None })?;
            for found in &page.rows {
                self.take(found)
                    .ok_or_else(|| StoreError::Corrupt { what: "list of adds", bytes: found.row.clone() })?;
            }
            next = page.next;
        }
        Ok(())
    }

    /// Returns `None` if the row is malformed.
    fn take(&mut self, Row { versions, .. }: &Row) -> Option<()> {
        for (add, amount) in Writes::new(versions.newest.first()?.value.as_ref()?).ok()? {
            rows::counter_prefix(add)?;
            self.adds.insert(add.to_vec(), amount?.to_vec());
        }
        Some(())
    }

    /// The first adds from `start` up to but not including `end`, as a store would return them.
    pub fn page(&self, start: &[u8], end: &[u8], at_most: WritePointer, rows_max: usize) -> Page {
        let in_range = self.adds.range(start.to_vec()..).take_while(|(row, _)| row[..] < *end);
        let mut found = in_range.filter(|(row, _)| rows::pointer(row) <= at_most).map(|(row, amount)| {
            let newest = vec![Version { pointer: rows::pointer(row), value: Some(amount.clone()) }];
            Row { row: row.clone(), versions: Versions { newest, more: false } }
        });
        Page { rows: found.by_ref().take(rows_max.max(1)).collect(), next: found.next().map(|next| next.row) }
    }
}
