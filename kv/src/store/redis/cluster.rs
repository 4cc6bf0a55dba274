//! Sends calls to the primaries of a Redis Cluster, and follows their redirections.
//!
//! The map of slots is a hint: a node runs only what it serves, and a redirected call has had no effect. A node that fails gets the
//! treatment of a single server: one more attempt, here with a new map, unless a put may have run.
//!
//! The `redis` crate's cluster client repeats writes whose reply is lost, cannot wait for replicas on the connection of a write, and
//! shares its sockets with a forked child.

mod confirm;
mod map;

use std::cell::OnceCell;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{mem, thread};

use arc_swap::ArcSwap;
use redis::Value;

use self::map::{Listing, Map, Node, foreign};
use super::address::Endpoint;
use super::session::{Batch, Call, Session, Terms, code};
use super::transport::{Crowded, first_of};
use crate::store::StoreError;
use crate::store::connections::{Failure, Fault, Request};
use crate::store::partitions::Unconfirmable;
use crate::store::pool::Pool;
use crate::store::socket::TIMEOUT;

/// The redirections that are followed at once. After them the pauses grow, up to `PAUSE_MAX`.
const PROMPT_ROUNDS: u32 = 2;
const PAUSE_MAX: Duration = Duration::from_millis(50);

pub(super) struct Cluster {
    terms: Arc<Terms>,
    map: ArcSwap<Map>,
    /// Limits the requests under way, and so the connections to each node. A request needs several nodes at once, and with a queue
    /// for each node it would hold some connections while it waits for others.
    turns: Pool<()>,
}

/// Why a node has not run a call.
enum Redirect {
    /// The map now names another primary.
    Moved,
    /// The keys are on this node, but the slot is not yet.
    Ask(Arc<Node>),
    /// Only some of the keys have moved.
    TryAgain,
}

/// The failures of one request so far.
struct Attempts {
    action: &'static str,
    request: Request,
    began: Instant,
    rounds: u32,
    /// The nodes that have failed once.
    failed: Vec<Endpoint>,
    in_doubt: bool,
}

impl Attempts {
    fn new(action: &'static str, request: Request) -> Attempts {
        Attempts { action, request, began: Instant::now(), rounds: 0, failed: Vec::new(), in_doubt: false }
    }

    fn error(&self, source: impl Into<crate::error::boxed::BoxError>) -> StoreError {
        match self.in_doubt {
            true => StoreError::Doubtful { action: self.action, source: source.into() },
            false => StoreError::Refused { action: self.action, source: source.into() },
        }
    }

    /// Waits before the next round. False once the request has taken `patience`.
    fn pause(&mut self, patience: Duration) -> bool {
        self.rounds += 1;
        let Some(doublings) = self.rounds.checked_sub(PROMPT_ROUNDS + 1) else { return true };
        let has_time = self.began.elapsed() < patience;
        if has_time {
            thread::sleep(PAUSE_MAX.min(Duration::from_millis(1 << doublings.min(10))));
        }
        has_time
    }
}

fn unsettled(slot: u16) -> String {
    format!(
        "hash slot {slot} is being migrated or taken over: try again, and if that lasts, run redis-cli --cluster fix"
    )
}

impl Cluster {
    pub fn discover(terms: &Arc<Terms>) -> Result<Cluster, Failure> {
        let mut turns = Pool::new(0);
        turns.limit = Some(terms.dialer.connections_max());
        let cluster = Cluster { terms: Arc::clone(terms), map: ArcSwap::from_pointee(Map::empty()), turns };
        cluster.adopt(first_of(&terms.dialer.address.hosts, |host| cluster.listing_of(host))?);
        Ok(cluster)
    }

    /// Takes the cluster that a host of the address belongs to. The host is a random one, since another may be foreign too.
    pub fn rediscover(&self) {
        self.map.load().close_idle();
        let mut hosts = Vec::from_iter(&self.terms.dialer.address.hosts);
        fastrand::shuffle(&mut hosts);
        if let Ok(listing) = first_of(hosts, |host| self.listing_of(host)) {
            self.adopt(listing);
        }
    }

    /// Asks for the map: first a primary, then the hosts of the address, then the other nodes, and last those that have failed. The
    /// hosts come early because all nodes may have moved, and each old address may cost a timeout.
    ///
    /// If no node of the known cluster answers, it may have been replaced. Only the address can lead to its successor.
    fn refresh(&self, failed: &[Endpoint]) -> Result<(), Failure> {
        let (old, hosts) = (self.map.load_full(), &self.terms.dialer.address.hosts);
        let mut primaries = Vec::from_iter(old.primaries().into_iter().map(|node| &node.endpoint));
        fastrand::shuffle(&mut primaries);
        let first = primaries.iter().copied().find(|primary| !failed.contains(primary));
        let all = first.into_iter().chain(hosts).chain(primaries).chain(old.nodes.iter().map(|node| &node.endpoint));
        let mut endpoints: Vec<&Endpoint> = Vec::new();
        for endpoint in all {
            endpoints.extend(Some(endpoint).filter(|new| !endpoints.contains(new)));
        }
        endpoints.sort_by_key(|endpoint| failed.contains(endpoint));
        let successor = OnceCell::new();
        let known = first_of(endpoints, |endpoint| {
            let listing = self.listing_of(endpoint)?;
            if old.recognises(&listing) {
                return Ok(listing);
            }
            if hosts.contains(endpoint) {
                successor.get_or_init(|| listing);
            }
            Err(foreign())
        });
        self.adopt(known.or_else(|failure| successor.into_inner().ok_or(failure))?);
        Ok(())
    }

