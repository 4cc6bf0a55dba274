//! Settings of the connections between members.

use std::io;

use mio::net::TcpStream;

use super::channel::Socket;
use super::handshake::PeerSecret;
#[cfg(feature = "tls")]
use super::tls::PeerTls;
#[cfg(feature = "tls")]
use crate::transport::tls::Identity;

/// Authentication and encryption between members.
#[derive(Clone, Debug, Default)]
pub struct PeerOptions {
    /// The cluster secret. Without it, any process that reaches the port can act as a member. The secret itself is
    /// never sent, but without TLS an attacker on the network path can read and change messages.
    pub secret: Option<PeerSecret>,
    /// TLS settings. A member sends only on the connections that it has dialled, so with them it sends nothing in plain text.
    #[cfg(feature = "tls")]
    pub tls: Option<PeerTls>,
    /// Accepts connections both in plain text and with TLS under this certificate, whatever `tls` says. While all members
    /// do so, each can turn `tls` on by itself.
    #[cfg(feature = "tls")]
    pub accepts_both: Option<Identity>,
}

impl PeerOptions {
    /// Whether members are authenticated, and their traffic is encrypted.
    pub fn is_guarded(&self) -> bool {
        #[cfg(feature = "tls")]
        let is_encrypted = self.tls.is_some() && self.accepts_both.is_none();
        #[cfg(not(feature = "tls"))]
        let is_encrypted = false;
        is_encrypted && self.secret.is_some()
    }

    pub(super) fn accepted(&self, socket: TcpStream) -> io::Result<Socket> {
        #[cfg(feature = "tls")]
        if let Some(identity) = &self.accepts_both {
            return Ok(Socket::Undecided(Some((socket, identity.clone()))));
        }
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
