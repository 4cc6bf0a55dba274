//! The server that a load runs against.

use seriatim_client::{Address, Tls, Token};

/// A server's address and connection security.
#[derive(Clone, Debug)]
pub struct Target {
    /// The server's address.
    pub address: Address,
    /// The authentication token, sent in every hello.
    pub token: Option<Token>,
    /// The TLS configuration; `None` for plaintext.
    pub tls: Option<Tls>,
}

impl From<Address> for Target {
    /// A server without authentication or TLS.
    fn from(address: Address) -> Target {
        Target { address, token: None, tls: None }
    }
}

impl From<&Address> for Target {
    fn from(address: &Address) -> Target {
        address.clone().into()
    }
}

impl From<&Target> for Target {
    fn from(target: &Target) -> Target {
        target.clone()
    }
}
