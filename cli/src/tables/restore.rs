//! `seriatim tables restore`: a new database from a backup, beside the original, which is not touched.
//!
//! The command checks its target, and verifies all that it needs of the backup, before it writes anything. So a damaged
//! backup changes nothing.
//!
//! | file in `restore/` | job |
//! |---|---|
//! | `target.rs` | the checks of the directory and the stores, the steps that fill them, and what a kill leaves |
//! | `moment.rs` | the sequencer and the rows for one moment of a backup |
//! | `migrated.rs` | the rows that `seriatim-migrate` has read; the command for a backup of format 1 |
//! | `unpacked.rs` | some rows of a backup in a temporary database, for `tables export` and `tables put-back` |

mod journal;
pub mod migrated;
pub mod moment;
mod target;
pub mod unpacked;

use std::error::Error;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use clap::Args;
use serde::Serialize;
use seriatim_backup::files;
use seriatim_backup::{Backup, Location, Moment};
use seriatim_console::output::{EXIT_FAILED, Outcome, OutputArgs, chain, escape, print_error};
use seriatim_database::progress::Progress;
use seriatim_database::stores::{DurabilityArgs, Stores};
use seriatim_kv::backup::BackupSource;
use seriatim_migrate::OlderBackup;

use self::moment::{AsOf, Purpose};
use self::target::{Original, Target};

pub const EXAMPLES: &str = "Examples:
  seriatim tables restore /backup/shop --dry-run
  seriatim tables restore s3://backups/shop --to /var/lib/seriatim-tables --replace
  seriatim tables restore /backup/shop --at '10 min ago' --to restored
  seriatim tables restore /backup/shop --stores empty.toml --to restored-sequencer";

/// The help of the flag `--at`.
pub const MOMENT_HELP: &str = "The moment: 2026-12-18T21:00:00Z, \"2026-12-18 21:00\" for local time, \
    \"10 min ago\", commit:N, a position of the feed, or before:POSITION";

#[derive(Args)]
pub struct RestoreArgs {
    /// Directory that `tables backup` wrote, or s3://BUCKET/PATH
    #[arg(value_name = "BACKUP")]
    backup: Location,
    #[arg(long, value_name = "MOMENT", help = format!("{MOMENT_HELP} [default: its end]"))]
    at: Option<Moment>,
    /// Directory to create, for an embedded database or, with --stores, for the sequencer; it must be missing or empty
    #[arg(long, value_name = "DIR", required_unless_present = "dry_run")]
    to: Option<PathBuf>,
    /// TOML file with empty stores for the rows
    #[arg(long, value_name = "FILE", requires = "to")]
    stores: Option<PathBuf>,
    /// The database to restore, if the backup has a file manifest.json that lists several
    #[arg(long, value_name = "NAME")]
    database: Option<String>,
    /// The original is gone for good: its running clients and its backup are to go on with the restored database.
    /// Without this flag the result is a copy, which both refuse
    #[arg(long)]
    replace: bool,
    /// Verify the backup, and the directory and the stores if they are given, and write nothing; exit code 3 for damage
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    durability: DurabilityArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Serialize)]
struct Report {
    /// The ID of the original database, in hexadecimal.
    database_id: String,
    /// The last commit of the original that the restored database has.
    commit: u64,
    #[serde(flatten)]
    as_of: AsOf,
    /// The rows of the backup's copy, which include the database's own records.
    copied_rows: u64,
    /// The entries of the feed between that copy and the moment.
    entries: u64,
    /// The holders of the feed's readers that can go on, and those for which the backup lacks entries.
    holders: Vec<String>,
    lost_holders: Vec<String>,
    /// Whether running clients take the restored database for the original.
    replaces: bool,
    written: bool,
}

/// Runs the command.
pub fn run(args: &RestoreArgs) -> Outcome {
    let is_damage = |error: &(dyn Error + 'static)| {
        error.is::<files::Damaged>() || matches!(error.downcast_ref(), Some(seriatim_migrate::Error::DamagedBackup(_)))
    };
    match restore(args) {
        // A dry run is a check, and has then done its work.
        Err(error) if args.dry_run && is_damage(&*error) => {
            print_error(error.as_ref());
            Ok(ExitCode::from(EXIT_FAILED))
        }
        outcome => outcome,
    }
}

