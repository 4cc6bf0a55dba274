//! Confirmation of leadership by a majority, without any clock.
//!
//! A *round* is a number that the leader sends to other voters, and that they send back while they follow it in its term.
//! The round is *confirmed* once a majority has answered that round or a later one.
//!
//! *Safety*: let a round start after some moment, and be confirmed. Each member of a majority was then still in the
//! leader's term after that moment. A member's term never decreases, and a later leader needs a vote from one of that
//! majority. So no later leader existed at that moment. Time only decides when a round is repeated.
//!
//! A round is sent only if the caller wants it, and is made cheap in three ways:
//! - All requests of a turn share one round. It does not wait for the rounds that are under way, which would cost a
//!   request up to a second round trip.
//! - A round rides on an append that goes out anyway. The follower answers at once, before its disk has the entries. An
//!   answer that waited for the acknowledgement of the entries would save a message, but measured no faster.
//! - Only the voters that confirmed the last round are asked. If they take longer than [`PATIENCE`], all are asked, each
//!   in a message of its own. That also reaches a member that ignores the round of an append.
//!
//! Each heartbeat is a round too, which makes up for lost messages.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use raft::StateRole;
use seriatim_wal::Storage;

use super::Raft;
use super::members::MemberId;
use super::message::PeerMessage;

/// How long some voters may take before all are asked: 1 ms.
const PATIENCE: Duration = Duration::from_millis(1);

/// The leader's record of sent and answered rounds.
#[derive(Default, Debug)]
pub(super) struct Rounds {
    last: u64,
    wanted: u64,
    confirmed: u64,
    /// The last round that each member has answered.
    answered: BTreeMap<MemberId, u64>,
    /// The other voters whose answers made up the last majority.
    quickest: Vec<MemberId>,
    /// The wanted rounds that are neither confirmed nor overdue, the oldest first.
    under_way: VecDeque<Asked>,
}

#[derive(Debug)]
struct Asked {
    round: u64,
    overdue_at: Duration,
    /// Every voter got a message of its own, so a repetition would reach no other.
    is_to_all: bool,
}

impl Rounds {
    /// Starts a term without any answers. The numbers continue.
    pub fn begin(&mut self) {
        *self = Rounds { last: self.last, confirmed: self.last, ..Rounds::default() };
    }

    /// Starts a round, and returns its number.
    pub fn start(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// Records a member's answer. `voters` includes `me`.
    pub fn answered(&mut self, from: MemberId, round: u64, voters: &[MemberId], me: MemberId) {
        if round <= self.last {
            self.answered.entry(from).and_modify(|last| *last = round.max(*last)).or_insert(round);
            self.count(voters, me);
        }
    }

    /// Recomputes the confirmed round from the answers. Also needed after a membership change.
    pub fn count(&mut self, voters: &[MemberId], me: MemberId) {
        let answered = |voter| if voter == me { self.last } else { *self.answered.get(&voter).unwrap_or(&0) };
        let majority = reached_by_majority(voters, answered);
        if majority > self.confirmed {
            self.quickest.clear();
            self.quickest.extend(voters.iter().filter(|voter| **voter != me && answered(**voter) >= majority));
            self.confirmed = majority;
            self.under_way.retain(|asked| asked.round > majority);
        }
    }

    /// When [`Raft::start_round`] has work although nothing has happened.
    pub fn due_at(&self) -> Option<Duration> {
        self.under_way.front().map(|asked| asked.overdue_at)
    }
}

/// The greatest value that a majority of the voters has reached.
pub(super) fn reached_by_majority<T: Ord + Default>(voters: &[MemberId], value_of: impl Fn(MemberId) -> T) -> T {
    let is_reached = |value: &T| voters.iter().filter(|voter| value_of(**voter) >= *value).count() > voters.len() / 2;
    voters.iter().map(|voter| value_of(*voter)).filter(is_reached).max().unwrap_or_default()
}

impl<S: Storage> Raft<S> {
    /// The first round that starts after this call. Once that round is [confirmed](Raft::confirmed_round), no other member was
    /// the leader at the time of this call.
    pub fn next_round(&self) -> u64 {
        self.tamper_with_round(self.rounds.last + 1)
    }

    /// The last round that a majority has answered; 0 unless this member is the leader.
    pub fn confirmed_round(&self) -> u64 {
        if self.core.raft.state == StateRole::Leader { self.rounds.confirmed } else { 0 }
    }

    /// Has [`Raft::start_round`] start this round, which is one that [`Raft::next_round`] has returned.
    pub fn want_round(&mut self, round: u64) {
        debug_assert!(round <= self.rounds.last + 1, "a round is wanted that is not the next one yet");
        self.rounds.wanted = self.rounds.wanted.max(round);
    }

    /// Whether a wanted round is not confirmed yet.
    pub fn awaits_round(&self) -> bool {
        self.core.raft.state == StateRole::Leader && self.rounds.wanted > self.rounds.confirmed
    }

    /// Starts a round if one is due. Call it right before [`Raft::send`], so that the round can ride on the appends.
    pub fn start_round(&mut self, now: Duration) {
        if !self.awaits_round() {
            return;
        }
        let (rounds, voters) = (&mut self.rounds, self.membership.voters());
        let mut is_repeated = false;
        while let Some(overdue) = rounds.under_way.pop_front_if(|asked| asked.overdue_at <= now) {
            is_repeated |= !overdue.is_to_all;
        }
        if rounds.wanted <= rounds.last && !is_repeated {
            return;
        }
        let is_to_all = is_repeated || rounds.quickest.len() < voters.len() / 2;
        let (round, term) = (rounds.start(), self.core.raft.term);
        if is_to_all {
            rounds.under_way.clear();
        }
        for to in (if is_to_all { voters } else { &rounds.quickest }).iter().filter(|to| **to != self.id) {
            if is_to_all || !self.peers.add_round_to_append(*to, round) {
                self.peers.push(*to, PeerMessage::ConfirmLeader { term, round });
            }
        }
        rounds.under_way.push_back(Asked { round, overdue_at: now + PATIENCE, is_to_all });
        rounds.count(voters, self.id);
    }

    /// Whether this follower has answered a round, and not sent that answer yet.
    pub fn owes_answer(&self) -> bool {
        self.core.raft.state == StateRole::Follower && self.peers.has_round_ack()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn majority_confirms_a_round_and_is_asked_again() {
        let (mut rounds, voters) = (Rounds::default(), [1, 2, 3, 4, 5]);
        let (first, second) = (rounds.start(), rounds.start());
        rounds.answered(2, second, &voters, 1);
        rounds.answered(5, second + 1, &voters, 1);
        assert_eq!(rounds.confirmed, 0);
        rounds.answered(3, first, &voters, 1);
        assert_eq!((rounds.confirmed, &rounds.quickest[..]), (first, &[2, 3][..]));
        rounds.answered(4, second, &voters, 1);
        rounds.answered(5, second, &voters, 1);
        assert_eq!((rounds.confirmed, &rounds.quickest[..]), (second, &[2, 4][..]));
    }
}
