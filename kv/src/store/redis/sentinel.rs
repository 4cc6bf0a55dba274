//! Asks Sentinels for the primary: for each new connection, and so after each error.
//!
//! A deposed primary that the Sentinels cannot reach answers without any error. Its positions keep reads right, and it confirms
//! nothing, because its replicas have left. So the question is also repeated once a second, by calls that no transaction waits for.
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
use crate::store::connections::{Connections, Failure, Request};
use crate::store::logins::Logins;

/// The atomics are hints, and relaxed.
pub(super) struct Sentinels {
    terms: Arc<Terms>,
    /// A connection to each host of the address.
    pools: Vec<Connections<Transport>>,
    /// The one to ask first.
    first: AtomicUsize,
    /// The last answer, and the flag that retires the connections to that server.
    primary: ArcSwapOption<(Endpoint, Arc<AtomicBool>)>,
    opened: Instant,
    /// The second, counted from `opened`, of the last routine question.
    asked: AtomicU64,
}

fn service(terms: &Terms) -> &Service {
    terms.dialer.address.service.as_ref().expect("the address is one of Sentinels")
}

/// Sentinels without a password of their own in the address have none, or that of the servers.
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
        // A login that a Sentinel accepts may have a wrong password for the servers, and the other way round.
        let logins = Arc::new(terms.dialer.logins.for_other_servers());
        let pool = |host: &Endpoint| {
            let (terms, logins, host) = (Arc::clone(terms), Arc::clone(&logins), host.clone());
            Connections::unopened(1, move || connect(&terms.dialer, &logins, &host))
        };
        let (pools, (first, primary, asked)) =
            (terms.dialer.address.hosts.iter().map(pool).collect(), Default::default());
        Sentinels { terms: Arc::clone(terms), pools, first, primary, opened: Instant::now(), asked }
    }

    /// Connects to the first server that a Sentinel names, and that is a primary.
    pub fn open(&self) -> Result<Session, Failure> {
        // Whatever has dropped the connections to the primary may have dropped these too, and each would cost a timeout.
        self.pools.iter().for_each(Connections::clear);
        self.first_answer(|primary| {
            let mut session = Session::open(&self.terms, &primary)
                .map_err(|failure| failure.within(format_args!("the Sentinels name {primary} as the primary")))?;
            session.is_retired = Some(self.note(primary));
            Ok(session)
        })
    }

    /// Retires the connections if there is another primary by now. Does nothing for a second afterwards.
    pub fn look_again(&self) {
        let second = self.opened.elapsed().as_secs();
        if self.asked.fetch_max(second, Relaxed) < second {
            // The primary serves without its Sentinels. If they hang, asking them takes at most a tenth of the time.
            let began = Instant::now();
            let _ = self.first_answer(|primary| Ok(self.note(primary)));
            self.asked.fetch_max(second + 10 * began.elapsed().as_secs(), Relaxed);
        }
    }

    /// Turns to the next Sentinel, because this one may be cut off together with a deposed primary.
    pub fn doubt(&self) {
        self.first.fetch_add(1, Relaxed);
    }

    fn first_answer<T>(&self, take: impl Fn(Endpoint) -> Result<T, Failure>) -> Result<T, Failure> {
        let first = self.first.load(Relaxed) % self.pools.len();
        first_of((first..self.pools.len()).chain(0..first), |at| {
            let primary = self
                .ask(at)
                .map_err(|failure| failure.within(format_args!("Sentinel {} of the address failed", at + 1)))?;
            take(primary).inspect(|_| self.first.store(at, Relaxed))
        })
    }

    fn ask(&self, at: usize) -> Result<Endpoint, Failure> {
        let (name, mut transport) = (&service(&self.terms).name, self.pools[at].take(Request::Read)?);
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

    fn note(&self, primary: Endpoint) -> Arc<AtomicBool> {
        if let Some(known) = self.primary.load().as_deref().filter(|known| known.0 == primary) {
            return Arc::clone(&known.1);
        }
        let is_retired = Arc::default();
        if let Some(old) = self.primary.swap(Some(Arc::new((primary, Arc::clone(&is_retired))))) {
            old.1.store(true, Relaxed);
        }
        is_retired
    }
}
