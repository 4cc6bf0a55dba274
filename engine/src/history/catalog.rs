//! The catalog: which entries of each feed the history has, and where. It does no I/O.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use seriatim_core::feed::{FeedId, Timeline};
use seriatim_core::{CommitNumber, HistoryBlock, SequencerTime};

use super::file::{FileId, HistoryFile};
use super::settings::HistorySettings;

/// How long a past event, such as damage, keeps its alarm: 1 hour.
pub(crate) const REPORTED_FOR_MS: u64 = 3_600_000;
/// The memory of the queue while writes fail: 64 MiB. Beyond it the history starts anew.
const FAILING_QUEUE_BYTES_MAX: usize = 64 << 20;
/// The same while writes succeed: 1 GiB. A start may queue all that the log has after its image.
const QUEUE_BYTES_MAX: usize = 1 << 30;

/// A block that waits for the writer.
pub(super) struct Queued {
    pub feed: FeedId,
    pub timeline: Timeline,
    pub time: SequencerTime,
    pub block: HistoryBlock,
}

/// The blocks of a file that another member has sent, oldest first. They end where the feed's history starts.
#[cfg_attr(not(feature = "cluster"), allow(dead_code, reason = "only members get any"))]
pub(super) struct Older {
    pub feed: FeedId,
    pub timeline: Timeline,
    pub blocks: VecDeque<(SequencerTime, HistoryBlock)>,
}

/// A file that serves no follow, and waits for its removal.
#[derive(Clone, Copy)]
pub(super) struct Unused {
    pub id: FileId,
    pub bytes: u64,
    /// The start that could not read it. The cause may pass, so such a file stays until it would have expired.
    pub unreadable_at: Option<SequencerTime>,
}

/// The history of one feed: its files, then its blocks in the queue, without a gap.
#[derive(Default)]
pub(super) struct FeedHistory {
    pub files: VecDeque<HistoryFile>,
    /// Follows get the entries after this number, up to `last`. After damage it lies within the files.
    pub start: CommitNumber,
    pub last: CommitNumber,
    /// The last entry that this process has removed for its age, for its size, or for a full disk.
    pub expired_to: CommitNumber,
    /// The last of these that was too old.
    pub aged_to: CommitNumber,
    pub damaged_at: Option<SequencerTime>,
}

/// A consumer with an age limit of its own, which may be longer than the history's.
#[derive(Clone, Copy)]
pub(crate) struct LimitedConsumer {
    pub feed: FeedId,
    /// It needs the entries after this number.
    pub released: CommitNumber,
    pub age_ms_max: u64,
}

/// How far a position is behind the end of a history.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Lag {
    pub bytes: u64,
    pub age_ms: u64,
}

#[derive(Default)]
pub(crate) struct Catalog {
    pub(super) feeds: BTreeMap<FeedId, FeedHistory>,
    /// The blocks of all feeds, oldest first.
    pub(super) queue: VecDeque<Arc<Queued>>,
    queue_bytes: usize,
    /// Waits for the writer.
    pub(super) older: Option<Arc<Older>>,
    pub(super) unused: Vec<Unused>,
    pub(super) settings: HistorySettings,
    /// The writer has not looked at the settings since they changed.
    pub(super) has_new_settings: bool,
    pub(super) now: SequencerTime,
    /// A store of each of these feeds is being repaired, and needs the entries after this number.
    pub(super) pins: BTreeMap<FeedId, CommitNumber>,
    pub(super) limited_consumers: Vec<LimitedConsumer>,
    /// The last write, sync or removal has failed.
    pub(super) is_failing: bool,
    /// When entries were last removed because the disk was nearly full.
    pub(super) gave_way_at: Option<SequencerTime>,
    /// The syncs that images have asked for, and the last of them that the writer has made.
    pub(super) syncs_asked: u64,
    pub(super) syncs_done: u64,
    pub(super) is_stopping: bool,
}

impl Catalog {
    pub(super) fn advance_time(&mut self, now: SequencerTime) {
        self.now = self.now.max(now);
    }

    pub(super) fn age_ms(&self, time: SequencerTime) -> u64 {
        self.now.0.saturating_sub(time.0)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.feeds.is_empty() && self.unused.is_empty() && !self.has_new_settings
    }

