//! Lets the open group wait a moment for the clients of the last group, which often commit again at once. That pays in three cases.
//!
//! - **A slow volume that takes one write at a time.** Callers would fall into two halves, each of which waits for the other's
//!   write and then for its own. So the group waits for as many commits as were just answered, but at most a third of a write.
//! - **A busy leader.** Each group costs a cluster a sync and two messages for each member. After a group of 128 commits or
//!   more, the leader waits until the next group has 768, or for 1 ms. A standalone server's groups are cheap, and some
//!   loads would get slower.
//! - **A busy leader whose callers wait for a round** that confirms its lead. Those callers commit next, and an append would
//!   delay the follower that answers the round. So the group waits until no round is outstanding, but at most 1 ms.
//!
//! A wait that runs out was pure delay, so the waits of its kind then pause, for twice as long each time, up to 2 s.

use std::time::Duration;

use seriatim_wal::Pace;

/// A leader on a fast volume waits only after a group with at least this many commits.
const BUSY_COMMITS: u64 = 128;
/// The commits that end such a wait.
const FULL_COMMITS: u64 = 768;
/// The longest wait of a busy leader, for commits or for rounds.
const WAIT_MAX: Duration = Duration::from_millis(1);
/// The shortest pause, and the longest, which keeps the commits that wait in vain under a thousandth.
const PAUSE_MIN: Duration = Duration::from_millis(1);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// The commits of the group that was just published, and those that the open group has.
#[derive(Clone, Copy)]
pub(super) struct Commits {
    pub answered: u64,
    pub open: u64,
}

/// A wait ends with this many commits in the open group, or at this time.
#[derive(Clone, Copy)]
struct Wait {
    commits: u64,
    until: Duration,
}

/// The pause of one kind of wait.
#[derive(Default)]
struct Backoff {
    pause: Duration,
    resumes_at: Duration,
}

impl Backoff {
    /// Whether a wait that ends at `until` goes on.
    fn goes_on(&mut self, has_succeeded: bool, until: Duration, now: Duration) -> bool {
        if has_succeeded {
            self.pause = Duration::ZERO;
        } else if now >= until {
            self.pause = (2 * self.pause).clamp(PAUSE_MIN, PAUSE_MAX);
            self.resumes_at = now + self.pause;
        }
        !has_succeeded && now < until
    }
}

/// The state of the wait for rounds.
#[derive(Clone, Copy, Default)]
enum RoundWait {
    #[default]
    Off,
    /// It begins if a round is outstanding when the group is due.
    Allowed,
    Until(Duration),
}

/// Whether the open group waits for more commits.
#[derive(Default)]
pub(super) struct Gathering {
    wait: Option<Wait>,
    backoff: Backoff,
    round_wait: RoundWait,
    round_backoff: Backoff,
}

impl Gathering {
    pub fn note_submitted(&mut self) {
        (self.wait, self.round_wait) = (None, RoundWait::Off);
    }

    /// Starts a wait if it may pay. No group is in flight.
    pub fn note_published(&mut self, commits: Commits, pace: Pace, is_leader: bool, now: Duration) {
        let is_busy_leader = is_leader && commits.answered >= BUSY_COMMITS;
        self.wait = match pace.slow_write {
            _ if now < self.backoff.resumes_at || pace.writes_max > 1 => None,
            Some(write) => Some(Wait { commits: commits.open + commits.answered, until: now + write / 3 }),
            None if is_busy_leader => Some(Wait { commits: FULL_COMMITS, until: now + WAIT_MAX }),
            None => None,
        };
        let waits_for_rounds = is_busy_leader && pace.slow_write.is_none() && now >= self.round_backoff.resumes_at;
        self.round_wait = if waits_for_rounds { RoundWait::Allowed } else { RoundWait::Off };
    }

    /// Whether a group that is due, and has this many commits, goes on waiting. A group that `is_urgent` ends the wait.
    pub fn waits(&mut self, commits: u64, is_urgent: bool, now: Duration) -> bool {
        self.wait.take_if(|wait| is_urgent || !self.backoff.goes_on(commits >= wait.commits, wait.until, now));
        self.wait.is_some()
    }

    /// Whether a group for which [`Self::waits`] is false still waits for the callers of a round.
    pub fn waits_for_round(&mut self, is_outstanding: bool, is_urgent: bool, now: Duration) -> bool {
        self.round_wait = match self.round_wait {
            _ if is_urgent => RoundWait::Off,
            RoundWait::Allowed if is_outstanding => RoundWait::Until(now + WAIT_MAX),
            RoundWait::Until(until) if self.round_backoff.goes_on(!is_outstanding, until, now) => {
                RoundWait::Until(until)
            }
            _ => RoundWait::Off,
        };
        matches!(self.round_wait, RoundWait::Until(_))
    }

