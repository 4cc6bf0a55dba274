//! The members' wall clocks, and the *logged time* that one leader passes on to the next.
//!
//! Values, consumers and the history of feeds age by logged time, so a new leader must not take it from its own clock, which may
//! be wrong. Each member therefore keeps the time that its leader last announced, and advances it by its monotonic clock. Nobody
//! has that time after all members were stopped. Only then do the wall clocks decide, by majority.
//!
//! The times travel in two fields that the core does not use in these messages. 0 means unknown.
//!
//! | messages | `reject_hint` | `request_snapshot` |
//! |---|---|---|
//! | a leader's appends and heartbeats | logged time | |
//! | answers to heartbeats and to requests for votes | logged time | wall clock |

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

use raft::eraftpb::{Message, MessageType};
use seriatim_wal::Storage;

use super::members::MemberId;
use super::{Raft, TICK};

/// A time in ms since the Unix epoch, and the moment at which it was true.
#[derive(Clone, Copy)]
struct Reading {
    ms: u64,
    at: Duration,
}

impl Reading {
    fn of_field(ms: u64, at: Duration) -> Option<Reading> {
        (ms != 0).then_some(Reading { ms, at })
    }

    fn ms_at(self, now: Duration) -> u64 {
        self.ms.saturating_add(now.saturating_sub(self.at).as_millis() as u64)
    }
}

/// What another member last said of its times.
struct Report {
    term: u64,
    clock: Option<Reading>,
    logged: Option<Reading>,
}

/// The times that this member knows. Its moments are monotonic time plus `suspended`.
#[derive(Default)]
pub(super) struct Clocks {
    /// This member's wall clock.
    own_ms: u64,
    /// How long its machine has been suspended in all, which the monotonic clock leaves out.
    suspended: Duration,
    logged: Option<Reading>,
    /// The term of the leader that `logged` is from.
    logged_term: u64,
    reports: BTreeMap<MemberId, Report>,
}

impl Clocks {
    /// Adds the times to an outgoing message.
    pub fn stamp(&self, message: &mut Message, now: Duration) {
        let logged_ms = || self.logged.map_or(0, |logged| logged.ms_at(now + self.suspended));
        match message.msg_type {
            MessageType::MsgAppend | MessageType::MsgHeartbeat => message.reject_hint = logged_ms(),
            MessageType::MsgHeartbeatResponse | MessageType::MsgRequestVoteResponse => {
                message.reject_hint = logged_ms();
                // A clock at the epoch is wrong, and must not pass for an unknown one.
                message.request_snapshot = self.own_ms.max(1);
            }
            _ => {}
        }
    }

    /// Takes the times from an incoming message, unless it is from before this member's `term`.
    pub fn observe(&mut self, message: &Message, term: u64, now: Duration) {
        if message.term < term {
            return;
        }
        let now = now + self.suspended;
        let logged = Reading::of_field(message.reject_hint, now);
        match (message.msg_type, logged) {
            (MessageType::MsgAppend | MessageType::MsgHeartbeat, Some(announced)) => {
                self.follow(announced, message.term);
            }
            (MessageType::MsgHeartbeatResponse | MessageType::MsgRequestVoteResponse, _) => {
                let clock = Reading::of_field(message.request_snapshot, now);
                self.reports.insert(message.from, Report { term: message.term, clock, logged });
            }
            _ => {}
        }
    }

    /// Adopts the time of the leader of `term`.
    ///
    /// A message that has waited in a buffer shows an old time. So within a term the time is only held back, by enough to make up
    /// for a monotonic clock that is faster than the leader's.
    fn follow(&mut self, announced: Reading, term: u64) {
        let earliest_ms = self.logged.filter(|_| self.logged_term == term).map_or(0, |logged| {
            let held_back = (announced.at.saturating_sub(logged.at) / 2).min(TICK);
            logged.ms_at(announced.at - held_back)
        });
        self.logged = Some(Reading { ms: announced.ms.max(earliest_ms), at: announced.at });
        self.logged_term = term;
    }

    fn report(&self, member: MemberId, term: u64) -> Option<&Report> {
        self.reports.get(&member).filter(|report| report.term == term)
    }
}

