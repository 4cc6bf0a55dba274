//! A follower for a consumer that stores its position in the tables, and whose holder only keeps the entries for it.

use seriatim_core::feed::{FeedError, FeedId, FeedPosition, Follow, HolderKind};
use seriatim_core::{CommitNumber, StoreName};

use super::{FollowOptions, Follower, Origin, WITHHELD_MAX, end, find_feed, find_holder, hold, lag_ms, page};
use crate::db::Db;
use crate::driver::bookmarks;
use crate::error::Error;
use crate::replication::setup::source::timeline_in_copy;
use crate::sequencer::Coordinator;

/// An idle consumer's holder is acknowledged once its oldest entry has this age, so that it shows no lag to operators.
const IDLE_LAG_MS_MAX: u64 = 1_000;
/// A consumer takes few commits in each transaction, and the rest of a page is read again. So pages start small, and
/// grow with each request.
const FIRST_PAGE_BYTES: u32 = 16 << 10;

impl Follower {
    /// A follower that goes on after `stored`. With `trusts_holder`, it goes on after the holder's position if that is
    /// further. A holder that is missing or dropped is created. Unlike [`Db::follow`], this usually writes nothing to the log.
    pub(crate) fn resume(
        db: Db,
        holder: StoreName,
        stored: FeedPosition,
        trusts_holder: bool,
    ) -> Result<Follower, Error> {
        let feed = db.feed("consume the feed")?;
        let sequencer = db.stores().sequencer();
        let info = find_feed(sequencer, feed)?;
        let timeline = info.as_ref().map_or(stored.timeline, |info| info.timeline);
        let listed = info.and_then(|info| info.holders.into_iter().find(|listed| listed.name == holder));
        let options = FollowOptions { holder: Some(holder.clone()), ..FollowOptions::default() };
        let in_copy = FeedPosition { timeline: timeline_in_copy(stored.timeline), ..stored };
        let position = match &listed {
            Some(listed) if trusts_holder && listed.released > stored.csn => {
                FeedPosition { timeline, csn: listed.released }
            }
            _ if stored.timeline == timeline || !is_forgotten(sequencer, feed, stored)? => stored,
            // A restored copy does not know the original's timeline, and neither does a database that was restored
            // twice. A record from before a restore that began a new feed has no holder.
            Some(_) if bookmarks::is_set(sequencer, &bookmarks::continued(feed))? => {
                FeedPosition { timeline, ..stored }
            }
            // A backup of format 2 has no holders, and any backup lacks those of its last moments.
            None if !is_forgotten(sequencer, feed, in_copy)? => in_copy,
            _ => stored,
        };
        let is_dropped = listed.as_ref().is_some_and(|listed| listed.kind == HolderKind::Dropped);
        // The history may still have the entries. A dropped holder would keep no later ones, and raises an alarm.
        if is_dropped || listed.is_none() {
            hold(sequencer, feed, &options, Some(position))?;
        }
        let follower = Follower::at(db, feed, options, position, Origin::Consumer).accept_drops();
        Ok(Follower { page_bytes: FIRST_PAGE_BYTES, ..follower })
    }

    /// Creates a holder at the end of the feed, unless a holder of this name exists that was not dropped.
    pub(crate) fn ensure_holder(db: &Db, holder: StoreName) -> Result<(), Error> {
        let (sequencer, feed) = (db.stores().sequencer(), db.feed("follow the feed")?);
        // Without a position, the sequencer would refuse a dropped holder, and every new holder of a restored feed.
        let from = Some(end(sequencer, feed)?);
        hold(sequencer, feed, &FollowOptions { holder: Some(holder), ..FollowOptions::default() }, from).map(drop)
    }

    /// The commit after which a holder keeps entries, or `None` if there is no such holder.
    pub(crate) fn held_from(db: &Db, holder: &StoreName) -> Result<Option<CommitNumber>, Error> {
        Ok(find_holder(db.stores().sequencer(), db.feed("find a holder")?, holder)?.map(|listed| listed.released))
    }

    /// A follower without a holder that goes on after `position`.
    pub(crate) fn after(db: Db, position: FeedPosition) -> Result<Follower, Error> {
        let feed = db.feed("follow the feed")?;
        Ok(Follower::at(db, feed, FollowOptions::default(), position, Origin::Consumer).accept_drops())
    }

    /// Passes over the entries up to `position`, unless the follower is further.
    pub(crate) fn skip_to(&mut self, position: FeedPosition) {
        if position.timeline == self.position.timeline && position.csn > self.position.csn {
            self.move_to(position);
        }
    }

    /// Acknowledges the entries up to `to`, if the holder lags enough to be worth a write to the sequencer's log.
    pub(crate) fn acknowledge_if_lagging(&self, to: FeedPosition, is_idle: bool) -> Result<(), Error> {
        let Some(holder) = self.holder()? else { return Ok(()) };
        let HolderKind::Consumer(limits) = holder.kind else { return Ok(()) };
        let age_max = if is_idle { IDLE_LAG_MS_MAX } else { WITHHELD_MAX.age_ms };
        let is_due =
            lag_ms(&holder) > age_max.min(limits.age_ms / 2) || holder.bytes > WITHHELD_MAX.bytes.min(limits.bytes / 2);
        if is_due && holder.released < to.csn { self.release(to) } else { Ok(()) }
    }
}

/// Whether the feed knows nothing of a position's timeline.
fn is_forgotten(sequencer: &dyn Coordinator, feed: FeedId, position: FeedPosition) -> Result<bool, Error> {
    let follow = Follow { feed, after: Some(position), skip: 0, needs: None, wait_ms: 0, bytes_max: 0 };
    match page(sequencer, follow) {
        Err(Error::Feed(refusal)) => Ok(matches!(refusal, FeedError::UnknownTimeline(_))),
        page => page.map(|_| false),
    }
}
