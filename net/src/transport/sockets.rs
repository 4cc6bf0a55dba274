//! [`Network`] over TCP and Unix sockets, with edge-triggered mio.

use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;

use mio::event::Source;
use mio::net::{TcpListener, TcpStream, UnixListener, UnixStream};
use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token, Waker};
use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::net::sockopt;
use rustix::process::{Resource, getrlimit};
use seriatim_engine::StartError;

use seriatim_wire::FrameBuffer;

use crate::transport::network::{ConnectionId, Detached, Network, NetworkEvent, ReadOutcome};
#[cfg(feature = "tls")]
use crate::transport::tls::{Identity, TlsStream};

const STOP: Token = Token(0);
const LOG: Token = Token(1);
const TCP: Token = Token(2);
const UNIX: Token = Token(3);
const TEPHRA: Token = Token(4);
/// First mio token for connections.
const FIRST: usize = 16;
/// How soon a failed accept (out of descriptors) is tried again.
const ACCEPT_AGAIN: Duration = Duration::from_millis(50);
/// Minimum size of a read: 4 KiB.
const READ_BYTES_MIN: usize = 4 << 10;
/// Maximum connections accepted in one go, so that established ones are not starved.
const ACCEPTED_AT_ONCE: usize = 64;
/// With at most this many descriptors left, connections are accepted singly. One that is over the limit of connections is closed only
/// after the poll, so a burst of them would take the descriptors that the log needs for its next file.
const SCARCE_DESCRIPTORS: u64 = 32;
const KEEPALIVE_PROBES: u32 = 3;

/// When the kernel closes the connection to a client whose machine no longer answers.
#[derive(Clone, Copy)]
struct Keepalive {
    /// Idle time before the first probe.
    idle: Duration,
    interval: Duration,
    /// TCP user timeout, for unacknowledged data and probes.
    user_timeout: Duration,
}

impl Keepalive {
    /// After about a minute. With a user timeout of 60 s, the last retransmission and the close would come after 80 s.
    const USUAL: Keepalive = Keepalive {
        idle: Duration::from_secs(30),
        interval: Duration::from_secs(10),
        user_timeout: Duration::from_secs(45),
    };
    /// After 3 s. Together with the grace period of 5 s, that is within a table client's call timeout of 10 s.
    const NEARBY: Keepalive = Keepalive {
        idle: Duration::from_secs(1),
        interval: Duration::from_secs(1),
        user_timeout: Duration::from_secs(3),
    };
}

/// Removes a socket that a killed server has left, on which nothing listens. Binding reports whatever remains.
fn remove_stale_socket(path: &Path) {
    use std::os::unix::fs::FileTypeExt;
    if path.symlink_metadata().is_ok_and(|file| file.file_type().is_socket())
        && UnixStream::connect(path).is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    {
        let _ = std::fs::remove_file(path);
    }
}

/// TCP and Unix sockets over mio.
pub struct Sockets {
    poll: Poll,
    events: Events,
    /// `None` in a worker, which only gets connections attached.
    tcp: Option<TcpListener>,
    unix: Option<(UnixListener, PathBuf)>,
    tephra: Option<TcpListener>,
    /// The certificate for TCP connections, if they use TLS.
    #[cfg(feature = "tls")]
    identity: Option<Identity>,
    connections: Vec<Option<Connection>>,
    free: Vec<usize>,
    opened: u64,
    /// In-process connections, which are treated like accepted ones.
    internal: Option<Receiver<std::os::unix::net::UnixStream>>,
    /// Accept again after this time, even without an event from a listener.
    accept_again: Option<Duration>,
    keepalive: Keepalive,
}

struct Connection {
    id: ConnectionId,
    stream: Stream,
    /// The client has closed its side. No further event will announce the end of the stream.
    peer_ended: bool,
}

