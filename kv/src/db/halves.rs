//! Opens the two halves of an embedded database, the folders `store` and `log`, and refuses them if one half shows that
//! the other has lost data.
//!
//! The sequencer's log keeps the store's synced position in a *bookmark*, a named number that is written together with
//! each commit. So the log shows whether the store has lost its newest records, even after a power cut. Both halves are
//! verified before either is changed. No data is written until both halves exist, so a lone half without data is the
//! remainder of an interrupted creation.
//!
//! The store of a database is synced only before the sequencer is told that it may drop entries of its feed of
//! commits. What such a store loses beyond its bookmark is therefore applied again from the feed. The feed's history on
//! disk can also repair an older copy of such a store. The copy gets a new ID, because it will reuse positions that the
//! bookmark of the old ID has already passed.

use std::cell::Cell;
use std::fs::File;
use std::path::Path;
use std::{panic, thread};

use seriatim_core::feed::HistoryMode;
use seriatim_core::{Published, StoreName};
use seriatim_engine::{Embedded, Options, RecoveryReport, StartError};

use crate::sequencer::registry::Entries;
use crate::store::BoxError;
use crate::store::fjall::beside_log::{
    self, Lock, Sizes, Verified, create_private, failed_to, if_found, missing, previewed_headers,
};
use crate::store::fjall::{FjallStore, OpenError};
use crate::store::partitions::Header;

const BOOKMARK_PREFIX: &str = "fjall/";
const STORE_HAS_DATA: &str = "the store beside it has data";
const LOG_WAS_USED: &str = "the log beside it was used with it";
const LOG_HAS_FEED: &str = "the log beside it was used with it, and `seriatim tables rebuild` can fill it again";

/// The open halves of an embedded database.
pub(crate) struct Halves {
    pub store: FjallStore,
    pub sequencer: Embedded,
    /// Whether the store is empty, although the log shows that it had data.
    pub is_store_lost: bool,
}

/// Opens or creates the store and the sequencer below `directory`.
///
/// With `accepts_lost_store`, a database also opens if its store is missing or empty. The log then keeps no
/// bookmark for the empty store, so that every other opening goes on refusing the database until it is rebuilt.
pub(crate) fn open_database(
    directory: &Path,
    options: &Options,
    sizes: Sizes,
    accepts_lost_store: bool,
) -> Result<Halves, BoxError> {
    create_private(directory)?;
    let options = &Options { marks_runs: true, ..options.clone() };
    // Without this lock on the directory, two processes that open the database at once could lock one half each, and
    // both would fail. A failure to lock is ignored, because the log and the store each have a lock of their own that
    // keeps them safe.
    let _opening = File::open(directory).ok().filter(|directory| directory.lock().is_ok()).map(Lock);
    let store_path = directory.join("store");
    let log_path = directory.join("log");
    let open_store = |verified| beside_log::open(&store_path, verified, sizes);
    let identity = log_path.join("identity");
    let has_log = if_found(identity.metadata()).map_err(failed_to("read", &identity))?.is_some();
    let is_store_lost = Cell::new(false);
    let (mut store, sequencer) = if has_log {
        let opened = Cell::new(None);
        // The sequencer calls this closure after it has read its log, and before it changes the log. It fails the
        // opening if the store or the log has lost data that cannot be repaired, and otherwise opens the store.
        let check = |state: &Published, report: &RecoveryReport| {
            let mut store = Verified::beside_log(&store_path)?;
            if accepts_lost_store && !store.has_data() && !state.feeds().is_empty() {
                is_store_lost.set(true);
            } else if let Err(refusal) = check_halves(&store, &store_path, state, report, &log_path) {
                if !is_repairable_copy(&store, &store_path, state)? {
                    return Err(refusal.into());
                }
                tracing::warn!(
                    "{} is an older copy; the feed's history repairs it, if that reaches back far enough",
                    store_path.display()
                );
                store.renew_id();
            }
            // The log may have lost its newest commits, for example if its last segment is missing. Only the store's
            // rows can show that, so read them before opening the store changes its files.
            if let Some(headers) = previewed_headers(&store, &store_path) {
                check_positions(&headers?, state, &log_path)?;
            }
            let store = open_store(store)?;
            // Check again, on the open store, that no partition has a commit that the log lacks, because the rows
            // cannot always be read beforehand, for example on a full disk. A refusal here still leaves the log
            // unchanged.
            check_positions(&beside_log::headers(&store)?, state, &log_path)?;
            opened.set(Some(store));
            Ok(())
        };
        let sequencer = Embedded::open_if(&log_path, options, &check).map_err(|error| match error {
            StartError::Rejected(reason) => reason,
            error => error.into(),
        })?;
        (opened.take().expect("the check has passed"), sequencer)
    } else {
        let verified = Verified::new(&store_path)?;
        if verified.has_data() {
            return Err(missing(if log_path.exists() { &identity } else { &log_path }, STORE_HAS_DATA).into());
        }
        // Create the store and the log in parallel, because each takes several syncs.
        thread::scope(|scope| {
            let store = thread::Builder::new().spawn_scoped(scope, || open_store(verified))?;
            let sequencer = Embedded::open(&log_path, options);
            let store = store.join().unwrap_or_else(|panic| panic::resume_unwind(panic));
            let sequencer = sequencer?;
            Ok::<_, BoxError>((store?, sequencer))
        })?
    };
    if !is_store_lost.get() {
        let synced = beside_log::entrust_position(&mut store);
        sequencer.track_bookmark(bookmark(synced.store_id), synced.position)?;
    }
    Ok(Halves { store, sequencer, is_store_lost: is_store_lost.get() })
}