/// The latest time that a majority of `voters` clocks has reached, of which only those in `known_ms` are known. The range covers
/// whatever the other clocks may show.
fn reached_by_majority(mut known_ms: Vec<u64>, voters: usize) -> RangeInclusive<u64> {
    known_ms.sort_unstable_by(|a, b| b.cmp(a));
    let (place, unknown) = (voters / 2, voters - known_ms.len());
    let if_others_are_behind = known_ms.get(place).copied().unwrap_or(0);
    let if_others_are_ahead = place.checked_sub(unknown).and_then(|place| known_ms.get(place).copied());
    if_others_are_behind..=if_others_are_ahead.unwrap_or(u64::MAX)
}

// For the server, with which they change.
#[doc(hidden)]
impl<S: Storage> Raft<S> {
    /// Notes this member's wall clock, and for how long its machine has been suspended in all.
    pub fn note_clock(&mut self, wall_ms: u64, suspended: Duration) {
        self.clocks.own_ms = wall_ms;
        self.clocks.suspended = suspended;
    }

    /// Notes the time that this leader logs at the monotonic time `at`. Its followers learn it with the next message.
    pub fn announce_time(&mut self, logged_ms: u64, at: Duration) {
        self.clocks.logged = Some(Reading { ms: logged_ms, at: at + self.clocks.suspended });
        self.clocks.logged_term = self.core.raft.term;
    }

    /// The time that the last leader would log at `now`. `None` if neither this member, nor any that has answered it in this
    /// term, has known a leader's time since it started.
    pub fn inherited_time_ms(&self, now: Duration) -> Option<u64> {
        let now = now + self.clocks.suspended;
        let reports = self.clocks.reports.values().filter(|report| report.term == self.core.raft.term);
        let of_others = reports.filter_map(|report| report.logged).map(|logged| logged.ms_at(now)).min();
        self.clocks.logged.map(|logged| logged.ms_at(now)).or(of_others)
    }

    /// The latest time that the wall clocks of a majority have reached, as far as this leader can tell.
    pub fn majority_clock_ms(&self, now: Duration) -> RangeInclusive<u64> {
        let clock_of = |voter: &MemberId| {
            if *voter == self.id {
                return Some(self.clocks.own_ms);
            }
            let report = self.clocks.report(*voter, self.core.raft.term)?;
            Some(report.clock?.ms_at(now + self.clocks.suspended))
        };
        let voters = self.membership.voters();
        reached_by_majority(voters.iter().filter_map(clock_of).collect(), voters.len())
    }

    /// Whether every other voter has told this leader its times.
    pub fn knows_all_clocks(&self) -> bool {
        let is_known = |voter: &MemberId| self.clocks.report(*voter, self.core.raft.term).is_some();
        self.membership.voters().iter().filter(|voter| **voter != self.id).all(is_known)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_clocks_widen_the_time_of_the_majority() {
        assert_eq!(reached_by_majority(vec![7], 1), 7..=7);
        assert_eq!(reached_by_majority(vec![9, 1], 2), 1..=1);
        assert_eq!(reached_by_majority(vec![9, 1, 5], 3), 5..=5);
        assert_eq!(reached_by_majority(vec![9, 5], 3), 5..=9);
        assert_eq!(reached_by_majority(vec![9], 3), 0..=u64::MAX);
        assert_eq!(reached_by_majority(vec![9, 1, 5, 6], 5), 5..=6);
    }

    #[test]
    fn messages_from_a_buffer_do_not_set_the_time_back() {
        let (mut clocks, resumed) = (Clocks::default(), Duration::from_secs(60));
        clocks.follow(Reading { ms: 1_000, at: Duration::ZERO }, 1);
        (1..=100).for_each(|beat| clocks.follow(Reading { ms: 1_000 + 100 * beat, at: resumed }, 1));
        assert_eq!(clocks.logged.unwrap().ms_at(resumed), 60_950);
        clocks.follow(Reading { ms: 2_000, at: resumed }, 2);
        assert_eq!(clocks.logged.unwrap().ms_at(resumed), 2_000, "a new leader has the last word");
    }

    #[test]
    fn fast_monotonic_clock_gains_nothing_on_the_leader() {
        let mut clocks = Clocks::default();
        for beat in 1..=1_000 {
            clocks.follow(Reading { ms: 90 * beat, at: Duration::from_millis(110 * beat) }, 1);
        }
        assert_eq!(clocks.logged.unwrap().ms, 90_000);
    }
}
