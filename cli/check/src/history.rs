//! `seriatim check history`: checks a history in the format of `verify/history/FORMAT.md` for isolation anomalies.

use std::fs::File;
use std::io::{self, BufReader, IsTerminal, Read};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use seriatim_history::{History, ReadError};

use seriatim_console::output::{EXIT_FAILED, Outcome, OutputArgs, chain, escape, note};

/// Rows between progress messages.
const PROGRESS_ROWS: u64 = 1_000_000;

/// Arguments of the check.
#[derive(Clone, Debug, clap::Args)]
pub struct HistoryArgs {
    /// History file in JSON Lines; `-` for standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Anomalies to show of each kind; all are counted
    #[arg(long, value_name = "N", default_value_t = 5)]
    examples: u64,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot read the history {}", file.display())]
struct HistoryError {
    file: PathBuf,
    source: ReadError,
}

#[derive(Debug, thiserror::Error)]
#[error("cannot open {}", file.display())]
struct OpenError {
    file: PathBuf,
    source: io::Error,
}

/// An empty history would pass, although its recorder has most likely failed.
#[derive(Debug, thiserror::Error)]
#[error("the history {} has no transactions: there is nothing to check", file.display())]
struct EmptyError {
    file: PathBuf,
}

/// Checks the history and prints the report.
pub fn run(args: &HistoryArgs) -> Outcome {
    let input: Box<dyn Read> = if args.file == Path::new("-") {
        Box::new(io::stdin().lock())
    } else {
        Box::new(File::open(&args.file).map_err(|source| OpenError { file: args.file.clone(), source })?)
    };
    let history = History::read(BufReader::with_capacity(1 << 20, input), say_progress)
        .map_err(|source| escape(&chain(&HistoryError { file: args.file.clone(), source })).into_owned())?;
    if history.is_empty() {
        return Err(EmptyError { file: args.file.clone() }.into());
    }
    let report = history.check(args.examples);
    args.output.print(&report, |report, out| writeln!(out, "{report}"))?;
    Ok(if report.failed { ExitCode::from(EXIT_FAILED) } else { ExitCode::SUCCESS })
}

fn say_progress(rows: u64) {
    if rows.is_multiple_of(PROGRESS_ROWS) && io::stderr().is_terminal() {
        note!("{rows} transactions read");
    }
}
