//! Deliberate bugs of a database. The simulator and `seriatim check` inject them to show that their checks
//! would detect such a bug.
//!
//! The rest of the code names no bug, and only calls the hooks in this file. Unless `Settings::bug` is set, every hook
//! returns the value that makes its caller behave correctly.

use std::sync::OnceLock;

use seriatim_core::feed::FeedPosition;
use seriatim_core::feed::validation::Link;
use seriatim_core::{ChangeId, CommitNumber, StoreName, WritePointer};

use super::feed::entry::{Decoded, Stamp, Write};
use super::garbage::{Item, Listed};
use crate::commit::scanned::ScanNote;
use crate::store::partitions::{Confirmation, Header, Order, Partition, Position, Reach};

/// For checks: the bug of every database that this process opens afterwards.
pub static INJECTED_BUG: OnceLock<LoggedBug> = OnceLock::new();

/// A deliberate bug that a test can inject into a database.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LoggedBug {
    /// A store lets the sequencer drop entries of the feed once the store's connected replicas have them, and ignores
    /// replicas that are absent.
    AbsentReplicasLeftOut,
    /// A store lets the sequencer drop entries of the feed once the store's primary has them, whether or not any
    /// replica has them.
    OnlyPrimaryConfirms,
    /// A read does not wait until the mirror, the in-memory copy of the feed, has all commits of the read's snapshot.
    SnapshotNotAwaited,
    /// A read accepts a partition's answer even if the partition lacks entries that the mirror no longer has.
    PositionUnchecked,
    /// A read compares a partition's position with where the mirror started when the request was sent. It thus misses
    /// the entries that the mirror has dropped while the request was under way.
    StartAsRequested,
    /// A counter's adds are removed as soon as their sum is written to the store. A read fetches the sum and the adds
    /// in two calls, so after a failover between the calls it may see neither.
    AddsRemovedWithFold,
    /// The sum that replaces a counter's adds is computed from the partition alone, and so misses the adds that the
    /// partition has not applied yet.
    FoldOnLaggingPartition,
    /// Garbage collection removes a tombstone but not the older versions below it, so the deleted value reappears.
    TombstoneRemovedAlone,
    /// The empty value of a deleted counter is removed right after the counter's adds. A read that has fetched the adds
    /// before, and fetches the counter's main row afterwards, counts the adds again.
    DeletionRemovedWithAdds,
    /// When a large entry is applied in several steps, the first step already marks the whole entry as applied.
    PiecesShareOnePosition,
    /// After a restore of the sequencer, a partition keeps its position and the versions that the restore has undone.
    TimelineIgnored,
    /// After a restore of the sequencer, a partition stays in use even if it has removed versions that the restored
    /// state needs.
    BoundIgnored,
    /// The cache stores a row as it was read, although this process has received a later version of the row.
    CacheIgnoresMirror,
    /// The cache stores a row that was read at an old snapshot, although this process has dropped later entries of the
    /// feed that may have changed the row.
    CacheTakesOldSnapshots,
    /// A range of rows in the cache does not receive the deletes that are committed after the range was read.
    CachedRangeKeepsDeleted,
    /// A counter in the cache does not receive the puts and deletes that are committed after it was read.
    CachedSumIgnoresPuts,
    /// A counter in the cache gives its newest sum to older snapshots too.
    CachedSumSeenEarly,
    /// A sum in the cache is taken for a fold, although it lacks an earlier add that has committed later.
    CachedFoldLacksLateAdd,
    /// A page of a reverse scan ends at the first row that it lacks, as a page of a forward scan does. The next page
    /// begins below that row.
    ReversePageSkipsRow,
    /// A range delete counts the last key of its range, but does not delete that key.
    RangeDeleteSparesLast,
    /// A client tells the sequencer that a store no longer needs some entries, but checks only the partitions that it
    /// knew of before it fetched the current map of partitions. It thus overlooks a partition that has just moved to
    /// the store.
    ReleaseByOldMap,
    /// When a partition moves to a store, the store's earlier reports of which entries it no longer needs stay in
    /// force. The sequencer may then drop entries that the moved partition still needs.
    ReleasesStand,
    /// A move of a partition to another store puts the new copy into service without syncing the copy on the store and
    /// its replicas.
    CopyUnconfirmed,
    /// A move copies pages from a source partition that is behind the position from which the new copy receives
    /// entries. The entries in between never reach the copy.
    CopyOfLaggingSource,
    /// A move empties an old copy of a partition while the copy still has a valid header, so clients may read from it.
    DropKeepsHeader,
    /// A full store frees space by removing rows whose delete it has not applied yet, and does not record that it now
    /// depends on the entry with that delete.
    DependencyUnrecorded,
    /// An applier overwrites with every entry, even if an open transaction does not see the entry.
    OverwritesBeyondBound,
    /// A step overwrites rows, and does not raise the bound in the partition's header.
    OverwriteKeepsBound,
    /// A read accepts a partition's answer even if the header says that versions of its snapshot may be overwritten.
    ReaderIgnoresBound,
    /// A commit that empties or drops a table does not make the table's concurrent writers and scanners fail.
    ClearingUnmarked,
    /// A snapshot from before a table was emptied or dropped reads the table's new generation.
    ClearingSeenEarly,
    /// The removal of an ended generation takes the first page of rows for all rows.
    ClearedRowsStay,
    /// A transaction judges expiry by the settled pointer of its snapshot, and not by its own later pointer.
    ExpiryBySnapshot,
    /// A serializable transaction that finds a value expired does not conflict with those that have read the value.
    ExpiryUnmarked,
    /// The reaper's delete of a value does not conflict with a concurrent write that renews the value.
    ReaperUnchecked,
    /// The reaper deletes a value whose reminder is due, even if the value has not expired yet.
    ReaperEarly,
    /// The reaper sets no new reminder for a value that lives on, so nothing ever deletes the value.
    ReminderNotRenewed,
    /// A serializable scan is not checked for conflicts.
    ScanUnnoted,
    /// A serializable scan that stops early counts as having read nothing.
    StoppedScanUnnoted,
    /// A serializable scan that stops early counts as having read its whole range.
    StoppedScanCoversAll,
    /// A validation against the feed overlooks the rows in its ranges.
    FeedRangesUnchecked,
    /// A validation against the feed overlooks the keys that it has written or read.
    FeedIdsUnchecked,
    /// A validation against the feed overlooks that a table was emptied or dropped.
    FeedDropsUnchecked,
    /// A validation against the feed counts for later commits too.
    ValidationOverstated,
    /// The sum that replaces a counter's adds lacks the newest of these adds.
    FoldDropsAdd,
    /// An applier leaves out adds as soon as their fold has committed, even if an open transaction does not see the fold.
    AddsLeftOutEarly,
    /// A step leaves out adds, and does not record that it depends on the later entry with their fold.
    LeftOutUnrecorded,
    /// An old snapshot accepts the adds of a partition that has left some out for a later fold.
    ReaderIgnoresLeftOut,
    /// The same, where one scan searches for the adds of many counters.
    SharedScanIgnoresLeftOut,
    /// An old snapshot takes a fold from the feed, although it does not see all adds of that fold.
    OldSnapshotTakesFold,
    /// A prompt fold overwrites its row, even if a put has committed since the fold's snapshot.
    FoldOverwritesPut,
    /// A commit with a bound does not name the adds that it has counted, so the adds of other processes can pass it.
    BasisOmitted,
    /// A bound does not count the adds of the earlier members of its round.
    RoundAddsUncounted,
    /// A member of a round is refused because of earlier members, which may never commit.
    RefusalCountsRound,
    /// An insert takes its key for absent.
    InsertUntested,
    /// A commit does not lose to a change of a key that it expects.
    ExpectUndeclared,
    /// The number of an append counts from its own transaction's pointer, which does not follow the order of commits.
    AppendByOwnPointer,
}