/// The name under which the sequencer's log keeps the store's synced position. The name contains the store's ID,
/// because a store that was rebuilt has another ID and counts its positions from the start again.
fn bookmark(store_id: u64) -> StoreName {
    StoreName::bookmark(&format!("{BOOKMARK_PREFIX}{store_id:016x}")).expect("a short name")
}

/// Whether a sequencer with this state has been the log of an embedded store. Not a stable API.
#[doc(hidden)]
pub fn is_of_embedded_database(state: &Published) -> bool {
    let is_of_store = |name: &StoreName| name.bookmark_text().is_some_and(|text| text.starts_with(BOOKMARK_PREFIX));
    state.stores().bookmarks().any(|(name, _)| is_of_store(name))
}

/// Whether a store that lacks records which, according to the log, were synced can be repaired instead of refused. It
/// must be an undamaged older copy of this log's own store, and the feed must keep a
/// history of commits to repair it from.
///
/// This does not check that the history reaches back far enough. The first read of the database finds that out.
fn is_repairable_copy(store: &Verified, store_path: &Path, state: &Published) -> Result<bool, BoxError> {
    let synced = store.id().and_then(|id| state.stores().get(bookmark(id).as_str()));
    // A store with records after the missing ones has a hole. Its headers may claim the commits in that hole, which
    // the history would then never apply again.
    let is_older_copy = synced.is_some_and(|synced| !store.reaches_beyond(synced.bound.0));
    let has_history = |feed| state.feeds().history_mode(feed).is_some_and(|mode| mode != HistoryMode::Off);
    if !is_older_copy || !state.feeds().ids().any(has_history) || store.has_records_after_damage()? {
        return Ok(false);
    }
    Ok(previewed_headers(store, store_path).transpose()?.is_some_and(|headers| !headers.is_empty()))
}

/// Fails if a partition has applied a commit that the log does not have, because the log's next commits would reuse
/// commit numbers.
///
/// After the log was restored from a backup, a partition may rightly be ahead if its position is from before the
/// restore. Its header then names a timeline that no feed is on, and is not compared.
fn check_positions(headers: &[Header], state: &Published, log_path: &Path) -> Result<(), OpenError> {
    let feeds = state.feeds().list(None, 0);
    let log = state.csn().0;
    let was_restored =
        Entries::in_state(state).has_restore() || feeds.iter().any(|feed| feed.timeline.0 != feed.feed.0);
    let is_comparable = |header: &&Header| !was_restored || feeds.iter().any(|feed| feed.timeline == header.timeline);
    match headers.iter().filter(is_comparable).map(|header| header.position.csn.0).max() {
        Some(store) if store > log => Err(OpenError::LogBehind { directory: log_path.into(), log, store }),
        _ => Ok(()),
    }
}

/// Fails if the log shows that the store has lost data, or the store shows that the log was lost.
fn check_halves(
    store: &Verified,
    store_path: &Path,
    state: &Published,
    report: &RecoveryReport,
    log_path: &Path,
) -> Result<(), OpenError> {
    if report.new_store && store.has_data() {
        return Err(missing(log_path, STORE_HAS_DATA));
    }
    if let Some(synced) = store.id().and_then(|id| state.stores().get(bookmark(id).as_str())) {
        let reason = "the log has commits whose records are invalid or missing from here on, \
            as in an older copy that no history repairs";
        return store.require(synced.bound.0, reason);
    }
    // A bookmark is the log's record of how far a store is synced. It enters the log only after the store has written
    // its own such record, the sync mark. So a bookmark in the log, beside a store without a mark, shows that an
    // earlier store was lost. A restored or migrated database has rows before its first commit, and only its feed shows that.
    let was_used =
        state.csn().0 > 0 || !state.feeds().is_empty() || (store.id().is_none() && is_of_embedded_database(state));
    if was_used && !store.has_data() {
        let evidence = if state.feeds().is_empty() { LOG_WAS_USED } else { LOG_HAS_FEED };
        return Err(missing(store_path, evidence));
    }
    Ok(())
}
