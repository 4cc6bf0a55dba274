//! Lets a busy leader wait a moment for a larger group.
//!
//! Each group costs a cluster a sync and two messages for each member. Under heavy load the clients of the last group commit
//! again within a millisecond, and one group can serve them too. A wait that does not fill its group was pure delay, so
//! the waits then pause, for twice as long each time.
//!
//! After a group of 128 commits or more, the leader waits until the next group has 768, or for 1 to 2 ms. A pause lasts
//! up to 2 s. A standalone server never waits, because its groups are cheap and some loads would get slower.

use std::time::Duration;

/// A leader waits only after a group with at least this many commits.
const BUSY_COMMITS: u64 = 128;
/// The commits that end a wait.
const FULL_COMMITS: u64 = 768;
/// The end of a wait, from the publication of the last group. A sleeping loop notices it up to a millisecond later: epoll rounds up.
const WAIT_MAX: Duration = Duration::from_millis(1);
/// The longest pause, which keeps the commits that wait in vain under a thousandth.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// Whether the open group waits for more commits.
#[derive(Default)]
pub(super) struct Gathering {
    /// The commits of the group in flight.
    submitted: u64,
    /// The end of the current wait.
    until: Option<Duration>,
    pause: Duration,
    resumes_at: Duration,
}

impl Gathering {
    pub fn note_submitted(&mut self, commits: u64) {
        (self.submitted, self.until) = (commits, None);
    }

    #[inline]
    pub fn note_published(&mut self, now: Duration) {
        if std::mem::take(&mut self.submitted) >= BUSY_COMMITS && now >= self.resumes_at {
            self.until = Some(now + WAIT_MAX);
        }
    }

    /// Whether a group that is due, and has this many commits, goes on waiting. One that `is_urgent` ends the wait.
    pub fn waits(&mut self, commits: u64, is_urgent: bool, now: Duration) -> bool {
        let Some(until) = self.until.take().filter(|_| !is_urgent) else { return false };
        if commits >= FULL_COMMITS {
            self.pause = Duration::ZERO;
        } else if now < until {
            self.until = Some(until);
        } else {
            self.pause = (2 * self.pause).clamp(WAIT_MAX, PAUSE_MAX);
            self.resumes_at = now + self.pause;
        }
        self.until.is_some()
    }

    /// The rest of the current wait.
    pub fn due_in(&self, now: Duration) -> Option<Duration> {
        self.until.map(|until| until.saturating_sub(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const US: fn(u64) -> Duration = Duration::from_micros;

    fn after_group_of(commits: u64) -> Gathering {
        let mut gathering = Gathering::default();
        gathering.note_submitted(commits);
        gathering.note_published(US(0));
        gathering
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
    fn waits_in_vain_become_rare_until_one_fills_its_group() {
        let (mut gathering, mut now) = (Gathering::default(), US(0));
        let mut count_waits = |groups, gathered| {
            let waits = (0..groups).filter(|_| {
                gathering.note_submitted(BUSY_COMMITS);
                now += US(500);
                gathering.note_published(now);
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
