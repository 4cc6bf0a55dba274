//! `seriatim bench tx`, `bench begin` and `bench tso`: the commands that put load on a sequencer.
//!
//! They are a crate of their own so that they can be built without the tables.
#![forbid(unsafe_code)]
// These macros panic on a closed or full stream; `seriatim_console::output` has the replacements.
#![cfg_attr(not(test), deny(clippy::print_stdout, clippy::print_stderr))]
// Only the binaries of Seriatim use this crate.
#![doc(hidden)]

pub mod args;
pub mod text;

use std::io;
use std::process::ExitCode;
use std::time::Duration;

use clap::Subcommand;
use seriatim_console::output::{EXIT_FAILED, Outcome, OutputArgs, note, print_error};
use seriatim_load::{
    Commits, EmbeddedTarget, Error, Failed, Kind, Load, Moment, Report, drive_embedded, drive_server_with,
};
use seriatim_net::Options;

use args::{BeginArgs, LoadArgs, Storage, TsoArgs, TxArgs};
use text::{Progress, write_text};

/// Default of `--depth` in a closed loop and in an open loop.
const DEPTH_CLOSED: u32 = 64;
pub const DEPTH_OPEN: u32 = 16_384;
/// The size of the key space is not an ID, but may also exceed 2^53.
pub const WIDE_KEYS: &[&str] = &["keys"];

#[derive(Subcommand)]
pub enum GeneratorCommand {
    Tx(TxArgs),
    Begin(BeginArgs),
    Tso(TsoArgs),
}

/// Runs the command.
pub fn run(command: &GeneratorCommand) -> Outcome {
    match command {
        GeneratorCommand::Tx(args) if args.embedded => {
            let (load, mut progress) = (tx_load(args), Progress::new());
            let result = embedded(args, &load, &mut |moment| progress.show(moment))?;
            progress.clear();
            print(result, args.load.output)
        }
        GeneratorCommand::Tx(args) => {
            over_network(&tx_load(args), &args.load, Commits::new(args.chain, args.feed_bytes))
        }
        GeneratorCommand::Begin(args) => {
            over_network(&load_of(Kind::Begin, &args.load), &args.load, Commits::default())
        }
        GeneratorCommand::Tso(args) => {
            over_network(&Load { block: args.block, ..load_of(Kind::Tso, &args.load) }, &args.load, Commits::default())
        }
    }
}

fn over_network(load: &Load, args: &LoadArgs, commits: Commits) -> Outcome {
    let mut progress = Progress::new();
    let result = drive_server_with(load, args::target(&args.server)?, commits, &mut |moment| progress.show(moment));
    progress.clear();
    let advice = match &result {
        Err(Failed { error: Error::Connect { source, .. } | Error::Io { source, .. }, partial: None }) => {
            args.server.advice(Some(source))
        }
        Err(Failed { error: Error::Closed, partial: None }) => args.server.advice(None),
        _ => None,
    };
    match advice {
        Some(advice) => Err(advice.into()),
        None => print(result, args.output),
    }
}

/// The settings that all kinds of load share.
fn load_of(kind: Kind, args: &LoadArgs) -> Load {
    let depth = if args.rate.is_some() { DEPTH_OPEN } else { DEPTH_CLOSED };
    Load {
        kind,
        connections: args.connections,
        depth: args.depth.unwrap_or(depth),
        rate: args.rate,
        arrival: args.arrivals.into(),
        burst: args.burst,
        held: args.held,
        invalidated: args.invalidated,
        seed: args.seed.unwrap_or_else(seed),
        warmup: args.warmup_secs.unwrap_or(Duration::from_secs(u64::from(args.count.is_none()))),
        measured: args.secs,
        count: args.count,
        ..Load::default()
    }
}

fn tx_load(args: &TxArgs) -> Load {
    Load {
        writes: args.writes,
        keys: args.key_space.keys,
        zipf: args.key_space.zipf,
        read_only: args.read_only,
        recorded: args.recorded,
        think: args.think_ms,
        rolling: args.rolling,
        ..load_of(Kind::Tx, &args.load)
    }
}

fn print(result: Result<Report, Failed>, output: OutputArgs) -> Outcome {
    match result {
        Ok(report) => {
            output.print_with_ids(&report, WIDE_KEYS, write_text)?;
            Ok(exit_code(&[report]))
        }
        Err(Failed { error, partial }) => {
            if let Some(report) = partial {
                output.print_with_ids(&*report, WIDE_KEYS, write_text)?;
            }
            print_error(&error);
            Ok(ExitCode::from(1))
        }
    }
}

/// Exit code 3 if a run is not valid. The reason goes to stderr too, because stdout is often a file.
pub fn exit_code(runs: &[Report]) -> ExitCode {
    let Some(run) = runs.iter().find(|run| !run.valid) else { return ExitCode::SUCCESS };
    note!("seriatim: a run is not valid: {}; lower --rate, or use an idle machine", run.invalid_because.join("; "));
    ExitCode::from(EXIT_FAILED)
}

fn embedded(args: &TxArgs, load: &Load, watch: &mut dyn FnMut(&Moment)) -> io::Result<Result<Report, Failed>> {
    let options = Options::default();
    let mut drive = |target| drive_embedded(load, &target, &options, args.threads, watch);
    Ok(match (args.storage, &args.data) {
        (Storage::Memory, _) => drive(EmbeddedTarget::Memory),
        (Storage::Disk, Some(directory)) => drive(EmbeddedTarget::Disk(directory.clone())),
        (Storage::Disk, None) => {
            let directory = tempfile::Builder::new().prefix("seriatim-bench-").tempdir()?;
            drive(EmbeddedTarget::Disk(directory.path().join("data")))
        }
    })
}

/// A seed that differs for each run and is short enough to retype.
pub fn seed() -> u64 {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    (since.as_nanos() as u64 ^ u64::from(std::process::id()) << 20) & 0xffff_ffff
}
