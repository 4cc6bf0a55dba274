//! The connections that have input, and which of them a turn reads.
//!
//! A turn decides all that it has read before it answers, so a request waits for the length of several turns. A turn
//! therefore has a budget, and reads first from the connections that have sent least. The budget counts bytes: they are nearly
//! proportional to time, and need no clock.

use std::time::Duration;

use crate::fair_queue::FairQueue;
use crate::transport::connection::{Connection, Connections};
use crate::transport::network::ConnectionId;

/// A turn defers a further connection that would probably take it beyond this. Small commits take about 0.3 ms for it.
const TURN_BUDGET_BYTES: usize = 20 << 10;
/// What the system calls for a connection count for in that budget.
const CONNECTION_BYTES: usize = 256;
/// Copying bytes is about this many times as fast as deciding them.
const COPY_SPEEDUP: usize = 16;

/// The connections of one thread that wait to be read.
#[derive(Default)]
pub(crate) struct Backlog {
    queue: FairQueue,
    /// What the current turn has used of its budget.
    spent_bytes: usize,
    longest_wait: Duration,
    /// The connection that did not fit into the rest of an earlier turn's budget, and has not been read since.
    deferred: Option<ConnectionId>,
}

impl Backlog {
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub fn contains(&self, id: ConnectionId) -> bool {
        self.queue.contains(id)
    }

    pub fn retain(&mut self, stays: impl Fn(ConnectionId) -> bool) {
        self.queue.retain(stays);
    }

    pub fn push(&mut self, connection: &Connection) {
        self.queue.push(connection.id, connection.reading.usage);
    }

    /// Queues a connection whose input has arrived by `now`.
    pub fn push_new(&mut self, connection: &mut Connection, now: Duration) {
        connection.reading.waits_since.get_or_insert(now);
        self.push(connection);
    }

    pub fn start_turn(&mut self) {
        (self.spent_bytes, self.longest_wait) = Default::default();
    }

    /// The next connection to read in this turn. Report the read to [`Backlog::charge`].
    pub fn next<'c>(&mut self, connections: &'c mut Connections, now: Duration) -> Option<&'c mut Connection> {
        if self.spent_bytes >= TURN_BUDGET_BYTES {
            return None;
        }
        // Light connections are answered before a heavy one is decided. The heavy one waits for only one such turn, because
        // every turn may begin with a light one.
        let (next, expected_bytes) = self.queue.peek()?;
        let fits = self.spent_bytes == 0 || self.spent_bytes + expected_bytes as usize <= TURN_BUDGET_BYTES;
        let was_deferred = self.deferred.take_if(|deferred| *deferred == next).is_some();
        if !fits && !was_deferred {
            self.deferred = Some(next);
            return None;
        }
        // A connection may have closed while it waited.
        let id = std::iter::from_fn(|| self.queue.pop()).find(|id| connections.contains_key(id))?;
        let connection = connections.get_mut(&id)?;
        let waited = now.saturating_sub(*connection.reading.waits_since.get_or_insert(now));
        if connection.has_begun {
            self.longest_wait = self.longest_wait.max(waited);
        }
        Some(connection)
    }

    /// Counts a read against the turn's budget, and against the connection's share of later turns.
    pub fn charge(&mut self, connection: &mut Connection, bytes: usize) {
        self.queue.charge(&mut connection.reading.usage, bytes as u64);
        // A part of a large frame is only copied.
        let is_incomplete = connection.announced().is_some_and(|frame| frame > connection.input.len());
        self.spent_bytes += CONNECTION_BYTES + if is_incomplete { bytes / COPY_SPEEDUP } else { bytes };
    }

    /// The longest time that a connection of this turn has waited to be read, of those that begin transactions.
    pub fn longest_wait(&self) -> Duration {
        self.longest_wait
    }
}