/// Asks a pipeline that runs over [`Sockets`] to stop. Cheap to clone, usable from any thread.
#[derive(Clone)]
pub struct Stop {
    asked: Arc<AtomicBool>,
    waker: Arc<Waker>,
}

impl Stop {
    fn new(waker: Arc<Waker>) -> Stop {
        Stop { asked: Arc::default(), waker }
    }

    /// The waker that interrupts a poll.
    pub(crate) fn waker(&self) -> Arc<Waker> {
        self.waker.clone()
    }

    /// Requests a clean stop: decided requests are made durable and answered first.
    pub fn stop(&self) {
        // Release, paired with the acquire in `is_asked`. The flag publishes no other data.
        self.asked.store(true, Ordering::Release);
        if let Err(error) = self.waker.wake() {
            tracing::error!("cannot wake the pipeline: {error}");
        }
    }

    /// Whether a stop was requested.
    pub fn is_asked(&self) -> bool {
        self.asked.load(Ordering::Acquire)
    }
}

/// Opens in-process connections to a pipeline, bypassing its listeners and TLS.
#[derive(Clone)]
pub(crate) struct InternalConnector {
    sender: Sender<std::os::unix::net::UnixStream>,
    waker: Arc<Waker>,
}

impl InternalConnector {
    /// Opens a connection. The caller still has to send a hello.
    #[cfg_attr(not(feature = "admin"), expect(dead_code, reason = "for the admin port"))]
    pub(crate) fn enter(&self) -> io::Result<std::os::unix::net::UnixStream> {
        let (mine, theirs) = std::os::unix::net::UnixStream::pair()?;
        theirs.set_nonblocking(true)?;
        self.sender.send(theirs).map_err(|_| io::ErrorKind::NotConnected)?;
        self.waker.wake()?;
        Ok(mine)
    }
}

impl Sockets {
    /// Listens on a TCP address (port 0 takes a free one) and, if asked, on a Unix socket.
    ///
    /// # Errors
    /// If an address cannot be bound; [`StartError::Listen`] names it.
    pub fn listen(address: SocketAddr, unix: Option<&Path>) -> Result<(Sockets, Stop), StartError> {
        let failed = |source| StartError::Listen { address: address.to_string(), source };
        let (mut sockets, stop) = Sockets::without_listener().map_err(failed)?;
        let mut tcp = TcpListener::bind(address).map_err(failed)?;
        sockets.poll.registry().register(&mut tcp, TCP, Interest::READABLE).map_err(failed)?;
        sockets.tcp = Some(tcp);
        if let Some(path) = unix {
            let failed = |source| StartError::Listen { address: format!("unix:{}", path.display()), source };
            remove_stale_socket(path);
            let mut listener = UnixListener::bind(path).map_err(failed)?;
            sockets.poll.registry().register(&mut listener, UNIX, Interest::READABLE).map_err(failed)?;
            sockets.unix = Some((listener, path.to_owned()));
        }
        Ok((sockets, stop))
    }

    /// Also listens for Apache Tephra's clients, and returns the bound address.
    pub(crate) fn listen_for_tephra(&mut self, address: SocketAddr) -> io::Result<SocketAddr> {
        let mut listener = TcpListener::bind(address)?;
        self.poll.registry().register(&mut listener, TEPHRA, Interest::READABLE)?;
        self.tephra.insert(listener).local_addr()
    }

    /// For connections that are accepted elsewhere.
    pub(crate) fn without_listener() -> io::Result<(Sockets, Stop)> {
        let poll = Poll::new()?;
        let waker = Arc::new(Waker::new(poll.registry(), STOP)?);
        let sockets = Sockets {
            poll,
            events: Events::with_capacity(1024),
            tcp: None,
            unix: None,
            tephra: None,
            #[cfg(feature = "tls")]
            identity: None,
            connections: Vec::new(),
            free: Vec::new(),
            opened: 0,
            internal: None,
            accept_again: None,
            keepalive: Keepalive::USUAL,
        };
        Ok((sockets, Stop::new(waker)))
    }

