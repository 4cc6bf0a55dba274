//! The mirror: this process's in-memory copy of the recent entries of the feed.
//!
//! The mirror has every entry of one timeline whose commit number is above `start` and at most `complete_to`. It does
//! no I/O; `follow.rs` makes the requests and passes their replies to it.
//!
//! Several tasks may ask the sequencer at once, so replies may arrive late and in any order. Within a timeline that
//! does no harm, because the mirror accepts a range of entries only if it touches the range that the mirror has. A
//! change of timeline raises the mirror's *generation*, and the reply to a request from an earlier generation is
//! dropped.

use std::collections::{BTreeMap, VecDeque};
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;
use std::time::Duration;

use seriatim_core::feed::{FeedPage, FeedPosition, Timeline};
use seriatim_core::{CommitNumber, Snapshot, WritePointer};

use super::entry::{Decoded, Kind, Stamp, VersionRef, Write};
use super::holdback::{Holdback, Limits};
use super::loss;
use super::recent::{Found, Recent};
use super::row_hash::RowHash;
use crate::replication::Settings;
use crate::replication::generations::{Generation, Generations, KnownGenerations};
use crate::replication::injected_bugs::Hooks;
use crate::replication::owners;
use crate::replication::reads::cache::Cache;
use crate::replication::reads::catalog::Catalog;
use crate::rows::counter::horizon::Horizon;
use crate::rows::counter::rows::counter_of_range;
use crate::store::partitions::{Header, Order, Partition};
use crate::store::{PAGE_BYTES_MAX, Page, Row, Version, Versions};

/// The mirror remembers at most this many runs of the sequencer (a start or an election begins a run) as belonging to
/// its timeline. If a snapshot of a forgotten run is used, the sequencer is asked again whether the run is on this
/// timeline.
const BOOTS_MAX: usize = 16;
/// At most this many of the process's own commits are kept while the mirror waits for commits with lower numbers.
/// Further commits are not kept, and are fetched from the sequencer later.
const WAITING_MAX: usize = 256;
/// New entries are [prefetched](Mirror::prefetch) and taken this many at a time.
pub(crate) const ENTRIES_PER_BATCH: usize = 64;
/// The memory of further writes would push that of the first ones out of the processor's cache.
const PREFETCHED_WRITES_MAX: usize = 4096;
/// The number of entries that [`Mirror::trim`] drops at once, of those that it has just found to be unneeded.
const POPS_PER_TRIM: usize = 64;
/// The number of unneeded entries that the mirror drops for each new entry that it takes.
const POPS_PER_PUSH: usize = 2;
/// A scanned range is not cached if its snapshot is more than this many entries old, because each of these entries has
/// to be searched for writes into the range. Neither is a counter that has got more adds than this since.
const REPLAYED_MAX: usize = 4096;
/// A read of a counter sorts its adds in the mirror by itself, if there are at most this many. Otherwise the mirror orders all its rows.
const SORTED_ADDS_MAX: usize = 256;
/// A process that applies no entries keeps each entry for one or two of these periods, unless a read finds a partition
/// that lacks the entry. The period is longer than the usual wait of an entry that is held back from the stores.
const READING_PERIOD: Duration = Duration::from_secs(2);

/// The reason why a read at a snapshot cannot use the mirror yet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Lack {
    /// The mirror does not know whether the snapshot belongs to the mirror's timeline.
    Timeline,
    /// The snapshot includes commits that the mirror has not received yet.
    Entries,
}

/// The mirror's knowledge of one partition, from the last header that the partition's store returned.
#[derive(Clone, Copy, Default)]
struct KnownPartition {
    /// The last entry that the partition has applied. `None` if the store has not answered yet, or has failed since.
    position: Option<CommitNumber>,
    /// Whether the partition was found not to be ahead of the feed. Only after a restart or an election can the
    /// sequencer lack entries that the partition has, so the check is repeated only then.
    is_checked: bool,
}

