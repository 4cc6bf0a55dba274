//! Prometheus export of the server's metrics. `docs/metrics.md` lists them, and a test compares the two.

use std::fmt;
use std::sync::Arc;

use hyper::body::Incoming;
use hyper::header::ACCEPT;
use hyper::{Request, StatusCode};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::{encode_eof, encode_registry};
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::metrics::info::Info;
use prometheus_client::registry::{Registry, Unit};
use seriatim_core::feed::HolderKind;
use seriatim_engine::driver::{FeedReport, SequencerReports};
use seriatim_engine::{Clock, Count, Counts, Histogram, REFUSALS, SystemClock};

use seriatim_tephra::Method;
use seriatim_wire::{AlarmInfo, Alarms};

use super::http::{Reply, text, typed};
use super::volume::Volume;
use crate::monitoring::rejections::REASONS;
use crate::monitoring::saturation::SaturationCounts;
use crate::mutex::lock;
use crate::tephra::TephraCounts;

/// The response to `GET /metrics`.
pub(super) fn reply(registries: &[&Registry], request: &Request<Incoming>) -> Reply {
    let mut page = String::new();
    let encoded = registries.iter().try_for_each(|registry| encode_registry(&mut page, registry));
    if encoded.and_then(|()| encode_eof(&mut page)).is_err() {
        return text(StatusCode::INTERNAL_SERVER_ERROR, "cannot encode the metrics\n");
    }
    let accepted = request.headers().get(ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
    if !accepted.contains("application/openmetrics-text") {
        return typed("text/plain; version=0.0.4; charset=utf-8", plain(&page));
    }
    typed("application/openmetrics-text; version=1.0.0; charset=utf-8", page)
}

/// The metrics that every kind of server has.
pub(super) struct Process {
    /// Only alarms, certificate and panic are read.
    pub counts: Arc<Counts>,
    /// Whether this server watches for an alarm. A 0 for any other would pass for health.
    pub has_alarm: fn(AlarmInfo) -> bool,
    /// The rejected connections of each port, by reason.
    pub rejections: Vec<Arc<[Count]>>,
    pub dropped_log_lines: fn() -> u64,
    pub volume: Volume,
}

impl Process {
    pub fn registry(self, revision: &str, storage: &str, durable: bool) -> Registry {
        let mut registry = Registry::with_prefix("seriatim");
        let about = [
            ("version", env!("CARGO_PKG_VERSION").to_owned()),
            ("revision", revision.to_owned()),
            ("storage", storage.to_owned()),
            ("durable", durable.to_string()),
        ];
        registry.register("server", "Version and storage of this server", Info::new(about.to_vec()));
        let started = ConstGauge::new((SystemClock::default().wall_ms() / 1000) as f64);
        registry.register_with_unit("start_time", "Unix time at which this server started", Unit::Seconds, started);
        registry.register_collector(Box::new(self));
        registry
    }
}

impl fmt::Debug for Process {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Process")
    }
}

impl Collector for Process {
    fn encode(&self, mut out: DescriptorEncoder<'_>) -> fmt::Result {
        let counts = &*self.counts;
        let (help, dropped) = ("Log lines not written to stderr since the start", (self.dropped_log_lines)());
        ConstCounter::new(dropped).encode(out.encode_descriptor(
            "dropped_log_lines",
            help,
            None,
            MetricType::Counter,
        )?)?;

        let help = "Client connections refused or closed by the server since the start, by reason";
        let mut rejected = out.encode_descriptor("rejected_connections", help, None, MetricType::Counter)?;
        for (index, reason) in REASONS.iter().enumerate() {
            let count: u64 = self.rejections.iter().filter_map(|of_port| of_port.get(index)).map(Count::get).sum();
            ConstCounter::new(count).encode(rejected.encode_family(&[("reason", *reason)])?)?;
        }

        for (name, help, value) in [
            (
                "certificate_expiry_timestamp",
                "Unix time at which the server's certificate expires; 0 without TLS",
                counts.certificate_until_s.get() as f64,
            ),
            (
                "last_panic_timestamp",
                "Unix time of the last panic recorded in the data directory; 0 if there is none",
                counts.panicked_ms.get() as f64 / 1000.0,
            ),
        ] {
            ConstGauge::new(value).encode(out.encode_descriptor(
                name,
                help,
                Some(&Unit::Seconds),
                MetricType::Gauge,
            )?)?;
        }
        let resident = ConstGauge::new(resident_bytes());
        let help = "Resident set size of the process";
        resident.encode(out.encode_descriptor("resident_memory", help, Some(&Unit::Bytes), MetricType::Gauge)?)?;
        self.volume.encode(&mut out)?;

        let (help, alarms) = ("1 while the alarm is active, else 0", Alarms(counts.alarms.get()));
        let mut family = out.encode_descriptor("alarm", help, None, MetricType::Gauge)?;
        for alarm in AlarmInfo::all().filter(|alarm| (self.has_alarm)(*alarm)) {
            ConstGauge::new(u64::from(alarms.contains(alarm)))
                .encode(family.encode_family(&[("name", alarm.name())])?)?;
        }
        Ok(())
    }
}

