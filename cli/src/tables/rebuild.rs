//! `seriatim tables rebuild`: brings back a wiped store, a lost partition or damaged rows, while the other rows stay in service.
//!
//! | file | job |
//! |---|---|
//! | `rebuild.rs` | the flags, opening a database that has lost a store, and repeating after a failover |
//! | `rebuild/report.rs` | what the command prints |

mod report;

use std::error::Error;
use std::ops::ControlFlow;
use std::path::Path;
use std::process::ExitCode;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::Instant;

use clap::{Args, value_parser};
use seriatim_backup::{Damaged, Location, Source};
use seriatim_console::output::{EXIT_FAILED, Outcome, OutputArgs, chain, escape, print_error};
use seriatim_database::progress::Progress;
use seriatim_database::rebuild::{inner_error, open_backup, refuse_if_outrun, warn_of_namesakes};
use seriatim_database::running::advise_if_locked;
use seriatim_database::stores::{
    DatabaseArgs, EXIT_INTERRUPTED, History, Place, check_embedded, is_mismatch, open_halves, stop_on_signals,
};
use seriatim_kv::backup::BackupSource;
use seriatim_kv::rebuild::{self, RebuildError, Rebuilt, Request};
use seriatim_kv::replication::PARTITIONS_MAX;
use seriatim_kv::{Db, MemoryStore};
use seriatim_net::Embedded;

use self::report::{Report, Step};
use super::moves::{RETRY_PAUSE, is_passing};

pub const EXAMPLES: &str = "First check the store's address: an empty store at a wrong address looks wiped too. The \
command can be killed and repeated.

Examples:
  seriatim tables rebuild --dry-run
  seriatim tables rebuild --backup /backup/shop
  seriatim tables rebuild --stores bank.toml --accept-loss";

#[derive(Args)]
pub struct RebuildArgs {
    #[command(flatten)]
    database: DatabaseArgs,
    /// A backup of the database. It is needed unless the sequencer's history reaches back to the database's creation
    #[arg(long, value_name = "DIR")]
    backup: Option<Location>,
    /// Rebuild from what exists even if commits are missing. Their writes to the lost partitions or to
    /// damaged rows are gone for good
    #[arg(long)]
    accept_loss: bool,
    /// The number of the database's partitions. The command asks for it if nothing else tells it
    #[arg(long, value_name = "N", value_parser = value_parser!(u16).range(1..=PARTITIONS_MAX as i64))]
    partitions: Option<u16>,
    /// Show what is lost and whether all of it can be rebuilt, without changing anything
    #[arg(long)]
    dry_run: bool,
    /// How long to try again after the sequencer, a store or a replica has failed, as in a failover
    #[arg(long, value_name = "S", default_value_t = 60)]
    retry_secs: u32,
    #[command(flatten)]
    output: OutputArgs,
}

impl RebuildArgs {
    fn request<'a>(&self, backup: Option<&'a mut Source>) -> Request<'a> {
        Request {
            backup: backup.map(|source| source as &mut dyn BackupSource),
            accepts_loss: self.accept_loss,
            is_unattended: false,
            partitions: self.partitions.map(usize::from),
        }
    }
}

/// Runs the command.
pub fn run(args: &RebuildArgs) -> Outcome {
    match open_and_rebuild(args) {
        Err(error) if is_mismatch(error.as_ref()) || error.is::<Damaged>() => {
            print_error(error.as_ref());
            Ok(ExitCode::from(EXIT_FAILED))
        }
        outcome => outcome,
    }
}

