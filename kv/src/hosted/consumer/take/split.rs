//! Hands out one commit in *pieces*, each in a transaction of its own, after the commit has failed whole (`../pace.rs`).
//!
//! The *items* of a commit are its changes and then its messages, in the order of the feed's entry and before any filter.
//! They are therefore the same for every process and token. Between two pieces, the consumer's record has the position
//! just before the commit, and the number of items that are done. That number commits with the effects of each piece, so
//! each item takes effect once, and pieces may have any size. The holder keeps the commit until the last piece.
//!
//! The first copy pauses meanwhile, because it goes on only in a transaction that has caught up with its snapshot.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use seriatim_core::feed::FeedPosition;
use seriatim_wire::tables::PAGE_BYTES;
use seriatim_wire::tables::replies::Piece;

use super::{Taken, before};
use crate::follower::Committed;
use crate::hosted::Audience;
use crate::hosted::consumer::record::{Record, Unfinished};

/// The most commits in memory. Each may have 64 MiB.
const KEPT_MAX: usize = 2;
const KEPT_FOR: Duration = Duration::from_secs(60);

/// Takes the next piece of a commit, with up to `items_max` items that the consumer gets, and moves the record past it.
pub(super) fn take_piece(
    commit: &Committed,
    audience: Audience<'_>,
    record: &mut Record,
    items_max: usize,
    taken: &mut Taken,
) {
    let earlier = record.unfinished.unwrap_or_default();
    let mut piece = commit.without_effects();
    let mut done = earlier.items;
    let mut items = 0;
    let mut bytes = 0;
    // Items that the consumer does not get never end a piece. So the last piece is not empty.
    let mut has_room = |item_bytes: usize| {
        let has_room = items < items_max && bytes < PAGE_BYTES;
        items += 1;
        bytes += item_bytes;
        has_room
    };
    for change in commit.changes.iter().skip(done) {
        if audience.gets_change(change) {
            if record.takes_from_feed(&change.table, &change.key, commit.tx) && !has_room(change.bytes()) {
                break;
            }
            piece.changes.push(change.clone());
        }
        done += 1;
    }
    if let Some(messages_done) = done.checked_sub(commit.changes.len()) {
        for message in commit.messages.iter().skip(messages_done) {
            if audience.gets_message(message) {
                if !has_room(message.payload.len()) {
                    break;
                }
                piece.messages.push(message.clone());
            }
            done += 1;
        }
    }
    taken.leave_to_copy(&mut piece, record, false);
    let is_last = done >= commit.changes.len() + commit.messages.len();
    assert!(is_last || done > earlier.items, "a piece makes no progress");
    let number = earlier.pieces + 1;
    record.position = if is_last { commit.position } else { before(commit.position) };
    record.unfinished = (!is_last).then_some(Unfinished { pieces: number, items: done });
    if !piece.is_hidden() {
        taken.commits.push(piece);
        taken.piece = Some(Piece { number, is_last });
    }
}

/// The commits that are being split. Reading such a commit again for each piece would take quadratic time, and might by
/// itself outlast a short lifetime.
#[derive(Default)]
pub(crate) struct SplitCommits(Mutex<Vec<Kept>>);

struct Kept {
    /// The feed has nothing for any consumer between this position and the commit.
    after: FeedPosition,
    commit: Arc<Committed>,
    used: Instant,
}

impl SplitCommits {
    fn lock(&self) -> MutexGuard<'_, Vec<Kept>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The commit that a follower at this position would get next, if that commit is in memory.
    pub fn next_after(&self, position: FeedPosition) -> Option<Arc<Committed>> {
        let mut all = self.lock();
        let kept = all.iter_mut().find(|kept| {
            kept.commit.position.timeline == position.timeline
                && (kept.after.csn..kept.commit.position.csn).contains(&position.csn)
        })?;
        kept.used = Instant::now();
        Some(Arc::clone(&kept.commit))
    }

    /// Keeps the commit that a follower has got first after the position `after`.
    pub fn keep(&self, after: FeedPosition, commit: Committed) -> Arc<Committed> {
        let commit = Arc::new(commit);
        let mut all = self.lock();
        all.retain(|kept| kept.commit.position != commit.position);
        all.push(Kept { after, commit: Arc::clone(&commit), used: Instant::now() });
        all.sort_by_key(|kept| kept.used.elapsed());
        all.truncate(KEPT_MAX);
        commit
    }

    pub fn forget_unused(&self) {
        self.lock().retain(|kept| kept.used.elapsed() < KEPT_FOR);
    }
}
