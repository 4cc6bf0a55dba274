//! The HTTP server of an admin port, and the replies that sequencer and table server share.

use std::convert::Infallible;
use std::future::Future;
use std::net::TcpListener;
use std::pin::pin;
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::Duration;

use http_body_util::Full;
use hyper::body::{Bytes, Incoming};
use hyper::header::{ALLOW, AUTHORIZATION, CACHE_CONTROL, CONTENT_SECURITY_POLICY, CONTENT_TYPE, HOST, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::{TokioIo, TokioTimer};
use seriatim_engine::{Count, StartError};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::Instant;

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
/// Pause after a failed accept, usually for lack of descriptors.
const ACCEPT_AGAIN: Duration = Duration::from_millis(50);

pub(super) type Reply = Response<Full<Bytes>>;

/// The handlers of one kind of server.
pub(super) trait Routes: Send + Sync + 'static {
    fn answer(&self, request: Request<Incoming>) -> impl Future<Output = Reply> + Send;
}

/// Marks a request whose connection comes from this machine.
#[derive(Clone, Copy)]
struct FromLoopback;

/// The files of the live page that differ between the kinds of servers.
pub(super) struct Page {
    pub html: &'static str,
    pub script: &'static str,
}

impl Page {
    /// Answers every request but a read of one of `routes`.
    pub fn answer_except(&self, routes: &[&str], request: &Request<Incoming>) -> Option<Reply> {
        let (script, style) = ("text/javascript; charset=utf-8", "text/css; charset=utf-8");
        let reply = match request.uri().path() {
            "/" => Some(file("text/html; charset=utf-8", self.html)),
            "/page.js" => Some(file(script, self.script)),
            "/common.js" => Some(file(script, include_str!("page/common.js"))),
            "/page.css" => Some(file(style, include_str!("page/page.css"))),
            "/icon.svg" => Some(file("image/svg+xml", include_str!("page/icon.svg"))),
            "/uplot.js" => Some(file(script, include_str!("page/uPlot.iife.min.js"))),
            "/uplot.css" => Some(file(style, include_str!("page/uPlot.min.css"))),
            path if routes.contains(&path) => None,
            _ => return Some(text(StatusCode::NOT_FOUND, format!("not found; try /, {}\n", routes.join(", ")))),
        };
        // hyper leaves out the body of a reply to HEAD.
        if matches!(*request.method(), Method::GET | Method::HEAD) { reply } else { Some(only("GET, HEAD")) }
    }
}

/// The thread behind an admin port. It ends when this is dropped.
pub struct AdminThread {
    stop: Option<oneshot::Sender<()>>,
    thread: Option<JoinHandle<()>>,
}

impl AdminThread {
    pub(super) fn start(
        listener: TcpListener,
        on_loopback: bool,
        site: impl Routes,
    ) -> Result<AdminThread, StartError> {
        let thread = |source| StartError::Thread { source };
        let runtime =
            tokio::runtime::Builder::new_current_thread().enable_io().enable_time().build().map_err(thread)?;
        let (stop, stopped) = oneshot::channel();
        let answer = move || runtime.block_on(answer_all(listener, on_loopback, Arc::new(site), stopped));
        let thread = std::thread::Builder::new().name("admin".to_owned()).spawn(answer).map_err(thread)?;
        Ok(AdminThread { stop: Some(stop), thread: Some(thread) })
    }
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

async fn answer_all(
    listener: TcpListener,
    on_loopback: bool,
    site: Arc<impl Routes>,
    mut stopped: oneshot::Receiver<()>,
) {
    let listener = match tokio::net::TcpListener::from_std(listener) {
        Ok(listener) => listener,
        Err(error) => return tracing::error!("cannot watch the admin port: {error}"),
    };
    let slots = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let accept = async {
        loop {
            let slot = slots.clone().acquire_owned().await.expect("the semaphore is never closed");
            match listener.accept().await {
                Ok((stream, peer)) => {
                    let from_loopback = peer.ip().to_canonical().is_loopback();
                    let site = site.clone();
                    tokio::spawn(async move {
                        let service = service_fn(|mut request: Request<Incoming>| {
                            if from_loopback {
                                request.extensions_mut().insert(FromLoopback);
                            }
                            let site = site.clone();
                            async move { Ok::<_, Infallible>(answer(&*site, on_loopback, request).await) }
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

async fn answer(site: &impl Routes, on_loopback: bool, request: Request<Incoming>) -> Reply {
    if on_loopback && !names_an_address(&request) {
        let why = "use an IP address or localhost; a proxy has to send `Host: localhost`, not its client's Host\n";
        return text(StatusCode::MISDIRECTED_REQUEST, why);
    }
    site.answer(request).await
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

/// Liveness probe: waits for the event loop's next maintenance run.
pub(super) async fn health(ticks: &Count) -> Reply {
    let (asked, before) = (Instant::now(), ticks.get());
    while ticks.get() == before {
        if asked.elapsed() > STUCK_AFTER {
            return text(StatusCode::SERVICE_UNAVAILABLE, "the event loop has been stuck for a second\n");
        }
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    text(StatusCode::OK, "ok\n")
}

/// Whether a request comes from this machine, and not from a page of another site whose name leads here.
pub(super) fn is_local(request: &Request<Incoming>) -> bool {
    request.extensions().get::<FromLoopback>().is_some() && names_an_address(request)
}

pub(super) fn bearer_token(request: &Request<Incoming>) -> Option<&str> {
    request.headers().get(AUTHORIZATION)?.to_str().ok()?.strip_prefix("Bearer ")
}

/// Whether `Host` is absent, an IP address or `localhost`. Any other name could result from DNS rebinding.
fn names_an_address(request: &Request<Incoming>) -> bool {
    let Some(host) = request.headers().get(HOST).map(HeaderValue::to_str) else { return true };
    let host = host.unwrap_or_default();
    let name = host.rsplit_once(':').map_or(host, |(name, port)| if port.ends_with(']') { host } else { name });
    name.eq_ignore_ascii_case("localhost") || name.trim_matches(['[', ']']).parse::<std::net::IpAddr>().is_ok()
}

pub(super) fn only(method: &'static str) -> Reply {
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

pub(super) fn typed(kind: &'static str, body: impl Into<Bytes>) -> Reply {
    let mut reply = text(StatusCode::OK, body);
    reply.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(kind));
    reply.headers_mut().insert(CACHE_CONTROL, HeaderValue::from_static("no-store"));
    reply
}

pub(super) fn text(status: StatusCode, body: impl Into<Bytes>) -> Reply {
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
        let ticks = Count::default();
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build().unwrap();
        runtime.block_on(async {
            assert_eq!(health(&ticks).await.status(), StatusCode::SERVICE_UNAVAILABLE);
            let turn = async {
                tokio::time::sleep(STUCK_AFTER / 2).await;
                ticks.add(1);
                std::future::pending::<()>().await;
            };
            let mut health = pin!(health(&ticks));
            let mut status = None;
            until(turn, async { status = Some(health.as_mut().await.status()) }).await;
            assert_eq!(status, Some(StatusCode::OK));
        });
    }
}