/// The injected bug, if there is one, with a method for each place at which a bug can change the behaviour.
#[derive(Clone, Copy, Default)]
pub(crate) struct Hooks(pub Option<LoggedBug>);

impl Hooks {
    fn has(self, bug: LoggedBug) -> bool {
        self.0 == Some(bug)
    }

    /// Returns a store's report of how many replicas have its data durably. A bug raises the count as if all replicas
    /// had the data, and to at least `recorded`, the number of replicas that the sequencer expects.
    pub fn confirmation(self, mut confirmation: Confirmation, recorded: u32) -> Confirmation {
        let has_present = self.has(LoggedBug::AbsentReplicasLeftOut) && confirmation.confirmed >= confirmation.replicas;
        if has_present || self.has(LoggedBug::OnlyPrimaryConfirms) {
            confirmation.confirmed = confirmation.replicas.max(recorded);
        }
        confirmation
    }

    /// Returns the commit number that the in-memory copy of the feed must reach before a read, which is the snapshot's
    /// `csn`. With the bug it is 0, so the read does not wait.
    pub fn awaited(self, csn: CommitNumber) -> CommitNumber {
        if self.has(LoggedBug::SnapshotNotAwaited) { CommitNumber(0) } else { csn }
    }

    /// Is called before a read asks the stores. With a bug, it returns a wrong commit number that the read later uses
    /// as the start of the in-memory copy of the feed. Without a bug it returns `None`, and the read uses the real
    /// start.
    pub fn start_at_request(self, start: impl FnOnce() -> CommitNumber) -> Option<CommitNumber> {
        match self.0? {
            LoggedBug::PositionUnchecked => Some(CommitNumber(0)),
            LoggedBug::StartAsRequested => Some(start()),
            _ => None,
        }
    }

