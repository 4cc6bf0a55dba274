//! The report of a load run.

use std::collections::BTreeMap;
use std::time::Duration;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use crate::load::{Arrival, Kind, Load};
use crate::machine::RunInfo;
use crate::tally::{Second, Tally};

/// The generator's share of a CPU above which it counts as the bottleneck.
const GENERATOR_CPU_MAX: f64 = 0.9;
/// Generator lag that is always tolerated, in µs.
const LATE_US_FREE: f64 = 100.0;
/// Tolerated p99 generator lag, as a share of the p99 latency.
const LATE_SHARE_MAX: f64 = 0.1;

/// The results of a run. Unless stated otherwise they cover the measured time, without warm-up and drain.
///
/// Counts cover operations that ended in the measured time; latencies cover those that were due in it.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Report {
    /// False if the generator was the bottleneck, so that the figures say little about the sequencer.
    pub valid: bool,
    /// The reasons why `valid` is false.
    pub invalid_because: Vec<String>,
    /// See [`Load::kind`].
    pub kind: Kind,
    /// Acknowledged commits per second; begins or timestamp blocks per second for those kinds of load.
    pub tx_per_s: f64,
    /// Acknowledged commits.
    pub commits: u64,
    /// Commits refused because another transaction had written one of the keys.
    pub conflicts: u64,
    /// Completed operations of a load of begins or timestamps.
    pub begins: u64,
    /// Transactions that were due but had not begun by the end, because the server fell behind. Their waiting time
    /// counts as their latency. 0 in a closed loop.
    pub not_started: u64,
    /// Transactions that ended otherwise, by kind.
    pub errors: BTreeMap<String, u64>,
    /// From a transaction's due time (closed loop: its begin request) to the begin reply; `None` without samples.
    pub begin_us: Option<Latency>,
    /// From a commit to its acknowledgement or refusal; `None` if there was none.
    pub commit_us: Option<Latency>,
    /// From a transaction's due time (closed loop: its begin request) to its end; `None` without samples.
    pub tx_us: Option<Latency>,
    /// Service time, from the begin request to the end, as a closed loop would measure it; `None` without samples.
    pub service_us: Option<Latency>,
    /// Generator lag, from a transaction's due time until the generator noticed it. `None` in a closed loop.
    pub late_us: Option<Latency>,
    /// The latencies of `tx_us` by quantile: pairs of quantile and µs.
    pub tx_us_curve: Vec<(f64, f64)>,
    /// The measured time, second by second. Empty without a server.
    pub series: Vec<Second>,
    /// Bytes of begin replies without their headers, for each transaction begun. `None` without a server.
    pub bytes_per_begin: Option<f64>,
    /// Bytes sent per successful transaction. `None` without a server.
    pub sent_bytes_per_tx: Option<f64>,
    /// Bytes received per successful transaction. `None` without a server.
    pub received_bytes_per_tx: Option<f64>,
    /// Whether acknowledged commits survive a crash of the process or the machine.
    pub durable: bool,
    /// See [`Load::connections`].
    pub connections: u32,
    /// See [`Load::depth`].
    pub depth: u32,
    /// See [`Load::rate`].
    pub rate: Option<f64>,
    /// See [`Load::arrival`].
    pub arrival: Arrival,
    /// See [`Load::burst`].
    pub burst: u32,
    /// See [`Load::writes`].
    pub writes: u32,
    /// See [`Load::keys`].
    pub keys: u64,
    /// See [`Load::zipf`].
    pub zipf: Option<f64>,
    /// See [`Load::read_only`].
    pub read_only: f64,
    /// See [`Load::recorded`].
    #[serde(default)]
    pub recorded: u32,
    /// See [`Load::think`], in ms.
    pub think_ms: f64,
    /// See [`Load::block`].
    pub block: u32,
    /// See [`Load::held`].
    pub held: u32,
    /// See [`Load::rolling`].
    pub rolling: u32,
    /// See [`Load::invalidated`].
    pub invalidated: u32,
    /// See [`Load::measured`], in seconds.
    pub secs: f64,
    /// See [`Load::warmup`], in seconds.
    pub warmup_secs: f64,
    /// See [`Load::seed`].
    pub seed: u64,
    /// See [`Load::count`].
    pub count: Option<u64>,
    /// How the sequencer was reached.
    pub transport: Transport,
    /// Number of generator threads.
    pub threads: u32,
    /// Seconds that were measured.
    pub measured_secs: f64,
    /// The sequencer under test.
    pub server: ServerInfo,
    /// Mean CPU utilisation of a generator thread, from 0 to 1.
    pub client_cpu_share: Option<f64>,
    /// Generator CPU time per acknowledged commit, in µs; includes the work of an embedded sequencer. `None` if the
    /// kernel does not report it.
    pub client_cpu_us_per_tx: Option<f64>,
    /// Processor time of the server, likewise; `None` if it is on another machine, or in the same process.
    pub server_cpu_us_per_tx: Option<f64>,
    /// The run from the first begin to the last answer.
    pub whole: WholeRun,
    /// False if the run ended early; the report then covers the time until the error.
    pub complete: bool,
    /// The information needed to reproduce the run.
    pub run: RunInfo,
}

