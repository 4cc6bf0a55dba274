//! Blocking TCP, TLS and Unix sockets behind one type.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::time::{Duration, Instant};

use crate::config::address::Address;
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
    pub fn connect(address: &Address, options: &ClientOptions) -> io::Result<Stream> {
        let timeout = options.connect_timeout;
        match address {
            Address::Tcp(address) => {
                let socket = connect_tcp(address, timeout)?;
                #[cfg(feature = "tls")]
                if let Some(tls) = &options.tls {
                    return TlsStream::connect(socket, address, tls, timeout).map(Box::new).map(Stream::Tls);
                }
                Ok(Stream::Tcp(socket))
            }
            // A Unix socket connects or is refused at once.
            Address::Unix(path) => UnixStream::connect(path).map(Stream::Unix),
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

    pub fn write_all(&self, bytes: &[u8]) -> io::Result<()> {
        match self {
            Stream::Tcp(stream) => (&*stream).write_all(bytes),
            #[cfg(feature = "tls")]
            Stream::Tls(stream) => stream.write_all(bytes),
            Stream::Unix(stream) => (&*stream).write_all(bytes),
        }
    }

    /// A read that takes longer fails with `WouldBlock` or `TimedOut`.
    pub fn set_read_timeout(&self, timeout: Duration) -> io::Result<()> {
        let timeout = Some(timeout.max(Duration::from_millis(1)));
        match self {
            Stream::Tcp(stream) => stream.set_read_timeout(timeout),
            #[cfg(feature = "tls")]
            Stream::Tls(stream) => stream.socket.set_read_timeout(timeout),
            Stream::Unix(stream) => stream.set_read_timeout(timeout),
        }
    }

    /// As [`Stream::set_read_timeout`], for writes.
    pub fn set_write_timeout(&self, timeout: Duration) -> io::Result<()> {
        let timeout = Some(timeout.max(Duration::from_millis(1)));
        match self {
            Stream::Tcp(stream) => stream.set_write_timeout(timeout),
            #[cfg(feature = "tls")]
            Stream::Tls(stream) => stream.socket.set_write_timeout(timeout),
            Stream::Unix(stream) => stream.set_write_timeout(timeout),
        }
    }

    /// Shuts the connection down, which wakes threads that are blocked on it.
    pub fn shutdown(&self) {
        // An error means that it is closed already.
        let _ = match self {
            Stream::Tcp(stream) => stream.shutdown(Shutdown::Both),
            #[cfg(feature = "tls")]
            Stream::Tls(stream) => stream.socket.shutdown(Shutdown::Both),
            Stream::Unix(stream) => stream.shutdown(Shutdown::Both),
        };
    }
}

/// True if a read or write timed out.
pub(crate) fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut)
}

/// Tries every address that the host has, within one timeout.
fn connect_tcp(address: &str, timeout: Duration) -> io::Result<TcpStream> {
    let deadline = Instant::now() + timeout;
    let mut last = None;
    for address in address.to_socket_addrs()? {
        let left = deadline.saturating_duration_since(Instant::now()).max(Duration::from_millis(1));
        match TcpStream::connect_timeout(&address, left) {
            Ok(stream) if is_connected_to_itself(&stream) => last = Some(undo_self_connection(stream)),
            Ok(stream) => {
                // Requests are batched before they are written, so Nagle's algorithm would only add latency.
                stream.set_nodelay(true)?;
                return Ok(stream);
            }
            Err(error) => last = Some(error),
        }
    }
    Err(last.unwrap_or_else(|| io::Error::new(io::ErrorKind::NotFound, "the host has no address")))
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
    use std::net::SocketAddr;

    use super::*;

    #[test]
    fn self_connection_is_refused_and_frees_its_port() {
        let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::STREAM, None).unwrap();
        socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
        let address = socket.local_addr().unwrap();
        socket.connect(&address).unwrap();
        let stream = TcpStream::from(socket);
        assert!(is_connected_to_itself(&stream));
        assert_eq!(undo_self_connection(stream).kind(), io::ErrorKind::ConnectionRefused);
        let listener = std::net::TcpListener::bind(address.as_socket().unwrap()).unwrap();
        assert!(!is_connected_to_itself(&TcpStream::connect(listener.local_addr().unwrap()).unwrap()));
    }
}
