//! `seriatim ts`: timestamps and write pointers, which share one number space.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use jiff::Timestamp;
use serde::Serialize;
use seriatim_console::output::{Outcome, OutputArgs, parse_id};
use seriatim_core::{POINTERS_PER_MS, WritePointer};
use seriatim_net::{Clock, SystemClock};
use seriatim_values::time_arg::TimeArg;

use crate::args::CommonArgs;

#[derive(Subcommand)]
pub enum TsCommand {
    /// Get unique, increasing timestamps from a server
    Get(GetArgs),
    /// Show the time at which a timestamp or write pointer was issued
    Decode(DecodeArgs),
    /// Show the first timestamp of a given time
    Encode(EncodeArgs),
}

#[derive(Args)]
pub struct GetArgs {
    /// Number of consecutive timestamps
    #[arg(short = 'n', long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u64).range(1..=1 << 20))]
    count: u64,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Args)]
pub struct DecodeArgs {
    /// Timestamp or write pointer
    #[arg(value_name = "TS", value_parser = timestamp)]
    timestamp: u64,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Args)]
pub struct EncodeArgs {
    /// now, now-7d, 2026-12-18T21:00:00Z, or milliseconds since 1970
    #[arg(value_name = "TIME", allow_hyphen_values = true)]
    moment: TimeArg,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Serialize)]
struct Taken {
    first: u64,
    count: u64,
}

#[derive(Serialize)]
struct Decoded {
    timestamp: u64,
    time: String,
    ms_since_epoch: u64,
    /// Index within the millisecond, from 0.
    place: u64,
}

impl Decoded {
    fn of(timestamp: WritePointer) -> Decoded {
        let ms = timestamp.ms_since_epoch();
        let time = i64::try_from(ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
        Decoded {
            timestamp: timestamp.0,
            time: time.map_or_else(|| "beyond the calendar".to_owned(), |time| format!("{time:.3}")),
            ms_since_epoch: ms,
            place: timestamp.0 % POINTERS_PER_MS,
        }
    }

    fn print(&self, output: OutputArgs) -> Outcome {
        output.print(self, |decoded, out| {
            writeln!(out, "{}  {}, number {} of its millisecond", decoded.timestamp, decoded.time, decoded.place)
        })?;
        Ok(ExitCode::SUCCESS)
    }
}

fn timestamp(text: &str) -> Result<u64, String> {
    Some(parse_id(text)?).filter(|id| *id <= i64::MAX as u64).ok_or_else(|| "timestamps are below 2^63".to_owned())
}

/// Runs a command.
pub fn run(command: &TsCommand) -> Outcome {
    match command {
        TsCommand::Get(args) => {
            let block = args.common.target.connect_timed()?.timestamps(args.count)?;
            let taken = Taken { first: block.first.0, count: block.count };
            args.common
                .output
                .finish(&taken, |_, out| block.iter().try_for_each(|timestamp| writeln!(out, "{}", timestamp.0)))
        }
        TsCommand::Decode(args) => Decoded::of(WritePointer(args.timestamp)).print(args.output),
        TsCommand::Encode(args) => {
            let now_ms = SystemClock::default().wall_ms();
            Decoded::of(args.moment.pointer(now_ms)).print(args.output)
        }
    }
}