/// The runs of a parameter sweep.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
pub struct Sweep {
    /// The runs, in the order in which they were made.
    pub runs: Vec<Report>,
    /// False if a failed run ended the sweep. Its partial report, if any, is the last in `runs`.
    pub complete: bool,
}

/// Latencies in µs, to three digits.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct Latency {
    /// Number of samples.
    pub count: u64,
    /// The median.
    pub p50: f64,
    /// The 90th percentile.
    pub p90: f64,
    /// The 99th percentile.
    pub p99: f64,
    /// The 99.9th percentile.
    pub p999: f64,
    /// The 99.99th percentile.
    pub p9999: f64,
    /// The maximum.
    pub max: f64,
}

/// How the sequencer was reached.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Transport {
    /// A server over TCP.
    Tcp,
    /// A server over a Unix socket.
    Unix,
    /// A sequencer in the same process.
    Embedded,
}

/// The sequencer under test.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct ServerInfo {
    /// Its version.
    pub version: String,
    /// Its storage.
    pub storage: String,
    /// Whether acknowledged commits survive a crash of the process or the machine.
    #[serde(skip, default)]
    pub durable: bool,
}

/// A whole run: `begun = commits + conflicts + begins + errors`, always.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct WholeRun {
    /// Transactions whose begin was asked for.
    pub begun: u64,
    /// Acknowledged commits.
    pub commits: u64,
    /// Conflicts.
    pub conflicts: u64,
    /// See [`Report::begins`].
    pub begins: u64,
    /// All other transactions, including those without a reply when the run ended early.
    pub errors: u64,
}

/// The measured part of a run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Measured {
    pub time: Duration,
    pub client_cpu: Option<Duration>,
    pub server_cpu: Option<Duration>,
}

/// How a run was made.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Setting {
    pub transport: Transport,
    pub threads: u32,
    pub complete: bool,
}

impl Report {
    pub(crate) fn new(load: &Load, tally: &Tally, measured: Measured, server: ServerInfo, setting: Setting) -> Report {
        let (commits, begins) = (tally.measured.commits, tally.measured.begins);
        let (done, secs) = (commits + begins, measured.time.as_secs_f64());
        let ratio = |value: f64, of: f64| (of > 0.0).then(|| value / of);
        let us_per_tx = |cpu: Duration| ratio(cpu.as_secs_f64() * 1e6, done as f64);
        let has_wire = setting.transport != Transport::Embedded;
        let cpu_share = measured.client_cpu.and_then(|cpu| ratio(cpu.as_secs_f64(), secs * f64::from(setting.threads)));
        let (tx_us, late_us) = (Latency::of(&tally.tx_ns), Latency::of(&tally.late_ns));
        let invalid_because = match load.rate {
            // A closed loop measures generator and server together, so it is always valid.
            None => Vec::new(),
            Some(_) => generator_bottlenecks(cpu_share, late_us, tx_us),
        };
        Report {
            valid: invalid_because.is_empty(),
            invalid_because,
            kind: load.kind,
            tx_per_s: ratio(done as f64, secs).unwrap_or(0.0),
            commits,
            conflicts: tally.measured.conflicts,
            begins,
            not_started: tally.not_started,
            errors: tally.measured.errors.iter().map(|(kind, count)| ((*kind).to_owned(), *count)).collect(),
            begin_us: Latency::of(&tally.begin_ns),
            commit_us: Latency::of(&tally.commit_ns),
            tx_us,
            service_us: Latency::of(&tally.service_ns),
            late_us,
            tx_us_curve: curve(&tally.tx_ns),
            series: tally.seconds.clone(),
            bytes_per_begin: ratio(tally.begin_bytes as f64, tally.begins_answered as f64).filter(|_| has_wire),
            sent_bytes_per_tx: ratio(tally.sent_bytes as f64, done as f64).filter(|_| has_wire),
            received_bytes_per_tx: ratio(tally.received_bytes as f64, done as f64).filter(|_| has_wire),
            durable: server.durable,
            connections: load.connections,
            depth: load.depth,
            rate: load.rate,
            arrival: load.arrival,
            burst: load.burst,
            writes: load.writes,
            keys: load.keys,
            zipf: load.zipf,
            read_only: load.read_only,
            recorded: load.recorded,
            think_ms: load.think.as_secs_f64() * 1e3,
            block: load.block,
            held: load.held,
            rolling: load.rolling,
            invalidated: load.invalidated,
            secs: load.measured.as_secs_f64(),
            warmup_secs: load.warmup.as_secs_f64(),
            seed: load.seed,
            count: load.count,
            transport: setting.transport,
            threads: setting.threads,
            measured_secs: secs,
            server,
            client_cpu_share: cpu_share,
            client_cpu_us_per_tx: measured.client_cpu.and_then(us_per_tx),
            server_cpu_us_per_tx: measured.server_cpu.and_then(us_per_tx),
            whole: WholeRun {
                begun: tally.begun,
                commits: tally.whole.commits,
                conflicts: tally.whole.conflicts,
                begins: tally.whole.begins,
                errors: tally.whole.errors_len(),
            },
            complete: setting.complete,
            run: RunInfo::here(),
        }
    }
}

