//! TLS between members. The accepting member presents a certificate; the connecting member authenticates with the
//! cluster secret.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;

use mio::net::TcpStream;
use rustls::pki_types::{ServerName, pem};
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};
use seriatim_files::tls::{certificates, client_config};

use super::channel::Socket;
use crate::transport::tls::{Identity, IdentityError, read_file};

/// TLS settings for connections between members.
#[derive(Clone)]
pub struct PeerTls {
    identity: Identity,
    trust: Arc<ClientConfig>,
}

impl PeerTls {
    /// Presents `identity` on incoming connections. Outgoing connections require a certificate that names the host, and
    /// that is signed by one of the `authorities` (a PEM or DER file) or is self-signed and one of them.
    ///
    /// # Errors
    /// If there is no certificate in that file.
    pub fn new(identity: Identity, authorities: &Path) -> Result<PeerTls, IdentityError> {
        let mut trusted = read_file(authorities, certificates)?;
        let found = trusted.len();
        trusted.retain(|certificate| RootCertStore::empty().add(certificate.clone()).is_ok());
        if trusted.len() < found {
            tracing::warn!(
                "{}: skipped damaged certificates: {} of {found}",
                authorities.display(),
                found - trusted.len()
            );
        }
        let none_left = |_| IdentityError::Pem { file: authorities.to_owned(), source: pem::Error::NoItemsFound };
        Ok(PeerTls { identity, trust: Arc::new(client_config(trusted).map_err(none_left)?) })
    }

    pub(super) fn accepted(&self, socket: TcpStream) -> io::Result<Socket> {
        self.identity.accept(socket).map(Box::new).map(Socket::Accepted)
    }

    /// Starts TLS on an outgoing socket to this `host:port`.
    pub(super) fn dialled(&self, socket: TcpStream, address: &str) -> io::Result<Socket> {
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        let name = ServerName::try_from(host.to_owned()).map_err(io::Error::other)?;
        let session = ClientConnection::new(self.trust.clone(), name).map_err(io::Error::other)?;
        Ok(Socket::Dialled(Box::new(StreamOwned::new(session, socket))))
    }
}

/// Never prints the key.
impl fmt::Debug for PeerTls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PeerTls(…)")
    }
}