    /// Returns the commit number up to which a row that enters the cache is known to be current, which is the `csn` of
    /// the snapshot that read the row. With the bug it is the maximum, so later writes of the row are overlooked.
    pub fn cached_up_to(self, csn: CommitNumber) -> CommitNumber {
        if self.has(LoggedBug::CacheIgnoresMirror) { CommitNumber(u64::MAX) } else { csn }
    }

    /// Returns the commit number of the oldest snapshot whose reads may be cached, which is the `start` of the
    /// in-memory copy of the feed. With the bug it is 0, so reads of any age are cached.
    pub fn cache_start(self, start: CommitNumber) -> CommitNumber {
        if self.has(LoggedBug::CacheTakesOldSnapshots) { CommitNumber(0) } else { start }
    }

    /// Returns the transaction that all snapshots must see before the versions that `write` hides may be removed. That
    /// is the entry's own transaction. The bug returns the write's version, which is older if the write is the sum of a
    /// counter's adds.
    pub fn writer(self, entry: &Decoded, write: Write<'_>) -> WritePointer {
        if self.has(LoggedBug::AddsRemovedWithFold) { write.version } else { entry.tx }
    }

    /// Returns the pointer up to which entries may be applied as overwrites, normally the sequencer's short `bound`.
    pub fn short_bound(self, bound: WritePointer) -> WritePointer {
        if self.has(LoggedBug::OverwritesBeyondBound) { WritePointer::MAX } else { bound }
    }

    /// Returns the links of a commit's basis. With the bug, the only link is to a counter that nobody adds to.
    pub fn links(self, links: Vec<Link>) -> Vec<Link> {
        if self.has(LoggedBug::BasisOmitted) { vec![Link { id: ChangeId::of(b""), after: None }] } else { links }
    }

    /// Returns the part of the `sum` of a round's earlier adds that a bound counts, normally all of it.
    pub fn counted_in_round(self, sum: i128) -> i128 {
        if self.has(LoggedBug::RoundAddsUncounted) { 0 } else { sum }
    }

    /// Returns the part of that `sum` that may justify a refusal, normally nothing.
    pub fn counted_in_refusal(self, sum: i128) -> i128 {
        if self.has(LoggedBug::RefusalCountsRound) { sum } else { 0 }
    }

    pub fn declares_expects(self) -> bool {
        !self.has(LoggedBug::ExpectUndeclared)
    }

    pub fn tests_inserts(self) -> bool {
        !self.has(LoggedBug::InsertUntested)
    }

    /// Returns the pointer from which the appends of the transaction `own` count, normally that of their `judge`.
    pub fn append_base(self, judge: WritePointer, own: WritePointer) -> WritePointer {
        if self.has(LoggedBug::AppendByOwnPointer) { own } else { judge }
    }

    pub fn overwrite_raises_bound(self) -> bool {
        !self.has(LoggedBug::OverwriteKeepsBound)
    }

    pub fn reader_checks_bound(self) -> bool {
        !self.has(LoggedBug::ReaderIgnoresBound)
    }

    pub fn ranges_take_deletes(self) -> bool {
        !self.has(LoggedBug::CachedRangeKeepsDeleted)
    }

