//! Arguments of the load generators.

use std::num::NonZero;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use seriatim_console::output::{OutputArgs, parse_id};
use seriatim_console::target::ServerArgs;
use seriatim_load::Arrival;
use seriatim_load::Target;

#[derive(Args)]
pub struct LoadArgs {
    #[command(flatten)]
    pub server: ServerArgs,
    /// Number of connections
    #[arg(long, value_name = "N", default_value_t = 16)]
    pub connections: u32,
    /// Operations in flight per connection; an upper limit with --rate [default: 64, or 16384 with --rate]
    #[arg(long, value_name = "N")]
    pub depth: Option<u32>,
    /// Start operations at this fixed rate (open loop); latency counts from the scheduled start [default: closed loop]
    #[arg(long, value_name = "PER_S")]
    pub rate: Option<f64>,
    /// Distribution of the start times, with --rate
    #[arg(long, value_enum, default_value_t = Arrivals::Constant, requires = "rate")]
    pub arrivals: Arrivals,
    /// Operations that start together on one connection, with --rate
    #[arg(long, value_name = "N", default_value_t = 1, requires = "rate")]
    pub burst: u32,
    /// Begin N transactions before the run and keep them open
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub held: u32,
    /// Invalidate N transactions before the run; they are forgotten afterwards
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub invalidated: u32,
    /// Seconds to measure
    #[arg(long, value_name = "S", default_value = "10", value_parser = seconds)]
    pub secs: Duration,
    /// Seconds of unmeasured warm-up [default: 1, or 0 with --count]
    #[arg(long, value_name = "S", value_parser = seconds)]
    pub warmup_secs: Option<Duration>,
    /// Stop after N operations, or after --secs if that is earlier
    #[arg(long, value_name = "N")]
    pub count: Option<u64>,
    /// Seed of the random number generator [default: random]
    #[arg(long, value_name = "N", value_parser = parse_id)]
    pub seed: Option<u64>,
    #[command(flatten)]
    pub output: OutputArgs,
}

/// Measure begins only
///
/// Each transaction is then aborted to free its table entry; the generator does not wait for the abort.
#[derive(Args)]
pub struct BeginArgs {
    #[command(flatten)]
    pub load: LoadArgs,
}

/// Measure timestamp allocation, singly or in blocks
///
/// The operations in flight on a connection are combined into shared requests.
#[derive(Args)]
pub struct TsoArgs {
    #[command(flatten)]
    pub load: LoadArgs,
    /// Timestamps per operation
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub block: u32,
}

/// Measure transactions with random keys; exit code 3 if the run is NOT VALID
///
/// Without --rate, each connection keeps --depth transactions in flight, and latency is a caller's wait at that depth.
/// With --rate, start times are scheduled in advance, so a server pause counts against every transaction scheduled
/// during it. A transaction that conflicts is rolled back and counted, not retried.
#[derive(Args)]
pub struct TxArgs {
    #[command(flatten)]
    pub load: LoadArgs,
    /// Keys written per transaction
    #[arg(long, value_name = "N", default_value_t = 4)]
    pub writes: u32,
    #[command(flatten)]
    pub key_space: KeySpaceArgs,
    /// Fraction of read-only transactions, 0 to 1
    #[arg(long, value_name = "SHARE", default_value_t = 0.0)]
    pub read_only: f64,
    /// Record an atomic batch of this size with each commit. It goes to no store and is reported as applied at once
    #[arg(long, value_name = "BYTES", default_value_t = 0)]
    pub recorded: u32,
    /// Send this many bytes of writes with each commit, as a database of tables does. They go to a feed of the benchmark's own,
    /// which is released as it grows, and stays on the server empty
    #[arg(long, value_name = "BYTES", default_value_t = 0, conflicts_with_all = ["recorded", "embedded"])]
    pub feed_bytes: u32,
    /// Milliseconds between a transaction's begin and its commit
    #[arg(long, value_name = "MS", default_value = "0", value_parser = milliseconds)]
    pub think_ms: Duration,
    /// Keep a pool of N open transactions; each new one replaces one of them, which commits
    #[arg(long, value_name = "N", default_value_t = 0)]
    pub rolling: u32,
    /// Send each commit together with the next begin, so that a transaction takes one round trip
    #[arg(long, conflicts_with_all = ["rate", "recorded", "embedded"])]
    pub chain: bool,
    /// Measure an embedded sequencer in this process instead of a server
    #[arg(long, conflicts_with_all = ["addr", "token_file", "tls_ca", "trust_network"])]
    pub embedded: bool,
    /// Storage for the embedded sequencer's log
    #[arg(long, value_enum, default_value_t = Storage::Disk, requires = "embedded")]
    pub storage: Storage,
    /// Data directory of the embedded sequencer [default: a temporary directory]
    #[arg(long, value_name = "DIR", requires = "embedded")]
    pub data: Option<PathBuf>,
    /// Threads that call the embedded sequencer
    #[arg(long, value_name = "N", default_value = "1", requires = "embedded")]
    pub threads: NonZero<u32>,
}

#[derive(Args)]
pub struct KeySpaceArgs {
    /// Size of the key space
    #[arg(long, value_name = "N", default_value_t = 10_000_000)]
    pub keys: u64,
    /// Draw keys from a Zipf distribution with this exponent [default: uniform]
    #[arg(long, value_name = "S")]
    pub zipf: Option<f64>,
}

/// Storage for an embedded sequencer's log
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Storage {
    /// Files, synced before each acknowledgement
    Disk,
    /// Memory only; all state is lost at exit
    Memory,
}

/// Distribution of start times in an open loop
#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Arrivals {
    /// Equal intervals
    Constant,
    /// Random intervals, as from many independent clients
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

pub fn seconds(text: &str) -> Result<Duration, String> {
    match text.parse::<f64>().map(Duration::try_from_secs_f64) {
        Ok(Ok(duration)) => Ok(duration),
        _ => Err("expected a number of seconds".to_owned()),
    }
}

fn milliseconds(text: &str) -> Result<Duration, String> {
    match text.parse::<f64>().map(|ms| Duration::try_from_secs_f64(ms / 1e3)) {
        Ok(Ok(duration)) => Ok(duration),
        _ => Err("expected a number of milliseconds".to_owned()),
    }
}

/// The server that a load generator connects to: in a cluster, the leader.
pub fn target(server: &ServerArgs) -> Result<Target, Box<dyn std::error::Error>> {
    let (token, tls) = server.credentials()?;
    let client = server.connect_to_leader()?;
    // The generators take no turns, so they get the very candidate that has answered.
    let (named, socket) = (client.address(), client.socket_address());
    let tls = tls.map(|tls| tls.expecting(&named.to_string()));
    Ok(Target { address: socket.map_or(named, Into::into), token, tls })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_may_be_fractional_but_not_negative() {
        assert_eq!(seconds("0.5"), Ok(Duration::from_millis(500)));
        assert_eq!(milliseconds("0.5"), Ok(Duration::from_micros(500)));
        assert!(["-1", "x", "inf", "nan"].iter().all(|text| seconds(text).is_err() && milliseconds(text).is_err()));
    }
}
