//! Blocking TCP, TLS and Unix sockets behind one type.

use std::io::{self, Read, Write};
use std::mem::MaybeUninit;
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use socket2::{SockAddr, SockRef, Socket, Type};

use crate::config::address::{Address, Candidate, InvalidAddress};
use crate::config::options::ClientOptions;
#[cfg(feature = "tls")]
use crate::connection::tls_stream::{READ_BYTES_MIN, TlsStream};

/// Size of a read buffer.
pub(crate) const READ_BYTES: usize = 64 << 10;
#[cfg(feature = "tls")]
const _: () = assert!(READ_BYTES >= READ_BYTES_MIN);

/// A connected socket. One thread may read while another writes.
#[derive(Debug)]
pub(crate) enum Stream {
    Tcp(TcpStream),
    #[cfg(feature = "tls")]
    Tls(Box<TlsStream>),
    Unix(UnixStream),
}

impl Stream {
    /// Connects, and gives `watch` a second handle of the socket before it waits for the server.
    #[cfg_attr(not(feature = "tls"), allow(unused_variables, reason = "only TLS has options"))]
    pub fn connect(
        candidate: &Candidate,
        options: &ClientOptions,
        deadline: Instant,
        watch: &mut dyn FnMut(Stream),
    ) -> io::Result<Stream> {
        let left = || deadline.saturating_duration_since(Instant::now()).max(Duration::from_millis(1));
        match &candidate.address {
            Address::Tcp(address) => {
                let invalid = || io::Error::new(io::ErrorKind::InvalidInput, InvalidAddress);
                let socket = connect_tcp(candidate.socket.ok_or_else(invalid)?, left(), watch)?;
                #[cfg(feature = "tls")]
                if let Some(tls) = &options.tls {
                    return TlsStream::connect(socket, address, tls, left()).map(Box::new).map(Stream::Tls);
                }
                Ok(Stream::Tcp(socket))
            }
            Address::Unix(path) => {
                let address = SockAddr::unix(expand_home(path))?;
                let socket = Socket::new(address.domain(), Type::STREAM, None)?;
                // Limits the wait for a server whose backlog is full. A shutdown does not end that wait.
                socket.set_write_timeout(Some(left()))?;
                socket.connect(&address)?;
                let socket = UnixStream::from(std::os::fd::OwnedFd::from(socket));
                socket.try_clone().into_iter().map(Stream::Unix).for_each(watch);
                Ok(Stream::Unix(socket))
            }
        }
    }

    pub fn read(&self, into: &mut [u8]) -> io::Result<usize> {
        match self {
            Stream::Tcp(stream) => (&*stream).read(into),
            #[cfg(feature = "tls")]
            Stream::Tls(stream) => stream.read(into),
            Stream::Unix(stream) => (&*stream).read(into),
        }
    }

    /// Turns requests into the bytes for [`Stream::write_sealed`], which must all be written, in order.
    #[cfg_attr(not(feature = "tls"), allow(unused_variables, clippy::ptr_arg, reason = "only TLS changes them"))]
    pub fn seal(&self, bytes: &mut Vec<u8>) -> io::Result<()> {
        #[cfg(feature = "tls")]
        if let Stream::Tls(stream) = self {
            return stream.seal(bytes);
        }
        Ok(())
    }

    /// Writes once, and returns the number of bytes that the socket took.
    pub fn write_sealed(&self, bytes: &[u8]) -> io::Result<usize> {
        self.socket().send_with_flags(bytes, libc::MSG_NOSIGNAL)
    }

    /// As [`Stream::write_sealed`], but fails with `WouldBlock` instead of waiting for room.
    pub fn try_write_sealed(&self, bytes: &[u8]) -> io::Result<usize> {
        self.socket().send_with_flags(bytes, libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL)
    }

    /// Whether [`Stream::is_readable`] can tell. A read with TLS may have to wait for the rest of a record.
    pub fn can_peek(&self) -> bool {
        matches!(self, Stream::Tcp(_) | Stream::Unix(_))
    }

    /// Whether a read would certainly return at once: with input, or with the end of the input.
    pub fn is_readable(&self) -> bool {
        let peek = || self.socket().recv_with_flags(&mut [MaybeUninit::uninit()], libc::MSG_DONTWAIT | libc::MSG_PEEK);
        self.can_peek() && peek().is_ok()
    }

