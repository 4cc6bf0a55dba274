//! TLS settings of a client.

use std::fmt;
use std::io;
use std::sync::Arc;

use rustls::pki_types::{ServerName, pem};
use rustls::{ClientConfig, ClientConnection};
use seriatim_files::tls;

/// TLS settings: the certificates that the client trusts.
#[derive(Clone)]
pub struct Tls {
    config: Arc<ClientConfig>,
    /// The `host:port` that certificates are checked against, instead of the one that is connected to.
    address: Option<Arc<str>>,
}

/// The trusted certificates could not be loaded.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// The input is damaged or holds no certificate. The error never quotes the input.
    #[error("cannot read certificates: {0}")]
    Pem(#[from] pem::Error),
    /// A certificate is invalid.
    #[error(transparent)]
    Certificate(#[from] rustls::Error),
}

impl Tls {
    /// Trusts servers whose certificate is signed by one of these, or is one of these and signed by itself. PEM or DER.
    ///
    /// # Errors
    /// If the input holds no valid certificate.
    pub fn trusting(certificates: &[u8]) -> Result<Tls, TlsError> {
        Ok(Tls { config: Arc::new(tls::client_config(tls::certificates(certificates)?)?), address: None })
    }

    /// Requires certificates that name the host of this `host:port`, whichever address is connected to. For a tunnel, or a
    /// name that the program has looked up itself.
    #[must_use]
    pub fn expecting(self, address: &str) -> Tls {
        Tls { address: Some(address.into()), ..self }
    }

    /// A TLS session for `host:port`, whose certificate must name the host. For programs that run a
    /// [`Session`](crate::Session) over their own sockets.
    ///
    /// # Errors
    /// If the host is not a valid server name.
    pub fn session(&self, address: &str) -> io::Result<ClientConnection> {
        let address = self.address.as_deref().unwrap_or(address);
        let host = address.rsplit_once(':').map_or(address, |(host, _)| host).trim_matches(['[', ']']);
        let name = ServerName::try_from(host.strip_suffix('.').unwrap_or(host).to_owned()).map_err(invalid)?;
        ClientConnection::new(self.config.clone(), name).map_err(invalid)
    }
}

impl fmt::Debug for Tls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Tls(…)")
    }
}

pub(crate) fn invalid(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}
