//! Connects and logs in to one PostgreSQL server. The option `sslmode` decides whether to use TLS, and whether to try
//! the other kind of connection after a failure.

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
use super::ssl::{Mode, Secured, Ssl, Stream};
use crate::BoxError;
use crate::connections::{Failure, Fault};
use crate::socket::{self, TIMEOUT};
use crate::tls;

/// A connection on which the login has succeeded. The server may still turn out to be a standby, or to have `fsync`
/// off.
pub(super) struct Login {
    pub driver: Driver,
    pub client: Client,
    /// A second handle of the socket that `client` uses, because `tokio_postgres` gives no access to its own.
    pub socket: Socket,
    /// Set when the server warns that a commit has stopped waiting for a synchronous standby, so that the standby may
    /// lack the commit. Relaxed ordering is enough, because the task that sets the flag runs on the same thread that
    /// waits for the reply and reads the flag.
    pub unconfirmed: Arc<AtomicBool>,
}

/// Logs in at one socket address of a server. On loopback with `sslmode=prefer`, a login that the server refuses with
/// TLS is followed by an attempt without TLS, and with `allow` it is the other way round.
pub(super) fn log_in(address: &Address, server: &Server, at: &SockAddr) -> Result<Login, Failure> {
    let ssl = &address.ssl.towards(at.as_socket().map(|at| at.ip()));
    let host = match &server.host {
        Host::Tcp(name) => name.clone(),
        Host::Unix(_) => server.ip.map(|ip| ip.to_string()).unwrap_or_default(),
    };
    // Whether a failure of the first attempt is followed by a second attempt, with TLS if the first had none and vice
    // versa. The first attempt clears this flag if a second attempt is pointless or unwanted.
    let mut may_fall_back = matches!(ssl.mode, Mode::Allow | Mode::Prefer);
    let attempt = |asks_for_tls: bool, may_fall_back: &mut bool| {
        let socket = match connect(&address.config, at) {
            Ok(socket) => socket,
            Err(error) => {
                *may_fall_back = false;
                return Err(Failure::from(error));
            }
        };
        if !asks_for_tls {
            return open(socket, address, None, may_fall_back);
        }
        match ssl.config() {
            Ok(config) => open(socket, address, Some((ssl, config, &*host)), may_fall_back),
            Err(error) => {
                // If the address names TLS files and TLS cannot be set up, report that instead of connecting without
                // TLS.
                *may_fall_back &= !ssl.names_files();
                Err(Failure::unavailable(error))
            }
        }
    };
    let tls_first = ssl.mode >= Mode::Prefer;
    let first = match attempt(tls_first, &mut may_fall_back) {
        Err(failure) if may_fall_back && failure.fault != Fault::TimedOut && !is_crowded(&failure) => failure,
        done => return done,
    };
    let second = attempt(!tls_first, &mut false);
    let why = with_causes(first.source.as_ref());
    match second {
        Err(second) if !is_crowded(&second) && with_causes(second.source.as_ref()) != why => {
            let other = if tls_first { "without" } else { "with" };
            Err(Failure::new(first.fault, format!("{why}; and {other} TLS: {}", with_causes(second.source.as_ref()))))
        }
        second => second,
    }
}

/// Whether a login has failed because the server, or its connection pooler, has reached its limit of connections.
pub(super) fn is_crowded(failure: &Failure) -> bool {
    let is_full = |reply: &DbError| {
        *reply.code() == SqlState::TOO_MANY_CONNECTIONS || reply.message().starts_with("no more connections allowed")
    };
    failure.source.downcast_ref().is_some_and(is_full)
}

