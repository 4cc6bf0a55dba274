//! The counters and latency histograms of a run.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

/// Latencies are capped at one minute.
const LATENCY_NS_MAX: u64 = 60_000_000_000;
/// Significant digits of a latency.
const DIGITS: u8 = 3;

/// How transactions ended.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Ends {
    pub commits: u64,
    pub conflicts: u64,
    /// Completed operations of a load of begins or timestamps.
    pub begins: u64,
    /// By kind.
    pub errors: BTreeMap<&'static str, u64>,
}

impl Ends {
    pub fn errors_len(&self) -> u64 {
        self.errors.values().sum()
    }

    fn merge(&mut self, other: &Ends) {
        self.commits += other.commits;
        self.conflicts += other.conflicts;
        self.begins += other.begins;
        for (kind, count) in &other.errors {
            *self.errors.entry(kind).or_default() += count;
        }
    }
}

/// A second of a run's measured time.
#[derive(Clone, Copy, PartialEq, Debug, Serialize, Deserialize)]
pub struct Second {
    /// The end of the interval, in seconds since the measurement started.
    pub ended_after: f64,
    /// See [`Report::tx_per_s`](crate::Report::tx_per_s).
    pub tx_per_s: f64,
    /// Median of the [`Report::tx_us`](crate::Report::tx_us) latencies that ended in this second; `None` if none did.
    pub p50_us: Option<f64>,
    /// See `p50_us`.
    pub p99_us: Option<f64>,
    /// See `p50_us`.
    pub max_us: Option<f64>,
}

/// Counts of the whole run and of its measured time, and the latencies of the latter.
///
/// An operation is counted if it ends in the measured time. Its latency is recorded if it was due in that time, even if
/// it ends later; otherwise the slowest operations would be omitted.
#[derive(Clone, Debug)]
pub(crate) struct Tally {
    /// Start and end of the measured time, once each is known.
    window: Option<(Instant, Option<Instant>)>,
    /// Transactions whose begin was asked for, the whole run.
    pub begun: u64,
    pub whole: Ends,
    pub measured: Ends,
    /// Successful begins in the measured time, and the body bytes of their replies.
    pub begins_answered: u64,
    pub begin_bytes: u64,
    /// Bytes on the wire, measured.
    pub sent_bytes: u64,
    pub received_bytes: u64,
    /// Transactions that were due and had not begun when the measured time ended.
    pub not_started: u64,
    pub begin_ns: Histogram<u64>,
    pub commit_ns: Histogram<u64>,
    /// Whole operations, from when they were due.
    pub tx_ns: Histogram<u64>,
    /// Whole operations, from when their begin was sent.
    pub service_ns: Histogram<u64>,
    /// From when a transaction was due to when the generator found it due.
    pub late_ns: Histogram<u64>,
    /// The current second's part of `tx_ns`.
    second_ns: Histogram<u64>,
    second_from: Option<(Instant, u64)>,
    pub seconds: Vec<Second>,
}

impl Tally {
    pub fn new() -> Tally {
        Tally {
            window: None,
            begun: 0,
            whole: Ends::default(),
            measured: Ends::default(),
            begins_answered: 0,
            begin_bytes: 0,
            sent_bytes: 0,
            received_bytes: 0,
            not_started: 0,
            begin_ns: histogram(),
            commit_ns: histogram(),
            tx_ns: histogram(),
            service_ns: histogram(),
            late_ns: histogram(),
            second_ns: histogram(),
            second_from: None,
            seconds: Vec::new(),
        }
    }

    pub fn start_measuring(&mut self, now: Instant) {
        self.window = Some((now, None));
        self.second_from = Some((now, 0));
    }

    pub fn stop_measuring(&mut self, now: Instant) {
        if let Some((_, until @ None)) = &mut self.window {
            *until = Some(now);
        }
    }

    /// Whether an operation that ends now is counted.
    fn is_measuring(&self) -> bool {
        matches!(self.window, Some((_, None)))
    }

    /// Whether to record the latency of an operation with this due time.
    fn counts(&self, due: Instant) -> bool {
        self.window.is_some_and(|(from, until)| from <= due && until.is_none_or(|until| due < until))
    }

