//! `seriatim fence`: waits for all transactions that may have begun before a change.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use serde::Serialize;
use seriatim_wire::Fenced;

use seriatim_console::output::{Outcome, OutputArgs};
use seriatim_console::target::TargetArgs;

#[derive(Args)]
pub struct FenceArgs {
    /// Seconds to wait; 0 only counts the open transactions
    #[arg(long, value_name = "S", default_value_t = 60, value_parser = clap::value_parser!(u64).range(..=86_400))]
    wait_secs: u64,
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Serialize)]
struct Report {
    passed: bool,
    /// Awaited transactions that are still open.
    open: u64,
}

/// Runs the command; exit code 1 on timeout.
pub fn run(args: &FenceArgs) -> Outcome {
    let fenced = args.target.connect()?.fence(Duration::from_secs(args.wait_secs))?;
    let report = match fenced {
        Fenced::Passed => Report { passed: true, open: 0 },
        Fenced::TimedOut(open) => Report { passed: false, open },
    };
    args.output.print(&report, |report, out| match report.passed {
        true => writeln!(out, "all transactions that were open have ended"),
        false => writeln!(out, "{} still open after {} s; see `seriatim tx ls`", report.open, args.wait_secs),
    })?;
    Ok(if report.passed { ExitCode::SUCCESS } else { ExitCode::from(1) })
}