fn restore(args: &RestoreArgs) -> Outcome {
    let stores = args.stores.as_ref().map(|file| Stores::in_file(file, args.durability)).transpose()?;
    let target = args.to.as_deref().map(|directory| Target { directory, stores: stores.as_ref() });
    if let Some(directory) = args.backup.directory().filter(|_| !Backup::is_in(&args.backup))
        && let Some(older) = OlderBackup::open(directory)?
    {
        return migrated::restore_older(args, &older, target);
    }
    let backup = Backup::open(&args.backup)?;
    if args.database.is_some() {
        return Err("the backup has only one database: leave out --database".into());
    }
    target.iter().try_for_each(Target::check)?;
    let mut source = backup.at(&args.at.unwrap_or_default(), &mut Progress::new())?;
    let feed = if args.replace { source.feed()? } else { source.feed()?.for_copy() };
    let original = Original {
        database: backup.owner().database,
        served_id: backup.owner().served_id(),
        is_replaced: args.replace,
        last_pointer_ms: backup.last_pointer_ms(),
    };
    let target = target.filter(|_| !args.dry_run);
    if let Some(target) = &target {
        moment::restore_source(&mut source, Purpose::Serving { feed: &feed, original }, target).map_err(|error| {
            let advice = "remove the cause, and repeat the command with the same --to";
            format!("restore into {}: {}; {advice}", target.directory.display(), chain(&*error))
        })?;
    }
    let as_of = AsOf::of(&source);
    let store_names = match &stores {
        Some(stores) => stores.names().cloned().collect(),
        None => vec![seriatim_kv::backup::embedded_store_name()],
    };
    let (holders, lost_holders) = feed.kept_and_lost_holders(&store_names);
    let report = Report {
        database_id: format!("{:016x}", source.extent().database),
        commit: as_of.position.csn.0,
        as_of,
        copied_rows: source.rows(),
        entries: source.entries(),
        holders,
        lost_holders,
        replaces: args.replace && original.served_id.is_some(),
        written: target.is_some(),
    };
    args.output.print(&report, |report, out| report.write(args, out))?;
    Ok(if report.lost_holders.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(EXIT_FAILED) })
}

impl Report {
    fn write(&self, args: &RestoreArgs, out: &mut dyn Write) -> io::Result<()> {
        let Report { database_id, as_of, copied_rows, entries, .. } = self;
        let done = if self.written { "restored" } else { "would restore" };
        writeln!(out, "{done} database {database_id} as of {as_of}")?;
        writeln!(out, "  from a copy of {copied_rows} rows, and {entries} commits after it")?;
        if !self.holders.is_empty() {
            writeln!(out, "  with the places of the feed's readers: {}", escape(&self.holders.join(", ")))?;
        }
        if !self.lost_holders.is_empty() {
            let names = escape(&self.lost_holders.join(", ")).into_owned();
            writeln!(
                out,
                "  these readers must copy again, because the backup lacks commits that they had not processed, or \
                 because a new store takes their holder's name or place: {names}"
            )?;
        }
        let Some(to) = args.to.as_deref().filter(|_| self.written) else {
            let verdict = if self.lost_holders.is_empty() { "no damage found" } else { "the rows are intact" };
            return writeln!(out, "{verdict}; nothing was written");
        };
        let standing = match (args.replace, self.replaces) {
            (_, true) => "it replaces the original, which must not run again: running clients and the backup go on",
            (false, _) => "this is a copy, which the original's running clients and its backup refuse; see --replace",
            (true, _) => {
                "the backup has not recorded how clients know the database: restart the applications once the server runs"
            }
        };
        writeln!(out, "{standing}")?;
        let stores = args.stores.as_ref().map(|file| format!(" --stores {}", file.display())).unwrap_or_default();
        let (to, backup) = (to.display(), &args.backup);
        match args.replace {
            true => writeln!(out, "next:  seriatim tables serve --data {to}{stores} --backup-to {backup}"),
            false => writeln!(out, "next:  seriatim tables serve --data {to}{stores}"),
        }
    }
}
