//! A proxy between clients and a server, which injects faults. It listens until the process ends.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream, ToSocketAddrs};
use std::os::fd::OwnedFd;
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::thread;
use std::time::Instant;

use seriatim_wire::{Frame, HEADER_BYTES};
use socket2::Socket;

use crate::mutex::lock;

/// What happens to the traffic.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub enum Fault {
    /// Everything passes.
    #[default]
    None,
    /// The next request is lost, and its connection with it.
    LoseRequest,
    /// The next reply is lost, and its connection with it: the server has done what it was asked.
    LoseReply,
    /// As `LoseReply`, then `Cut`.
    LoseReplyThenCut,
    /// New connections are closed at once, and the others with their next bytes.
    Cut,
    /// Connections stay open, and their bytes are discarded. New ones never reach the server.
    Hang,
    /// Requests are held back until this time.
    PauseUntil(Instant),
}

/// The direction of bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Way {
    /// To the server.
    Request,
    /// To the client.
    Reply,
}

/// What the proxy handles at a time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unit {
    /// The bytes of one read.
    Bytes,
    /// The frames of Seriatim's protocol that one read has completed; see [`frames`].
    Frames,
}

/// A client's connection, and the proxy's own to the server.
#[derive(Debug)]
pub struct Link {
    client: Socket,
    server: Socket,
}

/// A handle to a running proxy. Its address is a [`SocketAddr`], or the path of a Unix socket.
#[derive(Clone, Debug)]
pub struct Proxy<A = SocketAddr> {
    address: A,
    shared: Arc<Shared>,
}

#[derive(Debug, Default)]
struct Shared(Mutex<State>);

#[derive(Debug, Default)]
struct State {
    fault: Fault,
    links: Vec<Weak<Link>>,
    connections: usize,
    requests: usize,
}

impl Proxy {
    /// Listens on a free loopback port, and forwards every connection to `server`.
    pub fn to(server: impl ToString) -> io::Result<Proxy> {
        let server = server.to_string();
        Proxy::routing(Unit::Bytes, move || Ok((connect(&server)?, Link::send)))
    }

    /// Listens on a free loopback port. For each client, `route` returns a connection to a server and a filter.
    ///
    /// The filter gets all traffic that no [`Fault`] has taken, and forwards what it likes with [`Link::send`]. An error
    /// from either function disconnects the client.
    pub fn routing<S: Into<OwnedFd>, F: Fn(&Link, Way, &[u8]) -> io::Result<()> + Sync>(
        unit: Unit,
        route: impl Fn() -> io::Result<(S, F)> + Send + Sync + 'static,
    ) -> io::Result<Proxy> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let address = listener.local_addr()?;
        let accept = move || listener.accept().and_then(|(client, _)| client.set_nodelay(true).map(|()| client));
        Ok(Proxy { address, shared: Shared::listen(accept, unit, route) })
    }
}

impl Proxy<PathBuf> {
    /// Forwards one Unix socket to another, through a filter like that of [`Proxy::routing`].
    pub fn unix(
        address: PathBuf,
        server: &Path,
        filter: impl Fn(&Link, Way, &[u8]) -> io::Result<()> + Send + Sync + 'static,
    ) -> io::Result<Proxy<PathBuf>> {
        let (listener, server, filter) = (UnixListener::bind(&address)?, server.to_owned(), Arc::new(filter));
        let route = move || {
            let filter = Arc::clone(&filter);
            Ok((UnixStream::connect(&server)?, move |link: &Link, way, bytes: &[u8]| filter(link, way, bytes)))
        };
        Ok(Proxy { address, shared: Shared::listen(move || Ok(listener.accept()?.0), Unit::Bytes, route) })
    }
}

impl<A: Clone> Proxy<A> {
    /// The address for clients.
    pub fn address(&self) -> A {
        self.address.clone()
    }

    /// Replaces the current fault.
    pub fn fault(&self, fault: Fault) {
        self.shared.state().fault = fault;
    }

    /// The connections that were routed so far.
    pub fn connections(&self) -> usize {
        self.shared.state().connections
    }

    /// The number of reads from clients. With a single caller, each is one request.
    pub fn requests(&self) -> usize {
        self.shared.state().requests
    }

    /// The open connections, oldest first.
    pub fn links(&self) -> Vec<Arc<Link>> {
        self.shared.state().links.iter().filter_map(Weak::upgrade).collect()
    }
}

impl Link {
    /// Sends bytes to the server or to the client.
    pub fn send(&self, way: Way, bytes: &[u8]) -> io::Result<()> {
        let mut to = if way == Way::Request { &self.server } else { &self.client };
        to.write_all(bytes)
    }

    /// Closes both connections at any byte, without notice to either side. False if the client's was closed already.
    pub fn cut(&self) -> bool {
        let was_open = self.client.shutdown(Shutdown::Both).is_ok();
        let _ = self.server.shutdown(Shutdown::Both);
        was_open
    }
}

