//! `seriatim tables backup`: copies of the tables and the feed since then, from which any moment can be restored.
//!
//! This file has the flags. `kv/backup` keeps the files of a backup.

use std::error::Error;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::Ordering;
use std::time::Duration;

use clap::builder::ArgPredicate;
use clap::{Arg, Args};
use seriatim_backup::copying::Interrupted;
use seriatim_backup::follow::{Follower, LastWriter};
use seriatim_backup::report::Report;
use seriatim_backup::retention::Age;
use seriatim_backup::settings::{LAG_DEFAULT, Settings};
use seriatim_backup::{Backup, Location, check_location, update};
use seriatim_console::output::{Outcome, note};
use seriatim_core::Full;
use seriatim_kv::Db;

use super::holder::DeadlineArgs;
use crate::args::CommonArgs;
use seriatim_database::progress::Progress;
use seriatim_database::stores::{
    DurabilityArgs, EXIT_INTERRUPTED, Place, SEQUENCER_ADDRESS, Stores, TABLE_SERVER_ADDRESS, stop_on_signals,
};

pub const EXAMPLES: &str = "Examples:
  seriatim tables backup --to /backup/shop --keep 7d             from the running table server; repeat it to add the rest
  seriatim tables backup --to /backup/shop --keep 7d --follow    and stay to add each second's commits
  seriatim tables backup --to s3://backups/shop --keep 7d        with the credentials of the AWS_ variables
  seriatim tables backup --stores shop.toml --to /backup/shop --keep 7d";

#[derive(Args)]
#[command(mut_arg("addr", table_server_by_default))]
pub struct BackupArgs {
    /// Directory of the backup, created if missing, or s3://BUCKET/PATH. Each database needs its own
    #[arg(long, value_name = "BACKUP")]
    to: Location,
    /// Prune what is not needed to restore the moments of this last period, such as 7d or 12h [default: prune nothing]
    #[arg(long, value_name = "AGE")]
    keep: Option<Age>,
    /// Stay, and keep adding the new commits, until Ctrl-C or SIGTERM
    #[arg(long, conflicts_with_all = ["data", "dry_run"])]
    follow: bool,
    /// With --follow, the time within which each commit is to be in the backup, such as 2s or 1m
    #[arg(long, value_name = "TIME", default_value = LAG_DEFAULT, requires = "follow")]
    lag: Age,
    /// Go on with the backup although another copy of this database has written it, which this copy replaces for good
    #[arg(long)]
    take_over: bool,
    /// Take a new copy of the tables although none is due, for example after a file of the backup was damaged
    #[arg(long)]
    new_copy: bool,
    /// Say what the command would do, and write nothing
    #[arg(long)]
    dry_run: bool,
    /// TOML file with the stores of a database, one per line, in place of a table server
    #[arg(long, value_name = "FILE")]
    stores: Option<PathBuf>,
    /// Directory of an embedded database, in place of a table server. No program may have it open
    #[arg(long, value_name = "DIR", conflicts_with_all = ["stores", "addr"])]
    data: Option<PathBuf>,
    #[command(flatten)]
    deadline: DeadlineArgs,
    #[command(flatten)]
    common: CommonArgs,
}

fn table_server_by_default(addr: Arg) -> Arg {
    addr.default_value(TABLE_SERVER_ADDRESS)
        .default_value_if("stores", ArgPredicate::IsPresent, SEQUENCER_ADDRESS)
        .help(
            "The running table server: HOST:PORT or unix:PATH, or several with commas. With --stores, the sequencer, \
         which is at 127.0.0.1:7600 by default",
        )
}

impl BackupArgs {
    fn open_database(&self) -> Result<Db, Box<dyn Error>> {
        let target = &self.common.target;
        let place = match (&self.data, &self.stores) {
            (Some(data), _) => Place::embedded(data)?,
            (None, None) => Place::Running(target),
            (None, Some(file)) => {
                Place::Served(Stores::in_file(file, DurabilityArgs { accept_volatile: true })?, target)
            }
        };
        Ok(place.open_for_reading()?.db)
    }
}

/// Runs the command.
pub fn run(args: &BackupArgs) -> Outcome {
    let BackupArgs { to, common, .. } = args;
    check_location(to)?;
    let db = args.open_database()?;
    let settings = Settings {
        location: to.clone(),
        keep: args.keep,
        lag_max: args.lag.duration(),
        takes_over: args.take_over,
        copy_time_max: Some(Duration::from_millis(args.deadline.timeout_ms())),
        wants_copy: args.new_copy,
    };
    if args.dry_run {
        return common.output.finish(&update::plan(&db, &settings, &mut Progress::new())?, Report::write);
    }
    let stop = stop_on_signals()?;
    let is_stopping = || stop.load(Ordering::SeqCst);
    let updated = match args.follow {
        true => update::run_and_stay(&db, &settings, &is_stopping, &mut Progress::new())
            .map(|(report, appender)| (report, Some(appender))),
        false => update::run(&db, &settings, &is_stopping, &mut Progress::new()).map(|report| (report, None)),
    };
    let (report, appender) = match updated {
        Err(error) if error.is::<Interrupted>() => {
            note!("seriatim: {error}");
            return Ok(ExitCode::from(EXIT_INTERRUPTED));
        }
        // The refusal arrives in several types of errors, which all have its text.
        Err(error) if error.to_string().contains(&Full::Disk.to_string()) => {
            let advice = "a backup must note its position in the log: free a few MiB on the database's volume, or get the \
                          rows out with `seriatim tables export --data DIR`";
            return Err(format!("{error}; {advice}").into());
        }
        updated => updated?,
    };
    common.output.print(&report, Report::write)?;
    if appender.is_some() {
        let follower =
            Follower::new(db.clone(), Settings { wants_copy: false, takes_over: false, ..settings }, appender);
        if follower.run(&is_stopping)? == LastWriter::Another {
            // The exit code says that the backup is whole, whichever process has written it.
            update::bring_up_to_date(&db, to)?;
            if !Backup::open(to)?.catalog().is_whole() {
                return Err(format!("the end of the backup in {to} cannot be restored: run the backup again").into());
            }
        }
    }
    Ok(ExitCode::SUCCESS)
}
