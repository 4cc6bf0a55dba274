//! The socket addresses behind a list of addresses: whose turn it is, and what each said last.

use std::fmt;
use std::io;
use std::net::SocketAddr;

use crate::name::{Name, Resolver, ask_the_system};

/// One place to connect to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Candidate<A> {
    /// The address that it was found under.
    pub address: A,
    /// `None` for an address that is not `host:port`, or for a name that has no answer yet.
    pub socket: Option<SocketAddr>,
}

impl<A: fmt::Display> fmt::Display for Candidate<A> {
    /// The address, and the socket address if that differs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.socket.filter(|socket| socket.to_string() != self.address.to_string()) {
            Some(socket) => write!(f, "{} ({socket})", self.address),
            None => self.address.fmt(f),
        }
    }
}

/// The candidates behind addresses of type `A`, whose turns fail with errors of type `E`.
#[derive(Debug)]
pub struct Candidates<A, E> {
    addresses: Vec<(A, Option<Name>)>,
    /// Those that have had their turn in this round.
    tried: Vec<Candidate<A>>,
    said: Vec<(Candidate<A>, E)>,
    /// The lookups of this round have been started.
    has_looked_up: bool,
    resolver: Resolver,
}

impl<A, E> Default for Candidates<A, E> {
    fn default() -> Self {
        Candidates::with_resolver(ask_the_system)
    }
}

impl<A, E> Candidates<A, E> {
    /// An empty list whose names are looked up by `resolver`, and not by the system.
    pub fn with_resolver(resolver: Resolver) -> Self {
        Candidates { addresses: Vec::new(), tried: Vec::new(), said: Vec::new(), has_looked_up: false, resolver }
    }
}

impl<A: Clone + Eq, E: From<io::Error>> Candidates<A, E> {
    /// Appends an address. Without `host_and_port` it is one candidate, such as a Unix socket.
    pub fn add(&mut self, address: A, host_and_port: Option<&str>) {
        self.addresses.push((address, host_and_port.map(Name::new)));
        self.has_looked_up = false;
    }

    /// Removes the address at this index.
    pub fn remove(&mut self, index: usize) {
        self.addresses.remove(index);
    }

    /// The addresses, in the order in which they were added.
    pub fn addresses(&self) -> impl ExactSizeIterator<Item = &A> {
        self.addresses.iter().map(|(address, _)| address)
    }

    /// True if there may be more than one candidate.
    pub fn are_several(&self) -> bool {
        match &self.addresses[..] {
            [(_, name)] => name.as_ref().is_some_and(|name| name.sockets.len() > 1),
            addresses => addresses.len() > 1,
        }
    }

    /// True while any lookup is running.
    pub fn has_lookup(&self) -> bool {
        self.addresses.iter().any(|(_, name)| name.as_ref().is_some_and(Name::is_running))
    }

    /// True while a lookup of an earlier round is running. It may bring other candidates.
    pub fn has_late_lookup(&self) -> bool {
        self.addresses.iter().any(|(_, name)| name.as_ref().is_some_and(|name| name.is_late))
    }

    /// Gives every candidate another turn, and every name another lookup.
    pub fn start_round(&mut self) {
        self.tried.clear();
        self.has_looked_up = false;
    }

    /// Gives the candidates of one address another turn in this round.
    pub fn repeat(&mut self, address: &A) {
        self.tried.retain(|tried| tried.address != *address);
    }

    /// The first candidate that has not had its turn, among those with the highest `priority`.
    ///
    /// After `None`, a lookup may still bring one. It then unparks this thread.
    pub fn next(&mut self, priority: impl Fn(&Candidate<A>) -> u8) -> Option<Candidate<A>> {
        let starts_lookups = !std::mem::replace(&mut self.has_looked_up, true);
        let mut failed = Vec::new();
        for (address, name) in &mut self.addresses {
            let Some(name) = name else { continue };
            if let Err(error) = name.poll() {
                failed.push((Candidate { address: address.clone(), socket: None }, error));
            }
            if starts_lookups {
                name.look_up(self.resolver);
            }
        }
        failed.into_iter().for_each(|(name, error)| self.note(name, error.into()));
        let waiting = self.all().filter(|(candidate, is_known)| *is_known && !self.tried.contains(candidate));
        waiting.map(|(candidate, _)| candidate).min_by_key(|candidate| std::cmp::Reverse(priority(candidate)))
    }