    /// Whether the writer should make a pass now. After a failure it pauses first.
    pub(super) fn has_work(&self) -> bool {
        let has_changes = self.has_new_settings || !self.queue.is_empty() || self.older.is_some();
        self.sync_due().is_some() || (has_changes && !self.is_failing)
    }

    /// The number of the sync that an image waits for.
    pub(super) fn sync_due(&self) -> Option<u64> {
        (self.syncs_asked > self.syncs_done).then_some(self.syncs_asked)
    }

    pub(super) fn last_entries(&self) -> BTreeMap<FeedId, CommitNumber> {
        self.feeds.iter().map(|(id, feed)| (*id, feed.last)).collect()
    }

    pub(super) fn set_settings(&mut self, settings: HistorySettings) {
        self.settings = settings;
        self.has_new_settings = true;
        if settings.bytes_max == 0 {
            for feed in Vec::from_iter(self.feeds.keys().copied()) {
                self.remove_feed(feed);
            }
        }
    }

    /// Queues a block. If the block does not continue the feed's history, the history starts anew with it.
    pub(super) fn append(&mut self, id: FeedId, timeline: Timeline, block: HistoryBlock) {
        let range = block.range;
        if range.index == 0 {
            let last = self.feeds.get(&id).map(|feed| feed.last);
            let queue_bytes_max = if self.is_failing { FAILING_QUEUE_BYTES_MAX } else { QUEUE_BYTES_MAX };
            if last.is_some_and(|last| last != range.after) {
                warn!(feed = %id, "the feed's history starts anew after commit {}, because it lacks entries before that", range.after);
                self.restart(id, range.after);
            } else if self.queue_bytes > queue_bytes_max {
                warn!(feed = %id, "the feed's history starts anew after commit {}, because its files do not take the entries", range.after);
                self.restart(id, range.after);
            } else if last.is_none() {
                self.restart(id, range.after);
            }
        }
        self.feeds.entry(id).or_default().last = range.last;
        self.queue_bytes += block.payload.len();
        self.queue.push_back(Arc::new(Queued { feed: id, timeline, time: self.now, block }));
    }

    /// Gives up all that the history has of a feed, whose next entry follows `start`.
    pub(super) fn restart(&mut self, id: FeedId, start: CommitNumber) {
        let feed = self.feeds.entry(id).or_default();
        feed.start = start;
        feed.last = start;
        // The entries between these files and `start` may be in a file that is only unreadable for now.
        let unreadable_at = self.unused.iter().filter(|file| file.id.feed == id).find_map(|file| file.unreadable_at);
        self.unused.extend(feed.files.drain(..).map(|file| Unused { unreadable_at, ..Unused::of(&file) }));
        self.queue.retain(|queued| queued.feed != id);
        self.queue_bytes = self.queue.iter().map(|queued| queued.block.payload.len()).sum();
    }

    pub(super) fn remove_feed(&mut self, id: FeedId) {
        self.unused.iter_mut().filter(|file| file.id.feed == id).for_each(|file| file.unreadable_at = None);
        self.restart(id, CommitNumber(0));
        self.feeds.remove(&id);
    }

    /// Moves a block from the queue to the file that now has it.
    pub(super) fn note_written(&mut self, block: &Arc<Queued>, file: HistoryFile) {
        if self.queue.pop_front_if(|first| Arc::ptr_eq(first, block)).is_none() {
            // The feed's history was given up during the write.
            self.unused.retain(|unused| unused.id != file.id);
            return self.unused.push(Unused::of(&file));
        }
        self.queue_bytes -= block.block.payload.len();
        if !self.update_file(file) {
            self.feeds.entry(block.feed).or_default().files.push_back(file);
        }
    }

    /// Replaces what is known of a feed's newest file. Returns false if that is another file.
    pub(super) fn update_file(&mut self, file: HistoryFile) -> bool {
        let newest = self.feeds.get_mut(&file.id.feed).and_then(|feed| feed.files.back_mut());
        newest.filter(|newest| newest.id == file.id).map(|newest| *newest = file).is_some()
    }

    pub(super) fn newest_file(&self, feed: FeedId) -> Option<HistoryFile> {
        self.feeds.get(&feed)?.files.back().copied()
    }

    pub(super) fn note_write_failure(&mut self, why: &str) {
        if !std::mem::replace(&mut self.is_failing, true) {
            warn!("cannot write the history of feeds: {why}; commits go on, and the write is tried again");
        }
    }

