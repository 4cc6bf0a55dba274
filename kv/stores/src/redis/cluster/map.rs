//! The nodes of a cluster, and the primary of each hash slot.
//!
//! An IP address does not identify a node: Kubernetes may give the address of a deleted pod to any other pod, even to a
//! node of another cluster. So a cluster is recognised by the IDs of its nodes. Two replies to `CLUSTER SLOTS` come
//! from the same cluster if they share an ID.

use std::collections::HashSet;
use std::ops::RangeInclusive;
use std::sync::Arc;

use arc_swap::ArcSwap;
use redis::{Cmd, FromRedisValue, Value, cmd};

use crate::connections::{Connections, Failure, Request};
use crate::redis::address::Endpoint;
use crate::redis::keys::SLOTS;
use crate::redis::session::{Checks, SPARE_MAX, Session, Terms};

/// The entry in [`Map::owners`] for a hash slot that has no primary.
const UNSERVED: u16 = u16::MAX;

/// The nodes that a reply to `CLUSTER SLOTS` lists.
pub(super) struct Listing {
    nodes: Vec<Listed>,
}

struct Listed {
    endpoint: Endpoint,
    /// The node's ID in the cluster. It is empty if a proxy leaves the ID out of the reply.
    id: String,
    /// One range of hash slots for which the node is the primary, or `None` if the node is listed as a replica.
    slots: Option<RangeInclusive<u16>>,
}

impl Listing {
    pub fn command() -> Cmd {
        cmd("CLUSTER").arg("SLOTS").clone()
    }

    pub fn ask(session: &mut Session, from: &Endpoint) -> Result<Listing, Failure> {
        let reply = session.exchange(Request::Read, Checks::Role, &[Listing::command()])?.remove(0);
        Listing::parse(from, reply)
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
                // The first node of a range is its primary and gets the slots. The others are replicas.
                let slots = slots.take();
                let Some([host, port, rest @ ..]) = node.as_sequence() else { continue };
                let endpoint = from.peer(&text(host), number(port).unwrap_or_default());
                listed.push(Listed { endpoint, id: rest.first().map(text).unwrap_or_default(), slots });
            }
        }
        if listed.is_empty() {
            return Err(Failure::unavailable("the Redis Cluster serves no slots: see redis-cli --cluster check"));
        }
        Ok(Listing { nodes: listed })
    }

    fn shares_node(&self, ids: &HashSet<String>) -> bool {
        self.nodes.iter().any(|node| ids.contains(&node.id))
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
    /// All nodes that the cluster has named in its replies, both primaries and replicas.
    pub nodes: Vec<Arc<Node>>,
    /// For each hash slot, the index of its primary in `nodes`, or [`UNSERVED`].
    owners: Vec<u16>,
    /// The node IDs in the newest reply to `CLUSTER SLOTS`. A new connection fails if its node reports none of them,
    /// because that node belongs to another cluster. The set is shared by all successive maps of a store, because the
    /// nodes' connection pools outlive a single map.
    ids: Arc<ArcSwap<HashSet<String>>>,
}

impl Map {
    pub fn empty() -> Map {
        Map { nodes: Vec::new(), owners: vec![UNSERVED; SLOTS], ids: Arc::default() }
    }

    /// Whether a reply to `CLUSTER SLOTS` comes from this cluster: it must share a node ID with the reply from which
    /// the newest map was built.
    pub fn recognises(&self, listing: &Listing) -> bool {
        listing.shares_node(&self.ids.load())
    }

    pub fn owner(&self, slot: u16) -> Option<&Arc<Node>> {
        self.nodes.get(usize::from(self.owners[usize::from(slot)]))
    }

    pub fn node(&self, endpoint: &Endpoint) -> Option<&Arc<Node>> {
        self.nodes.iter().find(|node| node.endpoint == *endpoint)
    }

    /// Returns the nodes that own hash slots, in the order of their first slots.
    pub fn primaries(&self) -> Vec<&Arc<Node>> {
        let mut places: Vec<u16> = Vec::new();
        for run in self.owners.chunk_by(u16::eq) {
            if !places.contains(&run[0]) {
                places.push(run[0]);
            }
        }
        places.into_iter().filter_map(|place| self.nodes.get(usize::from(place))).collect()
    }

    /// Adds the node at `endpoint` to the map, unless the map has it already. If `slots` is given, the node becomes the
    /// primary of these hash slots.
    pub fn add(&mut self, terms: &Arc<Terms>, endpoint: &Endpoint, slots: Option<RangeInclusive<u16>>) -> Arc<Node> {
        let place = self.nodes.iter().position(|node| node.endpoint == *endpoint).unwrap_or_else(|| {
            let limit = terms.dialer.connections_max();
            let terms = Arc::clone(terms);
            let to = endpoint.clone();
            let ids = Arc::clone(&self.ids);
            let counter = Arc::new(());
            let open = move || {
                // A node with too many clients may close a new connection without a message, but so does a proxy in
                // front of a dead node. Taking a dead node for a full node would lower the limit of requests for all
                // shards. So a closed connection counts as a sign of a full node only while this process has other
                // connections open to that node.
                let has_sessions = || Arc::strong_count(&counter) > 1;
                let judge = |failure: Failure| if has_sessions() { failure } else { failure.crowded_only_by_reply() };
                let mut session = Session::open(&terms, &to).map_err(judge)?.counted_by(&counter);
                if Listing::ask(&mut session, &to)?.shares_node(&ids.load()) { Ok(session) } else { Err(foreign()) }
            };
            let sessions = Connections::unopened(SPARE_MAX, open).limited(limit);
            self.nodes.push(Arc::new(Node { endpoint: endpoint.clone(), sessions }));
            self.nodes.len() - 1
        });
        if let Some(slots) = slots
            && let Some(owners) = self.owners.get_mut(usize::from(*slots.start())..=usize::from(*slots.end()))
        {
            owners.fill(place as u16);
        }
        Arc::clone(&self.nodes[place])
    }

    /// Builds a new map from a reply to `CLUSTER SLOTS`, and from now on recognises that reply's cluster as the store's
    /// cluster. Nodes that are in both the old and the new map keep their connections.
    pub fn adopt(&self, terms: &Arc<Terms>, Listing { nodes: listed }: Listing) -> Map {
        self.ids.store(Arc::new(listed.iter().map(|node| node.id.clone()).collect()));
        let mut map = Map { ids: Arc::clone(&self.ids), ..Map::empty() };
        for Listed { endpoint, slots, .. } in listed {
            if let Some(known) = self.node(&endpoint)
                && map.node(&endpoint).is_none()
            {
                map.nodes.push(Arc::clone(known));
            }
            map.add(terms, &endpoint, slots);
        }
        map
    }

    /// Closes the idle connections to all nodes.
    pub fn close_idle(&self) {
        for node in &self.nodes {
            node.sessions.clear();
        }
    }
}
