//! The state of one run of a change of the stores, and the holder that keeps entries for its copy.

use std::ops::ControlFlow;
use std::time::Duration;

use seriatim_core::StoreName;
use seriatim_core::feed::{FeedError, FeedPosition, FeedRequest, Release};

use crate::error::Error;
use crate::logged::Logged;
use crate::logged::io::Io;
use crate::logged::moves::change::{MoveError, Moved};
use crate::store::StoreError;

/// The consumer that all movers share. One that loses its entries copies the partition again.
pub const MOVE_HOLDER: &str = "seriatim-move";

/// Why a step did not reach its end.
pub(crate) enum Halt {
    /// The map, the feed or a copy has changed under it. The mover looks again.
    Setback,
    /// By the caller.
    Stopped,
    Failed(Error),
}

impl Halt {
    /// For a call to a copy, which a failover or another mover may have taken away.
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

impl From<MoveError> for Halt {
    fn from(error: MoveError) -> Halt {
        Halt::Failed(error.into())
    }
}

pub(crate) struct Mover<'a, I> {
    pub db: &'a Logged,
    pub io: &'a I,
    pub moved: Moved,
    pub has_begun: bool,
    /// The map in which this mover has announced a move that it has not yet begun to copy.
    pub announced: Option<u64>,
    /// Since the last partition has moved.
    pub setbacks: u32,
    progress: &'a mut dyn FnMut(&Moved) -> ControlFlow<()>,
    /// When the holder is next advanced.
    release_due: Duration,
}

fn holder() -> StoreName {
    StoreName::new(MOVE_HOLDER).expect("a short name")
}

impl<'a, I: Io> Mover<'a, I> {
    pub fn new(
        db: &'a Logged,
        io: &'a I,
        moved: Moved,
        progress: &'a mut dyn FnMut(&Moved) -> ControlFlow<()>,
    ) -> Mover<'a, I> {
        Mover { db, io, moved, has_begun: false, announced: None, setbacks: 0, progress, release_due: Duration::ZERO }
    }

    pub fn report(&mut self) -> Result<(), Halt> {
        if (self.progress)(&self.moved).is_break() { Err(Halt::Stopped) } else { Ok(()) }
    }

    /// Returns a position after which the entries are kept from now on.
    pub async fn begin_hold(&mut self) -> Result<FeedPosition, Halt> {
        self.hold(self.db.refresh(self.io).await?).await?;
        self.release_due = self.io.now() + self.db.settings.release_every;
        // The holder of another mover may be further.
        Ok(self.db.refresh(self.io).await?)
    }

    async fn hold(&self, from: FeedPosition) -> Result<(), Error> {
        let (feed, from) = (self.db.manifest.feed(), Some(from));
        self.io.feed(FeedRequest::Hold { feed, holder: holder(), from, limits: None }).await.map(drop)
    }

    /// Now and then, releases the entries that the copy has.
    pub async fn advance_hold(&mut self, to: FeedPosition) -> Result<(), Halt> {
        if self.io.now() < self.release_due {
            return Ok(());
        }
        self.release_due = self.io.now() + self.db.settings.release_every;
        let release =
            Release { feed: self.db.manifest.feed(), holder: holder(), to, replicas: 0, confirmed: 0, map: 0 };
        match self.io.feed(FeedRequest::Release(release)).await {
            Err(Error::Feed(FeedError::Dropped { .. } | FeedError::UnknownHolder(_))) => Ok(self.hold(to).await?),
            released => Ok(released.map(drop)?),
        }
    }

    pub async fn end_hold(&self) -> Result<(), Error> {
        self.io.feed(FeedRequest::RemoveHolder { feed: self.db.manifest.feed(), holder: holder() }).await.map(drop)
    }
}