    /// A descriptor that is readable while a poll would find events.
    pub(crate) fn readiness(&self) -> io::Result<OwnedFd> {
        self.poll.registry().as_fd().try_clone_to_owned()
    }

    /// Whether the last poll has left connections to accept.
    pub(crate) fn has_unaccepted(&self) -> bool {
        self.accept_again == Some(Duration::ZERO)
    }

    /// Removes a connection, and keeps its index reserved.
    fn take(&mut self, id: ConnectionId) -> Option<Connection> {
        self.connection(id)?;
        let mut connection = self.connections[index(id)].take()?;
        let _ = self.poll.registry().deregister(connection.stream.source());
        Some(connection)
    }

    /// Removes a connection for good, so that other sockets can [adopt](Sockets::adopt) it.
    pub(crate) fn give_away(&mut self, id: ConnectionId) -> Option<Detached> {
        let socket = self.detach(id)?;
        self.free.push(index(id));
        Some(socket)
    }

    /// Takes over a connection under a new ID.
    pub(crate) fn adopt(&mut self, Detached(socket): Detached) -> io::Result<ConnectionId> {
        let connection: Connection = *socket.downcast().map_err(|_| io::ErrorKind::InvalidInput)?;
        self.add(connection.stream)
    }

    /// Enables in-process connections.
    pub(crate) fn connector(&mut self, stop: &Stop) -> InternalConnector {
        let (sender, internal) = mpsc::channel();
        self.internal = Some(internal);
        InternalConnector { sender, waker: stop.waker() }
    }

    fn accept_internal(&mut self, events: &mut Vec<NetworkEvent>) {
        while let Some(Ok(stream)) = self.internal.as_ref().map(Receiver::try_recv) {
            match self.add(Stream::Unix(UnixStream::from_std(stream))) {
                Ok(id) => events.push(NetworkEvent::Opened(id)),
                Err(error) => tracing::warn!("cannot accept an in-process connection: {error}"),
            }
        }
    }

    /// See [`Server::expect_nearby_clients`](crate::Server::expect_nearby_clients).
    pub(crate) fn expect_nearby_clients(&mut self) {
        self.keepalive = Keepalive::NEARBY;
    }

    /// Requires TLS on all further TCP connections.
    #[cfg(feature = "tls")]
    pub fn encrypt(&mut self, identity: Identity) {
        self.identity = Some(identity);
    }

