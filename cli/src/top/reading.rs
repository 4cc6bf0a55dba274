//! Rates and percentiles, computed from two samples of a server's counters.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Deserialize;

use super::tables::TableReport;

/// The displayed fields of the admin port's `/status`.
#[derive(Clone, Deserialize, Debug)]
pub struct Status {
    pub version: String,
    pub address: String,
    pub uptime_ms: u64,
    pub storage: String,
    pub durable: bool,
    pub alarms: Vec<Alarm>,
    pub counters: Counters,
    pub gauges: BTreeMap<String, u64>,
    pub histograms: BTreeMap<String, Histogram>,
    pub cluster: Option<Cluster>,
    /// `None` for a sequencer.
    #[serde(skip)]
    pub tables: Option<Box<TableReport>>,
}

impl Status {
    /// False for a sample of the client port, which counts commits only.
    pub fn has_metrics(&self) -> bool {
        !self.histograms.is_empty()
    }
}

#[derive(Clone, Deserialize, Debug)]
pub struct Alarm {
    pub what: String,
    pub next: String,
}

#[derive(Clone, Deserialize, Debug)]
pub struct Counters {
    pub begun: u64,
    pub committed: u64,
    pub refused: BTreeMap<String, u64>,
}

/// Upper bound and count of each bucket; the last bucket is unbounded.
#[derive(Clone, Deserialize, Default, Debug)]
pub struct Histogram {
    pub buckets: Vec<(Option<u64>, u64)>,
}

#[derive(Clone, Deserialize, Debug)]
pub struct Cluster {
    pub me: u64,
    pub leads: bool,
    pub members: Vec<Member>,
}

#[derive(Clone, Deserialize, Debug)]
pub struct Member {
    pub id: u64,
    pub client: String,
    pub role: String,
    pub leads: bool,
    pub behind: Option<u64>,
}

/// The reply of `/transactions`.
#[derive(Deserialize, Default)]
pub struct Transactions {
    pub transactions: Vec<Oldest>,
}

/// One of the oldest open transactions.
#[derive(Clone, Deserialize, Debug)]
pub struct Oldest {
    pub tx: String,
    pub label: Option<String>,
    pub kind: String,
    pub age_ms: u64,
}

/// A percentile in the unit of its histogram; `None` if the histogram is empty.
type Percentile = Option<u64>;

/// The activity between two samples.
#[derive(Clone, Default, Debug)]
pub struct Reading {
    /// Per second.
    pub commits: f64,
    pub begins: f64,
    pub conflicts: f64,
    /// p50, p99 and p99.9, in µs.
    pub commit_us: [Percentile; 3],
    pub sync_us: [Percentile; 3],
    /// Transactions that share a sync, on average.
    pub commits_per_sync: f64,
}

impl Reading {
    /// The difference of two samples taken `passed` apart. Counters that a restart has lowered count as zero.
    pub fn between(before: &Status, after: &Status, passed: Duration) -> Reading {
        let per_second = |from: u64, to: u64| to.saturating_sub(from) as f64 / passed.as_secs_f64().max(1e-3);
        let conflicts = |status: &Status| status.counters.refused.get("conflict").copied().unwrap_or_default();
        let between = |name: &str| {
            let histogram = |status: &Status| status.histograms.get(name).cloned().unwrap_or_default();
            difference(&histogram(before), &histogram(after))
        };
        let three = |name: &str| [0.5, 0.99, 0.999].map(|part| percentile(&between(name), part));
        let syncs: u64 = between("sync_us").iter().map(|(_, count)| count).sum();
        let commits = after.counters.committed.saturating_sub(before.counters.committed);
        Reading {
            commits: per_second(before.counters.committed, after.counters.committed),
            begins: per_second(before.counters.begun, after.counters.begun),
            conflicts: per_second(conflicts(before), conflicts(after)),
            commit_us: three("commit_us"),
            sync_us: three("sync_us"),
            commits_per_sync: if syncs == 0 { 0.0 } else { commits as f64 / syncs as f64 },
        }
    }

