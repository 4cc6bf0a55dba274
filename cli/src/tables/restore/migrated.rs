//! Creates a database from the rows that `seriatim-migrate` has read. It gets a new sequencer and a new feed.

use std::error::Error;
use std::io::{self, Write};
use std::path::Path;

use serde::Serialize;
use seriatim_backup::lead::Lead;
use seriatim_console::output::Outcome;
use seriatim_kv::BoxError;
use seriatim_kv::backup::{BackupSource, EachEntry, EachRow, Extent};
use seriatim_migrate::{Format, OldDatabase, OlderBackup};
use seriatim_values::format::utc;

use super::RestoreArgs;
use super::moment::{DatedSource, Purpose, restore_source};
use super::target::Target;
use crate::tables::migrate::report::{Summary, with_progress};

/// An old database, with the time at which it had its rows.
struct Dated<'a> {
    old: &'a mut OldDatabase,
    at_ms: u64,
}

impl BackupSource for Dated<'_> {
    fn extent(&self) -> Extent {
        self.old.extent()
    }

    fn read_rows(&mut self, each: EachRow<'_>) -> Result<(), BoxError> {
        self.old.read_rows(each)
    }

    fn read_entries(&mut self, each: EachEntry<'_>) -> Result<(), BoxError> {
        self.old.read_entries(each)
    }
}

impl DatedSource for Dated<'_> {
    fn at_ms(&self) -> u64 {
        self.at_ms
    }

    fn lead(&self) -> Lead {
        Lead::default()
    }

    fn date_lead(&self) -> Lead {
        Lead::default()
    }

    fn records(&self) -> u64 {
        self.old.tables().map(|(_, size)| size.rows).sum()
    }
}

/// Creates an embedded database with the rows of `old` in a missing directory.
pub fn create_embedded(old: &mut OldDatabase, directory: &Path) -> Result<(), Box<dyn Error>> {
    let at_ms = old.extent().newest.ms_since_epoch();
    restore_source(
        &mut Dated { old, at_ms },
        Purpose::Migrating { had_feed: false },
        &Target { directory, stores: None },
    )
}

#[derive(Serialize)]
struct Report {
    #[serde(flatten)]
    summary: Summary,
    as_of_ms: u64,
    written: bool,
}

/// Verifies a backup of format 1, and restores it unless the command is a dry run.
pub fn restore_older(args: &RestoreArgs, backup: &OlderBackup, target: Option<Target<'_>>) -> Outcome {
    let as_of_ms = backup.as_of_ms();
    if args.replace {
        return Err("this backup has the older format, whose restore clients take for another database: leave out \
                    --replace, and restart the applications afterwards"
            .into());
    } else if args.at.is_some() {
        let time = utc(as_of_ms);
        return Err(format!("this backup has the older format, and only the moment {time}: leave out --at").into());
    }
    target.iter().try_for_each(Target::check)?;
    let mut old = with_progress(|progress| backup.database(args.database.as_deref(), progress))?;
    let target = target.filter(|_| !args.dry_run);
    if let Some(target) = &target {
        let had_feed = old.format() == Format::LoggedBackup;
        restore_source(&mut Dated { old: &mut old, at_ms: as_of_ms }, Purpose::Migrating { had_feed }, target)?;
    }
    let report = Report { summary: Summary::of(&old), as_of_ms, written: target.is_some() };
    args.output.finish(&report, |report, out| report.write(args, out))
}

impl Report {
    fn write(&self, args: &RestoreArgs, out: &mut dyn Write) -> io::Result<()> {
        let done = if self.written { "restored" } else { "would restore" };
        writeln!(out, "{done} database {} as of {}", self.summary.database_id, utc(self.as_of_ms))?;
        self.summary.write(out)?;
        writeln!(out, "the database gets a new sequencer and a new feed, so its consumers must copy the tables again")?;
        let Some(to) = args.to.as_deref().filter(|_| self.written) else {
            return writeln!(out, "no damage found; nothing was written");
        };
        let stores = args.stores.as_ref().map(|file| format!(" --stores {}", file.display())).unwrap_or_default();
        writeln!(out, "next:  seriatim tables serve --data {}{stores}", to.display())
    }
}
