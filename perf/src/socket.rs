//! TCP, TLS and Unix sockets: blocking during setup, non-blocking under load.

use std::io::{self, Read, Write};
use std::net::{self, ToSocketAddrs};
use std::os::unix;
use std::time::{Duration, Instant};

use mio::event::Source;
use mio::{Interest, Registry, Token};
use rustls::{ClientConnection, StreamOwned};
use seriatim_client::Address;

use crate::target::Target;

/// A socket that blocks.
#[derive(Debug)]
pub(crate) enum Blocking {
    Tcp(net::TcpStream),
    Tls(Box<StreamOwned<ClientConnection, net::TcpStream>>),
    Unix(unix::net::UnixStream),
}

impl Blocking {
    /// Connects; over TCP every address of the host is tried, within one timeout.
    pub fn connect(target: &Target, timeout: Duration) -> io::Result<Blocking> {
        match &target.address {
            Address::Tcp(address) => {
                let stream = connect_tcp(address, timeout)?;
                match &target.tls {
                    // The TLS handshake happens at the first write.
                    Some(tls) => Ok(Blocking::Tls(Box::new(StreamOwned::new(tls.session(address)?, stream)))),
                    None => Ok(Blocking::Tcp(stream)),
                }
            }
            // A Unix socket connects or is refused at once.
            Address::Unix(path) => unix::net::UnixStream::connect(path).map(Blocking::Unix),
        }
    }

    pub fn set_read_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
        match self {
            Blocking::Tcp(stream) => stream.set_read_timeout(timeout),
            Blocking::Tls(stream) => stream.sock.set_read_timeout(timeout),
            Blocking::Unix(stream) => stream.set_read_timeout(timeout),
        }
    }

    pub fn into_polled(self) -> io::Result<Socket> {
        match self {
            Blocking::Tcp(stream) => {
                stream.set_nonblocking(true)?;
                Ok(Socket::Tcp(mio::net::TcpStream::from_std(stream)))
            }
            Blocking::Tls(stream) => {
                let (session, stream) = stream.into_parts();
                stream.set_nonblocking(true)?;
                Ok(Socket::Tls(Box::new(StreamOwned::new(session, mio::net::TcpStream::from_std(stream)))))
            }
            Blocking::Unix(stream) => {
                stream.set_nonblocking(true)?;
                Ok(Socket::Unix(mio::net::UnixStream::from_std(stream)))
            }
        }
    }
}

fn connect_tcp(address: &str, timeout: Duration) -> io::Result<net::TcpStream> {
    let deadline = Instant::now() + timeout;
    let mut last = None;
    for address in address.to_socket_addrs()? {
        let left = deadline.saturating_duration_since(Instant::now()).max(Duration::from_millis(1));
        match net::TcpStream::connect_timeout(&address, left) {
            Ok(stream) => {
                stream.set_nodelay(true)?;
                return Ok(stream);
            }
            Err(error) => last = Some(error),
        }
    }
    Err(last.unwrap_or_else(|| io::Error::new(io::ErrorKind::NotFound, "the host has no address")))
}

impl Read for Blocking {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self {
            Blocking::Tcp(stream) => stream.read(into),
            Blocking::Tls(stream) => stream.read(into),
            Blocking::Unix(stream) => stream.read(into),
        }
    }
}

impl Write for Blocking {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Blocking::Tcp(stream) => stream.write(bytes),
            Blocking::Tls(stream) => stream.write(bytes),
            Blocking::Unix(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Blocking::Tls(stream) => stream.flush(),
            _ => Ok(()),
        }
    }
}

/// A socket that is polled.
#[derive(Debug)]
pub(crate) enum Socket {
    Tcp(mio::net::TcpStream),
    Tls(Box<StreamOwned<ClientConnection, mio::net::TcpStream>>),
    Unix(mio::net::UnixStream),
}

impl Read for Socket {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self {
            Socket::Tcp(stream) => stream.read(into),
            Socket::Tls(stream) => stream.read(into),
            Socket::Unix(stream) => stream.read(into),
        }
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Socket::Tcp(stream) => stream.write(bytes),
            Socket::Tls(stream) => stream.write(bytes),
            Socket::Unix(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Socket {
    /// Whether a short read means that no input is left. Not so with TLS, which returns one record at a time.
    pub fn is_emptied_by_a_short_read(&self) -> bool {
        !matches!(self, Socket::Tls(_))
    }

    /// Registers for edge-triggered read and write events.
    pub fn register(&mut self, registry: &Registry, token: Token) -> io::Result<()> {
        let source: &mut dyn Source = match self {
            Socket::Tcp(stream) => stream,
            Socket::Tls(stream) => &mut stream.sock,
            Socket::Unix(stream) => stream,
        };
        source.register(registry, token, Interest::READABLE | Interest::WRITABLE)
    }
}
