//! Connects and logs in to one server, with TLS or without, in the order that `sslmode` gives.

use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use rustls::ClientConfig;
use seriatim_core::text::with_causes;
use socket2::{SockAddr, Socket, TcpKeepalive};
use tokio::net::{TcpStream, UnixStream};
use tokio::runtime::{Builder, Runtime};
use tokio::time::timeout;
use tokio_postgres::config::Host;
use tokio_postgres::error::{DbError, Severity, SqlState};
use tokio_postgres::{AsyncMessage, Client, Config, Error};

use super::address::{Address, Server};
use super::ssl::{Mode, Secured, Stream};
use crate::error::boxed::BoxError;
use crate::store::connections::{Failure, Fault};
use crate::store::socket::{self, TIMEOUT};
use crate::store::tls;

pub(super) struct Login {
    pub driver: Driver,
    pub client: Client,
    /// A second handle of the client's socket.
    pub socket: Socket,
    /// Set when the server warns that it has stopped waiting for a standby. Relaxed: the connection's task runs on the thread
    /// that waits for the reply.
    pub unconfirmed: Arc<AtomicBool>,
}

/// Logs in at one of the server's socket addresses. As in libpq, a Unix socket never has TLS.
pub(super) fn log_in(address: &Address, server: &Server, at: &SockAddr) -> Result<Login, Failure> {
    let ssl = &address.ssl;
    let host = match &server.host {
        Host::Tcp(name) => name.clone(),
        Host::Unix(_) => server.ip.map(|ip| ip.to_string()).unwrap_or_default(),
    };
    let mode = if at.is_unix() { Mode::Disable } else { ssl.mode };
    // Whether the other kind of connection could fare better.
    let mut has_choice = matches!(mode, Mode::Allow | Mode::Prefer);
    let attempt = |asks_for_tls: bool, has_choice: &mut bool| {
        let socket = connect(&address.config, at).inspect_err(|_| *has_choice = false)?;
        let tls = asks_for_tls.then(|| ssl.config()).transpose().map_err(Failure::unavailable);
        let tls = tls.inspect_err(|_| *has_choice &= !ssl.names_files())?;
        open(socket, address, tls.map(|config| (config, &*host)), has_choice)
    };
    let tls_first = mode >= Mode::Prefer;
    let first = match attempt(tls_first, &mut has_choice) {
        Err(failure) if has_choice && failure.fault != Fault::TimedOut && !is_crowded(&failure) => failure,
        done => return done,
    };
    let (second, why) = (attempt(!tls_first, &mut false), with_causes(first.source.as_ref()));
    match second {
        // A server that refuses logins with TLS has chosen that. Any other failure of TLS is news to the operator.
        Ok(_) if tls_first && (ssl.names_files() || !first.source.is::<DbError>()) => {
            tracing::warn!(
                "the connection to PostgreSQL is not encrypted: use sslmode=verify-full to forbid that ({why})"
            );
            second
        }
        Err(second) if !is_crowded(&second) && with_causes(second.source.as_ref()) != why => {
            let other = if tls_first { "without" } else { "with" };
            Err(Failure::new(first.fault, format!("{why}; and {other} TLS: {}", with_causes(second.source.as_ref()))))
        }
        second => second,
    }
}

/// True if the server or its pooler has no connection to spare.
pub(super) fn is_crowded(failure: &Failure) -> bool {
    let is_full = |reply: &DbError| {
        *reply.code() == SqlState::TOO_MANY_CONNECTIONS || reply.message().starts_with("no more connections allowed")
    };
    failure.source.downcast_ref().is_some_and(is_full)
}

