//! The admin port: metrics and health of a running server over HTTP, for people and for what they watch it with.
//!
//! One thread of its own, which reads what the pipeline counts and never makes it wait. One request for each connection, ten
//! seconds for all of it, 16 at a time: whoever holds a connection without asking holds up nobody for long.
//!
//! | | |
//! |---|---|
//! | `GET /` | a page that shows how the server is, live |
//! | `GET /metrics` | for Prometheus: OpenMetrics, or its older text for who does not ask for that |
//! | `GET /status` | all of it as JSON, with what somebody has to look after |
//! | `GET /transactions` | the ten oldest that are open |
//! | `POST /transactions/TX/invalidate` | ends one: it becomes invalid. `/abort` is an alias |
//! | `GET /conflicts` | the change ids that conflict most |
//! | `GET /healthz` | `ok` while the pipeline turns |
//! | `GET /readyz` | `ok` while it takes work; with `?write=1` after a commit |
//!
//! Any page that a browser shows can send requests to loopback. So what ends a transaction takes a header that such a page
//! cannot send, and all of it a `Host` that is an address: a foreign name that was made to lead here is none. Beyond loopback,
//! where everybody may read, nobody ends anything: tokens would pass in the clear.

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
use seriatim_wire::{
    Alarm, AlarmInfo, Alarms, ListKind, ListRequest, Members, Reply as Answer, TransactionInfo, request as ask,
};
use tokio::sync::{Mutex, Semaphore, oneshot};
use tokio::time::Instant;

use crate::clock::{Clock, SystemClock};
use crate::failure::StartError;
use crate::monitoring::counts::Counts;
use crate::server::{Inside, Server, outlasting_a_dying_server};
use internal_client::{InternalClient, Refused, unavailable, unexpected};
use status::About;

/// Connections at once: one more waits until another has ended.
const CONNECTIONS_MAX: usize = 16;
/// From the connection to the end of the reply.
const REQUEST_MAX: Duration = Duration::from_secs(10);
/// From the connection to the end of the request's head: whoever says nothing makes room for others.
const HEAD_MAX: Duration = Duration::from_secs(1);
/// Bytes of a request's head; hyper takes no smaller bound.
const HEAD_BYTES_MAX: usize = 8 << 10;
/// A pipeline that has not turned for so long is not well: its housekeeping is due twenty times a second.
const STANDS_STILL_AFTER: Duration = Duration::from_secs(1);
/// Open transactions that are shown.
const OLDEST_SHOWN: u32 = 10;
/// What a page has to send with what changes something.
const OWN_HEADER: &str = "x-seriatim";
/// How long after a failed accept (out of descriptors) the next is tried.
const ACCEPT_AGAIN: Duration = Duration::from_millis(50);

/// An admin port that is listened on; nobody is answered yet.
pub struct Admin {
    listener: TcpListener,
    address: SocketAddr,
    dropped_log_lines: fn() -> u64,
}

impl Admin {
    /// Listens on a TCP address; port 0 takes a free one.
    ///
    /// # Errors
    /// [`StartError::AdminNotLoopback`] for any other address unless everybody who reaches it may read how the server is
    /// (`trust_network`), [`StartError::Listen`] if the address cannot be bound.
    pub fn listen(address: SocketAddr, trust_network: bool) -> Result<Admin, StartError> {
        Admin::check(address, trust_network)?;
        let failed = |source| StartError::Listen { address: format!("{address} for the admin port"), source };
        let listener = outlasting_a_dying_server(|| TcpListener::bind(address).map_err(failed))?;
        listener.set_nonblocking(true).map_err(failed)?;
        let address = listener.local_addr().map_err(failed)?;
        Ok(Admin { listener, address, dropped_log_lines: || 0 })
    }

    /// Sets the source of the metric `seriatim_dropped_log_lines`: the program decides where log lines go.
    #[must_use]
    pub fn with_dropped_log_lines(self, dropped_log_lines: fn() -> u64) -> Admin {
        Admin { dropped_log_lines, ..self }
    }

    /// Whether it may listen there.
    ///
    /// # Errors
    /// [`StartError::AdminNotLoopback`], as [`Admin::listen`].
    pub fn check(address: SocketAddr, trust_network: bool) -> Result<(), StartError> {
        match address.ip().is_loopback() || trust_network {
            true => Ok(()),
            false => Err(StartError::AdminNotLoopback { address }),
        }
    }

