//! A plain or TLS socket between two members, with its output buffer.

use std::io::{self, Read, Write};
use std::time::Duration;

use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use rustix::net::sockopt;
use socket2::SockRef;

#[cfg(feature = "tls")]
use crate::transport::tls::{Identity, TlsStream};

/// TCP user timeout for unacknowledged data and keepalive probes: 2 s. A member that reads nothing for this long is
/// also disconnected, and then dialled again.
const USER_TIMEOUT: Duration = Duration::from_secs(2);
/// Interval of keepalive probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
/// Limit of unsent bytes in the kernel: 128 KiB. No message can overtake that buffer, which by default grows to 4 MiB.
const KERNEL_UNSENT_MAX: u32 = 128 << 10;
/// Maximum capacity that an empty buffer keeps: 512 KiB.
const KEPT_BYTES: usize = 512 << 10;
/// The first byte of a TLS handshake. A member's hello in plain text starts with a letter.
#[cfg(feature = "tls")]
const TLS_HANDSHAKE: u8 = 22;

/// A socket with its buffers and readiness.
pub(super) struct Channel {
    /// Its mio token, which is never reused.
    pub token: Token,
    /// The socket may be readable or writable.
    pub is_ready: bool,
    socket: Socket,
    /// A write would have blocked, and no event has arrived since.
    is_full: bool,
    /// Output, of which the first `sent` bytes are sent.
    pub out: Vec<u8>,
    sent: usize,
    /// The received part of the next handshake message.
    handshake_input: Vec<u8>,
}

impl Channel {
    /// Registers a connected or connecting socket. `wrap` adds TLS. Dropping the channel ends the registration.
    pub fn open(
        mut socket: TcpStream,
        token: Token,
        registry: &Registry,
        wrap: impl FnOnce(TcpStream) -> io::Result<Socket>,
    ) -> io::Result<Channel> {
        socket.set_nodelay(true)?;
        sockopt::set_socket_keepalive(&socket, true)?;
        sockopt::set_tcp_keepidle(&socket, KEEPALIVE_INTERVAL)?;
        sockopt::set_tcp_keepintvl(&socket, KEEPALIVE_INTERVAL)?;
        sockopt::set_tcp_user_timeout(&socket, USER_TIMEOUT.as_millis() as u32)?;
        SockRef::from(&socket).set_tcp_notsent_lowat(KERNEL_UNSENT_MAX)?;
        registry.register(&mut socket, token, Interest::READABLE | Interest::WRITABLE)?;
        let (socket, out, handshake_input) = (wrap(socket)?, Vec::new(), Vec::new());
        Ok(Channel { token, is_ready: true, socket, is_full: false, out, sent: 0, handshake_input })
    }

    /// Records a readiness event.
    pub fn wake(&mut self) {
        (self.is_ready, self.is_full) = (true, false);
    }

    /// Writes the buffered output. Returns true if all of it was written.
    pub fn flush(&mut self) -> io::Result<bool> {
        while !self.is_full {
            let written = match &self.out[self.sent..] {
                // TLS may hold some back.
                [] => self.socket.flush().map(|()| None),
                rest => self.socket.write(rest).map(Some),
            };
            match written {
                Ok(None) => break,
                Ok(Some(0)) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(Some(count)) => self.sent += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.is_full = true,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        if self.is_full {
            return Ok(false);
        }
        self.sent = 0;
        self.out.clear();
        self.out.shrink_to(KEPT_BYTES);
        Ok(true)
    }

    /// Reads exactly `count` bytes. Returns `None` until all have arrived.
    pub fn read_handshake(&mut self, count: usize) -> io::Result<Option<Vec<u8>>> {
        while self.handshake_input.len() < count {
            let mut buffer = [0; 128];
            let wanted = buffer.len().min(count - self.handshake_input.len());
            match self.read(&mut buffer[..wanted]) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(count) => self.handshake_input.extend_from_slice(&buffer[..count]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Some(std::mem::take(&mut self.handshake_input)))
    }
}

impl Read for Channel {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        self.socket.read(into)
    }
}

/// A socket, with its encryption if it has any.
pub(super) enum Socket {
    Plain(TcpStream),
    #[cfg(feature = "tls")]
    Accepted(Box<TlsStream>),
    #[cfg(feature = "tls")]
    Dialled(Box<rustls::StreamOwned<rustls::ClientConnection, TcpStream>>),
    /// An accepted socket whose first byte will tell whether the caller uses TLS. `None` after a failure to start TLS.
    #[cfg(feature = "tls")]
    Undecided(Option<(TcpStream, Identity)>),
}

/// Chooses between plain text and TLS. Fails with `WouldBlock` until the caller has sent a byte.
#[cfg(feature = "tls")]
fn decide(undecided: &mut Option<(TcpStream, Identity)>) -> io::Result<Socket> {
    let mut first = [0];
    undecided.as_ref().ok_or(io::ErrorKind::NotConnected)?.0.peek(&mut first)?;
    let (socket, identity) = undecided.take().expect("it was just peeked at");
    match first {
        [TLS_HANDSHAKE] => identity.accept(socket).map(Box::new).map(Socket::Accepted),
        _ => Ok(Socket::Plain(socket)),
    }
}

impl Read for Socket {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self {
            Socket::Plain(socket) => socket.read(into),
            #[cfg(feature = "tls")]
            Socket::Accepted(socket) => socket.read(into),
            #[cfg(feature = "tls")]
            Socket::Dialled(socket) => socket.read(into),
            #[cfg(feature = "tls")]
            Socket::Undecided(undecided) => {
                *self = decide(undecided)?;
                self.read(into)
            }
        }
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Socket::Plain(socket) => socket.write(bytes),
            #[cfg(feature = "tls")]
            Socket::Accepted(socket) => socket.write(bytes),
            #[cfg(feature = "tls")]
            Socket::Dialled(socket) => socket.write(bytes),
            // The caller speaks first, so nothing is ever written here.
            #[cfg(feature = "tls")]
            Socket::Undecided(_) => Err(io::ErrorKind::NotConnected.into()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Socket::Plain(_) => Ok(()),
            #[cfg(feature = "tls")]
            Socket::Accepted(socket) => socket.flush(),
            #[cfg(feature = "tls")]
            Socket::Dialled(socket) => socket.flush(),
            #[cfg(feature = "tls")]
            Socket::Undecided(_) => Ok(()),
        }
    }
}
