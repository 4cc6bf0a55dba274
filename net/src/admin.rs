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

mod internal_client;
mod metrics;
mod status;

use std::convert::Infallible;
use std::future::Future;
use std::net::{SocketAddr, TcpListener};
use std::pin::pin;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{
    ACCEPT, ALLOW, AUTHORIZATION, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HOST, HeaderValue,
};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use prometheus_client::registry::Registry;
use serde_json::json;
use seriatim_core::{HotId, WritePointer};
use seriatim_engine::{Clock, Counts, StartError, SystemClock};
use seriatim_wire::{
    Alarm, AlarmInfo, Alarms, ListKind, ListRequest, Members, Reply as Answer, TransactionInfo, request as ask,
};
use tokio::sync::{Mutex, Semaphore, oneshot};
use tokio::time::Instant;

use crate::pipeline::InternalAccess;
use crate::server::{Server, retry_while_in_use};
use internal_client::{InternalClient, Refused, unavailable, unexpected};
use status::About;

/// Maximum number of concurrent connections. Further ones wait.
const CONNECTIONS_MAX: usize = 16;
/// Time limit from accepting a connection to the end of the reply.
const REQUEST_MAX: Duration = Duration::from_secs(10);
/// Time limit for the request headers, so that an idle connection frees its slot.
const HEAD_MAX: Duration = Duration::from_secs(1);
/// Maximum size of the request headers; the smallest limit that hyper allows.
const HEAD_BYTES_MAX: usize = 8 << 10;
/// The event loop counts as stuck after this time without maintenance, which is due twenty times a second.
const STUCK_AFTER: Duration = Duration::from_secs(1);
/// Number of open transactions listed.
const OLDEST_SHOWN: u32 = 10;
/// Header required on requests that change state.
const CSRF_HEADER: &str = "x-seriatim";
/// Pause after a failed accept, usually for lack of descriptors.
const ACCEPT_AGAIN: Duration = Duration::from_millis(50);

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

    /// Serves the port for `server` on a new thread until the returned value is dropped. `revision` identifies the
    /// source code of the build.
    ///
    /// # Errors
    /// If the thread or its runtime cannot be created.
    pub fn serve(self, server: &Server, revision: &'static str) -> Result<AdminThread, StartError> {
        let thread = |source| StartError::Thread { source };
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_io().enable_time().build().map_err(thread)?;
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
        let site = Arc::new(Site {
            registry,
            counts,
            hot_ids,
            about,
            internal,
            client_lock: Mutex::new(()),
            started,
            on_loopback: self.address.ip().is_loopback(),
        });
        let (stop, stopped) = oneshot::channel();
        let answer = move || runtime.block_on(answer_all(self.listener, site, stopped));
        let thread = std::thread::Builder::new().name("admin".to_owned()).spawn(answer).map_err(thread)?;
        Ok(AdminThread { stop: Some(stop), thread: Some(thread) })
    }
}

/// The thread behind an admin port. It ends when this is dropped.
pub struct AdminThread {
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl Drop for AdminThread {
    fn drop(&mut self) {
        // Dropping the sender signals the thread to stop.
        self.stop = None;
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the thread of the admin port panicked");
        }
    }
}

