//! The spans of time in which no writer has watched the clock, and which therefore may not have passed at all.
//!
//! A backup cannot tell a pause of 30 days from a clock that is 30 days ahead. So a moment's age leaves out the longest
//! pause since that moment. A command that runs from a timer then keeps one further interval, and a wrong clock prunes
//! nothing. A writer that stays leaves out all pauses, so that a clock that is wrong again prunes nothing either.

use serde::{Deserialize, Serialize};

/// A shorter pause is ignored.
const PAUSE_MS_MIN: u64 = 60_000;

/// From the oldest to the newest, and each shorter than the one before.
#[derive(Serialize, Deserialize, Clone, Default, PartialEq, Debug)]
pub struct Pauses(Vec<Pause>);

#[derive(Serialize, Deserialize, Clone, Copy, PartialEq, Debug)]
struct Pause {
    ended_ms: u64,
    ms: u64,
}

impl Pauses {
    /// Notes that the clock shows `now_ms`, where the time that a writer has watched leads to `expected_ms`.
    pub fn note(&mut self, expected_ms: u64, now_ms: u64, writer_stays: bool) {
        // A pause that ends in the future has never happened.
        self.0.retain(|pause| pause.ended_ms <= now_ms + PAUSE_MS_MIN);
        let ms = now_ms.saturating_sub(expected_ms);
        if ms < PAUSE_MS_MIN {
            return;
        }
        if writer_stays {
            for earlier in &mut self.0 {
                earlier.ended_ms += ms;
                earlier.ms += ms;
            }
        }
        self.0.retain(|earlier| earlier.ms > ms);
        self.0.push(Pause { ended_ms: now_ms, ms });
    }

    /// The time before which a moment is certainly older than `age_ms`. Forgets the pauses that are that old themselves.
    pub fn time_before(&mut self, age_ms: u64, now_ms: u64) -> u64 {
        let oldest_ms = now_ms.saturating_sub(age_ms);
        self.0.retain(|pause| pause.ended_ms > oldest_ms);
        oldest_ms.saturating_sub(self.0.first().map_or(0, |longest| longest.ms))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY: u64 = 86_400_000;

    #[test]
    fn clock_that_jumps_ahead_twice_ages_no_moment() {
        let mut pauses = Pauses::default();
        pauses.note(100 * DAY, 130 * DAY, true);
        assert_eq!(pauses.time_before(7 * DAY, 130 * DAY), 93 * DAY);
        pauses.note(131 * DAY, 200 * DAY, true);
        assert_eq!(pauses.time_before(7 * DAY, 200 * DAY), 94 * DAY);
        assert_eq!(pauses.clone().time_before(7 * DAY, 207 * DAY), 200 * DAY);
        pauses.note(200 * DAY, 101 * DAY, true);
        assert_eq!(pauses.time_before(7 * DAY, 101 * DAY), 94 * DAY);
    }

    #[test]
    fn command_from_a_timer_keeps_one_further_interval() {
        for interval in [1, 30] {
            let mut pauses = Pauses::default();
            for day in (100..400).step_by(interval as usize) {
                pauses.note((day - interval) * DAY, day * DAY, false);
                assert_eq!(pauses.time_before(7 * DAY, day * DAY), (day - 7 - interval) * DAY);
            }
        }
    }
}
