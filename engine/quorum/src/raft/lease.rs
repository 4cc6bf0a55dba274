//! The leader lease, and the followers' promises that back it.
//!
//! While its lease holds, a leader answers begins and queries without contacting other members. *Safety*: a member that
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

/// How long a member refuses to vote after a heartbeat: 500 ms.
pub const PROMISE: Duration = Duration::from_millis(500);
/// How long a leader relies on that promise: 400 ms.
pub const LEASE: Duration = Duration::from_millis(400);

/// Maximum number of tracked rounds. Answers to older rounds do not extend the lease.
const ROUNDS_MAX: usize = 16;

/// The leader's record of sent and answered rounds.
#[derive(Default, Debug)]
pub(super) struct Lease {
    /// Send times of the latest heartbeat rounds.
    rounds: VecDeque<Round>,
    last_round: u64,
    /// The last round that each member has answered.
    answered: BTreeMap<MemberId, u64>,
    /// Expiry of the lease.
    until: Duration,
    /// A majority has answered this round.
    confirmed: u64,
    /// The lease is given up for the rest of this term.
    pub is_over: bool,
    /// How long an answered round is relied on: [`LEASE`].
    pub length: Duration,
}

#[derive(Clone, Copy, Debug)]
struct Round {
    number: u64,
    sent: Duration,
}

impl Lease {
    /// Starts a term without any promises. Round numbers continue.
    pub fn begin(&mut self) {
        *self = Lease { last_round: self.last_round, confirmed: self.last_round, length: LEASE, ..Lease::default() };
    }

    /// Gives up the lease for the rest of this term.
    pub fn end(&mut self) {
        self.is_over = true;
    }

    /// Discards all promises received so far.
    pub fn interrupt(&mut self) {
        self.rounds.clear();
        self.until = Duration::ZERO;
    }

    /// Starts a round and returns its number. `now` must be read before the round is sent.
    pub fn send(&mut self, now: Duration, promises: bool) -> u64 {
        self.last_round += 1;
        if promises {
            if self.rounds.len() == ROUNDS_MAX {
                self.rounds.pop_front();
            }
            self.rounds.push_back(Round { number: self.last_round, sent: now });
        }
        self.last_round
    }

    /// For an injected bug.
    pub fn sent_at(&mut self, number: u64, at: Duration) {
        self.rounds.iter_mut().filter(|round| round.number == number).for_each(|round| round.sent = at);
    }

    /// Records a member's answer. `voters` includes `me`.
    pub fn answered(&mut self, from: MemberId, round: u64, voters: &[MemberId], me: MemberId) {
        if round > self.last_round {
            return;
        }
        self.answered.entry(from).and_modify(|last| *last = round.max(*last)).or_insert(round);
        self.count(voters, me);
    }

    /// Recomputes the lease from the answers. Also needed after a membership change.
    pub fn count(&mut self, voters: &[MemberId], me: MemberId) {
        let answered = |voter| if voter == me { self.last_round } else { *self.answered.get(&voter).unwrap_or(&0) };
        let mut rounds: Vec<u64> = voters.iter().map(|voter| answered(*voter)).collect();
        rounds.sort_unstable_by(|a, b| b.cmp(a));
        // The greatest round that a majority has answered.
        let Some(&majority) = rounds.get(voters.len() / 2) else { return };
        self.confirmed = self.confirmed.max(majority);
        let promised = self.rounds.iter().rev().find(|round| round.number <= majority);
        if let Some(round) = promised {
            self.until = self.until.max(round.sent + self.length);
        }
    }

    /// No other member can be the leader before this time.
    pub fn until(&self) -> Duration {
        if self.is_over { Duration::ZERO } else { self.until }
    }

    /// The last round that a majority has answered.
    pub fn confirmed(&self) -> u64 {
        self.confirmed
    }

    /// The last round that was sent.
    pub fn last_round(&self) -> u64 {
        self.last_round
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
        let first = lease.send(ms(100), true);
        let second = lease.send(ms(200), true);
        lease.answered(2, second, &voters, 1);
        assert!(ms(201) >= lease.until());
        lease.answered(3, first, &voters, 1);
        assert!(ms(499) < lease.until() && ms(500) >= lease.until());
        assert_eq!(lease.confirmed(), first);
        lease.answered(4, second, &voters, 1);
        assert!(ms(599) < lease.until() && ms(600) >= lease.until());
        lease.end();
        assert!(ms(300) >= lease.until());
    }

    #[test]
    fn a_round_without_promises_confirms_and_gives_no_lease() {
        let mut lease = Lease::default();
        lease.begin();
        let round = lease.send(ms(100), false);
        lease.answered(2, round, &[1, 2, 3], 1);
        assert_eq!(lease.confirmed(), round);
        assert!(ms(101) >= lease.until());
    }

    #[test]
    fn sole_voter_holds_the_lease_without_answers() {
        let mut lease = Lease::default();
        lease.begin();
        lease.send(ms(100), true);
        lease.count(&[1], 1);
        assert!(ms(101) < lease.until());
    }

    #[test]
    fn lease_ends_before_promise_with_ten_percent_drift() {
        assert!(LEASE.as_secs_f64() / 0.9 < PROMISE.as_secs_f64() / 1.1);
    }
}
