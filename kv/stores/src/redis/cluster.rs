//! Sends calls to the primaries of a Redis Cluster, and follows their redirections.
//!
//! A cluster divides the keys into hash slots, and each slot has one primary. The driver's map of the slots is only a
//! hint: a node runs only the calls for slots that it holds, and a call that it redirects has had no effect. A node
//! that fails is treated like a single server: the request gets one more attempt, here with a fresh map, unless it is a
//! put that may have run.
//!
//! The cluster client of the `redis` crate is not used. It repeats writes whose reply is lost, cannot wait for replicas
//! on the connection of a write, and shares its sockets with a forked child.
//!
//! `cluster/map.rs` has the map of nodes and slots. `cluster/confirm.rs` proves that writes are durable in all shards.

mod confirm;
mod map;

use std::cell::OnceCell;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use redis::Value;

use self::map::{Listing, Map, Node, foreign};
use super::address::Endpoint;
use super::session::{Batch, Call, Session, Terms, code};
use super::transport::{Crowded, first_of};
use crate::StoreError;
use crate::connections::{Failure, Fault, Request};
use crate::partitions::Unconfirmable;
use crate::pool::Pool;
use crate::socket::TIMEOUT;

/// The number of times that a request is sent again without a pause, after a redirection or a failure. Further rounds
/// follow pauses that double, up to `PAUSE_MAX`.
const PROMPT_ROUNDS: u32 = 2;
const PAUSE_MAX: Duration = Duration::from_millis(50);

pub(super) struct Cluster {
    terms: Arc<Terms>,
    map: ArcSwap<Map>,
    /// A queue that limits the number of requests under way, and with that the connections to each node. It holds no
    /// connections itself. All nodes share this queue, because a request needs several nodes at once: with a queue for
    /// each node, it would hold some connections while it waits for others.
    turns: Pool<()>,
}

/// Why a node has not run a call.
enum Redirect {
    /// The node replied `MOVED`: another primary owns the hash slot. The map has been corrected.
    Moved,
    /// The node replied `ASK`: the hash slot is being migrated, and the call's keys are already on the node given here,
    /// which does not own the slot yet.
    Ask(Arc<Node>),
    /// The node replied `TRYAGAIN`: the hash slot is being migrated, and only some of the call's keys have moved so
    /// far.
    TryAgain,
}

/// A call of a request that has no reply yet.
struct Pending {
    /// The index of the call in the request.
    at: usize,
    /// The node to which an `ASK` has redirected the call. Without it, the call goes to the owner of its hash slot.
    asked: Option<Arc<Node>>,
}

/// The calls that one node gets in one round trip.
struct NodeBatch<'c> {
    node: Arc<Node>,
    batch: Batch<'c>,
    /// For each call in `batch`, its index in the request.
    places: Vec<usize>,
}

/// The history of one request's attempts, which decides whether and when the request is sent again.
struct Attempts {
    action: &'static str,
    request: Request,
    began: Instant,
    rounds: u32,
    /// The nodes that have failed during this request. If such a node fails a second time, the request fails.
    failed: Vec<Endpoint>,
    /// Whether some call of the request has taken effect or may have, so that an error must not be reported as a
    /// refusal.
    in_doubt: bool,
}

impl Attempts {
    fn new(action: &'static str, request: Request) -> Attempts {
        Attempts { action, request, began: Instant::now(), rounds: 0, failed: Vec::new(), in_doubt: false }
    }

    fn error(&self, source: impl Into<crate::BoxError>) -> StoreError {
        let action = self.action;
        let source = source.into();
        if self.in_doubt { StoreError::doubtful(action, source) } else { StoreError::refused(action, source) }
    }

    /// Pauses before the request is sent again, and returns whether it may be sent again. The first rounds follow at
    /// once. After those, this returns false once the request has taken longer than `patience`.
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

    /// Closes the idle connections, and adopts whichever cluster a host of the store's address belongs to now. The
    /// caller suspects that the cluster in use so far is not the store's, but a foreign cluster. The hosts are tried in
    /// random order, because a fixed first host could lead to the foreign cluster every time.
    pub fn rediscover(&self) {
        self.map.load().close_idle();
        let mut hosts = Vec::from_iter(&self.terms.dialer.address.hosts);
        fastrand::shuffle(&mut hosts);
        if let Ok(listing) = first_of(hosts, |host| self.listing_of(host)) {
            self.adopt(listing);
        }
    }