/// How far all answering partitions had applied the feed at some moment.
#[derive(Clone, Copy, Default)]
struct AppliedMark {
    csn: CommitNumber,
    noted_at: Duration,
}

/// A span of time in which this process has followed the feed, but has applied nothing.
#[derive(Clone, Copy)]
struct ReadingPeriod {
    began: Duration,
    /// The mirror's last entry when the period began, or the lowest position that a store has shown since.
    unneeded_to: CommitNumber,
}

/// This process's copy of the recent entries of the feed, and the row cache that these entries keep up to date.
#[derive(Default)]
pub(crate) struct Mirror {
    /// The timeline to which the entries belong. `None` until the sequencer has answered the first request for the
    /// feed.
    pub timeline: Option<Timeline>,
    /// The number of times that the mirror has changed its timeline. A caller reads it before a request and passes it
    /// to [`Mirror::restart`], which ignores the reply if the timeline has changed in between.
    pub generation: u64,
    /// The mirror has only entries after this commit number. The number is always that of an entry of the feed, or 0.
    pub start: CommitNumber,
    /// The mirror has received every entry up to this commit number. The number may belong to a commit that has no
    /// entry in this feed.
    pub complete_to: CommitNumber,
    /// The time at which a reply from the sequencer last updated the mirror. `None` counts as long ago.
    pub followed_at: Option<Duration>,
    pub cache: Cache,
    /// The mirror has seen every entry after this one, and no notice of a loss among them. What this process has
    /// computed at an earlier snapshot may include rows that are lost.
    pub lossless_since: CommitNumber,
    /// The kinds of all tables as of the mirror's end. `None` unless they were loaded after the mirror last skipped
    /// entries.
    catalog: Option<Arc<Catalog>>,
    pub generations: KnownGenerations,
    /// The IDs of the sequencer's runs that are known to be on the mirror's timeline, latest first. Each start or
    /// election of the sequencer begins a new run.
    boots: VecDeque<u64>,
    recent: Recent,
    holdback: Holdback,
    bytes: usize,
    bytes_max: usize,
    /// Commits of this process that cannot be appended yet, because the mirror lacks a lower commit number.
    waiting: BTreeMap<CommitNumber, Decoded>,
    partitions: Vec<KnownPartition>,
    /// The partitions' progress as [`Mirror::trim`] last noted it. After a delay, the entries up to there are dropped.
    applied: AppliedMark,
    /// The entries up to this commit number may be dropped, because all answering partitions have applied them.
    unneeded_to: CommitNumber,
    /// The period that [`Mirror::trim_as_reader`] has begun, unless [`Mirror::trim`] was called since.
    reading: Option<ReadingPeriod>,
    hooks: Hooks,
}

impl Mirror {
    pub fn new(partitions: usize, settings: &Settings) -> Mirror {
        Mirror::empty(partitions, settings.mirror_bytes, settings.cache_bytes, Hooks(settings.bug))
    }

    fn empty(partitions: usize, bytes_max: usize, cache_bytes: usize, hooks: Hooks) -> Mirror {
        let partitions = vec![KnownPartition::default(); partitions];
        let cache = Cache::new(cache_bytes, hooks);
        Mirror { partitions, bytes_max, cache, hooks, ..Mirror::default() }
    }

    /// The commit number of the newest entry that the mirror knows of, even if it does not hold that entry.
    pub fn last(&self) -> CommitNumber {
        self.recent.entries().back().map_or(self.start, |entry| entry.csn)
    }

    /// The bytes that the mirror can still take before it reaches its memory limit.
    pub fn room(&self) -> usize {
        self.bytes_max.saturating_sub(self.bytes)
    }

    /// Whether less than a quarter of the memory is free. The entries that are held back take at most half, so a store is then far behind.
    pub fn is_nearly_full(&self) -> bool {
        self.room() < self.bytes_max / 4
    }

