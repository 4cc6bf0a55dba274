//! The mirror: the entries of one timeline after `start` and up to `complete_to`.
//!
//! Replies may arrive late and in any order. Within a timeline that does no harm, because they only join ranges that touch. A change
//! of timeline raises the *generation*, and a reply to a request of an earlier generation is dropped.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use seriatim_core::feed::{FeedPage, FeedPosition, Timeline};
use seriatim_core::{CommitNumber, Snapshot, WritePointer};

use super::entry::{Decoded, Kind};
use super::recent::Recent;
use crate::logged::Settings;
use crate::logged::injected_bugs::Hooks;
use crate::logged::reads::cache::Cache;
use crate::store::partitions::{Header, Partition};
use crate::store::{PAGE_BYTES_MAX, Page, Row, Version, Versions};

/// The runs of the sequencer whose snapshots are remembered to be of this timeline.
const BOOTS_MAX: usize = 16;
/// This process's commits that may wait for earlier ones.
const WAITING_MAX: usize = 256;
/// The entries that nobody needs and that go at once: with a trim, and with each new entry.
const POPS_PER_TRIM: usize = 64;
const POPS_PER_PUSH: usize = 2;

/// What the mirror lacks to serve a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lack {
    /// The knowledge that the snapshot is of its timeline.
    Timeline,
    Entries,
}

/// What was last heard of a partition.
#[derive(Clone, Copy, Default)]
struct Heard {
    position: Option<CommitNumber>,
    /// It was found not to be ahead of the feed. Only another run of the sequencer can change that.
    is_checked: bool,
}

#[derive(Default)]
pub(crate) struct Mirror {
    /// `None` before the first follow.
    pub timeline: Option<Timeline>,
    pub generation: u64,
    /// The number of an entry, or 0.
    pub start: CommitNumber,
    pub complete_to: CommitNumber,
    pub followed_at: Duration,
    pub cache: Cache,
    boots: VecDeque<u64>,
    recent: Recent,
    bytes: usize,
    bytes_max: usize,
    waiting: BTreeMap<CommitNumber, Arc<Decoded>>,
    partitions: Vec<Heard>,
    /// A number that all partitions had reached, and when.
    applied: (CommitNumber, Duration),
    /// The entries up to this number may go.
    unneeded_to: CommitNumber,
    hooks: Hooks,
}

impl Mirror {
    pub fn new(partitions: usize, settings: &Settings) -> Mirror {
        Mirror::empty(partitions, settings.mirror_bytes, settings.cache_bytes, Hooks(settings.bug))
    }

    fn empty(partitions: usize, bytes_max: usize, cache_bytes: usize, hooks: Hooks) -> Mirror {
        let (partitions, cache) = (vec![Heard::default(); partitions], Cache::new(cache_bytes));
        Mirror { partitions, bytes_max, cache, hooks, ..Mirror::default() }
    }

    /// The newest entry that it knows of.
    pub fn last(&self) -> CommitNumber {
        self.recent.entries().back().map_or(self.start, |entry| entry.csn)
    }

    pub fn room(&self) -> usize {
        self.bytes_max.saturating_sub(self.bytes)
    }

    /// The timeline, if the mirror has all entries up to `csn` of a snapshot from the sequencer's run `boot`.
    pub fn covers(&self, boot: u64, csn: CommitNumber) -> Result<Timeline, Lack> {
        let timeline = self.timeline.filter(|_| self.boots.contains(&boot)).ok_or(Lack::Timeline)?;
        if csn <= self.complete_to { Ok(timeline) } else { Err(Lack::Entries) }
    }

    /// Notes that a run of the sequencer is of this timeline.
    pub fn admit(&mut self, timeline: Timeline, boot: u64) {
        if self.timeline == Some(timeline) && !self.boots.contains(&boot) {
            self.boots.truncate(BOOTS_MAX - 1);
            self.boots.push_front(boot);
            self.partitions.iter_mut().for_each(|heard| heard.is_checked = false);
        }
    }

    /// Moves to the end of the feed, without fetching what lies between. The entries stay if they end there.
    pub fn restart(&mut self, generation: u64, page: &FeedPage) {
        if generation != self.generation {
            return;
        }
        if self.timeline != Some(page.timeline) {
            let empty = Mirror::empty(self.partitions.len(), self.bytes_max, self.cache.bytes_max(), self.hooks);
            *self = Mirror { timeline: Some(page.timeline), generation: generation + 1, ..empty };
        }
        if self.last() != page.last {
            (self.recent, self.bytes) = Default::default();
            self.start = page.last;
            self.cache.clear(page.last);
        }
        self.complete_to = page.complete_to.max(page.last);
        self.take_waiting();
    }