    /// The bound TCP address.
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.tcp.as_ref().ok_or(io::ErrorKind::NotConnected)?.local_addr()
    }

    fn accept(&mut self, token: Token, events: &mut Vec<NetworkEvent>) {
        let scarce_from = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX).saturating_sub(SCARCE_DESCRIPTORS);
        let mut is_scarce = false;
        for _ in 0..ACCEPTED_AT_ONCE {
            // The kernel gives out the lowest free number, so all lower descriptors are in use.
            let mut note = |descriptor: RawFd| is_scarce = u64::from(descriptor.cast_unsigned()) >= scarce_from;
            let accepted = match token {
                TCP => match &self.tcp {
                    Some(listener) => listener
                        .accept()
                        .inspect(|(stream, _)| note(stream.as_raw_fd()))
                        .and_then(|(stream, _)| self.prepare(stream)),
                    None => return,
                },
                TEPHRA => match &self.tephra {
                    Some(listener) => listener
                        .accept()
                        .inspect(|(stream, _)| note(stream.as_raw_fd()))
                        .and_then(|(stream, _)| configure(stream, Keepalive::USUAL))
                        .map(Stream::Tephra),
                    None => return,
                },
                _ => match &self.unix {
                    Some((listener, _)) => listener
                        .accept()
                        .inspect(|(stream, _)| note(stream.as_raw_fd()))
                        .map(|(stream, _)| Stream::Unix(stream)),
                    None => return,
                },
            };
            match accepted.and_then(|stream| self.add(stream)) {
                Ok(id) => events.push(NetworkEvent::Opened(id)),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) if is_of_one_connection(&error) => {}
                Err(error) => {
                    tracing::warn!("cannot accept a connection: {error}");
                    self.accept_again = Some(ACCEPT_AGAIN);
                    return;
                }
            }
            if is_scarce {
                break;
            }
        }
        self.accept_again = Some(Duration::ZERO);
    }

    fn prepare(&self, stream: TcpStream) -> io::Result<Stream> {
        let stream = configure(stream, self.keepalive)?;
        #[cfg(feature = "tls")]
        if let Some(identity) = &self.identity {
            return identity.accept(stream).map(Box::new).map(Stream::Tls);
        }
        Ok(Stream::Tcp(stream))
    }

    fn add(&mut self, mut stream: Stream) -> io::Result<ConnectionId> {
        let index = self.free.pop().unwrap_or_else(|| {
            self.connections.push(None);
            self.connections.len() - 1
        });
        let both = Interest::READABLE | Interest::WRITABLE;
        if let Err(error) = self.poll.registry().register(stream.source(), Token(FIRST + index), both) {
            self.free.push(index);
            return Err(error);
        }
        self.opened += 1;
        let id = ConnectionId(self.opened << 32 | index as u64);
        self.connections[index] = Some(Connection { id, stream, peer_ended: false });
        Ok(id)
    }

    fn connection(&mut self, id: ConnectionId) -> Option<&mut Connection> {
        match self.connections.get_mut(index(id)) {
            Some(Some(connection)) if connection.id == id => Some(connection),
            _ => None,
        }
    }
}

impl Network for Sockets {
    fn poll(&mut self, timeout: Option<Duration>, out: &mut Vec<NetworkEvent>) -> io::Result<()> {
        let again = self.accept_again.take();
        let timeout = again.map_or(timeout, |after| Some(timeout.map_or(after, |timeout| timeout.min(after))));
        match await_events(&mut self.poll, &mut self.events, timeout) {
            Ok(()) => {}
            // Task work for the log's io_uring interrupts the wait: the caller should check for completions.
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {
                self.accept_again = again;
                return Ok(());
            }
            Err(error) => return Err(error),
        }
        if again.is_some() {
            [TCP, UNIX, TEPHRA].into_iter().for_each(|token| self.accept(token, out));
        }
        let events = std::mem::replace(&mut self.events, Events::with_capacity(0));
        for event in &events {
            match event.token() {
                STOP => self.accept_internal(out),
                LOG => {}
                token @ (TCP | UNIX | TEPHRA) => self.accept(token, out),
                Token(token) => {
                    let Some(Some(connection)) = self.connections.get_mut(token - FIRST) else { continue };
                    connection.peer_ended |= event.is_read_closed() || event.is_error();
                    if event.is_readable() || event.is_read_closed() || event.is_error() {
                        out.push(NetworkEvent::Readable(connection.id));
                    }
                    if event.is_writable() {
                        #[cfg(feature = "tls")]
                        connection.stream.flush();
                        out.push(NetworkEvent::Writable(connection.id));
                    }
                }
            }
        }
        self.events = events;
        Ok(())
    }

