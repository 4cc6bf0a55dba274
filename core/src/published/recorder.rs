//! Copies the entries that the published state applies into blocks, which its owner takes and writes to the history.
//!
//! The recorder is no part of the replicated state: it changes no answer, and neither an image nor a clone has it.
//!
//! A block stays here while it can grow. The owner must take it before the tail drops its first entry, because a follow would
//! otherwise find that entry in neither place. [`Published::take_recorded`] sees to that if it is called after each group.

use std::collections::BTreeMap;

use super::Published;
use crate::feed::FeedId;
use crate::feeds::{Feeds, Head};
use crate::history_block::{BlockRange, HistoryBlock, OpenBlock};
use crate::pointer::CommitNumber;

/// A block is closed once it has this many bytes: 256 KiB.
const BLOCK_BYTES: usize = 256 << 10;
/// Up to this size a block takes only the memory that it needs: 8 KiB.
const SMALL_BLOCK_BYTES: usize = 8 << 10;

/// What has happened to a feed, for its history.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum Recorded {
    /// The feed has got these entries.
    Block(FeedId, HistoryBlock),
    /// The feed was removed. A later one of the same ID starts anew.
    Removed(FeedId),
}

#[derive(Debug, Default)]
pub(crate) struct Recorder {
    is_on: bool,
    /// The history has each feed's entries up to this number already, so a replay of the log need not copy them.
    known: BTreeMap<FeedId, CommitNumber>,
    open: BTreeMap<FeedId, OpenBlock>,
    closed: Vec<Recorded>,
}

impl Clone for Recorder {
    fn clone(&self) -> Recorder {
        Recorder::default()
    }
}

impl Recorder {
    /// Adds a piece of the entry that follows `after` in its feed.
    #[inline(always)]
    pub(super) fn push(&mut self, feed: FeedId, after: CommitNumber, head: &Head<&str>, bytes: &[u8]) {
        if !self.is_on || self.known.get(&feed).is_some_and(|known| head.csn <= *known) {
            return;
        }
        let is_alone = head.count > 1;
        if is_alone {
            self.close(feed);
        }
        let range = BlockRange { after, last: after, index: head.index, count: head.count };
        let open = self.open.entry(feed).or_insert_with(|| OpenBlock::new(range));
        let payload = &mut open.block.payload;
        // A block that has got this far is likely to fill. Growing it step by step would copy every entry again.
        if payload.len() >= SMALL_BLOCK_BYTES && payload.capacity() < BLOCK_BYTES {
            payload.reserve_exact(BLOCK_BYTES + SMALL_BLOCK_BYTES - payload.len());
        }
        open.push(head, bytes);
        if is_alone || open.block.payload.len() >= BLOCK_BYTES {
            self.close(feed);
        }
    }

    pub(super) fn remove(&mut self, feed: FeedId) {
        if self.is_on {
            self.known.remove(&feed);
            self.open.remove(&feed);
            self.closed.push(Recorded::Removed(feed));
        }
    }

    fn close(&mut self, feed: FeedId) {
        if let Some(open) = self.open.remove(&feed) {
            self.closed.push(Recorded::Block(feed, open.close()));
        }
    }

    /// Adds the entries of the tails, which a state has from its image and not from records.
    fn push_tails(&mut self, feeds: &Feeds) {
        for (id, feed) in feeds.iter() {
            let mut after = feed.tail_start();
            for (head, bytes) in feed.tail_pieces() {
                self.push(id, after, &head, bytes);
                if head.index + 1 == head.count {
                    after = head.csn;
                }
            }
        }
    }
}

impl Published {
    /// Starts recording with the entries of the tails. Each feed's entries up to its number in `known` are left out.
    pub fn start_recording(&mut self, known: BTreeMap<FeedId, CommitNumber>) {
        self.feeds.recorder = Recorder { is_on: true, known, ..Recorder::default() };
        self.feeds.recorder.push_tails(&self.feeds.feeds);
    }

    /// From now on records every entry that is applied, also one that [`Published::start_recording`] was told to leave out.
    pub fn record_all_from_now(&mut self) {
        self.feeds.recorder.known.clear();
    }

    /// If the recorded blocks exceed `bytes_max`, drops those that have left the tail. A feed whose history was known at the
    /// start of the recording keeps its blocks, because a gap would cost that history too. Not a stable API.
    #[doc(hidden)]
    pub fn limit_recorded(&mut self, bytes_max: u64) {
        let (Recorder { known, closed, .. }, feeds) = (&mut self.feeds.recorder, &self.feeds.feeds);
        let bytes_of = |recorded: &Recorded| match recorded {
            Recorded::Block(_, block) => block.payload.len() as u64,
            Recorded::Removed(_) => 0,
        };
        if closed.iter().map(bytes_of).sum::<u64>() <= bytes_max {
            return;
        }
        closed.retain(|recorded| match recorded {
            Recorded::Block(id, block) => {
                known.contains_key(id) || feeds.get(*id).is_ok_and(|feed| block.range.last > feed.tail_start())
            }
            Recorded::Removed(_) => true,
        });
    }

    /// Stops recording, and drops what was not taken.
    pub fn stop_recording(&mut self) {
        self.feeds.recorder = Recorder::default();
    }

    /// The blocks that are full, or that have an entry which the tail has dropped, in order.
    #[inline]
    pub fn take_recorded(&mut self) -> Vec<Recorded> {
        let (recorder, feeds) = (&mut self.feeds.recorder, &self.feeds.feeds);
        if !recorder.open.is_empty() {
            let has_left_tail = |id: &FeedId, open: &mut OpenBlock| {
                feeds.get(*id).is_ok_and(|feed| feed.tail_start() > open.block.range.after)
            };
            let due = recorder.open.extract_if(.., has_left_tail);
            recorder.closed.extend(due.map(|(id, open)| Recorded::Block(id, open.close())));
        }
        std::mem::take(&mut recorder.closed)
    }

    /// All blocks, also those that could still grow.
    pub fn take_all_recorded(&mut self) -> Vec<Recorded> {
        let Recorder { open, closed, .. } = &mut self.feeds.recorder;
        closed.extend(std::mem::take(open).into_iter().map(|(id, open)| Recorded::Block(id, open.close())));
        std::mem::take(closed)
    }
}
