//! Finds the primary of a Redis store by asking its Sentinels. They are asked for each new connection, and therefore
//! after each error.
//!
//! A deposed primary that the Sentinels cannot reach keeps answering without any error. Reads stay right, because its
//! partitions report how far they have come in the feed. No write to it counts as durable, because its replicas have
//! left. To find the new primary all the same, the Sentinels are also asked once a second, during calls that no
//! transaction waits for.
//!
//! The `redis` crate's Sentinel client returns connections of its own kind, which `transport.rs` cannot use.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::time::Instant;

use arc_swap::ArcSwapOption;
use redis::{FromRedisValue, cmd};

use super::address::{Address, Endpoint, Service};
use super::session::{Session, Terms, code};
use super::transport::{Dialer, Transport, first_of};
use crate::connections::{Connections, Failure, Request};
use crate::logins::Logins;

/// The Sentinels of one store, and the primary that they named last. The atomic fields are only hints, so they use
/// relaxed ordering.
pub(super) struct Sentinels {
    terms: Arc<Terms>,
    /// A pool of one connection for each Sentinel, in the order of the hosts in the address.
    pools: Vec<Connections<Transport>>,
    /// The index of the Sentinel to ask first, modulo the number of Sentinels. It is normally the Sentinel that
    /// answered last.
    first: AtomicUsize,
    /// The primary that a Sentinel named most recently.
    primary: ArcSwapOption<NamedPrimary>,
    opened: Instant,
    /// The second, counted from `opened`, up to which [`Sentinels::look_again`] does not ask the Sentinels again.
    asked: AtomicU64,
}

/// A server that a Sentinel has named as the primary.
struct NamedPrimary {
    endpoint: Endpoint,
    /// A flag that all connections to this server share. Setting it makes the pool discard those connections.
    is_retired: Arc<AtomicBool>,
}

fn service(terms: &Terms) -> &Service {
    terms.dialer.address.service.as_ref().expect("the address is one of Sentinels")
}

/// Logs in at a Sentinel. If the address has no separate password for the Sentinels, the Sentinel either needs no
/// password, or is tried with the password of the Redis servers.
fn log_in(address: &Address, transport: &mut Transport) -> Result<(), Failure> {
    match address.service.as_ref().map(|service| &service.login).filter(|own| own.password.is_some()) {
        Some(own) => transport.log_in(own, 0),
        None if code(&transport.call(&cmd("PING"))?) == Some("NOAUTH") => {
            transport.log_in(&address.login, 0).map_err(|_| needs_password())
        }
        None => Ok(()),
    }
}

fn connect(dialer: &Dialer, logins: &Logins<Address>, host: &Endpoint) -> Result<Transport, Failure> {
    dialer.dial(host, |mut transport| {
        logins.attempt(|address| log_in(address, &mut transport))?;
        Ok(transport)
    })
}

fn needs_password() -> Failure {
    Failure::unavailable("it needs a password: add the option sentinel_password to the address")
}

impl Sentinels {
    pub fn new(terms: &Arc<Terms>) -> Sentinels {
        // The Sentinels get their own record of which login has worked. While passwords are rotated, an address that a
        // Sentinel accepts may have the wrong password for the Redis servers, and the other way round.
        let logins = Arc::new(terms.dialer.logins.for_other_servers());
        let pool = |host: &Endpoint| {
            let terms = Arc::clone(terms);
            let logins = Arc::clone(&logins);
            let host = host.clone();
            Connections::unopened(1, move || connect(&terms.dialer, &logins, &host))
        };
        Sentinels {
            terms: Arc::clone(terms),
            pools: terms.dialer.address.hosts.iter().map(pool).collect(),
            first: AtomicUsize::new(0),
            primary: ArcSwapOption::empty(),
            opened: Instant::now(),
            asked: AtomicU64::new(0),
        }
    }

    /// Connects to the first server that a Sentinel names, and that is a primary.
    pub fn open(&self) -> Result<Session, Failure> {
        // The idle connections to the Sentinels are closed first. A network fault that has dropped the connections to
        // the primary may have dropped them too, and each dead connection would cost a timeout.
        for pool in &self.pools {
            pool.clear();
        }
        self.first_answer(|primary| {
            let mut session = Session::open(&self.terms, &primary)
                .map_err(|failure| failure.within(format_args!("the Sentinels name {primary} as the primary")))?;
            session.is_retired = Some(self.note(primary));
            Ok(session)
        })
    }

    /// Asks the Sentinels for the primary. If they name a new server, the connections to the old server are discarded.
    /// The Sentinels are asked at most once a second, and further calls do nothing.
    pub fn look_again(&self) {
        let second = self.opened.elapsed().as_secs();
        if self.asked.fetch_max(second, Relaxed) < second {
            // A failure is ignored, because the primary works without its Sentinels. If the Sentinels hang, the next
            // question is put off by ten times the wait, so that asking takes at most a tenth of the time.
            let began = Instant::now();
            let _ = self.first_answer(|primary| Ok(self.note(primary)));
            self.asked.fetch_max(second + 10 * began.elapsed().as_secs(), Relaxed);
        }
    }

    /// Makes the next question go to another Sentinel. The caller suspects that the primary is deposed, and the current
    /// Sentinel may be cut off from the others together with that primary.
    pub fn doubt(&self) {
        self.first.fetch_add(1, Relaxed);
    }

    /// Asks the Sentinels in turn for the primary, until `take` succeeds with a server that a Sentinel names. That
    /// Sentinel is asked first the next time.
    fn first_answer<T>(&self, take: impl Fn(Endpoint) -> Result<T, Failure>) -> Result<T, Failure> {
        let first = self.first.load(Relaxed) % self.pools.len();
        first_of((first..self.pools.len()).chain(0..first), |at| {
            let primary = self
                .ask(at)
                .map_err(|failure| failure.within(format_args!("Sentinel {} of the address failed", at + 1)))?;
            let taken = take(primary)?;
            self.first.store(at, Relaxed);
            Ok(taken)
        })
    }

    fn ask(&self, at: usize) -> Result<Endpoint, Failure> {
        let name = &service(&self.terms).name;
        let mut transport = self.pools[at].take(Request::Read)?;
        let reply = transport.call(cmd("SENTINEL").arg("GET-MASTER-ADDR-BY-NAME").arg(name))?;
        match code(&reply) {
            Some("NOAUTH") => return Err(needs_password()),
            Some("ERR") => return Err(Failure::unavailable("it is no Sentinel: check the port, usually 26379")),
            _ => self.pools[at].keep(transport),
        }
        match Option::<(String, u16)>::from_redis_value(reply.extract_error()?).map_err(Failure::unavailable)? {
            Some((host, port)) => Ok(self.terms.dialer.address.hosts[at].peer(&host, port)),
            None => Err(Failure::unavailable(format!("it knows no primary named {name:?}: see SENTINEL MASTERS"))),
        }
    }

    /// Records the primary that a Sentinel has named, and returns the flag for the connections to it. If the primary
    /// has changed, the flag of the connections to the old primary is set, so that the pool discards them.
    fn note(&self, primary: Endpoint) -> Arc<AtomicBool> {
        if let Some(known) = self.primary.load().as_deref().filter(|known| known.endpoint == primary) {
            return Arc::clone(&known.is_retired);
        }
        let is_retired = Arc::default();
        let named = NamedPrimary { endpoint: primary, is_retired: Arc::clone(&is_retired) };
        if let Some(old) = self.primary.swap(Some(Arc::new(named))) {
            old.is_retired.store(true, Relaxed);
        }
        is_retired
    }
}