fn tephra(out: &mut DescriptorEncoder<'_>, counts: &TephraCounts) -> fmt::Result {
    let help = "Calls of Tephra's clients decided since the start, by method";
    let mut calls = out.encode_descriptor("tephra_calls", help, None, MetricType::Counter)?;
    for (method, count) in Method::ALL.iter().zip(&counts.calls) {
        ConstCounter::new(count.get()).encode(calls.encode_family(&[("method", method.name())])?)?;
    }
    for (name, help, count) in [
        ("tephra_repeated_commits", "Commits repeated on another connection since the start", &counts.repeated_commits),
        ("tephra_lost_checks", "Commits refused since the start because their check was lost", &counts.lost_checks),
        ("tephra_ignored_checks", "Change sets of LONG transactions ignored since the start", &counts.ignored_checks),
    ] {
        ConstCounter::new(count.get()).encode(out.encode_descriptor(name, help, None, MetricType::Counter)?)?;
    }
    Ok(())
}

fn feeds(out: &mut DescriptorEncoder<'_>, report: &FeedReport) -> fmt::Result {
    let FeedReport { feeds, counts, .. } = report;
    for (name, help, unit, value) in [
        ("feed_entries", "Entries added to feeds", None, counts.entries),
        ("feed_written", "Bytes of those entries", Some(&Unit::Bytes), counts.bytes),
        ("feed_releases", "Releases by the holders of feeds", None, counts.releases),
        (
            "feed_unconfirmed_releases",
            "Releases that not all replicas had confirmed",
            None,
            counts.unconfirmed_releases,
        ),
        ("feed_dropped_consumers", "Consumers dropped for lagging beyond their limits", None, counts.dropped_consumers),
    ] {
        ConstCounter::new(value).encode(out.encode_descriptor(name, help, unit, MetricType::Counter)?)?;
    }
    let absent = feeds.iter().flat_map(|feed| &feed.absent).map(|store| store.replicas.saturating_sub(store.confirmed));
    let in_repair = feeds.iter().flat_map(|feed| &feed.history.stores).filter(|store| store.repaired_to.is_some());
    for (name, help, unit, value) in [
        ("feeds", "Feeds", None, feeds.len() as u64),
        (
            "feed_tail",
            "Size of the tails of all feeds",
            Some(&Unit::Bytes),
            feeds.iter().map(|feed| feed.info.bytes).sum(),
        ),
        (
            "feed_absent_replicas",
            "Replicas that did not confirm their store's last release",
            None,
            absent.map(u64::from).sum(),
        ),
        (
            "feed_history",
            "Size of the histories of all feeds on this server's disk",
            Some(&Unit::Bytes),
            feeds.iter().map(|feed| feed.history.bytes).sum(),
        ),
        (
            "feed_stores_in_repair",
            "Stores that have fallen back and are being repaired",
            None,
            in_repair.count() as u64,
        ),
        ("feed_waiting_follows", "Follows that wait for an entry", None, report.waiting_follows as u64),
    ] {
        ConstGauge::new(value).encode(out.encode_descriptor(name, help, unit, MetricType::Gauge)?)?;
    }
    let fullest = feeds.iter().map(|feed| feed.used_bytes as f64 / feed.info.bytes_max as f64).fold(0.0, f64::max);
    let shortest_ms = feeds.iter().map(|feed| feed.history.age_ms).min().unwrap_or(0);
    let lag = |of_stores: bool| {
        let holders = feeds.iter().flat_map(|feed| &feed.info.holders);
        let holders = holders.filter(|holder| matches!(holder.kind, HolderKind::Store { .. }) == of_stores);
        holders.map(|holder| report.lag_ms(holder)).max().unwrap_or(0) as f64 / 1000.0
    };
    for (name, help, unit, value) in [
        (
            "feed_tail_used",
            "Share of its limit that the fullest tail has reached",
            Unit::Other("ratio".into()),
            fullest,
        ),
        ("feed_history_age", "How far the shortest history reaches back", Unit::Seconds, shortest_ms as f64 / 1000.0),
        ("feed_store_lag", "Age of the oldest entry that a store has not released", Unit::Seconds, lag(true)),
        ("feed_consumer_lag", "Age of the oldest entry that a consumer has not released", Unit::Seconds, lag(false)),
    ] {
        ConstGauge::new(value).encode(out.encode_descriptor(name, help, Some(&unit), MetricType::Gauge)?)?;
    }
    Ok(())
}

