//! The admin port: metrics, health checks and the live page over HTTP.
//!
//! A dedicated thread reads the pipeline's metrics and never blocks the pipeline. It serves 16 connections at a time,
//! each for one request and at most 10 s, so an idle connection cannot delay others for long.
//!
//! | route | response |
//! |---|---|
//! | `GET /` | the live page |
//! | `GET /metrics` | OpenMetrics if the client accepts it, else the older Prometheus text format |
//! | `GET /status` | metrics and active alarms as JSON |
//! | `GET /transactions` | the ten oldest open transactions |
//! | `POST /transactions/TX/invalidate` | invalidates a transaction; `/abort` is an alias |
//! | `GET /conflicts` | the change IDs with the most conflicts |
//! | `GET /healthz` | `ok` while the event loop runs |
//! | `GET /readyz` | `ok` while the server accepts work; `?write=1` commits a transaction first |
//! | `GET /caughtupz` | `ok` while the server votes, has a leader and keeps up with it |
//!
//! Any web page can send requests to loopback. Against cross-site requests, invalidation requires a custom header.
//! Against DNS rebinding, `Host` must be an IP address or `localhost`. Beyond loopback the port is read-only, because
//! tokens would travel unencrypted.

mod http;
mod internal_client;
mod metrics;
mod starting;
mod status;
pub mod tables;

use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;

use hyper::body::Incoming;
use hyper::header::AUTHORIZATION;
use hyper::{Method, Request, StatusCode};
use prometheus_client::registry::Registry;
use serde_json::json;
use seriatim_core::{HotId, WritePointer};
use seriatim_engine::{Clock, Counts, StartError, SystemClock};
use seriatim_wire::{
    Alarm, AlarmInfo, Alarms, ListKind, ListRequest, Members, Reply as Answer, TransactionInfo, request as ask,
};
use tokio::sync::Mutex;
use tokio::time::Instant;

use crate::mutex::lock;
use crate::pipeline::InternalAccess;
use crate::server::{Server, ServerOptions, retry_while_in_use};
pub use http::AdminThread;
use http::{Page, Reply, Routes, health, only, text, typed};
use internal_client::{InternalClient, Refused, unavailable, unexpected};
use status::About;

/// Number of open transactions listed.
const OLDEST_SHOWN: u32 = 10;
/// Header required on requests that change state.
const CSRF_HEADER: &str = "x-seriatim";

/// An admin port that is bound but not served yet.
pub struct Admin {
    listener: TcpListener,
    address: SocketAddr,
    dropped_log_lines: fn() -> u64,
}

impl Admin {
    /// Listens on a TCP address; port 0 takes a free one.
    ///
    /// # Errors
    /// [`StartError::AdminNotLoopback`] for a non-loopback address without `trust_network`, [`StartError::Listen`] if
    /// the address cannot be bound.
    pub fn listen(address: SocketAddr, trust_network: bool) -> Result<Admin, StartError> {
        Admin::check(address, trust_network)?;
        let failed = |source| StartError::Listen { address: format!("{address} for the admin port"), source };
        let listener = retry_while_in_use(|| TcpListener::bind(address).map_err(failed))?;
        listener.set_nonblocking(true).map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        Ok(Admin { listener, address, dropped_log_lines: || 0 })
    }

    /// Sets the source of the metric `seriatim_dropped_log_lines`: the program decides where log lines go.
    #[must_use]
    pub fn with_dropped_log_lines(self, dropped_log_lines: fn() -> u64) -> Admin {
        Admin { dropped_log_lines, ..self }
    }

    /// Checks that listening on `address` is allowed.
    ///
    /// # Errors
    /// [`StartError::AdminNotLoopback`], as [`Admin::listen`].
    pub fn check(address: SocketAddr, trust_network: bool) -> Result<(), StartError> {
        match address.ip().is_loopback() || trust_network {
            true => Ok(()),
            false => Err(StartError::AdminNotLoopback { address }),
        }
    }

    /// The bound address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Until the returned value is dropped, passes `/healthz`, and answers all other requests with 503 and the text of
    /// `obstacle`. Not a stable API.
    ///
    /// # Errors
    /// As [`Admin::serve`].
    #[doc(hidden)]
    pub fn serve_while_starting(
        &self,
        obstacle: impl Fn() -> String + Send + Sync + 'static,
    ) -> Result<AdminThread, StartError> {
        let listener = self.listener.try_clone().map_err(|source| StartError::Thread { source })?;
        let site = starting::Starting { obstacle: Box::new(obstacle) };
        AdminThread::start(listener, self.address.ip().is_loopback(), site)
    }

