//! Sends calls to the primaries of a Redis Cluster, and follows their redirections.
//!
//! The map of slots is a hint: a node runs only what it serves, and a redirected call has had no effect. A node that fails gets the
//! treatment of a single server: one more attempt, here with a new map, unless a put may have run.
//!
//! The `redis` crate's cluster client repeats writes whose reply is lost, cannot wait for replicas on the connection of a write, and
//! shares its sockets with a forked child.

mod confirm;
mod map;

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use redis::{Value, cmd};
use seriatim_core::text::with_causes;

use self::map::{Map, Node};
use super::address::Endpoint;
use super::session::{Batch, Call, Session, Terms, code};
use super::transport::first_of;
use crate::store::StoreError;
use crate::store::connections::{Failure, Fault, Request};
use crate::store::socket::TIMEOUT;

/// The redirections that are followed at once. After them the pauses grow, up to `PAUSE_MAX`.
const PROMPT_ROUNDS: u32 = 2;
const PAUSE_MAX: Duration = Duration::from_millis(50);

pub(super) struct Cluster {
    terms: Arc<Terms>,
    map: ArcSwap<Map>,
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

    fn error(&self, source: impl Into<crate::box_error::BoxError>) -> StoreError {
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
        let cluster = Cluster { terms: Arc::clone(terms), map: ArcSwap::from_pointee(Map::empty()) };
        cluster.refresh(&[]).map(|()| cluster)
    }

    /// Asks a node for the map: a primary if it can, and one that has failed only after all others.
    fn refresh(&self, failed: &[Endpoint]) -> Result<(), Failure> {
        let (old, address) = (self.map.load_full(), &self.terms.dialer.address);
        let mut nodes = old.primaries();
        fastrand::shuffle(&mut nodes);
        let mut endpoints: Vec<&Endpoint> = Vec::new();
        for endpoint in nodes.into_iter().chain(&old.nodes).map(|node| &node.endpoint).chain(&address.hosts) {
            endpoints.extend(Some(endpoint).filter(|new| !endpoints.contains(new)));
        }
        endpoints.sort_by_key(|endpoint| failed.contains(endpoint));
        let slots = cmd("CLUSTER").arg("SLOTS").clone();
        let new = first_of(endpoints, |endpoint| {
            let pooled = old.node(endpoint).and_then(|node| {
                let mut session = node.sessions.take_usable(Request::Read)?;
                let reply = session.exchange(Request::Read, false, std::slice::from_ref(&slots)).ok()?.pop();
                node.sessions.keep(session);
                reply
            });
            // A replica answers too, so this connection is no session.
            let ask = || {
                self.terms.dialer.dial(endpoint, |mut to| to.log_in(&address.login, 0).and_then(|()| to.call(&slots)))
            };
            old.with_slots(&self.terms, endpoint, pooled.map_or_else(ask, Ok)?)
        })?;
        self.map.store(Arc::new(new));
        Ok(())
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
        for (node, failure) in failures {
            let is_lost = matches!(failure.fault, Fault::Lost | Fault::TimedOut);
            let is_repeated = attempts.failed.contains(&node.endpoint);
            attempts.in_doubt |= is_lost;
            if failure.fault != Fault::Refused {
                node.sessions.clear();
                attempts.failed.push(node.endpoint.clone());
                is_stale |= !is_repeated;
            }
            let is_put = matches!(attempts.request, Request::Put(_));
            if is_repeated || matches!(failure.fault, Fault::Refused | Fault::TimedOut) || (is_put && is_lost) {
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
            for ((node, batch, places), session) in parts.into_iter().zip(sent) {
                let received = session.and_then(|mut session| {
                    let answers = session.receive(&batch)?;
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
            self.recover(&mut attempts, failures)?;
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

    fn named(&self, Failure { fault, source }: Failure) -> Failure {
        let text = format!("node {}: {}", self.endpoint, with_causes(&*source));
        match source.is::<crate::store::partitions::Unconfirmable>() {
            true => Failure::new(fault, crate::store::partitions::Unconfirmable(text)),
            false => Failure::new(fault, text),
        }
    }
}
