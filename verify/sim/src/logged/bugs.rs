//! The bugs that only runs with a logged database can find. Each is a simpler form of one of its rules.

use std::cell::Cell;

use super::work::Work;

macro_rules! logged_bugs {
    ($($bug:ident, $name:literal $(, core = $core:ident)?: $description:literal,)*) => {
        /// A bug of a logged database that the simulation can inject; see [`Campaign::run_logged`](crate::Campaign::run_logged).
        #[derive(Clone, Copy, PartialEq, Eq, Debug)]
        #[non_exhaustive]
        pub enum LoggedBug {
            $(#[doc = $description] $bug,)*
        }

        /// The bugs of logged databases, each with its command-line name and description.
        pub const LOGGED_BUGS: &[(&str, LoggedBug, &str)] = &[$(($name, LoggedBug::$bug, $description),)*];

        impl LoggedBug {
            /// The switch in `seriatim-kv`. The other bugs are in the simulated stores.
            pub(crate) fn in_core(self) -> Option<seriatim_kv::replication::LoggedBug> {
                match self {
                    $($(LoggedBug::$bug => Some(seriatim_kv::replication::LoggedBug::$core),)?)*
                    _ => None,
                }
            }
        }
    };
}

logged_bugs! {
    AbsentLeftOut, "absent-left-out", core = AbsentReplicasLeftOut:
        "a release does not wait for absent replicas",
    PrimaryConfirms, "primary-confirms", core = OnlyPrimaryConfirms:
        "only the primary confirms a position",
    FromUnchecked, "from-unchecked": "a step is applied to a partition that is below its start",
    ToUnchecked, "to-unchecked": "a step is applied to a partition that is beyond its end",
    SnapshotNotAwaited, "snapshot-not-awaited", core = SnapshotNotAwaited:
        "a read does not wait until the mirror is complete up to its snapshot",
    PositionUnchecked, "position-unchecked", core = PositionUnchecked:
        "a read accepts a partition that is behind the start of the mirror",
    StartAtRequest, "start-at-request", core = StartAsRequested:
        "a read compares a position with the start that the mirror had at its request",
    AddsRemovedEarly, "adds-removed-early", core = AddsRemovedWithFold:
        "adds are removed as soon as their fold is applied",
    FoldReadsStore, "fold-reads-store", core = FoldOnLaggingPartition:
        "a fold reads only the store",
    TombstoneApart, "tombstone-apart", core = TombstoneRemovedAlone:
        "a tombstone is removed without the versions below it",
    DeletionRemovedEarly, "deletion-removed-early", core = DeletionRemovedWithAdds:
        "the deletion of a counter is removed right after the counter's adds",
    PiecesOnePosition, "pieces-one-position", core = PiecesShareOnePosition:
        "the first step of a large entry has the position of the whole",
    TimelineIgnored, "timeline-ignored", core = TimelineIgnored:
        "a partition keeps its position across a restore",
    BoundUnrecorded, "bound-unrecorded", core = BoundIgnored:
        "a partition goes on after a restore, whatever it has removed",
    DependencyUnrecorded, "dependency-unrecorded", core = DependencyUnrecorded:
        "a full store removes rows for a delete that it has not applied, and does not record that",
    OverwritesBeyondBound, "overwrites-beyond-bound", core = OverwritesBeyondBound:
        "an applier overwrites with entries that the short bound has not reached",
    OverwriteKeepsBound, "overwrite-keeps-bound", core = OverwriteKeepsBound:
        "a step overwrites rows without raising the header's bound",
    ReaderIgnoresBound, "reader-ignores-bound", core = ReaderIgnoresBound:
        "a read accepts an answer whose bound is above its snapshot",
    AddsLeftOutEarly, "adds-left-out-early", core = AddsLeftOutEarly:
        "an applier leaves out adds whose fold the short bound has not reached",
    LeftOutUnrecorded, "left-out-unrecorded", core = LeftOutUnrecorded:
        "a step leaves out adds for a later fold, and does not record that",
    ReaderIgnoresLeftOut, "reader-ignores-left-out", core = ReaderIgnoresLeftOut:
        "an old snapshot reads the adds of a partition that has left some out",
    SharedScanIgnoresLeftOut, "shared-scan-ignores-left-out", core = SharedScanIgnoresLeftOut:
        "an old snapshot finds no adds in one scan for many counters, because a partition has left them out",
    OldSnapshotTakesFold, "old-snapshot-takes-fold", core = OldSnapshotTakesFold:
        "an old snapshot takes a fold with adds that it does not see",
    FoldOverwritesPut, "fold-overwrites-put", core = FoldOverwritesPut:
        "a prompt fold overwrites a put that has committed before it",
    FoldLacksLateAdd, "fold-lacks-late-add", core = CachedFoldLacksLateAdd:
        "a fold from the cache lacks an add that has committed out of order",
    DeleteKeepsOlder, "delete-keeps-older": "an overwriting delete leaves the row's older versions",
    LateOverwrite, "late-overwrite": "the overwrites of a step are made in a partition that is beyond its end",
    CacheIgnoresMirror, "cache-ignores-mirror", core = CacheIgnoresMirror:
        "the cache takes a row as it was read, although the mirror has a later version",
    CacheFromOld, "cache-from-old", core = CacheTakesOldSnapshots:
        "the cache takes a row from a snapshot that is before the start of the mirror",
    RangeKeepsDeleted, "range-keeps-deleted", core = CachedRangeKeepsDeleted:
        "a cached range of rows does not receive later deletes",
    SumIgnoresPuts, "sum-ignores-puts", core = CachedSumIgnoresPuts:
        "a cached counter does not receive later puts and deletes",
    SumSeenEarly, "sum-seen-early", core = CachedSumSeenEarly:
        "a cached counter gives its newest sum to older snapshots",
    ReverseSkipsRow, "reverse-skips-row", core = ReversePageSkipsRow:
        "a reverse scan leaves out the row between two pages",
    RangeDeleteUnchecked, "range-delete-unchecked":
        "a range delete is checked for conflicts only on its first key",
    DropUnmarked, "drop-unmarked", core = ClearingUnmarked:
        "a drop does not make the table's concurrent writers fail",
    DropSeenEarly, "drop-seen-early", core = ClearingSeenEarly:
        "a snapshot from before a drop reads the table's new generation",
    DroppedRowsStay, "dropped-rows-stay", core = ClearedRowsStay:
        "only the first pages of a dropped table's rows are removed",
    ExpiryBySnapshot, "expiry-by-snapshot", core = ExpiryBySnapshot:
        "a transaction judges expiry by its snapshot instead of its own pointer",
    ReaperUnchecked, "reaper-unchecked", core = ReaperUnchecked:
        "the reaper's delete does not conflict with a renewal",
    ReaperEarly, "reaper-early", core = ReaperEarly:
        "the reaper deletes a value as soon as its reminder is due",
    ReminderNotRenewed, "reminder-not-renewed", core = ReminderNotRenewed:
        "the reaper forgets a value that outlives its first reminder",
    ScanUnnoted, "scan-unnoted", core = ScanUnnoted:
        "a serializable scan is not checked for conflicts",
    StoppedScanUnnoted, "stopped-scan-unnoted", core = StoppedScanUnnoted:
        "a serializable scan that stops early counts as having read nothing",
    StoppedScanCoversAll, "stopped-scan-covers-all", core = StoppedScanCoversAll:
        "a serializable scan that stops early counts as having read its whole range",
    FeedRangesUnchecked, "feed-ranges-unchecked", core = FeedRangesUnchecked:
        "a validation against the feed overlooks the rows in a scanned range",
    FeedIdsUnchecked, "feed-ids-unchecked", core = FeedIdsUnchecked:
        "a validation against the feed overlooks the keys that the transaction writes",
    FeedDropsUnchecked, "feed-drops-unchecked", core = FeedDropsUnchecked:
        "a validation against the feed overlooks a drop",
    ValidationOverstated, "validation-overstated", core = ValidationOverstated:
        "a validation against the feed counts for later commits too",
    BasisOmitted, "basis-omitted", core = BasisOmitted:
        "a commit with a bound does not name the adds that it has counted",
    RoundAddsUncounted, "round-adds-uncounted", core = RoundAddsUncounted:
        "a bound does not count the adds of the earlier members of its round",
    RefusalCountsRound, "refusal-counts-round", core = RefusalCountsRound:
        "a member of a round is refused because of earlier members, which may never commit",
    InsertUntested, "insert-untested", core = InsertUntested:
        "an insert takes its key for absent",
    ExpectUndeclared, "expect-undeclared", core = ExpectUndeclared:
        "a commit does not lose to a change of a key that it expects",
    AppendByOwnPointer, "append-by-own-pointer", core = AppendByOwnPointer:
        "the number of an append counts from its own transaction's pointer",
    ReleaseByOldMap, "release-by-old-map", core = ReleaseByOldMap:
        "a client releases for a store without knowing all its partitions",
    ReleasesStand, "releases-stand", core = ReleasesStand:
        "a store that gains a partition does not hold the entries that the copy lacks",
    CopyUnconfirmed, "copy-unconfirmed", core = CopyUnconfirmed:
        "a copy is put into service before the replicas have it",
    CopyOfLagging, "copy-of-lagging", core = CopyOfLaggingSource:
        "a copy takes pages from a source that is behind the entries which it gets",
    DropKeepsHeader, "drop-keeps-header", core = DropKeepsHeader:
        "a copy can be read while it is emptied",
    HistoryBlockLost, "history-block-lost": "entries that the tail drops never reach the history",
    HistoryGapHidden, "history-gap-hidden": "the history goes on across entries that it lacks",
    HistoryDamageServed, "history-damage-served": "damage to the history passes its checksum",
    HistoryExpiresEarly, "history-expires-early": "the history ages by a clock that runs ahead",
    HistoryUnsynced, "history-unsynced": "an image is saved before the history is durable",
    HistoryNotOffered, "history-not-offered": "pages come only from the tail, so a store before it is refused",
    ReplicaStopsReleases, "replica-stops-releases": "an absent replica holds the tail although there is a history",
}

thread_local! {
    /// `Some` if every run has a logged database, with the injected bug if there is one.
    static FORCED: Cell<Option<Option<LoggedBug>>> = const { Cell::new(None) };
}

/// Gives all runs on this thread a logged database, with this bug.
pub(crate) fn force(bug: Option<LoggedBug>) {
    FORCED.set(Some(bug));
}

pub(crate) fn is_forced() -> bool {
    FORCED.get().is_some()
}

impl LoggedBug {
    pub(crate) fn injected() -> Option<LoggedBug> {
        FORCED.get().flatten()
    }

    pub(crate) fn is_injected(self) -> bool {
        LoggedBug::injected() == Some(self)
    }

    pub(crate) fn needs_cache(self) -> bool {
        use LoggedBug::*;
        let is_of_sums = matches!(self, SumIgnoresPuts | SumSeenEarly | FoldLacksLateAdd);
        is_of_sums || matches!(self, CacheIgnoresMirror | CacheFromOld | RangeKeepsDeleted)
    }

    pub(crate) fn needs_extended_calls(self) -> bool {
        self.focus().is_some() || matches!(self, LoggedBug::ReverseSkipsRow | LoggedBug::RangeDeleteUnchecked)
    }

    /// The work that exposes the bug, if that work is a drop, a deadline, a serializable scan or a condition.
    pub(crate) fn focus(self) -> Option<Work> {
        use LoggedBug::*;
        match self {
            DropUnmarked | DropSeenEarly | DroppedRowsStay | FeedDropsUnchecked => Some(Work::Clear),
            ExpiryBySnapshot | ReaperUnchecked | ReaperEarly | ReminderNotRenewed => Some(Work::Renew),
            ScanUnnoted | StoppedScanUnnoted | StoppedScanCoversAll => Some(Work::Comment),
            FeedRangesUnchecked | FeedIdsUnchecked | ValidationOverstated => Some(Work::Comment),
            BasisOmitted | RoundAddsUncounted | RefusalCountsRound | InsertUntested => Some(Work::Round),
            ExpectUndeclared | AppendByOwnPointer => Some(Work::Round),
            _ => None,
        }
    }

    /// Whether only a conflict index that forgets quickly exposes it.
    pub(crate) fn needs_small_index(self) -> bool {
        matches!(self, LoggedBug::FeedIdsUnchecked | LoggedBug::FeedDropsUnchecked | LoggedBug::ValidationOverstated)
    }

    pub(crate) fn needs_overwrites(self) -> bool {
        use LoggedBug::*;
        let is_of_stores = matches!(self, DeleteKeepsOlder | LateOverwrite);
        is_of_stores || matches!(self, OverwritesBeyondBound | OverwriteKeepsBound | ReaderIgnoresBound)
    }

    pub(crate) fn needs_prompt_folds(self) -> bool {
        use LoggedBug::*;
        matches!(
            self,
            AddsLeftOutEarly
                | LeftOutUnrecorded
                | ReaderIgnoresLeftOut
                | SharedScanIgnoresLeftOut
                | OldSnapshotTakesFold
                | FoldOverwritesPut
                | FoldLacksLateAdd
        )
    }

    pub(crate) fn needs_history(self) -> bool {
        use LoggedBug::*;
        let is_of_files = matches!(self, HistoryBlockLost | HistoryGapHidden | HistoryDamageServed | HistoryUnsynced);
        is_of_files || matches!(self, HistoryExpiresEarly | HistoryNotOffered | ReplicaStopsReleases)
    }

    /// Whether only a change of the stores exposes it.
    pub(crate) fn needs_moves(self) -> bool {
        use LoggedBug::*;
        matches!(self, ReleaseByOldMap | ReleasesStand | CopyUnconfirmed | CopyOfLagging | DropKeepsHeader)
    }

    /// Whether only a restore exposes it. Clusters are not restored.
    pub fn needs_restore(self) -> bool {
        use LoggedBug::*;
        matches!(self, TimelineIgnored | BoundUnrecorded | DependencyUnrecorded | LeftOutUnrecorded)
    }
}
