//! What `tables backup` prints.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use serde::Serialize;
use seriatim_values::format::size;

use super::catalog::Catalog;
use super::copying::Copied;
use super::ranges::{Damage, Range, ranges_of};
use super::retention::Reason;

#[derive(Serialize, Debug)]
pub struct Report {
    pub directory: PathBuf,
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
    pub fn of(directory: &Path, database: u64, catalog: Option<&Catalog>) -> Report {
        let newest = catalog.and_then(|catalog| catalog.restorable().next_back());
        Report {
            directory: directory.to_owned(),
            database_id: format!("{database:016x}"),
            dry_run: false,
            kept_by_another_process: false,
            copy_due: None,
            copy: None,
            entries: 0,
            pruned_bytes: 0,
            bytes: catalog.map_or(0, Catalog::bytes),
            restorable: newest.and_then(|stretch| ranges_of(stretch, &Damage::new()).pop()),
        }
    }

    pub fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        let directory = self.directory.display();
        if self.dry_run {
            match self.copy_due {
                Some(reason) => writeln!(out, "would copy the tables to {directory}, because {}", reason.explain())?,
                None => writeln!(out, "would append the new commits to {directory}")?,
            }
        } else if self.kept_by_another_process {
            writeln!(out, "another process writes the backup in {directory}, and has brought it up to date")?;
        } else {
            if let Some(Copied { reason, rows, bytes }) = self.copy {
                writeln!(out, "copied {rows} rows into {}, because {}", size(bytes), reason.explain())?;
            }
            writeln!(out, "appended {} commits", self.entries)?;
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
