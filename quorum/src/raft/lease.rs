//! The leader's lease, and what members promise for it.
//!
//! Within its lease a leader answers begins and questions without asking anybody. *Why that is safe*: a member that hears a
//! heartbeat promises not to help anybody else to the lead for [`PROMISE`], by its own clock, from the moment at which it
//! has read it. The leader counts from a moment before it sent it, and only [`LEASE`], which is less by more than two clocks
//! differ that run up to 10 % wrong. So when another one may be chosen by a majority, every lease that rested on a
//! majority is over, as two majorities have a member in common.
//!
//! Three things would break it and are taken care of: a member that was restarted has forgotten its promise, so it
//! begins with one; a leader that hands over asks for a vote that passes over promises, so it has no lease any more in that
//! epoch, even if the hand-over fails; and a process that stood still between its look at the clock and its answer: the
//! leader looks at the clock after it has read a request, so the answer is true of a moment at which the request was there.

use std::collections::VecDeque;
use std::time::Duration;

use super::members::MemberId;

/// How long a member that has heard of a leader helps nobody else: 500 ms.
pub const PROMISE: Duration = Duration::from_millis(500);
/// How long a leader relies on it: 400 ms.
pub const LEASE: Duration = Duration::from_millis(400);

/// Rounds that may be under way. Older ones count no more.
const ROUNDS_MAX: usize = 16;

/// A leader's knowledge of who has heard from it, and when.
#[derive(Default, Debug)]
pub(super) struct Lease {
    /// When each of the last rounds was sent for which members promise something.
    rounds: VecDeque<Round>,
    last_round: u64,
    /// The last round that each member has answered.
    answered: Vec<(MemberId, u64)>,
    /// A majority has promised until then.
    until: Duration,
    /// A majority has answered this round.
    confirmed: u64,
    /// This epoch has no lease any more.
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
    /// A new epoch: nobody has promised anything in it. Numbers of rounds go on.
    pub fn begin(&mut self) {
        *self = Lease { last_round: self.last_round, confirmed: self.last_round, length: LEASE, ..Lease::default() };
    }

    /// No lease any more in this epoch.
    pub fn end(&mut self) {
        self.is_over = true;
    }

    /// What was promised so far counts no more.
    pub fn interrupt(&mut self) {
        self.rounds.clear();
        self.until = Duration::ZERO;
    }

    /// A round leaves: `now` is a moment before that.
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

    /// For a planted bug.
    pub fn sent_at(&mut self, number: u64, at: Duration) {
        self.rounds.iter_mut().filter(|round| round.number == number).for_each(|round| round.sent = at);
    }

    /// A member has answered. `voters` are all who count, `me` among them.
    pub fn answered(&mut self, from: MemberId, round: u64, voters: &[MemberId], me: MemberId) {
        if round > self.last_round {
            return;
        }
        match self.answered.iter_mut().find(|(member, _)| *member == from) {
            Some((_, last)) => *last = round.max(*last),
            None => self.answered.push((from, round)),
        }
        self.count(voters, me);
    }

    /// Counts anew who has answered; also after a change of the members.
    pub fn count(&mut self, voters: &[MemberId], me: MemberId) {
        let answered = |voter: MemberId| {
            let other = self.answered.iter().find(|(member, _)| *member == voter).map_or(0, |(_, round)| *round);
            if voter == me { self.last_round } else { other }
        };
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

    /// Whether nobody else can lead at this moment.
    pub fn holds(&self, now: Duration) -> bool {
        !self.is_over && now < self.until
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
    fn a_lease_runs_from_before_the_round_that_a_majority_has_answered() {
        let mut lease = Lease::default();
        lease.begin();
        let voters = [1, 2, 3, 4, 5];
        let first = lease.send(ms(100), true);
        let second = lease.send(ms(200), true);
        lease.answered(2, second, &voters, 1);
        assert!(!lease.holds(ms(201)));
        lease.answered(3, first, &voters, 1);
        assert!(lease.holds(ms(499)) && !lease.holds(ms(500)));
        assert_eq!(lease.confirmed(), first);
        lease.answered(4, second, &voters, 1);
        assert!(lease.holds(ms(599)) && !lease.holds(ms(600)));
        lease.end();
        assert!(!lease.holds(ms(300)));
    }

    #[test]
    fn a_round_without_promises_confirms_and_gives_no_lease() {
        let mut lease = Lease::default();
        lease.begin();
        let round = lease.send(ms(100), false);
        lease.answered(2, round, &[1, 2, 3], 1);
        assert_eq!(lease.confirmed(), round);
        assert!(!lease.holds(ms(101)));
    }

    #[test]
    fn a_leader_alone_confirms_itself() {
        let mut lease = Lease::default();
        lease.begin();
        lease.send(ms(100), true);
        lease.count(&[1], 1);
        assert!(lease.holds(ms(101)));
    }

    #[test]
    fn a_clock_ten_percent_slow_ends_its_lease_before_one_ten_percent_fast_ends_its_promise() {
        assert!(LEASE.as_secs_f64() / 0.9 < PROMISE.as_secs_f64() / 1.1);
    }
}
