//! What `seriatim tables migrate` prints: the tables, what stays behind, and the operator's next commands.

use std::io::{self, Write};
use std::path::{Path, PathBuf};

use serde::Serialize;
use seriatim_console::output::{escape, quoted};
use seriatim_core::WritePointer;
use seriatim_database::progress::Progress;
use seriatim_kv::backup::BackupSource;
use seriatim_kv::salvage::MOVED_STORES_FILE;
use seriatim_migrate::{Format, KEPT_FOLDER, OldDatabase};
use seriatim_values::format::size;

use super::MigrateArgs;

/// What a row takes in addition to its key and value in Redis, which needs the most.
const ROW_OVERHEAD_BYTES: u64 = 200;

/// Where the old database is.
pub enum Source {
    Directory { data: PathBuf, has_moved: bool },
    Stores { sequencer: String },
}

/// The contents of an old database.
#[derive(Serialize)]
pub struct Summary {
    pub database_id: String,
    tables: Vec<TableSummary>,
    /// An estimate of the room that the rows take in the new stores.
    needed_bytes: u64,
    /// What is not copied: values outside all tables, adds to tables without counters, and batches that are no rows.
    foreign_rows: u64,
    tables_with_stray_adds: Vec<String>,
    foreign_batches: Vec<String>,
}

#[derive(Serialize)]
struct TableSummary {
    table: String,
    /// Each add to a counter is a row, and so is an expired value.
    rows: u64,
    bytes: u64,
}

#[derive(Serialize)]
pub struct Report {
    /// `direct` or `layout 1`. This and the summary are missing if an earlier attempt has done all the reading.
    found: Option<&'static str>,
    #[serde(flatten)]
    summary: Option<Summary>,
    /// What the old sequencer still has of a direct database.
    stale_registrations: Vec<String>,
    stale_batches: Vec<String>,
    written: bool,
    #[serde(skip)]
    keeps_feed: bool,
    #[serde(skip)]
    source: Source,
    #[serde(skip)]
    backup: Option<String>,
}

fn texts(pointers: &[WritePointer]) -> Vec<String> {
    pointers.iter().map(ToString::to_string).collect()
}

impl Summary {
    pub fn of(old: &OldDatabase) -> Summary {
        let tables =
            old.tables().map(|(name, size)| TableSummary { table: name.into(), rows: size.rows, bytes: size.bytes });
        let tables = Vec::from_iter(tables);
        let leftovers = old.leftovers();
        Summary {
            database_id: format!("{:016x}", old.extent().database),
            needed_bytes: tables.iter().map(|table| table.bytes + table.rows * ROW_OVERHEAD_BYTES).sum(),
            tables,
            foreign_rows: leftovers.foreign_rows,
            tables_with_stray_adds: leftovers.tables_with_stray_adds.clone(),
            foreign_batches: texts(&leftovers.foreign_batches),
        }
    }

    pub fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        for TableSummary { table, rows, bytes } in &self.tables {
            writeln!(out, "  table {}: {rows} stored rows, {}", quoted(table), size(*bytes))?;
        }
        if self.foreign_rows > 0 {
            writeln!(out, "left out: {} stored values that belong to no table", self.foreign_rows)?;
        }
        for table in &self.tables_with_stray_adds {
            writeln!(out, "left out: the adds to table {}, which has no counters", quoted(table))?;
        }
        for batch in &self.foreign_batches {
            writeln!(out, "left out: the pending batch {batch}, whose writes are no rows of tables")?;
        }
        Ok(())
    }
}

impl Report {
    pub fn of(old: &OldDatabase, source: Source, args: &MigrateArgs) -> Report {
        let keeps_feed = old.format() == Format::FirstLayout;
        // An embedded database leaves its sequencer behind altogether.
        let leftovers =
            if matches!(source, Source::Stores { .. }) { old.leftovers().clone() } else { Default::default() };
        Report {
            found: Some(if keeps_feed { "layout 1" } else { "direct" }),
            summary: Some(Summary::of(old)),
            stale_registrations: leftovers.registrations.iter().map(ToString::to_string).collect(),
            stale_batches: texts(&leftovers.batches),
            written: !args.dry_run,
            keeps_feed,
            source,
            backup: args.to.as_ref().map(ToString::to_string),
        }
    }

