//! Connects to Redis servers, with or without TLS, sends commands and reads the replies.
//!
//! The connection type of the `redis` crate is not used, for two reasons. It hides the socket, which is needed to see
//! that the server has closed an idle connection. And it cannot check a certificate's authority without also checking
//! the host name.

use std::fmt;
use std::io::{self, BufReader, Read, Write};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use redis::{Cmd, RedisError, Value, cmd};
use rustls::{ClientConfig, ClientConnection};
use seriatim_core::text::with_causes;
use socket2::{SockAddr, Socket};

use super::address::{Address, DEFAULT_USER, Endpoint, Login};
use super::reply::{self, Form};
use crate::BoxError;
use crate::connections::{Connection, Failure, Fault, Request};
use crate::logins::{HasLogin, Logins};
use crate::socket::{self, TIMEOUT};
use crate::tls;

/// Time limit for sending a large request to a server that keeps reading.
const SEND_MAX: Duration = Duration::from_secs(20);
/// The most memory that an idle connection keeps for its next request.
const BUFFER_BYTES: usize = 16 << 10;

/// The lowest limit of connections to one server, whatever the address says. A wait for replicas occupies a connection
/// for seconds, so reads need a second connection.
const CONNECTIONS_MIN: usize = 2;

/// The start of the error with which a server refuses a connection because it has reached `maxclients`.
const FULL: &str = "max number of clients";

/// The cause of a failed connection if the server has, or may have, reached its limit of connections. It is often only
/// a suspicion, because with TLS such a server closes the connection without a message.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct Crowded(String);

impl Failure {
    /// Puts `context` before the message of this failure. The fault stays the same, and a [`Crowded`] cause stays
    /// recognisable.
    pub(super) fn within(self, context: impl fmt::Display) -> Failure {
        let described = Failure::new(self.fault, format!("{context}: {}", with_causes(&*self.source)));
        described.crowded_if(self.source.is::<Crowded>())
    }

    /// Stops treating this failure as a sign of too many connections ([`Crowded`]), unless the server itself has
    /// replied that it has too many. A connection that was merely closed then counts as an ordinary failure.
    pub(super) fn crowded_only_by_reply(self) -> Failure {
        let text = with_causes(&*self.source);
        if self.source.is::<Crowded>() && !text.contains(FULL) { Failure::new(self.fault, text) } else { self }
    }

    fn crowded_if(self, is_crowded: bool) -> Failure {
        if is_crowded { Failure::new(self.fault, Crowded(with_causes(&*self.source))) } else { self }
    }
}

impl HasLogin for Address {
    fn of_same_store(&self, text: &str) -> Option<Address> {
        let other = Address::parse(text).ok()?;
        let [name, other_name] = [self, &other].map(|address| address.service.as_ref().map(|service| &service.name));
        let is_same = other.hosts == self.hosts && other.tls.is_some() == self.tls.is_some() && other_name == name;
        is_same.then_some(other)
    }

    fn has_same_login(&self, other: &Address) -> bool {
        let [at_sentinels, other_at_sentinels] =
            [self, other].map(|address| address.service.as_ref().map(|service| &service.login));
        self.login == other.login && at_sentinels == other_at_sentinels
    }
}

/// Opens connections to Redis servers, with the TLS settings and the login of one store's address.
pub(super) struct Dialer {
    pub address: Arc<Address>,
    /// The logins to try on a new connection. They are used instead of the login in `address`, because the password may
    /// have been rotated since the address was parsed.
    pub logins: Logins<Address>,
    /// The TLS configuration as it was loaded when the store was opened, or `None` without TLS. It is used unless the
    /// address names certificate files that can be read again.
    config: Option<Arc<ClientConfig>>,
}

impl Dialer {
    pub fn new(address: Address) -> Result<Dialer, BoxError> {
        let address = Arc::new(address);
        Ok(Dialer { config: config_of(&address)?, logins: Logins::new(Arc::clone(&address)), address })
    }

    /// The maximum number of connections to one server.
    pub fn connections_max(&self) -> usize {
        self.address.pool_size.map_or(usize::MAX, |size| size.max(CONNECTIONS_MIN))
    }

    /// Authenticates at a server, and selects the database.
    pub fn log_in(&self, transport: &mut Transport, database: i64) -> Result<(), Failure> {
        self.logins.attempt(|address| {
            // While a password is being removed, the new login has no password and sends no `AUTH`, so it cannot fail.
            // A `PING` shows whether the server still needs the earlier login.
            if address.login.password.is_none()
                && self.logins.has_fallback()
                && let Value::ServerError(error) = transport.call(&cmd("PING"))?
                && error.code() == "NOAUTH"
            {
                return Err(Failure::unavailable("authentication failed (NOAUTH)"));
            }
            transport.log_in(&address.login, database)
        })
    }