    fn read(&mut self, id: ConnectionId, into: &mut FrameBuffer, max: usize) -> ReadOutcome {
        let Some(Connection { stream, peer_ended, .. }) = self.connection(id) else { return ReadOutcome::Closed };
        let mut total = 0;
        loop {
            let buffer = into.room();
            let wanted = buffer.len().min((max - total).max(READ_BYTES_MIN));
            match stream.read(&mut buffer[..wanted]) {
                Ok(0) => return ReadOutcome::Closed,
                Ok(count) => {
                    into.filled(count);
                    total += count;
                    // A short read has drained the socket, and new data will raise an event. An end of stream that has
                    // already arrived will not.
                    if count < wanted && !*peer_ended && stream.is_emptied_by_a_short_read() {
                        return ReadOutcome::Drained;
                    }
                    if total >= max {
                        return ReadOutcome::More;
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return ReadOutcome::Drained,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(_) => return ReadOutcome::Closed,
            }
        }
    }

    fn write(&mut self, id: ConnectionId, bytes: &[u8]) -> io::Result<usize> {
        let Some(Connection { stream, .. }) = self.connection(id) else {
            return Err(io::ErrorKind::NotConnected.into());
        };
        let mut written = 0;
        while written < bytes.len() {
            match stream.write(&bytes[written..]) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => written += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => break,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(written)
    }

    fn close(&mut self, id: ConnectionId) {
        if self.connection(id).is_none() {
            return;
        }
        if let Some(mut connection) = self.connections[index(id)].take() {
            #[cfg(feature = "tls")]
            connection.stream.close_notify();
            let _ = self.poll.registry().deregister(connection.stream.source());
            self.free.push(index(id));
        }
    }

    fn watch(&mut self, fd: RawFd) -> io::Result<()> {
        self.poll.registry().register(&mut SourceFd(&fd), LOG, Interest::READABLE)
    }

    fn is_tephra(&self, id: ConnectionId) -> bool {
        matches!(self.connections.get(index(id)), Some(Some(Connection { stream: Stream::Tephra(_), .. })))
    }

    fn detach(&mut self, id: ConnectionId) -> Option<Detached> {
        Some(Detached(Box::new(self.take(id)?)))
    }

    fn attach(&mut self, Detached(socket): Detached) -> io::Result<()> {
        let connection: Connection = *socket.downcast().map_err(|_| io::ErrorKind::InvalidInput)?;
        let index = index(connection.id);
        if self.connections.len() <= index {
            self.connections.resize_with(index + 1, || None);
        }
        let stream = &mut self.connections[index].insert(connection).stream;
        self.poll.registry().register(stream.source(), Token(FIRST + index), Interest::READABLE | Interest::WRITABLE)
    }
}

/// A shorter timeout is kept exactly, for a second system call. Groups on a slow volume are timed in fractions of a millisecond.
const EXACT_TIMEOUT_MAX: Duration = Duration::from_millis(2);

/// Waits until there are events, or until the timeout has passed.
fn await_events(poll: &mut Poll, events: &mut Events, timeout: Option<Duration>) -> io::Result<()> {
    let Some(short) = timeout.filter(|timeout| !timeout.is_zero() && *timeout < EXACT_TIMEOUT_MAX) else {
        return poll.poll(events, timeout);
    };
    // The timeout of epoll is rounded up to milliseconds, but that of ppoll is exact.
    let short = Timespec { tv_sec: 0, tv_nsec: short.subsec_nanos().into() };
    rustix::event::poll(&mut [PollFd::new(poll.registry(), PollFlags::IN)], Some(&short))?;
    poll.poll(events, Some(Duration::ZERO))
}

impl Drop for Sockets {
    fn drop(&mut self) {
        if let Some((_, path)) = &self.unix {
            let _ = std::fs::remove_file(path);
        }
    }
}

fn index(id: ConnectionId) -> usize {
    (id.0 & u64::from(u32::MAX)) as usize
}

/// An error of the connection that was about to be accepted, not of the listener.
fn is_of_one_connection(error: &io::Error) -> bool {
    use io::ErrorKind::*;
    matches!(error.kind(), ConnectionAborted | ConnectionReset | ConnectionRefused | Interrupted)
}

fn configure(stream: TcpStream, keepalive: Keepalive) -> io::Result<TcpStream> {
    stream.set_nodelay(true)?;
    enable_keepalive(&stream, keepalive)?;
    Ok(stream)
}

/// Makes the kernel close the connection to a dead client, whether idle or with output pending.
fn enable_keepalive(stream: &TcpStream, keepalive: Keepalive) -> io::Result<()> {
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, keepalive.idle)?;
    sockopt::set_tcp_keepintvl(stream, keepalive.interval)?;
    sockopt::set_tcp_keepcnt(stream, KEEPALIVE_PROBES)?;
    sockopt::set_tcp_user_timeout(stream, keepalive.user_timeout.as_millis() as u32)?;
    Ok(())
}

/// A connection's socket, with its encryption if it has any.
enum Stream {
    Tcp(TcpStream),
    #[cfg(feature = "tls")]
    Tls(Box<TlsStream>),
    Unix(UnixStream),
    /// From the listener for Apache Tephra's clients, which have no TLS.
    Tephra(TcpStream),
}

impl Stream {
    /// Whether a short read means that the socket is drained. Not with TLS, which returns one record at a time.
    fn is_emptied_by_a_short_read(&self) -> bool {
        matches!(self, Stream::Tcp(_) | Stream::Unix(_) | Stream::Tephra(_))
    }

    /// Sends pending TLS records. The next write reports any error.
    #[cfg(feature = "tls")]
    fn flush(&mut self) {
        if let Stream::Tls(stream) = self {
            let _ = stream.flush();
        }
    }

    #[cfg(feature = "tls")]
    fn close_notify(&mut self) {
        if let Stream::Tls(stream) = self {
            stream.close_notify();
        }
    }

    fn source(&mut self) -> &mut dyn Source {
        match self {
            Stream::Tcp(stream) | Stream::Tephra(stream) => stream,
            #[cfg(feature = "tls")]
            Stream::Tls(stream) => &mut stream.socket,
            Stream::Unix(stream) => stream,
        }
    }

    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self {
            Stream::Tcp(stream) | Stream::Tephra(stream) => stream.read(into),
            #[cfg(feature = "tls")]
            Stream::Tls(stream) => stream.read(into),
            Stream::Unix(stream) => stream.read(into),
        }
    }

    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Stream::Tcp(stream) | Stream::Tephra(stream) => stream.write(bytes),
            #[cfg(feature = "tls")]
            Stream::Tls(stream) => stream.write(bytes),
            Stream::Unix(stream) => stream.write(bytes),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_stale_unix_socket_is_replaced() {
        let directory = tempfile::tempdir().unwrap();
        let (socket, file) = (directory.path().join("socket"), directory.path().join("file"));
        let listen = |path| Sockets::listen(SocketAddr::from(([127, 0, 0, 1], 0)), Some(path));
        drop(std::os::unix::net::UnixListener::bind(&socket).unwrap());
        std::fs::write(&file, "").unwrap();
        let _serving = listen(&socket).unwrap();
        assert!(listen(&socket).is_err() && listen(&file).is_err());
    }

    #[test]
    fn a_peer_that_vanishes_is_noticed_within_a_minute() {
        let (mut sockets, _) = Sockets::listen(SocketAddr::from(([127, 0, 0, 1], 0)), None).unwrap();
        let _client = std::net::TcpStream::connect(sockets.local_addr().unwrap()).unwrap();
        let mut events = Vec::new();
        while events.is_empty() {
            sockets.poll(None, &mut events).unwrap();
        }
        let Some(Some(Connection { stream: Stream::Tcp(stream), .. })) = sockets.connections.first() else {
            panic!("{events:?}");
        };
        assert!(sockopt::socket_keepalive(stream).unwrap());
        let asked = sockopt::tcp_keepintvl(stream).unwrap() * sockopt::tcp_keepcnt(stream).unwrap();
        assert_eq!(sockopt::tcp_keepidle(stream).unwrap() + asked, Duration::from_secs(60));
        assert_eq!(sockopt::tcp_user_timeout(stream).unwrap(), 45_000);
    }
}
