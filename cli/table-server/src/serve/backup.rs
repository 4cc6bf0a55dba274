//! The flags with which a table server keeps a backup of its database.

use std::error::Error;
use std::path::Path;

use clap::Args;
use seriatim_backup::Location;
use seriatim_backup::background::{self, Background};
use seriatim_backup::retention::Age;
use seriatim_backup::settings::{LAG_DEFAULT, Settings};
use seriatim_kv::Db;

/// The flags of `tables serve` for its backup.
#[derive(Args)]
pub struct BackgroundArgs {
    /// Keep a backup in this directory, or at s3://BUCKET/PATH, from which any moment can be restored
    #[arg(long, value_name = "BACKUP")]
    backup_to: Option<Location>,
    /// How long the moments of that backup stay restorable, such as 7d or 12h
    #[arg(long, value_name = "AGE", default_value = "7d")]
    backup_keep: Age,
    /// The time within which each commit is to be in that backup, such as 2s or 1m. A longer time saves requests
    #[arg(long, value_name = "TIME", default_value = LAG_DEFAULT)]
    backup_lag: Age,
}

impl BackgroundArgs {
    pub fn location(&self) -> Option<&Location> {
        self.backup_to.as_ref()
    }

    /// Refuses a location that is a mistake for a server with this data directory.
    pub fn check(&self, data: &Path) -> Result<(), Box<dyn Error>> {
        self.location().map_or(Ok(()), |location| background::check_at_start(location, data))
    }

    /// Fails if a new database would stand beside the backup of an earlier one.
    pub fn check_new_database(&self) -> Result<(), String> {
        self.location().map_or(Ok(()), background::check_new_database)
    }

    /// Starts the thread, if the flags ask for a backup.
    pub fn start(&self, db: &Db) -> Result<Option<Background>, Box<dyn Error>> {
        let Some(location) = self.location() else { return Ok(None) };
        let (keep, lag_max) = (Some(self.backup_keep), self.backup_lag.duration());
        Ok(Some(Background::start(db, Settings { keep, lag_max, ..Settings::of(location) })?))
    }
}