    /// Fetches a new map of the slots. It asks one primary first, then the hosts of the store's address, then the other
    /// nodes of the old map, and last the nodes in `failed`. The hosts of the address come early because all nodes may
    /// have moved, and each outdated address may cost a timeout.
    ///
    /// If no node of the cluster in use so far answers, the cluster may have been replaced. A different cluster is
    /// accepted as its successor only if a host of the store's address leads to it.
    fn refresh(&self, failed: &[Endpoint]) -> Result<(), Failure> {
        let old = self.map.load_full();
        let hosts = &self.terms.dialer.address.hosts;
        let mut primaries = Vec::from_iter(old.primaries().into_iter().map(|node| &node.endpoint));
        fastrand::shuffle(&mut primaries);
        let first = primaries.iter().copied().find(|primary| !failed.contains(primary));
        let all = first.into_iter().chain(hosts).chain(primaries).chain(old.nodes.iter().map(|node| &node.endpoint));
        let mut endpoints: Vec<&Endpoint> = Vec::new();
        for endpoint in all {
            if !endpoints.contains(&endpoint) {
                endpoints.push(endpoint);
            }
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

    /// Asks one node for the cluster's nodes and slots, on an idle connection if there is one, and otherwise on a new
    /// connection.
    fn listing_of(&self, endpoint: &Endpoint) -> Result<Listing, Failure> {
        let pooled = self.map.load_full().node(endpoint).and_then(|node| {
            let mut session = node.sessions.take_usable(Request::Read)?;
            let listing = Listing::ask(&mut session, endpoint).ok()?;
            node.sessions.keep(session);
            Some(listing)
        });
        // A replica can list the slots too. So the new connection does not become a `Session`, which would insist on a
        // primary.
        let ask = |mut transport| {
            self.terms.dialer.log_in(&mut transport, 0)?;
            Listing::parse(endpoint, transport.call(&Listing::command())?)
        };
        pooled.map_or_else(|| self.terms.dialer.dial(endpoint, ask), Ok)
    }

    fn adopt(&self, listing: Listing) {
        self.map.store(Arc::new(self.map.load().adopt(&self.terms, listing)));
    }

    /// Runs `request` once the limit of concurrent requests allows it. If a node refuses a connection as one too many,
    /// the limit is lowered, and the request queues and starts again. That is safe even for a put, which goes to a
    /// single node: if that node refused the connection, nothing has been sent.
    pub fn in_turn<T>(
        &self,
        action: &'static str,
        request: impl Fn() -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        let mut was_alone = false;
        loop {
            let Some(turn) = self.turns.lease(TIMEOUT) else {
                return Err(StoreError::refused(action, Failure::no_turn().source));
            };
            let error = match request() {
                Ok(answer) => {
                    turn.note_answer();
                    return Ok(answer);
                }
                Err(error) => error,
            };
            if error.cause_as::<Crowded>().is_none() {
                return Err(error);
            }
            let has_other_requests = turn.lower_limit();
            if !has_other_requests {
                // No other request is under way that could free a connection. But the last other request may have
                // returned its connections a moment too late, so a lone request still gets a second attempt.
                if was_alone {
                    return Err(error);
                }
                was_alone = true;
            }
        }
    }

    /// Makes a call to the first primary that answers.
    pub fn on_any_primary<T>(&self, call: impl Fn(&mut Session) -> Result<T, Failure>) -> Result<T, Failure> {
        first_of(self.map.load().primaries(), |node| {
            let mut session = node.sessions.take(Request::Read).map_err(|failure| node.named(failure))?;
            let answer = call(&mut session)?;
            node.sessions.keep(session);
            Ok(answer)
        })
    }

    pub fn take_sessions(&self) -> Result<Vec<Session>, Failure> {
        self.map.load().primaries().into_iter().map(|node| node.take(Request::Read)).collect()
    }

    /// Returns the primary that owns a hash slot. If the map has no node for the slot, the map is refreshed once.
    fn owner(&self, slot: u16, attempts: &Attempts) -> Result<Arc<Node>, StoreError> {
        let known = || self.map.load().owner(slot).cloned();
        known().or_else(|| self.refresh(&[]).ok().and_then(|()| known())).ok_or_else(|| {
            attempts.error(format!("no node of the cluster serves hash slot {slot}: see redis-cli --cluster check"))
        })
    }

    /// Returns the redirection in a reply, or `None` if the reply is not a redirection. The node that it names is added
    /// to the map, and after `MOVED` becomes the owner of the slot.
    fn redirect(&self, from: &Node, slot: u16, reply: &Value) -> Option<Redirect> {
        let Value::ServerError(error) = reply else { return None };
        if error.code() == "TRYAGAIN" {
            return Some(Redirect::TryAgain);
        }
        let is_moved = match error.code() {
            "MOVED" => true,
            "ASK" => false,
            _ => return None,
        };
        let (_slot, target) = error.details()?.split_once(' ')?;
        let (host, port) = target.rsplit_once(':')?;
        let to = from.endpoint.peer(host, port.parse().ok()?);
        let mut node = None;
        self.map.rcu(|old| {
            let mut map = Map::clone(old);
            node = Some(map.add(&self.terms, &to, is_moved.then_some(slot..=slot)));
            map
        });
        if is_moved { Some(Redirect::Moved) } else { node.map(Redirect::Ask) }
    }

    /// Handles the nodes that have failed in one round of a request: it closes their idle connections, and refreshes
    /// the map. Returns `Ok` if the request may be sent again, and otherwise the request's error.
    fn recover(&self, attempts: &mut Attempts, failures: Vec<(Arc<Node>, Failure)>) -> Result<(), StoreError> {
        let mut final_failure = None;
        let mut is_stale = false;
        if failures.iter().any(|(_, failure)| failure.fault == Fault::TimedOut) {
            // A network fault that has silently dropped one connection may have dropped the connections to all nodes,
            // and each dead connection would cost a timeout.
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
                final_failure = Some(node.named(failure));
            }
        }
        if is_stale {
            // An error of the refresh is ignored. With the old map, the next attempt fails as this attempt did, and
            // reports that failure.
            let _ = self.refresh(&attempts.failed);
        }
        final_failure.map_or(Ok(()), |failure| Err(attempts.error(failure.source)))
    }

    /// Sends each call to the primary of its hash slot, and follows redirections. Returns one reply for each call, and
    /// fails if any reply is an error. All nodes get their calls before the first reply is awaited, so that they work
    /// in parallel.
    pub fn run(&self, action: &'static str, request: Request, calls: &[Call]) -> Result<Vec<Value>, StoreError> {
        let mut attempts = Attempts::new(action, request);
        let mut replies = vec![Value::Nil; calls.len()];
        let mut left: Vec<_> = (0..calls.len()).map(|at| Pending { at, asked: None }).collect();
        loop {
            let mut parts: Vec<NodeBatch<'_>> = Vec::new();
            for Pending { at, asked } in left.drain(..) {
                let is_asking = asked.is_some();
                let node = asked.map_or_else(|| self.owner(calls[at].slot, &attempts), Ok)?;
                let found =
                    parts.iter().position(|part| Arc::ptr_eq(&part.node, &node) && part.batch.is_asking == is_asking);
                let found = found.unwrap_or_else(|| {
                    let batch = Batch { request, calls: Vec::new(), is_asking };
                    parts.push(NodeBatch { node, batch, places: Vec::new() });
                    parts.len() - 1
                });
                parts[found].batch.calls.push(&calls[at]);
                parts[found].places.push(at);
            }
            let send = |part: &NodeBatch<'_>| {
                let mut session = part.node.take(request)?;
                session.send(&part.batch).map(|()| session)
            };
            let sent: Vec<_> = parts.iter().map(send).collect();
            let mut failures = Vec::new();
            let mut is_overdue = false;
            for (NodeBatch { node, batch, places }, session) in parts.into_iter().zip(sent) {
                let received = session.and_then(|mut session| {
                    // All nodes got their calls at the same time. Once one node has timed out, any other node that is
                    // still silent has timed out too, and is not waited for again.
                    if is_overdue && session.is_silent() {
                        return Err(Failure::timed_out());
                    }
                    let answers = session.receive(&batch);
                    is_overdue |= answers.as_ref().is_err_and(|failure| failure.fault == Fault::TimedOut);
                    let answers = answers?;
                    node.sessions.keep(session);
                    without_errors(request, answers)
                });
                let answers = match received {
                    Ok(answers) => answers,
                    Err(failure) => {
                        left.extend(places.into_iter().map(|at| Pending { at, asked: None }));
                        failures.push((node, failure));
                        continue;
                    }
                };
                let first = left.len();
                for (at, answer) in places.into_iter().zip(answers) {
                    let slot = calls[at].slot;
                    attempts.in_doubt |= request != Request::Read && code(&answer).is_none();
                    // If an earlier call for the same hash slot was redirected, this call is sent again behind it, so
                    // that the calls for one slot keep their order. Reads do not wait for a key that has migrated.
                    let comes_first = |earlier: &&Pending| {
                        calls[earlier.at].slot == slot && (request != Request::Read || earlier.asked.is_none())
                    };
                    if let Some(earlier) = left[first..].iter().find(comes_first) {
                        // Only a call that was itself answered with `ASK` may go to the target of a migration. That
                        // node would take a single key that has not arrived yet for a key that does not exist.
                        let asked = earlier.asked.clone().filter(|_| code(&answer) == Some("ASK"));
                        left.push(Pending { at, asked });
                        continue;
                    }
                    match self.redirect(&node, slot, &answer) {
                        Some(Redirect::Ask(target)) => left.push(Pending { at, asked: Some(target) }),
                        None if code(&answer).is_none() => replies[at] = answer,
                        _ => left.push(Pending { at, asked: None }),
                    }
                }
            }
            if !failures.is_empty() {
                self.recover(&mut attempts, failures)?;
                // The time limit for following redirections starts again, because a node's timeout may have used it up.
                // The loop still ends, since a second failure of the same node fails the request.
                attempts.began = Instant::now();
            }
            let Some(pending) = left.first() else { return Ok(replies) };
            if !attempts.pause(TIMEOUT) {
                return Err(attempts.error(unsettled(calls[pending.at].slot)));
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
    /// Takes or opens a connection to this node. Any failure counts as `Unavailable`, because without a connection no
    /// call has been sent.
    fn take(&self, request: Request) -> Result<Session, Failure> {
        self.sessions.take(request).map_err(|failure| Failure::unavailable(failure.source))
    }

    /// Adds this node's address to the message of a failure.
    fn named(&self, failure: Failure) -> Failure {
        let is_unconfirmable = failure.source.is::<Unconfirmable>();
        let named = failure.within(format_args!("node {}", self.endpoint));
        if is_unconfirmable { Failure::new(named.fault, Unconfirmable(named.source.to_string())) } else { named }
    }
}
