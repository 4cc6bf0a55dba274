//! The record of removals that a partition has made ahead of its position.
//!
//! Most removals rely only on entries that the partition has applied. If the sequencer later loses such an entry, because it is
//! restored or an older copy of its directory is put back, the partition's position shows that. But a full store also removes rows
//! for entries that it has refused: for a delete (`room.rs`), or for a shorter time to live (`collect.rs`). The same step then writes
//! the commit number of that entry into a reserved row, the partition's *dependency*. `standing.rs` refuses a partition whose
//! dependency is not in the feed. The entry that has changed a time to live is not known, so the feed's last entry stands for it.
//!
//! ```text
//! FF×8 'd'   an empty value, whose version is the commit number
//! ```

use std::sync::LazyLock;

use seriatim_core::{CommitNumber, WritePointer};

use crate::identity::records;
use crate::store::partitions::{Put, Query, Reach, Removal, Step};
use crate::store::{Page, PageLimits};

const TAG: u8 = b'd';
static ROW: LazyLock<Vec<u8>> = LazyLock::new(|| records::row(TAG, &[]));

/// Adds the partition's dependency on `entry` to a step. The step must apply no entry, so that a full store accepts the put.
pub(crate) fn record(step: &mut Step<'_>, entry: CommitNumber) {
    let version = WritePointer(entry.0);
    step.puts.push(Put { row: &ROW, version, value: Some(&[]) });
    step.removals.push(Removal { row: &ROW, version, reach: Reach::Below });
}

/// Asks a partition for its dependency. Redis would answer a query for one row without checking that the partition is whole.
pub(crate) fn query() -> Query {
    let (start, end) = (ROW.clone(), records::row(TAG + 1, &[]));
    Query::Range { start, end, at_most: WritePointer::MAX, limits: PageLimits { rows: 1, versions: 1 }, share: None }
}

/// The dependency in the answer to [`query`], if the partition has one.
pub(crate) fn in_page(page: &Page) -> Option<CommitNumber> {
    let newest = page.rows.first()?.versions.newest.first()?;
    Some(CommitNumber(newest.pointer.0))
}
