//! Ports that outlast the servers that listen on them.
//!
//! The port of a server that listened on port 0 is free once the server stops, and any parallel test may get it. The restart
//! then fails, or a client that should be refused reaches another server.

use std::io;
use std::net::SocketAddr;

use socket2::{Domain, Socket, Type};

/// A reserved loopback port: a socket with `SO_REUSEADDR` that is bound, and does not listen.
///
/// Linux gives such a port to no `bind` to port 0 and to no `connect`, and refuses connections to it. A server that sets
/// `SO_REUSEADDR`, as nearly all do, can listen there any number of times.
#[derive(Debug)]
pub struct Port {
    address: SocketAddr,
    _socket: Socket,
}

impl Port {
    /// Reserves a free port until this is dropped.
    pub fn reserve() -> io::Result<Port> {
        let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
        socket.set_reuse_address(true)?;
        socket.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into())?;
        Ok(Port { address: socket.local_addr()?.as_socket().expect("an IP socket"), _socket: socket })
    }

    /// The address to listen on.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// The same, reserved until the process ends. That takes a file descriptor.
    pub fn keep(self) -> SocketAddr {
        std::mem::ManuallyDrop::new(self).address
    }
}
