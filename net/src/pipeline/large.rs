//! Fair scheduling between large and small requests.
//!
//! A commit of a million IDs takes as long as about ten thousand small commits. It is read and decided in slices, each
//! followed by a pause of twice its duration. Other large requests, such as batches, are decided whole, one at a time;
//! their pause is twice the time from decision to durability. Small requests therefore get at least two thirds of the
//! server, however many clients send large ones. Without small requests there is no pause.
//!
//! A slice delays a small request by only half a millisecond. So slices pause only for a moment after each small request,
//! in case its client sends the next one. Longer pauses would let a client that asks a few times a second take two thirds
//! of the server from a backlog.

use std::time::Duration;

use seriatim_core::Ticket;

use crate::transport::connection::Connection;
use crate::transport::network::ConnectionId;

/// A frame beyond this is a large request: 512 KiB, some ten thousand small commits or a set of 65 000 IDs.
pub(super) const LARGE_BYTES: usize = 512 << 10;
/// How long a small request keeps the pauses between whole large requests in force. Its client may be between requests,
/// or waiting behind a large one.
const SMALL_FOR: Duration = Duration::from_secs(1);
/// How long a small request keeps the pauses between slices in force.
const SLICES_PAUSE_FOR: Duration = Duration::from_millis(5);

/// Length of a pause, as a multiple of the work before it.
const PAUSE_FACTOR: u32 = 2;
/// Maximum pause. Work that would earn a longer one was waiting for a stalled disk.
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// Time after its last large request at which a connection counts as a sender of small ones again.
const LARGE_FOR: Duration = Duration::from_secs(5);

/// Interval at which the request in progress is polled for durability, in case the log wakes no turn.
const TICKET_POLL_EVERY: Duration = Duration::from_millis(1);

/// The large request in progress, and the connections that wait to start one.
#[derive(Default)]
pub(super) struct LargeRequests {
    /// When the request in progress was decided, and its ticket.
    under_way: Option<(Duration, Ticket)>,
    /// End of the current pause.
    paused_until: Duration,
    /// Time of the last request from a connection that sends only small ones.
    small_at: Option<Duration>,
    waiting: Vec<ConnectionId>,
    has_scanned: bool,
}

/// True for a request that takes so long to decide that others notice.
pub(super) fn is_large(body: &[u8]) -> bool {
    body.len() > LARGE_BYTES
}

impl LargeRequests {
    pub(super) fn begin_turn(&mut self) {
        self.has_scanned = false;
    }

    /// Whether this turn has used its one scan of the open or invalid transactions.
    pub(super) fn has_scanned(&self) -> bool {
        self.has_scanned
    }

    /// Takes this turn's scan, if it is left.
    pub(super) fn may_scan(&mut self) -> bool {
        !std::mem::replace(&mut self.has_scanned, true)
    }

    /// Whether a large request may be decided now. If not, its connection is queued.
    pub(super) fn may_start(&mut self, connection: &mut Connection, now: Duration) -> bool {
        connection.history.note_large(now);
        let may = self.is_alone(now) || (self.under_way.is_none() && now >= self.paused_until);
        if !may && !self.waiting.contains(&connection.id) {
            self.waiting.push(connection.id);
        }
        may
    }

    /// Whether no client sends small requests.
    pub(super) fn is_alone(&self, now: Duration) -> bool {
        self.small_at.is_none_or(|at| now.saturating_sub(at) > SMALL_FOR)
    }

    /// How long until the next slice of a large request may be read or decided.
    pub(super) fn pause_left(&self, now: Duration) -> Duration {
        self.small_at.map_or(Duration::ZERO, |at| self.paused_until.min(at + SLICES_PAUSE_FOR).saturating_sub(now))
    }

    /// Accounts for time spent on a large request.
    pub(super) fn worked(&mut self, from: Duration, now: Duration) {
        // Pauses do not accumulate: work done without competition is not paid back later.
        let pause = PAUSE_FACTOR * now.saturating_sub(from);
        self.paused_until = self.paused_until.max(now + pause.min(PAUSE_MAX));
    }

    /// Notes a decided large request. It is in progress until its ticket, if any, is released.
    pub(super) fn started(&mut self, from: Duration, now: Duration, ticket: Option<Ticket>) {
        self.under_way = ticket.map(|ticket| (from, ticket));
        self.worked(from, now);
    }