    /// In one line.
    pub fn line(&self, status: &Status) -> String {
        let [p50, p99, _] = self.commit_us.map(time);
        let gauge = |name: &str| status.gauges.get(name).copied().unwrap_or_default();
        let alarms: String = status.alarms.iter().map(|alarm| format!("  ALARM {}", alarm.what)).collect();
        if let Some(tables) = &status.tables {
            return format!(
                "{:>9} commits/s  p50 {p50:>7}  p99 {p99:>7}  {:>7} conflicts/s  open {}  {}{alarms}",
                rate(self.commits),
                rate(self.conflicts),
                gauge("open"),
                tables.summary(),
            );
        }
        if !status.has_metrics() {
            let [open, invalid, connections] = ["open", "invalid", "connections"].map(gauge);
            let commits = rate(self.commits);
            return format!(
                "{commits:>9} commits/s  open {open}  invalid {invalid}  connections {connections}{alarms}"
            );
        }
        format!(
            "{:>9} commits/s  p50 {p50:>7}  p99 {p99:>7}  sync p99 {:>7}  {:>7} conflicts/s  open {}  invalid {}{alarms}",
            rate(self.commits),
            time(self.sync_us[1]),
            rate(self.conflicts),
            gauge("open"),
            gauge("invalid"),
        )
    }
}

fn difference(before: &Histogram, after: &Histogram) -> Vec<(Option<u64>, u64)> {
    let earlier = before.buckets.iter().map(|(_, count)| *count).chain(std::iter::repeat(0));
    after.buckets.iter().zip(earlier).map(|((end, count), earlier)| (*end, count.saturating_sub(earlier))).collect()
}

/// The upper bound of the bucket that contains the quantile `part`; for the last bucket, its lower bound.
fn percentile(buckets: &[(Option<u64>, u64)], part: f64) -> Percentile {
    let total: u64 = buckets.iter().map(|(_, count)| count).sum();
    let wanted = ((total as f64 * part).ceil() as u64).max(1);
    let (mut seen, mut last) = (0, None);
    for (end, count) in buckets {
        (seen, last) = (seen + count, end.or(last));
        if seen >= wanted {
            return last;
        }
    }
    None
}

/// Formats a latency in a suitable unit.
pub fn time(us: Percentile) -> String {
    match us {
        None => "-".to_owned(),
        Some(us @ ..1_000) => format!("{us} µs"),
        Some(us @ ..10_000) => format!("{:.1} ms", us as f64 / 1e3),
        Some(us @ ..1_000_000) => format!("{} ms", us / 1_000),
        Some(us) => format!("{:.1} s", us as f64 / 1e6),
    }
}

/// Formats a rate with few significant digits.
pub fn rate(per_second: f64) -> String {
    match per_second {
        ..0.05 => "0".to_owned(),
        ..10.0 => format!("{per_second:.1}"),
        ..10_000.0 => format!("{per_second:.0}"),
        ..1e6 => format!("{:.0} k", per_second / 1e3),
        _ => format!("{:.2} M", per_second / 1e6),
    }
}

#[cfg(test)]
pub mod tests {
    use super::*;

    /// A status with a commit count and a histogram of commit latencies in µs.
    pub fn status(commits: u64, took: &[(Option<u64>, u64)]) -> Status {
        let buckets = Histogram { buckets: took.to_vec() };
        Status {
            version: "0.1.0".to_owned(),
            address: "127.0.0.1:7600".to_owned(),
            uptime_ms: 65_000,
            storage: "io_uring".to_owned(),
            durable: true,
            alarms: Vec::new(),
            counters: Counters { begun: commits, committed: commits, refused: BTreeMap::new() },
            gauges: BTreeMap::from([("open".to_owned(), 3)]),
            histograms: BTreeMap::from([("commit_us".to_owned(), buckets)]),
            cluster: None,
            tables: None,
        }
    }

    #[test]
    fn reading_covers_the_interval_between_two_samples() {
        let before = status(1_000, &[(Some(1), 900), (Some(2), 0), (None, 0)]);
        let after = status(3_000, &[(Some(1), 900), (Some(2), 1_990), (None, 10)]);
        let reading = Reading::between(&before, &after, Duration::from_secs(2));
        assert_eq!(reading.commits, 1_000.0);
        assert_eq!(reading.commit_us, [Some(2); 3]);
        let restarted = Reading::between(&after, &before, Duration::from_secs(2));
        assert_eq!((restarted.commits, restarted.commit_us), (0.0, [None; 3]));
    }

    #[test]
    fn latencies_and_rates_are_rounded() {
        assert_eq!(
            [Some(999), Some(1_500), Some(25_400), Some(2_000_000), None].map(time),
            ["999 µs", "1.5 ms", "25 ms", "2.0 s", "-"]
        );
        assert_eq!([0.0, 3.21, 123.4, 45_678.0, 1_234_567.0].map(rate), ["0", "3.2", "123", "46 k", "1.23 M"]);
    }
}