    pub fn sums_take_puts(self) -> bool {
        !self.has(LoggedBug::CachedSumIgnoresPuts)
    }

    pub fn sums_mind_late_adds(self) -> bool {
        !self.has(LoggedBug::CachedFoldLacksLateAdd)
    }

    /// Returns the commit from which on a counter has a new sum, normally the `csn` of its change. The bug returns the commit
    /// of the `previous` sum.
    pub fn sum_since(self, csn: CommitNumber, previous: CommitNumber) -> CommitNumber {
        if self.has(LoggedBug::CachedSumSeenEarly) { previous } else { csn }
    }

    /// Returns the bound at which a page of a scan ends, normally `next`. If that bound is just above a row, the bug
    /// returns the row itself.
    pub fn page_end(self, next: Vec<u8>) -> Vec<u8> {
        if !self.has(LoggedBug::ReversePageSkipsRow) {
            return next;
        }
        let above_row = Order::Descending.bound_before(Vec::new());
        next.strip_suffix(&above_row[..]).unwrap_or(&next).to_vec()
    }

    pub fn clearing_refuses_writers(self) -> bool {
        !self.has(LoggedBug::ClearingUnmarked)
    }

    pub fn old_snapshots_keep_generation(self) -> bool {
        !self.has(LoggedBug::ClearingSeenEarly)
    }

    pub fn purges_all_pages(self) -> bool {
        !self.has(LoggedBug::ClearedRowsStay)
    }

    pub fn expires_by_own_pointer(self) -> bool {
        !self.has(LoggedBug::ExpiryBySnapshot)
    }

    pub fn marks_expiries(self) -> bool {
        !self.has(LoggedBug::ExpiryUnmarked)
    }

    pub fn reaper_declares_deletes(self) -> bool {
        !self.has(LoggedBug::ReaperUnchecked)
    }

    /// Returns the time by which the reaper judges whether a value has expired, normally its own pointer `tx`.
    pub fn reaper_time(self, tx: WritePointer) -> WritePointer {
        if self.has(LoggedBug::ReaperEarly) { WritePointer::MAX } else { tx }
    }

    pub fn renews_reminders(self) -> bool {
        !self.has(LoggedBug::ReminderNotRenewed)
    }

    pub fn notes_scans(self) -> bool {
        !self.has(LoggedBug::ScanUnnoted)
    }

    /// Gets the note of each new scan, and normally does nothing.
    pub fn start_scan(self, note: &ScanNote) {
        if self.has(LoggedBug::StoppedScanCoversAll) {
            note.end();
        }
    }

    pub fn notes_stopped_scans(self) -> bool {
        !self.has(LoggedBug::StoppedScanUnnoted)
    }

    pub fn checks_ranges_in_feed(self) -> bool {
        !self.has(LoggedBug::FeedRangesUnchecked)
    }

    pub fn checks_ids_in_feed(self) -> bool {
        !self.has(LoggedBug::FeedIdsUnchecked)
    }

    pub fn checks_drops_in_feed(self) -> bool {
        !self.has(LoggedBug::FeedDropsUnchecked)
    }

    /// Returns the commit up to which a process claims to have validated a transaction, normally `csn`.
    pub fn validated_to(self, csn: CommitNumber) -> CommitNumber {
        if self.has(LoggedBug::ValidationOverstated) { CommitNumber(u64::MAX) } else { csn }
    }

    /// Returns the keys that a range delete removes, normally all `keys` of the range.
    pub fn deleted_of_range(self, keys: &[Vec<u8>]) -> &[Vec<u8>] {
        if self.has(LoggedBug::RangeDeleteSparesLast) { &keys[..keys.len().saturating_sub(1)] } else { keys }
    }

    /// With the bug, returns the pointer at which the sum of a fold ends, just below the fold's `newest` add.
    pub fn early_end_of_fold(self, newest: WritePointer) -> Option<WritePointer> {
        self.has(LoggedBug::FoldDropsAdd).then(|| WritePointer(newest.0 - 1))
    }

    /// Returns the pointer up to which the transactions of prompt folds count as seen by all, normally the short `bound`.
    pub fn bound_of_folds(self, bound: WritePointer) -> WritePointer {
        if self.has(LoggedBug::AddsLeftOutEarly) { WritePointer::MAX } else { bound }
    }

    pub fn records_left_out_adds(self) -> bool {
        !self.has(LoggedBug::LeftOutUnrecorded)
    }