    /// Ends the turn of a candidate.
    pub fn failed(&mut self, candidate: Candidate<A>, error: E) {
        self.tried.push(candidate.clone());
        self.note(candidate, error);
    }

    /// Forgets what the candidates said.
    pub fn clear_errors(&mut self) {
        self.said.clear();
    }

    /// Each candidate, and each name without an answer, with its last error.
    pub fn report(&self) -> impl Iterator<Item = (Candidate<A>, Option<&E>)> {
        self.all().map(|(candidate, _)| {
            let said = self.said.iter().find(|(who, _)| *who == candidate);
            (candidate, said.map(|(_, error)| error))
        })
    }

    fn note(&mut self, candidate: Candidate<A>, error: E) {
        // The addresses behind a name may change without end.
        let others: Vec<_> = self.all().map(|(other, _)| other).filter(|other| *other != candidate).collect();
        self.said.retain(|(who, _)| others.contains(who));
        self.said.push((candidate, error));
    }

    /// The candidates with true, and the names without an answer with false.
    fn all(&self) -> impl Iterator<Item = (Candidate<A>, bool)> {
        self.addresses.iter().flat_map(|(address, name)| {
            let sockets = name.as_ref().map_or(&[][..], |name| &name.sockets);
            let each = sockets.iter().copied().map(Some).chain(sockets.is_empty().then_some(None));
            each.map(move |socket| (Candidate { address: address.clone(), socket }, socket.is_some() || name.is_none()))
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU32, Ordering};
    use std::sync::{Barrier, LazyLock};
    use std::thread;

    use super::*;

    type Named = Candidates<&'static str, io::Error>;

    fn named(names: &[&'static str], resolver: Resolver) -> Named {
        let mut candidates = Candidates::with_resolver(resolver);
        names.iter().for_each(|name| candidates.add(*name, Some(name)));
        candidates
    }

    fn at_ports(ports: &[u16]) -> io::Result<Vec<SocketAddr>> {
        Ok(ports.iter().map(|port| ([127, 0, 0, 1], *port).into()).collect())
    }

    /// Waits for a candidate, fails its turn, and returns its port.
    fn turn(candidates: &mut Named) -> u16 {
        loop {
            let Some(candidate) = candidates.next(|_| 0) else {
                thread::park();
                continue;
            };
            candidates.failed(candidate.clone(), io::ErrorKind::TimedOut.into());
            return candidate.socket.unwrap().port();
        }
    }

    #[test]
    fn hanging_lookup_runs_once_and_delays_no_other_name() {
        static RELEASE: LazyLock<Barrier> = LazyLock::new(|| Barrier::new(2));
        static LOOKUPS: AtomicU32 = AtomicU32::new(0);
        let mut candidates = named(&["slow:1", "quick:1"], |name| {
            if name == "quick:1" {
                return at_ports(&[2, 3]);
            }
            LOOKUPS.fetch_add(1, Ordering::SeqCst);
            RELEASE.wait();
            at_ports(&[1])
        });
        for _ in 0..3 {
            candidates.start_round();
            assert_eq!([turn(&mut candidates), turn(&mut candidates)], [2, 3]);
            assert_eq!(candidates.next(|_| 0), None);
        }
        assert_eq!(Vec::from_iter(candidates.report().map(|(_, said)| said.is_some())), [false, true, true]);
        assert!(candidates.has_late_lookup());
        RELEASE.wait();
        assert_eq!((turn(&mut candidates), LOOKUPS.load(Ordering::SeqCst)), (1, 1));
    }

    #[test]
    fn last_answer_is_kept_while_lookups_fail() {
        static LOOKUPS: AtomicU32 = AtomicU32::new(0);
        let mut candidates = named(&["db:1"], |_| match LOOKUPS.fetch_add(1, Ordering::SeqCst) {
            0 => at_ports(&[1]),
            _ => Err(io::ErrorKind::NotFound.into()),
        });
        while LOOKUPS.load(Ordering::SeqCst) < 4 {
            candidates.start_round();
            assert_eq!(turn(&mut candidates), 1);
        }
    }
}