    fn listing_of(&self, endpoint: &Endpoint) -> Result<Listing, Failure> {
        let pooled = self.map.load_full().node(endpoint).and_then(|node| {
            let mut session = node.sessions.take_usable(Request::Read)?;
            let listing = Listing::ask(&mut session, endpoint).ok()?;
            node.sessions.keep(session);
            Some(listing)
        });
        // A replica answers too, so this connection is no session.
        let ask = |mut transport| {
            self.terms.dialer.log_in(&mut transport, 0)?;
            Listing::parse(endpoint, transport.call(&Listing::command())?)
        };
        pooled.map_or_else(|| self.terms.dialer.dial(endpoint, ask), Ok)
    }

    fn adopt(&self, listing: Listing) {
        self.map.store(Arc::new(self.map.load().adopt(&self.terms, listing)));
    }

    /// Makes a request once the nodes have connections to spare. If one turns out to be full, the request waits and starts again.
    /// A put is a single call, so it was not sent then.
    pub fn in_turn<T>(
        &self,
        action: &'static str,
        request: impl Fn() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let mut was_alone = false;
        loop {
            let Some(turn) = self.turns.lease(TIMEOUT) else {
                return Err(StoreError::Refused { action, source: Failure::no_turn().source });
            };
            match request() {
                // The last other request may have returned its connections a moment too late, so a lone one tries twice.
                Err(error)
                    if error.cause_as::<Crowded>().is_some()
                        && (turn.make_do() || !mem::replace(&mut was_alone, true)) => {}
                done => return done.inspect(|_| turn.note_answer()),
            }
        }
    }

    /// Makes a call to the first primary that answers.
    pub fn on_any_primary<T>(&self, call: impl Fn(&mut Session) -> Result<T, Failure>) -> Result<T, Failure> {
        first_of(self.map.load().primaries(), |node| {
            let mut session = node.sessions.take(Request::Read).map_err(|failure| node.named(failure))?;
            call(&mut session).inspect(|_| node.sessions.keep(session))
        })
    }

    pub fn take_sessions(&self) -> Result<Vec<Session>, Failure> {
        self.map.load().primaries().into_iter().map(|node| node.take(Request::Read)).collect()
    }

    /// The primary of a slot.
    fn owner(&self, slot: u16, attempts: &Attempts) -> Result<Arc<Node>, StoreError> {
        let known = || self.map.load().owner(slot).cloned();
        known().or_else(|| self.refresh(&[]).ok().and_then(|()| known())).ok_or_else(|| {
            attempts.error(format!("no node of the cluster serves hash slot {slot}: see redis-cli --cluster check"))
        })
    }

    /// Reads a reply as a redirection, and corrects the map.
    fn redirect(&self, from: &Node, slot: u16, reply: &Value) -> Option<Redirect> {
        let Value::ServerError(error) = reply else { return None };
        if error.code() == "TRYAGAIN" {
            return Some(Redirect::TryAgain);
        }
        let is_moved = Some(error.code()).filter(|code| ["MOVED", "ASK"].contains(code))? == "MOVED";
        let (host, port) = error.details()?.split_once(' ')?.1.rsplit_once(':')?;
        let to = from.endpoint.peer(host, port.parse().ok()?);
        let mut node = None;
        self.map.rcu(|old| {
            let mut map = Map::clone(old);
            node = Some(map.add(&self.terms, &to, is_moved.then_some(slot..=slot)));
            map
        });
        if is_moved { Some(Redirect::Moved) } else { node.map(Redirect::Ask) }
    }

    /// Takes note of failed nodes, and returns the error unless the request may be sent again.
    fn recover(&self, attempts: &mut Attempts, failures: Vec<(Arc<Node>, Failure)>) -> Result<(), StoreError> {
        let (mut last, mut is_stale) = (None, false);
        if failures.iter().any(|(_, failure)| failure.fault == Fault::TimedOut) {
            // Whatever has dropped one connection may have dropped all, and each would cost a timeout.
            self.map.load().close_idle();
        }
        for (node, failure) in failures {
            let is_lost = matches!(failure.fault, Fault::Lost | Fault::TimedOut);
            let is_repeated = attempts.failed.contains(&node.endpoint);
            let is_crowded = failure.source.is::<Crowded>();
            attempts.in_doubt |= is_lost;
            if failure.fault != Fault::Refused {
                if !is_crowded {
                    node.sessions.clear();
                }
                attempts.failed.push(node.endpoint.clone());
                is_stale |= !is_repeated;
            }
            let is_final = match attempts.request {
                Request::Read => failure.fault == Fault::Refused,
                Request::Remove => matches!(failure.fault, Fault::Refused | Fault::TimedOut),
                Request::Put(_) => failure.fault != Fault::Unavailable,
            };
            if is_repeated || is_final {
                last = Some(node.named(failure));
            }
        }
        if is_stale {
            // Without a new map the next attempt fails as this one did.
            let _ = self.refresh(&attempts.failed);
        }
        last.map_or(Ok(()), |failure| Err(attempts.error(failure.source)))
    }

