//! Opens the two halves of an embedded database, `store` and `log`, and checks that they belong together.
//!
//! The log keeps the store's synced position in a bookmark, which is written in the same group as each commit. So the log
//! shows whether the store has lost its end, also after a power cut. Both halves are verified before either is changed.
//! Nothing is written until both exist, so a half without data is an interrupted creation.
//!
//! The store of a logged database is synced only before a release, and the feed repairs what it loses beyond its bookmark. The feed's
//! history also repairs an older copy of such a store. The copy gets a new ID, because it will use the bookmarked positions again.

use std::cell::Cell;
use std::fs::File;
use std::path::Path;
use std::sync::PoisonError;
use std::{panic, thread};

use seriatim_core::feed::HistoryMode;
use seriatim_core::{Published, StoreName, WritePointer};
use seriatim_engine::{Embedded, Options, RecoveryReport, StartError};

use super::FjallStore;
use super::error::{OpenError, failed_to, missing};
use super::files::{Lock, create_private, if_found};
use super::mark::Mark;
use super::partitions::headers_in;
use super::preview::reserved_rows;
use super::recovery::Verified;
use crate::error::boxed::BoxError;
use crate::identity::guard::check_before_start;
use crate::sequencer::registry::Entries;
use crate::store::memory::MemoryStore;
use crate::store::partitions::Header;
use crate::store::{Budget, Durability, Store, StoreError};

const BOOKMARK_PREFIX: &str = "fjall/";
const STORE_HAS_DATA: &str = "the store beside it has data";

/// Opens or creates the store and the sequencer below `directory`.
pub(crate) fn open_database(directory: &Path, options: &Options) -> Result<(FjallStore, Embedded), BoxError> {
    create_private(directory)?;
    // Without this lock, two racing processes could get one half each and both fail. Errors are ignored: log and store
    // have their own locks for safety.
    let _opening = File::open(directory).ok().filter(|directory| directory.lock().is_ok()).map(Lock);
    let (store_path, log_path) = (directory.join("store"), directory.join("log"));
    let open_store = |verified| FjallStore::open_verified(&store_path, verified, Durability::Sync);
    let identity = log_path.join("identity");
    let has_log = if_found(identity.metadata()).map_err(failed_to("read", &identity))?.is_some();
    let (mut store, sequencer) = if has_log {
        let opened = Cell::new(None);
        let check = |state: &Published, report: &RecoveryReport| {
            let mut store = Verified::new(&store_path)?;
            if let Err(refusal) = check_halves(&store, &store_path, state, report, &log_path) {
                if !is_repairable_copy(&store, &store_path, state)? {
                    return Err(refusal.into());
                }
                tracing::warn!(
                    "{} is an older copy; the feed's history repairs it, if that reaches back far enough",
                    store_path.display()
                );
                store.renew_id();
            }
            // Only the store's rows show that the log has lost its end, as with a missing last segment.
            if let Some(rows) = reserved_rows(&store, &store_path) {
                check_before_start(&rows, state)?;
                check_positions(&previewed_headers(&rows)?, state, &log_path)?;
            }
            let store = open_store(store)?;
            // Without a preview, as on a full disk, at least the log is still unchanged.
            if store.kind.is_logged() {
                let headers = headers_in(|start, end, limits| {
                    store.scan_rows(start, end, WritePointer::MAX, limits, Budget::page())
                })?;
                check_positions(&headers, state, &log_path)?;
            } else {
                check_before_start(&store, state)?;
            }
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
        // In parallel, because fjall alone takes about 30 syncs to create its files.
        thread::scope(|scope| {
            let store = thread::Builder::new().spawn_scoped(scope, || open_store(verified))?;
            let sequencer = Embedded::open(&log_path, options);
            let store = store.join().unwrap_or_else(|panic| panic::resume_unwind(panic));
            sequencer.map_err(BoxError::from).and_then(|sequencer| Ok((store?, sequencer)))
        })?
    };
    let durable = store.durable.get_mut().unwrap_or_else(PoisonError::into_inner);
    durable.has_log = true;
    sequencer.track_bookmark(bookmark(&durable.mark), durable.position.clone())?;
    Ok((store, sequencer))
}

/// A store that was rebuilt has another ID, and starts its positions again.
fn bookmark(mark: &Mark) -> StoreName {
    StoreName::bookmark(&format!("{BOOKMARK_PREFIX}{:016x}", mark.id)).expect("a short name")
}

fn previewed_headers(rows: &MemoryStore) -> Result<Vec<Header>, StoreError> {
    headers_in(|start, end, limits| rows.scan(start, end, WritePointer::MAX, limits))
}

/// Whether a store that lacks its bookmarked position is an undamaged copy of this log's logged store, whose feed has a history.
/// The first read finds out whether that history reaches back far enough.
fn is_repairable_copy(store: &Verified, store_path: &Path, state: &Published) -> Result<bool, BoxError> {
    let is_of_this_log = store.mark.is_some_and(|mark| state.stores().get(bookmark(&mark).as_str()).is_some());
    let has_history = |feed| state.feeds().history_mode(feed).is_some_and(|mode| mode != HistoryMode::Off);
    if !is_of_this_log || !state.feeds().ids().any(has_history) || store.has_records_after_damage()? {
        return Ok(false);
    }
    match reserved_rows(store, store_path) {
        Some(rows) => Ok(!previewed_headers(&rows)?.is_empty()),
        None => Ok(false),
    }
}

/// Refuses a log that a partition is ahead of: its next commits would reuse numbers. Only a position from before a restore may be.
fn check_positions(headers: &[Header], state: &Published, log_path: &Path) -> Result<(), OpenError> {
    let (feeds, log) = (state.feeds().list(None, 0), state.csn().0);
    let was_restored =
        Entries::in_state(state).restores().next().is_some() || feeds.iter().any(|feed| feed.timeline.0 != feed.feed.0);
    let is_comparable = |header: &&Header| !was_restored || feeds.iter().any(|feed| feed.timeline == header.timeline);
    match headers.iter().filter(is_comparable).map(|header| header.position.csn.0).max() {
        Some(store) if store > log => Err(OpenError::LogBehind { directory: log_path.into(), log, store }),
        _ => Ok(()),
    }
}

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
    if let Some(synced) = store.mark.and_then(|mark| state.stores().get(bookmark(&mark).as_str())) {
        return store.require(synced.bound.0, "the log has commits whose records are invalid or missing from here on, as in an older copy that no history repairs");
    }
    // The bookmark is created after the store's mark.
    let is_of_store = |name: &StoreName| name.bookmark_text().is_some_and(|text| text.starts_with(BOOKMARK_PREFIX));
    let had_store = state.stores().bookmarks().any(|(name, _)| is_of_store(name));
    let was_used = state.csn().0 > 0 || (store.mark.is_none() && had_store);
    match was_used && !store.has_data() {
        true => Err(missing(store_path, "the log beside it was used with it")),
        false => Ok(()),
    }
}
