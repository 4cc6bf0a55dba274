//! The nodes of a cluster, and the primary of each hash slot.
//!
//! An address says nothing about the node behind it: Kubernetes gives that of a pod to any other, also to a node of another cluster. So
//! a cluster is recognised by the IDs of its nodes. Two replies to `CLUSTER SLOTS` are of one cluster if they share an ID.

use std::collections::HashSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use arc_swap::ArcSwap;
use redis::{Cmd, FromRedisValue, Value, cmd};

use crate::store::connections::{Connections, Failure, Request};
use crate::store::redis::address::Endpoint;
use crate::store::redis::keys::SLOTS;
use crate::store::redis::session::{SPARE_MAX, Session, Terms};

const UNSERVED: u16 = u16::MAX;

/// The nodes that a reply to `CLUSTER SLOTS` lists.
pub(super) struct Listing(Vec<Listed>);

struct Listed {
    endpoint: Endpoint,
    /// Empty if a proxy leaves it out.
    id: String,
    /// `None` for a replica.
    slots: Option<RangeInclusive<u16>>,
}

impl Listing {
    pub fn command() -> Cmd {
        cmd("CLUSTER").arg("SLOTS").clone()
    }

    pub fn ask(session: &mut Session, from: &Endpoint) -> Result<Listing, Failure> {
        Listing::parse(from, session.exchange(Request::Read, false, &[Listing::command()])?.remove(0))
    }

    pub fn parse(from: &Endpoint, reply: Value) -> Result<Listing, Failure> {
        let reply = reply.extract_error().map_err(|error| {
            Failure::unavailable(format!("the cluster does not list its slots ({error}): allow CLUSTER SLOTS"))
        })?;
        let number = |value: &Value| u16::from_redis_value_ref(value).ok();
        let text = |value: &Value| String::from_redis_value_ref(value).unwrap_or_default();
        let mut listed = Vec::new();
        for range in reply.as_sequence().unwrap_or_default() {
            let Some([first, last, nodes @ ..]) = range.as_sequence() else { continue };
            let mut slots = number(first).zip(number(last)).map(|(first, last)| first..=last);
            for node in nodes {
                let (slots, Some([host, port, rest @ ..])) = (slots.take(), node.as_sequence()) else { continue };
                let endpoint = from.peer(&text(host), number(port).unwrap_or_default());
                listed.push(Listed { endpoint, id: rest.first().map(text).unwrap_or_default(), slots });
            }
        }
        if listed.is_empty() {
            return Err(Failure::unavailable("the Redis Cluster serves no slots: see redis-cli --cluster check"));
        }
        Ok(Listing(listed))
    }

    fn shares_node(&self, ids: &HashSet<String>) -> bool {
        self.0.iter().any(|node| ids.contains(&node.id))
    }
}

pub(super) fn foreign() -> Failure {
    Failure::unavailable("the address now belongs to a node of another cluster")
}

pub(super) struct Node {
    pub endpoint: Endpoint,
    pub sessions: Connections<Session>,
}

#[derive(Clone)]
pub(super) struct Map {
    /// Primaries and replicas.
    pub nodes: Vec<Arc<Node>>,
    /// For each slot, the place of its primary.
    owners: Vec<u16>,
    /// The IDs in the newest listing. All maps of a store share them, and so do the pools, which outlive a map.
    ids: Arc<ArcSwap<HashSet<String>>>,
}

impl Map {
    pub fn empty() -> Map {
        Map { nodes: Vec::new(), owners: vec![UNSERVED; SLOTS], ids: Arc::default() }
    }

    /// Whether a listing is of this cluster.
    pub fn recognises(&self, listing: &Listing) -> bool {
        listing.shares_node(&self.ids.load())
    }

    pub fn owner(&self, slot: u16) -> Option<&Arc<Node>> {
        self.nodes.get(usize::from(self.owners[usize::from(slot)]))
    }

    pub fn node(&self, endpoint: &Endpoint) -> Option<&Arc<Node>> {
        self.nodes.iter().find(|node| node.endpoint == *endpoint)
    }

    /// In the order of their first slots.
    pub fn primaries(&self) -> Vec<&Arc<Node>> {
        let mut places: Vec<u16> = Vec::new();
        for run in self.owners.chunk_by(u16::eq) {
            places.extend(Some(run[0]).filter(|place| !places.contains(place)));
        }
        places.into_iter().filter_map(|place| self.nodes.get(usize::from(place))).collect()
    }

    /// Adds a node unless it is known, and gives it slots.
    pub fn add(&mut self, terms: &Arc<Terms>, endpoint: &Endpoint, slots: Option<RangeInclusive<u16>>) -> Arc<Node> {
        let place = self.nodes.iter().position(|node| node.endpoint == *endpoint).unwrap_or_else(|| {
            let limit = terms.dialer.connections_max();
            let (terms, to, ids) = (Arc::clone(terms), endpoint.clone(), Arc::clone(&self.ids));
            let counter = Arc::new(());
            let open = move || {
                // A proxy before a dead node closes new connections as a full node does, and a full node slows all
                // shards down. So a closed connection means a full node only beside other sessions with the node.
                let has_sessions = || Arc::strong_count(&counter) > 1;
                let judge = |failure: Failure| if has_sessions() { failure } else { failure.crowded_only_by_reply() };
                let mut session = Session::open(&terms, &to).map_err(judge)?.counted_by(&counter);
                if Listing::ask(&mut session, &to)?.shares_node(&ids.load()) { Ok(session) } else { Err(foreign()) }
            };
            let sessions = Connections::unopened(SPARE_MAX, open).limited(limit);
            self.nodes.push(Arc::new(Node { endpoint: endpoint.clone(), sessions }));
            self.nodes.len() - 1
        });
        let range = slots.map(|slots| usize::from(*slots.start())..=usize::from(*slots.end()));
        range.and_then(|range| self.owners.get_mut(range)).unwrap_or_default().fill(place as u16);
        Arc::clone(&self.nodes[place])
    }

    /// The map of a listing, whose cluster is the store's from now on. Nodes that stay keep their connections.
    pub fn adopt(&self, terms: &Arc<Terms>, Listing(listed): Listing) -> Map {
        self.ids.store(Arc::new(listed.iter().map(|node| node.id.clone()).collect()));
        let mut map = Map { ids: Arc::clone(&self.ids), ..Map::empty() };
        for Listed { endpoint, slots, .. } in listed {
            map.nodes.extend(self.node(&endpoint).filter(|_| map.node(&endpoint).is_none()).cloned());
            map.add(terms, &endpoint, slots);
        }
        map
    }

    /// Closes the idle connections to all nodes.
    pub fn close_idle(&self) {
        self.nodes.iter().for_each(|node| node.sessions.clear());
    }
}