    /// Serves the port for `server` on a new thread until the returned value is dropped. `revision` identifies the
    /// source code of the build.
    ///
    /// # Errors
    /// If the thread or its runtime cannot be created.
    pub fn serve(self, server: &Server, revision: &'static str) -> Result<AdminThread, StartError> {
        let counts = server.counts();
        let hot_ids = Box::new(server.hot_ids());
        let internal = server.internal();
        let about = About {
            revision,
            address: server.address().to_string(),
            store: server.store().to_string(),
            storage: server.write_path().to_owned(),
            durable: server.is_durable(),
            asks_for_tokens: internal.asks_for_tokens,
        };
        let (registry, started) = (metrics::registry(server, revision, self.dropped_log_lines), Instant::now());
        let site = Site {
            registry,
            counts,
            hot_ids,
            about,
            internal,
            client_lock: Mutex::new(()),
            started,
            on_loopback: self.address.ip().is_loopback(),
        };
        AdminThread::start(self.listener, site.on_loopback, site)
    }

    /// As [`Admin::serve`], for a table server that was started with these options. Not a stable API.
    #[doc(hidden)]
    pub fn serve_tables(
        self,
        server: Arc<dyn tables::Observed>,
        about: tables::About,
        options: &ServerOptions,
    ) -> Result<AdminThread, StartError> {
        let site = tables::Site::new(server, about, options, self.dropped_log_lines);
        AdminThread::start(self.listener, self.address.ip().is_loopback(), site)
    }
}

/// State shared by the HTTP handlers.
struct Site {
    registry: Registry,
    counts: Arc<Counts>,
    hot_ids: Box<dyn Fn() -> Vec<HotId> + Send + Sync>,
    about: About,
    internal: InternalAccess,
    client_lock: Mutex<()>,
    started: Instant,
    on_loopback: bool,
}

/// The sequencer's own files of the live page.
const PAGE: Page = Page { html: include_str!("admin/page/index.html"), script: include_str!("admin/page/page.js") };
const ROUTES: [&str; 7] = ["/metrics", "/status", "/transactions", "/conflicts", "/healthz", "/readyz", "/caughtupz"];

impl Routes for Site {
    async fn answer(&self, request: Request<Incoming>) -> Reply {
        let path = request.uri().path();
        if let Some(tx) = status::invalidation_target(path) {
            return match (request.method(), tx) {
                (&Method::POST, Some(tx)) => json_or_error(self.invalidate(&request, tx).await),
                (&Method::POST, None) => text(StatusCode::BAD_REQUEST, "the transaction ID must be a write pointer\n"),
                _ => only("POST"),
            };
        }
        if let Some(reply) = PAGE.answer_except(&ROUTES, &request) {
            return reply;
        }
        match path {
            "/metrics" => metrics::reply(&self.registry, &request),
            "/status" => json_or_error(self.status().await),
            "/transactions" => json_or_error(self.transactions().await),
            "/conflicts" => self.conflicts(),
            "/healthz" => health(&self.counts.keeps).await,
            "/readyz" => self.readiness(request.uri().query() == Some("write=1")).await,
            _ => self.caught_up().await,
        }
    }
}

impl Site {
    /// Queries the cluster's members; `None` on a standalone server.
    async fn members(&self) -> Result<Option<Members>, Refused> {
        if self.counts.voters.get() == 0 {
            return Ok(None);
        }
        let mut client = InternalClient::connect(&self.internal, &self.client_lock, None).await?;
        let asked = client.ask(ask::members, |reply| match reply {
            Answer::Members(members) => Ok(members),
            other => Err(unexpected(&other)),
        });
        asked.await?.map(Some).map_err(unavailable)
    }

    async fn status(&self) -> Result<serde_json::Value, Refused> {
        let (up, wall_ms) = (self.started.elapsed().as_millis() as u64, SystemClock::default().wall_ms());
        // If the pipeline does not reply, the metrics are still reported.
        let members = self.members().await.unwrap_or_default();
        let mut status = status::status(&self.about, &self.counts, up, wall_ms, members.as_ref());
        let cleaning = lock(&self.internal.reports.cleaning).clone();
        status["cleaning"] = status::cleaning(&cleaning);
        status["feeds"] = status::feeds(&self.internal.reports.feeds.get());
        Ok(status)
    }

