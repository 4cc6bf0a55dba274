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
//!
//! | file | job |
//! |---|---|
//! | `admin.rs`, `admin/tables.rs` | the routes of a sequencer's port, and of a table server's |
//! | `admin/access.rs` | who sees labels and other names |
//! | `admin/sequencer.rs` | what both ports tell of a sequencer in their process |
//! | `admin/starting.rs` | the port of a server that does not serve yet |
//! | `admin/internal_client.rs` | requests to a server's pipeline |
//! | `admin/status.rs`, `admin/metrics.rs` | the bodies of `/status` and `/metrics` |
//! | `admin/http.rs`, `admin/json.rs` | the HTTP server, and its replies |
//! | `admin/page` | the live pages |

mod access;
mod http;
mod internal_client;
mod json;
mod metrics;
mod sequencer;
mod starting;
mod status;
pub mod tables;
mod volume;

use std::net::{SocketAddr, TcpListener};
use std::path::Path;
use std::sync::Arc;

use hyper::body::Incoming;
use hyper::{Request, StatusCode};
use prometheus_client::registry::Registry;
use seriatim_core::WritePointer;
use seriatim_engine::StartError;
use seriatim_wire::{Alarm, AlarmInfo, Role};

use crate::server::{Server, retry_while_in_use};
use crate::transport::tokens::Authenticator;
use access::Access;
pub use http::AdminThread;
use http::{Page, Reply, Routes, bearer_token, health, text};
use internal_client::Refused;
use json::{check_csrf, invalidation, json_or_error};
use metrics::Process;
use sequencer::Sequencer;
use volume::Volume;

/// An admin port that is bound but not served yet.
pub struct Admin {
    listener: TcpListener,
    address: SocketAddr,
    dropped_log_lines: fn() -> u64,
    volume: Volume,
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
        Ok(Admin { listener, address, dropped_log_lines: || 0, volume: Volume::default() })
    }

    /// Sets the source of the metric `seriatim_dropped_log_lines`: the program decides where log lines go.
    #[must_use]
    pub fn with_dropped_log_lines(self, dropped_log_lines: fn() -> u64) -> Admin {
        Admin { dropped_log_lines, ..self }
    }

    /// Reports the space on the volume of the server's data directory, if the server has one. Not a stable API.
    #[doc(hidden)]
    #[must_use]
    pub fn with_data_directory(self, directory: Option<&Path>) -> Admin {
        Admin { volume: Volume(directory.map(Path::to_owned)), ..self }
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
        let sequencer = Sequencer::of_server(server);
        let process = Process {
            has_alarm: |alarm| !alarm.is_of_tables(),
            counts: sequencer.counts().clone(),
            rejections: Vec::from_iter(sequencer.rejections()),
            dropped_log_lines: self.dropped_log_lines,
            volume: self.volume.clone(),
        };
        let mut registry = process.registry(revision, server.write_path(), server.is_durable());
        sequencer.register(&mut registry);
        let (tokens, on_loopback) = (server.gate(), self.address.ip().is_loopback());
        let site = Site { registry, sequencer, tokens, revision, volume: self.volume, on_loopback };
        AdminThread::start(self.listener, on_loopback, site)
    }

    /// As [`Admin::serve`], for a table server. Not a stable API.
    #[doc(hidden)]
    pub fn serve_tables(self, reporter: Arc<tables::Reporter>) -> Result<AdminThread, StartError> {
        let site = tables::Site::new(reporter, self.dropped_log_lines, self.volume);
        AdminThread::start(self.listener, self.address.ip().is_loopback(), site)
    }
}

/// State shared by the HTTP handlers.
struct Site {
    registry: Registry,
    sequencer: Sequencer,
    tokens: Option<Authenticator>,
    revision: &'static str,
    volume: Volume,
    on_loopback: bool,
}

/// The sequencer's own files of the live page.
const PAGE: Page = Page { html: include_str!("admin/page/index.html"), script: include_str!("admin/page/page.js") };
const ROUTES: [&str; 7] = ["/metrics", "/status", "/transactions", "/conflicts", "/healthz", "/readyz", "/caughtupz"];

impl Routes for Site {
    async fn answer(&self, request: Request<Incoming>) -> Reply {
        match invalidation(&request) {
            Some(Ok(tx)) => return json_or_error(self.invalidate(&request, tx).await),
            Some(Err(refusal)) => return *refusal,
            None => {}
        }
        if let Some(reply) = PAGE.answer_except(&ROUTES, &request) {
            return reply;
        }
        let (sequencer, access) = (&self.sequencer, Access::of(&request, self.tokens.as_ref(), Role::Admin));
        match request.uri().path() {
            "/metrics" => metrics::reply(&[&self.registry], &request),
            "/status" => {
                let mut status = sequencer.status(self.revision, access.names()).await;
                status["access"] = access.name().into();
                json_or_error(Ok(self.volume.add_to(status)))
            }
            "/transactions" => json_or_error(sequencer.transactions(access.names()).await),
            "/conflicts" => json_or_error(Ok(sequencer.conflicts(access.names()))),
            "/healthz" => health(&sequencer.counts().keeps).await,
            "/readyz" => self.readiness(request.uri().query() == Some("write=1")).await,
            _ => sequencer.caught_up().await,
        }
    }
}

impl Site {
    /// Invalidates a transaction. Requires the role admin.
    async fn invalidate(&self, request: &Request<Incoming>, tx: WritePointer) -> Result<serde_json::Value, Refused> {
        check_csrf(request)?;
        if !self.on_loopback {
            let why = "the admin port is read-only beyond loopback: use `seriatim tx invalidate`";
            return Err(Refused(StatusCode::FORBIDDEN, why.to_owned()));
        }
        let token = self.sequencer.about.asks_for_tokens.then(|| bearer_token(request).unwrap_or_default());
        self.sequencer.invalidate(tx, token).await
    }

    /// Readiness probe: whether this server accepts new work. A follower does not.
    async fn readiness(&self, writes: bool) -> Reply {
        let sequencer = &self.sequencer;
        if let Some(failure) = sequencer.failure(&[Alarm::NoQuorum.into(), AlarmInfo::REPLICATION_STALLED]).await {
            return failure;
        }
        if sequencer.counts().leads.get() == 0 {
            return text(StatusCode::SERVICE_UNAVAILABLE, "this member is not the leader\n");
        }
        if writes && let Some(failure) = sequencer.failure_to_commit().await {
            return failure;
        }
        text(StatusCode::OK, "ok\n")
    }
}
