//! The servers of a store: one primary, perhaps found by Sentinels, or a cluster. The calls of a logged store need not know which.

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
use crate::error::boxed::BoxError;
use crate::store::connections::{Connections, Failure, Request};
use crate::store::partitions::Wait;
use crate::store::{Durability, StoreError};

pub(super) struct Servers {
    pub terms: Arc<Terms>,
    route: Route,
    /// Whether the first connection found a server that syncs by its own clock.
    pub syncs_slowly: bool,
}

enum Route {
    Primary(Connections<Session>, Option<Arc<Sentinels>>),
    Cluster(Cluster),
}

impl Servers {
    pub fn connect(address: Address, durability: Durability) -> Result<Servers, BoxError> {
        let keys = Keys::new(address.prefix.as_deref(), false);
        let terms = Arc::new(Terms { dialer: Arc::new(Dialer::new(address)?), keys, durability });
        let sentinels = terms.dialer.address.service.is_some().then(|| Arc::new(Sentinels::new(&terms)));
        let open = {
            let (terms, sentinels) = (Arc::clone(&terms), sentinels.clone());
            move || match &sentinels {
                Some(sentinels) => sentinels.open(),
                None => first_of(&terms.dialer.address.hosts, |host| Session::open(&terms, host)),
            }
        };
        let servers = match open() {
            Err(failure) if failure.source.is::<IsCluster>() => Servers::of_cluster(&terms),
            opened => opened.and_then(|mut first| {
                let syncs_slowly = first.warn().map(|()| first.syncs_slowly)?;
                let connections = Connections::new(SPARE_MAX, first, open).limited(terms.dialer.connections_max());
                Ok(Servers { terms, route: Route::Primary(connections, sentinels), syncs_slowly })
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

    /// The connections for the commands of a direct database, unless the store cannot hold one.
    pub fn direct(&self) -> Option<&Connections<Session>> {
        match &self.route {
            Route::Primary(connections, _) if self.terms.keys.has_rows() => Some(connections),
            _ => None,
        }
    }

    /// The part of the deployment that only a logged database supports.
    pub fn needs_logged(&self) -> Option<&'static str> {
        match &self.route {
            Route::Cluster(_) => Some("Redis Cluster"),
            Route::Primary(_, Some(_)) => Some("an address of Sentinels"),
            Route::Primary(..) => (!self.terms.keys.has_rows()).then_some("a key prefix"),
        }
    }

    /// Runs calls in one round trip where it can, and fails if one does. Those of one slot run in their order.
    pub fn run<T: FromRedisValue>(
        &self,
        action: &'static str,
        request: Request,
        calls: &[Call],
    ) -> Result<Vec<T>, StoreError> {
        let replies = match &self.route {
            _ if calls.is_empty() => Vec::new(),
            Route::Primary(connections, _) => {
                let batch = Batch::of(request, calls);
                connections.ask(action, request, |session| Session::answers(request, session.call(&batch)?))?
            }
            Route::Cluster(cluster) => cluster.in_turn(action, || cluster.run(action, request, calls))?,
        };
        decode(replies)
    }

    /// Runs calls that always write, and waits for them as [`Partitions::confirm`](crate::store::partitions::Partitions::confirm).
    /// They may run more than once.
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

    fn round(&self, action: &'static str, calls: &[Call], replicas: u32, wait: Wait<'_>) -> Result<Round, StoreError> {
        match &self.route {
            Route::Primary(connections, sentinels) => {
                let round = connections.ask(action, Request::Remove, |session| {
                    let before = Before::of(session)?;
                    let replies = Session::answers(Request::Remove, session.call(&Batch::of(Request::Remove, calls))?)?;
                    let (counts, unproved) = confirm::wait(session, &before, replicas, wait, &mut None)?;
                    Ok(Round { replies, counts, unproved: Vec::from_iter(unproved), ended: Instant::now() })
                })?;
                // With a history the caller waits for no replica. A primary that has none may be a deposed one all the same.
                let is_doubtful = round.counts.confirmed < replicas.max(1);
                sentinels.iter().filter(|_| is_doubtful).for_each(|sentinels| sentinels.doubt());
                Ok(round)
            }
            Route::Cluster(cluster) => cluster.in_turn(action, || cluster.confirm(action, calls, replicas, wait)),
        }
    }

    /// Fails unless the replicas of every primary can confirm. Returns a text that no other server or cluster has.
    pub fn check(&self, action: &'static str) -> Result<String, StoreError> {
        let id = match &self.route {
            Route::Primary(connections, _) => connections.ask(action, Request::Read, confirm::check)?,
            Route::Cluster(cluster) => cluster.check(action)?,
        };
        // A service that hides its replication ID is known only by its address.
        Ok(id.unwrap_or_else(|| self.terms.dialer.address.hosts[0].to_string()))
    }

    /// As [`Partitions::risk`](crate::store::partitions::Partitions::risk).
    pub fn risk(&self) -> Option<String> {
        match &self.route {
            Route::Primary(connections, _) => {
                connections.ask("show its settings", Request::Read, confirm::risk).ok()?
            }
            Route::Cluster(cluster) => cluster.on_any_primary(confirm::risk).ok()?,
        }
    }

    /// Takes a connection to each primary out of its pool.
    pub fn take_sessions(&self) -> Result<Vec<Session>, Failure> {
        match &self.route {
            Route::Primary(connections, _) => Ok(vec![connections.take(Request::Read)?]),
            Route::Cluster(cluster) => cluster.take_sessions(),
        }
    }

    /// As [`Partitions::reconnect`](crate::store::partitions::Partitions::reconnect).
    pub fn reconnect(&self) {
        match &self.route {
            Route::Primary(connections, _) => connections.clear(),
            Route::Cluster(cluster) => cluster.rediscover(),
        }
    }

    /// Notices a failover that has caused no error.
    pub fn look_again(&self) {
        if let Route::Primary(_, Some(sentinels)) = &self.route {
            sentinels.look_again();
        }
    }
}

fn decode<T: FromRedisValue>(replies: Vec<Value>) -> Result<Vec<T>, StoreError> {
    let corrupt = |_| StoreError::Corrupt { what: "partition", bytes: Vec::new() };
    replies.into_iter().map(|reply| T::from_redis_value(reply).map_err(corrupt)).collect()
}
