//! The admin port of a table server. Not a stable API.
//!
//! The server lists its metrics once, and `/metrics` and `/status` both show that list. If a sequencer runs in the same
//! process, the port also has that sequencer's metrics, alarms and routes.
//!
//! **Names.** Only an admin (see `access.rs`) gets `/details`, which has the names of tables, keys, consumers and tokens.
//! The only such names in the metrics are those of job queues. Others get these metrics for all queues together, unless
//! the operator has made the names public.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use hyper::body::Incoming;
use hyper::{Request, StatusCode};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::{DescriptorEncoder, EncodeMetric};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::{Registry, Unit};
use serde_json::{Value, json};
use seriatim_core::WritePointer;
use seriatim_engine::{Count, Counts, Embedded, Failure, Histogram};
use seriatim_wire::{AlarmInfo, Role, SequencerId};

use super::access::Access;
use super::http::{Page, Reply, Routes, health, text};
use super::internal_client::Refused;
use super::json::{check_csrf, invalidation, json_or_error, json_text};
use super::metrics::{self, Process};
pub use super::sequencer::Sequencer;
use super::status;
use super::volume::Volume;
use crate::monitoring::process::ProcessAlarms;
use crate::server::ServerOptions;
use crate::transport::tokens::Authenticator;

const PAGE: Page = Page { html: include_str!("page/tables.html"), script: include_str!("page/tables.js") };
const ROUTES: [&str; 8] =
    ["/metrics", "/status", "/details", "/transactions", "/conflicts", "/healthz", "/readyz", "/caughtupz"];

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
    /// The metrics of job queues, as an admin or anybody else gets them.
    fn queue_metrics(&self, is_for_admin: bool) -> Vec<QueueMetric>;
    /// The part `database` of `/status`, which has nothing that the server's clients have named.
    fn database(&self) -> Value;
    /// The body of `/details`, which only admins get.
    fn details(&self) -> Value;
}

