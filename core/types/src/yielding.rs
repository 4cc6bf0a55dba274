//! When a thread that waits may yield instead of sleeping.
//!
//! A yield is cheaper than a sleep and its wake-up. But beside a thread that computes, it gives up the processor for a whole
//! time slice, where a sleeper would be woken at once. So yielding pauses after each such loss.

use std::time::Duration;

/// The shortest and the longest pause.
const PAUSES: (Duration, Duration) = (Duration::from_millis(1), Duration::from_secs(1));
/// After fewer yields since the last pause, the next one is four times as long: a thread wants this processor. After more,
/// it is a quarter as long: a virtual machine's host interrupts now and then, whether threads yield or not.
pub const CALM_YIELDS: u32 = 1_000;

/// The recent history of one or more threads' yields. Times count from any fixed moment.
#[derive(Debug, Default)]
pub struct Yielding {
    paused_at: Duration,
    pause: Duration,
    /// Since the last pause.
    yields: u32,
}

impl Yielding {
    /// Counts a yield, unless they are paused.
    #[inline]
    pub fn try_start(&mut self, now: Duration) -> bool {
        let may_yield = now >= self.paused_at + self.pause;
        self.yields = self.yields.saturating_add(may_yield.into());
        may_yield
    }

    /// Notes that a yield has lost the processor. Threads that lose it together cause one pause.
    pub fn note_preempted(&mut self, started: Duration, now: Duration) {
        if started >= self.paused_at {
            let pause = if std::mem::take(&mut self.yields) < CALM_YIELDS { 4 * self.pause } else { self.pause / 4 };
            self.pause = pause.clamp(PAUSES.0, PAUSES.1);
        }
        self.paused_at = self.paused_at.max(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn threads_that_are_preempted_together_cause_one_pause() {
        let (mut yielding, ms) = (Yielding::default(), Duration::from_millis);
        (0..64).for_each(|_| yielding.note_preempted(ms(5), ms(10)));
        assert_eq!([10, 11].map(|now| yielding.try_start(ms(now))), [false, true]);
        (0..64).for_each(|_| yielding.note_preempted(ms(11), ms(20)));
        assert_eq!([23, 24].map(|now| yielding.try_start(ms(now))), [false, true]);
    }
}
