//! How the event loop waits: it sleeps, polls or steps aside, by what has paid lately.
//!
//! Waking a sleeping processor takes tens of microseconds in a virtual machine, twice in each commit. So a loop with time
//! to spare *polls* for the end of a fast sync, and for the next request of a client that has been quick. It gives that up
//! for a while when another thread turns out to want the processor.
//!
//! A loop that requests never let sleep has the opposite problem: the kernel's thread that completes the sync waits behind
//! it, for milliseconds. So while a sync is overdue, the loop *naps*: it ignores requests for a moment.
//!
//! No thread is bound to a processor. Binding the loop to the processor that takes the disk's interrupts saves about
//! 3 % beyond polling, but would put every server of a machine on that processor.

use std::time::Duration;

use seriatim_core::yielding::Yielding;

use crate::worker::balance::LoadMeter;

/// A slower sync is not polled for: the wake-up would be less than a tenth of it.
const POLLED_SYNC_MAX: Duration = Duration::from_micros(300);
/// Time for which the next request is polled for.
const REQUEST_POLL: Duration = Duration::from_micros(120);
/// Consecutive quick requests that are remembered. A slow one halves the count, and polling needs more than half.
const QUICK_MAX: u32 = 7;
/// Load from which the loop does not poll, in percent. It rarely sleeps then, and its clients need processors too.
const LOAD_MAX: u32 = 80;
/// A poll that takes this long has lost the processor, and polling pauses.
const PREEMPTED: Duration = Duration::from_micros(500);
/// Length of a nap.
pub(super) const NAP: Duration = Duration::from_micros(50);
/// Load from which the loop naps, in percent. It is low, because time in a run queue counts as idle.
const NAP_LOAD_MIN: u32 = 25;
/// A sync that is overdue by more than this waits for the disk, not for a processor.
const NAPS_END: Duration = Duration::from_millis(5);

/// A way to wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wait {
    /// Until the next event.
    Sleep,
    /// Yield, and look again.
    Poll,
    /// Ignore requests for a moment.
    Nap,
}

/// The recent history of the loop's waits.
#[derive(Default)]
pub struct Waiting {
    /// Whether it may poll, and whether it may nap. Neither in a simulation, where no time would pass.
    pub(super) may_poll: bool,
    pub(super) may_nap: bool,
    /// Workers have connections, and need the processors.
    pub(super) has_workers: bool,
    /// A leader's group waits for other members. That outlasts its own sync, and polling for either gains little.
    pub(super) awaits_members: bool,
    pub(super) meter: LoadMeter,
    /// About the lower quartile of recent syncs.
    usual_sync: Duration,
    /// The end of the last turn that had work; `None` during such a turn.
    idle_since: Option<Duration>,
    /// The last wait brought requests.
    pub(super) had_requests: bool,
    quick: u32,
    yielding: Yielding,
    /// When the last wait began, if it was a poll.
    polled_at: Option<Duration>,
}

impl Waiting {
    /// For the baseline of a benchmark, which must poll when a server would.
    pub fn polling() -> Waiting {
        Waiting { may_poll: true, ..Waiting::default() }
    }

    /// Chooses how to wait. `write` is the start of the write in flight.
    pub fn choose(&mut self, now: Duration, write: Option<Duration>) -> Wait {
        let idle_since = *self.idle_since.get_or_insert(now);
        let (usual, writing) = (self.usual_sync, write.map(|from| now.saturating_sub(from)));
        let pays = match writing {
            Some(writing) => usual <= POLLED_SYNC_MAX && writing < 2 * usual,
            None => self.quick > QUICK_MAX / 2 && now - idle_since < REQUEST_POLL,
        };
        let may_poll = self.may_poll && !self.has_workers && !self.awaits_members && self.meter.load < LOAD_MAX;
        let polls = pays && may_poll && self.yielding.try_start(now);
        self.polled_at = polls.then_some(now);
        let is_overdue = writing.is_some_and(|writing| (2 * usual..2 * usual + NAPS_END).contains(&writing));
        if polls {
            return Wait::Poll;
        }
        if is_overdue && self.had_requests && self.may_nap && self.meter.load >= NAP_LOAD_MIN {
            // Requests may be waiting, so a nap is not idle time.
            self.idle_since = None;
            return Wait::Nap;
        }
        Wait::Sleep
    }

    /// Notes the end of a wait. `is_writing`: a write was in flight.
    pub fn woke(&mut self, now: Duration, has_requests: bool, is_writing: bool) {
        self.had_requests = has_requests;
        if let Some(at) = self.polled_at.take().filter(|at| now.saturating_sub(*at) >= PREEMPTED) {
            self.yielding.note_preempted(at, now);
        }
        if has_requests
            && let Some(idle) = self.end_idle(now)
            && !is_writing
        {
            self.quick = if idle < REQUEST_POLL { QUICK_MAX.min(self.quick + 1) } else { self.quick / 2 };
        }
    }

    /// Notes the end of a sync.
    pub fn synced(&mut self, now: Duration, took: Duration) {
        self.end_idle(now);
        // Three steps down for each one up, and no outlier counts for more than a step.
        let step = self.usual_sync / 64;
        self.usual_sync = match self.usual_sync {
            Duration::ZERO => took,
            usual if took > usual => usual + step,
            usual => usual - 3 * step,
        };
    }