/// The value of a metric.
pub enum Metric<'a> {
    /// A count since the start.
    Counter(u64),
    /// A current value.
    Gauge(u64),
    /// A distribution of sizes.
    Sizes(&'a Histogram),
    /// A distribution of microseconds.
    Time(&'a Histogram),
    /// A counter for each kind.
    Counters(Vec<(&'static str, &'a Count)>),
    /// A distribution of microseconds for each kind.
    Times(&'a [&'static str], &'a [Histogram]),
}

/// A metric with the label `queue`. `/status` does not show it.
#[derive(Debug)]
pub struct QueueMetric {
    /// The name, without the prefix that all metrics of a table server have.
    pub name: &'static str,
    /// The description.
    pub help: &'static str,
    /// Whether the values are counts since the start, and not current values.
    pub is_counter: bool,
    /// The value for each label.
    pub values: BTreeMap<String, u64>,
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

/// The place of a table server's sequencer.
pub enum SequencerPlace<'a> {
    /// Built into the table server.
    BuiltIn(&'a Embedded),
    /// A server in the same process, which may be a member of a cluster.
    Member(Box<Sequencer>),
    /// Another process, with an admin port of its own.
    Elsewhere,
}

/// Makes the reports about a table server, for its admin port and for `seriatim top`.
pub struct Reporter {
    server: Arc<dyn Observed>,
    about: About,
    sequencer: Option<Sequencer>,
    alarms: Arc<ProcessAlarms>,
    tokens: Option<Authenticator>,
    role_for_names: Role,
    started: Instant,
}

impl Reporter {
    /// Reports on a table server that was started with these options. Turns on the metrics and alarms of a built-in
    /// sequencer. `role_for_names` is [`Role::Admin`], except in a test that injects a bug.
    ///
    /// # Errors
    /// If the log of a built-in sequencer has failed.
    pub fn new(
        server: Arc<dyn Observed>,
        about: About,
        options: &ServerOptions,
        place: SequencerPlace<'_>,
        role_for_names: Role,
    ) -> Result<Reporter, Failure> {
        let tokens = options.gate.clone();
        let sequencer = match place {
            SequencerPlace::BuiltIn(embedded) => {
                Some(Sequencer::of_embedded(embedded, about.address.to_string(), about.durable, tokens.is_some())?)
            }
            SequencerPlace::Member(member) => Some(*member),
            SequencerPlace::Elsewhere => None,
        };
        let counts: Option<Arc<Counts>> = sequencer.as_ref().map(|sequencer| sequencer.counts().clone());
        let alarms = Arc::new(ProcessAlarms::new(options, counts));
        Ok(Reporter { server, about, sequencer, alarms, tokens, role_for_names, started: Instant::now() })
    }

    /// The alarms of the process, which the table server has to keep current.
    pub fn alarms(&self) -> Arc<ProcessAlarms> {
        self.alarms.clone()
    }

    /// The JSON of `/status` and `/details` in one object, as an admin gets them. May wait briefly for a member in this
    /// process.
    ///
    /// # Errors
    /// If the process has no descriptors left.
    pub fn overview(&self) -> std::io::Result<String> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().enable_time().build()?;
        let status = runtime.block_on(self.status(Access::Admin));
        Ok(json_text(&json!({ "status": status, "details": self.server.details() })))
    }

    fn access(&self, request: &Request<Incoming>) -> Access {
        Access::of(request, self.tokens.as_ref(), self.role_for_names)
    }

    /// The sequencer in this process, for a route that needs it.
    fn sequencer(&self) -> Result<&Sequencer, Refused> {
        let why = "this table server's sequencer is another process: ask the sequencer's admin port, or see /details";
        self.sequencer.as_ref().ok_or_else(|| Refused(StatusCode::NOT_FOUND, why.to_owned()))
    }

    async fn status(&self, access: Access) -> Value {
        let sequencer = match &self.sequencer {
            Some(sequencer) => sequencer.status(self.about.revision, access.names()).await,
            None => Value::Null,
        };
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
            "asks_for_tokens": self.tokens.is_some(),
            "access": access.name(),
            "alarms": Vec::from_iter(not_ready.into_iter().chain(status::alarms(self.alarms.counts()))),
            "database": self.server.database(),
            "sequencer": sequencer,
        });
        for (name, _, metric) in self.server.metrics() {
            match metric {
                Metric::Counter(value) => all["counters"][name] = value.into(),
                Metric::Gauge(value) => all["gauges"][name] = value.into(),
                Metric::Sizes(sizes) => all["histograms"][name] = status::histogram(sizes),
                Metric::Time(times) => all["histograms"][format!("{name}_us")] = status::histogram(times),
                Metric::Counters(counts) => {
                    all["counters"][name] = counts.into_iter().map(|(kind, count)| (kind, count.get())).collect();
                }
                Metric::Times(kinds, times) => {
                    let times = kinds.iter().copied().zip(times.iter().map(status::histogram));
                    all["histograms"][format!("{name}_us")] = times.collect();
                }
            }
        }
        all
    }

    async fn transactions(&self, access: Access) -> Result<Value, Refused> {
        self.sequencer()?.transactions(access.names()).await
    }

    async fn invalidate(&self, request: &Request<Incoming>, tx: WritePointer) -> Result<Value, Refused> {
        check_csrf(request)?;
        self.access(request).require_admin()?;
        self.sequencer()?.invalidate(tx, None).await
    }

    /// Readiness probe: whether this server accepts work. A member serves tables whether or not it leads.
    async fn readiness(&self, writes: bool) -> Reply {
        self.server.note_readiness_probe();
        if let Some(why) = self.server.obstacle() {
            return text(StatusCode::SERVICE_UNAVAILABLE, why + "\n");
        }
        if let Some(sequencer) = &self.sequencer {
            if sequencer.is_embedded()
                && let Some(failure) = sequencer.failure(&[]).await
            {
                return failure;
            }
            if writes
                && sequencer.counts().leads.get() == 1
                && let Some(failure) = sequencer.failure_to_commit().await
            {
                return failure;
            }
        }
        health(self.server.ticks()).await
    }

    /// Liveness probe. A member whose event loop is stuck needs a restart too.
    async fn health(&self) -> Reply {
        let own = health(self.server.ticks()).await;
        match &self.sequencer {
            Some(member) if own.status() == StatusCode::OK && !member.is_embedded() => {
                health(&member.counts().keeps).await
            }
            _ => own,
        }
    }
}

/// The routes of the port.
pub(super) struct Site {
    reporter: Arc<Reporter>,
    registry: Registry,
    volume: Volume,
}

