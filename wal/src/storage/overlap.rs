//! Finds out how many writes a volume takes at a time without getting slower.
//!
//! With one write in flight, a commit waits for the rest of that write and then for its own: one and a half writes on average.
//! Volumes on a network take several writes at a time, so the commit can start its own at once. But a volume with few
//! operations a second queues the additional writes, and all commits get slower. So the limit rises one step at a time, and
//! falls when overlapping writes take a third longer than lone writes. Each failed step is tried again after a longer pause.

use std::time::Duration;

use crate::storage::Pace;

/// The most writes in flight. A commit then waits an eighth of a write for its turn, and more writes would gain little.
pub(crate) const WRITES_MAX: usize = 4;
/// A volume is slow if its writes take this long. On a faster volume, more groups would cost more than they gain.
pub(crate) const SLOW_WRITE: Duration = Duration::from_micros(500);
/// The lone writes that are remembered.
const LONE_WRITES: usize = 7;
/// This many quick overlapping writes confirm a limit, unless as many slow ones come first.
const VERDICT_WRITES: u32 = 8;
/// The pause before the limit rises again after it has fallen: at first, and at most.
const PAUSE_MIN: Duration = Duration::from_millis(250);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The times of recent writes, and the limit that follows from them. Times are since any fixed moment.
pub(crate) struct Overlap {
    /// The times of the last lone writes, as a ring.
    lone: [Duration; LONE_WRITES],
    next_lone: usize,
    /// The median of the lone writes, if the volume is slow.
    slow_write: Option<Duration>,
    writes_max: usize,
    /// Overlapping writes since the last verdict.
    quick: u32,
    slow: u32,
    /// The limit has risen, and is not confirmed yet.
    is_on_trial: bool,
    pause: Duration,
    rises_at: Duration,
}

impl Default for Overlap {
    fn default() -> Overlap {
        Overlap {
            lone: [Duration::ZERO; LONE_WRITES],
            next_lone: 0,
            slow_write: None,
            writes_max: 1,
            quick: 0,
            slow: 0,
            is_on_trial: false,
            pause: PAUSE_MIN,
            rises_at: Duration::ZERO,
        }
    }
}

impl Overlap {
    /// The pace for a method of writing that may overlap its writes, or for one that may not.
    pub fn pace(&self, may_overlap: bool) -> Pace {
        let writes_max = if may_overlap { self.writes_max } else { 1 };
        self.slow_write.map_or_else(Pace::default, |usual| Pace::of_slow_volume(usual, writes_max))
    }

    /// Notes a write that had the volume to itself, and ended `now`.
    pub fn note_lone(&mut self, took: Duration, now: Duration) {
        self.lone[self.next_lone] = took;
        self.next_lone = (self.next_lone + 1) % LONE_WRITES;
        if took < SLOW_WRITE && self.slow_write.is_none() {
            return;
        }
        let mut sorted = self.lone;
        sorted.sort_unstable();
        // A busy caller notices the end of a write late, so the quickest writes tell most about the volume.
        self.slow_write = (sorted[1] >= SLOW_WRITE).then_some(sorted[LONE_WRITES / 2]);
        if self.writes_max == 1 && self.slow_write.is_some() {
            self.rise(now);
        }
    }

    /// Notes a write that started while another was in flight.
    pub fn note_overlapping(&mut self, took: Duration, now: Duration) {
        let Some(usual) = self.slow_write else { return };
        *(if 3 * took > 4 * usual { &mut self.slow } else { &mut self.quick }) += 1;
        if self.slow == VERDICT_WRITES {
            self.fall(now);
        } else if self.quick == VERDICT_WRITES {
            self.confirm(now);
        }
    }

    fn rise(&mut self, now: Duration) {
        if self.writes_max < WRITES_MAX && now >= self.rises_at {
            self.writes_max += 1;
            self.is_on_trial = true;
            (self.quick, self.slow) = (0, 0);
        }
    }

    fn confirm(&mut self, now: Duration) {
        (self.quick, self.slow) = (0, 0);
        self.is_on_trial = false;
        // A volume may allow a short burst, so only lasting success shortens the pause.
        if now >= self.rises_at + self.pause {
            self.pause = PAUSE_MIN;
        }
        self.rise(now);
    }

    fn fall(&mut self, now: Duration) {
        (self.quick, self.slow) = (0, 0);
        self.writes_max = (self.writes_max - 1).max(1);
        self.rises_at = now + self.pause;
        if std::mem::take(&mut self.is_on_trial) {
            self.pause = (4 * self.pause).min(PAUSE_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const US: fn(u64) -> Duration = Duration::from_micros;

    /// Writes without a pause to a volume that serves `lanes` writes at a time, each in `write`. Returns how long each limit held.
    fn time_at_limits(overlap: &mut Overlap, write: Duration, lanes: u32, from_secs: u64) -> [f64; WRITES_MAX] {
        let (mut now, mut times) = (Duration::from_secs(from_secs), [0.0; WRITES_MAX]);
        let end = now + Duration::from_secs(100);
        while now < end {
            let limit = overlap.pace(true).writes_max as u32;
            let took = write.max(write * limit / lanes);
            now += took / limit;
            times[limit as usize - 1] += (took / limit).as_secs_f64();
            if limit == 1 { overlap.note_lone(took, now) } else { overlap.note_overlapping(took, now) }
        }
        times
    }

    #[test]
    fn fast_volume_gets_one_write_at_a_time() {
        let mut overlap = Overlap::default();
        assert_eq!(time_at_limits(&mut overlap, US(400), 16, 0)[1..], [0.0; 3]);
        assert_eq!(overlap.pace(true), Pace::default());
    }

    #[test]
    fn limit_follows_what_a_slow_volume_takes() {
        let mut overlap = Overlap::default();
        for (round, (lanes, limit)) in [(16, 4), (1, 1), (2, 2), (16, 4)].into_iter().enumerate() {
            // A volume that has got better is noticed after the longest pause.
            time_at_limits(&mut overlap, US(2_000), lanes, 200 * round as u64);
            let times = time_at_limits(&mut overlap, US(2_000), lanes, 200 * round as u64 + 100);
            assert!(times[limit - 1] > 99.5, "{lanes} lanes: {times:?}");
        }
        assert_eq!(overlap.pace(false), Pace::of_slow_volume(US(2_000), 1));
    }

    #[test]
    fn stalled_volume_gets_one_write_at_a_time() {
        let mut overlap = Overlap::default();
        assert_eq!(time_at_limits(&mut overlap, Duration::from_secs(2), 16, 0)[1..], [0.0; 3]);
        assert_eq!(overlap.pace(true), Pace::default());
    }

    #[test]
    fn writes_that_are_noticed_late_make_no_volume_slow() {
        let mut overlap = Overlap::default();
        for took in [120, 3_000, 3_000].into_iter().cycle().take(100) {
            overlap.note_lone(US(took), US(0));
            assert_eq!(overlap.pace(true), Pace::default());
        }
    }
}