/// The metrics of a sequencer, whether that is a server or is built into a table server.
pub(super) struct ServerMetrics {
    pub reports: SequencerReports,
    pub worker_requests: Arc<Count>,
    pub saturation: Arc<SaturationCounts>,
    pub tephra: Option<Arc<TephraCounts>>,
}

impl fmt::Debug for ServerMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ServerMetrics")
    }
}

impl Collector for ServerMetrics {
    fn encode(&self, mut out: DescriptorEncoder<'_>) -> fmt::Result {
        let SequencerReports { counts, queues, cleaning, .. } = &self.reports;
        let cleaning = lock(cleaning).clone();
        for (name, help, value) in [
            ("begun_transactions", "Transactions begun since the start", counts.begun.get()),
            ("refused_begins", "Begins refused since the start", counts.begins_refused.get()),
            ("timestamps", "Timestamps issued since the start", counts.timestamps.get()),
            ("aborted_transactions", "Transactions that their clients aborted since the start", counts.aborted.get()),
            ("committed_transactions", "Durable commits, including those of earlier runs", counts.commits.get()),
            ("worker_requests", "Requests decided by workers since the start", self.worker_requests.get()),
            ("queued_begins", "Begins that waited in the queue of a hot key since the start", queues.waited.get()),
            (
                "expired_queue_leases",
                "Queues that went on without their open transaction since the start",
                queues.expired_leases.get(),
            ),
            ("reservations", "Transactions that began with reserved keys since the start", queues.reservations.get()),
            ("log_images", "Images of the published state saved since the start", counts.images.get()),
        ] {
            let counter = ConstCounter::new(value);
            counter.encode(out.encode_descriptor(name, help, None, MetricType::Counter)?)?;
        }
        let written = ConstCounter::new(counts.log_written_bytes.get());
        let help = "Bytes written to the log since the start, padding included";
        written.encode(out.encode_descriptor("log_written", help, Some(&Unit::Bytes), MetricType::Counter)?)?;

        let help = "Commits refused since the start, by reason";
        let mut refused = out.encode_descriptor("refused_commits", help, None, MetricType::Counter)?;
        for (reason, count) in REFUSALS.iter().zip(&counts.refused) {
            ConstCounter::new(count.get()).encode(refused.encode_family(&[("reason", *reason)])?)?;
        }

        for (name, help, value) in [
            ("open_transactions", "Open transactions", counts.open.get()),
            ("invalid_transactions", "Invalid transactions; an interval counts as one", counts.invalid.get()),
            ("excluded_pointers", "Write pointers that the newest snapshot excludes", counts.excluded.get()),
            ("checked_change_sets", "Checked change sets waiting for their commit", counts.checked_sets.get()),
            ("recorded_batches", "Atomic batches not yet applied to all their stores", counts.batches.get()),
            (
                "quarantined_batches",
                "Atomic batches that could not be applied and need an operator",
                counts.batches_aside.get(),
            ),
            ("stores", "Registered stores and holds; 0 on a follower", cleaning.uncleaned_ms.len() as u64),
            ("waiting_begins", "Begins in the queues of hot keys", queues.waiting.get()),
            ("known_outcomes", "Ended transactions whose outcome is known", counts.outcomes.get()),
            ("connections", "Open client connections", counts.connections.get()),
            ("log_segments", "Log segments in use", counts.log_segments.get()),
            ("log_shortage", "1 while the next log segment cannot be created, else 0", counts.log_shortage.get()),
            ("leads", "1 on a leader or standalone server, else 0", counts.leads.get()),
            ("term", "Current Raft term, 0 for a standalone server", counts.token.get()),
            ("voters", "Voting members of the cluster", counts.voters.get()),
            ("voters_heard", "Voters heard from in the last 2 s, this one included", counts.voters_heard.get()),
        ] {
            let gauge = ConstGauge::new(value);
            gauge.encode(out.encode_descriptor(name, help, None, MetricType::Gauge)?)?;
        }

        let seconds = |ms: u64| ms as f64 / 1000.0;
        for (name, help, value) in [
            (
                "oldest_transaction",
                "Age of the oldest transaction in progress, 0 if there is none",
                seconds(counts.oldest_ms.get()),
            ),
            (
                "window_left",
                "Time until the pointer range reserved in the log is used up",
                seconds(counts.window_left_ms.get()),
            ),
            (
                "slowest_store_uncleaned",
                "The longest time for which a store or hold has been behind the clean bound without progress",
                seconds(cleaning.uncleaned_ms.values().copied().max().unwrap_or(0)),
            ),
            (
                "clean_bound_held",
                "Time for which the clean bound has stood still below the newest finished transaction",
                seconds(cleaning.clean_held_ms),
            ),
            (
                "visibility_bound_held",
                "Time for which the visibility bound has stood still below the newest finished transaction",
                seconds(cleaning.visible_held_ms),
            ),
            (
                "short_bound_lag",
                "Time for which the short bound has been below a finished transaction",
                seconds(cleaning.short_lag_ms),
            ),
        ] {
            let gauge = ConstGauge::new(value);
            gauge.encode(out.encode_descriptor(name, help, Some(&Unit::Seconds), MetricType::Gauge)?)?;
        }

        feeds(&mut out, &self.reports.feeds.get())?;
        if let Some(counts) = &self.tephra {
            tephra(&mut out, counts)?;
        }

        let help = "Memory by component";
        let mut memory = out.encode_descriptor("memory", help, Some(&Unit::Bytes), MetricType::Gauge)?;
        for (part, bytes) in counts.memory() {
            ConstGauge::new(bytes).encode(memory.encode_family(&[("part", part)])?)?;
        }

        let begins = "Begin latency, from reading the request to sending the reply";
        histogram(&mut out, ("begin", begins), Some(Unit::Seconds), &counts.begin_time, 1e-6)?;
        let waits = "Time that a begin has waited because the server was saturated";
        histogram(&mut out, ("begin_wait", waits), Some(Unit::Seconds), &self.saturation.begin_wait, 1e-6)?;
        let turns = "Time of one turn of the event loop, without its wait for requests";
        histogram(&mut out, ("turn", turns), Some(Unit::Seconds), &self.saturation.turn_time, 1e-6)?;
        let commits = "Commit latency, from reading the request to sending the reply";
        histogram(&mut out, ("commit", commits), Some(Unit::Seconds), &counts.commit_time, 1e-6)?;
        let wait = "Time that decided records wait until their group is submitted";
        histogram(&mut out, ("group_wait", wait), Some(Unit::Seconds), &counts.group_wait, 1e-6)?;
        let records = "Records per group; a group is written and synced as one";
        histogram(&mut out, ("group_records", records), None, &counts.group_records, 1.0)?;
        let bytes = "Record bytes per group, without header and padding";
        histogram(&mut out, ("group_payload", bytes), Some(Unit::Bytes), &counts.group_bytes, 1.0)?;
        let sync = "Time from submitting a group until it is known to be durable";
        histogram(&mut out, ("group_sync", sync), Some(Unit::Seconds), &counts.sync_time, 1e-6)
    }
}

