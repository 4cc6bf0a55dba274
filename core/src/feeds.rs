//! The feeds of the published state: their tails, holders and timelines.
//!
//! They change only by records, so every member and every replay has the same ones. A clone takes one reference,
//! and the next change copies the list of feeds and that of one tail's pages.

mod continuation;
mod history;
mod holders;
mod image;
mod space;
mod tail;

pub use continuation::ContinuedFeed;
pub(crate) use holders::check_limit;
pub(crate) use space::Usage;
pub(crate) use tail::{Head, piece_size};

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use crate::feed::{
    FEEDS_MAX, FeedError, FeedId, FeedInfo, FeedLimit, FeedMap, FeedPage, FeedPosition, FeedReply, Follow, HOLDERS_MAX,
    HistoryMode, HolderKind, MAP_BYTES_MAX, Remap, Timeline,
};
use crate::feed_record::FeedChange;
use crate::pointer::{CommitNumber, POINTERS_PER_MS, WritePointer};
use crate::runs::is_same_timeline;
use crate::store::StoreName;
use holders::Holder;
use tail::Tail;

/// The earlier timelines that a feed remembers. A position on an older one is refused as unknown.
const FORKS_MAX: usize = 256;

/// The pointer offsets of restored feeds. They leave a tenth of the millisecond's pointers free on either side.
const POINTER_OFFSETS: Range<u64> = POINTERS_PER_MS / 10..POINTERS_PER_MS / 10 * 9;

/// The published feeds. Calls take the last published commit as `csn`.
#[derive(Clone, Debug, Default)]
pub struct Feeds(Arc<BTreeMap<FeedId, Arc<Feed>>>);

#[derive(Clone, Debug)]
pub(crate) struct Feed {
    timeline: Timeline,
    /// Oldest first.
    forks: Vec<Fork>,
    tail: Tail,
    holders: BTreeMap<StoreName, Holder>,
    map: Arc<FeedMap>,
    history: HistoryMode,
    /// The size of the pieces that open transactions have staged for it.
    pub(crate) staged_size: u64,
}

/// The end of what an earlier timeline shares with the current one.
#[derive(Clone, Copy, Debug)]
struct Fork {
    /// The earlier timeline, and the last shared commit.
    at: FeedPosition,
    /// The last shared entry.
    last: CommitNumber,
    /// [`SETTLED_OF_COPY`] if the timeline began with a copy of the data directory.
    settled: WritePointer,
}

/// Marks a fork at which a copy of the data directory was started. That may be a mistake, so a store that has later entries must not
/// undo them, as it does at [`FeedError::Forked`].
pub(crate) const SETTLED_OF_COPY: WritePointer = WritePointer::MAX;

/// The last state that a new timeline is known to share with the one before it.
#[derive(Clone, Debug)]
pub(crate) struct ForkPoint {
    pub(crate) csn: CommitNumber,
    pub(crate) settled: WritePointer,
    pub(crate) feeds: Feeds,
}

impl Feeds {
    /// Whether there is no feed.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether a restore or a forced recovery has started a timeline in any of them.
    pub fn has_forked(&self) -> bool {
        self.0.values().any(|feed| !feed.forks.is_empty())
    }

    /// How many pointers the sequencer leaves out at the start of each millisecond. Not a stable API.
    ///
    /// A restored sequencer whose clock is slow passes through milliseconds in which the original has begun transactions, and no
    /// backup shows the last of those. If it issued such a pointer again, a client that settles a lost commit would get the outcome
    /// of another transaction. So each restore moves the pointers to a random part of the millisecond, by its random timeline.
    #[doc(hidden)]
    pub fn pointer_offset(&self) -> u64 {
        let restored = self.0.values().find(|feed| !feed.forks.is_empty());
        let choices = POINTER_OFFSETS.end - POINTER_OFFSETS.start;
        restored.map_or(0, |feed| POINTER_OFFSETS.start + feed.timeline.0 % choices)
    }

