//! What a load is asked to be.

use std::num::NonZero;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use seriatim_perf::Arrival;

use seriatim_console::output::{OutputArgs, parse_id};
use seriatim_console::target::ServerArgs;

/// What every load has
#[derive(Args)]
pub struct LoadArgs {
    #[command(flatten)]
    pub server: ServerArgs,
    /// Connections
    #[arg(long, value_name = "N", default_value_t = 16)]
    pub connections: u32,
    /// In flight on each connection; with --rate, at most [default: 64, with --rate 16384]
    #[arg(long, value_name = "N")]
    pub depth: Option<u32>,
    /// So many a second, whatever the server does, with latencies from when each was due
    #[arg(long, value_name = "PER_S")]
    pub rate: Option<f64>,
    /// How they follow one another
    #[arg(long, value_enum, default_value_t = Arrivals::Constant, requires = "rate")]
    pub arrivals: Arrivals,
    /// So many are due together, on one connection
    #[arg(long, value_name = "N", default_value_t = 1, requires = "rate")]
    pub burst: u32,
    /// Transactions that are begun beforehand and held open
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub held: u32,
    /// Transactions that are invalidated beforehand; they are forgotten again afterwards
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub invalidated: u32,
    /// Seconds to measure
    #[arg(long, value_name = "S", default_value = "10", value_parser = seconds)]
    pub secs: Duration,
    /// Seconds before that which are not measured [default: 1, with --count 0]
    #[arg(long, value_name = "S", value_parser = seconds)]
    pub warmup_secs: Option<Duration>,
    /// End after this many, or when the time is over
    #[arg(long, value_name = "N")]
    pub count: Option<u64>,
    /// Start of the random numbers [default: another one every time]
    #[arg(long, value_name = "N", value_parser = parse_id)]
    pub seed: Option<u64>,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Begin transactions
///
/// As many as come back, or at a rate. The aborts that empty the server's table again are sent and not waited for.
#[derive(Args)]
pub struct BeginArgs {
    #[command(flatten)]
    pub load: LoadArgs,
}

/// Take timestamps
///
/// As many as come back, or at a rate. What is in flight on a connection shares its requests.
#[derive(Args)]
pub struct TsoArgs {
    #[command(flatten)]
    pub load: LoadArgs,
    /// Timestamps that are taken at once
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub block: u32,
}

/// Begin and commit transactions with random keys
///
/// Without --rate each connection keeps so many transactions in flight, and latencies say how long a caller waits at this
/// depth. With --rate transactions are due at moments that are fixed beforehand, and a server that pauses is charged for
/// what was due meanwhile. A conflict is rolled back and counted, not retried.
#[derive(Args)]
pub struct TxArgs {
    #[command(flatten)]
    pub load: LoadArgs,
    /// Keys that a transaction writes
    #[arg(long, value_name = "N", default_value_t = 4)]
    pub writes: u32,
    /// Keys to draw from
    #[arg(long, value_name = "N", default_value_t = 10_000_000)]
    pub keys: u64,
    /// Draw hot keys: by Zipf's law with this exponent [default: each key as likely as the other]
    #[arg(long, value_name = "S")]
    pub zipf: Option<f64>,
    /// Share of transactions that write nothing, 0 to 1
    #[arg(long, value_name = "SHARE", default_value_t = 0.0)]
    pub read_only: f64,
    /// Bytes of writes to record with each commit. They are in no store, and called applied at once
    #[arg(long, value_name = "BYTES", default_value_t = 0)]
    pub recorded: u32,
    /// Milliseconds between a transaction's begin and its commit
    #[arg(long, value_name = "MS", default_value = "0", value_parser = milliseconds)]
    pub think_ms: Duration,
    /// Transactions that are begun beforehand; each that begins takes the place of one of them, which commits
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub rolling: u32,
    /// Measure the sequencer in this process, without a server
    #[arg(long, conflicts_with_all = ["addr", "token_file", "tls_ca"])]
    pub embedded: bool,
    /// Where the embedded sequencer keeps its log
    #[arg(long, value_enum, default_value_t = Storage::Disk, requires = "embedded")]
    pub storage: Storage,
    /// Directory of the embedded sequencer's log [default: a temporary one]
    #[arg(long, value_name = "DIR", requires = "embedded")]
    pub data: Option<PathBuf>,
    /// Threads that share the load of the embedded sequencer
    #[arg(long, value_name = "N", default_value = "1", requires = "embedded")]
    pub threads: NonZero<u32>,
}

/// Where an embedded sequencer keeps its log
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Storage {
    /// Files, synced before anything is acknowledged
    Disk,
    /// Nothing outlives the process
    Memory,
}

/// How the transactions of an open loop follow one another
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Arrivals {
    /// At equal distances
    Constant,
    /// As the calls of many who do not know of each other
    Poisson,
}

impl From<Arrivals> for Arrival {
    fn from(arrivals: Arrivals) -> Arrival {
        match arrivals {
            Arrivals::Constant => Arrival::Constant,
            Arrivals::Poisson => Arrival::Poisson,
        }
    }
}

pub(super) fn seconds(text: &str) -> Result<Duration, String> {
    match text.parse::<f64>().map(Duration::try_from_secs_f64) {
        Ok(Ok(duration)) => Ok(duration),
        _ => Err("a number of seconds".to_owned()),
    }
}

fn milliseconds(text: &str) -> Result<Duration, String> {
    match text.parse::<f64>().map(|ms| Duration::try_from_secs_f64(ms / 1e3)) {
        Ok(Ok(duration)) => Ok(duration),
        _ => Err("a number of milliseconds".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_may_be_broken_but_not_negative() {
        assert_eq!(seconds("0.5"), Ok(Duration::from_millis(500)));
        assert_eq!(milliseconds("0.5"), Ok(Duration::from_micros(500)));
        assert!(["-1", "x", "inf", "nan"].iter().all(|text| seconds(text).is_err() && milliseconds(text).is_err()));
    }
}
