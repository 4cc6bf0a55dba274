//! Server addresses, and conversions from the types in which programs hold them.

use std::borrow::Cow;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use seriatim_finding::is_host_and_port;

/// The address of one server.
///
/// As text: `host:port`, `unix:` and a path, or a path with a slash. A leading `~/` is the home directory.
#[derive(Clone, PartialEq, Eq, Debug, Hash)]
pub enum Address {
    /// `host:port`.
    Tcp(String),
    /// Path of a Unix socket.
    Unix(PathBuf),
}

pub(crate) type Candidate = seriatim_finding::Candidate<Address>;

/// The text is none of the forms of an address. It is not repeated, because a URL may contain a password.
#[derive(Debug, thiserror::Error)]
#[error("an address is HOST:PORT, unix:PATH or a path with a slash")]
pub(crate) struct InvalidAddress;

impl Address {
    /// `None` for a Unix socket, and for text that is no address.
    pub(crate) fn host_and_port(&self) -> Option<&str> {
        if let Address::Tcp(text) = self { Some(text.as_str()).filter(|text| is_host_and_port(text)) } else { None }
    }

    /// Replaces text that is no address, so that no error repeats it.
    pub(crate) fn or_placeholder(self) -> Address {
        let is_valid = match &self {
            Address::Tcp(text) => is_host_and_port(text),
            Address::Unix(path) => !path.as_os_str().is_empty(),
        };
        if is_valid { self } else { Address::Tcp("an invalid address".into()) }
    }
}

