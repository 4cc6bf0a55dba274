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
use seriatim_console::target::TargetArgs;
use seriatim_core::feed::FeedError;
use seriatim_kv::{Db, MoveError, Moved, PartitionMove, StoreChange, StoreName};

use super::progress::{Progress, bar};
use super::stores::{EXIT_INTERRUPTED, StoresArgs, fail_on_mismatch, stop_on_signals};

pub const RETRY_PAUSE: Duration = Duration::from_millis(500);

#[derive(Args)]
pub struct MoveArgs {
    /// The store. List it with all stores of the database, unless it is gone and has no partition
    #[arg(value_name = "NAME", value_parser = |name: &str| StoreName::new(name))]
    name: StoreName,
    #[command(flatten)]
    stores: StoresArgs,
    /// Check the stores and show the moves, without changing anything
    #[arg(long)]
    dry_run: bool,
    /// How long to try again after the server, a store or a replica has failed, as in a failover
    #[arg(long, value_name = "S", default_value_t = 60)]
    retry_secs: u32,
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Clone, Default, Serialize)]
struct Report {
    /// False for a dry run, and while the command is at work.
    done: bool,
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
    match fail_on_mismatch(change_stores(args, &change(args.name.clone()))) {
        Err(error) if matches!(error.downcast_ref(), Some(seriatim_kv::Error::Move(why)) if matches!(**why, MoveError::Differs { .. })) =>
        {
            print_error(error.as_ref());
            Ok(ExitCode::from(EXIT_FAILED))
        }
        outcome => outcome,
    }
}

fn change_stores(args: &MoveArgs, change: &StoreChange) -> Outcome {
    let (stores, is_added) = (args.stores.read()?, matches!(change, StoreChange::Add(_)));
    if is_added && !stores.names().any(|name| *name == args.name) {
        let name = quoted(args.name.as_str());
        return Err(format!("store {name} has no address: add it to the stores file, or name it with --store").into());
    }
    let db = stores.open(args.target.connect()?)?;
    let moves = db.plan_stores(change)?.iter().map(Move::of).collect();
    let mut report = Report { store: args.name.to_string(), moves, ..Report::default() };
    if !args.dry_run {
        report = keep_moving(args, &db, change, report, &*stop_on_signals()?)?;
    }
    // Each move has left an entry in the feed, and no other program may be running. `tables verify` shows what fails here.
    drop(report.done.then(|| db.catch_up()));
    args.output.print(&report, |report, out| report.text(args.dry_run, is_added, out))?;
    Ok(if report.done || args.dry_run { ExitCode::SUCCESS } else { ExitCode::from(EXIT_INTERRUPTED) })
}

fn keep_moving(
    args: &MoveArgs,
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

    fn text(&self, is_dry_run: bool, is_added: bool, out: &mut dyn Write) -> io::Result<()> {
        let (store, count) = (quoted(&self.store), self.moves.len());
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
        match (is_dry_run, is_added) {
            (true, _) if count == 0 => writeln!(out, "dry run: no partition has to move"),
            (true, true) => writeln!(
                out,
                "dry run: nothing was changed. FIRST let every program reach store {store}: add it to their stores file, or to \
                 their list and restart them. A program that cannot reach it fails once it has a partition"
            ),
            (true, false) => {
                writeln!(out, "dry run: nothing was changed. Keep store {store} running until the command has ended")
            }
            _ if !self.done => {
                writeln!(out, "interrupted after {} of {count} partitions: run the command again", self.moved)
            }
            (_, true) => writeln!(out, "store {store} is a part of the database, and has its share"),
            (_, false) => writeln!(
                out,
                "store {store} is no longer a part of the database: take it out of the stores file and the programs' lists, and \
                 then shut it down"
            ),
        }
    }
}
