//! Brings back the partitions that a store has lost, while the other partitions stay in service. Not a stable API.
//!
//! A partition is *lost* if its store lacks it or a part of it, or has it at a position from which the feed no longer
//! continues. Its rows follow from a *base* and from all entries after that base. The base is a backup, or the empty
//! database if the sequencer has recorded that the database began empty. The entries come from the backup, and then
//! from the sequencer's history and tail. The store releases nothing while it lacks a partition, so the tail keeps all
//! that is committed meanwhile. If no base reaches the start of the history, there is a *gap*, and nothing is written
//! unless the operator accepts the loss.
//!
//! | file | job |
//! |---|---|
//! | `rebuild.rs` | the public calls, and the order of the stages |
//! | `rebuild/report.rs` | the request, the plan, the progress, the result and the errors |
//! | `rebuild/search.rs` | finds the database and its lost partitions |
//! | `rebuild/coverage.rs` | decides which commits the backup and the history have, and makes the plan |
//! | `rebuild/attempt.rs` | one attempt: takes the partitions over, fills them, and puts them into service |
//! | `rebuild/rows.rs` | writes the rows again that damage to the embedded store's files has cost |
//! | `rebuild/gap.rs` | what an accepted loss needs besides: table kinds, older copies, and the notice in the feed |
//!
//! **Crashes.** All state is in the stores' manifests and headers, so a rebuild can be killed and repeated.
//!
//! | stage | what a crash or a failover leaves | the next rebuild |
//! |---|---|---|
//! | manifest | a store of the database, without whole partitions | goes on |
//! | fill | *drafts*, whose headers no client accepts | empties the drafts, and fills them again |
//! | header | some whole partitions, and some drafts | fills the drafts again |
//! | notice | the bookmark `untold-loss` | commits the notice |
//!
//! A replica gets the writes of a partition in their order, and the real header is the last of them. So a replica that
//! is promoted has either the whole partition or a lost one. An older copy that a failover brings back is an ordinary
//! partition that has fallen back: the history repairs it, or it is lost again.
//!
//! **Other processes.** A draft has a random timeline, so the store refuses the steps of appliers and collectors. A
//! step that arrives after the real header is as harmless as any late step. Two rebuilds exclude each other through the
//! drafts' headers, as two movers do, and the second waits while the first changes those headers. A move cannot read a
//! lost partition. If the map changes nevertheless, the rebuild starts over.
//!
//! **Readers.** A rebuilt partition has only the newest value of each row up to its position, as if all entries had
//! been applied as overwrites. So it takes only entries that the short bound has passed, and first waits until that
//! bound has passed the base. Every open transaction and every view then sees all that was loaded. The header's bound
//! covers the same entries, so an older snapshot fails (`reads/overwritten.rs`), and a restore of the sequencer that
//! undoes one of them is refused (`applier/standing.rs`). Without a gap no value changes, so caches and running totals
//! stay right.
//!
//! With a long snapshot age, the short bound may need days to pass the base. So after two seconds the rebuild records the
//! base in the bookmark `rebuilt-from` instead, by which a snapshot from before the base fails although the sequencer
//! still protects it.
//!
//! **Garbage.** The loader lists adds, folds, deletions and expiring values in garbage records, and the horizons are
//! among the reserved rows. The partition is then like one that has fallen back to the base and was repaired: it may
//! have adds again that were removed before, but also the folds and horizons that hide them.

mod attempt;
mod coverage;
mod gap;
mod report;
mod rows;
mod search;

use std::ops::ControlFlow;

use self::attempt::Attempt;
use self::coverage::Coverage;
pub use self::report::{
    Base, Damage, Gap, LostPartition, Namesakes, Outcome, Plan, Progress, RebuildError, Rebuilt, Request, Stage,
};
use self::report::{Halt, Tracker};
use self::search::Found;
use crate::db::Db;
use crate::driver::bookmarks::Recorded;
use crate::driver::io::Blocking;
use crate::error::Error;
use crate::replication::{ATTEMPTS_MAX, unsteady};
use crate::rows::lost::LostKeys;

/// Lets `db` open and commit although stores or partitions are lost, as it does while a store is down. Reads of the
/// lost rows fail. Call it before the first use of `db`.
pub fn outlast_losses(db: &Db) {
    db.stores().losses.outlast();
}

/// Says that the sequencer of `db` is meant for this database alone. If that sequencer has a database already, a `db`
/// that [outlasts losses](outlast_losses) takes empty stores for wiped ones at any address, and never for a new
/// database. Call it before the first use of `db`.
pub fn claim_sequencer(db: &Db) {
    db.stores().losses.claim_sequencer();
}

/// Whether a request or the background work of a `db` that [outlasts losses](outlast_losses) has met a lost partition
/// since the last call.
pub fn take_suspicion(db: &Db) -> bool {
    db.stores().losses.take_suspicion()
}

/// Returns the ranges that damage to the embedded store has cost. If this process has the store open, all files are read.
///
/// # Errors
/// If a file cannot be read, or a damaged file cannot be replaced.
pub fn verify_files(db: &Db) -> Result<Vec<LostKeys>, Error> {
    let Some(files) = db.local_files() else { return Ok(Vec::new()) };
    files.verify()?;
    Ok(files.damage().lost.iter().map(LostKeys::of).collect())
}

/// The numbers of the losses that damage to the embedded store's files has caused, and that have not ended.
pub fn losses_in_files(db: &Db) -> Vec<u64> {
    let ranges = db.local_files().map(|files| files.damage().lost).unwrap_or_default();
    ranges.iter().map(|range| range.loss).collect()
}

/// Says whether this process is likely to rebuild a missing partition by itself. While it is, a table server asks its
/// clients to repeat the requests that meet such a partition.
pub fn expect_healing(db: &Db, is_likely: bool) {
    db.stores().losses.expect_healing(is_likely);
}