    /// Describes all feeds, or one if it exists. `tail_bytes_max` is the sequencer's setting.
    pub fn list(&self, feed: Option<FeedId>, tail_bytes_max: u64) -> Vec<FeedInfo> {
        let total = self.usages().map(|usage| usage.bytes()).sum();
        let feeds = self.0.range(feed.unwrap_or(FeedId(0))..=feed.unwrap_or(FeedId(u64::MAX)));
        feeds.map(|(id, feed)| feed.info(*id, feed.usage(*id).limit(total, tail_bytes_max))).collect()
    }

    /// The recorded number of a store's replicas; `None` if the feed has no such store.
    pub fn replicas(&self, feed: FeedId, store: &StoreName) -> Option<u32> {
        let HolderKind::Store { replicas } = self.get(feed).ok()?.holders.get(store)?.kind else { return None };
        Some(replicas)
    }

    /// Whether a follow has what it waits for, or fails.
    pub fn is_due(&self, follow: &Follow, csn: CommitNumber) -> bool {
        let Ok((feed, after)) = self.find(follow, csn) else { return true };
        match follow.needs {
            Some(needed) => needed <= csn,
            None => after.is_none_or(|after| after < feed.tail.last),
        }
    }

    /// The reply to a follow, whether it is due or not.
    ///
    /// # Errors
    /// If the feed or the position is not there.
    pub fn follow(&self, follow: &Follow, csn: CommitNumber) -> Result<FeedPage, FeedError> {
        let (Feed { timeline, tail, .. }, after) = self.find(follow, csn)?;
        let mut page =
            FeedPage { timeline: *timeline, start: tail.start, last: tail.last, complete_to: csn, pieces: Vec::new() };
        let Some(after) = after else { return Ok(page) };
        let mut size = 0;
        for piece in tail.pieces_after(after).skip(follow.skip as usize) {
            size += piece_size(piece.bytes.len() + piece.head.label.as_deref().map_or(0, str::len));
            if size > u64::from(follow.bytes_max) && !page.pieces.is_empty() {
                page.complete_to = CommitNumber(piece.head.csn.0 - 1);
                break;
            }
            page.pieces.push(piece.copy());
        }
        Ok(page)
    }

    /// The feed of a follow, and the number after which it reads.
    fn find(&self, follow: &Follow, csn: CommitNumber) -> Result<(&Feed, Option<CommitNumber>), FeedError> {
        let feed = self.get(follow.feed)?;
        let Some(position) = follow.after else { return Ok((feed, None)) };
        let after = feed.resolve(position, csn)?;
        // With a skip the caller has a part of the next entry, which must be the same one here.
        if follow.skip > 0
            && let Some(fork) = feed.fork_of(position.timeline).filter(|fork| after >= fork.last)
        {
            return Err(feed.forked(fork));
        }
        feed.check_in_tail(after)?;
        if follow.skip > 0 {
            let next = feed.tail.pieces_after(after).next().ok_or(FeedError::Ahead { end: feed.position(csn) })?;
            if follow.skip >= next.head.count {
                return Err(FeedError::Pieces { tx: next.head.tx, staged: next.head.count, named: follow.skip });
            }
        }
        Ok((feed, Some(after)))
    }

    /// The answer to a change that would have no effect now; `None` if it would have one.
    pub fn answer_if_unchanged(
        &self,
        id: FeedId,
        change: &FeedChange,
        csn: CommitNumber,
    ) -> Option<Result<FeedReply, FeedError>> {
        match (change, self.get(id)) {
            (FeedChange::Create(_), Ok(_)) => Some(Ok(FeedReply::Feeds(self.list(Some(id), 0)))),
            (FeedChange::Create(stores), Err(_)) => check_new_feed(self.0.len(), stores).err().map(Err),
            (FeedChange::Remove, feed) => feed.is_err().then_some(Ok(FeedReply::Done)),
            (FeedChange::Holder(..) | FeedChange::Remap(_), Err(unknown)) => Some(Err(unknown)),
            (FeedChange::Remap(remap), Ok(feed)) if remap.map == *feed.map => Some(Ok(FeedReply::Done)),
            (FeedChange::Remap(remap), Ok(feed)) => feed.holders_after(remap, csn).err().map(Err),
            (FeedChange::Holder(name, change), Ok(feed)) => {
                let mut holder = feed.holders.get(name).copied();
                let answer = feed.judge(name, &mut holder, *change, csn);
                (holder.as_ref() == feed.holders.get(name)).then_some(answer)
            }
        }
    }

