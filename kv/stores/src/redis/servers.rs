//! Routes calls to the servers of a Redis store: either one primary, which Sentinels may name, or the primaries of a
//! cluster. The code that builds the calls need not know which of these it has.

use std::sync::Arc;
use std::time::Instant;

use redis::{FromRedisValue, Value};

use super::address::Address;
use super::cluster::Cluster;
use super::confirm::{self, Before};
use super::keys::Keys;
use super::rounds::{Plan, Proof, Round, prove};
use super::sentinel::Sentinels;
use super::session::{Batch, Call, IsCluster, SPARE_MAX, Session, Terms};
use super::transport::{Dialer, first_of};
use crate::BoxError;
use crate::connections::{Connections, Failure, Request};
use crate::partitions::Wait;
use crate::{Durability, StoreError};

pub(super) struct Servers {
    pub terms: Arc<Terms>,
    route: Route,
    /// Whether the first connection found a server that syncs only periodically (`appendfsync everysec`), or that may
    /// do so.
    pub syncs_slowly: bool,
}

enum Route {
    Primary { connections: Connections<Session>, sentinels: Option<Arc<Sentinels>> },
    Cluster(Cluster),
}

impl Servers {
    pub fn connect(address: Address, durability: Durability) -> Result<Servers, BoxError> {
        let keys = Keys::new(address.prefix.as_deref(), false);
        let terms = Arc::new(Terms { dialer: Arc::new(Dialer::new(address)?), keys, durability });
        let sentinels = terms.dialer.address.service.is_some().then(|| Arc::new(Sentinels::new(&terms)));
        let open = {
            let terms = Arc::clone(&terms);
            let sentinels = sentinels.clone();
            move || match &sentinels {
                Some(sentinels) => sentinels.open(),
                None => first_of(&terms.dialer.address.hosts, |host| Session::open(&terms, host)),
            }
        };
        let servers = match open() {
            Err(failure) if failure.source.is::<IsCluster>() => Servers::of_cluster(&terms),
            opened => opened.and_then(|mut first| {
                first.warn()?;
                let syncs_slowly = first.syncs_slowly;
                let connections = Connections::new(SPARE_MAX, first, open).limited(terms.dialer.connections_max());
                Ok(Servers { terms, route: Route::Primary { connections, sentinels }, syncs_slowly })
            }),
        };
        servers.map_err(|failure| failure.source)
    }

    fn of_cluster(Terms { dialer, durability, .. }: &Terms) -> Result<Servers, Failure> {
        let keys = Keys::new(dialer.address.prefix.as_deref(), true);
        let terms = Arc::new(Terms { dialer: Arc::clone(dialer), keys, durability: *durability });
        let cluster = Cluster::discover(&terms)?;
        let syncs_slowly = cluster.on_any_primary(|first| first.warn().map(|()| first.syncs_slowly))?;
        Ok(Servers { terms, route: Route::Cluster(cluster), syncs_slowly })
    }

    /// The connections to the store's only primary. `None` for a cluster.
    pub fn single_primary(&self) -> Option<&Connections<Session>> {
        match &self.route {
            Route::Primary { connections, .. } => Some(connections),
            Route::Cluster(_) => None,
        }
    }

    /// Runs calls, in one round trip where possible, and fails if any call fails. Calls for the same keys run in
    /// their order.
    pub fn run<T: FromRedisValue>(
        &self,
        action: &'static str,
        request: Request,
        calls: &[Call],
    ) -> Result<Vec<T>, StoreError> {
        let replies = match &self.route {
            _ if calls.is_empty() => Vec::new(),
            Route::Primary { connections, .. } => {
                let batch = Batch::of(request, calls);
                connections.ask(action, request, |session| Session::answers(request, session.call(&batch)?))?
            }
            Route::Cluster(cluster) => cluster.in_turn(action, || cluster.run(action, request, calls))?,
        };
        decode(replies)
    }