    /// Transactions that were asked for and have not ended.
    pub fn in_flight(&self) -> u64 {
        self.begun - self.whole.commits - self.whole.conflicts - self.whole.begins - self.whole.errors_len()
    }

    /// Whether the measured time holds a whole operation or an error.
    pub fn has_result(&self) -> bool {
        !self.service_ns.is_empty() || !self.measured.errors.is_empty()
    }

    /// Records the generator's lag for transactions that it has just found due.
    pub fn found_due(&mut self, count: u32, due: Instant, now: Instant) {
        if self.counts(due) {
            record(&mut self.late_ns, now - due, u64::from(count));
        }
    }

    /// Records transactions that will never begin; their waiting time is their latency.
    pub fn not_started(&mut self, count: u32, due: Instant, now: Instant) {
        if self.counts(due) {
            self.not_started += u64::from(count);
            record(&mut self.second_ns, now - due, u64::from(count));
        }
    }

    /// Transactions were given their pointers.
    pub fn begins_answered(&mut self, count: u32) {
        if self.is_measuring() {
            self.begins_answered += u64::from(count);
        }
    }

    pub fn begin_latency(&mut self, count: u32, due: Instant, now: Instant) {
        if self.counts(due) {
            record(&mut self.begin_ns, now - due, u64::from(count));
        }
    }

    pub fn commit_latency(&mut self, count: u64, sent_at: Instant, now: Instant) {
        if count > 0 && self.counts(sent_at) {
            record(&mut self.commit_ns, now - sent_at, count);
        }
    }

    /// Records operations that ended now. `sent_at` is the time of their begin request.
    pub fn tx_latency(&mut self, count: u64, due: Instant, sent_at: Instant, now: Instant) {
        if count > 0 && self.counts(due) {
            record(&mut self.second_ns, now - due, count);
            record(&mut self.service_ns, now - sent_at, count);
        }
    }

    /// Closes the current second of the series. Must also be called before `tx_ns` is read.
    pub fn cut_second(&mut self, now: Instant) {
        let done = self.measured.commits + self.measured.begins;
        if let (Some((from, before)), Some((start, _))) = (self.second_from.take(), self.window)
            && now > from
        {
            let latencies = &self.second_ns;
            let us = |ns: u64| (!latencies.is_empty()).then_some(ns as f64 / 1e3);
            self.seconds.push(Second {
                ended_after: (now - start).as_secs_f64(),
                tx_per_s: (done - before) as f64 / (now - from).as_secs_f64(),
                p50_us: us(latencies.value_at_quantile(0.5)),
                p99_us: us(latencies.value_at_quantile(0.99)),
                max_us: us(latencies.max()),
            });
            self.second_from = self.is_measuring().then_some((now, done));
        }
        self.tx_ns.add(&self.second_ns).expect("histograms of the same bounds");
        self.second_ns.reset();
    }

    /// Bytes of a begin reply's body.
    pub fn begin_bytes(&mut self, bytes: u64) {
        if self.is_measuring() {
            self.begin_bytes += bytes;
        }
    }

    /// Counts completed operations of a load of begins or timestamps.
    pub fn begins(&mut self, count: u32) {
        self.whole.begins += u64::from(count);
        if self.is_measuring() {
            self.measured.begins += u64::from(count);
        }
    }

    /// Bytes went to the server.
    pub fn sent(&mut self, bytes: u64) {
        if self.is_measuring() {
            self.sent_bytes += bytes;
        }
    }

    /// Bytes came from the server.
    pub fn received(&mut self, bytes: u64) {
        if self.is_measuring() {
            self.received_bytes += bytes;
        }
    }

    /// Commits were acknowledged.
    pub fn commits(&mut self, count: u64) {
        self.whole.commits += count;
        if self.is_measuring() {
            self.measured.commits += count;
        }
    }

    pub fn conflicts(&mut self, count: u64) {
        self.whole.conflicts += count;
        if self.is_measuring() {
            self.measured.conflicts += count;
        }
    }

    pub fn errors(&mut self, kind: &'static str, count: u64) {
        if count == 0 {
            return;
        }
        *self.whole.errors.entry(kind).or_default() += count;
        if self.is_measuring() {
            *self.measured.errors.entry(kind).or_default() += count;
        }
    }