    /// Checks whether a read at a snapshot with the commit number `csn` can use the mirror. `boot` identifies the start
    /// or election of the sequencer after which the snapshot was made. Returns the snapshot's timeline if the mirror is
    /// on that timeline and has received all entries up to `csn`. Otherwise the error says what the caller must first
    /// get from the sequencer.
    pub fn covers(&self, boot: u64, csn: CommitNumber) -> Result<Timeline, Lack> {
        let timeline = self.timeline.filter(|_| self.has_boot(boot)).ok_or(Lack::Timeline)?;
        if csn <= self.complete_to { Ok(timeline) } else { Err(Lack::Entries) }
    }

    /// Whether a run of the sequencer is known to be on the mirror's timeline. It is nearly always the latest run.
    #[inline]
    fn has_boot(&self, boot: u64) -> bool {
        self.boots.front() == Some(&boot) || self.boots.contains(&boot)
    }

    /// Records that the sequencer's run `boot` (the period since one start or election) is on `timeline`, so that reads
    /// at the run's snapshots may use the mirror. Does nothing if the mirror has moved to another timeline meanwhile.
    pub fn admit(&mut self, timeline: Timeline, boot: u64) {
        if self.timeline == Some(timeline) && !self.boots.contains(&boot) {
            self.boots.truncate(BOOTS_MAX - 1);
            self.boots.push_front(boot);
            for known in &mut self.partitions {
                known.is_checked = false;
            }
        }
    }

    /// Moves the mirror to the end of the feed, as reported in `page`. If that skips entries or changes the timeline,
    /// the mirror drops all its entries and cached rows. `generation` is the mirror's generation from before the
    /// request for `page`.
    pub fn restart(&mut self, generation: u64, page: &FeedPage) {
        if generation != self.generation {
            return;
        }
        if self.timeline != Some(page.timeline) {
            let empty = Mirror::empty(self.partitions.len(), self.bytes_max, self.cache.bytes_max(), self.hooks);
            *self = Mirror { timeline: Some(page.timeline), generation: generation + 1, ..empty };
        }
        if self.last() != page.last {
            self.recent = Recent::default();
            self.holdback = Holdback::after(page.last);
            self.bytes = 0;
            self.start = page.last;
            self.cache.clear(page.last);
            self.lossless_since = page.last;
            self.catalog = None;
            self.generations.skip_after(self.complete_to);
        }
        self.complete_to = page.complete_to.max(page.last);
        self.take_waiting();
    }

    /// Appends fetched entries, which must be all entries after `after` and up to `complete_to`. Entries that the
    /// mirror has already are skipped. Nothing is appended if the entries would leave a gap, or are of another
    /// timeline.
    pub fn append(&mut self, after: FeedPosition, entries: Vec<Decoded>, complete_to: CommitNumber) {
        if self.timeline != Some(after.timeline) || after.csn > self.complete_to {
            return;
        }
        let complete_before = self.complete_to;
        let mut entries = entries.into_iter();
        while entries.len() > 0 {
            self.prefetch(&entries.as_slice()[..entries.len().min(ENTRIES_PER_BATCH)]);
            for entry in entries.by_ref().take(ENTRIES_PER_BATCH).filter(|entry| entry.csn > complete_before) {
                self.push(entry);
            }
        }
        self.complete_to = complete_before.max(complete_to);
        self.take_waiting();
    }

    /// Starts to load the memory that taking these entries needs. Their misses of the processor's cache then overlap.
    pub fn prefetch(&self, entries: &[Decoded]) {
        let hashes = entries.iter().flat_map(Decoded::hashes).take(PREFETCHED_WRITES_MAX);
        hashes.clone().for_each(|hash| self.recent.prefetch(hash));
        self.cache.counters.prefetch(hashes);
    }

    /// Does the same for a search of the entries for this row.
    pub fn prefetch_row(&self, row: &[u8]) {
        self.recent.prefetch(RowHash::of(row));
    }

