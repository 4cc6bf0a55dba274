//! Notices that a store may have overwritten values that a snapshot sees.
//!
//! An applier may overwrite a value a second after the commit that replaces it, unless an open transaction does not see
//! that commit. The header then has a bound at or above the commit's pointer, and a position at or after its entry. So
//! an answer is suspect if the bound is above the snapshot's settled pointer, and the position is beyond the snapshot.
//! No clock is involved. A suspect answer fails the read before anything of it reaches the cache. Reserved rows are
//! never overwritten, so the readers of table kinds, catalogs and horizons need no transaction.
//!
//! A partition may leave out adds before it has their fold (`applier/folded.rs`). So an answer with the rows of adds is suspect
//! by its bound alone.
//!
//! A bound can also be that high for harmless reasons: a restore takes the sequencer's pointers back and leaves the
//! bounds, and a mover may add 1 to a bound. A reader therefore asks the sequencer before it gives up. Nothing that the
//! reader needs was overwritten before the answer if its transaction is still open. The same is true if the short bound
//! has not passed the snapshot, in the run of the sequencer that has issued the snapshot.
//!
//! A rebuild is the exception to all of this. Its backup has no older versions, not even of reserved rows. So a suspect
//! answer also fails if the sequencer has recorded a rebuild from a commit that the snapshot lacks.

use seriatim_core::feed::FeedId;
use seriatim_core::{POINTERS_PER_MS, Snapshot, WritePointer};

use crate::error::Error;
use crate::replication::injected_bugs::Hooks;
use crate::replication::io::Io;
use crate::rows::counter::rows::is_beside;
use crate::store::is_reserved;
use crate::store::partitions::{Answer, Query, Read};

/// The age in milliseconds up to which appliers by default spare a snapshot that has no transaction.
const UNHELD_AGE_MS: u64 = 1_000;

/// The bound of an answer whose partition may have overwritten values that the snapshot sees, if there is such an
/// answer. All headers must be of the snapshot's timeline.
pub(super) fn suspect_bound(
    snapshot: &Snapshot,
    reads: &[Read],
    answers: &[Answer],
    hooks: Hooks,
) -> Option<WritePointer> {
    let reads_adds = || match &reads[0].query {
        Query::Range { start, .. } | Query::ReverseRange { start, .. } => {
            is_beside(start) && hooks.minds_left_out_adds()
        }
        Query::Header | Query::Row { .. } => false,
    };
    let mut headers = answers.iter().filter_map(|answer| answer.header);
    let suspect = headers
        .find(|header| header.bound > snapshot.settled() && (header.position.csn > snapshot.csn || reads_adds()))?;
    Some(suspect.bound)
}

/// Fails unless the answers to `reads` have all values of the snapshot. Call it after the suspect answer with this
/// `bound` has arrived. `holder` is the transaction that protects the snapshot.
pub(super) async fn check(
    io: &impl Io,
    feed: FeedId,
    snapshot: &Snapshot,
    holder: Option<WritePointer>,
    reads: &[Read],
    bound: WritePointer,
) -> Result<(), Error> {
    let are_all_reserved = reads.iter().all(|read| match &read.query {
        Query::Header | Query::ReverseRange { .. } => false,
        Query::Row { row: first, .. } | Query::Range { start: first, .. } => is_reserved(first),
    });
    let is_spared = are_all_reserved || is_protected(io, snapshot, holder).await?;
    if is_spared && snapshot.csn >= io.rebuilt_from(feed).await? {
        return Ok(());
    }
    // Pointers follow the clock, so their distance gives an estimate of the snapshot's age.
    let excess_ms = (bound.0 - snapshot.settled().0).div_ceil(POINTERS_PER_MS);
    Err(Error::SnapshotTooOld { age_ms: UNHELD_AGE_MS + excess_ms, max_ms: UNHELD_AGE_MS })
}

/// Whether `holder` is still open, or the short bound has not passed the snapshot.
async fn is_protected(io: &impl Io, snapshot: &Snapshot, holder: Option<WritePointer>) -> Result<bool, Error> {
    if let Some(holder) = holder
        && io.is_open(holder).await?
    {
        return Ok(true);
    }
    // The short bound may go back in a new run, so the run is checked after the bound.
    let is_spared = io.short_bound().await? <= snapshot.settled();
    Ok(is_spared && io.snapshot().await?.id.boot == snapshot.id.boot)
}