    /// Adds what another thread counted.
    pub fn merge(&mut self, other: &Tally) {
        self.begun += other.begun;
        self.whole.merge(&other.whole);
        self.measured.merge(&other.measured);
        self.begins_answered += other.begins_answered;
        self.begin_bytes += other.begin_bytes;
        self.sent_bytes += other.sent_bytes;
        self.received_bytes += other.received_bytes;
        self.not_started += other.not_started;
        let histograms = [
            (&mut self.begin_ns, &other.begin_ns),
            (&mut self.commit_ns, &other.commit_ns),
            (&mut self.tx_ns, &other.tx_ns),
            (&mut self.service_ns, &other.service_ns),
            (&mut self.late_ns, &other.late_ns),
            // Includes the unfinished second.
            (&mut self.second_ns, &other.second_ns),
        ];
        for (sum, other) in histograms {
            sum.add(other).expect("histograms of the same bounds");
        }
    }
}

/// An empty histogram of latencies in ns.
pub fn histogram() -> Histogram<u64> {
    Histogram::new_with_max(LATENCY_NS_MAX, DIGITS).expect("valid histogram bounds")
}

pub fn record(histogram: &mut Histogram<u64>, latency: Duration, count: u64) {
    let ns = u64::try_from(latency.as_nanos()).unwrap_or(u64::MAX).clamp(1, LATENCY_NS_MAX);
    histogram.record_n(ns, count).expect("held within its bounds");
}

#[cfg(test)]
mod tests {
    use super::*;

    const US: Duration = Duration::from_micros(1);

    #[test]
    fn warm_up_counts_only_towards_the_whole_run() {
        let (mut tally, start) = (Tally::new(), Instant::now());
        tally.begun = 10;
        tally.commits(3);
        tally.commit_latency(3, start, start + 5 * US);
        tally.start_measuring(start + 10 * US);
        tally.commits(4);
        tally.commit_latency(4, start + 10 * US, start + 17 * US);
        tally.conflicts(1);
        tally.errors("expired", 1);
        assert_eq!((tally.whole.commits, tally.measured.commits, tally.in_flight()), (7, 4, 1));
        assert_eq!((tally.commit_ns.len(), tally.commit_ns.max() / 1000), (4, 7));
        let mut sum = Tally::new();
        sum.merge(&tally);
        sum.merge(&tally);
        assert_eq!((sum.whole.errors["expired"], sum.measured.conflicts, sum.commit_ns.len()), (2, 2, 8));
    }

    #[test]
    fn latency_is_recorded_by_due_time_not_end_time() {
        let (mut tally, start) = (Tally::new(), Instant::now());
        tally.start_measuring(start);
        tally.tx_latency(1, start, start, start + US);
        tally.cut_second(start + 50 * US);
        tally.begins(1);
        tally.stop_measuring(start + 100 * US);
        tally.commits(1);
        tally.tx_latency(1, start + 99 * US, start + 120 * US, start + 300 * US);
        tally.tx_latency(1, start + 100 * US, start + 120 * US, start + 999 * US);
        tally.not_started(2, start + 50 * US, start + 100 * US);
        tally.cut_second(start + 100 * US);
        assert_eq!((tally.tx_ns.len(), tally.tx_ns.max() / 1000, tally.service_ns.max() / 1000), (4, 201, 180));
        assert_eq!((tally.whole.commits, tally.measured.commits, tally.not_started), (1, 0, 2));
        let seconds = tally.seconds.iter().map(|second| (second.tx_per_s.round(), second.p50_us.is_some()));
        assert_eq!(seconds.collect::<Vec<_>>(), [(0.0, true), (20_000.0, true)], "one begin in 50 us");
    }

    #[test]
    fn a_latency_beyond_all_bounds_is_still_counted() {
        let (mut tally, start) = (Tally::new(), Instant::now());
        tally.start_measuring(start);
        tally.begin_latency(2, start, start + Duration::from_secs(1 << 40));
        tally.begin_latency(1, start, start);
        assert_eq!(tally.begin_ns.len(), 3);
    }
}
