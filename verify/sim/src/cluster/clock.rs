//! A member's clocks. They drift, and the process may pause between any two reads.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use seriatim_net::Clock;

use crate::clock::SimClock;

/// A member's clock, shared by its clones.
#[derive(Clone)]
pub(super) struct MemberClock(Arc<ClockState>);

struct ClockState {
    /// The true time that the process has reached. It is ahead of the simulation while the process blocks on its disk,
    /// and behind while the process is paused.
    process_time: SimClock,
    /// Milliseconds that the monotonic clock advances in one true second.
    rate: u64,
    /// The monotonic clock at virtual time 0.
    first_us: u64,
    /// Clock reads left until the time jumps to `wakes_us`. Relaxed, here and below: there is one thread.
    clock_reads: AtomicU64,
    wakes_us: AtomicU64,
}

impl MemberClock {
    pub fn new(rate: u64, first_us: u64, wall_off_ms: i64) -> MemberClock {
        let process_time = SimClock::new();
        process_time.step_wall_ms(wall_off_ms);
        let (clock_reads, wakes_us) = (AtomicU64::new(0), AtomicU64::new(0));
        MemberClock(Arc::new(ClockState { process_time, rate, first_us, clock_reads, wakes_us }))
    }

    /// The true time that the process has reached.
    pub fn process_time(&self) -> &SimClock {
        &self.0.process_time
    }

    /// Simulates a pause: the time jumps to `wakes_us` at read number `clock_reads` from now. 0 cancels the pause.
    pub fn pause_after(&self, clock_reads: u64, wakes_us: u64) {
        self.0.clock_reads.store(clock_reads, Ordering::Relaxed);
        self.0.wakes_us.store(wakes_us, Ordering::Relaxed);
    }

    /// Converts a duration on this clock to true µs.
    pub fn to_real(&self, here: Duration) -> u64 {
        u64::try_from(here.as_micros()).unwrap_or(50_000).saturating_mul(1_000) / self.0.rate
    }

    fn count_read(&self) {
        let ClockState { process_time, clock_reads, wakes_us, .. } = &*self.0;
        match clock_reads.load(Ordering::Relaxed) {
            0 => {}
            left => {
                clock_reads.store(left - 1, Ordering::Relaxed);
                if left == 1 {
                    process_time.advance_to(wakes_us.load(Ordering::Relaxed));
                }
            }
        }
    }
}

impl Clock for MemberClock {
    fn wall_ms(&self) -> u64 {
        self.count_read();
        self.0.process_time.wall_ms()
    }

    fn monotonic(&self) -> Duration {
        self.count_read();
        Duration::from_micros(self.0.first_us + self.0.process_time.now_us() * self.0.rate / 1_000)
    }
}
