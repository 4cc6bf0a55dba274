//! `seriatim fence`: waits for all transactions that may have begun before a change.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use serde::Serialize;
use seriatim_wire::Fenced;

use crate::args::CommonArgs;
use seriatim_console::output::Outcome;

#[derive(Args)]
pub struct FenceArgs {
    /// Seconds to wait; 0 only counts the open transactions
    #[arg(long, value_name = "S", default_value_t = 60, value_parser = clap::value_parser!(u64).range(..=86_400))]
    wait_secs: u64,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Serialize)]
struct Report {
    passed: bool,
    /// Awaited transactions that are still open.
    open: u64,
}

/// Runs the command; exit code 1 on timeout.
pub fn run(args: &FenceArgs) -> Outcome {
    let fenced = args.common.target.find()?.fence(Duration::from_secs(args.wait_secs))?;
    let report = match fenced {
        Fenced::Passed => Report { passed: true, open: 0 },
        Fenced::TimedOut(open) => Report { passed: false, open },
    };
    args.common.output.print(&report, |report, out| match report.passed {
        true => writeln!(out, "all transactions that were open have ended"),
        false => writeln!(out, "{} still open after {} s; see `seriatim tx ls`", report.open, args.wait_secs),
    })?;
    Ok(if report.passed { ExitCode::SUCCESS } else { ExitCode::from(1) })
}