    /// Stops serving a feed's entries up to `last`, some of which are damaged.
    pub(super) fn note_damage(&mut self, id: FeedId, last: CommitNumber, path: &str) {
        if let Some(feed) = self.feeds.get_mut(&id).filter(|feed| feed.start < last) {
            error!(feed = %id, "the history file {path} is damaged, so the feed's history now starts after commit {last}");
            feed.start = last;
            feed.damaged_at = Some(self.now);
        }
    }

    /// The number after which a follow gets every entry, if the feed's tail starts after `tail_start`.
    pub fn start(&self, feed: FeedId, tail_start: CommitNumber) -> CommitNumber {
        let meeting_tail = self.feeds.get(&feed).filter(|history| history.last >= tail_start);
        meeting_tail.map_or(tail_start, |history| history.start.min(tail_start))
    }

    /// See [`FeedHistory::expired_to`].
    pub fn expired_to(&self, feed: FeedId) -> CommitNumber {
        self.feeds.get(&feed).map_or(CommitNumber(0), |feed| feed.expired_to)
    }

    /// See [`FeedHistory::aged_to`].
    pub fn aged_to(&self, feed: FeedId) -> CommitNumber {
        self.feeds.get(&feed).map_or(CommitNumber(0), |feed| feed.aged_to)
    }

    /// The last entry of any feed whose entries have all expired for their age or size.
    pub fn last_of_expired_feeds(&self) -> Option<CommitNumber> {
        let expired = self.feeds.values().filter(|feed| feed.expired_to >= feed.last);
        expired.map(|feed| feed.expired_to).max().filter(|_| !self.has_given_way())
    }

    /// Whether a feed's history was found damaged recently, or the files cannot be written.
    pub fn is_damaged(&self, feed: FeedId) -> bool {
        self.is_failing || self.is_recent(self.feeds.get(&feed).and_then(|feed| feed.damaged_at))
    }

    /// Whether every block is in a file, and the last write or sync has succeeded.
    pub fn has_written_all(&self) -> bool {
        self.queue.is_empty() && !self.is_failing
    }

    /// Whether entries were removed for a full disk recently.
    pub fn has_given_way(&self) -> bool {
        self.is_recent(self.gave_way_at)
    }

    fn is_recent(&self, event: Option<SequencerTime>) -> bool {
        event.is_some_and(|time| self.age_ms(time) < REPORTED_FOR_MS)
    }

    /// The size and the age of a feed's entries after a position. Within the file that has the position, both are interpolated.
    pub fn lag(&self, feed: FeedId, after: CommitNumber) -> Lag {
        let Some(file) = self.files_after(feed, after).next() else { return Lag::default() };
        let share = (file.last.0 - after.max(file.after).0) as f64 / (file.last.0 - file.after.0) as f64;
        let (least, span_ms) = (self.least_lag(feed, after), file.last_time.0.saturating_sub(file.first_time.0));
        Lag {
            bytes: least.bytes + (file.bytes as f64 * share) as u64,
            age_ms: least.age_ms + (span_ms as f64 * share) as u64,
        }
    }

    /// The same without the file that has the position, so it is never too much.
    pub fn least_lag(&self, feed: FeedId, after: CommitNumber) -> Lag {
        let mut files = self.files_after(feed, after);
        let age_ms = files.next().map_or(0, |first| self.age_ms(first.last_time));
        Lag { bytes: files.map(|file| file.bytes).sum(), age_ms }
    }

    /// The files of a feed that have an entry after a position.
    pub(super) fn files_after(&self, feed: FeedId, after: CommitNumber) -> impl Iterator<Item = &HistoryFile> {
        let files = self.feeds.get(&feed).into_iter().flat_map(|feed| &feed.files);
        files.skip_while(move |file| file.last <= after)
    }

    /// The size of all files.
    pub(super) fn bytes(&self) -> u64 {
        let used: u64 = self.feeds.values().flat_map(|feed| &feed.files).map(|file| file.bytes).sum();
        used + self.unused.iter().map(|file| file.bytes).sum::<u64>()
    }
}

impl Unused {
    pub fn of(file: &HistoryFile) -> Unused {
        Unused { id: file.id, bytes: file.bytes, unreadable_at: None }
    }
}
