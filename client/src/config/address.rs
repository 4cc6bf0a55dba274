//! Server addresses, and conversions from the types in which programs hold them.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;

/// The address of one server.
///
/// As text: `host:port`, or `unix:` and a path. A host name is resolved at every connect.
#[derive(Clone, PartialEq, Eq, Debug, Hash)]
pub enum Address {
    /// `host:port`.
    Tcp(String),
    /// Path of a Unix socket.
    Unix(PathBuf),
}

impl From<&str> for Address {
    fn from(text: &str) -> Address {
        match text.strip_prefix("unix:") {
            Some(path) => Address::Unix(path.into()),
            None => Address::Tcp(text.to_owned()),
        }
    }
}

impl From<String> for Address {
    fn from(text: String) -> Address {
        Address::from(text.as_str())
    }
}

impl From<SocketAddr> for Address {
    fn from(address: SocketAddr) -> Address {
        Address::Tcp(address.to_string())
    }
}

impl From<PathBuf> for Address {
    fn from(path: PathBuf) -> Address {
        Address::Unix(path)
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Address::Tcp(address) => address.fmt(f),
            Address::Unix(path) => write!(f, "unix:{}", path.display()),
        }
    }
}

/// The addresses of one sequencer: a standalone server, or members of a cluster.
///
/// As text: addresses separated by commas. Pass a socket path that contains a comma as an [`Address`]. Arrays, slices
/// and borrowed vectors convert too, with one address in each element.
#[derive(Clone, PartialEq, Eq, Debug, Hash)]
pub struct Addresses(Vec<Address>);

impl From<Vec<Address>> for Addresses {
    /// An empty list becomes one empty address, to which every connect fails.
    fn from(mut addresses: Vec<Address>) -> Addresses {
        if addresses.is_empty() {
            addresses.push(Address::Tcp(String::new()));
        }
        Addresses(addresses)
    }
}

impl From<Addresses> for Vec<Address> {
    /// The result is never empty.
    fn from(addresses: Addresses) -> Vec<Address> {
        addresses.0
    }
}

impl From<&str> for Addresses {
    fn from(text: &str) -> Addresses {
        let each = text.split(',').map(str::trim).filter(|text| !text.is_empty());
        each.map(Address::from).collect::<Vec<_>>().into()
    }
}

impl From<String> for Addresses {
    fn from(text: String) -> Addresses {
        Addresses::from(text.as_str())
    }
}

impl From<Address> for Addresses {
    fn from(address: Address) -> Addresses {
        Addresses(vec![address])
    }
}

impl From<SocketAddr> for Addresses {
    fn from(address: SocketAddr) -> Addresses {
        Address::from(address).into()
    }
}

impl From<PathBuf> for Addresses {
    fn from(path: PathBuf) -> Addresses {
        Address::from(path).into()
    }
}

impl fmt::Display for Addresses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let each: Vec<String> = self.0.iter().map(Address::to_string).collect();
        f.write_str(&each.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_parse_and_print() {
        assert_eq!(Address::from("db:7600"), Address::Tcp("db:7600".into()));
        assert_eq!(Address::from("unix:/run/s.sock"), Address::Unix("/run/s.sock".into()));
        for text in ["[::1]:7600", "unix:/run/s.sock"] {
            assert_eq!(Address::from(text).to_string(), text);
        }
        let three = Addresses::from("a:1, unix:/run/s.sock,,[::1]:2");
        assert_eq!(three.to_string(), "a:1,unix:/run/s.sock,[::1]:2");
        assert_eq!(Vec::from(three)[1], Address::Unix("/run/s.sock".into()));
        assert_eq!(Vec::from(Addresses::from("")), [Address::Tcp(String::new())]);
    }
}
