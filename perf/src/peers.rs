//! Comparisons with Redis, etcd, PostgreSQL, Apache Tephra and Apache Omid on the same machine.
//!
//! Each comparison names the durability of both sides, which use the same loopback interface and disk, and the same
//! connections and pipeline depth. The exception is Tephra's blocking client, which has one connection for each
//! transaction in flight, up to 256. Seriatim is driven by the load generator of `seriatim bench`. The sides alternate
//! (A B A B …), and the result is the median ratio. The other system runs on a free port in a temporary directory, and
//! dies with this process.

pub(crate) mod child;
mod etcd;
mod generator;
mod java;
mod maven;
mod postgres;
mod redis;
pub mod scenarios;
mod tasks;
pub mod tephra;

use std::fmt;
use std::io::{self, Write};
use std::str::FromStr;
use std::time::Duration;

use serde::Serialize;
use seriatim_client::Address;
use seriatim_load::cpu::Steal;
use seriatim_load::error::Error;
use seriatim_load::load::{Commits, Kind, Load};
use seriatim_load::machine::RunInfo;
use seriatim_load::report::Report;
use seriatim_load::server_driver::drive_server_with;

use crate::benchmarks::{Spread, WARM_UP};
use crate::local_server::LocalServer;
use crate::markdown::{Disturbance, rounded, write_header};

/// Keys per transaction where the other system detects conflicts too.
const WRITES: u32 = 10;
/// Keys that transactions draw from.
const KEYS: u64 = 10_000_000;
const EMPTY_ROUND: &str = "no operation completed within a round; use longer rounds";

/// A system to compare with.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub enum System {
    /// `redis-server`: `INCR` of one key, and transactions in Lua.
    Redis,
    /// `etcd`: puts of small values.
    Etcd,
    /// Apache Tephra's transaction server. Needs Java and Maven.
    Tephra,
    /// Apache Omid's TSO server. Needs Java and Maven.
    Omid,
    /// Three members of `etcd`: puts at the leader.
    EtcdCluster,
    /// PostgreSQL: upserts of one row.
    Postgres,
}

impl From<Peer> for System {
    fn from(peer: Peer) -> System {
        match peer {
            Peer::Redis => System::Redis,
            Peer::Etcd => System::Etcd,
        }
    }
}

/// The systems that [`compare`] takes. [`System`] has all of them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Peer {
    /// `redis-server`: `INCR` of one key, and transactions in Lua.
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
    /// Three rounds of half a second at 1x1, 16x1, 64x1 and 16x64.
    fn default() -> PeerSizes {
        let shape = |connections, depth| Shape { connections, depth };
        let shapes = vec![shape(1, 1), shape(16, 1), shape(64, 1), shape(16, 64)];
        PeerSizes { rounds: 3, side: Duration::from_millis(500), shapes, seed: 1 }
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
        let ended = report.tx_us.ok_or_else(|| Error::Refused(EMPTY_ROUND.to_owned()))?;
        Ok(Measured { per_s: report.tx_per_s, p50_us: ended.p50, p99_us: ended.p99 })
    }
}

/// A running system that can be measured repeatedly.
trait Running {
    fn measure(&mut self, shape: Shape, side: Duration) -> Result<Measured, Error>;
}

/// An operation of the other system and its Seriatim counterparts, which share its rounds.
struct Pair {
    /// Its name in the handbook.
    title: &'static str,
    theirs: &'static str,
    ours: &'static [Counterpart],
    start: fn() -> Result<Box<dyn Running>, Error>,
}

/// An operation of Seriatim.
#[derive(Clone, Copy)]
struct Counterpart {
    name: &'static str,
    kind: Kind,
    writes: u32,
    /// Whether a commit and the next begin share a round trip.
    chains: bool,
}

/// Timestamps, which stay unique across crashes.
const TIMESTAMP: Counterpart =
    Counterpart { name: "timestamp, never again", kind: Kind::Tso, writes: 0, chains: false };