    fn socket(&self) -> SockRef<'_> {
        match self {
            Stream::Tcp(stream) => stream.into(),
            #[cfg(feature = "tls")]
            Stream::Tls(stream) => (&stream.socket).into(),
            Stream::Unix(stream) => stream.into(),
        }
    }

    /// Seals and writes all requests.
    pub fn write_all(&self, bytes: &mut Vec<u8>) -> io::Result<()> {
        self.seal(bytes)?;
        match self {
            Stream::Tcp(stream) => (&*stream).write_all(bytes),
            #[cfg(feature = "tls")]
            Stream::Tls(stream) => (&stream.socket).write_all(bytes),
            Stream::Unix(stream) => (&*stream).write_all(bytes),
        }
    }

    /// A read that takes longer fails with `WouldBlock` or `TimedOut`.
    pub fn set_read_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.socket().set_read_timeout(Some(timeout.max(Duration::from_millis(1))))
    }

    /// As [`Stream::set_read_timeout`], for writes.
    pub fn set_write_timeout(&self, timeout: Duration) -> io::Result<()> {
        self.socket().set_write_timeout(Some(timeout.max(Duration::from_millis(1))))
    }

    /// Shuts the connection down, which wakes threads that are blocked on it.
    pub fn shutdown(&self) {
        // An error means that it is closed already.
        let _ = self.socket().shutdown(Shutdown::Both);
    }
}

/// True if a read or write timed out.
pub(crate) fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut)
}

fn expand_home(path: &Path) -> PathBuf {
    path.strip_prefix("~").ok().and_then(|rest| Some(std::env::home_dir()?.join(rest))).unwrap_or_else(|| path.into())
}

fn connect_tcp(address: SocketAddr, timeout: Duration, watch: &mut dyn FnMut(Stream)) -> io::Result<TcpStream> {
    let address = SockAddr::from(address);
    let socket = Socket::new(address.domain(), Type::STREAM, None)?;
    // On Linux a shutdown also ends a connect. Without a free descriptor, only the timeout does.
    socket.try_clone().into_iter().map(|socket| Stream::Tcp(socket.into())).for_each(watch);
    socket.connect_timeout(&address, timeout)?;
    let stream = TcpStream::from(socket);
    if is_connected_to_itself(&stream) {
        return Err(undo_self_connection(stream));
    }
    // Requests are batched before they are written, so Nagle's algorithm would only add latency.
    stream.set_nodelay(true)?;
    Ok(stream)
}

fn is_connected_to_itself(stream: &TcpStream) -> bool {
    matches!((stream.local_addr(), stream.peer_addr()), (Ok(here), Ok(there)) if here == there)
}

/// Resets a TCP self-connection. A connect to an unused port in the ephemeral range may get that same port as its
/// source, and the socket then connects to itself. Kept open or closed normally, it would stop the server from binding
/// the port. Closing it with one unread byte resets it and frees the port.
fn undo_self_connection(stream: TcpStream) -> io::Error {
    let _ = (&stream).write_all(&[0]);
    let _ = stream.peek(&mut [0]);
    io::Error::from(io::ErrorKind::ConnectionRefused)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_os = "linux")]
    fn shutdown_ends_a_connect_to_a_silent_address() {
        let listener = Socket::new(socket2::Domain::IPV4, Type::STREAM, None).unwrap();
        listener.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
        listener.listen(0).unwrap();
        let address = listener.local_addr().unwrap().as_socket().unwrap();
        // With its backlog full, the listener drops further connects.
        let _waiting = TcpStream::connect(address).unwrap();
        let shut_down_once_begun = |handle: Stream| {
            let Stream::Tcp(socket) = &handle else { unreachable!() };
            while socket.local_addr().unwrap().port() == 0 {
                std::thread::yield_now();
            }
            handle.shutdown();
        };
        let mut before = |handle: Stream| handle.shutdown();
        let mut during = |handle| drop(std::thread::spawn(move || shut_down_once_begun(handle)));
        for watch in [&mut before as &mut dyn FnMut(Stream), &mut during] {
            assert!(!is_timeout(&connect_tcp(address, Duration::from_secs(20), watch).unwrap_err()));
        }
    }

    #[test]
    fn self_connection_is_refused_and_frees_its_port() {
        let socket = Socket::new(socket2::Domain::IPV4, Type::STREAM, None).unwrap();
        // On a host that no parallel test uses, so that none takes the port once it is free.
        socket.bind(&SocketAddr::from(([127, 0, 0, 3], 0)).into()).unwrap();
        let address = socket.local_addr().unwrap();
        socket.connect(&address).unwrap();
        let stream = TcpStream::from(socket);
        assert!(is_connected_to_itself(&stream));
        assert_eq!(undo_self_connection(stream).kind(), io::ErrorKind::ConnectionRefused);
        let listener = std::net::TcpListener::bind(address.as_socket().unwrap()).unwrap();
        assert!(!is_connected_to_itself(&TcpStream::connect(listener.local_addr().unwrap()).unwrap()));
    }
}
