//! Orders connections so that those which ask for least come first (weighted fair queueing).
//!
//! The queue has a virtual time, which advances with the work that it hands out. A connection's work moves its own
//! [`Usage`] ahead of that time. The next connection is the one whose next work would end first, if that is as large as its
//! recent work. Being idle earns nothing, so no connection can starve the others.

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use crate::transport::network::ConnectionId;

/// What a connection has used.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct Usage {
    /// The virtual time at which its work so far ends.
    end: u64,
    /// Its largest recent work. A busy client alternates between large commits and small begins.
    recent_work: u64,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    expected_end: u64,
    arrival: u64,
    start: u64,
    id: ConnectionId,
}

/// Connections that wait for their turn.
#[derive(Default)]
pub(crate) struct FairQueue {
    waiting: BinaryHeap<Reverse<Place>>,
    arrivals: u64,
    time: u64,
}

impl FairQueue {
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    pub fn contains(&self, id: ConnectionId) -> bool {
        self.waiting.iter().any(|Reverse(place)| place.id == id)
    }

    pub fn retain(&mut self, stays: impl Fn(ConnectionId) -> bool) {
        self.waiting.retain(|Reverse(place)| stays(place.id));
    }

    pub fn push(&mut self, id: ConnectionId, usage: Usage) {
        self.arrivals += 1;
        let start = usage.end.max(self.time);
        self.waiting.push(Reverse(Place {
            expected_end: start + usage.recent_work,
            arrival: self.arrivals,
            start,
            id,
        }));
    }

    /// The connection whose turn it is, and its expected work.
    pub fn peek(&self) -> Option<(ConnectionId, u64)> {
        self.waiting.peek().map(|Reverse(place)| (place.id, place.expected_end - place.start))
    }

    /// Removes the connection whose turn it is.
    pub fn pop(&mut self) -> Option<ConnectionId> {
        let Reverse(Place { start, id, .. }) = self.waiting.pop()?;
        self.time = self.time.max(start);
        Some(id)
    }

    /// Adds work to a connection's usage.
    pub fn charge(&mut self, usage: &mut Usage, work: u64) {
        // Work for which nobody has had to wait is not held against the connection.
        if self.waiting.is_empty() {
            self.time = self.time.max(usage.end);
        }
        self.charge_contended(usage, work);
    }

    /// Adds work that is held against the connection even if nobody waits yet.
    pub fn charge_contended(&mut self, usage: &mut Usage, work: u64) {
        // While large work waits, smaller work moves the time past its start.
        usage.end = usage.end.max(self.time.saturating_sub(usage.recent_work)) + work;
        usage.recent_work = work.max(usage.recent_work / 2);
    }

    /// The work that a connection has had beyond its share.
    pub fn lead(&self, usage: Usage) -> u64 {
        usage.end.saturating_sub(self.time)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn busy_connections_share_equally_and_a_light_one_is_next() {
        let (mut queue, mut usages) = (FairQueue::default(), [Usage::default(); 3]);
        let (costs, mut turns) = ([1_000, 100, 1], [0; 3]);
        (0..2).for_each(|busy| queue.push(ConnectionId(busy), Usage::default()));
        for round in 0..1_100 {
            if round % 100 == 55 {
                queue.push(ConnectionId(2), usages[2]);
                assert_eq!(queue.pop(), Some(ConnectionId(2)), "round {round}");
                queue.charge(&mut usages[2], costs[2]);
            }
            let next = queue.pop().unwrap();
            let index = next.0 as usize;
            turns[index] += 1;
            queue.charge(&mut usages[index], costs[index]);
            queue.push(next, usages[index]);
        }
        assert!((99..=101).contains(&turns[0]), "{turns:?}");
    }
}
