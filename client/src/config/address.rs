//! Server addresses, and conversions from the types in which programs hold them.

use std::fmt;
use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpStream, ToSocketAddrs};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use crate::config::options::ClientOptions;
#[cfg(feature = "tls")]
use crate::config::tls::TlsStream;

/// Size of a read buffer.
pub(crate) const READ_BYTES: usize = 64 << 10;

/// The address of one server.
///
/// As text: `host:port`, or `unix:` and a path. A host name is resolved at every connect.
#[derive(Clone, PartialEq, Eq, Debug, Hash)]
pub enum Address {
    /// `host:port`.
    Tcp(String),
    /// Path of a Unix socket.
    Unix(PathBuf),
}

impl From<&str> for Address {
    fn from(text: &str) -> Address {
        match text.strip_prefix("unix:") {
            Some(path) => Address::Unix(path.into()),
            None => Address::Tcp(text.to_owned()),
        }
    }
}

impl From<String> for Address {
    fn from(text: String) -> Address {
        Address::from(text.as_str())
    }
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Address {
        Address::Tcp(address.to_string())
    }
}

impl From<PathBuf> for Address {
    fn from(path: PathBuf) -> Address {
        Address::Unix(path)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Address::Tcp(address) => address.fmt(f),
            Address::Unix(path) => write!(f, "unix:{}", path.display()),
        }
    }
}

/// The addresses of one sequencer: a standalone server, or members of a cluster.
///
/// As text: addresses separated by commas. Pass a socket path that contains a comma as an [`Address`]. Arrays, slices
/// and borrowed vectors convert too, with one address in each element.
#[derive(Clone, PartialEq, Eq, Debug, Hash)]
pub struct Addresses(Vec<Address>);

impl From<Vec<Address>> for Addresses {
    /// An empty list becomes one empty address, to which every connect fails.
    fn from(mut addresses: Vec<Address>) -> Addresses {
        if addresses.is_empty() {
            addresses.push(Address::Tcp(String::new()));
        }
        Addresses(addresses)
    }
}

impl From<Addresses> for Vec<Address> {
    /// The result is never empty.
    fn from(addresses: Addresses) -> Vec<Address> {
        addresses.0
    }
}

impl From<&str> for Addresses {
    fn from(text: &str) -> Addresses {
        let each = text.split(',').map(str::trim).filter(|text| !text.is_empty());
        each.map(Address::from).collect::<Vec<_>>().into()
    }
}

impl From<String> for Addresses {
    fn from(text: String) -> Addresses {
        Addresses::from(text.as_str())
    }
}

impl From<Address> for Addresses {
    fn from(address: Address) -> Addresses {
        Addresses(vec![address])
    }
}

impl From<SocketAddr> for Addresses {
    fn from(address: SocketAddr) -> Addresses {
        Address::from(address).into()
    }
}

impl From<PathBuf> for Addresses {
    fn from(path: PathBuf) -> Addresses {
        Address::from(path).into()
    }
}

impl fmt::Display for Addresses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let each: Vec<String> = self.0.iter().map(Address::to_string).collect();
        f.write_str(&each.join(","))
    }
}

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

    #[test]
    fn addresses_parse_and_print() {
        assert_eq!(Address::from("db:7600"), Address::Tcp("db:7600".into()));
        assert_eq!(Address::from("unix:/run/s.sock"), Address::Unix("/run/s.sock".into()));
        for text in ["[::1]:7600", "unix:/run/s.sock"] {
            assert_eq!(Address::from(text).to_string(), text);
        }
        let three = Addresses::from("a:1, unix:/run/s.sock,,[::1]:2");
        assert_eq!(three.to_string(), "a:1,unix:/run/s.sock,[::1]:2");
        assert_eq!(Vec::from(three)[1], Address::Unix("/run/s.sock".into()));
        assert_eq!(Vec::from(Addresses::from("")), [Address::Tcp(String::new())]);
    }
}
