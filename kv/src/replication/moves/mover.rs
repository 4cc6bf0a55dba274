//! The state of a mover, which adds or removes one store, and the reasons for which its work can halt.
//!
//! While a partition is being copied, the new copy needs the entries that are committed meanwhile. The mover therefore
//! registers as a consumer of the feed, a *holder*, for which the sequencer keeps entries until they are released.

use std::ops::ControlFlow;
use std::time::Duration;

use seriatim_core::StoreName;
use seriatim_core::feed::{FeedError, FeedPosition, FeedRequest, Release};

use crate::error::Error;
use crate::replication::Replicator;
use crate::replication::draft::DraftError;
use crate::replication::io::Io;
use crate::replication::moves::change::{MoveError, Moved};
use crate::store::StoreError;

/// The name of the feed's consumer for which the sequencer keeps entries while a partition is copied to another store.
/// All moves share this consumer. If the sequencer drops entries that a move still needs, the move copies the partition
/// again.
pub const MOVE_HOLDER: &str = "seriatim-move";

/// The reason why a stage of a partition's move, such as copying or switching, did not reach its end.
pub(crate) enum Halt {
    /// Another mover, a failover or a restore has changed the map, the feed or a copy of the partition during the
    /// stage. The mover reads the map again, and continues from what it finds.
    Setback,
    /// The caller's progress function has asked to stop. The change stays unfinished, and can be run again later.
    Stopped,
    /// A call to the sequencer or to a store has failed, or the change is not possible.
    Failed(Error),
}

impl Halt {
    /// Converts the error of a call to a copy of a partition. If the copy is missing or too far behind, a failover or
    /// another mover may have taken it away, so the mover starts over instead of failing.
    pub fn of_copy(error: Error) -> Halt {
        match error.mismatch() {
            Some(crate::Mismatch::PartitionMissing { .. } | crate::Mismatch::PartitionBehind { .. }) => Halt::Setback,
            _ => error.into(),
        }
    }
}

impl From<Error> for Halt {
    fn from(error: Error) -> Halt {
        use FeedError::{BeforeTail, Forked, MapChanged, UnknownHolder};
        match error {
            Error::Feed(MapChanged | BeforeTail { .. } | Forked { .. } | UnknownHolder(_)) => Halt::Setback,
            error => Halt::Failed(error),
        }
    }
}

impl From<StoreError> for Halt {
    fn from(error: StoreError) -> Halt {
        Halt::Failed(error.into())
    }
}

impl From<DraftError> for Halt {
    fn from(error: DraftError) -> Halt {
        match error {
            DraftError::Lost { .. } => Halt::Setback,
            DraftError::Store(error) => error.into(),
        }
    }
}

impl From<MoveError> for Halt {
    fn from(error: MoveError) -> Halt {
        Halt::Failed(error.into())
    }
}

/// One run of a change of the stores. Its state only saves work and reports progress: everything that the next mover
/// needs after a crash is in the map and in the partitions' headers.
///
/// `transfer.rs`, `copy.rs` and `compare.rs` have the methods for the stages of a move.
pub(crate) struct Mover<'a, I> {
    pub db: &'a Replicator,
    pub io: &'a I,
    /// The progress so far, which is passed to the caller's progress function and becomes the result.
    pub moved: Moved,
    /// Whether this mover has written the change into the map, or has found that this is not necessary.
    pub has_begun: bool,
    /// The ID of the map in which this mover has announced a partition's move, until the mover begins to copy. While
    /// that map is current, the mover copies at once, without first watching whether another mover is at work on the
    /// copy.
    pub announced: Option<u64>,
    /// How often this mover has had to start a stage over ([`Halt::Setback`]) since a partition last finished moving.
    pub setbacks: u32,
    progress: &'a mut dyn FnMut(&Moved) -> ControlFlow<()>,
    /// When the mover next tells the sequencer which entries the new copy no longer needs.
    release_due: Duration,
}

fn holder() -> StoreName {
    StoreName::new(MOVE_HOLDER).expect("a short name")
}

impl<'a, I: Io> Mover<'a, I> {
    pub fn new(
        db: &'a Replicator,
        io: &'a I,
        moved: Moved,
        progress: &'a mut dyn FnMut(&Moved) -> ControlFlow<()>,
    ) -> Mover<'a, I> {
        Mover { db, io, moved, has_begun: false, announced: None, setbacks: 0, progress, release_due: Duration::ZERO }
    }

    /// Calls the caller's progress function, and fails with [`Halt::Stopped`] if that function asks to stop.
    pub fn report(&mut self) -> Result<(), Halt> {
        if (self.progress)(&self.moved).is_break() { Err(Halt::Stopped) } else { Ok(()) }
    }

    /// Asks the sequencer to keep new entries for the copy that is being made. Returns a position after which the
    /// sequencer keeps all entries from now on.
    pub async fn begin_hold(&mut self) -> Result<FeedPosition, Halt> {
        let end = self.db.refresh(self.io).await?;
        self.hold(end).await?;
        self.release_due = self.io.now() + self.db.settings.release_every;
        // All movers share one consumer, which another mover may already have advanced beyond `end`. So only the
        // entries after the feed's present end are certain to be kept.
        Ok(self.db.refresh(self.io).await?)
    }

    async fn hold(&self, from: FeedPosition) -> Result<(), Error> {
        let feed = self.db.manifest.feed();
        self.io.feed(FeedRequest::Hold { feed, holder: holder(), from: Some(from), limits: None }).await?;
        Ok(())
    }

    /// Tells the sequencer that the new copy has the entries up to `to`, so that they need not be kept for the copy any
    /// more. Does nothing if the last such request was recent. If the sequencer has stopped keeping entries for moves,
    /// by itself or at another mover's request, this call asks it to keep them again.
    pub async fn advance_hold(&mut self, to: FeedPosition) -> Result<(), Halt> {
        if self.io.now() < self.release_due {
            return Ok(());
        }
        self.release_due = self.io.now() + self.db.settings.release_every;
        let release =
            Release { feed: self.db.manifest.feed(), holder: holder(), to, replicas: 0, confirmed: 0, map: 0 };
        match self.io.feed(FeedRequest::Release(release)).await {
            Ok(_) => Ok(()),
            Err(Error::Feed(FeedError::Dropped { .. } | FeedError::UnknownHolder(_))) => Ok(self.hold(to).await?),
            Err(error) => Err(error.into()),
        }
    }

    /// Tells the sequencer that it need not keep any entries for a new copy any more.
    pub async fn end_hold(&self) -> Result<(), Error> {
        self.io.feed(FeedRequest::RemoveHolder { feed: self.db.manifest.feed(), holder: holder() }).await?;
        Ok(())
    }
}
