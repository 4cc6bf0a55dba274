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
//! stored adds stay for twice the snapshot age.
//!
//! **Prompt folds** (`prompt_fold.rs`) are computed in the same way, but may have no garbage record. So where a prompt fold may
//! hide stored adds, the collector commits the same version again, and removes the adds by the record of that commit.
//!
//! **Long backlogs.** After a long transaction, a counter may have more adds than a transaction can read before it times
//! out. So a fold reads for a limited time. If that time is over within a counter, the older adds are folded first, by
//! a transaction of their own. Such a *portion* is an ordinary fold up to a lower pointer, and lasts through a kill.

use std::collections::BTreeSet;
use std::time::Duration;

use seriatim_core::feed::PIECE_BYTES_MAX;
use seriatim_core::{ChangeIds, CommitError, CommitNumber, InvalidCause, Snapshot, Status, WritePointer};

use crate::error::Error;
use crate::replication::feed::entry::encode_folds;
use crate::replication::generations::Generation;
use crate::replication::io::Io;
use crate::replication::{ATTEMPTS_MAX, Replicator, kind_conflicts, unsteady};
use crate::rows::counter::fold::Summed;
use crate::rows::row::{Table, change_id};
use crate::rows::{Reader, Source};
use crate::sequencer::{Begun, TransportError};
use crate::store::Version;

/// The most counters that one transaction of a collector folds.
pub(super) const COUNTERS_PER_FOLD: usize = 64;
/// A commit of prompt folds fills about one part in this many of each partition's step, so that the steps can take it whole.
const STEP_SHARE: usize = 4;
/// The most bytes that the folded value of one counter takes in an entry of the feed, not counting the counter's row.
const FOLD_BYTES_MAX: usize = 64;
/// The time after which a process that is ending begins no further portion.
const ENDING_TIME_MAX: Duration = Duration::from_secs(1);

/// Commits, for each counter whose row is in `counters`, the sum of its adds up to the pointer `visible`.
pub(crate) async fn fold_counters(
    db: &Replicator,
    io: &impl Io,
    counters: &BTreeSet<Vec<u8>>,
    visible: WritePointer,
) -> Result<(), Error> {
    fold_listed(db, io, counters, visible, WritePointer(0)).await
}

/// Does the same for adds whose garbage records are about to go. `stored_bound` is the highest bound in their partitions' headers.
pub(super) async fn fold_listed(
    db: &Replicator,
    io: &impl Io,
    counters: &BTreeSet<Vec<u8>>,
    visible: WritePointer,
    stored_bound: WritePointer,
) -> Result<(), Error> {
    let (purpose, time_max) = (Purpose::Collection { stored_bound }, db.settings.collect_every / 2);
    let folder = Folder { db, io, purpose, time_max, commits: &mut Vec::new() };
    fold_in_portions(folder, counters.iter().map(Vec::as_slice), visible, COUNTERS_PER_FOLD).await
}

/// Does the same up to the short `bound`, for counters in ascending order whose adds are mostly not stored. `commits` gets the
/// transactions that have committed, even if the call fails. A hurried call leaves out the counters that it has no time for.
pub(super) async fn fold_promptly<'r>(
    db: &Replicator,
    io: &impl Io,
    counters: impl DoubleEndedIterator<Item = &'r [u8]> + Clone,
    bound: WritePointer,
    is_hurried: bool,
    commits: &mut Vec<FoldCommit>,
) -> Result<(), Error> {
    let counters_max = db.settings.step_rows * (db.manifest.places.len() / STEP_SHARE).max(1);
    let folder = Folder { db, io, purpose: Purpose::Prompt { is_hurried }, time_max: db.settings.fold_every, commits };
    fold_in_portions(folder, counters, bound, counters_max).await
}

#[derive(Clone, Copy)]
enum Purpose {
    Collection { stored_bound: WritePointer },
    Prompt { is_hurried: bool },
}

/// A transaction that has committed folds.
pub(super) struct FoldCommit {
    /// The last commit in its snapshot.
    pub read_at: CommitNumber,
    pub csn: CommitNumber,
}

