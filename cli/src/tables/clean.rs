//! `seriatim tables clean`: garbage collection of a database, once or continuously.

use std::error::Error;
use std::fmt;
use std::ops::ControlFlow;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use serde::Serialize;
use seriatim_console::output::{Outcome, OutputArgs, chain, escape};
use seriatim_database::progress::Progress;
use seriatim_database::stores::{
    DatabaseArgs, EXIT_INTERRUPTED, History, fail_on_mismatch, is_mismatch, stop_on_signals,
};
use seriatim_kv::cleaner::Pacing;
use seriatim_kv::{Cleaned, Db};
use seriatim_values::format::duration;

/// Interval at which a pause looks for signals.
const SIGNAL_CHECK: Duration = Duration::from_millis(100);

#[derive(Args)]
pub struct CleanArgs {
    #[command(flatten)]
    database: DatabaseArgs,
    /// Exit after one pass, instead of cleaning until SIGINT or SIGTERM
    #[arg(long)]
    once: bool,
    /// Seconds from the end of a pass to the start of the next [default: nine times as long as the pass, from 10 to 600]
    #[arg(long, value_name = "S", conflicts_with = "once")]
    pause_secs: Option<u32>,
    #[command(flatten)]
    output: OutputArgs,
}

/// A pass so far.
#[derive(Serialize)]
struct Report {
    /// True if the pass has ended, and was reported to the sequencer.
    done: bool,
    rows: u64,
    invalid: u64,
    outdated: u64,
    clean_bound: u64,
    visibility_bound: u64,
    elapsed_ms: u64,
}

impl Report {
    fn of(cleaned: &Cleaned, started: Instant, done: bool) -> Report {
        let Cleaned { bounds, rows, invalid, outdated } = *cleaned;
        let (clean_bound, visibility_bound) = (bounds.clean.0, bounds.visible.0);
        let elapsed_ms = started.elapsed().as_millis() as u64;
        Report { done, rows, invalid, outdated, clean_bound, visibility_bound, elapsed_ms }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Report { rows, invalid, outdated, .. }, took) = (self, duration(self.elapsed_ms));
        write!(
            f,
            "read {rows} rows in {took}; removed {outdated} obsolete versions and {invalid} of invalid transactions"
        )
    }
}

/// Runs the command.
pub fn run(args: &CleanArgs) -> Outcome {
    fail_on_mismatch(clean(args))
}

fn clean(args: &CleanArgs) -> Outcome {
    let (stop, place) = (stop_on_signals()?, args.database.place()?);
    // An address that has never worked is a mistake, and not an outage.
    let mut db = Some(place.open(History::Maintained)?);
    let mut pacing = Pacing::default();
    while !stop.load(Ordering::Relaxed) {
        let started = Instant::now();
        // A client refuses another sequencer at its address for good. A new one shows that as a mismatch.
        let opened = db.take().map_or_else(|| place.open(History::Maintained), Ok);
        let pause = match opened.and_then(|opened| {
            seriatim_database::stores::require_database(&opened)?;
            Ok((pass(&opened, &stop, args.output)?, opened))
        }) {
            Ok((report, opened)) => {
                let interrupted = if report.done { "" } else { "; interrupted" };
                args.output.print(&report, |report, out| writeln!(out, "{report}{interrupted}"))?;
                if args.once && report.done {
                    return Ok(ExitCode::SUCCESS);
                }
                db = Some(opened);
                let paced = pacing.after_pass(started.elapsed());
                args.pause_secs.map_or(paced, |secs| Duration::from_secs(secs.into()))
            }
            Err(error) if args.once || is_mismatch(error.as_ref()) => {
                return Err(error);
            }
            Err(error) => {
                tracing::warn!("cleaning failed and will be tried again: {}", escape(&chain(error.as_ref())));
                pacing.after_failure()
            }
        };
        let next = Instant::now() + pause;
        while Instant::now() < next && !stop.load(Ordering::Relaxed) {
            thread::sleep(SIGNAL_CHECK);
        }
    }
    Ok(if args.once { ExitCode::from(EXIT_INTERRUPTED) } else { ExitCode::SUCCESS })
}

fn pass(db: &Db, stop: &AtomicBool, output: OutputArgs) -> Result<Report, Box<dyn Error>> {
    let (started, mut progress, mut done) = (Instant::now(), Progress::new(), true);
    let cleaned = db.clean_pass(&mut |cleaned| {
        if progress.is_due() {
            // The report at the end of the pass meets the same error.
            let _ = output.print(&Report::of(cleaned, started, false), |report, _| {
                progress.draw(&report.to_string());
                Ok(())
            });
        }
        done &= !stop.load(Ordering::Relaxed);
        if done { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    // A pass applies a feed, but releases nothing, and no other program may be running.
    match done.then(|| db.catch_up()) {
        None | Some(Ok(())) => {}
        Some(Err(error)) => tracing::warn!("the feed keeps its tail: {}", escape(&chain(&error))),
    }
    Ok(Report::of(&cleaned, started, done))
}