    pub fn minds_left_out_adds(self) -> bool {
        !self.has(LoggedBug::ReaderIgnoresLeftOut)
    }

    /// Returns the highest bound of a partition that a scan for the adds of many counters accepts, normally the `settled` pointer.
    pub fn bound_of_shared_scan(self, settled: WritePointer) -> WritePointer {
        if self.has(LoggedBug::SharedScanIgnoresLeftOut) { WritePointer::MAX } else { settled }
    }

    /// Returns the stamp by which a reader judges a write in the mirror. The bug hides that the write is a fold.
    pub fn stamp(self, stamp: Stamp) -> Stamp {
        Stamp { is_fold: stamp.is_fold && !self.has(LoggedBug::OldSnapshotTakesFold), ..stamp }
    }

    pub fn folds_mind_other_writes(self) -> bool {
        !self.has(LoggedBug::FoldOverwritesPut)
    }

    pub fn fold_uses_mirror(self) -> bool {
        !self.has(LoggedBug::FoldOnLaggingPartition)
    }

    /// Returns which versions of a row garbage collection removes for `item`, normally the given `reach`. One bug
    /// removes a tombstone alone, and leaves the older versions. Another removes a counter's deletion as if it were a
    /// tombstone.
    pub fn reach(self, item: &Item, reach: Reach) -> Reach {
        match self.0 {
            Some(LoggedBug::TombstoneRemovedAlone) if item.kind == Listed::Tombstone => Reach::Only,
            Some(LoggedBug::DeletionRemovedWithAdds) if item.is_deletion => Reach::UpTo,
            _ => reach,
        }
    }

    pub fn restates_deletions(self) -> bool {
        !self.has(LoggedBug::DeletionRemovedWithAdds)
    }

    /// Returns the position that a partition gets when it has applied only a part of `entry`, normally `to`. The bug
    /// returns the position after the whole entry.
    pub fn within(self, entry: &Decoded, to: Position) -> Position {
        if self.has(LoggedBug::PiecesShareOnePosition) { Position { csn: entry.csn, writes: 0 } } else { to }
    }

    /// Returns the first header that a partition gets on its way to the header `goal` after a restore. That is normally
    /// `begun`, which starts the removal of undone versions. The bug only relabels the `stored` header with the new
    /// timeline.
    pub fn forked(self, stored: Header, begun: Header, goal: Header) -> Header {
        if self.has(LoggedBug::TimelineIgnored) { Header { timeline: goal.timeline, ..stored } } else { begun }
    }

    /// Returns the partitions that must have an entry before their store lets the sequencer drop it: those of the
    /// `current` map. The bug returns the partitions that were `known` before that map was fetched.
    pub fn released(self, known: Vec<Partition>, current: Vec<Partition>) -> Vec<Partition> {
        if self.has(LoggedBug::ReleaseByOldMap) { known } else { current }
    }

    /// Returns the store that gains a partition in a move, and the position of its copy, so that the sequencer keeps
    /// the later entries for that store. The bug returns `None`.
    pub fn gains(self, gains: (StoreName, FeedPosition)) -> Option<(StoreName, FeedPosition)> {
        (!self.has(LoggedBug::ReleasesStand)).then_some(gains)
    }

    pub fn confirms_copy(self) -> bool {
        !self.has(LoggedBug::CopyUnconfirmed)
    }

    /// Returns the position that a move's source partition must have reached before a page is copied from it, normally
    /// `first`. The bug accepts any position.
    pub fn copied(self, first: FeedPosition) -> FeedPosition {
        if self.has(LoggedBug::CopyOfLaggingSource) { FeedPosition { csn: CommitNumber(0), ..first } } else { first }
    }

    pub fn records_dependency(self) -> bool {
        !self.has(LoggedBug::DependencyUnrecorded)
    }

    pub fn empties_whole_copy(self) -> bool {
        self.has(LoggedBug::DropKeepsHeader)
    }

    /// Returns the pointer up to which a partition has relied on transactions having ended, for example to remove old
    /// versions. After a restore it is compared with the restore point. The bug returns 0, which always passes.
    pub fn bound(self, header: &Header) -> WritePointer {
        if self.has(LoggedBug::BoundIgnored) { WritePointer(0) } else { header.bound }
    }
}
