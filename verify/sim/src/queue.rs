//! The event queue and its events.

use std::cmp::Ordering;
use std::collections::BinaryHeap;

/// A scheduled event. Nodes, connections, clients and workers are identified by number.
#[derive(Debug)]
pub(crate) enum Event {
    /// A server runs a turn, unless it has restarted or the turn was rescheduled.
    Turn { node: usize, incarnation: u64 },
    /// A server is started, if it is down.
    Start { node: usize },
    /// A machine crashes, unless its server has restarted.
    Crash { node: usize, incarnation: u64 },
    /// A message of one member reaches another.
    Message { node: usize, to: u64, from: u64, bytes: Vec<u8> },
    /// Bytes reach the server.
    ToServer { connection: u64, bytes: Vec<u8> },
    /// The server sees the end of a connection.
    ServerSeesEnd { node: usize, connection: u64 },
    /// Bytes reach the client.
    ToClient { connection: u64, bytes: Vec<u8> },
    /// The client sees the end of a connection.
    ClientSeesEnd { connection: u64 },
    /// A client connects, if it has no connection and this is its newest attempt.
    Connect { client: usize, attempt: u64 },
    /// A client sends its buffered requests.
    Flush { client: usize },
    /// A worker resumes, if it is still at this step.
    Wake { client: usize, worker: usize, step: u64 },
    /// A worker's call times out, if the worker is still at this step.
    TimeOut { client: usize, worker: usize, step: u64 },
    /// A delayed write reaches the store.
    StoreWrite { write: u64 },
    /// A random fault is injected.
    Fault,
    /// A network partition heals, unless a newer one has replaced it.
    HealPartition { generation: u64 },
    /// The store collects garbage.
    Collect,
    /// A task resumes, if it still exists.
    Resume { task: u64 },
}

/// Events ordered by virtual time.
pub(crate) struct Queue<E = Event> {
    heap: BinaryHeap<Entry<E>>,
    pushed: u64,
}

struct Entry<E> {
    at_us: u64,
    /// Insertion order, which breaks ties.
    sequence: u64,
    event: E,
}

impl<E> Default for Queue<E> {
    fn default() -> Queue<E> {
        Queue { heap: BinaryHeap::new(), pushed: 0 }
    }
}

impl<E> Queue<E> {
    pub fn push(&mut self, at_us: u64, event: E) {
        self.pushed += 1;
        self.heap.push(Entry { at_us, sequence: self.pushed, event });
    }

    pub fn pop(&mut self) -> Option<(u64, E)> {
        self.heap.pop().map(|entry| (entry.at_us, entry.event))
    }
}

impl<E> Ord for Entry<E> {
    /// Reversed, because `BinaryHeap` pops the greatest entry.
    fn cmp(&self, other: &Self) -> Ordering {
        (other.at_us, other.sequence).cmp(&(self.at_us, self.sequence))
    }
}

impl<E> PartialOrd for Entry<E> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl<E> PartialEq for Entry<E> {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other) == Ordering::Equal
    }
}

impl<E> Eq for Entry<E> {}
