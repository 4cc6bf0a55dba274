//! Comparisons with Redis and etcd, as packaged by Debian, on the same machine.
//!
//! Each comparison names the durability of both sides, which use the same connections, pipeline depth, loopback
//! interface and disk. Redis is driven by `redis-benchmark`, etcd by a gRPC client, and Seriatim by the load generator
//! of `seriatim bench`. The sides alternate (A B A B …), and the result is the median ratio. The other system runs on a
//! free port in a temporary directory, and dies with this process.

mod child;
mod etcd;
mod redis;

use std::fmt;
use std::io::{self, Write};
use std::str::FromStr;
use std::time::Duration;

use serde::Serialize;

use crate::benchmarks::Spread;
use crate::error::Error;
use crate::load::{Kind, Load};
use crate::local_server::LocalServer;
use crate::machine::RunInfo;
use crate::report::Report;

/// Warm-up of each Seriatim run.
const WARM_UP: Duration = Duration::from_millis(200);

/// Another system.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Peer {
    /// `redis-server`: `INCR` of one key.
    Redis,
    /// `etcd`: puts of small values.
    Etcd,
}

/// Connections, and operations in flight on each.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
pub struct Shape {
    /// Connections, at least 1.
    pub connections: u32,
    /// In flight on each, at least 1.
    pub depth: u32,
}

/// `16x64`.
impl fmt::Display for Shape {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}x{}", self.connections, self.depth)
    }
}

impl FromStr for Shape {
    type Err = String;

    fn from_str(text: &str) -> Result<Shape, String> {
        let positive = |part: &str| part.parse().ok().filter(|number| (1..=10_000).contains(number));
        let (connections, depth) = text.split_once('x').ok_or("expected connections x depth, such as 16x64")?;
        match (positive(connections), positive(depth)) {
            (Some(connections), Some(depth)) => Ok(Shape { connections, depth }),
            _ => Err("connections and depth are numbers from 1 to 10000".to_owned()),
        }
    }
}

/// Parameters of a comparison.
#[derive(Clone, PartialEq, Debug)]
pub struct PeerSizes {
    /// Rounds of each comparison, at least 1.
    pub rounds: u32,
    /// How long one side of one round takes, about.
    pub side: Duration,
    /// The loads to run.
    pub shapes: Vec<Shape>,
    /// Random seed.
    pub seed: u64,
}

impl Default for PeerSizes {
    /// Three rounds of a second at 1x1, 16x1 and 16x64.
    fn default() -> PeerSizes {
        let shape = |connections, depth| Shape { connections, depth };
        let shapes = vec![shape(1, 1), shape(16, 1), shape(16, 64)];
        PeerSizes { rounds: 3, side: Duration::from_secs(1), shapes, seed: 1 }
    }
}

/// The result of one side of one round.
#[derive(Clone, Copy, PartialEq, Debug)]
struct Measured {
    per_s: f64,
    p50_us: f64,
    p99_us: f64,
}

impl Measured {
    fn of(report: &Report) -> Result<Measured, Error> {
        let ended = report.tx_us.ok_or_else(|| Error::Refused("no operation completed within a round".to_owned()))?;
        Ok(Measured { per_s: report.tx_per_s, p50_us: ended.p50, p99_us: ended.p99 })
    }
}

/// A running system that can be measured repeatedly.
trait Running {
    fn measure(&mut self, shape: Shape, side: Duration) -> Result<Measured, Error>;
}

/// An operation of the other system and its Seriatim counterpart.
struct Pair {
    theirs: &'static str,
    ours: &'static str,
    load: Load,
    start: fn() -> Result<Box<dyn Running>, Error>,
}

/// The rounds of one side.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
pub struct Side {
    /// Operations a second.
    pub per_s: Spread,
    /// Median of an operation's latency, µs.
    pub p50_us: Spread,
    /// p99 latency, µs.
    pub p99_us: Spread,
}

impl Side {
    fn of(rounds: &[Measured]) -> Side {
        let spread = |of: fn(&Measured) -> f64| Spread::of(rounds.iter().map(of)).expect("at least one round");
        Side {
            per_s: spread(|round| round.per_s),
            p50_us: spread(|round| round.p50_us),
            p99_us: spread(|round| round.p99_us),
        }
    }
}

