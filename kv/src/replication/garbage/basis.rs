//! The facts from the sequencer and the database that decide which versions a collection of garbage may remove.

use seriatim_core::feed::Timeline;
use seriatim_core::{CleanBound, WritePointer};

use crate::error::Error;
use crate::replication::io::Io;
use crate::replication::reads::merged::{StoredKind, stored_kinds};
use crate::replication::{Replicator, Settings};
use crate::rows::expiry::expiry_time;
use crate::store::partitions::{Header, Partition, Position, Removal, Step};

/// An atomic write of removals is this many times smaller than an atomic write of new entries. Readers have to wait for
/// the store's current write, whereas nothing waits for removals.
const STEP_DIVISOR: usize = 4;

/// The number of removals at which one atomic write to a partition is full.
pub(crate) fn removals_max(settings: &Settings) -> usize {
    settings.step_rows.div_ceil(STEP_DIVISOR)
}

/// The facts that decide which versions may be removed. They are read once, at the start of a collection of garbage.
pub(crate) struct Basis {
    /// The write pointers up to which the sequencer allows cleaning. Of a row's versions up to `bounds.visible`,
    /// readers need only the newest.
    pub bounds: CleanBound,
    /// The time by which values have expired for every reader.
    pub expiry_time: WritePointer,
    /// The feed's timeline when the bounds were read. A restore of the sequencer begins another timeline, on which the
    /// bounds do not hold, so every removal names this timeline and a partition on another refuses it.
    pub timeline: Timeline,
    /// The tables whose table kind is stored in the database. A table kind includes the table's time to live.
    pub kinds: Vec<StoredKind>,
}

impl Basis {
    pub async fn read(db: &Replicator, io: &impl Io) -> Result<Basis, Error> {
        let mut bounds = io.clean_bound().await?;
        let snapshot = io.snapshot().await?;
        // The later snapshot sees all commits up to `settled()`. `bounds.visible` is above that only if the sequencer
        // was restored between the two requests. The bound then belongs to the old timeline, and must be lowered.
        bounds.visible = bounds.visible.min(snapshot.settled());
        let timeline = db.cover(io, &snapshot).await?;
        let kinds = stored_kinds(db.reader(io, &snapshot)).await?;
        Ok(Basis { bounds, expiry_time: expiry_time(&snapshot, bounds.visible), timeline, kinds })
    }

    /// An atomic write that only removes versions, and leaves the partition's position as it is. The store refuses the
    /// write if the partition is below the position `from`. The removals rely on every snapshot seeing all commits up
    /// to `bound`.
    pub fn removal_step<'a>(
        &self,
        partition: Partition,
        from: Position,
        removals: Vec<Removal<'a>>,
        bound: WritePointer,
    ) -> Step<'a> {
        Step {
            partition,
            timeline: self.timeline,
            from,
            to: from,
            puts: Vec::new(),
            overwrites: Vec::new(),
            removals,
            bound,
        }
    }

    /// Whether a partition with this header accepts a write from [`Basis::removal_step`] that names the position
    /// `from`.
    pub fn accepts(&self, header: Option<Header>, from: Position) -> bool {
        header.is_some_and(|header| header.timeline == self.timeline && header.position >= from)
    }

    /// Whether values may be removed because they are older than this table's time to live. See [`may_expire_at`].
    pub fn may_expire_by(&self, kind: &StoredKind) -> bool {
        may_expire_at(kind.version, self.bounds.visible)
    }
}

/// Whether a time to live that was stored under `kind_version` may remove values at the visibility bound `visible`.
///
/// A restore of the sequencer may undo a recent change of the time to live. So the removal waits until every snapshot
/// sees that change. The partition records `visible` with the removal, and is refused if the sequencer is later
/// restored to an earlier point.
pub(super) fn may_expire_at(kind_version: WritePointer, visible: WritePointer) -> bool {
    kind_version <= visible
}
