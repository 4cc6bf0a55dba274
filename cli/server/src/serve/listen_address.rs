//! An address to listen on: `HOST:PORT`, with an IP address or a host name.

use std::net::{SocketAddr, ToSocketAddrs};
use std::str::FromStr;

/// An unresolved address. A failed lookup is not a usage error: a service manager should start the server again.
#[derive(Clone)]
pub struct ListenAddress {
    text: String,
    port: u16,
}

impl FromStr for ListenAddress {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<ListenAddress, Self::Err> {
        let is_name = |host: &str| {
            host.contains(|c: char| c.is_ascii_alphabetic())
                && host.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c))
        };
        let parts = text.rsplit_once(':').filter(|(host, _)| is_name(host) || text.parse::<SocketAddr>().is_ok());
        let port = parts.and_then(|(_, port)| port.parse().ok());
        let port = port.ok_or("write HOST:PORT, such as localhost:7600, 0.0.0.0:7600 or [::1]:7600")?;
        Ok(ListenAddress { text: text.to_owned(), port })
    }
}

impl ListenAddress {
    /// The port; 0 asks for a free one.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Resolves the host. IPv4 is preferred, so that `localhost` is reached at the clients' default address.
    pub fn resolve(&self) -> Result<SocketAddr, String> {
        let found = self.text.to_socket_addrs().map_err(|error| format!("resolve {}: {error}", self.text))?;
        found.min_by_key(SocketAddr::is_ipv6).ok_or_else(|| format!("resolve {}: the host has no address", self.text))
    }
}
