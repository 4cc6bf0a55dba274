//! A socket between two members, encrypted or not, and the bytes that it has not taken yet.

use std::io::{self, Read, Write};
use std::time::Duration;

use mio::net::TcpStream;
use mio::{Interest, Registry, Token};
use rustix::net::sockopt;
use socket2::SockRef;

#[cfg(feature = "tls")]
use crate::transport::tls::TlsStream;

/// What was sent may go unacknowledged for so long, and a silent member is asked so long whether it is there: 2 s.
/// One that takes nothing for that long counts as gone as well, and is dialled anew.
const SILENCE_MAX: Duration = Duration::from_secs(2);
/// It is asked every second.
const SILENCE_ASKED_EVERY: Duration = Duration::from_secs(1);
/// Bytes that the system takes ahead of the line: 128 KiB. Nothing can overtake what is in its buffer, which left alone
/// grows to 4 MiB.
const AHEAD_OF_LINE: u32 = 128 << 10;
/// What an empty buffer keeps of its memory at most: 512 KiB.
const KEPT_BYTES: usize = 512 << 10;

/// See the head of this file.
pub(super) struct Channel {
    /// What its events are told by. None has the token of another, not even of one that is gone.
    pub token: Token,
    /// There may be something to read or room to write.
    pub is_ready: bool,
    socket: Socket,
    /// The socket took less than it was offered, and has not said that there is room again.
    is_full: bool,
    /// Bytes to send; the first `gone` of them have left.
    pub out: Vec<u8>,
    gone: usize,
    /// What has come of the words that are waited for.
    words: Vec<u8>,
}

impl Channel {
    /// Takes a socket, connected or about to be, and has `wrap` encrypt it. Its events end with it.
    pub fn open(
        mut socket: TcpStream,
        token: Token,
        registry: &Registry,
        wrap: impl FnOnce(TcpStream) -> io::Result<Socket>,
    ) -> io::Result<Channel> {
        socket.set_nodelay(true)?;
        sockopt::set_socket_keepalive(&socket, true)?;
        sockopt::set_tcp_keepidle(&socket, SILENCE_ASKED_EVERY)?;
        sockopt::set_tcp_keepintvl(&socket, SILENCE_ASKED_EVERY)?;
        sockopt::set_tcp_user_timeout(&socket, SILENCE_MAX.as_millis() as u32)?;
        SockRef::from(&socket).set_tcp_notsent_lowat(AHEAD_OF_LINE)?;
        registry.register(&mut socket, token, Interest::READABLE | Interest::WRITABLE)?;
        let (socket, out, words) = (wrap(socket)?, Vec::new(), Vec::new());
        Ok(Channel { token, is_ready: true, socket, is_full: false, out, gone: 0, words })
    }

    /// An event of the socket has come.
    pub fn wake(&mut self) {
        (self.is_ready, self.is_full) = (true, false);
    }

    /// Sends what there is to send; true if all of it has left.
    pub fn flush(&mut self) -> io::Result<bool> {
        while !self.is_full {
            let written = match &self.out[self.gone..] {
                // TLS may hold some back.
                [] => self.socket.flush().map(|()| None),
                rest => self.socket.write(rest).map(Some),
            };
            match written {
                Ok(None) => break,
                Ok(Some(0)) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(Some(count)) => self.gone += count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.is_full = true,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        if self.is_full {
            return Ok(false);
        }
        self.gone = 0;
        self.out.clear();
        self.out.shrink_to(KEPT_BYTES);
        Ok(true)
    }

    /// The next `count` bytes, and not one more; `None` until all of them have come.
    pub fn words(&mut self, count: usize) -> io::Result<Option<Vec<u8>>> {
        while self.words.len() < count {
            let mut room = [0; 128];
            let wanted = room.len().min(count - self.words.len());
            match self.read(&mut room[..wanted]) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(count) => self.words.extend_from_slice(&room[..count]),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(None),
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Some(std::mem::take(&mut self.words)))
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
}

impl Read for Socket {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        match self {
            Socket::Plain(socket) => socket.read(into),
            #[cfg(feature = "tls")]
            Socket::Accepted(socket) => socket.read(into),
            #[cfg(feature = "tls")]
            Socket::Dialled(socket) => socket.read(into),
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
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Socket::Plain(_) => Ok(()),
            #[cfg(feature = "tls")]
            Socket::Accepted(socket) => socket.flush(),
            #[cfg(feature = "tls")]
            Socket::Dialled(socket) => socket.flush(),
        }
    }
}
