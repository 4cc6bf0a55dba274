//! `seriatim tables migrate`: brings a database from an older format into today's.
//!
//! `seriatim-migrate` reads the old data, and hands it out as a backup does. The command writes such a backup, for
//! `tables restore` or `tables rebuild` to load into empty stores. In the directory of an embedded database, it does that
//! second half too.
//!
//! | file | job |
//! |---|---|
//! | `migrate.rs` | the flags, and the order of the work |
//! | `migrate/report.rs` | what the command prints |

pub(super) mod report;

use std::error::Error;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use clap::Args;
use serde_json::json;
use seriatim_backup::paths::resolved;
use seriatim_backup::{CopyWriter, Location, check_location};
use seriatim_client::Client;
use seriatim_console::output::{Outcome, OutputArgs};
use seriatim_core::CommitNumber;
use seriatim_database::directory::temp_dir_or_default;
use seriatim_database::progress::Progress;
use seriatim_database::rebuild::inner_error;
use seriatim_database::stores::{DatabaseArgs, DurabilityArgs, History, Place, Stores, open_halves};
use seriatim_kv::backup::BackupSource;
use seriatim_kv::rebuild::{self, Request};
use seriatim_kv::salvage::MOVED_STORES_FILE;
use seriatim_migrate::{Directory, Format, OldDatabase};
use tracing::debug;

use self::report::{Report, Source, with_progress};
use super::restore::migrated::create_embedded;

pub const EXAMPLES: &str =
    "First stop all programs and table servers of the database. With --stores, its sequencer must run.

Examples:
  seriatim tables migrate --data bank --dry-run
  seriatim tables migrate --data bank                          in place; keeps the old folders in bank/before-migration
  seriatim tables migrate --stores bank.toml --to migrated     writes a backup, and names the command that loads it";

#[derive(Args)]
pub struct MigrateArgs {
    #[command(flatten)]
    database: DatabaseArgs,
    /// Write the rows as a backup into this new directory, or to s3://BUCKET/PATH [default: migrate --data in place]
    #[arg(long, value_name = "BACKUP")]
    to: Option<Location>,
    /// Read and check all rows, say how much room they need, and write nothing
    #[arg(long)]
    dry_run: bool,
    /// Migrate a direct database although its sequencer has other clients, which all belong to other databases
    #[arg(long)]
    shared_sequencer: bool,
    /// Directory for a copy of the log of --data, with --to or --dry-run [default: $TMPDIR, or /var/tmp]
    #[arg(long, value_name = "DIR")]
    temp_dir: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs the command.
pub fn run(args: &MigrateArgs) -> Outcome {
    args.to.iter().try_for_each(check_location)?;
    match migrate(args) {
        // So that a script can run the command at every start, and repeat it after any kill.
        Err(error) if matches!(error.downcast_ref(), Some(seriatim_migrate::Error::Current)) => {
            args.output.finish(&json!({ "found": "current", "written": false }), |_, out| writeln!(out, "{error}"))
        }
        report => args.output.finish(&report?, Report::write),
    }
}

fn migrate(args: &MigrateArgs) -> Result<Report, Box<dyn Error>> {
    Ok(match args.database.place_to_create()? {
        Place::Embedded(data) => migrate_directory(args, data)?,
        Place::Served(stores, target) => {
            args.require_backup("a database in Redis or PostgreSQL")?;
            let sequencer = target.connect()?;
            let mut old =
                with_progress(|progress| OldDatabase::in_stores(stores.addresses(), sequencer.clone(), progress))?;
            let must_be_alone = old.format() == Format::Direct && !args.shared_sequencer;
            let last_commit = old.extent().end.csn;
            args.write_backup(&mut old, &|| {
                if must_be_alone { refuse_others(&sequencer, last_commit) } else { Ok(()) }
            })?;
            Report::of(&old, Source::Stores { sequencer: target.server.addr.clone() }, args)
        }
        Place::Running(_) => {
            return Err("no table server opens an old database: name it with --data DIR, or with --stores FILE".into());
        }
    })
}

/// Fails if the sequencer has another client, or has had one since `last_commit`. A direct database has no feed from which
/// the new stores could get later commits, so those would be lost.
fn refuse_others(sequencer: &Client, last_commit: CommitNumber) -> Result<(), Box<dyn Error>> {
    let state = sequencer.state()?;
    let found = match state.connections.saturating_sub(1) {
        0 if state.csn == last_commit => return Ok(()),
        0 => "taken a commit meanwhile".to_owned(),
        others => format!("{others} other connections"),
    };
    Err(format!(
        "the sequencer has {found}, and the backup would lack later commits: stop all programs, table servers and cleaners \
         of the database, and repeat the command. If the other clients belong to other databases, add --shared-sequencer"
    )
    .into())
}

impl MigrateArgs {
    fn require_backup(&self, what: &str) -> Result<(), String> {
        if self.to.is_some() || self.dry_run {
            return Ok(());
        }
        Err(format!("{what} is migrated by way of a backup: add --to BACKUP, with a new directory"))
    }