    /// Adds older entries at the front. `entries` must have every entry after `after` and up to the mirror's `start`.
    /// Any later entries in the list are ignored.
    pub fn prepend(&mut self, after: CommitNumber, mut entries: Vec<Decoded>) {
        assert!(entries.first().is_none_or(|first| first.csn > after), "an entry precedes the new start");
        let start = self.start;
        entries.retain(|entry| entry.csn <= start);
        self.bytes += entries.iter().map(Decoded::bytes).sum::<usize>();
        self.holdback.add_older(start, after, &entries);
        self.recent.prepend(entries);
        self.start = start.min(after);
        self.applied.csn = self.applied.csn.min(after);
        self.unneeded_to = self.unneeded_to.min(after);
        self.note_need(after);
    }

    /// Takes the entry of a commit that this process has made, which saves fetching the entry. `boot` identifies the
    /// sequencer's last start or election before the transaction began. The entry is appended as soon as the mirror is
    /// complete up to the preceding commit number. Until then it waits. If it is large or too many entries wait
    /// already, it is dropped instead, and fetched later.
    pub fn note(&mut self, boot: u64, entry: Decoded) {
        let may_wait = self.waiting.len() < WAITING_MAX && entry.bytes() <= self.bytes_max / WAITING_MAX;
        let is_next = entry.csn.0 == self.complete_to.0 + 1;
        if !self.has_boot(boot) {
            return;
        }
        if is_next {
            self.complete_to = entry.csn;
            self.push(entry);
        } else if may_wait {
            self.waiting.insert(entry.csn, entry);
        }
        self.take_waiting();
    }

    /// Appends the waiting commits of this process that now follow the mirror's end without a gap.
    fn take_waiting(&mut self) {
        assert!(self.last() <= self.complete_to, "the mirror has an entry beyond a gap");
        while let Some(first) = self.waiting.first_entry().filter(|first| first.key().0 <= self.complete_to.0 + 1) {
            let entry = first.remove();
            if entry.csn > self.complete_to {
                self.complete_to = entry.csn;
                self.push(entry);
            }
        }
    }

    fn push(&mut self, entry: Decoded) {
        assert!(entry.csn > self.last(), "the mirror gets an entry twice, or out of order");
        self.pop_unneeded(POPS_PER_PUSH);
        self.make_room(entry.bytes());
        self.bytes += entry.bytes();
        if entry.has_reserved_row() {
            self.note_reserved_rows(&entry);
        }
        if let Some(catalog) = &self.catalog {
            catalog.note_marks(&entry);
        }
        self.cache.update(&entry);
        self.holdback.add(&entry);
        self.recent.push_back(entry);
    }

    /// Drops the oldest entries until `bytes` more fit under the memory limit, or until the mirror has no entry left.
    fn make_room(&mut self, bytes: usize) {
        while self.bytes + bytes > self.bytes_max && !self.recent.entries().is_empty() {
            self.pop();
        }
    }

    /// Passes an entry's writes of reserved rows (the database's own data) to the catalog, and clears the cache if they
    /// may concern it.
    fn note_reserved_rows(&mut self, entry: &Decoded) {
        let mut clears_table = false;
        // A horizon of a table of counters changes no value.
        for write in entry.writes().filter(|write| write.partition.is_none() && !Horizon::is_row(write.row)) {
            if owners::is_row(write.row) {
                self.generations.note(write);
                continue;
            }
            // A generation record sorts before the kinds, so it comes first in its entry.
            if Generation::is_row(write.row) {
                clears_table = true;
                self.generations.note(write);
                self.catalog = self.catalog.take().map(|catalog| Arc::new(catalog.copy_from(entry.csn)));
            }
            if loss::is_row(write.row) {
                self.catalog = None;
                self.generations = KnownGenerations::Unread;
                self.lossless_since = entry.csn;
                // The earlier entries may have lost writes, which reads would add to the answers of the stores.
                while !self.recent.entries().is_empty() {
                    self.pop();
                }
            }
            match self.catalog.as_ref().map(|catalog| catalog.note(write)) {
                Some(Ok(true)) => continue,
                // The kind cannot be decoded. Without a catalog, the next use of the table reports that.
                Some(Err(_)) => self.catalog = None,
                Some(Ok(false)) | None => {}
            }
            // The row may give a table a time to live. The table's values then expire without any entry in the feed,
            // so the cache would not notice. A new generation has no cached rows yet.
            if !clears_table {
                self.cache.clear(entry.csn);
            }
        }
    }

