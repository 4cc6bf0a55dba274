//! Clocks, and steady time derived from them.
//!
//! Write pointers follow the wall clock and deadlines follow sequencer time. [`Times`] keeps both steady. If the wall
//! clock steps by more than [`STEP_MS_MAX`] against the monotonic clock, the step is slewed: time goes on with the monotonic
//! clock, 1 % faster or slower. Values and consumers age by this time, so a wrong clock must not hurry it. A suspension of the
//! machine is no step, since that time has passed. If the monotonic clock steps back, as it does when some virtual machines
//! migrate, time continues from its last value.
//!
//! A new leader inherits the logged time, and slews from there. The price is that a clock which was rightly corrected
//! is reached only slowly, or by a restart of all members.

use std::cmp::Ordering;
use std::ops::RangeInclusive;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use rustix::time::{ClockId, clock_gettime};
use seriatim_core::SequencerTime;

/// Largest step of the wall clock that is followed without slewing: 10 s.
pub const STEP_MS_MAX: u64 = 10_000;
/// The lead of the wall clock over the last durable time beyond which a start warns: 7 days.
pub const START_AHEAD_MS_MAX: u64 = 7 * 24 * 3_600_000;
/// The longest such lead that counts as a pause: 300 days. A clock that is set to the wrong year is further ahead.
pub const PAUSE_MS_MAX: u64 = 300 * 24 * 3_600_000;

/// If wall time gains more than this on monotonic time between two readings, it is no ordinary clock adjustment: 50 ms.
const LEAP_US: u64 = 50_000;
/// Slewing gains or loses one part in this many of the time that passes.
const SLEW_DIVISOR: u64 = 100;
/// Slewing ends this close to the wall clock: 1 s.
const SLEWED_US: u64 = 1_000_000;

/// A wall clock and a monotonic clock.
pub trait Clock: Send {
    /// Milliseconds since the Unix epoch. May step either way.
    fn wall_ms(&self) -> u64;
    /// Time since some fixed point. It should never step; [`Times::monotonic`] does not, whatever this one does.
    fn monotonic(&self) -> Duration;
    /// For how long the machine has been suspended since some fixed point, as far as `monotonic` leaves that out.
    fn suspended(&self) -> Duration {
        Duration::ZERO
    }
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

    fn suspended(&self) -> Duration {
        let read = |id| Duration::try_from(clock_gettime(id)).unwrap_or_default();
        // In this order, a pause between the two readings cannot pass for a suspension.
        let since_boot = read(ClockId::Boottime);
        since_boot.saturating_sub(read(ClockId::Monotonic))
    }
}

