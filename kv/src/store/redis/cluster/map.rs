//! The nodes of a cluster, and the primary of each hash slot.

use std::ops::RangeInclusive;
use std::sync::Arc;

use redis::{FromRedisValue, Value};

use crate::store::connections::{Connections, Failure};
use crate::store::redis::address::Endpoint;
use crate::store::redis::keys::SLOTS;
use crate::store::redis::session::{SPARE_MAX, Session, Terms};

const UNSERVED: u16 = u16::MAX;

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
}

impl Map {
    pub fn empty() -> Map {
        Map { nodes: Vec::new(), owners: vec![UNSERVED; SLOTS] }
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
            let (terms, to) = (Arc::clone(terms), endpoint.clone());
            let sessions = Connections::unopened(SPARE_MAX, move || Session::open(&terms, &to));
            self.nodes.push(Arc::new(Node { endpoint: endpoint.clone(), sessions }));
            self.nodes.len() - 1
        });
        let range = slots.map(|slots| usize::from(*slots.start())..=usize::from(*slots.end()));
        range.and_then(|range| self.owners.get_mut(range)).unwrap_or_default().fill(place as u16);
        Arc::clone(&self.nodes[place])
    }

    /// The map in a node's reply to `CLUSTER SLOTS`. Nodes that stay keep their connections.
    pub fn with_slots(&self, terms: &Arc<Terms>, from: &Endpoint, reply: Value) -> Result<Map, Failure> {
        let reply = reply.extract_error().map_err(|error| {
            Failure::unavailable(format!("the cluster does not list its slots ({error}): allow CLUSTER SLOTS"))
        })?;
        let (number, mut map) = (|value: &Value| u16::from_redis_value_ref(value).ok(), Map::empty());
        for range in reply.as_sequence().unwrap_or_default() {
            let Some([first, last, nodes @ ..]) = range.as_sequence() else { continue };
            let mut slots = number(first).zip(number(last)).map(|(first, last)| first..=last);
            for node in nodes {
                let (slots, Some([host, port, ..])) = (slots.take(), node.as_sequence()) else { continue };
                let host = String::from_redis_value_ref(host).unwrap_or_default();
                let endpoint = from.peer(&host, number(port).unwrap_or_default());
                map.nodes.extend(self.node(&endpoint).filter(|_| map.node(&endpoint).is_none()).cloned());
                map.add(terms, &endpoint, slots);
            }
        }
        if map.nodes.is_empty() {
            return Err(Failure::unavailable("the Redis Cluster serves no slots: see redis-cli --cluster check"));
        }
        Ok(map)
    }
}