/// Finds the lost partitions, and what they can be rebuilt from. It changes nothing.
///
/// # Errors
/// If the stores do not belong to the sequencer or to each other, or the backup belongs to neither.
pub fn plan(db: &Db, request: &Request<'_>) -> Result<Plan, RebuildError> {
    let mut never_stop = |_: &Progress| ControlFlow::Continue(());
    match examine(db, request, &mut Tracker::new(&mut never_stop), |_| true) {
        Ok((found, coverage)) => coverage.plan(&found),
        Err(Halt::Failed(error)) => Err(error),
        Err(Halt::Setback | Halt::Stopped) => Err(unsteady().into()),
    }
}

/// Finds the lost partitions and their sources. If `reads_history` says so, the result allows for damage in the history.
fn examine(
    db: &Db,
    request: &Request<'_>,
    tracker: &mut Tracker<'_>,
    reads_history: impl Fn(&Coverage) -> bool,
) -> Result<(Found, Coverage), Halt> {
    let mut found = Found::search(db, request)?;
    let mut coverage = Coverage::of(&found, request)?;
    let needed_after = found.history_start.max(coverage.backup.map(|backup| backup.reach).unwrap_or_default());
    let needs_sources = !found.lost.is_empty() || !found.damaged.is_empty();
    if needs_sources && reads_history(&coverage) && !found.has_history_after(needed_after, tracker)? {
        found = Found::search(db, request)?;
        coverage = Coverage::of(&found, request)?;
    }
    Ok((found, coverage))
}

/// Finds the sequencer's other databases whose stores have the names of the stores of `db`. If such a database has
/// lost its stores, those of `db` may have been meant as their replacement.
///
/// # Errors
/// If the sequencer fails, or the stores are empty.
pub fn namesakes(db: &Db) -> Result<Namesakes, Error> {
    let own = db.backend().existing("rebuild partitions")?.feed();
    let io = Blocking::of(db.stores(), &db.backend().coordinator);
    let mut databases = Recorded::all(&*io.sequencer, &[])?;
    databases.retain(|database| database.feed != own && database.fits(&io.names()));
    Ok(Namesakes { own, others: databases.iter().map(|database| database.feed).collect() })
}

/// Rebuilds all lost partitions, unless that would lose commits and the request does not accept a loss. `progress` is
/// called several times a second, and can stop the work.
///
/// # Errors
/// As for [`plan`], or if the sequencer, a store or the backup fails. The call can be repeated.
pub fn run(
    db: &Db,
    mut request: Request<'_>,
    progress: &mut dyn FnMut(&Progress) -> ControlFlow<()>,
) -> Result<Rebuilt, RebuildError> {
    let mut tracker = Tracker::new(progress);
    while tracker.setbacks < ATTEMPTS_MAX as u32 {
        let outcome = match advance(db, &mut request, &mut tracker) {
            Ok(Some(outcome)) => outcome,
            Ok(None) => continue,
            Err(Halt::Setback) => {
                tracker.setbacks += 1;
                continue;
            }
            Err(Halt::Stopped) => Outcome::Stopped,
            Err(Halt::Failed(error)) => return Err(error),
        };
        return Ok(Rebuilt { outcome, ..tracker.rebuilt });
    }
    Err(unsteady().into())
}

/// Looks at the stores, and takes the next stage. Returns the outcome once nothing more can be done.
fn advance(db: &Db, request: &mut Request<'_>, tracker: &mut Tracker<'_>) -> Result<Option<Outcome>, Halt> {
    // An operator must learn the whole extent of a loss. Without a gap, the loading finds any damage soon enough: it
    // replaces an older copy only if the backup is newer.
    let (found, coverage) = examine(db, request, tracker, |coverage| !coverage.is_complete && !request.is_unattended)?;
    let plan = coverage.plan(&found)?;
    if plan.is_whole() {
        // Without its manifest, a store may have hidden whole partitions. Or another rebuild has come first.
        if !tracker.rebuilt.has_filled {
            tracker.rebuilt.plan = plan.clone();
        }
        tracker.rebuilt.plan.unreachable = plan.unreachable;
        if let Some(notice) = gap::tell_loss(&found, &mut tracker.rebuilt)?
            && let Err(error) = db.record_lost_consumers(notice)
        {
            tracing::warn!(%error, "consumers may have lost their positions, which a backup would not show: run each consumer before you take the next backup");
        }
        return Ok(Some(Outcome::Done));
    }
    let is_lossy = plan.gap.is_some();
    // A store without a manifest may have a wrong address, and an older copy may be a deposed primary.
    let is_older_copy = |lost: &LostPartition| matches!(lost.damage, Damage::Behind(_));
    let needs_operator = !plan.empty_stores.is_empty() || plan.lost.iter().any(is_older_copy);
    tracker.rebuilt.plan = plan;
    if request.is_unattended && needs_operator {
        return Ok(Some(Outcome::NeedsOperator));
    } else if is_lossy && !request.accepts_loss {
        return Ok(Some(Outcome::Incomplete));
    }
    let mut attempt = Attempt { found: &found, coverage: &coverage, tracker };
    if let Some((store, ranges)) = found.damaged.first() {
        if !attempt.repair_rows(request, *store, ranges)? {
            return Ok(Some(Outcome::Incomplete));
        }
        attempt.tracker.rebuilt.has_filled = true;
    } else if !found.empty_stores.is_empty() {
        attempt.give_manifests()?;
    } else if attempt.is_another_at_work()? {
        return Ok(None);
    } else {
        attempt.rebuild(request)?;
    }
    // The next search normally finds less to do. The count ends a rebuild whose store keeps losing what it gets.
    Err(Halt::Setback)
}