    /// Connects to each IP address of the endpoint in turn, and passes the connection to `check`, which fails if that
    /// server is of no use to the caller. Returns the first successful result of `check`.
    pub fn dial<T>(&self, endpoint: &Endpoint, check: impl Fn(Transport) -> Result<T, Failure>) -> Result<T, Failure> {
        match endpoint {
            Endpoint::Unix(path) => check(Transport::new(Timed::connect(&SockAddr::unix(path)?)?, None)),
            Endpoint::Tcp(host, port) => first_of(socket::resolve(host, *port)?, |at| check(self.connect(&at, host)?)),
        }
    }

    /// Connects to one IP address of `host`, with TLS if the store's address asks for it. Clusters and Sentinels often
    /// name a server by its IP address, while its certificate has the host name from the store's address. So if the
    /// certificate does not match such an IP address, the host names of the store's address are tried too.
    fn connect(&self, at: &SockAddr, host: &str) -> Result<Transport, Failure> {
        let (Some(first), Some(tls)) = (&self.config, &self.address.tls) else {
            return Ok(Transport::new(Timed::connect(at)?, None));
        };
        // Certificate files that the address names are read again for each connection, because certificates get
        // renewed. The system's authorities alone are not read again, because that takes too long.
        let has_files = tls.roots.is_some() || tls.identity.is_some();
        let reloaded = if has_files { config_of(&self.address).ok().flatten() } else { None };
        let config = reloaded.unwrap_or_else(|| Arc::clone(first));
        let is_announced_ip = host.parse::<IpAddr>().is_ok() && !self.names().any(|name| name == host);
        let mut names = self.names().filter(|name| is_announced_ip && name.parse::<IpAddr>().is_err());
        let mut name = host;
        loop {
            let server = tls::server_name(name).map_err(Failure::unavailable)?;
            let mut tls = ClientConnection::new(Arc::clone(&config), server).map_err(Failure::unavailable)?;
            let mut socket = Timed::connect(at)?;
            let Err(error) = tls.complete_io(&mut socket) else { return Ok(Transport::new(socket, Some(tls))) };
            match names.next() {
                Some(next) if matches!(tls_error(&error), Some(rustls::Error::InvalidCertificate(_))) => name = next,
                _ => return Err(handshake_failure(&error)),
            }
        }
    }

    fn names(&self) -> impl Iterator<Item = &str> {
        self.address
            .hosts
            .iter()
            .filter_map(|host| if let Endpoint::Tcp(name, _) = host { Some(&**name) } else { None })
    }
}

fn config_of(address: &Address) -> Result<Option<Arc<ClientConfig>>, BoxError> {
    address.tls.as_ref().map(|tls| tls.config().map(Arc::new)).transpose()
}

/// Tries the candidates in order, and returns the first success. A failure with [`Fault::Refused`] ends the search at
/// once. If all candidates fail, the error reports the last unsuitable candidate and the last unreachable candidate.
pub(super) fn first_of<C, T>(
    candidates: impl IntoIterator<Item = C>,
    attempt: impl Fn(C) -> Result<T, Failure>,
) -> Result<T, Failure> {
    let mut unsuitable = None;
    let mut unreachable = None;
    // If any candidate has too many connections, the final error must say so, however the other candidates fail. The
    // pool then lowers its limit and waits, instead of failing the request.
    let mut is_crowded = false;
    for candidate in candidates {
        let failure = match attempt(candidate) {
            Ok(done) => return Ok(done),
            Err(failure) => failure,
        };
        is_crowded |= failure.source.is::<Crowded>();
        match failure.fault {
            Fault::Refused => return Err(failure),
            Fault::Unavailable => unsuitable = Some(failure),
            Fault::Lost | Fault::TimedOut => unreachable = Some(failure),
        }
    }
    Err(Failure::of_addresses(unsuitable, unreachable).crowded_if(is_crowded))
}

fn tls_error(error: &io::Error) -> Option<&rustls::Error> {
    error.get_ref()?.downcast_ref()
}

fn handshake_failure(error: &io::Error) -> Failure {
    let cause = match error.kind() {
        io::ErrorKind::TimedOut | io::ErrorKind::WouldBlock => Failure::timed_out().source.to_string(),
        _ => error.to_string(),
    };
    let why = tls::explain(error).unwrap_or_else(|| {
        format!(
            "TLS failed: {cause}: check that the port speaks TLS, whether the server requires a client \
             certificate, and whether it has reached maxclients"
        )
    });
    Failure::unavailable(why).crowded_if(is_closed(error))
}