    /// Updates and returns the load, if a sample is due. Call it in turns that have work.
    pub fn sample(&mut self, now: Duration) -> Option<u32> {
        self.idle_since.is_none().then(|| self.meter.sample(now)).flatten()
    }

    /// Ends the idle time, and returns its length.
    pub fn end_idle(&mut self, now: Duration) -> Option<Duration> {
        self.idle_since.take().map(|since| now.saturating_sub(since)).inspect(|idle| self.meter.note_idle(*idle))
    }
}

#[cfg(test)]
mod tests {
    use seriatim_core::yielding::CALM_YIELDS;

    use super::*;

    const US: fn(u64) -> Duration = Duration::from_micros;

    fn with_syncs_of(us: u64) -> Waiting {
        let mut waiting = Waiting { may_poll: true, may_nap: true, ..Waiting::default() };
        waiting.synced(US(0), US(us));
        waiting
    }

    /// Requests that each come `gap` µs after the loop is done. Returns the time after the last one.
    fn requests(waiting: &mut Waiting, from: u64, count: u64, gap: u64) -> u64 {
        for at in (0..count).map(|index| from + index * gap) {
            waiting.choose(US(at), None);
            waiting.polled_at = None;
            waiting.woke(US(at + gap), true, false);
        }
        from + count * gap
    }

    #[test]
    fn only_a_fast_sync_is_polled_for_and_only_for_a_while() {
        let write = Some(US(1_000));
        let mut fast = with_syncs_of(120);
        assert_eq!([1_000, 1_239, 1_240].map(|now| fast.choose(US(now), write)), [Wait::Poll, Wait::Poll, Wait::Sleep]);
        assert_eq!(with_syncs_of(2_000).choose(US(1_000), write), Wait::Sleep);
        fast.meter.load = LOAD_MAX;
        assert_eq!(fast.choose(US(1_000), write), Wait::Sleep);
    }

    #[test]
    fn only_a_quick_client_is_polled_for_and_an_idle_loop_sleeps() {
        let mut waiting = with_syncs_of(120);
        let now = requests(&mut waiting, 0, 10, 40);
        assert_eq!(
            [now, now + 119, now + 120].map(|now| waiting.choose(US(now), None)),
            [Wait::Poll, Wait::Poll, Wait::Sleep]
        );
        let now = requests(&mut waiting, now + 120, 1, 5_000);
        assert_eq!(waiting.choose(US(now), None), Wait::Sleep);
    }

    #[test]
    fn leader_sleeps_while_its_group_waits_for_members() {
        let mut waiting = with_syncs_of(120);
        let now = US(requests(&mut waiting, 0, 10, 40));
        for (awaits_members, wait) in [(true, Wait::Sleep), (false, Wait::Poll)] {
            waiting.awaits_members = awaits_members;
            assert_eq!([Some(now), None].map(|write| waiting.choose(now, write)), [wait; 2]);
        }
    }

    #[test]
    fn polling_beside_a_busy_thread_becomes_rare() {
        let (mut waiting, mut now, mut polls) = (with_syncs_of(120), 0, 0);
        while now < 10_000_000 {
            let is_poll = waiting.choose(US(now), Some(US(now))) == Wait::Poll;
            (now, polls) = (now + if is_poll { 3_000 } else { 200 }, polls + u32::from(is_poll));
            waiting.woke(US(now), true, true);
        }
        assert_eq!(polls, 15);
    }

    #[test]
    fn rare_interruptions_keep_the_pause_short() {
        let (mut waiting, mut now) = (with_syncs_of(120), 0);
        for poll in 1..=100 * CALM_YIELDS {
            assert_eq!(waiting.choose(US(now), Some(US(now))), Wait::Poll);
            let is_interrupted = poll % (2 * CALM_YIELDS) == 0;
            now += if is_interrupted { 3_000 } else { 3 };
            waiting.woke(US(now), false, true);
            now += if is_interrupted { 1_000 } else { 0 };
        }
    }

    #[test]
    fn requests_make_naps_only_while_a_sync_is_overdue() {
        let mut waiting = with_syncs_of(500);
        waiting.meter.load = NAP_LOAD_MIN;
        let after_request = |now| {
            waiting.woke(US(now), true, true);
            waiting.choose(US(now), Some(US(0)))
        };
        assert_eq!([999, 1_000, 5_999, 6_000].map(after_request), [Wait::Sleep, Wait::Nap, Wait::Nap, Wait::Sleep]);
        waiting.woke(US(2_000), false, true);
        assert_eq!(waiting.choose(US(2_000), Some(US(0))), Wait::Sleep, "without requests it sleeps anyway");
    }

    #[test]
    fn usual_sync_ignores_slow_outliers() {
        let mut waiting = with_syncs_of(4_000);
        (0..500).for_each(|index| waiting.synced(US(0), US(if index % 2 == 0 { 120 } else { 3_000 })));
        assert!((US(110)..US(130)).contains(&waiting.usual_sync), "{:?}", waiting.usual_sync);
    }
}