impl From<&str> for Address {
    fn from(text: &str) -> Address {
        let text = text.trim();
        match text.strip_prefix("unix:") {
            Some(path) => Address::Unix(path.into()),
            None if text.contains('/') && !text.contains("://") => Address::Unix(text.into()),
            None => Address::Tcp(text.to_owned()),
        }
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
#[derive(Clone, Eq, Debug)]
pub struct Addresses {
    list: Vec<Address>,
    /// In an [`Error::Connect`](crate::Error::Connect), whose fields are fixed: what each candidate said.
    report: Option<Box<str>>,
}

impl Addresses {
    pub(crate) fn with_report(self, report: String) -> Addresses {
        Addresses { report: Some(report.into()), ..self }
    }

    /// The text for an error message.
    pub(crate) fn report(&self) -> String {
        self.report.as_deref().map_or_else(|| self.to_string(), str::to_owned)
    }
}

impl PartialEq for Addresses {
    fn eq(&self, other: &Addresses) -> bool {
        self.list == other.list
    }
}

impl Hash for Addresses {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.list.hash(state);
    }
}

impl From<Vec<Address>> for Addresses {
    /// An empty list becomes one empty address, to which every connect fails.
    fn from(mut addresses: Vec<Address>) -> Addresses {
        if addresses.is_empty() {
            addresses.push(Address::Tcp(String::new()));
        }
        Addresses { list: addresses, report: None }
    }
}

impl From<Addresses> for Vec<Address> {
    /// The result is never empty.
    fn from(addresses: Addresses) -> Vec<Address> {
        addresses.list
    }
}

impl From<&str> for Addresses {
    fn from(text: &str) -> Addresses {
        let each = text.split(',').map(str::trim).filter(|text| !text.is_empty());
        each.map(Address::from).collect::<Vec<_>>().into()
    }
}

/// Other string types convert like `&str`.
macro_rules! from_text {
    ($($text:ty),*) => {$(
        impl From<$text> for Address {
            fn from(text: $text) -> Address {
                Address::from(&text[..])
            }
        }

        impl From<$text> for Addresses {
            fn from(text: $text) -> Addresses {
                Addresses::from(&text[..])
            }
        }
    )*};
}

from_text!(String, &String, &&str, Cow<'_, str>, &Cow<'_, str>, Box<str>, Arc<str>, &Arc<str>);

/// Types that hold exactly one address, owned or borrowed.
macro_rules! from_single {
    ($($owned:ty),*; $($borrowed:ty),*) => {
        $(impl From<$owned> for Addresses {
            fn from(address: $owned) -> Addresses {
                vec![Address::from(address)].into()
            }
        })*

        $(impl From<$borrowed> for Address {
            fn from(address: $borrowed) -> Address {
                address.to_owned().into()
            }
        }

        impl From<$borrowed> for Addresses {
            fn from(address: $borrowed) -> Addresses {
                vec![Address::from(address)].into()
            }
        })*
    };
}

from_single!(Address, SocketAddr, PathBuf; &Address, &SocketAddr, &PathBuf, &Path);

impl From<&Addresses> for Addresses {
    fn from(addresses: &Addresses) -> Addresses {
        addresses.clone()
    }
}

impl<A: Into<Address>> FromIterator<A> for Addresses {
    fn from_iter<I: IntoIterator<Item = A>>(addresses: I) -> Addresses {
        addresses.into_iter().map(A::into).collect::<Vec<Address>>().into()
    }
}

impl<A: Into<Address>, const N: usize> From<[A; N]> for Addresses {
    fn from(addresses: [A; N]) -> Addresses {
        addresses.into_iter().collect()
    }
}

impl<A: Into<Address> + Clone> From<&[A]> for Addresses {
    fn from(addresses: &[A]) -> Addresses {
        addresses.iter().cloned().collect()
    }
}

impl<A: Into<Address> + Clone, const N: usize> From<&[A; N]> for Addresses {
    fn from(addresses: &[A; N]) -> Addresses {
        addresses.as_slice().into()
    }
}

// An owned `Vec` converts only if it holds `Address`es: otherwise `vec!["a:1".into()]` would be ambiguous.
impl<A: Into<Address> + Clone> From<&Vec<A>> for Addresses {
    fn from(addresses: &Vec<A>) -> Addresses {
        addresses.as_slice().into()
    }
}

impl fmt::Display for Addresses {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let each: Vec<String> = self.list.iter().map(Address::to_string).collect();
        f.write_str(&each.join(","))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn borrowed_types_and_lists_convert() {
        let both = Addresses::from(vec!["a:1".into(), "b:2".into()]);
        let (text, list) = (String::from("a:1, b:2"), vec![String::from("a:1"), String::from("b:2")]);
        for addresses in [
            Addresses::from(&text),
            Cow::from(&text).into(),
            Arc::<str>::from(&*text).into(),
            (&list).into(),
            list.as_slice().into(),
            list.iter().collect(),
            ["a:1", "b:2"].into(),
            (&["a:1", "b:2"]).into(),
            (&both).into(),
        ] {
            assert_eq!(addresses, both);
        }
        assert_eq!(Addresses::from(&SocketAddr::from(([127, 0, 0, 1], 1))), "127.0.0.1:1".into());
        assert_eq!(Vec::from(Addresses::from(Path::new("/a,b"))), [Address::Unix("/a,b".into())]);
        assert_eq!(Addresses::from(&list[..0]), "".into());
    }

    #[test]
    fn addresses_parse_and_print() {
        assert_eq!(Address::from("db:7600"), Address::Tcp("db:7600".into()));
        assert_eq!(Address::from("unix:/run/s.sock"), Address::Unix("/run/s.sock".into()));
        assert_eq!(Address::from(" ./s.sock "), Address::Unix("./s.sock".into()));
        for text in ["[::1]:7600", "unix:/run/s.sock"] {
            assert_eq!(Address::from(text).to_string(), text);
        }
        let three = Addresses::from("a:1, unix:/run/s.sock,,[::1]:2");
        assert_eq!(three.to_string(), "a:1,unix:/run/s.sock,[::1]:2");
        assert_eq!(Vec::from(three)[1], Address::Unix("/run/s.sock".into()));
        assert_eq!(Vec::from(Addresses::from("")), [Address::Tcp(String::new())]);
    }
}
