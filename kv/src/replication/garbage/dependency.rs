//! Records in a partition that it has removed rows because of entries which it has not applied yet.
//!
//! Most removals rely only on entries that the partition has applied. If the sequencer later loses such an entry,
//! because it is restored or an older copy of its directory is put back, the partition's position shows the loss. But a
//! full store also removes rows for entries that it has refused: for a delete (`room.rs`), or for a shorter time to
//! live (`collect.rs`). The same atomic write then puts the commit number of that entry into a reserved row, the
//! partition's *dependency*. `applier/standing.rs` refuses a partition whose dependency is not in the feed. The entry
//! that has changed a time to live is not known, so the feed's last entry is recorded in its place.
//!
//! A step that leaves out adds depends on their folds in the same way, and records that in other rows (`left_out.rs`).
//!
//! ```text
//! FF×8 'd'   an empty value, whose version is the commit number
//! ```

use std::sync::LazyLock;

use seriatim_core::{CommitNumber, WritePointer};

use super::left_out;
use crate::rows::reserved;
use crate::store::partitions::{Answer, Put, Query, Reach, Removal, Step};
use crate::store::{Page, PageLimits};

const TAG: u8 = b'd';
static ROW: LazyLock<Vec<u8>> = LazyLock::new(|| reserved::row(TAG, &[]));

/// Extends an atomic write of removals, so that it also records that the partition now relies on the feed's `entry`.
/// The write must not advance the partition's position, because only then does a full store accept the put.
pub(crate) fn record(step: &mut Step<'_>, entry: CommitNumber) {
    assert_eq!(step.from, step.to, "a full store would refuse the step");
    let version = WritePointer(entry.0);
    step.puts.push(Put { row: &ROW, version, value: Some(&[]) });
    step.removals.push(Removal { row: &ROW, version, reach: Reach::Below });
}

/// The query that reads a partition's dependency: the newest entry for which it has removed rows before applying that
/// entry. It asks for a range although there is only one row, because Redis would answer a query for one row without
/// checking that no part of the partition is missing.
pub(crate) fn query() -> Query {
    let start = ROW.clone();
    let end = reserved::row(TAG + 1, &[]);
    Query::Range { start, end, at_most: WritePointer::MAX, limits: PageLimits { rows: 1, versions: 1 }, share: None }
}

/// Decodes the answer to [`query`]: the newest entry for which the partition has removed rows ahead of its position.
/// `None` if the partition has never done so.
pub(crate) fn in_page(page: &Page) -> Option<CommitNumber> {
    let newest = page.rows.first()?.versions.newest.first()?;
    Some(CommitNumber(newest.pointer.0))
}

/// The queries for both kinds of dependency.
pub(crate) fn queries() -> [Query; 2] {
    [query(), left_out::query()]
}

/// Decodes the answers to [`queries`]: the newest entry on which the partition may rely ahead of its position.
pub(crate) fn in_answers([of_removals, of_adds]: &[Answer; 2]) -> Option<CommitNumber> {
    in_page(&of_removals.page).max(left_out::last_fold_in(of_adds))
}