impl Site {
    pub fn new(reporter: Arc<Reporter>, dropped_log_lines: fn() -> u64, volume: Volume) -> Site {
        let Reporter { server, about, sequencer, alarms, .. } = &*reporter;
        let has_alarm: fn(AlarmInfo) -> bool = match sequencer {
            Some(_) => |_: AlarmInfo| true,
            None => |alarm: AlarmInfo| {
                let name = alarm.name();
                alarm.is_of_tables() || name.starts_with("certificate") || name == "panicked"
            },
        };
        let of_member = sequencer.as_ref().and_then(Sequencer::rejections);
        let rejections = Vec::from_iter([server.rejections()].into_iter().chain(of_member));
        let process = Process {
            has_alarm,
            counts: alarms.counts().clone(),
            rejections,
            dropped_log_lines,
            volume: volume.clone(),
        };
        let mut registry = process.registry(about.revision, &about.storage, about.durable);
        if let Some(sequencer) = sequencer {
            sequencer.register(&mut registry);
        }
        registry.sub_registry_with_prefix("tables").register_collector(Box::new(TableMetrics(server.clone())));
        Site { reporter, registry, volume }
    }
}

impl Routes for Site {
    async fn answer(&self, request: Request<Incoming>) -> Reply {
        let reporter = &*self.reporter;
        match invalidation(&request) {
            Some(Ok(tx)) => return json_or_error(reporter.invalidate(&request, tx).await),
            Some(Err(refusal)) => return *refusal,
            None => {}
        }
        if let Some(reply) = PAGE.answer_except(&ROUTES, &request) {
            return reply;
        }
        let access = reporter.access(&request);
        match request.uri().path() {
            "/metrics" => {
                // A collector cannot see who asks, so each request gets a registry of its own for the queues.
                let mut of_queues = Registry::with_prefix("seriatim_tables");
                let queue_metrics = reporter.server.queue_metrics(access == Access::Admin);
                of_queues.register_collector(Box::new(QueueMetrics(queue_metrics)));
                metrics::reply(&[&self.registry, &of_queues], &request)
            }
            "/status" => json_or_error(Ok(self.volume.add_to(reporter.status(access).await))),
            "/details" => json_or_error(access.require_admin().map(|()| reporter.server.details())),
            "/transactions" => json_or_error(reporter.transactions(access).await),
            "/conflicts" => json_or_error(reporter.sequencer().map(|sequencer| sequencer.conflicts(access.names()))),
            "/readyz" => reporter.readiness(request.uri().query() == Some("write=1")).await,
            "/caughtupz" => match &reporter.sequencer {
                Some(sequencer) => sequencer.caught_up().await,
                None => reporter.health().await,
            },
            _ => reporter.health().await,
        }
    }
}

#[derive(Debug)]
struct QueueMetrics(Vec<QueueMetric>);

impl Collector for QueueMetrics {
    fn encode(&self, mut out: DescriptorEncoder<'_>) -> fmt::Result {
        for QueueMetric { name, help, is_counter, values } in &self.0 {
            let of_type = if *is_counter { MetricType::Counter } else { MetricType::Gauge };
            let mut family = out.encode_descriptor(name, help, None, of_type)?;
            for (queue, &value) in values {
                let labels = [("queue", queue.as_str())];
                match is_counter {
                    true => ConstCounter::new(value).encode(family.encode_family(&labels)?)?,
                    false => ConstGauge::new(value).encode(family.encode_family(&labels)?)?,
                }
            }
        }
        Ok(())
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
                Metric::Time(_) | Metric::Times(..) => (Some(&Unit::Seconds), MetricType::Histogram),
            };
            let mut out = out.encode_descriptor(name, help, unit, of_type)?;
            match metric {
                Metric::Counter(value) => ConstCounter::new(value).encode(out),
                Metric::Gauge(value) => ConstGauge::new(value).encode(out),
                Metric::Sizes(sizes) => metrics::buckets(out, sizes, 1.0),
                Metric::Time(times) => metrics::buckets(out, times, 1e-6),
                Metric::Counters(counts) => counts.into_iter().try_for_each(|(kind, count)| {
                    ConstCounter::new(count.get()).encode(out.encode_family(&[("kind", kind)])?)
                }),
                Metric::Times(kinds, times) => kinds.iter().zip(times).try_for_each(|(kind, times)| {
                    metrics::buckets(out.encode_family(&[("kind", *kind)])?, times, 1e-6)
                }),
            }
        })
    }
}