    /// Runs calls that always write, and waits until the writes are durable, as
    /// [`Store::confirm`](crate::partitions::Store::confirm) describes. The calls may run more than
    /// once.
    pub fn confirm<T: FromRedisValue>(
        &self,
        action: &'static str,
        calls: &[Call],
        plan: Plan<'_>,
    ) -> Result<Proof<T>, StoreError> {
        let replicas = plan.replicas;
        let Proof { replies, counts, next } = prove(action, plan, |wait| self.round(action, calls, replicas, wait))?;
        Ok(Proof { replies: decode(replies)?, counts, next })
    }

    /// Runs the calls once, and waits for the primaries and replicas to acknowledge the writes. On a server that syncs
    /// only periodically, one such round does not prove a sync yet (see `rounds.rs`).
    fn round(&self, action: &'static str, calls: &[Call], replicas: u32, wait: Wait<'_>) -> Result<Round, StoreError> {
        match &self.route {
            Route::Primary { connections, sentinels } => {
                let round = connections.ask(action, Request::Remove, |session| {
                    let before = Before::of(session)?;
                    let batch = Batch::of(Request::Remove, calls);
                    let replies = Session::answers(Request::Remove, session.call(&batch)?)?;
                    let (counts, unproved) = confirm::wait(session, &before, replicas, wait, &mut None)?;
                    Ok(Round { replies, counts, unproved: Vec::from_iter(unproved), ended: Instant::now() })
                })?;
                // If too few replicas acknowledge the write, the server may be a deposed primary, so another Sentinel
                // is asked next time. Zero replicas are too few even if the caller waits for none, as it does when the
                // sequencer keeps a history of the feed: a primary without replicas may be deposed all the same.
                let is_doubtful = round.counts.confirmed < replicas.max(1);
                if is_doubtful && let Some(sentinels) = sentinels {
                    sentinels.doubt();
                }
                Ok(round)
            }
            Route::Cluster(cluster) => cluster.in_turn(action, || cluster.confirm(action, calls, replicas, wait)),
        }
    }

    /// Fails if some primary could never prove that its replicas have a write, because it hides them or cannot tell
    /// whether they have synced. Returns a text that identifies this server or cluster, normally a replication ID.
    pub fn check(&self, action: &'static str) -> Result<String, StoreError> {
        let id = match &self.route {
            Route::Primary { connections, .. } => connections.ask(action, Request::Read, confirm::check)?,
            Route::Cluster(cluster) => cluster.check(action)?,
        };
        // Some hosted services hide the replication ID. Such a store can be identified only by its address.
        Ok(id.unwrap_or_else(|| self.terms.dialer.address.hosts[0].to_string()))
    }

    /// Returns a warning if the server may lose writes that were reported as durable. This implements
    /// [`Store::risk`](crate::partitions::Store::risk).
    pub fn risk(&self) -> Option<String> {
        match &self.route {
            Route::Primary { connections, .. } => {
                connections.ask("show its settings", Request::Read, confirm::risk).ok()?
            }
            Route::Cluster(cluster) => cluster.on_any_primary(confirm::risk).ok()?,
        }
    }

    /// Returns one connection to each primary. The connections leave their pools, and belong to the caller.
    pub fn take_sessions(&self) -> Result<Vec<Session>, Failure> {
        match &self.route {
            Route::Primary { connections, .. } => Ok(vec![connections.take(Request::Read)?]),
            Route::Cluster(cluster) => cluster.take_sessions(),
        }
    }

    /// Closes the idle connections, and finds the servers again from the address. This implements
    /// [`Store::reconnect`](crate::partitions::Store::reconnect).
    pub fn reconnect(&self) {
        match &self.route {
            Route::Primary { connections, .. } => connections.clear(),
            Route::Cluster(cluster) => cluster.rediscover(),
        }
    }

    /// Asks the Sentinels, if the store has any, whether the primary has changed. A deposed primary may keep answering
    /// without errors, so a failover could otherwise go unnoticed.
    pub fn look_again(&self) {
        if let Route::Primary { sentinels: Some(sentinels), .. } = &self.route {
            sentinels.look_again();
        }
    }
}

fn decode<T: FromRedisValue>(replies: Vec<Value>) -> Result<Vec<T>, StoreError> {
    let corrupt = |_| StoreError::Corrupt { what: "partition", bytes: Vec::new() };
    replies.into_iter().map(|reply| T::from_redis_value(reply).map_err(corrupt)).collect()
}