/// Folds these counters up to the pointer `up_to`, at most `counters_max` in one transaction.
async fn fold_in_portions<'r>(
    mut folder: Folder<'_, impl Io>,
    counters: impl DoubleEndedIterator<Item = &'r [u8]> + Clone,
    up_to: WritePointer,
    counters_max: usize,
) -> Result<(), Error> {
    let io = folder.io;
    let folds_max = folds_per_commit(counters.clone(), counters_max);
    // The portion to fold next is at the end.
    let mut waiting = Vec::from_iter(counters.rev().map(|row| Portion { row, up_to, was_cut: false }));
    let began = io.now();
    let is_hurried = matches!(folder.purpose, Purpose::Prompt { is_hurried: true });
    let hurried_until = began + folder.db.settings.hold_back_max / 2;
    while !waiting.is_empty() && !(is_hurried && io.now() > hurried_until) {
        // This must be an error, because the callers go on to remove the records of adds that are folded.
        if io.is_ending() && io.now() >= began + ENDING_TIME_MAX {
            return Err(Error::Transport(TransportError::new("the process is ending, and leaves a long fold", true)));
        }
        let mut batch = Vec::from_iter(waiting.iter().rev().take(folds_max).copied());
        // The next portion of a counter builds on the fold of the previous portion, and so waits for its commit.
        let second_portion = batch.windows(2).position(|pair| pair[0].row == pair[1].row).map(|index| index + 1);
        batch.truncate(second_portion.unwrap_or(batch.len()));
        let Progress { folded, cut_at } = folder.fold(&batch).await?;
        waiting.truncate(waiting.len() - folded);
        if cut_at.is_some() && is_hurried {
            waiting.pop();
        } else if let Some(up_to) = cut_at {
            let interrupted = waiting.last_mut().expect("the portion that was interrupted");
            interrupted.was_cut = true;
            let older = Portion { up_to, was_cut: false, ..*interrupted };
            waiting.push(older);
        }
    }
    Ok(())
}

/// The adds of a counter from its last fold up to a pointer.
#[derive(Clone, Copy)]
struct Portion<'r> {
    /// The counter's main row.
    row: &'r [u8],
    up_to: WritePointer,
    /// Whether an earlier read of the portion was interrupted, and the adds that it has not reached were folded since.
    was_cut: bool,
}

/// How far one transaction has come in a batch of portions.
#[derive(Default)]
struct Progress {
    /// The number of portions, from the first on, that need no further fold.
    folded: usize,
    /// If the time was over within the next portion, the pointer up to which the portion's adds must be folded first.
    cut_at: Option<WritePointer>,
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
                if self.are_used_up() {
                    Err(unsteady())
                } else {
                    Ok(false)
                }
            }
            ended => ended.map(|()| true),
        }
    }

    fn are_used_up(&self) -> bool {
        self.0 >= ATTEMPTS_MAX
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

    /// Commits the folds in the open transaction `begun`. Returns `None`, and leaves the transaction open, if there is
    /// no fold.
    pub async fn commit(self, db: &Replicator, io: &impl Io, begun: &Begun) -> Result<Option<CommitNumber>, Error> {
        if self.versions.is_empty() {
            return Ok(None);
        }
        let bytes = encode_folds(&self.versions);
        let writes = db.stage(io, begun.tx, &bytes).await?;
        let csn = io.commit(begun.tx, self.reads, writes).await?;
        db.note_commit(&begun.snapshot, begun.tx, csn, &bytes);
        Ok(Some(csn))
    }
}

/// How many of the counters with these rows one transaction takes, so that its writes fit into the one request that
/// commits it.
pub(super) fn folds_per_commit<'a>(rows: impl Iterator<Item = &'a [u8]>, counters_max: usize) -> usize {
    let longest_row = rows.map(<[u8]>::len).max().unwrap_or(0);
    let fitting = PIECE_BYTES_MAX / (longest_row + FOLD_BYTES_MAX);
    fitting.min(counters_max).max(1)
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

/// Whether a transaction has failed because it took longer than its timeout.
fn has_timed_out(error: &Error) -> bool {
    let refusal = match error {
        Error::SnapshotTooOld { .. } => return true,
        Error::Refused(refusal) => Some(refusal),
        // An internal commit reports a transaction that has ended before the commit as a transient failure.
        Error::Transport(transport) => transport.source.downcast_ref(),
        _ => None,
    };
    matches!(
        refusal,
        Some(
            CommitError::Expired { .. }
                | CommitError::NotInProgress { ended: Status::Invalid(InvalidCause::Expired), .. }
        )
    )
}

/// Commits folds in transactions that end before their timeout.
struct Folder<'a, I> {
    db: &'a Replicator,
    io: &'a I,
    purpose: Purpose,
    commits: &'a mut Vec<FoldCommit>,
    /// The time after which a transaction stops reading. The sequencer's timeout is not known here, so this time is
    /// shortened whenever a transaction has timed out.
    time_max: Duration,
}