const ONE_ID: Counterpart = Counterpart { name: "begin + durable commit", kind: Kind::Tx, writes: 1, chains: false };
const ONE_ID_CHAINED: Counterpart = Counterpart { name: "chained begin + durable commit", chains: true, ..ONE_ID };
const TEN_IDS_CHAINED: Counterpart =
    Counterpart { name: "chained begin + durable commit, 10 IDs", writes: WRITES, ..ONE_ID_CHAINED };

impl Counterpart {
    /// Its name in the handbook.
    fn title(&self) -> &'static str {
        match (self.kind, self.chains) {
            (Kind::Tso, _) => "timestamp",
            (_, true) => "transaction, chained",
            (_, false) => "transaction, two round trips",
        }
    }

    fn measure(&self, server: &Address, shape: Shape, side: Duration, seed: u64) -> Result<Measured, Error> {
        let load = Load {
            kind: self.kind,
            connections: shape.connections,
            depth: shape.depth,
            writes: self.writes,
            keys: KEYS,
            warmup: WARM_UP,
            measured: side,
            seed,
            ..Load::default()
        };
        let report = drive_server_with(&load, server, Commits::new(self.chains, 0), &mut |_| {});
        Measured::of(&report.map_err(|failed| failed.error)?)
    }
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

/// A [`PeerReport`] with the host's steal during each comparison.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Compared {
    /// The comparisons.
    #[serde(flatten)]
    pub report: PeerReport,
    steal: Vec<Disturbance>,
    #[serde(skip)]
    titles: Vec<String>,
    #[serde(skip)]
    system: System,
}

/// As [`compare_system`].
///
/// # Errors
/// As [`compare_system`].
pub fn compare(peer: Peer, sizes: &PeerSizes, progress: &mut dyn FnMut(&str, u32, f64)) -> Result<PeerReport, Error> {
    compare_system(peer.into(), sizes, progress)
}

/// Runs the comparisons. Calls `progress` after each round with a description, the round number and the ratio.
///
/// The first comparison with a Java system downloads it with Maven, and builds its load generator in the user's cache
/// directory.
///
/// # Errors
/// [`Error::NotInstalled`] if a program that the system needs is missing; whatever else stops a run.
pub fn compare_system(
    system: System,
    sizes: &PeerSizes,
    progress: &mut dyn FnMut(&str, u32, f64),
) -> Result<PeerReport, Error> {
    Ok(compare_at(system, None, sizes, progress)?.report)
}

/// As [`compare_system`]. With an `address`, Seriatim's side is that server or leader instead of a new standalone server.
///
/// # Errors
/// As [`compare_system`].
pub fn compare_at(
    system: System,
    address: Option<&Address>,
    sizes: &PeerSizes,
    progress: &mut dyn FnMut(&str, u32, f64),
) -> Result<Compared, Error> {
    let (version, pairs) = match system {
        System::Redis => (redis::version()?, redis::pairs()),
        System::Etcd => (etcd::version()?, etcd::pairs()),
        System::EtcdCluster => (etcd::version()?, etcd::cluster_pairs()),
        System::Postgres => (postgres::version()?, postgres::pairs()),
        System::Tephra => (java::TEPHRA.version()?, java::tephra_pairs()),
        System::Omid => (java::OMID.version()?, java::omid_pairs()),
    };
    let mut rows = Vec::new();
    for pair in pairs {
        rows.extend(match address {
            Some(address) => compare_pair(&pair, address, sizes, progress)?,
            None => compare_pair(&pair, &LocalServer::start()?.address, sizes, progress)?,
        });
    }
    let (comparisons, steal, titles) = rows.into_iter().collect();
    let report = PeerReport { version, comparisons, rounds: sizes.rounds.max(1), run: RunInfo::here() };
    Ok(Compared { report, steal, titles, system })
}