/// The machine's wall clock at the kernel's last timer tick, which is a few milliseconds old but much cheaper to read.
#[inline]
pub(crate) fn coarse_wall_ms() -> u64 {
    let time = clock_gettime(ClockId::RealtimeCoarse);
    time.tv_sec.max(0) as u64 * 1_000 + time.tv_nsec as u64 / 1_000_000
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

/// Steady wall, sequencer and monotonic time from a clock that may step. Within a run, none of them goes back.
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
    /// The last reading of [`Clock::suspended`].
    suspended: Duration,
    slewing: bool,
    /// How the time that slewing approaches compares with ours, if that time is not this machine's wall clock.
    goal: Option<Ordering>,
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
        let passed_ms = passed.as_millis() as u64;
        let wall_ms = match (is_steady, self.is_slewing) {
            (true, false) => wall_ms.max(clock_ms),
            // At the lower speed, so that it is not ahead of the next reading.
            (true, true) => wall_ms + passed_ms - passed_ms.div_ceil(SLEW_DIVISOR),
            (false, _) => wall_ms,
        };
        (Now { wall_ms, sequencer: sequencer.plus_ms(passed_ms), monotonic: monotonic + passed }, is_steady)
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
            suspended: clock.suspended(),
            slewing: false,
            goal: None,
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

    /// Continues wall time from this value, as of the last [`Times::look`]. It may go back, so call this only between runs.
    #[doc(hidden)]
    pub fn continue_wall_at(&mut self, wall_ms: u64) {
        self.wall_us = wall_ms.saturating_mul(1_000);
        self.slewing = self.wall_us.abs_diff(self.clock_us) > STEP_MS_MAX * 1_000;
        // Until it is steered, this machine's clock has no say.
        self.goal = Some(Ordering::Equal);
    }

    /// Makes slewing approach these times, or with `None` this machine's wall clock. Call it again as time passes.
    #[doc(hidden)]
    pub fn steer(&mut self, goal_ms: Option<RangeInclusive<u64>>) {
        let wall_ms = self.wall_us / 1_000;
        self.goal = goal_ms.map(|goal| wall_ms.clamp(*goal.start(), *goal.end()).cmp(&wall_ms));
    }

    /// Whether wall time is too far from this machine's wall clock to follow it.
    #[doc(hidden)]
    pub fn is_slewing(&self) -> bool {
        self.slewing
    }

    /// This machine's wall clock at the last [`Times::look`], steps included.
    #[doc(hidden)]
    pub fn clock_ms(&self) -> u64 {
        self.clock_us / 1_000
    }

    /// [`Clock::suspended`] at the last [`Times::look`].
    #[doc(hidden)]
    pub fn suspended(&self) -> Duration {
        self.suspended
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
        // Rounded before the subtraction, so that frequent readings lose nothing.
        let (before_us, now_us) = (self.looked.as_micros() as u64, monotonic.as_micros() as u64);
        let mut passed = now_us - before_us;
        (self.looked, self.read_at_look) = (monotonic, self.read);
        let wall = clock.wall_ms() * 1_000;
        self.leapt = wall > self.clock_us + passed + LEAP_US;
        if self.leapt {
            passed += self.take_suspension_us(clock);
        }
        let (expected, unstepped) = (self.wall_us + passed, self.clock_us + passed);
        self.clock_us = wall;
        if wall.abs_diff(unstepped) > STEP_MS_MAX * 1_000 {
            self.note_step(unstepped, expected);
        }
        if self.slewing {
            self.wall_us = self.slewed(expected, now_us / SLEW_DIVISOR - before_us / SLEW_DIVISOR);
            if self.wall_us.abs_diff(wall) < SLEWED_US {
                self.slewing = false;
                info!("logged time has reached the wall clock again");
            }
        } else {
            self.wall_us = self.wall_us.max(wall);
        }
        self.now()
    }

    /// The time for which the machine was suspended since the last call.
    #[cold]
    fn take_suspension_us(&mut self, clock: &impl Clock) -> u64 {
        let suspension = clock.suspended().saturating_sub(self.suspended);
        self.suspended += suspension;
        suspension.as_micros() as u64
    }

    /// Handles a large step of the wall clock, which would have read `unstepped_us` without it. `expected_us` is our time.
    #[cold]
    fn note_step(&mut self, unstepped_us: u64, expected_us: u64) {
        let step_s = (self.clock_us as f64 - unstepped_us as f64) / 1e6;
        self.slewing = self.clock_us.abs_diff(expected_us) > STEP_MS_MAX * 1_000;
        if self.slewing {
            warn!(
                "the wall clock stepped by {step_s:+.1} s; logged time does not jump, and changes its speed by at most 1 %"
            );
        } else {
            info!("the wall clock stepped by {step_s:+.1} s, and agrees with logged time again");
        }
    }

    /// The time that is `slew_us` closer to the goal than `expected_us`.
    fn slewed(&self, expected_us: u64, slew_us: u64) -> u64 {
        // After a long wait between two readings, it must not pass the wall clock.
        let slew_us = slew_us.min(self.clock_us.abs_diff(expected_us));
        match self.goal.unwrap_or(self.clock_us.cmp(&expected_us)) {
            Ordering::Greater => expected_us + slew_us,
            Ordering::Equal => expected_us,
            Ordering::Less => expected_us - slew_us,
        }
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
        suspended_ms: Cell<u64>,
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
        fn suspended(&self) -> Duration {
            Duration::from_millis(self.suspended_ms.get())
        }
    }

    fn clock() -> FakeClock {
        FakeClock { wall_ms: Cell::new(1_000_000_000), monotonic_ms: Cell::new(5), suspended_ms: Cell::new(77) }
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

    /// The wall time that passes in each of the next seconds.
    fn speed(times: &mut Times, clock: &FakeClock) -> u64 {
        let before = times.look(clock).wall_ms;
        (0..1_000).for_each(|_| {
            clock.pass(1);
            times.look(clock);
        });
        times.look(clock).wall_ms - before
    }

    #[test]
    fn large_step_is_approached_at_one_percent() {
        for (step_ms, expected) in [(60_000, 1_010), (-60_000, 990)] {
            let clock = clock();
            let mut times = Times::start(&clock, SequencerTime(0));
            clock.wall_ms.set(clock.wall_ms.get().saturating_add_signed(step_ms));
            assert_eq!(times.look(&clock).wall_ms, 1_000_000_000);
            assert_eq!(speed(&mut times, &clock), expected);
            clock.pass(7_000_000);
            assert_eq!(times.look(&clock).wall_ms, clock.wall_ms.get());
            assert_eq!(speed(&mut times, &clock), 1_000);
        }
    }

    #[test]
    fn corrected_clock_is_followed_again() {
        let clock = clock();
        let mut times = Times::start(&clock, SequencerTime(0));
        clock.wall_ms.set(clock.wall_ms.get() - 3_600_000);
        times.look(&clock);
        clock.pass(500_000);
        clock.wall_ms.set(clock.wall_ms.get() + 3_600_000);
        assert_eq!(times.look(&clock).wall_ms, clock.wall_ms.get());
    }

    #[test]
    fn suspension_counts_at_once_and_a_step_beside_it_does_not() {
        let clock = clock();
        let mut times = Times::start(&clock, SequencerTime(0));
        clock.suspended_ms.set(clock.suspended_ms.get() + 3_600_000);
        clock.wall_ms.set(clock.wall_ms.get() + 2 * 3_600_000);
        assert_eq!(times.look(&clock).wall_ms, 1_003_600_000);
    }

    #[test]
    fn steered_time_ignores_the_wall_clock() {
        let clock = clock();
        let mut times = Times::start(&clock, SequencerTime(0));
        times.continue_wall_at(500_000);
        for (goal_ms, expected) in [(0..=u64::MAX, 1_000), (0..=1, 990), (900_000..=900_000, 1_010)] {
            times.steer(Some(goal_ms));
            assert_eq!(speed(&mut times, &clock), expected);
        }
    }

    #[test]
    fn anchor_advances_while_a_step_is_slewed() {
        let clock = clock();
        let mut times = Times::start(&clock, SequencerTime(0));
        clock.wall_ms.set(1);
        let now = times.look(&clock);
        let anchor = times.anchor(now);
        clock.pass(1_000);
        assert_eq!(anchor.look(&clock), (times.look(&clock), true));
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
