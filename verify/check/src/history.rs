//! `seriatim check history`: checks a history in the format of `verify/history/FORMAT.md` for isolation anomalies.

use std::fs::File;
use std::io::{self, BufReader, IsTerminal, Read};
use std::path::{Path, PathBuf};

use encoding_rs_rw::{DecodingReader, MalformedError};
use seriatim_files::text::NOT_UTF8;
use seriatim_history::{History, ReadError};

use seriatim_console::output::{Outcome, OutputArgs, chain, escape, note};

use crate::harness::report::print_report;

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

fn explain(error: &ReadError) -> String {
    match error {
        ReadError::Io { line, source } if MalformedError::wrapped_in(source).is_some() => {
            format!("line {line} is {NOT_UTF8}")
        }
        error => chain(error),
    }
}

/// Checks the history and prints the report.
pub fn run(args: &HistoryArgs) -> Outcome {
    let file = args.file.display();
    let input: Box<dyn Read> = if args.file == Path::new("-") {
        Box::new(io::stdin().lock())
    } else {
        Box::new(File::open(&args.file).map_err(|error| format!("cannot open {file}: {error}"))?)
    };
    // PowerShell redirects output as UTF-16, which the decoder tells by its byte-order mark.
    let input = DecodingReader::new(BufReader::new(input), encoding_rs::UTF_8.new_decoder());
    let history = History::read(BufReader::with_capacity(1 << 20, input), say_progress)
        .map_err(|error| escape(&format!("cannot read the history {file}: {}", explain(&error))).into_owned())?;
    if history.is_empty() {
        // It would pass, although its recorder has most likely failed.
        return Err(format!("the history {file} has no transactions: there is nothing to check").into());
    }
    print_report(args.output, Ok(history.check(args.examples)), |report| report.failed)
}

fn say_progress(rows: u64) {
    if rows.is_multiple_of(PROGRESS_ROWS) && io::stderr().is_terminal() {
        note!("{rows} transactions read");
    }
}