    fn pop(&mut self) {
        let Some(entry) = self.recent.pop_front() else { return };
        self.start = entry.csn;
        self.holdback.let_go(&entry);
        self.bytes -= entry.bytes();
    }

    /// Drops up to `count` of the oldest entries, but only entries that [`Mirror::trim`] has marked as unneeded.
    fn pop_unneeded(&mut self, count: usize) {
        for _ in 0..count {
            if self.recent.entries().front().is_none_or(|entry| entry.csn > self.unneeded_to) {
                break;
            }
            self.pop();
        }
    }

    /// Marks as unneeded the entries that the partitions of all answering stores applied at least `delay` ago, and
    /// drops the first few of them. The rest are dropped as new entries arrive, or by the next trim. Dropping many
    /// entries at once would hold the mirror's lock, and so stop all readers, for milliseconds.
    pub fn trim(&mut self, now: Duration, delay: Duration) {
        self.reading = None;
        let Some(lowest) = self.partitions.iter().filter_map(|known| known.position).min() else { return };
        if now.saturating_sub(self.applied.noted_at) >= delay {
            self.pop_unneeded(usize::MAX);
            self.unneeded_to = if delay.is_zero() { lowest } else { lowest.min(self.applied.csn) };
            self.pop_unneeded(POPS_PER_TRIM);
            self.applied = AppliedMark { csn: lowest, noted_at: now };
        }
    }

    /// Marks old entries as unneeded in a process that never calls [`Mirror::trim`], because it only reads. Such a
    /// process may get all its rows from the cache, and then learns no positions. So it goes by the entries' age, and
    /// keeps an old entry only while its reads find a partition that lacks the entry.
    pub fn trim_as_reader(&mut self, now: Duration) {
        match self.reading {
            Some(period) if now < period.began + READING_PERIOD => return,
            Some(period) => self.unneeded_to = period.unneeded_to,
            None => {}
        }
        self.reading = Some(ReadingPeriod { began: now, unneeded_to: self.last() });
    }

    /// Keeps [`Mirror::trim_as_reader`] from giving up the entries after `csn` at the end of the current period.
    fn note_need(&mut self, csn: CommitNumber) {
        if let Some(period) = &mut self.reading {
            period.unneeded_to = period.unneeded_to.min(csn);
        }
    }

    /// Records the position in a header that a store has returned for a partition, and returns the header if it is
    /// plausible. Returns `None` if the header is missing, is of another timeline, or may be ahead of the feed. The
    /// caller must then ask the sequencer whether the feed can continue from the partition, and not use the partition
    /// otherwise.
    pub fn hear(&mut self, partition: Partition, header: Option<Header>) -> Option<Header> {
        let header = header.filter(|header| Some(header.timeline) == self.timeline)?;
        let csn = header.position.csn;
        let last = self.last();
        let known = &mut self.partitions[usize::from(partition)];
        // A partition may have applied an entry that the mirror has not fetched yet. That is suspect if the mirror
        // knows that no entry has this number, or if the partition has not been compared with the feed's end since the
        // sequencer's last start or election.
        if csn > last && (csn <= self.complete_to || !known.is_checked) {
            return None;
        }
        *known = KnownPartition { position: Some(csn), is_checked: true };
        self.note_need(csn);
        Some(header)
    }