    /// Makes a change, unless it is refused, and returns its answer.
    pub(crate) fn apply(&mut self, id: FeedId, change: &FeedChange, csn: CommitNumber) -> Result<FeedReply, FeedError> {
        if let Some(answer) = self.answer_if_unchanged(id, change, csn) {
            return answer;
        }
        match change {
            FeedChange::Create(stores) => {
                Arc::make_mut(&mut self.0).insert(id, Arc::new(Feed::new(id, stores)));
                Ok(FeedReply::Feeds(self.list(Some(id), 0)))
            }
            FeedChange::Remove => {
                Arc::make_mut(&mut self.0).remove(&id);
                Ok(FeedReply::Done)
            }
            FeedChange::Holder(name, change) => {
                let feed = self.get_mut(id).ok_or(FeedError::UnknownFeed(id))?;
                let mut holder = feed.holders.get(name).copied();
                let answer = feed.judge(name, &mut holder, *change, csn);
                match holder {
                    Some(holder) => feed.holders.insert(name.clone(), holder),
                    None => feed.holders.remove(name),
                };
                feed.trim();
                answer
            }
            FeedChange::Remap(remap) => {
                let feed = self.get_mut(id).ok_or(FeedError::UnknownFeed(id))?;
                (feed.holders, feed.map) = (feed.holders_after(remap, csn)?, Arc::new(remap.map.clone()));
                feed.trim();
                Ok(FeedReply::Done)
            }
        }
    }

    pub(crate) fn get(&self, id: FeedId) -> Result<&Feed, FeedError> {
        self.0.get(&id).map(Arc::as_ref).ok_or(FeedError::UnknownFeed(id))
    }

    pub(crate) fn get_mut(&mut self, id: FeedId) -> Option<&mut Feed> {
        Arc::make_mut(&mut self.0).get_mut(&id).map(Arc::make_mut)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (FeedId, &Feed)> {
        self.0.iter().map(|(id, feed)| (*id, feed.as_ref()))
    }

    /// Starts a timeline in every feed, because the commit numbers after `shared` may mean other commits than before. The `superseded`
    /// timelines share the commits up to there too.
    pub(crate) fn fork(&mut self, random: u64, shared: &ForkPoint, superseded: &[(FeedId, Timeline)]) {
        for (id, feed) in Arc::make_mut(&mut self.0) {
            let feed = Arc::make_mut(feed);
            // A store releases only published entries, so the log up to them is shared too.
            let stores = feed.holders.values().filter(|holder| matches!(holder.kind, HolderKind::Store { .. }));
            let last = stores.map(|store| store.released).chain(shared.feeds.get(*id).map(Feed::last)).max();
            let last = last.unwrap_or(CommitNumber(0)).min(feed.tail.last);
            if shared.settled != SETTLED_OF_COPY {
                // A restore is deliberate. It lets a store undo what an earlier copy lacked, unless the store has removed versions.
                let of_copies = feed.forks.iter_mut().filter(|fork| fork.settled == SETTLED_OF_COPY);
                of_copies.for_each(|fork| fork.settled = WritePointer(0));
            }
            let others = superseded.iter().filter(|(of, _)| of == id).map(|(_, timeline)| *timeline);
            for timeline in others.chain([feed.timeline]) {
                let at = FeedPosition { timeline, csn: shared.csn.max(last) };
                feed.forks.push(Fork { at, last, settled: shared.settled });
            }
            feed.forks.drain(..feed.forks.len().saturating_sub(FORKS_MAX));
            feed.timeline = Timeline(xxhash_rust::xxh3::xxh3_64_with_seed(&feed.timeline.0.to_le_bytes(), random));
            for holder in feed.holders.values_mut() {
                holder.is_restored = matches!(holder.kind, HolderKind::Consumer(_));
            }
        }
    }
}

impl Feed {
    fn new(id: FeedId, stores: &[StoreName]) -> Feed {
        let (kind, start) = (HolderKind::Store { replicas: 0 }, CommitNumber(0));
        let store = Holder { kind, released: start, replicated: start, offset: 0, oldest_ms: 0, is_restored: false };
        let holders = stores.iter().map(|name| (name.clone(), store)).collect();
        let (forks, tail, map) = Default::default();
        Feed { timeline: Timeline(id.0), forks, tail, holders, map, history: HistoryMode::Off, staged_size: 0 }
    }