    /// Adds the entries after `after` and up to `complete_to`.
    pub fn append(&mut self, after: FeedPosition, entries: Vec<Arc<Decoded>>, complete_to: CommitNumber) {
        if self.timeline != Some(after.timeline) || after.csn > self.complete_to {
            return;
        }
        let known = self.complete_to;
        entries.into_iter().filter(|entry| entry.csn > known).for_each(|entry| self.push(entry));
        self.complete_to = known.max(complete_to);
        self.take_waiting();
    }

    /// Adds older entries: all after `after` and up to `start`, and maybe more.
    pub fn prepend(&mut self, after: CommitNumber, entries: Vec<Arc<Decoded>>) {
        let start = self.start;
        for entry in entries.into_iter().rev().filter(|entry| entry.csn <= start) {
            self.count(&entry);
            self.recent.push_front(entry);
        }
        self.start = start.min(after);
        (self.applied.0, self.unneeded_to) = (self.applied.0.min(after), self.unneeded_to.min(after));
    }

    /// Adds a commit of a transaction that began in the run `boot`, once no number before it is unknown.
    pub fn note(&mut self, boot: u64, entry: Arc<Decoded>) {
        let may_wait = self.waiting.len() < WAITING_MAX && entry.bytes <= self.bytes_max / WAITING_MAX;
        if self.boots.contains(&boot) && (may_wait || entry.csn.0 == self.complete_to.0 + 1) {
            self.waiting.insert(entry.csn, entry);
            self.take_waiting();
        }
    }

    fn take_waiting(&mut self) {
        while let Some(first) = self.waiting.first_entry().filter(|first| first.key().0 <= self.complete_to.0 + 1) {
            let entry = first.remove();
            if entry.csn > self.complete_to {
                self.complete_to = entry.csn;
                self.push(entry);
            }
        }
    }

    fn push(&mut self, entry: Arc<Decoded>) {
        self.pop_unneeded(POPS_PER_PUSH);
        self.make_room(entry.bytes);
        self.count(&entry);
        self.cache.update(&entry);
        self.recent.push_back(entry);
    }

    /// Drops the oldest entries until there is room for this many bytes, or none is left.
    fn make_room(&mut self, bytes: usize) {
        while self.bytes + bytes > self.bytes_max && !self.recent.entries().is_empty() {
            self.pop();
        }
    }

    fn count(&mut self, entry: &Decoded) {
        self.bytes += entry.bytes;
        if entry.writes.iter().any(|write| write.partition.is_none()) {
            // A table may have got a time to live, and its values then leave the stores without an entry.
            self.cache.clear(entry.csn);
        }
    }

    fn pop(&mut self) {
        let Some(entry) = self.recent.pop_front() else { return };
        (self.start, self.bytes) = (entry.csn, self.bytes - entry.bytes);
    }

    /// Drops up to `count` of the entries that nobody needs.
    fn pop_unneeded(&mut self, count: usize) {
        for _ in 0..count {
            if self.recent.entries().front().is_none_or(|entry| entry.csn > self.unneeded_to) {
                break;
            }
            self.pop();
        }
    }

    /// Gives up the entries that all partitions of answering stores have had for `delay`. If they are many, most go as new ones
    /// arrive, or with the next call: dropping them at once would stop all readers for milliseconds.
    pub fn trim(&mut self, now: Duration, delay: Duration) {
        self.recent.forget_searches();
        let Some(lowest) = self.partitions.iter().filter_map(|heard| heard.position).min() else { return };
        if now.saturating_sub(self.applied.1) >= delay {
            self.pop_unneeded(usize::MAX);
            self.unneeded_to = if delay.is_zero() { lowest } else { lowest.min(self.applied.0) };
            self.pop_unneeded(POPS_PER_TRIM);
            self.applied = (lowest, now);
        }
    }

    /// Notes a partition's header, and returns it unless the sequencer has to be asked about it.
    pub fn hear(&mut self, partition: Partition, header: Option<Header>) -> Option<Header> {
        let header = header.filter(|header| Some(header.timeline) == self.timeline)?;
        let (csn, last) = (header.position.csn, self.last());
        let heard = &mut self.partitions[usize::from(partition)];
        if csn > last && (csn <= self.complete_to || !heard.is_checked) {
            return None;
        }
        *heard = Heard { position: Some(csn), is_checked: true };
        Some(header)
    }

    /// Notes that the sequencer has found nothing wrong with a header.
    pub fn vouch(&mut self, partition: Partition, header: &Header) {
        if Some(header.timeline) == self.timeline {
            self.partitions[usize::from(partition)] = Heard { position: Some(header.position.csn), is_checked: true };
        }
    }

    /// Keeps no entries for these partitions until they answer again.
    pub fn forget(&mut self, partitions: &[Partition]) {
        partitions.iter().for_each(|partition| self.partitions[usize::from(*partition)].position = None);
    }

