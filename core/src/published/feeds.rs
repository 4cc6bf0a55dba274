//! Applies the records of feeds, and keeps the pieces that open transactions have staged.

use std::collections::BTreeMap;
use std::ops::RangeBounds;
use std::sync::Arc;

use super::recorder::Recorder;
use super::{ApplyError, Published};
use crate::encoding::{EventError, put_varint, take_varint};
use crate::event::take_pointer;
use crate::feed::{FeedError, FeedId, FeedPiece, FeedReply, PIECE_BYTES_MAX, PIECES_MAX, Timeline};
use crate::feed_record::{FeedChange, FeedRecord, HolderChange, LoggedEntry, put_bytes, take_bytes, take_word};
use crate::feeds::{ContinuedFeed, Feeds, ForkPoint, Head, piece_size};
use crate::history_record::HistoryRecord;
use crate::pointer::{CommitNumber, WritePointer};

/// Counters of the records that a state has applied since it was loaded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
#[non_exhaustive]
pub struct FeedCounts {
    /// Entries.
    pub entries: u64,
    /// Their size.
    pub bytes: u64,
    /// Releases that were accepted.
    pub releases: u64,
    /// Consumers that were dropped.
    pub dropped_consumers: u64,
    /// Releases that not all replicas had confirmed. Those that are refused are never logged, so the leader counts them.
    pub unconfirmed_releases: u64,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct FeedState {
    pub(crate) feeds: Feeds,
    pub(crate) staged: BTreeMap<WritePointer, Staged>,
    // The other fields are not part of an image.
    /// The commit time of the group that is being applied.
    at_ms: u64,
    was_used: bool,
    pub(super) recorder: Recorder,
    counts: FeedCounts,
    answers: Option<Vec<Result<FeedReply, FeedError>>>,
    /// The state before a member's doubtful records.
    fork_point: Option<Box<ForkPoint>>,
    /// Other timelines that share this state, and that the next fork ends too.
    superseded: Vec<(FeedId, Timeline)>,
}

/// The first pieces of an open transaction's entry.
#[derive(Clone, Debug)]
pub(crate) struct Staged {
    pub(crate) feed: FeedId,
    pub(crate) pieces: Vec<Arc<Vec<u8>>>,
}

impl Staged {
    fn size(&self) -> u64 {
        self.pieces.iter().map(|piece| piece_size(piece.len())).sum()
    }
}

impl FeedState {
    /// Drops the staged pieces of transactions that are no longer open.
    #[inline]
    pub(super) fn unstage(&mut self, ended: impl RangeBounds<WritePointer>) {
        if !self.staged.is_empty() {
            self.unstage_any(ended);
        }
    }

    #[cold]
    fn unstage_any(&mut self, ended: impl RangeBounds<WritePointer>) {
        for (_, staged) in self.staged.extract_if(ended, |_, _| true) {
            if let Some(feed) = self.feeds.get_mut(staged.feed) {
                feed.staged_size -= staged.size();
            }
        }
    }

    /// Adds a piece, unless it is a repetition.
    fn stage(&mut self, id: FeedId, tx: WritePointer, index: u32, bytes: &[u8]) -> Result<(), EventError> {
        let feed = self.feeds.get_mut(id).ok_or(EventError::OutOfRange)?;
        let staged = self.staged.entry(tx).or_insert(Staged { feed: id, pieces: Vec::new() });
        if staged.feed != id || index as usize > staged.pieces.len() || index >= PIECES_MAX - 1 {
            return Err(EventError::OutOfRange);
        }
        if index as usize == staged.pieces.len() {
            staged.pieces.push(Arc::new(bytes.to_vec()));
            feed.staged_size += piece_size(bytes.len());
        }
        Ok(())
    }

