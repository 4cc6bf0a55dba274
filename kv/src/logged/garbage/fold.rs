//! Folds counters: replaces the many rows of a counter's adds by one version that holds their sum.
//!
//! Adds are removed in two rounds. Once every snapshot sees the adds, a transaction of this file sums them up, and
//! commits the sum as an ordinary version of the counter's main row, the *fold*. Once every snapshot sees that
//! transaction too, each reader finds the fold, in the store or in its mirror of the feed, and `collect.rs` removes the
//! adds. The adds below a counter that a transaction has set with a put need only the second round.

use std::collections::BTreeSet;

use seriatim_core::feed::PIECE_BYTES_MAX;
use seriatim_core::{Snapshot, WritePointer};

use crate::error::Error;
use crate::logged::Logged;
use crate::logged::feed::entry::encode_folds;
use crate::logged::io::Io;
use crate::read::Reader;
use crate::read::row::Table;
use crate::store::Version;

/// The most counters that one transaction folds.
const COUNTERS_PER_FOLD: usize = 64;
/// The most bytes that the folded value of one counter takes in an entry of the feed, not counting the counter's row.
const FOLD_BYTES_MAX: usize = 64;

/// Commits, for each counter whose row is in `counters`, the sum of its adds up to the pointer `visible`. These
/// transactions conflict with no other, because each only restates a value that the counter already has.
pub(crate) async fn fold_counters(
    db: &Logged,
    io: &impl Io,
    counters: &BTreeSet<Vec<u8>>,
    visible: WritePointer,
) -> Result<(), Error> {
    for batch in Vec::from_iter(counters).chunks(folds_per_commit(counters.iter())) {
        let begun = io.begin().await?;
        let committed = commit_folds(db, io, begun.tx, &begun.snapshot, batch, visible).await;
        abort_unless_committed(io, begun.tx, committed).await?;
    }
    Ok(())
}

/// How many of the counters with these rows one transaction takes, so that its writes fit into the one request that
/// commits it.
pub(super) fn folds_per_commit<'a>(rows: impl Iterator<Item = &'a Vec<u8>>) -> usize {
    let longest_row = rows.map(Vec::len).max().unwrap_or(0);
    let fitting = PIECE_BYTES_MAX / (longest_row + FOLD_BYTES_MAX);
    fitting.clamp(1, COUNTERS_PER_FOLD)
}

/// Aborts the transaction `tx` if the attempt to commit it has failed, or has found nothing to commit.
pub(super) async fn abort_unless_committed(
    io: &impl Io,
    tx: WritePointer,
    committed: Result<bool, Error>,
) -> Result<(), Error> {
    if matches!(committed, Ok(true)) {
        return Ok(());
    }
    let aborted = io.abort(tx).await;
    committed?;
    aborted
}

/// Sums up the adds of these counters, and commits the sums in the open transaction `tx`. Returns false, and leaves the
/// transaction open, if no counter had anything to fold.
async fn commit_folds(
    db: &Logged,
    io: &impl Io,
    tx: WritePointer,
    snapshot: &Snapshot,
    counters: &[&Vec<u8>],
    visible: WritePointer,
) -> Result<bool, Error> {
    let mut source = db.view(io, snapshot).held_by(Some(tx));
    source.uses_mirror = db.hooks().fold_uses_mirror();
    let reader = Reader { source, snapshot };
    let visible = visible.min(snapshot.settled());
    let mut folds = Vec::new();
    let mut stored_table: Option<Table> = None;
    for row in counters {
        if !stored_table.as_ref().is_some_and(|table| table.holds(row)) {
            stored_table = db.kind(io, snapshot, &Table::of_prefix(row)?).await?;
        }
        // In a former table of counters, the key may have been deleted since the add (`retired.rs`).
        if stored_table.as_ref().is_some_and(|table| !table.is_counters()) {
            continue;
        }
        if let Some(version) = reader.restate(row, visible).await? {
            folds.push((&row[..], version));
        }
    }
    commit_versions(db, io, tx, snapshot, &folds).await
}

/// Commits `folds`, each the main row of a counter and a version for it, in the open transaction `tx`. Returns false,
/// and leaves the transaction open, if there is no fold.
pub(super) async fn commit_versions(
    db: &Logged,
    io: &impl Io,
    tx: WritePointer,
    snapshot: &Snapshot,
    folds: &[(&[u8], Version)],
) -> Result<bool, Error> {
    if folds.is_empty() {
        return Ok(false);
    }
    let bytes = encode_folds(folds);
    let writes = db.stage(io, tx, &bytes).await?;
    let csn = io.commit(tx, writes).await?;
    db.note_commit(snapshot, tx, csn, &bytes);
    Ok(true)
}