impl<I: Io> Folder<'_, I> {
    /// Folds the first portions of a batch in one transaction. Each portion is of another counter.
    async fn fold(&mut self, batch: &[Portion<'_>]) -> Result<Progress, Error> {
        let mut attempts = Attempts::default();
        loop {
            let begun = self.io.begin().await?;
            let mut progress = Progress::default();
            let committed = self.commit_folds(&begun, batch, &mut progress).await;
            match attempts.conclude(self.io, begun.tx, committed).await {
                Ok(true) => return Ok(progress),
                Ok(false) => {}
                Err(error) if has_timed_out(&error) && !attempts.are_used_up() => self.time_max /= 4,
                Err(error) => return Err(error),
            }
        }
    }

    /// Sums up the adds of these portions until the time is over, and commits the sums in the open transaction `begun`.
    /// Returns false, and leaves the transaction open, if there is no sum to commit.
    async fn commit_folds(
        &mut self,
        begun: &Begun,
        batch: &[Portion<'_>],
        progress: &mut Progress,
    ) -> Result<bool, Error> {
        let Folder { db, io, purpose, time_max, .. } = *self;
        let is_prompt = matches!(purpose, Purpose::Prompt { .. });
        let began = io.now();
        let snapshot: &Snapshot = &begun.snapshot;
        // The bound is asked for within the transaction, so it is that of the timeline on which the folds commit.
        let may_have_prompt_folds = is_prompt || db.members().into_iter().any(|store| io.is_embedded(store));
        let short_bound = if may_have_prompt_folds { io.short_bound().await? } else { WritePointer(0) };
        let (highest, unlisted) = match purpose {
            Purpose::Prompt { .. } => (short_bound.min(snapshot.settled()), None),
            // The short bound goes back at a restart, and the bounds in the stores do not.
            Purpose::Collection { stored_bound } if may_have_prompt_folds => {
                (snapshot.settled(), Some(short_bound.max(stored_bound).min(snapshot.settled())))
            }
            Purpose::Collection { .. } => (snapshot.settled(), Some(WritePointer(0))),
        };
        let mut source = db.view(io, snapshot).held_by(Some(begun.tx));
        source.uses_mirror = db.hooks().fold_uses_mirror();
        let reader = Reader { source, snapshot };
        let mut folds = Folds::default();
        'tables: while let Some(first) = batch.get(progress.folded) {
            let named = Table::of_prefix(first.row)?;
            let rest = &batch[progress.folded..];
            let of_table = &rest[..rest.partition_point(|portion| named.holds(portion.row)).max(1)];
            let Some(table) = self.foldable_table(reader, named).await? else {
                progress.folded += of_table.len();
                continue;
            };
            let mut unstored = Vec::new().into_iter();
            if is_prompt && table.is_counters() && of_table.iter().all(|portion| portion.up_to == first.up_to) {
                let rows = Vec::from_iter(of_table.iter().map(|portion| portion.row));
                unstored = source.fold_unstored(&table, &rows, first.up_to.min(highest)).await?.into_iter();
            }
            for &Portion { row, up_to, was_cut } in of_table {
                // A portion that was cut has once taken `time_max`. Without a margin it would often be cut again.
                let deadline = began + if was_cut { 2 * time_max } else { time_max };
                let is_time_over = || io.now() >= deadline;
                let summed = match (unstored.next().flatten(), unlisted) {
                    (Some(summed), _) => summed,
                    (None, None) => reader.fold(row, up_to.min(highest), is_time_over).await?,
                    (None, Some(unlisted)) => reader.restate(row, up_to.min(highest), unlisted, is_time_over).await?,
                };
                match summed {
                    Summed::Complete(None) => {}
                    Summed::Complete(Some(mut version)) => {
                        if let Some(end) = db.hooks().early_end_of_fold(version.pointer)
                            && let Summed::Complete(Some(incomplete)) = reader.restate(row, end, end, || false).await?
                        {
                            version.value = incomplete.value;
                        }
                        folds.push(&table, row, version);
                    }
                    Summed::Interrupted { reached } => {
                        progress.cut_at = Some(reached);
                        break 'tables;
                    }
                }
                progress.folded += 1;
                // The sums that are at hand cost no more time.
                if io.now() >= began + time_max && !matches!(unstored.as_slice(), [Some(_), ..]) {
                    break 'tables;
                }
            }
        }
        let committed = folds.commit(db, io, begun).await?;
        self.commits.extend(committed.map(|csn| FoldCommit { read_at: snapshot.csn, csn }));
        Ok(committed.is_some())
    }

    /// The table `named` with the kind that the reader's snapshot shows, or `None` if its adds must not be folded.
    async fn foldable_table(&self, reader: Reader<'_, impl Source>, named: Table) -> Result<Option<Table>, Error> {
        let stored = self.db.kind(self.io, reader.snapshot, &named).await?;
        // A fold must not write to an ended generation, whose rows may have been removed already (`cleared.rs`).
        if stored.is_none() && Generation::read(reader, &named).await?.number != named.generation() {
            return Ok(None);
        }
        let table = stored.unwrap_or_else(|| named.with_adds());
        // Without a horizon, nothing tells which of these adds belong to keys that were deleted since (`retired.rs`).
        let is_foldable = table.is_counters() || reader.source.horizon(table.prefix()).await? != WritePointer(0);
        Ok(is_foldable.then_some(table))
    }
}