    /// Where it listens.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Answers, on a thread of its own, how this server is, until the returned value is dropped. `revision` says what it was
    /// built from.
    ///
    /// # Errors
    /// If the system gives no thread or event loop.
    pub fn serve(self, server: &Server, revision: &'static str) -> Result<AdminThread, StartError> {
        let thread = |source| StartError::Thread { source };
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_io().enable_time().build().map_err(thread)?;
        let counts = server.counts();
        let hot_ids = Box::new(server.hot_ids());
        let inside = server.inside();
        let about = About {
            revision,
            address: server.address().to_string(),
            store: server.store().to_string(),
            storage: server.write_path().to_owned(),
            durable: server.is_durable(),
            asks_for_tokens: inside.asks_for_tokens,
        };
        let (registry, started) = (metrics::registry(server, revision, self.dropped_log_lines), Instant::now());
        let site = Arc::new(Site {
            registry,
            counts,
            hot_ids,
            about,
            inside,
            visiting: Mutex::new(()),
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
        // Dropping the sender is the word.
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
        Err(error) => return tracing::error!("watch the admin port: {error}"),
    };
    let places = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let accept = async {
        loop {
            let place = places.clone().acquire_owned().await.expect("nobody closes it");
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
                        drop(place);
                    });
                }
                Err(error) => {
                    tracing::warn!("accept at the admin port: {error}");
                    tokio::time::sleep(ACCEPT_AGAIN).await;
                }
            }
        }
    };
    until(accept, &mut stopped).await;
}

/// Runs the first until it or the second has ended.
async fn until(first: impl Future<Output = ()>, second: impl Future) {
    let (mut first, mut second) = (pin!(first), pin!(second));
    std::future::poll_fn(|context| match second.as_mut().poll(context) {
        std::task::Poll::Ready(_) => std::task::Poll::Ready(()),
        std::task::Poll::Pending => first.as_mut().poll(context),
    })
    .await;
}

/// What is answered.
struct Site {
    registry: Registry,
    counts: Arc<Counts>,
    hot_ids: Box<dyn Fn() -> Vec<HotId> + Send + Sync>,
    about: About,
    inside: Inside,
    visiting: Mutex<()>,
    started: Instant,
    on_loopback: bool,
}

type Reply = Response<Full<Bytes>>;