fn is_error_with(reply: &Value, words: &str) -> bool {
    matches!(reply, Value::ServerError(error) if error.to_string().contains(words))
}

fn is_closed(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe)
}

/// A connection to a Redis server or a Sentinel, which sends commands and reads replies without interpreting them.
pub(super) struct Transport {
    stream: BufReader<Stream>,
    /// The encoded commands that wait to be sent. While replies are read, the buffer serves as scratch space.
    bytes: Vec<u8>,
    /// Whether the server has ever answered on this connection. A failure before the first answer hints at a problem
    /// with TLS or with the server's limit of connections.
    has_replied: bool,
}

impl Transport {
    fn new(socket: Timed, tls: Option<ClientConnection>) -> Transport {
        let stream = BufReader::with_capacity(BUFFER_BYTES, Stream { socket, tls: tls.map(Box::new) });
        Transport { stream, bytes: Vec::new(), has_replied: false }
    }

    /// Authenticates, and selects the database.
    pub fn log_in(&mut self, login: &Login, database: i64) -> Result<(), Failure> {
        if let Some(password) = &login.password {
            let mut reply = self.call(cmd("AUTH").arg(&login.user).arg(password))?;
            // Redis 5 has no user names and rejects `AUTH` with two arguments, so the password is sent alone.
            if is_error_with(&reply, "wrong number of arguments") {
                reply = self.call(cmd("AUTH").arg(password))?;
            }
            // From Redis 6 on, a server without a password admits its default user with any password. Redis 5 replies
            // with an error instead, which is ignored so that all versions behave alike.
            let is_admitted =
                login.user.as_deref() == Some(DEFAULT_USER) && is_error_with(&reply, "no password is set");
            if !is_admitted && let Value::ServerError(error) = reply {
                // The message has only the error's code, because the text of the reply may quote the password.
                return Err(Failure::unavailable(format!("authentication failed ({})", error.code())));
            }
        }
        if database != 0 {
            self.call(cmd("SELECT").arg(database))?.extract_error()?;
        }
        Ok(())
    }

    /// Sends one command, and returns its reply, even an error reply. The exception is an error that rejects the
    /// connection itself, because of protected mode or too many clients. The server closes the connection after such an
    /// error, so it is returned as a failure.
    pub fn call(&mut self, command: &Cmd) -> Result<Value, Failure> {
        match self.exchange([command])?.remove(0) {
            Value::ServerError(error) if error.code() == "DENIED" => Err(Failure::unavailable(RedisError::from(error))),
            Value::ServerError(error) if error.details().is_some_and(|why| why.starts_with(FULL)) => {
                Err(Failure::unavailable(Crowded(RedisError::from(error).to_string())))
            }
            reply => Ok(reply),
        }
    }

    /// Sends the commands in one round trip. Returns one reply for each command, including error replies.
    pub fn exchange<'c>(&mut self, commands: impl IntoIterator<Item = &'c Cmd>) -> Result<Vec<Value>, Failure> {
        let mut count = 0;
        for command in commands {
            self.queue(&[], command);
            count += 1;
        }
        self.send()?;
        self.receive(count)
    }

    /// Encodes a command into the buffer that [`Transport::send`] sends. The words in `first`, such as `EVALSHA` and a
    /// digest, are put before the command's own words.
    pub fn queue(&mut self, first: &[&str], command: &Cmd) {
        let words = command.args_iter().map(|word| if let redis::Arg::Simple(bytes) = word { bytes } else { &[] });
        push_length(&mut self.bytes, b'*', first.len() + words.len());
        for word in first.iter().map(|word| word.as_bytes()).chain(words) {
            push_length(&mut self.bytes, b'$', word.len());
            self.bytes.extend_from_slice(word);
            self.bytes.extend_from_slice(b"\r\n");
        }
    }

    pub fn send(&mut self) -> Result<(), Failure> {
        let sent = self.stream.get_mut().send(&self.bytes);
        self.bytes.clear();
        self.bytes.shrink_to(BUFFER_BYTES);
        sent.map_err(|error| self.explain(error.into()))
    }

    pub fn receive(&mut self, count: usize) -> Result<Vec<Value>, Failure> {
        self.receive_as(count, |_| Form::Value)
    }

    /// Reads `count` replies. `form_of` gets the index of each reply.
    pub fn receive_as(&mut self, count: usize, form_of: impl Fn(usize) -> Form) -> Result<Vec<Value>, Failure> {
        let mut replies = Vec::with_capacity(count);
        for at in 0..count {
            let reply = reply::read(&mut self.stream, &mut self.bytes, form_of(at));
            replies.push(reply.map_err(|failure| self.explain(failure))?);
        }
        self.bytes.clear();
        self.has_replied = true;
        Ok(replies)
    }

    /// Adds likely causes to an I/O error on a connection that has never had a reply. A server that wants TLS or a
    /// client certificate, or that has too many connections, may show that only by failing the first request.
    fn explain(&self, failure: Failure) -> Failure {
        let Stream { socket, tls } = self.stream.get_ref();
        let is_tcp = || socket.socket.local_addr().is_ok_and(|address| !address.is_unix());
        match failure.source.downcast_ref::<io::Error>().filter(|_| !self.has_replied) {
            Some(error) if tls.is_some() => handshake_failure(error),
            Some(error) if is_tcp() => {
                let why = format!(
                    "the server closed the new connection ({error}): if it still runs, it may need TLS: use rediss://"
                );
                Failure::new(failure.fault, why).crowded_if(is_closed(error))
            }
            Some(error) if is_closed(error) => failure.crowded_if(true),
            _ => failure,
        }
    }
}