    fn info(&self, feed: FeedId, bytes_max: u64) -> FeedInfo {
        let Feed { timeline, tail, .. } = self;
        let holders = self.holders.iter().map(|(name, holder)| self.holder_info(name, holder)).collect();
        let (bytes, map) = (tail.size() + self.staged_size, FeedMap::clone(&self.map));
        FeedInfo { feed, timeline: *timeline, start: tail.start, last: tail.last, bytes, bytes_max, holders, map }
    }

    /// The offset of the next entry.
    pub(crate) fn end_offset(&self) -> u64 {
        self.tail.end_offset
    }

    pub(crate) fn last(&self) -> CommitNumber {
        self.tail.last
    }

    /// The last entry that the tail has dropped.
    pub(crate) fn tail_start(&self) -> CommitNumber {
        self.tail.start
    }

    /// The pieces of the tail, in order.
    pub(crate) fn tail_pieces(&self) -> impl Iterator<Item = (Head<&str>, &[u8])> {
        self.tail.pieces_after(self.tail.start).map(|piece| {
            let Head { csn, tx, at_ms, ref label, index, count } = *piece.head;
            (Head { csn, tx, at_ms, label: label.as_deref(), index, count }, piece.bytes)
        })
    }

    /// Adds a piece. [`Feed::note_entries`] must follow the last one of a record.
    #[inline(always)]
    pub(crate) fn push(&mut self, head: Head<&str>, bytes: Cow<'_, [u8]>) {
        self.tail.push(head, bytes);
    }

    fn position(&self, csn: CommitNumber) -> FeedPosition {
        FeedPosition { timeline: self.timeline, csn }
    }

    fn fork_of(&self, timeline: Timeline) -> Option<&Fork> {
        self.forks.iter().find(|fork| is_same_timeline(fork.at.timeline, timeline))
    }

    fn forked(&self, fork: &Fork) -> FeedError {
        match fork.settled {
            SETTLED_OF_COPY => FeedError::Ahead { end: self.position(fork.last) },
            settled => FeedError::Forked { at: self.position(fork.last), settled },
        }
    }

    /// The number of a position, if it means the same in the current timeline. The reader checks a [mark](crate::runs) itself.
    fn resolve(&self, position: FeedPosition, csn: CommitNumber) -> Result<CommitNumber, FeedError> {
        if !is_same_timeline(position.timeline, self.timeline) {
            let fork = self.fork_of(position.timeline).ok_or(FeedError::UnknownTimeline(position.timeline))?;
            if position.csn > fork.at.csn {
                return Err(self.forked(fork));
            }
        }
        if position.csn > csn { Err(FeedError::Ahead { end: self.position(csn) }) } else { Ok(position.csn) }
    }

    /// The same, if the tail has every entry after it.
    fn resolve_in_tail(&self, position: FeedPosition, csn: CommitNumber) -> Result<CommitNumber, FeedError> {
        let after = self.resolve(position, csn)?;
        self.check_in_tail(after).map(|()| after)
    }

    fn check_in_tail(&self, after: CommitNumber) -> Result<(), FeedError> {
        let start = self.position(self.tail.start);
        if after < start.csn { Err(FeedError::BeforeTail { start }) } else { Ok(()) }
    }
}

/// Refuses a remap that might not fit into a record.
pub(crate) fn check_remap(remap: &Remap) -> Result<(), FeedError> {
    check_limit(FeedLimit::MapBytes, remap.map.bytes.len() as u64, MAP_BYTES_MAX as u64)?;
    check_limit(FeedLimit::Holders, remap.stores.len() as u64, HOLDERS_MAX as u64)
}

/// Refuses a feed with these stores beside `others`.
pub(crate) fn check_new_feed(others: usize, stores: &[StoreName]) -> Result<(), FeedError> {
    check_limit(FeedLimit::Feeds, others as u64 + 1, FEEDS_MAX as u64)?;
    check_limit(FeedLimit::Holders, stores.len() as u64, HOLDERS_MAX as u64)
}
