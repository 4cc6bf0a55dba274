//! Folds counters: replaces the many rows of a counter's adds by one version that holds their sum.
//!
//! Adds are removed in two rounds. Once every snapshot sees the adds, a transaction of this file sums them up, and
//! commits the sum as an ordinary version of the counter's main row, the *fold*. Once every snapshot sees that
//! transaction too, each reader finds the fold, in the store or in its mirror of the feed, and `collect.rs` removes the
//! adds. The adds below a counter that a transaction has set with a put need only the second round.
//!
//! **Conflicts.** A fold only restates a value that its counter has, so it need not conflict with the counter's
//! writers. But a table without counters has ordinary tombstones, which are collected without regard to later entries.
//! A fold that followed such a tombstone in the feed could bring the key back. So a fold fails if its table has changed
//! its kind since the snapshot, and a fold in a table without counters also fails if its key was written since.
//!
//! **Failovers.** A fold is a transaction so that no failover can undo a fold whose adds are gone. The price is that
//! adds stay for twice the snapshot age.

use std::collections::BTreeSet;

use seriatim_core::feed::PIECE_BYTES_MAX;
use seriatim_core::{ChangeIds, CommitError, Snapshot, WritePointer};

use crate::error::Error;
use crate::logged::feed::entry::encode_folds;
use crate::logged::generations::Generation;
use crate::logged::io::Io;
use crate::logged::{ATTEMPTS_MAX, Logged, kind_conflicts, unsteady};
use crate::read::row::{Table, change_id};
use crate::read::{Reader, Source};
use crate::sequencer::Begun;
use crate::store::Version;

/// The most counters that one transaction folds.
const COUNTERS_PER_FOLD: usize = 64;
/// The most bytes that the folded value of one counter takes in an entry of the feed, not counting the counter's row.
const FOLD_BYTES_MAX: usize = 64;

/// Commits, for each counter whose row is in `counters`, the sum of its adds up to the pointer `visible`.
pub(crate) async fn fold_counters(
    db: &Logged,
    io: &impl Io,
    counters: &BTreeSet<Vec<u8>>,
    visible: WritePointer,
) -> Result<(), Error> {
    for batch in Vec::from_iter(counters).chunks(folds_per_commit(counters.iter())) {
        let mut attempts = Attempts::default();
        loop {
            let begun = io.begin().await?;
            let committed = commit_folds(db, io, &begun, batch, visible).await;
            if attempts.conclude(io, begun.tx, committed).await? {
                break;
            }
        }
    }
    Ok(())
}

/// Counts the attempts to commit one batch of folds.
#[derive(Default)]
pub(super) struct Attempts(usize);

impl Attempts {
    /// Ends an attempt as [`abort_unless_committed`] does. Returns false if the attempt has lost a conflict, and is to
    /// be repeated in a new transaction.
    pub async fn conclude(
        &mut self,
        io: &impl Io,
        tx: WritePointer,
        committed: Result<bool, Error>,
    ) -> Result<bool, Error> {
        self.0 += 1;
        match abort_unless_committed(io, tx, committed).await {
            Err(Error::Refused(CommitError::Conflict { .. } | CommitError::TooOld { .. })) => {
                if self.0 < ATTEMPTS_MAX {
                    Ok(false)
                } else {
                    Err(unsteady())
                }
            }
            ended => ended.map(|()| true),
        }
    }
}

/// The folds of one transaction, and the reads that the transaction declares for them.
#[derive(Default)]
pub(super) struct Folds<'a> {
    /// Each is the main row of a counter, and a version for that row.
    versions: Vec<(&'a [u8], Version)>,
    reads: ChangeIds,
}

impl<'a> Folds<'a> {
    /// Adds a fold. `table` must have the kind that the transaction's snapshot shows.
    pub fn push(&mut self, table: &Table, row: &'a [u8], version: Version) {
        if !self.versions.last().is_some_and(|(previous, _)| table.holds(previous)) {
            self.reads.extend(kind_conflicts::reads(table));
        }
        if !table.is_counters() {
            self.reads.push(change_id(row));
        }
        self.versions.push((row, version));
    }

    /// Commits the folds in the open transaction `begun`. Returns false, and leaves the transaction open, if there is
    /// no fold.
    pub async fn commit(self, db: &Logged, io: &impl Io, begun: &Begun) -> Result<bool, Error> {
        if self.versions.is_empty() {
            return Ok(false);
        }
        let bytes = encode_folds(&self.versions);
        let writes = db.stage(io, begun.tx, &bytes).await?;
        let csn = io.commit(begun.tx, self.reads, writes).await?;
        db.note_commit(&begun.snapshot, begun.tx, csn, &bytes);
        Ok(true)
    }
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

/// Sums up the adds of these counters, and commits the sums in the open transaction `begun`. Returns false, and leaves
/// the transaction open, if no counter had anything to fold.
async fn commit_folds(
    db: &Logged,
    io: &impl Io,
    begun: &Begun,
    counters: &[&Vec<u8>],
    visible: WritePointer,
) -> Result<bool, Error> {
    let snapshot: &Snapshot = &begun.snapshot;
    let mut source = db.view(io, snapshot).held_by(Some(begun.tx));
    source.uses_mirror = db.hooks().fold_uses_mirror();
    let reader = Reader { source, snapshot };
    let visible = visible.min(snapshot.settled());
    let mut folds = Folds::default();
    let mut rest = counters;
    while let Some(first) = rest.first() {
        let named = Table::of_prefix(first)?;
        let (of_table, others) = rest.split_at(rest.partition_point(|row| named.holds(row)).max(1));
        rest = others;
        let stored = db.kind(io, snapshot, &named).await?;
        // A fold must not write to an ended generation, whose rows may have been removed already (`cleared.rs`).
        if stored.is_none() && Generation::read(reader, &named).await?.number != named.generation() {
            continue;
        }
        let table = stored.unwrap_or_else(|| named.with_adds());
        // Without a horizon, nothing tells which of these adds belong to keys that were deleted since (`retired.rs`).
        if !table.is_counters() && reader.source.horizon(table.prefix()).await? == WritePointer(0) {
            continue;
        }
        for &row in of_table {
            let Some(mut version) = reader.restate(row, visible).await? else { continue };
            if let Some(end) = db.hooks().early_end_of_fold(version.pointer)
                && let Some(incomplete) = reader.restate(row, end).await?
            {
                version.value = incomplete.value;
            }
            folds.push(&table, row, version);
        }
    }
    folds.commit(db, io, begun).await
}