fn histogram(
    out: &mut DescriptorEncoder<'_>,
    (name, help): (&str, &str),
    unit: Option<Unit>,
    counted: &Histogram,
    scale: f64,
) -> fmt::Result {
    buckets(out.encode_descriptor(name, help, unit.as_ref(), MetricType::Histogram)?, counted, scale)
}

pub(super) fn buckets(mut metric: MetricEncoder<'_>, counted: &Histogram, scale: f64) -> fmt::Result {
    let end = |end: Option<u64>| end.map_or(f64::INFINITY, |end| end as f64 * scale);
    let buckets: Vec<_> = counted.buckets().map(|(last, count)| (end(last), count)).collect();
    // Summed from the exported buckets, so that count and buckets agree.
    let count = buckets.iter().map(|(_, count)| count).sum();
    metric.encode_histogram::<NoLabelSet>(counted.sum() as f64 * scale, count, &buckets, None)
}

/// Resident set size in bytes; 0 if it is unavailable.
fn resident_bytes() -> u64 {
    let pages = std::fs::read_to_string("/proc/self/statm").ok().and_then(|text| text.split(' ').nth(1)?.parse().ok());
    pages.map_or(0, |pages: u64| pages * rustix::param::page_size() as u64)
}

/// Converts OpenMetrics to the older text format 0.0.4: counters are declared under their sample names, an info becomes
/// a gauge, and `UNIT` and `EOF` lines are dropped.
fn plain(page: &str) -> String {
    let (mut plain, mut help) = (String::with_capacity(page.len()), "");
    for line in page.lines() {
        let mut words = line.splitn(4, ' ');
        match (words.next(), words.next(), words.next(), words.next()) {
            (Some("#"), Some("HELP"), ..) => help = line,
            (Some("#"), Some("TYPE"), Some(name), Some(kind)) => {
                let (name, kind) = match kind {
                    "counter" => (format!("{name}_total"), kind),
                    "info" => (format!("{name}_info"), "gauge"),
                    _ => (name.to_owned(), kind),
                };
                let text = help.splitn(4, ' ').nth(3).unwrap_or_default();
                plain += &format!("# HELP {name} {text}\n# TYPE {name} {kind}\n");
            }
            (Some("#"), ..) => {}
            _ => {
                plain += line;
                plain.push('\n');
            }
        }
    }
    plain
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_format_declares_metrics_by_sample_name() {
        let page = "# HELP a_s Some of it.\n# TYPE a_s counter\n# UNIT a_s s\na_s_total 5\n# HELP b B.\n# TYPE b info\n\
                    b_info{v=\"1\"} 1\n# HELP c C.\n# TYPE c gauge\nc 2\n# EOF\n";
        let plain = "# HELP a_s_total Some of it.\n# TYPE a_s_total counter\na_s_total 5\n# HELP b_info B.\n\
                     # TYPE b_info gauge\nb_info{v=\"1\"} 1\n# HELP c C.\n# TYPE c gauge\nc 2\n";
        assert_eq!(super::plain(page), plain);
    }

    #[test]
    fn term_is_exported() {
        let counts = Arc::new(Counts::default());
        counts.token.set(7);
        let reports = seriatim_engine::driver::Monitor::default().reports(counts, Arc::default());
        let metrics =
            ServerMetrics { reports, worker_requests: Arc::default(), saturation: Arc::default(), tephra: None };
        let mut registry = Registry::with_prefix("seriatim");
        registry.register_collector(Box::new(metrics));
        let mut page = String::new();
        prometheus_client::encoding::text::encode(&mut page, &registry).unwrap();
        assert!(page.contains("\nseriatim_term 7\n"), "{page}");
    }
}
