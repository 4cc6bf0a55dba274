//! Settings of the connections between members.

use std::io;

use mio::net::TcpStream;

use super::channel::Socket;
use super::handshake::PeerSecret;
#[cfg(feature = "tls")]
use super::tls::PeerTls;

/// Authentication and encryption between members.
#[derive(Clone, Debug, Default)]
pub struct PeerOptions {
    /// The cluster secret. Without it, any process that reaches the port can act as a member. The secret itself is
    /// never sent, but without TLS an attacker on the network path can read and change messages.
    pub secret: Option<PeerSecret>,
    /// TLS settings. Either all members use TLS or none does.
    #[cfg(feature = "tls")]
    pub tls: Option<PeerTls>,
}

impl PeerOptions {
    /// Whether members are authenticated. If not, the port should listen on loopback only.
    pub fn is_guarded(&self) -> bool {
        self.secret.is_some()
    }

    pub(super) fn accepted(&self, socket: TcpStream) -> io::Result<Socket> {
        #[cfg(feature = "tls")]
        if let Some(tls) = &self.tls {
            return tls.accepted(socket);
        }
        Ok(Socket::Plain(socket))
    }

    #[cfg_attr(not(feature = "tls"), expect(unused_variables, reason = "only a certificate names a host"))]
    pub(super) fn dialled(&self, socket: TcpStream, address: &str) -> io::Result<Socket> {
        #[cfg(feature = "tls")]
        if let Some(tls) = &self.tls {
            return tls.dialled(socket, address);
        }
        Ok(Socket::Plain(socket))
    }
}
