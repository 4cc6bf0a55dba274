//! Clocks, and steady time derived from them.
//!
//! Write pointers follow the wall clock and deadlines follow sequencer time. [`Times`] keeps both steady. If the wall
//! clock steps by more than [`STEP_MS_MAX`] against the monotonic clock, the step is slewed at between half and double
//! speed, and never backwards. If the monotonic clock steps back, as it does when some virtual machines migrate, time
//! continues from its last value.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use seriatim_core::SequencerTime;

/// Largest step of the wall clock that is followed without slewing: 10 s.
pub const STEP_MS_MAX: u64 = 10_000;
/// The lead of the wall clock over the last durable time beyond which a start warns: 7 days.
pub const START_AHEAD_MS_MAX: u64 = 7 * 24 * 3_600_000;

/// If wall time gains more than this on monotonic time between two readings, it is no ordinary clock adjustment: 50 ms.
const LEAP_US: u64 = 50_000;

/// A wall clock and a monotonic clock.
pub trait Clock: Send {
    /// Milliseconds since the Unix epoch. May step either way.
    fn wall_ms(&self) -> u64;
    /// Time since some fixed point. It should never step; [`Times::monotonic`] does not, whatever this one does.
    fn monotonic(&self) -> Duration;
}

/// The clocks of this machine.
#[derive(Clone, Copy, Debug)]
pub struct SystemClock(Instant);

impl Default for SystemClock {
    fn default() -> SystemClock {
        SystemClock(Instant::now())
    }
}

impl Clock for SystemClock {
    fn wall_ms(&self) -> u64 {
        SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_millis() as u64)
    }

    fn monotonic(&self) -> Duration {
        self.0.elapsed()
    }
}

/// One reading of the clocks.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Now {
    /// Steady milliseconds since the Unix epoch, for pointers.
    pub wall_ms: u64,
    /// Sequencer time, for deadlines.
    pub sequencer: SequencerTime,
    /// See [`Times::monotonic`].
    pub monotonic: Duration,
}

/// Steady wall, sequencer and monotonic time from a clock that may step. None of them goes back.
#[derive(Debug)]
pub struct Times {
    started: Duration,
    sequencer_at_start: SequencerTime,
    /// Last raw reading of the monotonic clock. `monotonic` is the corrected value.
    read: Duration,
    monotonic: Duration,
    /// Our wall time, in microseconds so that slewing loses nothing.
    wall_us: u64,
    /// Last raw reading of the wall clock.
    clock_us: u64,
    looked: Duration,
    /// `read` at the last look.
    read_at_look: Duration,
    slewing: bool,
    leapt: bool,
}

/// A reading of [`Times`] from which another thread tells the time, until the next reading replaces it.
#[derive(Clone, Copy, Debug)]
pub struct Anchor {
    now: Now,
    /// The raw readings behind `now`.
    read: Duration,
    clock_us: u64,
    is_slewing: bool,
}

impl Anchor {
    /// The time now, and whether both clocks have run steadily since the anchor.
    pub fn look(&self, clock: &dyn Clock) -> (Now, bool) {
        let (read, clock_ms) = (clock.monotonic(), clock.wall_ms());
        let passed = read.saturating_sub(self.read);
        let is_steady = read >= self.read && clock_ms * 1_000 <= self.clock_us + passed.as_micros() as u64 + LEAP_US;
        let Now { wall_ms, sequencer, monotonic } = self.now;
        let wall_ms = if is_steady && !self.is_slewing { wall_ms.max(clock_ms) } else { wall_ms };
        (
            Now { wall_ms, sequencer: sequencer.plus_ms(passed.as_millis() as u64), monotonic: monotonic + passed },
            is_steady,
        )
    }
}

impl Times {
    /// Starts from a clock; sequencer time continues from its last durable value.
    pub fn start(clock: &impl Clock, sequencer: SequencerTime) -> Times {
        let (monotonic, wall_us) = (clock.monotonic(), clock.wall_ms() * 1_000);
        Times {
            started: monotonic,
            sequencer_at_start: sequencer,
            read: monotonic,
            monotonic,
            wall_us,
            clock_us: wall_us,
            looked: monotonic,
            read_at_look: monotonic,
            slewing: false,
            leapt: false,
        }
    }

    /// Takes wall time back to `wall_ms`, from where it approaches the clock as after a step. Call it before the first reading.
    pub(crate) fn slewing_from(self, wall_ms: u64) -> Times {
        Times { wall_us: wall_ms * 1_000, slewing: true, ..self }
    }

    /// Whether the wall clock outran the monotonic clock before the last reading: the machine may have been suspended.
    pub fn leapt(&self) -> bool {
        self.leapt
    }

    /// Continues sequencer time from the given value.
    pub fn go_on_from(&mut self, sequencer: SequencerTime) {
        (self.started, self.sequencer_at_start) = (self.monotonic, sequencer);
    }

    /// Time since some fixed point, which never goes back whatever the clock does.
    pub fn monotonic(&mut self, clock: &impl Clock) -> Duration {
        let read = clock.monotonic();
        self.monotonic += read.saturating_sub(self.read);
        self.read = read;
        self.monotonic
    }

