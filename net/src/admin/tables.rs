//! The admin port of a table server. Not a stable API.
//!
//! The server lists its metrics once, and `/metrics` and `/status` both show that list. Neither has a table's name, key or value,
//! because reading the port needs no token.

use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use hyper::body::Incoming;
use hyper::{Request, StatusCode};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::{Registry, Unit};
use serde_json::{Value, json};
use seriatim_engine::driver::alarms;
use seriatim_engine::{Clock, Count, Counts, Histogram, Now, SystemClock};
use seriatim_wire::SequencerId;

use super::http::{Page, Reply, Routes, health, text, typed};
use super::metrics::{self, Process};
use super::status;
use crate::server::ServerOptions;

const PAGE: Page = Page { html: include_str!("page/tables.html"), script: include_str!("page/tables.js") };
const ROUTES: [&str; 4] = ["/metrics", "/status", "/healthz", "/readyz"];
const UPDATE_ALARMS_EVERY: Duration = Duration::from_secs(1);

/// A running table server. No method may wait.
pub trait Observed: Send + Sync {
    /// A count that rises while the server is alive.
    fn ticks(&self) -> &Count;
    /// The reason why it is not ready.
    fn obstacle(&self) -> Option<String>;
    /// Is told of each request for `/readyz`, so that the server keeps its readiness current while it is asked for.
    fn note_readiness_probe(&self) {}
    /// The rejected connections, by reason.
    fn rejections(&self) -> Arc<[Count]>;
    /// The name, description and value of each metric.
    fn metrics(&self) -> Vec<(&'static str, &'static str, Metric<'_>)>;
}

/// The value of a metric.
pub enum Metric<'a> {
    /// A count since the start.
    Counter(u64),
    /// A current value.
    Gauge(u64),
    /// A distribution of sizes.
    Sizes(&'a Histogram),
    /// A counter for each kind.
    Counters(&'a [&'static str], &'a [Count]),
    /// A distribution of microseconds for each kind.
    Times(&'a [&'static str], &'a [Histogram]),
}

/// Properties of a table server that are fixed while it runs.
pub struct About {
    /// The source code of the build.
    pub revision: &'static str,
    /// The address for clients.
    pub address: SocketAddr,
    /// The ID of the database.
    pub database: SequencerId,
    /// The kind and the place of the database. It becomes a label, and so may have no quotes.
    pub storage: String,
    /// False if the tables are lost at exit.
    pub durable: bool,
}

pub(super) struct Site {
    server: Arc<dyn Observed>,
    about: About,
    /// For the alarms about certificate and panic.
    counts: Arc<Counts>,
    registry: Registry,
    started: Instant,
}

impl Site {
    pub fn new(
        server: Arc<dyn Observed>,
        about: About,
        options: &ServerOptions,
        dropped_log_lines: fn() -> u64,
    ) -> Site {
        let counts = Arc::new(Counts {
            #[cfg(feature = "tls")]
            certificate_until_s: options.identity.as_ref().map(|identity| identity.until_s()).unwrap_or_default(),
            ..Counts::default()
        });
        counts.panicked_ms.set(options.pipeline.panicked_ms);
        let has_alarm = |name: &str| name.starts_with("certificate") || name == "panicked";
        let process = Process { has_alarm, counts: counts.clone(), rejections: server.rejections(), dropped_log_lines };
        let mut registry = process.registry(about.revision, &about.storage, about.durable);
        registry.sub_registry_with_prefix("tables").register_collector(Box::new(TableMetrics(server.clone())));
        Site { server, about, counts, registry, started: Instant::now() }
    }

    fn status(&self) -> Value {
        let next = "check the disk of an embedded database; otherwise check the sequencer with `seriatim status`, and \
                    the stores with `seriatim tables status`";
        let not_ready = self.server.obstacle().map(|why| json!({ "name": "not_ready", "what": why, "next": next }));
        let mut all = json!({
            "kind": "tables",
            "version": env!("CARGO_PKG_VERSION"),
            "revision": self.about.revision,
            "address": self.about.address.to_string(),
            "database_id": self.about.database.to_string(),
            "uptime_ms": self.started.elapsed().as_millis() as u64,
            "storage": self.about.storage,
            "durable": self.about.durable,
            "alarms": Vec::from_iter(not_ready.into_iter().chain(status::alarms(&self.counts))),
        });
        for (name, _, metric) in self.server.metrics() {
            match metric {
                Metric::Counter(value) => all["counters"][name] = value.into(),
                Metric::Gauge(value) => all["gauges"][name] = value.into(),
                Metric::Sizes(sizes) => all["histograms"][name] = status::histogram(sizes),
                Metric::Counters(kinds, counts) => {
                    all["counters"][name] = kinds.iter().copied().zip(counts.iter().map(Count::get)).collect();
                }
                Metric::Times(kinds, times) => {
                    let times = kinds.iter().copied().zip(times.iter().map(status::histogram));
                    all["histograms"][format!("{name}_us")] = times.collect();
                }
            }
        }
        all
    }
}

impl Routes for Site {
    async fn answer(&self, request: Request<Incoming>) -> Reply {
        if let Some(reply) = PAGE.answer_except(&ROUTES, &request) {
            return reply;
        }
        if request.uri().path() == "/readyz" {
            self.server.note_readiness_probe();
        }
        match (request.uri().path(), self.server.obstacle()) {
            ("/metrics", _) => metrics::reply(&self.registry, &request),
            ("/status", _) => typed("application/json", format!("{}\n", self.status())),
            ("/readyz", Some(why)) => text(StatusCode::SERVICE_UNAVAILABLE, why + "\n"),
            _ => health(self.server.ticks()).await,
        }
    }

    async fn watch(&self) {
        loop {
            let (wall_ms, monotonic) = (SystemClock::default().wall_ms(), self.started.elapsed());
            alarms::update(&self.counts, Now { wall_ms, monotonic, sequencer: Default::default() });
            tokio::time::sleep(UPDATE_ALARMS_EVERY).await;
        }
    }
}

struct TableMetrics(Arc<dyn Observed>);

impl fmt::Debug for TableMetrics {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("TableMetrics")
    }
}

impl Collector for TableMetrics {
    fn encode(&self, mut out: DescriptorEncoder<'_>) -> fmt::Result {
        self.0.metrics().into_iter().try_for_each(|(name, help, metric)| {
            let (unit, of_type) = match metric {
                Metric::Counter(_) | Metric::Counters(..) => (None, MetricType::Counter),
                Metric::Gauge(_) => (None, MetricType::Gauge),
                Metric::Sizes(_) => (None, MetricType::Histogram),
                Metric::Times(..) => (Some(&Unit::Seconds), MetricType::Histogram),
            };
            let mut out = out.encode_descriptor(name, help, unit, of_type)?;
            match metric {
                Metric::Counter(value) => ConstCounter::new(value).encode(out),
                Metric::Gauge(value) => ConstGauge::new(value).encode(out),
                Metric::Sizes(sizes) => metrics::buckets(out, sizes, 1.0),
                Metric::Counters(kinds, counts) => kinds.iter().zip(counts).try_for_each(|(kind, count)| {
                    ConstCounter::new(count.get()).encode(out.encode_family(&[("kind", *kind)])?)
                }),
                Metric::Times(kinds, times) => kinds.iter().zip(times).try_for_each(|(kind, times)| {
                    metrics::buckets(out.encode_family(&[("kind", *kind)])?, times, 1e-6)
                }),
            }
        })
    }
}