impl Shared {
    fn state(&self) -> MutexGuard<'_, State> {
        lock(&self.0)
    }

    fn listen<C: Into<OwnedFd>, S: Into<OwnedFd>, F: Fn(&Link, Way, &[u8]) -> io::Result<()> + Sync>(
        accept: impl Fn() -> io::Result<C> + Send + 'static,
        unit: Unit,
        route: impl Fn() -> io::Result<(S, F)> + Send + Sync + 'static,
    ) -> Arc<Shared> {
        let (shared, route) = (Arc::new(Shared::default()), Arc::new(route));
        let handle = Arc::clone(&shared);
        thread::spawn(move || {
            for client in std::iter::repeat_with(accept).flatten() {
                let (client, shared, route) = (Socket::from(client.into()), Arc::clone(&shared), Arc::clone(&route));
                thread::spawn(move || shared.serve(client, unit, &*route));
            }
        });
        handle
    }

    fn serve<S: Into<OwnedFd>, F: Fn(&Link, Way, &[u8]) -> io::Result<()> + Sync>(
        &self,
        mut client: Socket,
        unit: Unit,
        route: impl Fn() -> io::Result<(S, F)>,
    ) -> io::Result<()> {
        let fault = self.state().fault;
        match fault {
            Fault::Cut => return Ok(()),
            Fault::Hang => return io::copy(&mut client, &mut io::sink()).map(drop),
            _ => self.state().connections += 1,
        }
        let (server, filter) = route()?;
        let link = Arc::new(Link { client, server: Socket::from(server.into()) });
        self.state().links.retain(|link| link.strong_count() > 0);
        self.state().links.push(Arc::downgrade(&link));
        // When one direction ends, so does the other.
        let carry = |way| drop((self.carry(&link, way, unit, &filter), link.cut()));
        thread::scope(|scope| {
            scope.spawn(|| carry(Way::Reply));
            carry(Way::Request);
        });
        Ok(())
    }

    fn carry(
        &self,
        link: &Link,
        way: Way,
        unit: Unit,
        filter: impl Fn(&Link, Way, &[u8]) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut from = if way == Way::Request { &link.client } else { &link.server };
        let (mut read, mut pending) = (vec![0; 1 << 16], Vec::new());
        while let len @ 1.. = from.read(&mut read)? {
            let fault = self.state().meet(way);
            match fault {
                Fault::Cut => break,
                Fault::Hang => continue,
                Fault::PauseUntil(end) => thread::sleep(end.saturating_duration_since(Instant::now())),
                _ => {}
            }
            pending.extend_from_slice(&read[..len]);
            let whole = match unit {
                Unit::Bytes => pending.len(),
                Unit::Frames => frames(&pending).map(|(_, bytes)| bytes.len()).sum(),
            };
            filter(link, way, &pending[..whole])?;
            pending.drain(..whole);
        }
        Ok(())
    }
}

impl State {
    /// Counts a read and returns its fate. A loss happens once.
    fn meet(&mut self, way: Way) -> Fault {
        self.requests += usize::from(way == Way::Request);
        self.fault = match (self.fault, way) {
            (Fault::LoseRequest, Way::Request) | (Fault::LoseReply, Way::Reply) => Fault::None,
            (Fault::LoseReplyThenCut, Way::Reply) => Fault::Cut,
            (fault @ (Fault::Cut | Fault::Hang), _) | (fault @ Fault::PauseUntil(_), Way::Request) => return fault,
            _ => return Fault::None,
        };
        Fault::Cut
    }
}

/// The whole frames at the start of `bytes`, each with its encoding.
pub fn frames(mut bytes: &[u8]) -> impl Iterator<Item = (Frame<'_>, &[u8])> {
    std::iter::from_fn(move || {
        let [l0, l1, l2, l3, op, flags, _, _, id @ ..] = *bytes.first_chunk::<HEADER_BYTES>()?;
        let whole = bytes.split_off(..HEADER_BYTES + u32::from_le_bytes([l0, l1, l2, l3]) as usize)?;
        Some((Frame { op, flags, id: u64::from_le_bytes(id), body: &whole[HEADER_BYTES..] }, whole))
    })
}

/// Connects to a server that may be down just now.
pub fn connect(address: impl ToSocketAddrs) -> io::Result<TcpStream> {
    let server = TcpStream::connect(address)?;
    if server.local_addr()? == server.peer_addr()? {
        // TCP self-connect: the server is down, and the socket was assigned the server's port. Closing with an unread
        // byte resets the connection, which frees the port at once.
        (&server).write_all(&[0])?;
        server.peek(&mut [0])?;
        return Err(io::ErrorKind::ConnectionRefused.into());
    }
    server.set_nodelay(true)?;
    Ok(server)
}
