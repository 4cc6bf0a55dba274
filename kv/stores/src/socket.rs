//! Sockets to store servers, set up so that an abandoned request is not delivered later.
//!
//! A write that reaches the server long after the client gave up could bring back a version that was rolled back. By
//! default, Linux retransmits the data of a closed TCP connection for over 100 s. With `SO_LINGER` at zero, Linux
//! discards the data when the socket is closed, also if the process is killed. `TCP_USER_TIMEOUT` covers sockets that
//! stay open, because the process is stopped or a forked child has inherited them.
//!
//! A NAT or a load balancer forgets a connection that stays idle, and tells neither end. Keepalives prevent that.

use std::io;
use std::mem::MaybeUninit;
use std::net::ToSocketAddrs;
use std::time::Duration;

use socket2::{SockAddr, Socket, TcpKeepalive, Type};

/// Time limit for connecting to one address, and for one request.
pub(super) const TIMEOUT: Duration = Duration::from_secs(5);
/// The idle time before the first keepalive. The shortest idle limits of common load balancers are about a minute.
pub(super) const KEEPALIVE_AFTER: Duration = Duration::from_secs(30);

/// Resolves a host name. Every new connection resolves the name again, because after a failover the name may point to
/// another server.
pub(super) fn resolve(host: &str, port: u16) -> io::Result<Vec<SockAddr>> {
    Ok((host, port).to_socket_addrs()?.map(SockAddr::from).collect())
}

/// Connects a blocking TCP or Unix socket.
pub(super) fn connect(address: &SockAddr, timeout: Duration) -> io::Result<Socket> {
    let socket = Socket::new(address.domain(), Type::STREAM, None)?;
    if address.is_unix() {
        // On a Unix socket, the write timeout also limits how long `connect` waits for a server whose backlog is full.
        socket.set_write_timeout(Some(timeout))?;
        socket.connect(address)?;
    } else {
        socket.connect_timeout(address, timeout)?;
        socket.set_tcp_nodelay(true)?;
        socket.set_linger(Some(Duration::ZERO))?;
        socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE_AFTER).with_interval(TIMEOUT))?;
        #[cfg(target_os = "linux")]
        socket.set_tcp_user_timeout(Some(TIMEOUT))?;
    }
    Ok(socket)
}

/// True if the server has neither closed an idle connection nor sent anything on it. Does not block.
pub(super) fn is_quiet(socket: &Socket) -> bool {
    let peeked = socket.recv_with_flags(&mut [MaybeUninit::uninit()], libc::MSG_PEEK | libc::MSG_DONTWAIT);
    peeked.is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock)
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn idle_socket_sends_keepalives() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = connect(&listener.local_addr().unwrap().into(), TIMEOUT).unwrap();
        assert!(socket.keepalive().unwrap());
        assert_eq!(socket.tcp_keepalive_time().unwrap(), Duration::from_secs(30));
    }

    #[test]
    fn closed_socket_discards_unsent_data() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = connect(&listener.local_addr().unwrap().into(), TIMEOUT).unwrap();
        let (mut server, _) = listener.accept().unwrap();
        assert_eq!(socket.tcp_user_timeout().unwrap(), Some(TIMEOUT));
        socket.set_nonblocking(true).unwrap();
        let sent: usize = std::iter::from_fn(|| socket.send(&[0; 65_536]).ok()).sum();
        drop(socket);
        let mut received = Vec::new();
        let end = io::Read::read_to_end(&mut server, &mut received);
        assert_eq!(end.unwrap_err().kind(), io::ErrorKind::ConnectionReset);
        assert!(received.len() < sent);
    }
}