    /// Adds the entries of the commits after `csn`.
    fn append(&mut self, id: FeedId, entries: &[LoggedEntry<'_>], csn: CommitNumber) -> Result<(), EventError> {
        let feed = self.feeds.get_mut(id).ok_or(EventError::OutOfRange)?;
        let offset = feed.end_offset();
        for (&LoggedEntry { tx, label, staged, bytes }, csn) in entries.iter().zip(csn.0 + 1..) {
            let earlier = self.staged.remove(&tx).unwrap_or(Staged { feed: id, pieces: Vec::new() });
            if (earlier.feed, earlier.pieces.len()) != (id, staged as usize) || csn <= feed.last().0 {
                return Err(EventError::OutOfRange);
            }
            feed.staged_size -= earlier.size();
            let head = Head { csn: CommitNumber(csn), tx, at_ms: self.at_ms, label, index: staged, count: staged + 1 };
            let after = feed.last();
            for (piece, index) in earlier.pieces.into_iter().zip(0..) {
                let head = Head { index, ..head };
                self.recorder.push(id, after, &head, &piece);
                feed.push(head, Arc::unwrap_or_clone(piece).into());
            }
            self.recorder.push(id, after, &head, bytes);
            feed.push(head, bytes.into());
        }
        self.counts.entries += entries.len() as u64;
        self.counts.bytes += feed.end_offset() - offset;
        self.counts.dropped_consumers += feed.note_entries(offset, self.at_ms);
        Ok(())
    }

    fn change(&mut self, feed: FeedId, change: &FeedChange, csn: CommitNumber) {
        let answer = self.feeds.apply(feed, change, csn);
        match change {
            FeedChange::Remove => {
                self.staged.retain(|_, staged| staged.feed != feed);
                self.recorder.remove(feed);
            }
            FeedChange::Holder(_, HolderChange::Release { .. }) => self.counts.releases += u64::from(answer.is_ok()),
            _ => {}
        }
        if let Some(answers) = &mut self.answers {
            answers.push(answer);
        }
    }

    /// Reads the end of an image whose feeds rely on their histories.
    pub(crate) fn decode_history(&mut self, rest: &mut &[u8]) -> Result<(), EventError> {
        self.feeds.decode_history(rest)
    }

    /// The feeds, and then a list of the transactions with staged pieces: pointer, feed and list of pieces.
    pub(crate) fn encode(&self, out: &mut Vec<u8>) {
        self.feeds.encode(out);
        put_varint(out, self.staged.len() as u64);
        for (tx, staged) in &self.staged {
            put_varint(out, tx.0);
            out.extend_from_slice(&staged.feed.0.to_le_bytes());
            put_varint(out, staged.pieces.len() as u64);
            staged.pieces.iter().for_each(|piece| put_bytes(out, piece));
        }
    }

    pub(crate) fn decode(rest: &mut &[u8]) -> Result<FeedState, EventError> {
        let mut state = FeedState { feeds: Feeds::decode(rest)?, was_used: true, ..FeedState::default() };
        for _ in 0..take_varint(rest)? {
            let (tx, feed) = (take_pointer(rest)?, FeedId(take_word(rest)?));
            for index in 0..take_varint(rest)? {
                state.stage(feed, tx, index as u32, take_bytes(rest)?)?;
            }
        }
        Ok(state)
    }
}

impl Published {
    /// The feeds.
    pub fn feeds(&self) -> &Feeds {
        &self.feeds.feeds
    }

    /// Whether its image, or a record that it has applied since, has had anything to do with feeds.
    pub fn has_used_feeds(&self) -> bool {
        self.feeds.was_used
    }

    /// Applies a record about the history of a feed.
    pub fn apply_history_record(&mut self, record: &HistoryRecord) {
        self.feeds.was_used = true;
        self.feeds.counts.dropped_consumers += self.feeds.feeds.apply_history(record);
    }

    /// Stops keeping entries in memory for the consumers that are more than `lag_bytes_max` behind, if their feed has a
    /// history. No record says so, and so a member of a cluster must not call this. Returns whether an entry was dropped.
    #[doc(hidden)]
    pub fn move_laggards_to_history(&mut self, lag_bytes_max: u64) -> bool {
        self.feeds.feeds.move_laggards_to_history(lag_bytes_max)
    }

    /// Counters of feeds.
    pub fn feed_counts(&self) -> FeedCounts {
        self.feeds.counts
    }

    /// Notes the commit time of the next records, in ms since the Unix epoch. It becomes the time of their entries.
    pub fn set_commit_time(&mut self, at_ms: u64) {
        self.feeds.at_ms = at_ms;
    }