    /// The rest of the current wait.
    pub fn due_in(&self, now: Duration) -> Option<Duration> {
        let until = if let RoundWait::Until(until) = self.round_wait { until } else { self.wait?.until };
        Some(until.saturating_sub(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const US: fn(u64) -> Duration = Duration::from_micros;

    fn after_group_of(commits: u64) -> Gathering {
        let mut gathering = Gathering::default();
        publish_on_leader(&mut gathering, commits, US(0));
        gathering
    }

    fn publish_on_leader(gathering: &mut Gathering, answered: u64, now: Duration) {
        gathering.note_published(Commits { answered, open: 0 }, Pace::default(), true, now);
    }

    #[test]
    fn slow_volume_waits_for_the_callers_that_it_has_answered() {
        let after_group = |writes_max| {
            let (mut gathering, pace) = (Gathering::default(), Pace::of_slow_volume(US(2_100), writes_max));
            gathering.note_published(Commits { answered: 9, open: 7 }, pace, false, US(0));
            gathering
        };
        assert!(after_group(1).waits(15, false, US(699)));
        assert!(!after_group(1).waits(16, false, US(100)));
        assert!(!after_group(1).waits(15, false, US(700)));
        assert!(!after_group(2).waits(7, false, US(0)), "the callers can have a write of their own");
    }

    #[test]
    fn only_a_large_group_is_followed_by_a_wait() {
        assert!(!after_group_of(BUSY_COMMITS - 1).waits(1, false, US(0)));
        assert!(after_group_of(BUSY_COMMITS).waits(1, false, US(0)));
    }

    #[test]
    fn wait_ends_when_the_group_is_full_urgent_or_late() {
        for (commits, is_urgent, now) in [(FULL_COMMITS, false, US(400)), (1, true, US(400)), (1, false, WAIT_MAX)] {
            let mut gathering = after_group_of(BUSY_COMMITS);
            assert!(gathering.waits(FULL_COMMITS - 1, false, US(300)));
            assert_eq!(gathering.due_in(US(300)), Some(US(700)));
            assert!(!gathering.waits(commits, is_urgent, now));
            // The write may find no disk space, and a timer that stayed due would keep the loop spinning.
            assert_eq!(gathering.due_in(now), None);
        }
    }

    #[test]
    fn only_a_busy_leader_waits_for_a_round_and_not_for_long() {
        assert!(!after_group_of(BUSY_COMMITS - 1).waits_for_round(true, false, US(0)));
        for (is_outstanding, is_urgent, now) in
            [(false, false, US(400)), (true, true, US(400)), (true, false, US(1_200))]
        {
            let mut gathering = after_group_of(BUSY_COMMITS);
            assert!(!gathering.waits(FULL_COMMITS, false, US(200)));
            assert!(gathering.waits_for_round(true, false, US(200)));
            assert_eq!(gathering.due_in(US(300)), Some(US(900)));
            assert!(!gathering.waits_for_round(is_outstanding, is_urgent, now));
            assert_eq!(gathering.due_in(now), None);
        }
    }

    #[test]
    fn distant_members_end_the_waits_for_rounds() {
        let mut gathering = Gathering::default();
        let waits = (0..1_000).filter(|group| {
            let now = US(10_000 * group);
            publish_on_leader(&mut gathering, BUSY_COMMITS, now);
            let waits = gathering.waits_for_round(true, false, now);
            assert!(!gathering.waits_for_round(true, false, now + WAIT_MAX));
            waits
        });
        assert_eq!(waits.count(), 15, "in ten seconds");
    }

    #[test]
    fn waits_in_vain_become_rare_until_one_fills_its_group() {
        let (mut gathering, mut now) = (Gathering::default(), US(0));
        let mut count_waits = |groups, gathered| {
            let waits = (0..groups).filter(|_| {
                now += US(500);
                publish_on_leader(&mut gathering, BUSY_COMMITS, now);
                let waits = gathering.waits(1, false, now);
                now += WAIT_MAX * u32::from(waits);
                assert!(!gathering.waits(gathered, false, now));
                waits
            });
            waits.count()
        };
        assert_eq!(count_waits(20_000, FULL_COMMITS - 1), 15, "in ten seconds");
        count_waits(4_000, FULL_COMMITS);
        assert_eq!(count_waits(100, FULL_COMMITS), 100);
        assert_eq!(count_waits(3, 1), 2, "the pause starts short again");
    }
}