    /// Whether these partitions were last heard to have every entry.
    pub fn is_applied(&self, partitions: &[Partition]) -> bool {
        partitions.iter().all(|partition| self.partitions[usize::from(*partition)].position >= Some(self.last()))
    }

    /// The first entries after a position, until they have `bytes`. None if the mirror does not reach back so far.
    pub fn entries_after(&self, after: FeedPosition, bytes: usize) -> Vec<Arc<Decoded>> {
        if self.timeline != Some(after.timeline) || after.csn < self.start {
            return Vec::new();
        }
        let all = self.recent.entries();
        let (entries, mut taken) = (all.range(all.partition_point(|entry| entry.csn <= after.csn)..), 0);
        let fits = |entry: &&Arc<Decoded>| {
            taken += entry.bytes;
            taken - entry.bytes <= bytes
        };
        entries.take_while(fits).cloned().collect()
    }

    /// The newest version of a row up to `at_most` that the snapshot sees.
    pub fn version(&mut self, row: &[u8], at_most: WritePointer, snapshot: &Snapshot) -> Option<Version> {
        self.recent.newest(row, at_most, |version| snapshot.is_visible(version)).map(|(_, write)| write.to_version())
    }

    /// The newest version of a row that a covered snapshot sees, if the cache has the row.
    pub fn cached(&mut self, row: &[u8], snapshot: &Snapshot) -> Option<Option<Version>> {
        let cached = self.cache.get(row)?;
        if cached.since <= snapshot.csn {
            return Some(cached.version.clone());
        }
        // Plain writes of a row conflict, so they commit in the order of their pointers, and no store has a newer one.
        let (_, write) = self.recent.newest(row, snapshot.read_pointer, |version| snapshot.is_visible(version))?;
        (write.kind == Kind::Plain).then(|| Some(write.to_version()))
    }

    /// Caches a row of which a snapshot has read this version.
    pub fn keep(&mut self, row: &[u8], snapshot: &Snapshot, version: Option<&Version>) {
        if self.hooks.cache_start(self.start) > snapshot.csn || self.covers(snapshot.id.boot, snapshot.csn).is_err() {
            return;
        }
        let last = self.recent.newest(row, WritePointer(u64::MAX), |_| true);
        match last.filter(|(csn, _)| *csn > self.hooks.cached_up_to(snapshot.csn)) {
            None => self.cache.insert(row, snapshot.csn, version),
            Some((csn, write)) if write.kind == Kind::Plain => self.cache.insert(row, csn, Some(&write.to_version())),
            Some(_) => {}
        }
    }

    /// A page of at most `limit` rows, each with its [version](Mirror::version).
    pub fn page(&mut self, start: &[u8], end: &[u8], at_most: WritePointer, limit: usize, snapshot: &Snapshot) -> Page {
        let (mut page, mut bytes) = (Page::default(), 0);
        for (row, found) in self.recent.range([start, end], at_most, |version| snapshot.is_visible(version)) {
            if page.rows.len() >= limit || bytes >= PAGE_BYTES_MAX {
                page.next = Some(row.to_vec());
                break;
            }
            if let Some(version) = found.map(|(_, write)| write.to_version()) {
                bytes += row.len() + version.value.as_ref().map_or(0, Vec::len);
                page.rows.push(Row { row: row.to_vec(), versions: Versions { newest: vec![version], more: false } });
            }
        }
        page
    }
}

#[cfg(test)]
mod tests {
    use seriatim_core::SnapshotId;

    use super::*;
    use crate::logged::feed::entry::Write;
    use crate::store::partitions::Position;

    const FIRST: Timeline = Timeline(1);
    const BOOT: u64 = 5;

    /// An entry of 100 bytes that writes the row `r`, under ten times its number.
    fn entry(csn: u64) -> Arc<Decoded> {
        let tx = WritePointer(10 * csn);
        let write = Write { kind: Kind::Plain, row: b"r"[..].into(), version: tx, value: None, partition: Some(0) };
        Arc::new(Decoded { csn: CommitNumber(csn), tx, writes: [write].into_iter().collect(), bytes: 100 })
    }

    fn end(timeline: Timeline, last: u64) -> FeedPage {
        let last = CommitNumber(last);
        FeedPage { timeline, start: CommitNumber(0), last, complete_to: last, pieces: Vec::new() }
    }

    fn mirror(last: u64, bytes_max: usize) -> Mirror {
        let mut mirror = Mirror::new(2, &Settings { mirror_bytes: bytes_max, ..Settings::default() });
        mirror.restart(0, &end(FIRST, last));
        mirror.admit(FIRST, BOOT);
        mirror
    }

    fn append(mirror: &mut Mirror, after: u64, to: u64) {
        let position = FeedPosition { timeline: FIRST, csn: CommitNumber(after) };
        mirror.append(position, (after + 1..=to).map(entry).collect(), CommitNumber(to));
    }