/// The result of one comparison.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Comparison {
    /// The other system's operation.
    pub theirs: &'static str,
    /// Seriatim's operation.
    pub ours: &'static str,
    /// Connections and pipeline depth.
    pub shape: Shape,
    /// The other system's results.
    pub peer: Side,
    /// Seriatim's results.
    pub seriatim: Side,
    /// Seriatim's throughput divided by the other system's, per round.
    pub ratio: Spread,
}

/// The results of all comparisons with one system.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct PeerReport {
    /// The other system's version string.
    pub version: String,
    /// Every comparison at every shape.
    pub comparisons: Vec<Comparison>,
    /// Rounds of each.
    pub rounds: u32,
    /// The information needed to reproduce the run.
    pub run: RunInfo,
}

/// Runs the comparisons. Calls `progress` after each round with a description, the round number and the ratio.
///
/// # Errors
/// [`Error::NotInstalled`] if there is no such peer on this machine; whatever else stops a run.
pub fn compare(peer: Peer, sizes: &PeerSizes, progress: &mut dyn FnMut(&str, u32, f64)) -> Result<PeerReport, Error> {
    let (version, pairs) = match peer {
        Peer::Redis => (redis::version()?, redis::pairs()),
        Peer::Etcd => (etcd::version()?, etcd::pairs()),
    };
    let mut comparisons = Vec::new();
    for pair in pairs {
        let (mut running, server) = ((pair.start)()?, LocalServer::start()?);
        for shape in &sizes.shapes {
            let mut load = Load {
                connections: shape.connections,
                depth: shape.depth,
                warmup: WARM_UP,
                measured: sizes.side,
                seed: sizes.seed,
                ..pair.load.clone()
            };
            let (mut theirs, mut ours) = (Vec::new(), Vec::new());
            for round in 1..=sizes.rounds.max(1) {
                theirs.push(running.measure(*shape, sizes.side)?);
                load.seed += 1;
                ours.push(Measured::of(&server.drive(&load)?)?);
                let ratio = ours[ours.len() - 1].per_s / theirs[theirs.len() - 1].per_s;
                progress(&format!("{} {shape}", pair.theirs), round, ratio);
            }
            let ratios = ours.iter().zip(&theirs).map(|(ours, theirs)| ours.per_s / theirs.per_s);
            comparisons.push(Comparison {
                theirs: pair.theirs,
                ours: pair.ours,
                shape: *shape,
                ratio: Spread::of(ratios).expect("at least one round"),
                peer: Side::of(&theirs),
                seriatim: Side::of(&ours),
            });
        }
    }
    Ok(PeerReport { version, comparisons, rounds: sizes.rounds.max(1), run: RunInfo::here() })
}

/// Timestamps, which stay unique across crashes.
fn timestamps() -> Load {
    Load { kind: Kind::Tso, ..Load::default() }
}

/// A begin and a durable commit of one key.
fn one_write() -> Load {
    Load { writes: 1, ..Load::default() }
}

/// Writes the comparisons as a table.
///
/// # Errors
/// If writing fails.
pub fn write_comparisons(report: &PeerReport, out: &mut dyn Write) -> io::Result<()> {
    writeln!(
        out,
        "{}; medians of {} alternating rounds; ratio: our throughput / theirs",
        report.version, report.rounds
    )?;
    writeln!(
        out,
        "{:<30} {:<26} {:>7} {:>11} {:>11}  {:>7} {:>7} {:>7}  {:>9} {:>9}  {:>9} {:>9}",
        "theirs", "ours", "shape", "theirs /s", "ours /s", "min", "ratio", "max", "p50 us", "p99", "ours p50", "p99"
    )?;
    for Comparison { theirs, ours, shape, peer, seriatim, ratio } in &report.comparisons {
        writeln!(
            out,
            "{theirs:<30} {ours:<26} {:>7} {:>11.0} {:>11.0}  {:>7.2} {:>7.2} {:>7.2}  {:>9.0} {:>9.0}  {:>9.0} {:>9.0}",
            shape.to_string(),
            peer.per_s.median,
            seriatim.per_s.median,
            ratio.min,
            ratio.median,
            ratio.max,
            peer.p50_us.median,
            peer.p99_us.median,
            seriatim.p50_us.median,
            seriatim.p99_us.median,
        )?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shape_parses_connections_and_depth() {
        assert_eq!("16x64".parse(), Ok(Shape { connections: 16, depth: 64 }));
        for wrong in ["", "16", "x", "0x1", "1x0", "1x10001", "1x1x1", "a x b"] {
            assert!(wrong.parse::<Shape>().is_err(), "{wrong}");
        }
    }
}
