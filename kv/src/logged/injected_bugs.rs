//! Injected bugs, with which the simulator shows that it would detect such bugs.
//!
//! The core calls the hooks in this file and names no bug. Each hook changes nothing unless `Settings::bug` is set.

use seriatim_core::feed::FeedPosition;
use seriatim_core::{CommitNumber, StoreName, WritePointer};

use super::feed::entry::{Decoded, Write};
use super::garbage::{Item, Listed};
use crate::store::partitions::{Confirmation, Header, Partition, Position, Reach};

/// A deliberate bug of a logged database.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum LoggedBug {
    /// A release needs only the replicas that the primary sees.
    AbsentReplicasLeftOut,
    /// A release needs no replica.
    OnlyPrimaryConfirms,
    /// A read does not wait until the mirror has its snapshot.
    SnapshotNotAwaited,
    /// A read accepts a partition at any position.
    PositionUnchecked,
    /// A read compares the position with the mirror's start as it was at the request.
    StartAsRequested,
    /// Adds are removed as soon as their fold is applied, so a failover between the two calls of a read hides both.
    AddsRemovedWithFold,
    /// A fold reads the partition alone, however far it lags.
    FoldOnLaggingPartition,
    /// A tombstone is removed without the versions below it.
    TombstoneRemovedAlone,
    /// The first step of a large entry has the position of the whole entry.
    PiecesShareOnePosition,
    /// A partition keeps its position and its versions after a restore.
    TimelineIgnored,
    /// A partition goes on after a restore, whatever it has removed.
    BoundIgnored,
    /// The cache takes a row as it was read, although the mirror has followed past a later version.
    CacheIgnoresMirror,
    /// The cache takes rows from a snapshot that lacks entries which the mirror has dropped.
    CacheTakesOldSnapshots,
    /// A release speaks for the partitions that the client knew before it asked for the map.
    ReleaseByOldMap,
    /// A store that gains a partition does not take back its releases.
    ReleasesStand,
    /// A copy is put into service without a confirmation.
    CopyUnconfirmed,
    /// A copy takes pages from a source that is behind the entries which it gets.
    CopyOfLaggingSource,
    /// A copy keeps its header while it is emptied.
    DropKeepsHeader,
    /// A store removes rows for a delete that it has not applied, and does not record that.
    DependencyUnrecorded,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Hooks(pub Option<LoggedBug>);

impl Hooks {
    fn has(self, bug: LoggedBug) -> bool {
        self.0 == Some(bug)
    }

    /// Hook for a store's confirmation.
    pub fn confirmation(self, mut confirmation: Confirmation, recorded: u32) -> Confirmation {
        let has_present = self.has(LoggedBug::AbsentReplicasLeftOut) && confirmation.confirmed >= confirmation.replicas;
        if has_present || self.has(LoggedBug::OnlyPrimaryConfirms) {
            confirmation.confirmed = confirmation.replicas.max(recorded);
        }
        confirmation
    }

    /// Hook for the commit number that a read waits for.
    pub fn awaited(self, csn: CommitNumber) -> CommitNumber {
        if self.has(LoggedBug::SnapshotNotAwaited) { CommitNumber(0) } else { csn }
    }

    /// Hook before a read's request: what to take for the mirror's start when the answer is there.
    pub fn start_at_request(self, start: impl FnOnce() -> CommitNumber) -> Option<CommitNumber> {
        match self.0? {
            LoggedBug::PositionUnchecked => Some(CommitNumber(0)),
            LoggedBug::StartAsRequested => Some(start()),
            _ => None,
        }
    }

    /// Hook for the entries that a row which enters the cache is known to have.
    pub fn cached_up_to(self, csn: CommitNumber) -> CommitNumber {
        if self.has(LoggedBug::CacheIgnoresMirror) { CommitNumber(u64::MAX) } else { csn }
    }

    /// Hook for the oldest snapshot from which the cache takes rows.
    pub fn cache_start(self, start: CommitNumber) -> CommitNumber {
        if self.has(LoggedBug::CacheTakesOldSnapshots) { CommitNumber(0) } else { start }
    }

    /// Hook for the transaction that a garbage record waits for.
    pub fn writer(self, entry: &Decoded, write: &Write) -> WritePointer {
        if self.has(LoggedBug::AddsRemovedWithFold) { write.version } else { entry.tx }
    }

    pub fn fold_uses_mirror(self) -> bool {
        !self.has(LoggedBug::FoldOnLaggingPartition)
    }

    /// Hook for the removal of what a version hides.
    pub fn reach(self, item: &Item, reach: Reach) -> Reach {
        if self.has(LoggedBug::TombstoneRemovedAlone) && item.kind == Listed::Tombstone { Reach::Only } else { reach }
    }

    /// Hook for the position of a step that ends within an entry.
    pub fn within(self, entry: &Decoded, to: Position) -> Position {
        if self.has(LoggedBug::PiecesShareOnePosition) { Position { csn: entry.csn, writes: 0 } } else { to }
    }

    /// Hook for the first header that a partition gets on its way to `goal` after a restore.
    pub fn forked(self, stored: Header, begun: Header, goal: Header) -> Header {
        if self.has(LoggedBug::TimelineIgnored) { Header { timeline: goal.timeline, ..stored } } else { begun }
    }

    /// Hook for the partitions that a release speaks for.
    pub fn released(self, known: Vec<Partition>, current: Vec<Partition>) -> Vec<Partition> {
        if self.has(LoggedBug::ReleaseByOldMap) { known } else { current }
    }

    /// Hook for the store that gains a partition, and the position of its copy.
    pub fn gains(self, gains: (StoreName, FeedPosition)) -> Option<(StoreName, FeedPosition)> {
        (!self.has(LoggedBug::ReleasesStand)).then_some(gains)
    }

    pub fn confirms_copy(self) -> bool {
        !self.has(LoggedBug::CopyUnconfirmed)
    }

    /// Hook for the position that each page of a copy's source must have reached.
    pub fn copied(self, first: FeedPosition) -> FeedPosition {
        if self.has(LoggedBug::CopyOfLaggingSource) { FeedPosition { csn: CommitNumber(0), ..first } } else { first }
    }

    pub fn records_dependency(self) -> bool {
        !self.has(LoggedBug::DependencyUnrecorded)
    }

    pub fn empties_whole_copy(self) -> bool {
        self.has(LoggedBug::DropKeepsHeader)
    }

    /// Hook for the bound that is compared with a restore.
    pub fn bound(self, header: &Header) -> WritePointer {
        if self.has(LoggedBug::BoundIgnored) { WritePointer(0) } else { header.bound }
    }
}