impl Connection for Transport {
    fn is_open(&mut self, _: Request) -> bool {
        self.stream.buffer().is_empty() && socket::is_quiet(&self.stream.get_ref().socket.socket)
    }

    fn ping(&mut self) -> Result<(), Failure> {
        self.call(&cmd("PING"))?;
        Ok(())
    }
}

/// Appends the line that starts an array (`kind` is `*`) or a string (`kind` is `$`) in the Redis protocol, with the
/// length in decimal digits.
fn push_length(bytes: &mut Vec<u8>, kind: u8, length: usize) {
    bytes.push(kind);
    let start = bytes.len();
    let mut rest = length;
    while rest > 0 || bytes.len() == start {
        bytes.push(b'0' + (rest % 10) as u8);
        rest /= 10;
    }
    bytes[start..].reverse();
    bytes.extend_from_slice(b"\r\n");
}

struct Stream {
    socket: Timed,
    tls: Option<Box<ClientConnection>>,
}

impl Stream {
    fn send(&mut self, mut bytes: &[u8]) -> io::Result<()> {
        self.socket.send_by = Instant::now() + SEND_MAX;
        let Some(tls) = &mut self.tls else { return self.socket.write_all(bytes) };
        while !bytes.is_empty() {
            bytes = &bytes[tls.writer().write(bytes)?..];
            while tls.wants_write() {
                tls.write_tls(&mut self.socket)?;
            }
        }
        Ok(())
    }
}

impl Read for Stream {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        match &mut self.tls {
            Some(tls) => rustls::Stream::new(&mut **tls, &mut self.socket).read(bytes),
            None => self.socket.read(bytes),
        }
    }
}

/// A socket with time limits. Sending must be finished by `send_by`, and a read waits for [`TIMEOUT`]. A system call
/// that a signal interrupts is repeated, but only until its time limit has passed.
struct Timed {
    socket: Socket,
    send_by: Instant,
}

impl Timed {
    fn connect(address: &SockAddr) -> io::Result<Timed> {
        let socket = socket::connect(address, TIMEOUT)?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.set_write_timeout(Some(TIMEOUT))?;
        Ok(Timed { socket, send_by: Instant::now() + SEND_MAX })
    }

    fn write_once(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let left = self.send_by.saturating_duration_since(Instant::now());
        if left < Duration::from_millis(1) {
            return Err(io::ErrorKind::TimedOut.into());
        }
        if left >= TIMEOUT {
            return self.socket.send_with_flags(bytes, libc::MSG_NOSIGNAL);
        }
        self.socket.set_write_timeout(Some(left))?;
        let sent = self.socket.send_with_flags(bytes, libc::MSG_NOSIGNAL);
        self.socket.set_write_timeout(Some(TIMEOUT)).and(sent)
    }
}

impl Write for Timed {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        loop {
            match self.write_once(bytes) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                sent => return sent,
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Read for Timed {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        let started = Instant::now();
        while started.elapsed() < TIMEOUT {
            match self.socket.read(bytes) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                read => return read,
            }
        }
        Err(io::ErrorKind::TimedOut.into())
    }
}

impl From<RedisError> for Failure {
    fn from(error: RedisError) -> Failure {
        Failure::new(Fault::Lost, error)
    }
}
