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
use seriatim_wire::FrameBuffer;

use crate::error::Error;
use crate::tally::Tally;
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

    /// Reads until a non-blocking socket is empty.
    pub(crate) fn read_all(&mut self, input: &mut FrameBuffer, tally: &mut Tally) -> Result<(), Error> {
        // TLS returns one record at a time. Otherwise a short read has emptied the socket, and the next arrival makes an event.
        let is_emptied_by_a_short_read = !matches!(self, Socket::Tls(_));
        loop {
            let buffer = input.room();
            let wanted = buffer.len();
            match self.read(buffer) {
                Ok(0) => return Err(Error::Closed),
                Ok(count) => {
                    input.filled(count);
                    tally.received(count as u64);
                    if count < wanted && is_emptied_by_a_short_read {
                        return Ok(());
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(source) => return Err(Error::Io { what: "read from the server", source }),
            }
        }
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

/// Encoded requests on their way to a non-blocking socket.
#[derive(Debug, Default)]
pub(crate) struct Output {
    bytes: Vec<u8>,
    sent: usize,
}

impl Output {
    pub fn is_sent(&self) -> bool {
        self.sent == self.bytes.len()
    }

    /// Writes until the socket would block; the rest waits for the next writable event. Whenever all bytes are sent, `replace`
    /// replaces them with the next requests.
    pub fn write(
        &mut self,
        socket: &mut Socket,
        tally: &mut Tally,
        mut replace: impl FnMut(&mut Vec<u8>),
    ) -> Result<(), Error> {
        loop {
            if self.is_sent() {
                self.sent = 0;
                replace(&mut self.bytes);
            }
            if self.bytes.is_empty() {
                return Ok(());
            }
            match socket.write(&self.bytes[self.sent..]) {
                Ok(0) => return Err(Error::Closed),
                Ok(count) => {
                    self.sent += count;
                    tally.sent(count as u64);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(source) => return Err(Error::Io { what: "write to the server", source }),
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