async fn answer_all(listener: TcpListener, site: Arc<Site>, mut stopped: oneshot::Receiver<()>) {
    let listener = match tokio::net::TcpListener::from_std(listener) {
        Ok(listener) => listener,
        Err(error) => return tracing::error!("cannot watch the admin port: {error}"),
    };
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let accept = async {
        loop {
            let slot = slots.clone().acquire_owned().await.expect("the semaphore is never closed");
            match listener.accept().await {
                Ok((stream, _)) => {
                    let site = site.clone();
                    tokio::spawn(async move {
                        let service = service_fn(|request| {
                            let site = site.clone();
                            async move { Ok::<_, Infallible>(site.answer(request).await) }
                        });
                        let mut http = http1::Builder::new();
                        http.keep_alive(false).max_buf_size(HEAD_BYTES_MAX);
                        http.timer(TokioTimer::new()).header_read_timeout(HEAD_MAX);
                        let served = http.serve_connection(TokioIo::new(stream), service);
                        match tokio::time::timeout(REQUEST_MAX, served).await {
                            Ok(Ok(())) => {}
                            Ok(Err(error)) => tracing::debug!("a request at the admin port: {error}"),
                            Err(_) => tracing::debug!("a request at the admin port took longer than {REQUEST_MAX:?}"),
                        }
                        drop(slot);
                    });
                }
                Err(error) => {
                    tracing::warn!("cannot accept at the admin port: {error}");
                    tokio::time::sleep(ACCEPT_AGAIN).await;
                }
            }
        }
    };
    until(accept, &mut stopped).await;
}