    /// Records a partition's position after the caller has learned from the sequencer that the feed continues from
    /// there.
    pub fn vouch(&mut self, partition: Partition, header: &Header) {
        if Some(header.timeline) == self.timeline {
            self.partitions[usize::from(partition)] =
                KnownPartition { position: Some(header.position.csn), is_checked: true };
        }
    }

    /// Forgets the positions of partitions whose store has failed. The mirror then keeps no entries for the sake of
    /// these partitions until they answer again.
    pub fn forget(&mut self, partitions: &[Partition]) {
        for &partition in partitions {
            self.partitions[usize::from(partition)].position = None;
        }
    }

    /// Whether each of these partitions, when it last answered, had applied the entries up to `csn`.
    pub fn is_applied(&self, partitions: &[Partition], csn: CommitNumber) -> bool {
        partitions.iter().all(|partition| self.partitions[usize::from(*partition)].position >= Some(csn))
    }

    /// Returns the last entry that is not held back from the stores any more. The held entries take at most half of the
    /// mirror, whatever `limits` allows, so that the mirror need not drop an entry before the stores have it.
    pub fn due(&mut self, limits: Limits, now: Duration) -> CommitNumber {
        let bytes_max = limits.bytes_max.min(self.bytes_max / 2);
        self.holdback.advance(&self.recent, Limits { bytes_max, ..limits }, now)
    }

    /// Whether an entry with an add to a counter is held back.
    pub fn has_waiting_adds(&self) -> bool {
        self.recent.last_with_add > self.holdback.due()
    }

    /// The commit numbers of the entries that are held back. `None` if the mirror is on another timeline, or a store is failing.
    pub fn held_back(&self, timeline: Timeline) -> Option<RangeInclusive<CommitNumber>> {
        let is_sound = self.timeline == Some(timeline) && self.partitions.iter().all(|known| known.position.is_some());
        is_sound.then(|| CommitNumber(self.holdback.due().0 + 1)..=self.last())
    }

    /// The entries that are held back, and whose transactions are above `above` and up to `up_to`.
    pub fn held_back_between(&self, above: WritePointer, up_to: WritePointer) -> Vec<Decoded> {
        let waiting = self.recent.after(self.holdback.due());
        waiting.filter(|entry| above < entry.tx && entry.tx <= up_to).cloned().collect()
    }

