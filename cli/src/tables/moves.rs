//! `seriatim tables add-store` and `remove-store`: move partitions of a logged database while transactions go on.

use std::error::Error;
use std::io::{self, Write};
use std::ops::ControlFlow;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use serde::Serialize;
use seriatim_console::output::{EXIT_FAILED, Outcome, OutputArgs, chain, escape, print_error, quoted};
use seriatim_core::feed::FeedError;
use seriatim_database::progress::{Progress, bar};
use seriatim_database::running;
use seriatim_database::stores::{DatabaseArgs, EXIT_INTERRUPTED, History, Place, fail_on_mismatch, stop_on_signals};
use seriatim_kv::{Db, MoveError, Moved, PartitionMove, StoreChange, StoreName};

pub const RETRY_PAUSE: Duration = Duration::from_millis(500);

#[derive(Args)]
pub struct MoveArgs {
    /// The store. The stores file must list it, unless it is gone and has no partition
    #[arg(value_name = "NAME", value_parser = |name: &str| StoreName::new(name))]
    name: StoreName,
    #[command(flatten)]
    database: DatabaseArgs,
    #[command(flatten)]
    options: MoveOptions,
}

/// The flags of every command that moves partitions.
#[derive(Args)]
pub struct MoveOptions {
    /// Check the stores and show the moves, without changing anything
    #[arg(long)]
    pub dry_run: bool,
    /// How long to try again after the server, a store or a replica has failed, as in a failover
    #[arg(long, value_name = "S", default_value_t = 60)]
    retry_secs: u32,
    #[command(flatten)]
    pub output: OutputArgs,
}

#[derive(Clone, Default, Serialize)]
pub struct Report {
    /// False for a dry run, and while the command is at work.
    pub done: bool,
    store: String,
    /// The moves that were left at the start, and how many of them are made.
    moves: Vec<Move>,
    moved: usize,
    versions_copied: u64,
    keys_compared: u64,
    rows_dropped: u64,
    /// Partitions that were in another store than the map said.
    found: Vec<Move>,
    /// Stores without partitions that did not answer, and so may keep old rows.
    unreachable: Vec<String>,
}

#[derive(Clone, Serialize)]
struct Move {
    partition: u16,
    from: String,
    to: String,
}

impl Move {
    fn of(one: &PartitionMove) -> Move {
        Move { partition: one.partition, from: one.from.to_string(), to: one.to.to_string() }
    }
}

/// Runs either command.
pub fn run(args: &MoveArgs, change: fn(StoreName) -> StoreChange) -> Outcome {
    fail_on_difference(change_stores(args, &change(args.name.clone())))
}

/// Gives a mismatch, and a copy that differs from its original, the exit code of a failed check.
pub fn fail_on_difference(outcome: Outcome) -> Outcome {
    match fail_on_mismatch(outcome) {
        Err(error) if matches!(error.downcast_ref(), Some(seriatim_kv::Error::Move(why)) if matches!(**why, MoveError::Differs { .. })) =>
        {
            print_error(error.as_ref());
            Ok(ExitCode::from(EXIT_FAILED))
        }
        outcome => outcome,
    }
}

fn change_stores(args: &MoveArgs, change: &StoreChange) -> Outcome {
    let options = &args.options;
    let is_added = matches!(change, StoreChange::Add(_));
    let place = args.database.place()?;
    let db = if is_added {
        open_to_add(&place, &args.name)?
    } else {
        place.open(History::unless_dry_run(options.dry_run))?
    };
    let mut report = Report::planned(&args.name, &db.plan_stores(change)?);
    if !options.dry_run {
        report = options.make(&db, change, report)?;
    }
    options.output.print(&report, |report, out| report.text(options.dry_run, is_added, out))?;
    Ok(options.exit_code(&report))
}

/// Opens the database, and fails unless the store that is to be added has an address.
fn open_to_add(place: &Place<'_>, store: &StoreName) -> Result<Db, Box<dyn Error>> {
    let name = quoted(store.as_str());
    match place {
        Place::Served(stores, _) if !stores.names().any(|listed| listed == store) => {
            Err(format!("store {name} has no address: add it to the stores file, or name it with --store").into())
        }
        Place::Served(..) => place.open(History::Maintained),
        Place::Running(target) => {
            let server = running::connect(target)?;
            let db = server.open()?;
            if server.has_store(store)? {
                return Ok(db);
            }
            Err(format!(
                "the table server has no address for store {name}: add it to the stores file of every table server, or \
                 move an embedded database with `seriatim tables move-to-stores`"
            )
            .into())
        }
        Place::Embedded(_) => {
            Err("an embedded database gets further stores through its table server: start the server, \
                                   and use `seriatim tables move-to-stores`, or this command without --data"
                .into())
        }
    }
}

impl MoveOptions {
    /// Makes a change, and returns `planned` with the work that was done. SIGINT and SIGTERM end the work early.
    pub fn make(&self, db: &Db, change: &StoreChange, planned: Report) -> Result<Report, Box<dyn Error>> {
        let report = keep_moving(self, db, change, planned, &*stop_on_signals()?)?;
        // Each move has left an entry in the feed, and no other program may be running. `tables verify` shows what
        // fails here.
        drop(report.done.then(|| db.catch_up()));
        Ok(report)
    }

    pub fn exit_code(&self, report: &Report) -> ExitCode {
        if report.done || self.dry_run { ExitCode::SUCCESS } else { ExitCode::from(EXIT_INTERRUPTED) }
    }
}