    /// Returns a reply for each call, none of which is an error. All nodes get their calls before the first reply is awaited.
    pub fn run(&self, action: &'static str, request: Request, calls: &[Call]) -> Result<Vec<Value>, StoreError> {
        let (mut attempts, mut replies) = (Attempts::new(action, request), vec![Value::Nil; calls.len()]);
        // Each call that is left, with the node that an `ASK` has named.
        let mut left: Vec<(usize, Option<Arc<Node>>)> = (0..calls.len()).map(|at| (at, None)).collect();
        loop {
            let mut parts: Vec<(Arc<Node>, Batch<'_>, Vec<usize>)> = Vec::new();
            for (at, asked) in left.drain(..) {
                let is_asking = asked.is_some();
                let node = asked.map_or_else(|| self.owner(calls[at].slot, &attempts), Ok)?;
                let found = parts.iter().position(|part| Arc::ptr_eq(&part.0, &node) && part.1.is_asking == is_asking);
                let found = found.unwrap_or_else(|| {
                    parts.push((node, Batch { is_asking, ..Batch::of(request, &[]) }, Vec::new()));
                    parts.len() - 1
                });
                parts[found].1.calls.push(&calls[at]);
                parts[found].2.push(at);
            }
            let send = |(node, batch, _): &(Arc<Node>, Batch<'_>, _)| {
                let mut session = node.take(request)?;
                session.send(batch).map(|()| session)
            };
            let (sent, mut failures): (Vec<_>, _) = (parts.iter().map(send).collect(), Vec::new());
            let mut is_overdue = false;
            for ((node, batch, places), session) in parts.into_iter().zip(sent) {
                let received = session.and_then(|mut session| {
                    // All nodes have had the same time, so they share one timeout.
                    if is_overdue && session.is_silent() {
                        return Err(Failure::timed_out());
                    }
                    let answers =
                        session.receive(&batch).inspect_err(|it| is_overdue |= it.fault == Fault::TimedOut)?;
                    node.sessions.keep(session);
                    without_errors(request, answers)
                });
                let answers = match received {
                    Ok(answers) => answers,
                    Err(failure) => {
                        left.extend(places.into_iter().map(|at| (at, None)));
                        failures.push((node, failure));
                        continue;
                    }
                };
                let first = left.len();
                for (at, answer) in places.into_iter().zip(answers) {
                    let slot = calls[at].slot;
                    attempts.in_doubt |= request != Request::Read && code(&answer).is_none();
                    // A call that follows a redirected one of its slot goes with it, to keep their order.
                    if let Some((_, asked)) = left[first..].iter().find(|(other, _)| calls[*other].slot == slot) {
                        left.push((at, asked.clone()));
                        continue;
                    }
                    match self.redirect(&node, slot, &answer) {
                        Some(Redirect::Ask(target)) => left.push((at, Some(target))),
                        None if code(&answer).is_none() => replies[at] = answer,
                        _ => left.push((at, None)),
                    }
                }
            }
            if !failures.is_empty() {
                self.recover(&mut attempts, failures)?;
                // The time for redirections starts anew, since a timeout has used it up. Each node fails at most once.
                attempts.began = Instant::now();
            }
            match left.first() {
                None => return Ok(replies),
                Some((at, _)) if !attempts.pause(TIMEOUT) => return Err(attempts.error(unsettled(calls[*at].slot))),
                Some(_) => {}
            }
        }
    }
}

fn is_redirect(reply: &Value) -> bool {
    matches!(code(reply), Some("MOVED" | "ASK" | "TRYAGAIN"))
}

/// Fails if a reply is an error other than a redirection.
fn without_errors(request: Request, mut replies: Vec<Value>) -> Result<Vec<Value>, Failure> {
    if replies.iter().any(|reply| code(reply).is_some() && !is_redirect(reply)) {
        replies.retain(|reply| !is_redirect(reply));
        return Session::answers(request, replies);
    }
    Ok(replies)
}

impl Node {
    /// A session. Without one, nothing was sent.
    fn take(&self, request: Request) -> Result<Session, Failure> {
        self.sessions.take(request).map_err(|failure| Failure::unavailable(failure.source))
    }

    fn named(&self, failure: Failure) -> Failure {
        let is_unconfirmable = failure.source.is::<Unconfirmable>();
        let named = failure.within(format_args!("node {}", self.endpoint));
        if is_unconfirmable { Failure::new(named.fault, Unconfirmable(named.source.to_string())) } else { named }
    }
}