fn connect(config: &Config, address: &SockAddr) -> io::Result<Socket> {
    let socket = socket::connect(address, config.get_connect_timeout().map_or(TIMEOUT, |given| TIMEOUT.min(*given)))?;
    if config.get_keepalives() && !address.is_unix() {
        // The client's own default is two hours, long after a load balancer has dropped the connection.
        let given = Some(config.get_keepalives_idle()).filter(|idle| *idle != Config::new().get_keepalives_idle());
        let mut keepalive = TcpKeepalive::new().with_time(given.unwrap_or(socket::KEEPALIVE_AFTER));
        if let Some(interval) = config.get_keepalives_interval() {
            keepalive = keepalive.with_interval(interval);
        }
        socket.set_tcp_keepalive(&keepalive)?;
    } else {
        socket.set_keepalive(false)?;
    }
    socket.set_nonblocking(true)?;
    Ok(socket)
}

fn open(
    socket: Socket,
    address: &Address,
    tls: Option<(ClientConfig, &str)>,
    has_choice: &mut bool,
) -> Result<Login, Failure> {
    let driver = Driver(Some(Builder::new_current_thread().enable_all().build()?));
    let unconfirmed = Arc::<AtomicBool>::default();
    let warned = Arc::clone(&unconfirmed);
    let client = driver.run(async {
        let mut stream: Stream = match socket.local_addr()?.is_unix() {
            true => Box::new(UnixStream::from_std(socket.try_clone()?.into())?),
            false => Box::new(TcpStream::from_std(socket.try_clone()?.into())?),
        };
        let mut secured = Secured::default();
        if let Some((config, host)) = tls {
            (stream, secured) = address.ssl.start(stream, config, host).await.map_err(failed_handshake)?;
            *has_choice &= secured.is_tls;
        }
        let (client, mut connection) = address.config.connect_raw(stream, secured).await?;
        tokio::spawn(async move {
            // The request that fails reports a lost connection.
            while let Some(Ok(message)) = poll_fn(|context| connection.poll_message(context)).await {
                // The warning has no code of its own, and its text is translated.
                if let AsyncMessage::Notice(notice) = message
                    && notice.parsed_severity() == Some(Severity::Warning)
                    && notice.file().is_none_or(|file| file.ends_with("syncrep.c"))
                {
                    warned.store(true, Ordering::Relaxed);
                }
            }
        });
        Ok::<_, Failure>(client)
    })??;
    Ok(Login { driver, client, socket, unconfirmed })
}

fn failed_handshake(error: BoxError) -> Failure {
    match tls::explain(error.as_ref()) {
        Some(why) => Failure::unavailable(why),
        None if error.is::<io::Error>() => Failure::new(Fault::Lost, error),
        None => Failure::unavailable(error),
    }
}

/// The process ID that the server announced at login. The client reveals it only in a cancel request, which goes to a buffer here.
pub(super) async fn announced_pid(client: &Client) -> Option<i32> {
    let mut request = Vec::new();
    let buffer = tokio::io::join(tokio::io::empty(), &mut request);
    client.cancel_token().cancel_query_raw(buffer, Secured::default()).await.ok()?;
    Some(i32::from_be_bytes(request.get(8..12)?.try_into().ok()?))
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        // The outer error displays only "db error".
        match (error.as_db_error(), tls::explain(&error)) {
            (Some(reply), _) => Failure::new(Fault::Lost, reply.clone()),
            (None, Some(why)) => Failure::new(Fault::Lost, why),
            (None, None) => Failure::new(Fault::Lost, error),
        }
    }
}

/// Drives a connection while a caller waits for a reply. `None` only during the drop.
pub(super) struct Driver(Option<Runtime>);

impl Driver {
    pub fn run<T>(&self, work: impl Future<Output = T>) -> Result<T, Failure> {
        self.run_unlimited(async { timeout(TIMEOUT, work).await }).map_err(|_| Failure::timed_out())
    }

    pub fn run_unlimited<T>(&self, work: impl Future<Output = T>) -> T {
        self.0.as_ref().expect("it is not being dropped").block_on(work)
    }
}

impl Drop for Driver {
    /// A runtime that waited for its tasks would panic inside a task of another runtime.
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