fn open_and_rebuild(args: &RebuildArgs) -> Outcome {
    let mut backup = args.backup.as_ref().map(open_backup).transpose()?;
    let history = History::unless_dry_run(args.dry_run);
    let db = match args.database.place_to_create()? {
        Place::Embedded(data) => open_embedded(data, history).map_err(|error| advise_if_locked(error, data))?,
        place => place.open_unchecked(history)?.0,
    };
    rebuild::verify_files(&db)?;
    let report = if args.dry_run {
        let plan = rebuild::plan(&db, &args.request(backup.as_mut())).map_err(inner_error);
        plan.map(|plan| Report::of_dry_run(&plan, args.accept_loss))
    } else {
        keep_rebuilding(args, &db, backup).map(|rebuilt| Report::of(&rebuilt))
    };
    let may_mean_another_database = match &report {
        Ok(report) => report.has_found_no_loss(),
        Err(error) => matches!(error.downcast_ref(), Some(RebuildError::OtherDatabase { .. })),
    };
    if may_mean_another_database {
        warn_of_namesakes(&db);
    }
    let report = report?;
    args.output.print(&report, Report::text)?;
    Ok(ExitCode::from(if report.is_interrupted() {
        EXIT_INTERRUPTED
    } else if report.needs_operator() {
        EXIT_FAILED
    } else {
        0
    }))
}

/// Opens an embedded database whose folder `store` may be empty or gone.
fn open_embedded(data: &Path, history: History) -> Result<Db, Box<dyn Error>> {
    if !data.join("log/identity").is_file() {
        let data = data.display();
        let next = "correct --data, or use `seriatim tables salvage` if the log was lost";
        return Err(format!("{data} has no log of an embedded database: {next}").into());
    }
    // The log may be that of a server with external stores, which must not get an embedded copy of them.
    check_embedded(data)?;
    if matches!(history, History::ReadOnly) && !data.join("store").exists() {
        seriatim_kv::refuse_copy(data).map_err(|error| error as Box<dyn Error>)?;
        // A dry run must not create the folder.
        return Ok(Db::new(MemoryStore::new(), Embedded::open(data.join("log"), &history.options())?));
    }
    let outlasts_losses = true;
    match Db::open_embedded(data, &history.options(), None, outlasts_losses) {
        Err(error) if error.mismatch().is_some() => Ok(open_halves(data, history)?.0),
        opened => Ok(opened?),
    }
}

/// Rebuilds, and starts over after each failure that a failover may have caused, for up to `--retry-secs`.
fn keep_rebuilding(args: &RebuildArgs, db: &Db, mut backup: Option<Source>) -> Result<Rebuilt, Box<dyn Error>> {
    let stop = stop_on_signals()?;
    let mut progress = Progress::new();
    let mut failing_since = None;
    // A backup that only seems incomplete must cost no rows, so the first attempt with a backup accepts no loss.
    let mut accepts_loss = args.accept_loss && backup.is_none();
    loop {
        let rows = backup.as_ref().map_or(0, Source::rows);
        let request = Request { accepts_loss, ..args.request(backup.as_mut()) };
        let ended = rebuild::run(db, request, &mut |at| {
            if progress.is_due() {
                // The report at the end meets the same error.
                let _ = args.output.print(&Step::of(at, rows), |step, _| {
                    progress.draw(&step.line());
                    Ok(())
                });
            }
            if stop.load(Ordering::Relaxed) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        if let (Some(directory), Some(source), Ok(rebuilt)) = (&args.backup, &backup, &ended) {
            refuse_if_outrun(directory, source, rebuilt)?;
        }
        let error = match ended {
            Err(RebuildError::Database(error)) if is_passing(&error) => error,
            Ok(Rebuilt { outcome: rebuild::Outcome::Incomplete, .. }) if accepts_loss != args.accept_loss => {
                accepts_loss = true;
                continue;
            }
            ended => return ended.map_err(inner_error),
        };
        let is_first_failure = failing_since.is_none();
        let failing_secs = failing_since.get_or_insert_with(Instant::now).elapsed().as_secs();
        if failing_secs >= u64::from(args.retry_secs) || stop.load(Ordering::Relaxed) {
            return Err(error.into());
        } else if is_first_failure {
            tracing::warn!("the rebuild failed and will be tried again: {}", escape(&chain(&error)));
        }
        thread::sleep(RETRY_PAUSE);
    }
}
