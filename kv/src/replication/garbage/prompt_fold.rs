//! Folds counters while their adds still wait in the mirror, so that the store never gets these adds.
//!
//! A stored add costs an insert, a search and a removal. So the process that has the embedded store folds the waiting adds
//! several times a second, in *rounds*. Such a *prompt fold* is an ordinary fold (`fold.rs`) that goes up to the short bound.
//!
//! ```text
//! add commits ── 1 s ──▶ the short bound passes the add ─▶ a round commits the fold
//!             ── 1 s ──▶ the short bound passes the fold ─▶ the applier leaves the add out
//! ```
//!
//! The entries with adds are held back for that time (`feed/holdback.rs`). `applier/folded.rs` has the results of the rounds, and
//! explains why an add may be left out. A round only saves work. If it fails or is late, the adds are stored and collected.
//!
//! **Old snapshots.** The short bound spares a snapshot without a transaction for only a second. An older snapshot may see a fold's
//! newest add, but not all its adds. So a reader takes no fold above its settled pointer from the feed, and a store that has
//! such a fold refuses the read (`reads/overwritten.rs`). A store that other programs read gets no prompt folds, because those
//! programs may be of a release without these rules.

use std::sync::atomic::{AtomicBool, Ordering};

use seriatim_core::WritePointer;
use seriatim_core::feed::{FeedPosition, Timeline};
use seriatim_stores::partitions::in_row_order;

use super::fold::{FoldCommit, fold_promptly};
use crate::error::Error;
use crate::lock;
use crate::replication::Replicator;
use crate::replication::applier::folded::{FoldRound, ToFold};
use crate::replication::feed::entry::Decoded;
use crate::replication::io::Io;

/// After a failure, this many rounds are skipped.
const ROUNDS_OF_REST: u32 = 10;

/// Clears the flag when a round ends, also if its task is dropped.
struct Running<'a>(&'a AtomicBool);

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.store(false, Ordering::Release);
    }
}

/// Folds the waiting adds up to the short `bound`, if a round is due. The bound must be that of `timeline`.
///
/// A counter may have a long backlog of stored adds, which its fold has to read once. The thread that only applies entries has no time
/// for that. It sets `is_hurried`, and its rounds skip such a counter.
pub(crate) async fn take_turn(
    db: &Replicator,
    io: &impl Io,
    timeline: Timeline,
    bound: WritePointer,
    is_hurried: bool,
) {
    if !db.members().into_iter().all(|store| io.folds_promptly(store)) || db.is_folding.swap(true, Ordering::Acquire) {
        return;
    }
    let _running = Running(&db.is_folding);
    let Some(above) = lock(&db.fold_rounds).begin(timeline, io.now(), db.settings.fold_every) else { return };
    let waiting = {
        let mirror = db.mirror();
        mirror.held_back(timeline).map(|examined| (examined, mirror.held_back_between(above, bound)))
    };
    let Some((examined, entries)) = waiting else { return };
    let mut round = FoldRound::new(above, bound, examined);
    let mut commits = Vec::new();
    let counters = counters_to_fold(&entries, db.settings.fold_adds_min);
    drop(entries);
    let rows = counters.iter().map(|counter| &counter.row[..]);
    let folded = fold_promptly(db, io, rows, bound, is_hurried, &mut commits).await;
    let noted = note_folds(db, io, timeline, (&counters, &commits), &mut round).await;
    let mut rounds = lock(&db.fold_rounds);
    rounds.end(timeline, round, io.now());
    if let Err(error) = folded.and(noted) {
        tracing::debug!("cannot fold the newest adds to counters, which are stored instead: {error}");
        rounds.rest_until(io.now() + ROUNDS_OF_REST * db.settings.fold_every);
    }
}

/// The counters to which these entries add, in ascending order. There are none if the adds are too few.
fn counters_to_fold(entries: &[Decoded], adds_min: usize) -> Vec<ToFold> {
    let mut adds = Vec::with_capacity(entries.iter().map(Decoded::write_count).sum());
    for write in entries.iter().flat_map(Decoded::writes) {
        adds.extend(write.counter_of_add().map(|row| ToFold { row, newest: write.version }));
    }
    if adds.len() < adds_min {
        return Vec::new();
    }
    let mut counters = Vec::<ToFold>::with_capacity(adds.len());
    for add in in_row_order(&adds, |add| &add.row) {
        match counters.last_mut() {
            Some(last) if last.row == add.row => last.newest = last.newest.max(add.newest),
            _ => counters.push(add.clone()),
        }
    }
    counters
}

/// Tells `round` of its folds, as the feed has them on `timeline`.
async fn note_folds(
    db: &Replicator,
    io: &impl Io,
    timeline: Timeline,
    (counters, commits): (&[ToFold], &[FoldCommit]),
    round: &mut FoldRound,
) -> Result<(), Error> {
    let Some(read_at) = commits.iter().map(|commit| commit.read_at).min() else { return Ok(()) };
    db.refresh(io).await?;
    let since = db.mirror().entries_after(FeedPosition { timeline, csn: read_at }, usize::MAX);
    round.note_folds(counters, &since, |csn| commits.iter().any(|commit| commit.csn == csn), db.hooks());
    Ok(())
}