/// Runs both futures until either completes.
async fn until(first: impl Future<Output = ()>, second: impl Future) {
    let (mut first, mut second) = (pin!(first), pin!(second));
    std::future::poll_fn(|context| match second.as_mut().poll(context) {
        std::task::Poll::Ready(_) => std::task::Poll::Ready(()),
        std::task::Poll::Pending => first.as_mut().poll(context),
    })
    .await;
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

type Reply = Response<Full<Bytes>>;

/// Static files of the live page: path, content type, content.
const PAGE: [(&str, &str, &str); 6] = [
    ("/", "text/html; charset=utf-8", include_str!("admin/page/index.html")),
    ("/page.js", "text/javascript; charset=utf-8", include_str!("admin/page/page.js")),
    ("/page.css", "text/css; charset=utf-8", include_str!("admin/page/page.css")),
    ("/icon.svg", "image/svg+xml", include_str!("admin/page/icon.svg")),
    ("/uplot.js", "text/javascript; charset=utf-8", include_str!("admin/page/uPlot.iife.min.js")),
    ("/uplot.css", "text/css; charset=utf-8", include_str!("admin/page/uPlot.min.css")),
];

impl Site {
    async fn answer(&self, request: Request<Incoming>) -> Reply {
        if self.on_loopback && !names_an_address(&request) {
            let why = "use an IP address or localhost; a proxy has to send `Host: localhost`, not its client's Host\n";
            return text(StatusCode::MISDIRECTED_REQUEST, why);
        }
        let path = request.uri().path();
        if let Some(tx) = status::invalidation_target(path) {
            return match (request.method(), tx) {
                (&Method::POST, Some(tx)) => json_or_error(self.invalidate(&request, tx).await),
                (&Method::POST, None) => text(StatusCode::BAD_REQUEST, "the transaction ID must be a write pointer\n"),
                _ => only("POST"),
            };
        }
        let page = PAGE.iter().find(|(name, ..)| *name == path);
        let is_known = page.is_some()
            || matches!(
                path,
                "/metrics" | "/status" | "/transactions" | "/conflicts" | "/healthz" | "/readyz" | "/caughtupz"
            );
        // hyper leaves out the body of a reply to HEAD.
        if is_known && !matches!(*request.method(), Method::GET | Method::HEAD) {
            return only("GET, HEAD");
        }
        if let Some((_, kind, content)) = page {
            return file(kind, content);
        }
        match path {
            "/metrics" => self.metrics(&request),
            "/status" => json_or_error(self.status().await),
            "/transactions" => json_or_error(self.transactions().await),
            "/conflicts" => self.conflicts(),
            "/healthz" => health(&self.counts).await,
            "/readyz" => self.readiness(request.uri().query() == Some("write=1")).await,
            "/caughtupz" => self.caught_up().await,
            _ => text(
                StatusCode::NOT_FOUND,
                "not found; try /, /metrics, /status, /transactions, /conflicts, /healthz, /readyz and /caughtupz\n",
            ),
        }
    }

    fn metrics(&self, request: &Request<Incoming>) -> Reply {
        let mut page = String::new();
        if prometheus_client::encoding::text::encode(&mut page, &self.registry).is_err() {
            return text(StatusCode::INTERNAL_SERVER_ERROR, "cannot encode the metrics\n");
        }
        let accepted = request.headers().get(ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
        if !accepted.contains("application/openmetrics-text") {
            return typed("text/plain; version=0.0.4; charset=utf-8", metrics::plain(&page));
        }
        typed("application/openmetrics-text; version=1.0.0; charset=utf-8", page)
    }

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
        let cleaning = self.internal.cleaning.lock().unwrap_or_else(std::sync::PoisonError::into_inner).clone();
        status["cleaning"] = status::cleaning(&cleaning);
        status["feeds"] = status::feeds(&self.internal.feeds.get());
        Ok(status)
    }

    async fn transactions(&self) -> Result<serde_json::Value, Refused> {
        let mut client = InternalClient::connect(&self.internal, &self.client_lock, None).await?;
        let list = ListRequest { kind: ListKind::Open, after: WritePointer(0), max: OLDEST_SHOWN };
        let wall_ms = SystemClock::default().wall_ms();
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
        let health = health(&self.counts).await;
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

/// Liveness probe: waits for the event loop's next maintenance run.
async fn health(counts: &Counts) -> Reply {
    let (asked, before) = (Instant::now(), counts.keeps.get());
    while counts.keeps.get() == before {
        if asked.elapsed() > STUCK_AFTER {
            return text(StatusCode::SERVICE_UNAVAILABLE, "the event loop has been stuck for a second\n");
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    text(StatusCode::OK, "ok\n")
}

/// Whether `Host` is absent, an IP address or `localhost`. Any other name could result from DNS rebinding.
fn names_an_address(request: &Request<Incoming>) -> bool {
    let Some(host) = request.headers().get(HOST).map(HeaderValue::to_str) else { return true };
    let host = host.unwrap_or_default();
    let name = host.rsplit_once(':').map_or(host, |(name, port)| if port.ends_with(']') { host } else { name });
    name.eq_ignore_ascii_case("localhost") || name.trim_matches(['[', ']']).parse::<std::net::IpAddr>().is_ok()
}

fn only(method: &'static str) -> Reply {
    let mut reply = text(StatusCode::METHOD_NOT_ALLOWED, format!("only {method} is allowed here\n"));
    reply.headers_mut().insert(ALLOW, HeaderValue::from_static(method));
    reply
}

fn file(kind: &'static str, content: &'static str) -> Reply {
    let mut reply = typed(kind, content);
    let policy = "default-src 'self'; style-src 'self' 'unsafe-inline'; frame-ancestors 'none'";
    reply.headers_mut().insert(CONTENT_SECURITY_POLICY, HeaderValue::from_static(policy));
    reply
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

fn typed(kind: &'static str, body: impl Into<Bytes>) -> Reply {
    let mut reply = text(StatusCode::OK, body);
    reply.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    reply.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    reply
}

fn text(status: StatusCode, body: impl Into<Bytes>) -> Reply {
    let mut reply = Response::new(Full::new(body.into()));
    *reply.status_mut() = status;
    reply.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    reply
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn health_check_fails_only_while_the_event_loop_is_stuck() {
        let counts = Counts::default();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async {
            assert_eq!(health(&counts).await.status(), StatusCode::SERVICE_UNAVAILABLE);
            let turn = async {
                tokio::time::sleep(STUCK_AFTER / 2).await;
                counts.keeps.add(1);
                std::future::pending::<()>().await;
            };
            let mut health = pin!(health(&counts));
            let mut status = None;
            until(turn, async { status = Some(health.as_mut().await.status()) }).await;
            assert_eq!(status, Some(StatusCode::OK));
        });
    }
}