    pub fn of_completed_swap(data: &Path) -> Report {
        Report {
            found: None,
            summary: None,
            stale_registrations: Vec::new(),
            stale_batches: Vec::new(),
            written: true,
            keeps_feed: false,
            source: Source::Directory { data: data.to_owned(), has_moved: false },
            backup: None,
        }
    }

    pub fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        if let (Some(found), Some(summary)) = (self.found, &self.summary) {
            writeln!(out, "found database {} in an older format ({found})", summary.database_id)?;
            summary.write(out)?;
            if !self.written {
                let room = size(summary.needed_bytes);
                return match &self.source {
                    Source::Directory { has_moved: false, .. } => writeln!(
                        out,
                        "the migration needs about {room} of free space, and room for a copy of the folder `log`; \
                         nothing was written"
                    ),
                    _ => writeln!(
                        out,
                        "the rows need about {room} in empty stores, for which another key-prefix or schema on the same \
                         servers will do; nothing was written"
                    ),
                };
            }
        }
        match (&self.backup, &self.source) {
            (None, Source::Directory { data, .. }) => {
                let kept = data.join(KEPT_FOLDER);
                writeln!(out, "migrated {}; its programs can start", data.display())?;
                writeln!(out, "the old database is unchanged in {}: remove that once you are content", kept.display())
            }
            (None, Source::Stores { .. }) => unreachable!("stores are migrated into a backup"),
            (Some(backup), source) => {
                writeln!(out, "wrote the backup {backup}; the old database is unchanged")?;
                self.write_next_steps(backup, source, out)
            }
        }
    }

    fn write_next_steps(&self, backup: &str, source: &Source, out: &mut dyn Write) -> io::Result<()> {
        let empty_stores = "another key-prefix or schema on the same servers will do";
        match source {
            Source::Directory { data, has_moved } if self.keeps_feed => {
                let data = data.display();
                writeln!(out, "next:  move {data}/store out of {data}")?;
                if *has_moved {
                    writeln!(
                        out,
                        "       give each name in {data}/{MOVED_STORES_FILE} an empty store; {empty_stores}"
                    )?;
                }
                writeln!(out, "       seriatim tables rebuild --data {data} --backup {backup}")
            }
            Source::Directory { .. } => writeln!(out, "next:  seriatim tables restore {backup} --to NEW_DIR"),
            Source::Stores { sequencer } if self.keeps_feed => {
                writeln!(out, "next:  list empty stores under the same names in new.toml; {empty_stores}")?;
                writeln!(out, "       seriatim tables rebuild --stores new.toml --addr {sequencer} --backup {backup}")?;
                writeln!(out, "       only then start the programs with new.toml")
            }
            Source::Stores { sequencer } => {
                writeln!(out, "next:  list empty stores in new.toml; {empty_stores}")?;
                writeln!(out, "       seriatim tables restore {backup} --stores new.toml --to NEW_DIR")?;
                writeln!(
                    out,
                    "       only then start the programs with new.toml, and with the new sequencer in NEW_DIR"
                )?;
                if !self.stale_registrations.is_empty() || !self.stale_batches.is_empty() {
                    writeln!(
                        out,
                        "if the old sequencer goes on serving others, it cleans up only after these commands,"
                    )?;
                    writeln!(out, "which give the old database up. Leave out a name that belongs to another store:")?;
                }
                for batch in &self.stale_batches {
                    writeln!(out, "       seriatim batch discard {batch} --yes --addr {sequencer}")?;
                }
                for name in &self.stale_registrations {
                    writeln!(out, "       seriatim store remove '{}' --yes --addr {sequencer}", escape(name))?;
                }
                Ok(())
            }
        }
    }
}

/// Calls `read` with a function that shows how many rows have been checked.
pub fn with_progress<T>(read: impl FnOnce(&mut dyn FnMut(u64)) -> T) -> T {
    let mut progress = Progress::new();
    read(&mut |rows| progress.bar("checking the old rows", rows, || None))
}