    async fn transactions(&self) -> Result<serde_json::Value, Refused> {
        let mut client = InternalClient::connect(&self.internal, &self.client_lock, None).await?;
        let list = ListRequest { kind: ListKind::Open, after: WritePointer(0), max: OLDEST_SHOWN };
        // Ages are measured in logged time, which may be far from this machine's wall clock.
        let time = client.ask(ask::state, |reply| match reply {
            Answer::State(state) => Ok(state.server_time_ms),
            other => Err(unexpected(&other)),
        });
        let wall_ms = time.await?.map_err(unavailable)?;
        let asked = client.ask(
            |out, id| ask::list(out, id, &list),
            |reply| match reply {
                Answer::List(listed) => {
                    Ok(listed.map(|listed: TransactionInfo| status::transaction(&listed, wall_ms)).collect::<Vec<_>>())
                }
                other => Err(unexpected(&other)),
            },
        );
        Ok(json!({ "transactions": asked.await?.map_err(unavailable)? }))
    }

    /// Invalidates a transaction. Requires the role admin.
    async fn invalidate(&self, request: &Request<Incoming>, tx: WritePointer) -> Result<serde_json::Value, Refused> {
        let headers = request.headers();
        if !headers.contains_key(CSRF_HEADER) {
            return Err(Refused(StatusCode::FORBIDDEN, format!("send the header {CSRF_HEADER}: 1")));
        }
        if !self.on_loopback {
            let why = "the admin port is read-only beyond loopback: use `seriatim tx invalidate`";
            return Err(Refused(StatusCode::FORBIDDEN, why.to_owned()));
        }
        let given = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
        let token = self.internal.asks_for_tokens.then(|| given.unwrap_or_default());
        let status = InternalClient::connect(&self.internal, &self.client_lock, token).await?.invalidate(tx).await?;
        match status {
            seriatim_core::Status::Invalid(_) => Ok(json!({ "status": status::name(status) })),
            _ => Err(Refused(StatusCode::CONFLICT, format!("the transaction is {} already", status::name(status)))),
        }
    }

    /// The same data as `seriatim tx conflicts -o json`.
    fn conflicts(&self) -> Reply {
        let row = |hot: HotId| {
            let (id, label) = (format!("{:#018x}", hot.id.0), hot.label.as_deref());
            json!({ "change_id": id, "conflicts": hot.conflicts, "overestimate": hot.overestimate, "label": label })
        };
        let rows: Vec<_> = (self.hot_ids)().into_iter().map(row).collect();
        json_or_error(Ok(json!({ "change_ids": rows })))
    }

    /// The failure of a probe, if the event loop is stuck, the disk is in trouble, or one of `more` alarms is active.
    async fn failure(&self, more: &[AlarmInfo]) -> Option<Reply> {
        let health = health(&self.counts.keeps).await;
        if health.status() != StatusCode::OK {
            return Some(health);
        }
        let alarms = Alarms(self.counts.alarms.get());
        let of_disk = [Alarm::DiskFull.into(), AlarmInfo::DISK_FAILING, AlarmInfo::DISK_STALLED];
        let alarm = of_disk.iter().chain(more).find(|alarm| alarms.contains(**alarm))?;
        Some(text(StatusCode::SERVICE_UNAVAILABLE, format!("{alarm}; {}\n", alarm.next_step())))
    }

    /// Probe for rolling restarts: whether this server can do its part in a quorum.
    async fn caught_up(&self) -> Reply {
        self.failure(&[]).await.unwrap_or_else(|| match self.internal.catch_up.obstacle() {
            Some(why) => text(StatusCode::SERVICE_UNAVAILABLE, why + "\n"),
            None => text(StatusCode::OK, "ok\n"),
        })
    }

    /// Readiness probe: whether this server accepts new work. A follower does not.
    async fn readiness(&self, writes: bool) -> Reply {
        if let Some(failure) = self.failure(&[Alarm::NoQuorum.into(), AlarmInfo::REPLICATION_STALLED]).await {
            return failure;
        }
        if self.counts.leads.get() == 0 {
            return text(StatusCode::SERVICE_UNAVAILABLE, "this member is not the leader\n");
        }
        if writes {
            let committed =
                async { InternalClient::connect(&self.internal, &self.client_lock, None).await?.commit_empty().await };
            if let Err(Refused(status, why)) = committed.await {
                return text(status, format!("a transaction could not be committed: {why}\n"));
            }
        }
        text(StatusCode::OK, "ok\n")
    }
}

fn json_or_error(value: Result<serde_json::Value, Refused>) -> Reply {
    let (status, value) = match value {
        Ok(value) => (StatusCode::OK, value),
        Err(Refused(status, why)) => (status, json!({ "error": why })),
    };
    let mut reply = typed("application/json", format!("{value}\n"));
    *reply.status_mut() = status;
    reply
}
