//! `seriatim bench sweep`: one run for each combination of settings.

use std::io::{self, Write};
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, ValueEnum};
use seriatim_console::output::{Outcome, OutputArgs, parse_id, print_error};
use seriatim_console::target::ServerArgs;
use seriatim_generator::args::{KeySpaceArgs, seconds};
use seriatim_generator::text::{Progress, thousands};
use seriatim_generator::{DEPTH_OPEN, WIDE_KEYS, exit_code, seed};
use seriatim_perf::{Failed, Kind, Latency, Load, Report, Sweep, drive_server};

/// A sweep of more than 10 000 runs is refused.
const RUNS_MAX: usize = 10_000;

/// Measure every combination of connections, depths and other settings
///
/// Pass the output of `-o json` to `bench report` for charts.
#[derive(Args)]
pub struct SweepArgs {
    #[command(flatten)]
    server: ServerArgs,
    /// Operation to measure
    #[arg(long, value_enum, default_value_t = Operation::Tx)]
    load: Operation,
    /// Number of connections
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_value = "1,4,16")]
    connections: Vec<u32>,
    /// Operations in flight per connection
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_value = "1,8,64", conflicts_with = "rate")]
    depth: Vec<u32>,
    /// Start operations at this fixed rate (open loop) [default: closed loop]
    #[arg(long, value_name = "PER_S,...", value_delimiter = ',')]
    rate: Vec<f64>,
    /// Begin N transactions before the run and keep them open
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_value = "0")]
    held: Vec<u32>,
    /// Keep a pool of N open transactions; each new one replaces a random one, which commits
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_value = "0")]
    rolling: Vec<u32>,
    /// Invalidate N transactions before the run; they are forgotten afterwards
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_value = "0")]
    invalidated: Vec<u32>,
    /// Keys written per transaction
    #[arg(long, value_name = "N,...", value_delimiter = ',', default_value = "4")]
    writes: Vec<u32>,
    #[command(flatten)]
    key_space: KeySpaceArgs,
    /// Timestamps per operation
    #[arg(long, value_name = "N", default_value_t = 1)]
    block: u32,
    /// Seconds to measure in each run
    #[arg(long, value_name = "S", default_value = "5", value_parser = seconds)]
    secs: Duration,
    /// Seconds of unmeasured warm-up in each run
    #[arg(long, value_name = "S", default_value = "1", value_parser = seconds)]
    warmup_secs: Duration,
    /// Seed of the random number generator, the same for every run [default: random]
    #[arg(long, value_name = "N", value_parser = parse_id)]
    seed: Option<u64>,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Operation {
    /// Begins and commits
    Tx,
    /// Begins
    Begin,
    /// Timestamps
    Tso,
}

impl SweepArgs {
    /// Every combination; the number of connections varies slowest.
    fn loads(&self) -> Vec<Load> {
        let kind = match self.load {
            Operation::Tx => Kind::Tx,
            Operation::Begin => Kind::Begin,
            Operation::Tso => Kind::Tso,
        };
        let plain = Load {
            kind,
            keys: self.key_space.keys,
            zipf: self.key_space.zipf,
            block: self.block,
            seed: self.seed.unwrap_or_else(seed),
            warmup: self.warmup_secs,
            measured: self.secs,
            ..Load::default()
        };
        let mut loads = vec![plain];
        loads = each(&loads, &self.connections, |load, connections| load.connections = connections);
        loads = each(&loads, &self.held, |load, held| load.held = held);
        loads = each(&loads, &self.rolling, |load, rolling| load.rolling = rolling);
        loads = each(&loads, &self.invalidated, |load, invalidated| load.invalidated = invalidated);
        loads = each(&loads, &self.writes, |load, writes| load.writes = writes);
        match &self.rate[..] {
            [] => each(&loads, &self.depth, |load, depth| load.depth = depth),
            rates => each(&loads, rates, |load, rate| (load.rate, load.depth) = (Some(rate), DEPTH_OPEN)),
        }
    }
}

