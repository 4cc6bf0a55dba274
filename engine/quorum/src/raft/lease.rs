//! The leader lease, and the followers' promises that back it.
//!
//! A leader that trusts the clocks answers begins and queries without a round (`rounds.rs`) while its lease holds. That is
//! wrong if its clock stands still, as in a paused virtual machine. *Safety* with clocks that run: a member that
//! reads a heartbeat promises not to vote for [`PROMISE`] from then on, by its own clock. The leader counts from before
//! it sent the heartbeat, and only for [`LEASE`], which ends first even if both clocks drift by 10 %. Any two
//! majorities intersect, so every lease has expired before another leader can be elected.
//!
//! Three cases need care:
//! - A restarted member has forgotten its promise, so it starts with a new one.
//! - A leadership transfer overrides promises, so the leader has no lease for the rest of the term, even if the
//!   transfer fails.
//! - The process may pause between reading the clock and replying. The leader reads the clock after the request, so the
//!   reply was true at a moment when the request was outstanding.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::members::MemberId;
use super::rounds::reached_by_majority;

/// How long a member refuses to vote after a heartbeat: 500 ms.
pub const PROMISE: Duration = Duration::from_millis(500);
/// How long a leader relies on that promise: 400 ms.
pub const LEASE: Duration = Duration::from_millis(400);

/// Maximum number of tracked heartbeats. Answers to older ones do not extend the lease.
const HEARTBEATS_MAX: usize = 16;

/// The leader's record of sent and answered heartbeats.
#[derive(Default, Debug)]
pub(super) struct Lease {
    /// The latest heartbeats.
    heartbeats: VecDeque<Heartbeat>,
    /// For each member, until when the last heartbeat that it has answered is relied on.
    promised: BTreeMap<MemberId, Duration>,
    /// Expiry of the lease.
    until: Duration,
    /// The lease is given up for the rest of this term.
    pub is_over: bool,
    /// How long an answered heartbeat is relied on: [`LEASE`].
    pub length: Duration,
}

#[derive(Clone, Copy, Debug)]
struct Heartbeat {
    round: u64,
    sent: Duration,
}

impl Lease {
    /// Starts a term without any promises.
    pub fn begin(&mut self) {
        *self = Lease { length: LEASE, ..Lease::default() };
    }

    /// Gives up the lease for the rest of this term.
    pub fn end(&mut self) {
        self.is_over = true;
    }

    /// Discards all promises received so far.
    pub fn interrupt(&mut self) {
        self.heartbeats.clear();
        self.promised.clear();
        self.until = Duration::ZERO;
    }

    /// Notes the round of a heartbeat. `now` must be read before the heartbeat is sent.
    pub fn send(&mut self, round: u64, now: Duration) {
        if self.heartbeats.len() == HEARTBEATS_MAX {
            self.heartbeats.pop_front();
        }
        self.heartbeats.push_back(Heartbeat { round, sent: now });
    }

    /// For an injected bug.
    pub fn sent_at(&mut self, round: u64, at: Duration) {
        self.heartbeats.iter_mut().filter(|one| one.round == round).for_each(|one| one.sent = at);
    }

    /// Records a member's answer. `voters` includes `me`. Only the answer to a heartbeat is a promise: a member that answers
    /// another round may have missed the heartbeats before it.
    pub fn answered(&mut self, from: MemberId, round: u64, voters: &[MemberId], me: MemberId) {
        let Some(heartbeat) = self.heartbeats.iter().find(|heartbeat| heartbeat.round == round) else { return };
        let until = heartbeat.sent + self.length;
        for member in [from, me] {
            self.promised.entry(member).and_modify(|last| *last = until.max(*last)).or_insert(until);
        }
        self.count(voters);
    }

    /// Recomputes the lease from the answers. Also needed after a membership change.
    pub fn count(&mut self, voters: &[MemberId]) {
        let promised = |voter| self.promised.get(&voter).copied().unwrap_or_default();
        self.until = self.until.max(reached_by_majority(voters, promised));
    }

    /// No other member can be the leader before this time.
    pub fn until(&self) -> Duration {
        if self.is_over { Duration::ZERO } else { self.until }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    #[test]
    fn lease_starts_at_send_time_of_the_majority_round() {
        let mut lease = Lease::default();
        lease.begin();
        let voters = [1, 2, 3, 4, 5];
        lease.send(1, ms(100));
        lease.send(2, ms(200));
        lease.answered(2, 2, &voters, 1);
        assert_eq!(lease.until(), ms(0));
        lease.answered(3, 1, &voters, 1);
        assert_eq!(lease.until(), ms(500));
        lease.answered(4, 2, &voters, 1);
        assert_eq!(lease.until(), ms(600));
        lease.end();
        assert_eq!(lease.until(), ms(0));
    }

    #[test]
    fn round_after_a_lost_heartbeat_gives_no_lease() {
        let mut lease = Lease::default();
        lease.begin();
        lease.send(1, ms(100));
        lease.answered(2, 2, &[1, 2, 3], 1);
        assert_eq!(lease.until(), ms(0));
    }

    #[test]
    fn lease_ends_before_promise_with_ten_percent_drift() {
        assert!(LEASE.as_secs_f64() / 0.9 < PROMISE.as_secs_f64() / 1.1);
    }
}
