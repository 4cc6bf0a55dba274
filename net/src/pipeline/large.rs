//! Large requests take turns with small ones.
//!
//! To commit a million ids takes as long as some ten thousand small commits. Such a request is read and decided in slices, and each
//! slice is followed by a rest of twice its time. Other large requests, such as batches, are decided whole and one at a time, and
//! rest twice as long as they took from their decision until they were durable. So small requests have at least two thirds of the
//! server, however many clients send large ones; without small requests there is no rest.

use std::time::Duration;

use seriatim_core::Ticket;

use crate::transport::connection::Connection;
use crate::transport::network::ConnectionId;

/// A frame beyond this is a large request: 512 KiB, some ten thousand small commits or a set of 65 000 ids.
pub(super) const LARGE_BYTES: usize = 512 << 10;
/// Small requests count for so long: who asks one thing after the other may be thinking, or waiting behind a large one.
const OTHERS_FOR: Duration = Duration::from_secs(1);

/// So many times as long as one took, the others have their turn,
const REST: u32 = 2;
/// but no longer than this: what took longer waited for a disk that stalled.
const REST_MAX: Duration = Duration::from_secs(1);
/// A connection whose last large request is older than this is like the others.
const LARGE_FOR: Duration = Duration::from_secs(5);

/// How often it is looked whether the one under way is durable, unless the log says so.
const TICKET_LOOK_EVERY: Duration = Duration::from_millis(1);

/// Large requests: the one under way, and whose wait.
#[derive(Default)]
pub(super) struct LargeRequests {
    /// When it was decided, and what it waits for.
    under_way: Option<(Duration, Ticket)>,
    /// No other one before.
    rests_until: Duration,
    /// When somebody who brings no large ones last asked for anything.
    others_at: Option<Duration>,
    waiting: Vec<ConnectionId>,
}

/// True for a request that takes so long to decide that others notice.
pub(super) fn is_large(body: &[u8]) -> bool {
    body.len() > LARGE_BYTES
}

impl LargeRequests {
    /// Whether one may be decided now; if not, its connection waits.
    pub(super) fn may_start(&mut self, connection: &mut Connection, now: Duration) -> bool {
        connection.large_at = Some(now);
        let may = self.is_alone(now) || (self.under_way.is_none() && now >= self.rests_until);
        if !may && !self.waiting.contains(&connection.id) {
            self.waiting.push(connection.id);
        }
        may
    }

    /// Whether no client sends small requests.
    pub(super) fn is_alone(&self, now: Duration) -> bool {
        self.others_at.is_none_or(|at| now.saturating_sub(at) > OTHERS_FOR)
    }

    /// How long until more of a large request may be read or decided.
    pub(super) fn rest_left(&self, now: Duration) -> Duration {
        if self.is_alone(now) { Duration::ZERO } else { self.rests_until.saturating_sub(now) }
    }

    /// Something was done for one.
    pub(super) fn worked(&mut self, from: Duration, now: Duration) {
        // No debt is carried on: where nobody else asked, nobody is to be made up to later.
        let rest = REST * now.saturating_sub(from);
        self.rests_until = self.rests_until.max(now + rest.min(REST_MAX));
    }

    /// One was decided. It is under way until this ticket is released, if it waits for one.
    pub(super) fn started(&mut self, from: Duration, now: Duration, ticket: Option<Ticket>) {
        self.under_way = ticket.map(|ticket| (from, ticket));
        self.worked(from, now);
    }

    /// A request that is not large.
    pub(super) fn note_small(&mut self, connection: &Connection, now: Duration) {
        if connection.large_at.is_none_or(|at| now.saturating_sub(at) > LARGE_FOR) {
            self.others_at = Some(now);
        }
    }

    /// Whose large request may be looked at again.
    pub(super) fn resume(&mut self, now: Duration, is_released: impl Fn(Ticket) -> bool) -> Vec<ConnectionId> {
        if let Some((from, ticket)) = self.under_way
            && is_released(ticket)
        {
            self.under_way = None;
            self.worked(from, now);
        }
        let is_due = self.under_way.is_none() && now >= self.rests_until;
        if is_due { std::mem::take(&mut self.waiting) } else { Vec::new() }
    }

    /// True if a large request of this connection waits.
    pub(super) fn has(&self, id: ConnectionId) -> bool {
        self.waiting.contains(&id)
    }

    /// How long until somebody who waits, or is to be read on, is due, if that is a matter of time.
    pub(super) fn due_in(&self, now: Duration, is_coming: bool) -> Option<Duration> {
        if is_coming && self.is_alone(now) {
            return Some(Duration::ZERO);
        }
        if self.under_way.is_some() && !self.waiting.is_empty() {
            // Storage in memory has its result within the turn, and tells nobody.
            return Some(TICKET_LOOK_EVERY);
        }
        let is_timed = is_coming || !self.waiting.is_empty();
        is_timed.then(|| self.rests_until.saturating_sub(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: fn(u64) -> Duration = Duration::from_millis;

    #[test]
    fn who_brings_large_ones_rests_twice_as_long_as_they_took_while_others_ask() {
        let mut large = LargeRequests::default();
        let [mut bulk, small] = [1, 2].map(|id| Connection::new(ConnectionId(id), MS(0)));
        // Nobody else is there.
        assert!(large.may_start(&mut bulk, MS(0)));
        large.started(MS(0), MS(30), Some(Ticket(7)));
        large.note_small(&bulk, MS(30));
        assert!(large.may_start(&mut bulk, MS(30)));
        large.started(MS(30), MS(60), Some(Ticket(9)));
        large.note_small(&small, MS(61));
        // One at a time, until it is durable, and then a rest.
        assert!(!large.may_start(&mut bulk, MS(61)));
        assert!(large.resume(MS(70), |ticket| ticket < Ticket(9)).is_empty());
        assert_eq!(large.due_in(MS(70), false), Some(TICKET_LOOK_EVERY));
        assert!(large.resume(MS(80), |_| true).is_empty());
        assert_eq!(large.due_in(MS(80), false), Some(MS(100)));
        large.note_small(&small, MS(90));
        assert_eq!(large.resume(MS(180), |_| true), [bulk.id]);
        assert!(large.may_start(&mut bulk, MS(180)));
        large.started(MS(180), MS(210), None);
        // Who waited behind it has not been heard by now, and is still there.
        assert!(!large.may_start(&mut bulk, MS(210)));
        // Nobody else has asked for anything since.
        for at in (1_200..2_200).step_by(100) {
            assert!(large.may_start(&mut bulk, MS(at)));
            large.started(MS(at), MS(at + 100), None);
        }
        large.note_small(&small, MS(2_200));
        assert!(!large.may_start(&mut bulk, MS(2_399)));
        assert!(large.may_start(&mut bulk, MS(2_400)), "ten of them leave no longer rest than one");
    }
}
