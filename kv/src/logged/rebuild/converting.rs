//! Gives up the rows that damage to the embedded store has cost during a conversion.
//!
//! Such a database has no feed yet, so no history or backup can repair single rows. The conversion goes neither forward
//! nor back until an operator has accepted the loss. Its next attempt makes the copy anew.

use super::report::{Outcome, Plan, RebuildError, Rebuilt, Request};
use crate::db::Db;
use crate::logged::blocking::io::Blocking;
use crate::logged::setup::conversion::{Parts, Stage};
use crate::read::lost::LostKeys;
use crate::read::ready;
use crate::store::partitions::{LocalFiles, LostRange};

/// The lost ranges of a database whose conversion can still be cancelled.
pub(super) struct ConversionLoss<'a> {
    files: &'a dyn LocalFiles,
    lost: Vec<LostRange>,
    pub plan: Plan,
}

impl ConversionLoss<'_> {
    /// Returns `None` for any other database, and if a store fails. The ordinary search then reports that failure.
    pub fn find(db: &Db) -> Option<ConversionLoss<'_>> {
        let files = db.local_files()?;
        let lost = Some(files.damage().lost).filter(|lost| !lost.is_empty())?;
        let io = Blocking::of(db.shards(), &db.backend().coordinator);
        let parts = ready(Parts::read(&io, &io.names())).ok().filter(|parts| parts.stage() == Stage::Copying)?;
        let manifest = parts.manifest()?;
        let plan = Plan {
            database: manifest.identity.database,
            partitions: manifest.places.len(),
            damaged: lost.iter().map(LostKeys::of).collect(),
            may_lack_damaged_rows: true,
            ..Plan::default()
        };
        Some(ConversionLoss { files, lost, plan })
    }

    pub fn end(self, request: &Request<'_>) -> Result<Rebuilt, RebuildError> {
        if !request.accepts_loss {
            return Err(RebuildError::Converting);
        }
        self.lost.iter().try_for_each(|range| self.files.end_loss(range.loss))?;
        Ok(Rebuilt { outcome: Outcome::Done, plan: self.plan, has_filled: true, ..Rebuilt::default() })
    }
}