/// Each load with each value of one setting.
fn each<V: Copy>(loads: &[Load], values: &[V], set: impl Fn(&mut Load, V)) -> Vec<Load> {
    let mut all = Vec::new();
    for load in loads {
        for value in values {
            all.push(load.clone());
            set(all.last_mut().expect("just pushed"), *value);
        }
    }
    all
}

/// Runs the command.
pub fn run(args: &SweepArgs) -> Outcome {
    let loads = args.loads();
    if loads.len() > RUNS_MAX {
        return Err(format!("the sweep has {} runs; the limit is {RUNS_MAX}", loads.len()).into());
    }
    // Validate all loads first, so that a mistake in the last one does not cost an hour.
    loads.iter().try_for_each(Load::check)?;
    let address = seriatim_generator::args::target(&args.server)?;
    let (mut sweep, mut failed) = (Sweep { runs: Vec::new(), complete: true }, None);
    for (index, load) in loads.iter().enumerate() {
        let mut progress = Progress::of(index + 1, loads.len());
        let result = drive_server(load, &address, &mut |moment| progress.show(moment));
        progress.clear();
        match result {
            Ok(report) => sweep.runs.push(report),
            Err(Failed { error, partial }) => {
                sweep.runs.extend(partial.map(|report| *report));
                sweep.complete = false;
                failed = Some(error);
                break;
            }
        }
    }
    args.output.print_with_ids(&sweep, WIDE_KEYS, write_text)?;
    match failed {
        None => Ok(exit_code(&sweep.runs)),
        Some(error) => {
            print_error(&error);
            Ok(ExitCode::from(1))
        }
    }
}

fn write_text(sweep: &Sweep, out: &mut dyn Write) -> io::Result<()> {
    let names = ["connections", "depth", "rate", "open", "invalid", "writes", "per second", "p50 us", "p99", "p99.9"];
    writeln!(out, "{}", names.map(|name| format!("{name:>11}")).join(" "))?;
    for report in &sweep.runs {
        writeln!(out, "{}{}", row(report), if report.valid { "" } else { "  NOT VALID" })?;
        for reason in &report.invalid_because {
            writeln!(out, "            {reason}")?;
        }
    }
    Ok(())
}

fn row(report: &Report) -> String {
    let us = |of: fn(&Latency) -> f64| report.tx_us.as_ref().map_or("-".to_owned(), |us| format!("{:.0}", of(us)));
    let cells = [
        report.connections.to_string(),
        if report.rate.is_none() { report.depth.to_string() } else { "-".to_owned() },
        report.rate.map_or("closed".to_owned(), |rate| rate.to_string()),
        (report.held + report.rolling).to_string(),
        report.invalidated.to_string(),
        report.writes.to_string(),
        thousands(report.tx_per_s as u64),
        us(|of| of.p50),
        us(|of| of.p99),
        us(|of| of.p999),
    ];
    cells.map(|cell| format!("{cell:>11}")).join(" ")
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Words {
        #[command(flatten)]
        sweep: SweepArgs,
    }

    fn loads(words: &str) -> Vec<Load> {
        Words::try_parse_from(format!("sweep {words}").split_whitespace()).expect("valid arguments").sweep.loads()
    }

    #[test]
    fn sweep_covers_every_combination() {
        let swept = loads("--connections 1,2 --depth 3,4,5 --held 0,7 --seed 9");
        let shapes: Vec<_> = swept.iter().map(|load| (load.connections, load.held, load.depth)).collect();
        assert_eq!(shapes[..4], [(1, 0, 3), (1, 0, 4), (1, 0, 5), (1, 7, 3)]);
        assert_eq!((shapes.len(), swept[11].seed), (12, 9));
        let open = loads("--connections 1 --rate 1000,2000");
        assert_eq!(open.iter().map(|load| load.rate).collect::<Vec<_>>(), [Some(1000.0), Some(2000.0)]);
    }
}
