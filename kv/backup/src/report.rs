//! What `tables backup` prints.

use std::io::{self, Write};

use serde::Serialize;
use seriatim_values::format::size;

use crate::catalog::Catalog;
use crate::copying::Copied;
use crate::location::Location;
use crate::ranges::{Range, ranges_of};
use crate::retention::Reason;

#[derive(Serialize, Debug)]
pub struct Report {
    /// The backup's directory, or its address in a bucket.
    pub directory: String,
    pub database_id: String,
    pub dry_run: bool,
    /// Whether another process writes the backup, so that the command has only waited for it.
    pub kept_by_another_process: bool,
    /// Why a dry run would take a copy.
    pub copy_due: Option<Reason>,
    pub copy: Option<Copied>,
    /// The commits that were appended.
    pub entries: u64,
    pub pruned_bytes: u64,
    /// The size of the whole backup.
    pub bytes: u64,
    /// The newest range of moments that can be restored.
    pub restorable: Option<Range>,
}

impl Report {
    /// The report of a command that has done nothing to a backup, which may not exist yet.
    pub fn of(location: &Location, database: u64, catalog: Option<&Catalog>) -> Report {
        let newest_range = |catalog: &Catalog| ranges_of(catalog.restorable().next_back()?, &catalog.damage).pop();
        Report {
            directory: location.to_string(),
            database_id: format!("{database:016x}"),
            dry_run: false,
            kept_by_another_process: false,
            copy_due: None,
            copy: None,
            entries: 0,
            pruned_bytes: 0,
            bytes: catalog.map_or(0, Catalog::bytes),
            restorable: catalog.and_then(newest_range),
        }
    }

    pub fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        let directory = &self.directory;
        if self.dry_run {
            match self.copy_due {
                Some(reason) => writeln!(out, "would copy the tables to {directory}, because {}", reason.explain())?,
                None => writeln!(out, "would append the new commits to {directory}")?,
            }
        } else {
            if let Some(Copied { reason, rows, bytes }) = self.copy {
                writeln!(out, "copied {rows} rows into {}, because {}", size(bytes), reason.explain())?;
            }
            if self.kept_by_another_process {
                writeln!(
                    out,
                    "another process writes the backup in {directory}, and has brought it up to date; it prunes by its own settings"
                )?;
            } else {
                writeln!(out, "appended {} commits", self.entries)?;
            }
        }
        if self.pruned_bytes > 0 {
            let verb = if self.dry_run { "would prune" } else { "pruned" };
            writeln!(out, "{verb} {}", size(self.pruned_bytes))?;
        }
        match self.restorable {
            Some(range) => {
                writeln!(out, "{directory} has {}, and restores any moment from {range}", size(self.bytes))
            }
            None => Ok(()),
        }
    }
}