    fn header(csn: u64) -> Option<Header> {
        let position = Position { csn: CommitNumber(csn), writes: 0 };
        Some(Header { timeline: FIRST, position, bound: WritePointer(0), undoing: None })
    }

    /// Its start, its end, and the versions that a search finds.
    fn shape(mirror: &mut Mirror) -> (u64, u64, Vec<u64>) {
        let has = |tx: &u64| mirror.recent.newest(b"r", WritePointer::MAX, |version| version.0 == *tx).is_some();
        let versions = (0..100).filter(has).collect();
        (mirror.start.0, mirror.complete_to.0, versions)
    }

    #[test]
    fn replies_and_own_commits_join_in_any_order() {
        let mut mirror = mirror(2, 1 << 20);
        mirror.note(BOOT, entry(5));
        mirror.note(BOOT + 1, entry(3));
        append(&mut mirror, 3, 4);
        assert_eq!(mirror.covers(BOOT, CommitNumber(3)), Err(Lack::Entries));
        append(&mut mirror, 2, 4);
        append(&mut mirror, 2, 3);
        mirror.prepend(CommitNumber(1), (2..=4).map(entry).collect());
        assert_eq!(shape(&mut mirror), (1, 5, vec![20, 30, 40, 50]));
        let in_progress = [WritePointer(40)].into_iter().collect();
        let snapshot = Snapshot { read_pointer: WritePointer(45), in_progress, ..Snapshot::default() };
        assert_eq!(mirror.version(b"r", WritePointer::MAX, &snapshot).unwrap().pointer.0, 30);
    }

    #[test]
    fn memory_is_bounded_and_follows_the_answering_stores() {
        let mut mirror = mirror(0, 300);
        append(&mut mirror, 0, 5);
        assert_eq!(shape(&mut mirror), (2, 5, vec![30, 40, 50]));
        assert!(mirror.hear(0, header(4)).is_some() && mirror.hear(1, header(3)).is_some());
        mirror.trim(Duration::ZERO, Duration::ZERO);
        assert_eq!(shape(&mut mirror), (3, 5, vec![40, 50]));
        mirror.forget(&[1]);
        let second = Duration::from_secs(1);
        let starts = [1, 1, 2].map(|now| (mirror.trim(now * second, second), mirror.start.0).1);
        assert_eq!(starts, [3, 3, 4]);
    }

    #[test]
    fn long_trim_is_spread_over_new_entries_and_the_next_trim() {
        let mut mirror = mirror(0, 1 << 20);
        append(&mut mirror, 0, 200);
        assert!(mirror.hear(0, header(200)).is_some());
        mirror.trim(Duration::ZERO, Duration::ZERO);
        append(&mut mirror, 200, 210);
        assert_eq!(mirror.start.0, (POPS_PER_TRIM + 10 * POPS_PER_PUSH) as u64);
        mirror.trim(Duration::ZERO, Duration::ZERO);
        assert_eq!(mirror.start.0, 200);
    }

    #[test]
    fn cached_row_outlives_entries_but_not_a_gap() {
        let at = |csn| Snapshot {
            id: SnapshotId { boot: BOOT, ..SnapshotId::default() },
            csn: CommitNumber(csn),
            read_pointer: WritePointer(10 * csn),
            ..Snapshot::default()
        };
        let cached =
            |mirror: &mut Mirror| [0, 1, 2, 3].map(|csn| Some(mirror.cached(b"r", &at(csn))?.map(|v| v.pointer.0)));
        let mut mirror = mirror(0, 200);
        append(&mut mirror, 0, 1);
        mirror.keep(b"r", &at(0), None);
        assert_eq!(cached(&mut mirror)[..2], [None, Some(Some(10))]);
        append(&mut mirror, 1, 3);
        mirror.keep(b"r", &at(0), None);
        assert_eq!(cached(&mut mirror), [None, None, Some(Some(20)), Some(Some(30))]);
        mirror.restart(mirror.generation, &end(FIRST, 9));
        assert_eq!(mirror.cached(b"r", &at(9)), None);
    }

    #[test]
    fn other_timeline_drops_entries_snapshots_and_late_replies() {
        let mut mirror = mirror(0, 1 << 20);
        append(&mut mirror, 0, 3);
        assert_eq!(mirror.hear(0, header(4)), None, "it may be ahead");
        let generation = mirror.generation;
        mirror.restart(generation, &end(Timeline(2), 3));
        mirror.restart(generation, &end(FIRST, 9));
        append(&mut mirror, 3, 4);
        assert_eq!(shape(&mut mirror), (3, 3, vec![]));
        assert_eq!((mirror.covers(BOOT, CommitNumber(0)), mirror.hear(0, header(1))), (Err(Lack::Timeline), None));
    }
}