    /// See [`Recent::adds_between`].
    pub fn adds_between(
        &self,
        counter: &[u8],
        above: WritePointer,
        up_to: WritePointer,
    ) -> impl Iterator<Item = Write<'_>> {
        self.recent.adds_between(counter, above, up_to)
    }

    /// Stops holding back the entries that were committed before the mirror began to follow the feed.
    pub fn make_older_due(&mut self) {
        self.holdback.let_older_go(&self.recent);
    }

    /// Sets the memory limit, which takes effect with the next entry.
    pub fn set_bytes_max(&mut self, bytes: usize) {
        self.bytes_max = bytes;
    }

    /// The entries that follow the position `after`, up to and including the entry with which their total size exceeds
    /// `bytes`. The result is empty if the mirror is on another timeline, or does not reach back to `after`.
    pub fn entries_after(&self, after: FeedPosition, bytes: usize) -> Vec<Decoded> {
        if self.timeline != Some(after.timeline) || after.csn < self.start {
            return Vec::new();
        }
        let later = self.recent.after(after.csn);
        let expected_count = later.clone().next().map_or(0, |first| (bytes / first.bytes()).saturating_add(1));
        let mut taken = Vec::with_capacity(later.len().min(expected_count));
        let mut taken_bytes = 0;
        for entry in later {
            if taken_bytes > bytes {
                break;
            }
            taken_bytes += entry.bytes();
            taken.push(entry.clone());
        }
        taken
    }

    /// Searches the mirror's entries for the newest version of `row` that is at most `at_most` and that the snapshot
    /// sees.
    pub fn version(&self, row: &[u8], at_most: WritePointer, snapshot: &Snapshot) -> Option<Version> {
        let found = self.recent.newest(row, at_most, |stamp| self.hooks.stamp(stamp).is_seen_by(snapshot))?;
        Some(found.write.to_version())
    }

    /// Answers a read of a cached row without a store. The mirror must [cover](Mirror::covers) the snapshot, that is,
    /// have received all its commits.
    ///
    /// Returns `None` if the caller has to ask the store, and `Some(None)` if the row is known to have no version.
    pub fn cached(&self, row: &[u8], snapshot: &Snapshot) -> Option<Option<VersionRef<'_>>> {
        let Some(cached) = self.cache.get(row) else { return self.cache.spans.get(row, snapshot.csn) };
        if cached.since <= snapshot.csn {
            return Some(cached.version.as_ref().map(VersionRef::of));
        }
        // The cached version may be too new for this snapshot, but the entries may still have the right version.
        // Ordinary puts and deletes of one row conflict with each other, so they commit in the order of their versions.
        // If the entries have such a write that is visible, no store can therefore have a newer visible version.
        let write = self.recent.newest(row, snapshot.read_pointer, |stamp| snapshot.is_visible(stamp.version))?.write;
        (write.kind == Kind::Plain).then(|| Some(write.version()))
    }

    /// Caches a row after a read at `snapshot` has found `version` in it. If the mirror has a write of the row that
    /// committed after the snapshot, that write is cached instead, provided that it is an ordinary put or delete.
    ///
    /// Nothing is cached if the mirror has dropped entries that follow the snapshot, because they may have changed the
    /// row.
    pub fn keep(&mut self, row: &[u8], snapshot: &Snapshot, version: Option<&Version>) {
        if !self.has_all_after(snapshot) {
            return;
        }
        let last = self.recent.newest(row, WritePointer(u64::MAX), |_| true);
        let after_snapshot = last.filter(|found| found.csn > self.hooks.cached_up_to(snapshot.csn));
        match after_snapshot {
            None => self.cache.insert(row, snapshot.csn, version),
            Some(Found { csn, write }) if write.kind == Kind::Plain => {
                self.cache.insert(row, csn, Some(&write.to_version()))
            }
            Some(_) => {}
        }
    }

    /// Caches a counter after a read at `snapshot` has summed it to `version`. As with [`Mirror::keep`], the writes after the
    /// snapshot are taken into account, or nothing is cached.
    pub fn keep_sum(&mut self, row: &[u8], snapshot: &Snapshot, version: Option<&Version>) {
        if self.has_all_after(snapshot)
            && self.cache.wants_sum(row, snapshot.csn)
            && let Some(later) = self.recent.counter_writes(row, self.hooks.cached_up_to(snapshot.csn), REPLAYED_MAX)
        {
            self.cache.insert_sum(row, snapshot, version, later);
        }
    }

    /// Caches a range of rows after a scan at `snapshot` has found these rows in it, each with its visible version
    /// alone. As with [`Mirror::keep`], the writes after the snapshot are taken into account, or nothing is cached.
    pub fn keep_range(&mut self, rows: Range<&[u8]>, order: Order, snapshot: &Snapshot, found: &[Row]) {
        let later = self.recent.after(self.hooks.cached_up_to(snapshot.csn));
        if self.has_all_after(snapshot) && later.len() <= REPLAYED_MAX {
            self.cache.insert_range(rows, order, snapshot.csn, found, later);
        }
    }

    /// Takes the kinds of all tables, which were read at `snapshot`, and keeps them up to date from now on. Does nothing
    /// if the mirror has dropped entries that follow the snapshot, or if such an entry empties or drops a table.
    pub fn keep_catalog(&mut self, catalog: Catalog, snapshot: &Snapshot) {
        let later = self.recent.after(snapshot.csn).flat_map(Decoded::writes);
        let mut reserved = later.filter(|write| write.partition.is_none());
        let enter = |write: Write<'_>| !Generation::is_row(write.row) && catalog.note(write).is_ok();
        if self.has_all_after(snapshot) && reserved.all(enter) {
            self.recent.after(snapshot.csn).for_each(|entry| catalog.note_marks(entry));
            self.catalog = Some(Arc::new(catalog));
        }
    }

    /// Takes the generations of all tables, which are at least as recent as `snapshot`, and keeps them up to date from
    /// now on. Does nothing if the mirror has dropped entries that follow the snapshot.
    pub fn keep_generations(&mut self, mut generations: Generations, snapshot: &Snapshot) {
        let is_complete = self.has_all_after(snapshot) && self.lossless_since <= snapshot.csn;
        if is_complete && generations.follow(self.recent.after(snapshot.csn)).is_ok() {
            self.generations = KnownGenerations::Current(generations);
        }
    }

    /// The generations as of the mirror's end, if they have been loaded and the mirror has every commit of `snapshot`.
    #[inline]
    pub fn generations_covering(&self, snapshot: &Snapshot) -> Option<&Generations> {
        self.covers(snapshot.id.boot, snapshot.csn).ok()?;
        self.generations.current()
    }

    /// The kinds of all tables as of the mirror's end, if they have been loaded.
    pub fn catalog(&self) -> Option<&Arc<Catalog>> {
        self.catalog.as_ref()
    }

    /// The kinds of all tables, if they have been loaded, the mirror has every commit of `snapshot`, and the tables
    /// have the generations that the snapshot sees.
    pub fn catalog_at(&self, snapshot: &Snapshot) -> Option<Arc<Catalog>> {
        self.covers(snapshot.id.boot, snapshot.csn).ok()?;
        self.catalog.as_ref().filter(|catalog| catalog.since <= snapshot.csn).cloned()
    }

    /// Whether the mirror has reached `snapshot`, and has dropped none of the entries after it.
    pub fn has_all_after(&self, snapshot: &Snapshot) -> bool {
        self.hooks.cache_start(self.start) <= snapshot.csn && self.covers(snapshot.id.boot, snapshot.csn).is_ok()
    }

    /// Scans a range of rows in the mirror's entries, in this order. The page has at most `limit`
    /// rows, each with the version that [`Mirror::version`] would return for it.
    pub fn page(
        &mut self,
        rows: Range<&[u8]>,
        order: Order,
        at_most: WritePointer,
        limit: usize,
        snapshot: &Snapshot,
    ) -> Page {
        let hooks = self.hooks;
        let is_visible = |stamp: Stamp| hooks.stamp(stamp).is_seen_by(snapshot);
        let counter = counter_of_range(rows.clone());
        if let Some(mut adds) = counter.and_then(|counter| self.recent.adds(&counter, self.start, SORTED_ADDS_MAX)) {
            adds.retain(|Found { write, .. }| {
                rows.contains(&write.row) && write.version <= at_most && is_visible(write.stamp())
            });
            adds.sort_unstable_by_key(|add| add.write.row);
            return page_of(adds.into_iter().map(|add| (add.write.row, Some(add))), order, limit);
        }
        page_of(self.recent.range(rows.start, rows.end, at_most, is_visible), order, limit)
    }
}

/// Makes a page of the first `limit` rows that have a write, in this order. `written` is ascending.
fn page_of<'a>(
    written: impl DoubleEndedIterator<Item = (&'a [u8], Option<Found<'a>>)>,
    order: Order,
    limit: usize,
) -> Page {
    let mut page = Page::default();
    let mut bytes = 0;
    for (row, found) in order.arrange(written) {
        if page.rows.len() >= limit || bytes >= PAGE_BYTES_MAX {
            page.next = Some(order.bound_before(row.to_vec()));
            break;
        }
        if let Some(version) = found.map(|found| found.write.to_version()) {
            bytes += row.len() + version.value.as_ref().map_or(0, Vec::len);
            page.rows.push(Row { row: row.to_vec(), versions: Versions { newest: vec![version], more: false } });
        }
    }
    page
}

#[cfg(test)]
mod tests;