/// The signs that an open loop's generator was the bottleneck.
fn generator_bottlenecks(cpu_share: Option<f64>, late_us: Option<Latency>, tx_us: Option<Latency>) -> Vec<String> {
    let mut reasons = Vec::new();
    if let Some(share) = cpu_share.filter(|share| *share > GENERATOR_CPU_MAX) {
        reasons.push(format!("the generator's thread was busy for {:.0} % of the measured time", share * 100.0));
    }
    if let (Some(late), Some(tx)) = (late_us, tx_us)
        && late.p99 > LATE_US_FREE
        && late.p99 > tx.p99 * LATE_SHARE_MAX
    {
        let (late, tx) = (late.p99, tx.p99);
        reasons.push(format!("the generator was late: it caused {late:.0} us of the p99 latency of {tx:.0} us"));
    }
    reasons
}

/// Latencies by quantile, denser towards the slow end.
fn curve(ns: &Histogram<u64>) -> Vec<(f64, f64)> {
    let points = ns.iter_quantiles(2);
    points.map(|point| (point.quantile_iterated_to(), point.value_iterated_to() as f64 / 1e3)).collect()
}

impl Latency {
    fn of(ns: &Histogram<u64>) -> Option<Latency> {
        let us = |ns: u64| ns as f64 / 1e3;
        let at = |quantile| us(ns.value_at_quantile(quantile));
        (!ns.is_empty()).then(|| Latency {
            count: ns.len(),
            p50: at(0.5),
            p90: at(0.9),
            p99: at(0.99),
            p999: at(0.999),
            p9999: at(0.9999),
            max: us(ns.max()),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn latency(p99: f64) -> Option<Latency> {
        Some(Latency { count: 1, p50: p99, p90: p99, p99, p999: p99, p9999: p99, max: p99 })
    }

    #[test]
    fn generator_bottleneck_is_reported() {
        let reasons = |share, late, tx| generator_bottlenecks(share, latency(late), latency(tx)).len();
        assert_eq!(reasons(Some(0.5), 90.0, 200.0), 0, "a short lag is tolerated");
        assert_eq!(reasons(Some(0.5), 900.0, 10_000.0), 0, "a small share of the latency is tolerated");
        assert_eq!(reasons(Some(0.5), 1100.0, 10_000.0), 1);
        assert_eq!(reasons(Some(0.95), 1100.0, 10_000.0), 2);
        assert_eq!(reasons(None, 1.0, 10.0), 0);
    }

    #[test]
    fn latency_curve_rises_to_the_maximum() {
        let mut ns = Histogram::new_with_max(1_000_000, 3).expect("bounds");
        (1..=1000u64).for_each(|us| ns.record(us * 1000).expect("within bounds"));
        let curve = curve(&ns);
        let last = curve.last().expect("not empty");
        assert!(last.0 == 1.0 && (last.1 - 1000.0).abs() < 2.0, "{last:?}");
        assert!(curve.windows(2).all(|pair| pair[0].1 <= pair[1].1), "{curve:?}");
    }
}
