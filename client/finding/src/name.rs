//! A `host:port`, its last known socket addresses, and its lookup.

use std::io;
use std::net::{Ipv6Addr, SocketAddr, ToSocketAddrs};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, Thread};

/// True if the text is an IP address or a host name, with a port.
///
/// Beyond the protocol's forms, programs use international names, IPv6 without brackets, and port 0 for a server that is down.
pub fn is_host_and_port(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else { return false };
    let is_name =
        !host.is_empty() && !host.contains(|c: char| c.is_whitespace() || c.is_control() || ":/@[]".contains(c));
    let is_ipv6 = host.split('%').next().is_some_and(|ip| ip.parse::<Ipv6Addr>().is_ok());
    port.parse::<u16>().is_ok() && (is_name || is_ipv6 || text.parse::<SocketAddr>().is_ok())
}

/// Looks up a `host:port`, and may block.
pub type Resolver = fn(&str) -> io::Result<Vec<SocketAddr>>;

pub(crate) fn ask_the_system(text: &str) -> io::Result<Vec<SocketAddr>> {
    text.to_socket_addrs().map(Iterator::collect)
}

#[derive(Debug)]
pub(crate) struct Name {
    text: String,
    /// The last answer.
    pub sockets: Vec<SocketAddr>,
    running: Option<Arc<Mutex<Lookup>>>,
    /// The running lookup has outlasted the round that started it.
    pub is_late: bool,
}

#[derive(Debug)]
struct Lookup {
    result: Option<io::Result<Vec<SocketAddr>>>,
    /// The thread that asked last.
    waiter: Thread,
}

impl Name {
    pub fn new(text: &str) -> Name {
        Name { text: text.to_owned(), sockets: Vec::from_iter(text.parse().ok()), running: None, is_late: false }
    }

    pub fn is_running(&self) -> bool {
        self.running.is_some()
    }

    /// Starts a lookup, unless one runs. It has a thread of its own, because the system's resolver has no time limit.
    pub fn look_up(&mut self, resolver: Resolver) {
        self.is_late = self.running.is_some();
        if self.is_late || self.text.parse::<SocketAddr>().is_ok() {
            return;
        }
        let lookup = self.running.insert(Arc::new(Mutex::new(Lookup { result: None, waiter: thread::current() })));
        let (text, shared) = (self.text.clone(), Arc::clone(lookup));
        let started = thread::Builder::new().name("seriatim-lookup".into()).spawn(move || {
            let result = resolver(&text);
            let mut lookup = lock(&shared);
            lookup.result = Some(result);
            lookup.waiter.unpark();
        });
        if let Err(error) = started {
            lock(lookup).result = Some(Err(error));
        }
    }

    /// Takes the result of a lookup that has ended. One that still runs will unpark this thread.
    pub fn poll(&mut self) -> io::Result<()> {
        let Some(mut lookup) = self.running.as_deref().map(lock) else { return Ok(()) };
        lookup.waiter = thread::current();
        let Some(result) = lookup.result.take() else { return Ok(()) };
        drop(lookup);
        (self.running, self.is_late) = (None, false);
        let sockets = result?;
        if sockets.is_empty() {
            return Err(io::Error::new(io::ErrorKind::NotFound, "the host has no address"));
        }
        self.sockets = sockets;
        Ok(())
    }
}

fn lock(lookup: &Mutex<Lookup>) -> MutexGuard<'_, Lookup> {
    lookup.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_host_with_a_port_is_taken() {
        for text in
            ["a:1", "my_db-1.test.:65535", "10.0.0.1:1", "[::1]:1", "::1:1", "fe80::1%eth0:1", "ä:1", "a:0", "a:+1"]
        {
            assert!(is_host_and_port(text), "{text}");
        }
        for text in ["", "a", ":1", "a:", "a:65536", "a b:1", "::1", "[a]:1", "u:p@a:1", "tcp://a:1"] {
            assert!(!is_host_and_port(text), "{text}");
        }
    }
}