    /// Writes the backup, unless the command is a dry run. `check` runs before the first row and after the last.
    fn write_backup(
        &self,
        old: &mut OldDatabase,
        check: &dyn Fn() -> Result<(), Box<dyn Error>>,
    ) -> Result<(), Box<dyn Error>> {
        let Some(to) = self.to.as_ref().filter(|_| !self.dry_run) else { return Ok(()) };
        check()?;
        let mut writer = CopyWriter::create(to)?;
        debug!("has begun the backup");
        let mut progress = Progress::new();
        let mut rows = 0;
        let read = old.read_rows(&mut |row, version| {
            rows += 1;
            progress.bar("writing the backup", rows, || None);
            Ok(writer.push(row, version)?)
        });
        read.map_err(|error| -> Box<dyn Error> { error })?;
        debug!("has written {rows} rows");
        check()?;
        writer.finish(old.extent(), Some(old.served_id()))
    }
}

fn migrate_directory(args: &MigrateArgs, data: &Path) -> Result<Report, Box<dyn Error>> {
    let mut directory = Directory::lock(data)?;
    let is_in_place = args.to.is_none() && !args.dry_run;
    if directory.is_swapping() {
        if !is_in_place {
            return Err("an earlier migration has only the folders left to move: repeat it with --data alone".into());
        }
        directory.swap()?;
        return Ok(Report::of_completed_swap(data));
    }
    let file = data.join(MOVED_STORES_FILE);
    // A reader relies on no durability.
    let moved = file.exists().then(|| Stores::in_file(&file, DurabilityArgs { accept_volatile: true })).transpose()?;
    let read = |directory: &mut Directory, work: &Path| {
        let moved_to = moved.iter().flat_map(Stores::addresses);
        with_progress(|progress| directory.read(moved_to, work, &History::ReadOnly.options(), progress))
    };
    let source = Source::Directory { data: data.to_owned(), has_moved: moved.is_some() };
    if moved.is_some() {
        args.require_backup("a database that has moved to Redis or PostgreSQL")?;
    }
    if !is_in_place {
        let parent = temp_dir_or_default(args.temp_dir.as_deref());
        if resolved(&parent).starts_with(resolved(data)) {
            return Err("the temporary directory is inside the database: choose another with --temp-dir".into());
        }
        let work = tempfile::Builder::new().prefix("seriatim-migrating-").tempdir_in(&parent);
        let work =
            work.map_err(|error| format!("write {}: {error}; choose another with --temp-dir", parent.display()))?;
        let (mut old, _) = read(&mut directory, work.path())?;
        if args.to.is_none() && moved.is_none() {
            directory.check_swap()?;
        }
        args.write_backup(&mut old, &|| Ok(()))?;
        return Ok(Report::of(&old, source, args));
    }
    let mut build = || -> Result<OldDatabase, Box<dyn Error>> {
        let work = directory.begin()?;
        let (mut old, new) = read(&mut directory, &work)?;
        directory.check_swap()?;
        match old.format() {
            Format::FirstLayout => rebuild_store(&mut old, &new)?,
            Format::Direct | Format::LoggedBackup => create_embedded(&mut old, &new)?,
        }
        // The old database is not given up for one that a program could not open.
        drop(Place::Embedded(&new).open(History::Maintained)?);
        debug!("has filled the new store");
        Ok(old)
    };
    // The first error matters more, and a repetition removes what is left.
    let old = build().inspect_err(|_| drop(directory.abandon()))?;
    directory.swap()?;
    Ok(Report::of(&old, source, args))
}

/// Gives the directory `new`, which has a copy of the old log, a store with the rows of `old`.
fn rebuild_store(old: &mut OldDatabase, new: &Path) -> Result<(), Box<dyn Error>> {
    let (db, _) = open_halves(new, History::Maintained)?;
    let request = Request { backup: Some(old), ..Request::default() };
    let mut progress = Progress::new();
    let rebuilt = rebuild::run(&db, request, &mut |at| {
        progress.bar("filling the new store", at.rows, || None);
        ControlFlow::Continue(())
    });
    let rebuilt = rebuilt.map_err(inner_error)?;
    if rebuilt.outcome != rebuild::Outcome::Done || !rebuilt.has_filled {
        return Err("the new store was not filled, and the old one is unchanged: report this as a bug".into());
    }
    Ok(db.catch_up()?)
}
