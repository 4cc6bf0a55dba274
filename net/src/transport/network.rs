//! The pipeline's interface to the network.
//!
//! The pipeline reaches sockets through this trait alone, so the simulation runs the same pipeline over a network that
//! exists only in memory.

use std::any::Any;
use std::io;
use std::os::fd::RawFd;
use std::time::Duration;

use seriatim_wire::FrameBuffer;

/// ID of a connection. A network never reuses one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ConnectionId(pub u64);

/// A readiness event.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum NetworkEvent {
    /// A connection was accepted.
    Opened(ConnectionId),
    /// Input or end of stream may be available.
    Readable(ConnectionId),
    /// The connection may accept output again.
    Writable(ConnectionId),
}

/// The result of a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadOutcome {
    /// Everything that had arrived was read.
    Drained,
    /// The limit was reached; there may be more.
    More,
    /// The client closed its side, or the connection broke. Bytes read before that are valid.
    Closed,
}

/// A socket on its way between two networks of one kind.
pub struct Detached(pub(crate) Box<dyn Any + Send>);

/// A set of non-blocking byte-stream connections.
pub trait Network {
    /// Waits at most `timeout` for events and appends them to `events`. Also returns on a log completion or a stop
    /// request.
    fn poll(&mut self, timeout: Option<Duration>, events: &mut Vec<NetworkEvent>) -> io::Result<()>;

    /// Appends up to about `max` arrived bytes to `into`.
    fn read(&mut self, id: ConnectionId, into: &mut FrameBuffer, max: usize) -> ReadOutcome;

    /// Writes without blocking and returns the number of bytes accepted. An error means that the connection is broken.
    fn write(&mut self, id: ConnectionId, bytes: &[u8]) -> io::Result<usize>;

    /// Ends a connection.
    fn close(&mut self, id: ConnectionId);

    /// Makes `poll` also return when `fd` becomes readable. Used for log completions and messages from other members.
    ///
    /// # Errors
    /// If the descriptor cannot be registered.
    fn watch(&mut self, _fd: RawFd) -> io::Result<()> {
        Ok(())
    }

    /// Whether a connection came to the listener for Apache Tephra's clients.
    #[doc(hidden)]
    fn is_tephra(&self, _id: ConnectionId) -> bool {
        false
    }

    /// Takes a connection's socket out for another thread, and keeps its ID reserved. `None` if sockets cannot move.
    #[doc(hidden)]
    fn detach(&mut self, _id: ConnectionId) -> Option<Detached> {
        None
    }

    /// Puts a detached socket in. After an error it raises no events, and must be closed.
    #[doc(hidden)]
    fn attach(&mut self, _socket: Detached) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

/// For programs that choose the implementation at startup.
impl Network for Box<dyn Network + Send> {
    fn poll(&mut self, timeout: Option<Duration>, events: &mut Vec<NetworkEvent>) -> io::Result<()> {
        (**self).poll(timeout, events)
    }

    fn read(&mut self, id: ConnectionId, into: &mut FrameBuffer, max: usize) -> ReadOutcome {
        (**self).read(id, into, max)
    }

    fn write(&mut self, id: ConnectionId, bytes: &[u8]) -> io::Result<usize> {
        (**self).write(id, bytes)
    }

    fn close(&mut self, id: ConnectionId) {
        (**self).close(id);
    }

    fn watch(&mut self, fd: RawFd) -> io::Result<()> {
        (**self).watch(fd)
    }

    fn is_tephra(&self, id: ConnectionId) -> bool {
        (**self).is_tephra(id)
    }

    fn detach(&mut self, id: ConnectionId) -> Option<Detached> {
        (**self).detach(id)
    }

    fn attach(&mut self, socket: Detached) -> io::Result<()> {
        (**self).attach(socket)
    }
}