fn connect(config: &Config, address: &SockAddr) -> io::Result<Socket> {
    let socket = socket::connect(address, config.get_connect_timeout().map_or(TIMEOUT, |given| TIMEOUT.min(*given)))?;
    if config.get_keepalives() && !address.is_unix() {
        // If the address sets no idle time for keepalives, `tokio_postgres` reports its default of two hours. A load
        // balancer drops an idle connection long before that, so use this crate's shorter default instead.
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

/// Logs in on a connected socket. If `tls` has the settings, their configuration and the host's name, TLS is started first.
///
/// If the server turns out to have no TLS, the login goes on without it and `may_fall_back` is cleared, because a
/// second attempt without TLS would be the same. A failed handshake clears it too: a server whose certificate has
/// failed the check must not get the password.
fn open(
    socket: Socket,
    address: &Address,
    tls: Option<(&Ssl, ClientConfig, &str)>,
    may_fall_back: &mut bool,
) -> Result<Login, Failure> {
    let driver = Driver(Some(Builder::new_current_thread().enable_all().build()?));
    let unconfirmed = Arc::<AtomicBool>::default();
    let warned = Arc::clone(&unconfirmed);
    let client = driver.run(async {
        let mut stream: Stream = if socket.local_addr()?.is_unix() {
            Box::new(UnixStream::from_std(socket.try_clone()?.into())?)
        } else {
            Box::new(TcpStream::from_std(socket.try_clone()?.into())?)
        };
        let mut secured = Secured::default();
        if let Some((ssl, config, host)) = tls {
            let started = ssl.start(stream, config, host).await;
            *may_fall_back &= started.as_ref().is_ok_and(|(_, secured)| secured.is_tls);
            (stream, secured) = started.map_err(|error| failed_handshake(error, address.ssl.mode))?;
        }
        let (client, mut connection) = address.config.connect_raw(stream, secured).await?;
        tokio::spawn(async move {
            // This task does the connection's I/O. It ends silently at an error, because the request that is under way
            // fails too, and reports the lost connection.
            while let Some(Ok(message)) = poll_fn(|context| connection.poll_message(context)).await {
                // Look for the warning that a commit has stopped waiting for a synchronous standby. It has no error
                // code of its own, and its text may be translated, so it is recognised by the server's source file that
                // raised it.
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

fn failed_handshake(error: BoxError, given: Mode) -> Failure {
    match tls::explain(error.as_ref()) {
        Some(why) if given < Mode::Require => Failure::unavailable(format!(
            "{why}; name the server's authority with sslrootcert=FILE, or give up the check with sslmode=no-verify, \
             or TLS with sslmode=disable"
        )),
        Some(why) => Failure::unavailable(why),
        None if error.is::<io::Error>() => Failure::new(Fault::Lost, error),
        None => Failure::unavailable(error),
    }
}

/// The process ID that the server, or a connection pooler, announced at login. `tokio_postgres` reveals this ID only
/// inside a cancel request. So this function lets it write a cancel request into a buffer, and reads the ID from there.
/// Nothing is sent to the server.
pub(super) async fn announced_pid(client: &Client) -> Option<i32> {
    let mut request = Vec::new();
    let buffer = tokio::io::join(tokio::io::empty(), &mut request);
    client.cancel_token().cancel_query_raw(buffer, Secured::default()).await.ok()?;
    Some(i32::from_be_bytes(request.get(8..12)?.try_into().ok()?))
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        // For an error reply of the server, `tokio_postgres::Error` displays only "db error". So keep the reply itself
        // as the cause, which has the server's message.
        match (error.as_db_error(), tls::explain(&error)) {
            (Some(reply), _) => Failure::new(Fault::Lost, reply.clone()),
            (None, Some(why)) => Failure::new(Fault::Lost, why),
            (None, None) => Failure::new(Fault::Lost, error),
        }
    }
}

/// The single-threaded Tokio runtime of one connection. It runs on the caller's thread, and only while a caller waits
/// for a reply. The option is `None` only while the value is being dropped.
pub(super) struct Driver(Option<Runtime>);

impl Driver {
    /// Blocks until `work` ends, and fails if that takes longer than the time limit of a request.
    pub fn run<T>(&self, work: impl Future<Output = T>) -> Result<T, Failure> {
        self.run_unlimited(async { timeout(TIMEOUT, work).await }).map_err(|_| Failure::timed_out())
    }

    pub fn run_unlimited<T>(&self, work: impl Future<Output = T>) -> T {
        self.0.as_ref().expect("it is not being dropped").block_on(work)
    }
}

impl Drop for Driver {
    /// Shuts the runtime down without waiting for its tasks. Just dropping the runtime would wait, and Tokio panics at
    /// that if the store is dropped inside a task of another runtime.
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}
