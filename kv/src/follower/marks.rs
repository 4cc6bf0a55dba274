//! The marks of runs in the positions that applications get (`core/src/runs.rs`).
//!
//! The database's own followers use plain positions: what they store goes back together with the data.

use std::sync::Arc;

use seriatim_core::Runs;
use seriatim_core::feed::{FeedError, FeedId, FeedPosition};

use super::end;
use crate::db::Db;
use crate::error::Error;
use crate::sequencer::registry::Entries;

/// The runs by which a follower marks and checks positions. The default leaves positions plain.
#[derive(Default)]
pub(crate) struct Marks {
    runs: Option<Arc<Runs>>,
    /// Whether the sequencer is in another process, and so may start again.
    may_change: bool,
}

impl Db {
    /// Asks the sequencer for the runs that it remembers.
    pub(crate) fn ask_for_runs(&self) -> Result<Arc<Runs>, Error> {
        let entries = Entries::of(self.stores().sequencer()).map_err(Error::Transport)?;
        Ok(Arc::new(Runs::of(entries.names())))
    }

    /// A position as applications get it.
    pub(crate) fn marked(&self, position: FeedPosition) -> FeedPosition {
        self.backend().own_runs.get().map_or(position, |runs| runs.marked(position))
    }
}

impl Marks {
    /// The marks of an embedded database in this process, and otherwise none.
    pub fn own(db: &Db) -> Marks {
        Marks { runs: db.backend().own_runs.get().cloned(), may_change: false }
    }

    /// The marks of an embedded database, also if another process has opened it.
    pub fn of(db: &Db) -> Result<Marks, Error> {
        if db.backend().own_runs.get().is_some() {
            return Ok(Marks::own(db));
        }
        let runs = Some(db.ask_for_runs()?).filter(|runs| !runs.is_empty());
        Ok(Marks { may_change: runs.is_some(), runs })
    }

    /// Whether the sequencer has started again since the last call. Its answers in between may then be of either run.
    pub fn renew(&mut self, db: &Db) -> Result<bool, Error> {
        if !self.may_change {
            return Ok(false);
        }
        let runs = Some(db.ask_for_runs()?);
        Ok(std::mem::replace(&mut self.runs, runs) != self.runs)
    }

    pub fn marked(&self, position: FeedPosition) -> FeedPosition {
        self.runs.as_ref().map_or(position, |runs| runs.marked(position))
    }

    /// Marks the position in a refusal of the feed, from which the application may go on.
    pub fn marked_in(&self, mut error: Error) -> Error {
        if let Error::Feed(
            FeedError::Forked { at, .. }
            | FeedError::Restored { at, .. }
            | FeedError::BeforeTail { start: at }
            | FeedError::Dropped { start: at, .. }
            | FeedError::Ahead { end: at },
        ) = &mut error
        {
            *at = self.marked(*at);
        }
        error
    }

    /// Refuses a position whose commit was undone when the data directory went back to a snapshot.
    pub fn check(&self, db: &Db, feed: FeedId, position: FeedPosition) -> Result<(), Error> {
        match &self.runs {
            Some(runs) if runs.marked(position) != position => {
                Ok(runs.check(position, end(db.stores().sequencer(), feed)?.timeline)?)
            }
            _ => Ok(()),
        }
    }
}