/// The comparisons of one pair with their titles, by counterpart and then by shape.
fn compare_pair(
    pair: &Pair,
    server: &Address,
    sizes: &PeerSizes,
    progress: &mut dyn FnMut(&str, u32, f64),
) -> Result<Vec<(Comparison, Disturbance, String)>, Error> {
    let mut running = (pair.start)()?;
    let mut rows = vec![Vec::new(); pair.ours.len()];
    for &shape in &sizes.shapes {
        let (mut steal, mut theirs, mut ours) = (Vec::new(), Vec::new(), vec![Vec::new(); pair.ours.len()]);
        for round in 1..=sizes.rounds.max(1) {
            let before = Steal::now();
            let other = running.measure(shape, sizes.side)?;
            theirs.push(other);
            for (counterpart, rounds) in pair.ours.iter().zip(&mut ours) {
                let measured = counterpart.measure(server, shape, sizes.side, sizes.seed.wrapping_add(round.into()))?;
                rounds.push(measured);
                progress(&format!("{} {shape}", pair.theirs), round, measured.per_s / other.per_s);
            }
            steal.push(before.percent_since());
        }
        for ((counterpart, ours), rows) in pair.ours.iter().zip(&ours).zip(&mut rows) {
            let ratios = ours.iter().zip(&theirs).map(|(ours, theirs)| ours.per_s / theirs.per_s);
            let comparison = Comparison {
                theirs: pair.theirs,
                ours: counterpart.name,
                shape,
                ratio: Spread::of(ratios).expect("at least one round"),
                peer: Side::of(&theirs),
                seriatim: Side::of(ours),
            };
            rows.push((comparison, Disturbance::of(&steal), format!("{} | {}", pair.title, counterpart.title())));
        }
    }
    Ok(rows.concat())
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
    let width = |name: fn(&Comparison) -> &str| report.comparisons.iter().map(|row| name(row).len()).max().unwrap_or(0);
    let (left, right) = (width(|row| row.theirs), width(|row| row.ours));
    writeln!(
        out,
        "{:<left$}  {:<right$} {:>7} {:>11} {:>11}  {:>7} {:>7} {:>7}  {:>9} {:>9}  {:>9} {:>9}",
        "theirs", "ours", "shape", "theirs /s", "ours /s", "min", "ratio", "max", "p50 us", "p99", "ours p50", "p99"
    )?;
    for Comparison { theirs, ours, shape, peer, seriatim, ratio } in &report.comparisons {
        writeln!(
            out,
            "{theirs:<left$}  {ours:<right$} {:>7} {:>11.0} {:>11.0}  {:>7.2} {:>7.2} {:>7.2}  {:>9.0} {:>9.0}  {:>9.0} {:>9.0}",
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

/// Writes the comparisons in the form of the handbook.
///
/// # Errors
/// If writing fails.
pub fn write_markdown(compared: &Compared, out: &mut dyn Write) -> io::Result<()> {
    let Compared { report, steal, titles, system } = compared;
    writeln!(out, "{}\n", report.version)?;
    let other = if *system == System::EtcdCluster { "cluster" } else { "system" };
    let figures = "other, per second | Seriatim, per second | ratio | p99 in ms: other, Seriatim";
    write_header(&format!("| other {other} | Seriatim | load | {figures} |"), out)?;
    for ((row, steal), title) in report.comparisons.iter().zip(steal).zip(titles) {
        let (Shape { connections, depth }, ratio) = (row.shape, row.ratio.median);
        let rates = [row.peer, row.seriatim].map(|side| rounded(side.per_s.median)).join(" | ");
        let p99 = [row.peer, row.seriatim].map(|side| format!("{:.1}", side.p99_us.median / 1e3)).join(", ");
        writeln!(out, "| {title} | {connections} x {depth} | {rates} | **{ratio:.2}** | {p99} | {steal} |")?;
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