    /// `now` must be the result of the last [`Times::look`].
    #[doc(hidden)]
    pub fn anchor(&self, now: Now) -> Anchor {
        Anchor { now, read: self.read_at_look, clock_us: self.clock_us, is_slewing: self.slewing }
    }

    /// The time without a new reading of the wall clock, if the last one is younger than `within`.
    pub(crate) fn recent(&mut self, clock: &impl Clock, within: Duration) -> Option<Now> {
        (self.monotonic(clock) < self.looked + within).then(|| self.now())
    }

    /// Reads the clocks.
    pub fn look(&mut self, clock: &impl Clock) -> Now {
        let monotonic = self.monotonic(clock);
        let passed = (monotonic - self.looked).as_micros() as u64;
        (self.looked, self.read_at_look) = (monotonic, self.read);
        let expected = self.wall_us + passed;
        let wall = clock.wall_ms() * 1_000;
        let unstepped = self.clock_us + passed;
        self.leapt = wall > unstepped + LEAP_US;
        self.clock_us = wall;
        if wall.abs_diff(unstepped) > STEP_MS_MAX * 1_000 {
            self.slewing = true;
            warn!(
                "the wall clock stepped by {:+.1} s; pointers approach it at {} speed",
                (wall as f64 - unstepped as f64) / 1e6,
                if wall > expected { "double" } else { "half" }
            );
        }
        self.wall_us = match self.slewing {
            false => self.wall_us.max(wall),
            true if wall >= expected => wall.min(expected + passed),
            true => wall.max(expected - passed / 2).max(self.wall_us),
        };
        if self.slewing && self.wall_us.abs_diff(wall) < 1_000 {
            self.slewing = false;
            info!("pointers have reached the wall clock again");
        }
        self.now()
    }

    fn now(&self) -> Now {
        Now {
            wall_ms: self.wall_us / 1_000,
            sequencer: self.sequencer_at_start.plus_ms((self.monotonic - self.started).as_millis() as u64),
            monotonic: self.monotonic,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[derive(Default)]
    struct FakeClock {
        wall_ms: Cell<u64>,
        monotonic_ms: Cell<u64>,
    }

    impl FakeClock {
        fn pass(&self, ms: u64) {
            self.wall_ms.set(self.wall_ms.get() + ms);
            self.monotonic_ms.set(self.monotonic_ms.get() + ms);
        }
    }

    impl Clock for FakeClock {
        fn wall_ms(&self) -> u64 {
            self.wall_ms.get()
        }
        fn monotonic(&self) -> Duration {
            Duration::from_millis(self.monotonic_ms.get())
        }
    }

    fn clock() -> FakeClock {
        FakeClock { wall_ms: Cell::new(1_000_000_000), monotonic_ms: Cell::new(5) }
    }

    #[test]
    fn small_steps_are_followed_but_never_backwards() {
        let clock = clock();
        let mut times = Times::start(&clock, SequencerTime(500));
        clock.wall_ms.set(1_000_009_000);
        assert_eq!(times.look(&clock).wall_ms, 1_000_009_000);
        clock.wall_ms.set(1_000_001_000);
        assert_eq!(times.look(&clock).wall_ms, 1_000_009_000);
        clock.pass(8_100);
        assert_eq!(times.look(&clock).wall_ms, 1_000_009_100);
    }

    #[test]
    fn a_large_step_forward_is_approached_at_double_speed() {
        let clock = clock();
        let mut times = Times::start(&clock, SequencerTime(0));
        clock.wall_ms.set(clock.wall_ms.get() + 3_600_000);
        let mut last = times.look(&clock).wall_ms;
        for _ in 0..3_599 {
            clock.pass(1_000);
            let wall = times.look(&clock).wall_ms;
            assert_eq!(wall - last, 2_000);
            last = wall;
        }
        clock.pass(5_000);
        assert_eq!(times.look(&clock).wall_ms, clock.wall_ms.get());
    }

    #[test]
    fn a_large_step_back_is_approached_at_half_speed() {
        let clock = clock();
        let mut times = Times::start(&clock, SequencerTime(0));
        clock.wall_ms.set(clock.wall_ms.get() - 3_600_000);
        let mut last = times.look(&clock).wall_ms;
        for _ in 0..1_000 {
            clock.pass(1_000);
            let wall = times.look(&clock).wall_ms;
            assert_eq!(wall - last, 500);
            last = wall;
        }
    }

    #[test]
    fn sequencer_time_ignores_the_wall_clock() {
        let clock = clock();
        let mut times = Times::start(&clock, SequencerTime(77_000));
        clock.wall_ms.set(1);
        clock.monotonic_ms.set(1_005);
        assert_eq!(times.look(&clock).sequencer, SequencerTime(78_000));
    }

    #[test]
    fn monotonic_time_continues_after_a_step_back() {
        let clock = clock();
        let mut times = Times::start(&clock, SequencerTime(0));
        clock.pass(10_000);
        let before = times.look(&clock);
        clock.monotonic_ms.set(clock.monotonic_ms.get() - 5_000);
        assert_eq!(times.look(&clock), before);
        clock.pass(1_000);
        let after = times.look(&clock);
        assert_eq!(after.monotonic - before.monotonic, Duration::from_secs(1));
        assert_eq!((after.sequencer, after.wall_ms), (SequencerTime(11_000), clock.wall_ms()));
    }
}