    pub(super) fn note_small(&mut self, connection: &Connection, now: Duration) {
        if !connection.history.had_large(LARGE_FOR, now) {
            self.small_at = Some(now);
        }
    }

    /// Workers serve only small requests.
    pub(super) fn note_lent(&mut self, now: Duration) {
        self.small_at = Some(now);
    }

    /// The queued connections, once the next large request may start.
    pub(super) fn resume(&mut self, now: Duration, is_released: impl Fn(Ticket) -> bool) -> Vec<ConnectionId> {
        if let Some((from, ticket)) = self.under_way
            && is_released(ticket)
        {
            self.under_way = None;
            self.worked(from, now);
        }
        let is_due = self.under_way.is_none() && now >= self.paused_until;
        if is_due { std::mem::take(&mut self.waiting) } else { Vec::new() }
    }

    /// True if a large request of this connection waits.
    pub(super) fn has(&self, id: ConnectionId) -> bool {
        self.waiting.contains(&id)
    }

    /// Time until a large request may next be decided or read, if one waits.
    pub(super) fn due_in(&self, now: Duration, is_coming: bool) -> Option<Duration> {
        let read_in = is_coming.then(|| self.pause_left(now));
        let decided_in = (!self.waiting.is_empty()).then(|| match self.under_way {
            // Storage in memory completes within the turn and signals no event.
            Some(_) => TICKET_POLL_EVERY,
            None => self.paused_until.saturating_sub(now),
        });
        read_in.into_iter().chain(decided_in).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: fn(u64) -> Duration = Duration::from_millis;

    #[test]
    fn large_request_pauses_twice_its_time_beside_small_ones() {
        let mut large = LargeRequests::default();
        let [mut bulk, small] = [1, 2].map(|id| Connection::new(ConnectionId(id), MS(0)));
        // No small requests yet.
        assert!(large.may_start(&mut bulk, MS(0)));
        large.started(MS(0), MS(30), Some(Ticket(7)));
        large.note_small(&bulk, MS(30));
        assert!(large.may_start(&mut bulk, MS(30)));
        large.started(MS(30), MS(60), Some(Ticket(9)));
        large.note_small(&small, MS(61));
        // One at a time until it is durable, then a pause.
        assert!(!large.may_start(&mut bulk, MS(61)));
        assert!(large.resume(MS(70), |ticket| ticket < Ticket(9)).is_empty());
        assert_eq!(large.due_in(MS(70), false), Some(TICKET_POLL_EVERY));
        assert!(large.resume(MS(80), |_| true).is_empty());
        assert_eq!(large.due_in(MS(80), false), Some(MS(100)));
        large.note_small(&small, MS(90));
        assert_eq!(large.resume(MS(180), |_| true), [bulk.id]);
        assert!(large.may_start(&mut bulk, MS(180)));
        large.started(MS(180), MS(210), None);
        // The small client has waited behind it, and still counts as active.
        assert!(!large.may_start(&mut bulk, MS(210)));
        // No small request for over a second.
        for at in (1_200..2_200).step_by(100) {
            assert!(large.may_start(&mut bulk, MS(at)));
            large.started(MS(at), MS(at + 100), None);
        }
        large.note_small(&small, MS(2_200));
        assert!(!large.may_start(&mut bulk, MS(2_399)));
        assert!(large.may_start(&mut bulk, MS(2_400)), "pauses must not accumulate");
    }

    /// The milliseconds of ten seconds in which slices run, beside a client that sends a request every `period` ms.
    fn ms_of_slices_beside(period: u64) -> usize {
        let mut large = LargeRequests::default();
        let small = Connection::new(ConnectionId(1), MS(0));
        let has_slice = |now: &u64| {
            if now.is_multiple_of(period) {
                large.note_small(&small, MS(*now));
            }
            let is_due = large.pause_left(MS(*now)).is_zero();
            assert_eq!(large.due_in(MS(*now), true) == Some(Duration::ZERO), is_due);
            if is_due {
                large.worked(MS(*now), MS(now + 1));
            }
            is_due
        };
        (0..10_000).filter(has_slice).count()
    }

    #[test]
    fn slices_yield_to_a_busy_client_but_not_to_a_light_one() {
        assert_eq!(ms_of_slices_beside(1), 3_334);
        assert!(ms_of_slices_beside(200) >= 9_800, "{}", ms_of_slices_beside(200));
    }
}