fn keep_moving(
    args: &MoveOptions,
    db: &Db,
    change: &StoreChange,
    mut report: Report,
    stop: &AtomicBool,
) -> Result<Report, Box<dyn Error>> {
    let (mut progress, mut failing_since) = (Progress::new(), None);
    loop {
        let (before, mut last) = (report.clone(), Moved::default());
        let ended = db.change_stores(change, &mut |moved| {
            last.clone_from(moved);
            if progress.is_due() {
                // The report at the end meets the same error.
                let _ = args.output.print(&before.with(moved), |report, _| {
                    progress.draw(&report.line());
                    Ok(())
                });
            }
            if stop.load(Ordering::Relaxed) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        let error = match ended {
            Ok(moved) => return Ok(before.with(&moved)),
            Err(error) => error,
        };
        report = if last == Moved::default() { report } else { before.with(&last) };
        // A long copy has taken its time since the last failure, and a short one may fail for good at the same row.
        let now = Instant::now();
        let (since, moved) = *failing_since.get_or_insert((now, report.moved));
        let since = if moved == report.moved { since } else { failing_since.insert((now, report.moved)).0 };
        if !is_passing(&error) || now.duration_since(since).as_secs() >= args.retry_secs.into() {
            if matches!(error, seriatim_kv::Error::Store(_)) {
                tracing::warn!(
                    "the move is unfinished: keep all its stores, let each take writes, and repeat or undo it"
                );
            }
            return Err(error.into());
        } else if stop.load(Ordering::Relaxed) {
            return Ok(report);
        } else if since == now {
            tracing::warn!("the move failed and will be tried again: {}", escape(&chain(&error)));
        }
        thread::sleep(RETRY_PAUSE);
    }
}

/// Whether a failover may have caused it.
pub fn is_passing(error: &seriatim_kv::Error) -> bool {
    use seriatim_kv::Error::{Feed, Store};
    error.is_retryable() || matches!(error, Store(_) | Feed(FeedError::ReplicasAbsent { .. }))
}

impl Report {
    /// The report before any work, on a change that adds or removes `store` by these moves.
    pub fn planned(store: &StoreName, moves: &[PartitionMove]) -> Report {
        Report { store: store.to_string(), moves: moves.iter().map(Move::of).collect(), ..Report::default() }
    }

    /// This with the work of one more attempt.
    fn with(&self, attempt: &Moved) -> Report {
        Report {
            done: attempt.is_done,
            moved: self.moves.len().saturating_sub(attempt.plan.len() - attempt.partitions),
            versions_copied: self.versions_copied + attempt.copied,
            keys_compared: self.keys_compared + attempt.compared,
            rows_dropped: self.rows_dropped + attempt.dropped,
            found: self.found.iter().cloned().chain(attempt.found.iter().map(Move::of)).collect(),
            unreachable: attempt.unreachable.iter().map(ToString::to_string).collect(),
            ..self.clone()
        }
    }

    fn line(&self) -> String {
        let step = match self.moves.get(self.moved) {
            Some(Move { partition, from, to }) => format!("partition {partition} from {from} to {to}"),
            None => "removing old copies".to_owned(),
        };
        let line = bar(&step, self.versions_copied, Some((self.moved as u64, self.moves.len() as u64)));
        format!("{line} copied, {} compared", self.keys_compared)
    }

    /// Writes a line for each move that was made, or that a dry run has planned.
    pub fn write_moves(&self, is_dry_run: bool, out: &mut dyn Write) -> io::Result<()> {
        let count = self.moves.len();
        for Move { partition, from, to } in &self.found {
            writeln!(out, "partition {partition} was not in {}, and was found in {}", quoted(from), quoted(to))?;
        }
        for Move { partition, from, to } in &self.moves[..if is_dry_run { count } else { self.moved }] {
            let verb = if is_dry_run { "would move" } else { "moved" };
            writeln!(out, "{verb} partition {partition} from {} to {}", quoted(from), quoted(to))?;
        }
        for store in &self.unreachable {
            writeln!(out, "note: store {} has no partition and did not answer; it may keep old rows", quoted(store))?;
        }
        if self.moved > 0 {
            writeln!(
                out,
                "copied {} versions, and found {} keys equal on both sides",
                self.versions_copied, self.keys_compared
            )?;
        }
        Ok(())
    }

    pub fn write_interruption(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "interrupted after {} of {} partitions: run the command again", self.moved, self.moves.len())
    }

    fn text(&self, is_dry_run: bool, is_added: bool, out: &mut dyn Write) -> io::Result<()> {
        let store = quoted(&self.store);
        self.write_moves(is_dry_run, out)?;
        match (is_dry_run, is_added) {
            (true, _) if self.moves.is_empty() => writeln!(out, "dry run: no partition has to move"),
            (true, true) => writeln!(
                out,
                "dry run: nothing was changed. FIRST let every program reach store {store}: add it to their stores file, or to \
                 their list and restart them. A program that cannot reach it fails once it has a partition"
            ),
            (true, false) => {
                writeln!(out, "dry run: nothing was changed. Keep store {store} running until the command has ended")
            }
            _ if !self.done => self.write_interruption(out),
            (_, true) => writeln!(out, "store {store} is a part of the database, and has its share"),
            (_, false) => writeln!(
                out,
                "store {store} is no longer a part of the database: take it out of the stores file and the programs' lists, and \
                 then shut it down"
            ),
        }
    }
}