/// Files of the page that a browser asks for by itself.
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
            let why = "ask by address, or as localhost; a proxy has to send `Host: localhost`, not its client's Host\n";
            return text(StatusCode::MISDIRECTED_REQUEST, why);
        }
        let path = request.uri().path();
        if let Some(tx) = status::to_be_aborted(path) {
            return match (request.method(), tx) {
                (&Method::POST, Some(tx)) => json_or_error(self.abort(&request, tx).await),
                (&Method::POST, None) => text(StatusCode::BAD_REQUEST, "a transaction is named by its write pointer\n"),
                _ => only("POST"),
            };
        }
        let page = PAGE.iter().find(|(name, ..)| *name == path);
        let is_known = page.is_some()
            || matches!(path, "/metrics" | "/status" | "/transactions" | "/conflicts" | "/healthz" | "/readyz");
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
            _ => text(
                StatusCode::NOT_FOUND,
                "here are /, /metrics, /status, /transactions, /conflicts, /healthz and /readyz\n",
            ),
        }
    }

    fn metrics(&self, request: &Request<Incoming>) -> Reply {
        let mut page = String::new();
        if prometheus_client::encoding::text::encode(&mut page, &self.registry).is_err() {
            return text(StatusCode::INTERNAL_SERVER_ERROR, "the metrics cannot be written\n");
        }
        let accepted = request.headers().get(ACCEPT).and_then(|accept| accept.to_str().ok()).unwrap_or_default();
        if !accepted.contains("application/openmetrics-text") {
            return typed("text/plain; version=0.0.4; charset=utf-8", metrics::plain(&page));
        }
        typed("application/openmetrics-text; version=1.0.0; charset=utf-8", page)
    }

    /// What the pipeline says of the cluster, if there is one.
    async fn members(&self) -> Result<Option<Members>, Refused> {
        if self.counts.voters.get() == 0 {
            return Ok(None);
        }
        let mut visitor = InternalClient::enter(&self.inside, &self.visiting, None).await?;
        let asked = visitor.ask(ask::members, |reply| match reply {
            Answer::Members(members) => Ok(members),
            other => Err(unexpected(&other)),
        });
        asked.await?.map(Some).map_err(unavailable)
    }

    async fn status(&self) -> Result<serde_json::Value, Refused> {
        let (up, wall_ms) = (self.started.elapsed().as_millis() as u64, SystemClock::default().wall_ms());
        // A server that does not answer is told of by what it has counted.
        let members = self.members().await.unwrap_or_default();
        Ok(status::status(&self.about, &self.counts, up, wall_ms, members.as_ref()))
    }

    async fn transactions(&self) -> Result<serde_json::Value, Refused> {
        let mut visitor = InternalClient::enter(&self.inside, &self.visiting, None).await?;
        let list = ListRequest { kind: ListKind::Open, after: WritePointer(0), max: OLDEST_SHOWN };
        let wall_ms = SystemClock::default().wall_ms();
        let asked = visitor.ask(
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

    /// Ends a transaction whose writes may stand, on the word of somebody with the role admin.
    async fn abort(&self, request: &Request<Incoming>, tx: WritePointer) -> Result<serde_json::Value, Refused> {
        let headers = request.headers();
        if !headers.contains_key(OWN_HEADER) {
            return Err(Refused(StatusCode::FORBIDDEN, format!("send the header {OWN_HEADER}: 1")));
        }
        if !self.on_loopback {
            let why = "transactions are ended on the server's own machine, or with `seriatim tx invalidate`";
            return Err(Refused(StatusCode::FORBIDDEN, why.to_owned()));
        }
        let given = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
        let token = self.inside.asks_for_tokens.then(|| given.unwrap_or_default());
        let status = InternalClient::enter(&self.inside, &self.visiting, token).await?.invalidate(tx).await?;
        match status {
            seriatim_core::Status::Invalid(_) => Ok(json!({ "status": status::name(status) })),
            _ => Err(Refused(StatusCode::CONFLICT, format!("the transaction is {} already", status::name(status)))),
        }
    }

    /// What `seriatim tx conflicts -o json` tells as well.
    fn conflicts(&self) -> Reply {
        let row = |hot: HotId| {
            let (id, label) = (format!("{:#018x}", hot.id.0), hot.label.as_deref());
            json!({ "change_id": id, "conflicts": hot.conflicts, "overestimate": hot.overestimate, "label": label })
        };
        let rows: Vec<_> = (self.hot_ids)().into_iter().map(row).collect();
        json_or_error(Ok(json!({ "change_ids": rows })))
    }

    /// Whether new work is taken here; a member that follows has none.
    async fn readiness(&self, writes: bool) -> Reply {
        let health = health(&self.counts).await;
        if health.status() != StatusCode::OK {
            return health;
        }
        let alarms = Alarms(self.counts.alarms.get());
        let blocking = [
            Alarm::DiskFull.into(),
            AlarmInfo::DISK_FAILING,
            AlarmInfo::DISK_STALLED,
            Alarm::NoQuorum.into(),
            AlarmInfo::REPLICATION_STALLED,
        ];
        let in_the_way = blocking.into_iter().find(|alarm| alarms.contains(*alarm));
        if let Some(alarm) = in_the_way {
            return text(StatusCode::SERVICE_UNAVAILABLE, format!("{alarm}; {}\n", alarm.next_step()));
        }
        if self.counts.leads.get() == 0 {
            return text(StatusCode::SERVICE_UNAVAILABLE, "another member of the cluster leads\n");
        }
        if writes {
            let committed =
                async { InternalClient::enter(&self.inside, &self.visiting, None).await?.commit_nothing().await };
            if let Err(Refused(status, why)) = committed.await {
                return text(status, format!("a transaction could not be committed: {why}\n"));
            }
        }
        text(StatusCode::OK, "ok\n")
    }
}

/// Waits for a sign of life.
async fn health(counts: &Counts) -> Reply {
    let (asked, before) = (Instant::now(), counts.keeps.get());
    while counts.keeps.get() == before {
        if asked.elapsed() > STANDS_STILL_AFTER {
            return text(StatusCode::SERVICE_UNAVAILABLE, "the pipeline has stood still for a second\n");
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    text(StatusCode::OK, "ok\n")
}

/// False if a request came here by a name that anybody could have made to lead here.
fn names_an_address(request: &Request<Incoming>) -> bool {
    let Some(host) = request.headers().get(HOST).map(HeaderValue::to_str) else { return true };
    let host = host.unwrap_or_default();
    let name = host.rsplit_once(':').map_or(host, |(name, port)| if port.ends_with(']') { host } else { name });
    name.eq_ignore_ascii_case("localhost") || name.trim_matches(['[', ']']).parse::<std::net::IpAddr>().is_ok()
}

fn only(method: &'static str) -> Reply {
    let mut reply = text(StatusCode::METHOD_NOT_ALLOWED, format!("only {method} is answered here\n"));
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
    fn a_pipeline_that_stands_still_is_not_healthy_and_one_that_turns_is() {
        let counts = Counts::default();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async {
            assert_eq!(health(&counts).await.status(), StatusCode::SERVICE_UNAVAILABLE);
            let turn = async {
                tokio::time::sleep(STANDS_STILL_AFTER / 2).await;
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