    /// Keeps the answer to each [`FeedRecord::Change`] from now on, until [`Published::take_feed_answers`].
    pub fn keep_feed_answers(&mut self) {
        self.feeds.answers = Some(Vec::new());
    }

    /// The answers that were kept, in the order of their records.
    pub fn take_feed_answers(&mut self) -> Vec<Result<FeedReply, FeedError>> {
        self.feeds.answers.take().unwrap_or_default()
    }

    /// Starts a new timeline in every feed. Call it on a state whose later commits were lost, before it serves again.
    pub fn fork_feeds(&mut self, random: u64) {
        let shared = self.feeds.fork_point.take().map_or_else(|| self.fork_point(), |point| *point);
        self.feeds.feeds.fork(random, &shared, &std::mem::take(&mut self.feeds.superseded));
    }

    /// Gives a state without commits the feed of a lost sequencer, and that sequencer's last commit. The entries follow
    /// with [`Published::add_restored_entry`]. Not a stable API.
    #[doc(hidden)]
    pub fn continue_feed(&mut self, continued: &ContinuedFeed) {
        debug_assert_eq!(self.csn, CommitNumber(0), "the state has commits of its own");
        self.csn = continued.end;
        self.feeds.was_used = true;
        self.feeds.feeds.continue_feed(continued);
    }

    /// Adds the next whole entry to a feed from [`Published::continue_feed`]. Not a stable API.
    #[doc(hidden)]
    pub fn add_restored_entry(&mut self, id: FeedId, entry: &FeedPiece) {
        let Some(feed) = self.feeds.feeds.get_mut(id) else { return };
        let (after, offset) = (feed.last(), feed.end_offset());
        debug_assert!(after < entry.csn && entry.csn <= self.csn, "the entry is out of order");
        let count = entry.bytes.len().div_ceil(PIECE_BYTES_MAX).max(1) as u32;
        let label = entry.label.as_deref();
        let head = Head { csn: entry.csn, tx: entry.tx, at_ms: entry.at_ms, label, index: 0, count };
        let mut pieces = entry.bytes.chunks(PIECE_BYTES_MAX);
        for index in 0..count {
            let (head, piece) = (Head { index, ..head }, pieces.next().unwrap_or_default());
            self.feeds.recorder.push(id, after, &head, piece);
            feed.push(head, piece.into());
        }
        feed.pass_restored_entry(&head, offset);
    }

    /// Notes that an earlier restore of the same log has begun `timeline`, with this state or a later one. After
    /// [`Published::fork_feeds`], stores and consumers on that timeline are treated like those on the original one.
    pub fn supersede_timeline(&mut self, feed: FeedId, timeline: Timeline) {
        self.feeds.superseded.push((feed, timeline));
    }

    /// Notes that the next records are a member's which the majority may have replaced. Stores and consumers may then have other
    /// commits under the same numbers, so [`Published::fork_feeds`] forks here. Only the first call counts.
    pub fn doubt_later_records(&mut self) {
        if self.feeds.fork_point.is_none() {
            self.feeds.fork_point = Some(Box::new(self.fork_point()));
        }
    }

    fn fork_point(&self) -> ForkPoint {
        ForkPoint { csn: self.csn, settled: self.clone().next_snapshot().settled(), feeds: self.feeds.feeds.clone() }
    }

    /// Applies a record of a feed. The commits of its entries must be applied next.
    ///
    /// # Errors
    /// If entries or a piece cannot follow the records before them. The state is then of no further use.
    pub fn apply_feed_record<E: From<EventError> + From<ApplyError>>(
        &mut self,
        record: &FeedRecord<'_>,
    ) -> Result<(), E> {
        self.feeds.was_used = true;
        match *record {
            FeedRecord::Entries { feed, ref entries } => self.feeds.append(feed, entries, self.csn)?,
            FeedRecord::Piece { tx, .. } if !self.open.contains(tx) => {
                return Err(ApplyError::NotOpen { event: "piece", tx }.into());
            }
            FeedRecord::Piece { feed, tx, index, bytes } => self.feeds.stage(feed, tx, index, bytes)?,
            FeedRecord::Change { feed, ref change } => self.feeds.change(feed, change, self.csn),
        }
        self.feeds.counts.dropped_consumers += self.feeds.feeds.drop_consumers_over_bound();
        Ok(())
    }
}
