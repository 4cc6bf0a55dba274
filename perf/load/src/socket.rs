//! TCP, TLS and Unix sockets: blocking during setup, non-blocking under load.

use std::io::{self, Read, Write};
use std::net::{self, ToSocketAddrs};
use std::os::fd::{AsFd, AsRawFd};
use std::os::unix;
use std::time::{Duration, Instant};

use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use rustls::{ClientConnection, StreamOwned};
use seriatim_client::Address;

use crate::target::Target;

/// A socket that blocks until it is registered with a poll.
#[derive(Debug)]
pub enum Socket {
    Tcp(net::TcpStream),
    Tls(Box<StreamOwned<ClientConnection, net::TcpStream>>),
    Unix(unix::net::UnixStream),
}

impl Socket {
    /// Connects; over TCP every address of the host is tried, within one timeout.
    pub fn connect(target: &Target, timeout: Duration) -> io::Result<Socket> {
        match &target.address {
            Address::Tcp(address) => {
                let stream = connect_tcp(address, timeout)?;
                match &target.tls {
                    // The TLS handshake happens at the first write.
                    Some(tls) => Ok(Socket::Tls(Box::new(StreamOwned::new(tls.session(address)?, stream)))),
                    None => Ok(Socket::Tcp(stream)),
                }
            }
            // A Unix socket connects or is refused at once.
            Address::Unix(path) => unix::net::UnixStream::connect(path).map(Socket::Unix),
        }
    }

    pub fn set_read_timeout(&self, timeout: Option<Duration>) -> io::Result<()> {
        match self {
            Socket::Tcp(stream) => stream.set_read_timeout(timeout),
            Socket::Tls(stream) => stream.sock.set_read_timeout(timeout),
            Socket::Unix(stream) => stream.set_read_timeout(timeout),
        }
    }

    /// Whether a short read means that no input is left. Not so with TLS, which returns one record at a time.
    pub fn is_emptied_by_a_short_read(&self) -> bool {
        !matches!(self, Socket::Tls(_))
    }

    /// Makes the socket non-blocking, and registers it for edge-triggered read and write events.
    pub fn register(&self, registry: &Registry, token: Token) -> io::Result<()> {
        let socket = match self {
            Socket::Tcp(stream) => stream.as_fd(),
            Socket::Tls(stream) => stream.sock.as_fd(),
            Socket::Unix(stream) => stream.as_fd(),
        };
        rustix::io::ioctl_fionbio(socket, true)?;
        registry.register(&mut SourceFd(&socket.as_raw_fd()), token, Interest::READABLE | Interest::WRITABLE)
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
        match self {
            Socket::Tls(stream) => stream.flush(),
            _ => Ok(()),
        }
    }
}
