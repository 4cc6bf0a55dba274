//! Virtual time. The event queue advances it, and faults step the wall clock.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use seriatim_net::Clock;

/// The wall clock at virtual time 0.
const EPOCH_MS: i64 = 1_800_000_000_000;

/// A virtual clock, shared by its clones.
#[derive(Clone)]
pub(crate) struct SimClock(Arc<ClockState>);

struct ClockState {
    now_us: AtomicU64,
    /// Sum of all wall clock steps.
    stepped_ms: AtomicI64,
}

impl SimClock {
    pub fn new() -> SimClock {
        // The monotonic clock of a machine does not start with the process.
        SimClock(Arc::new(ClockState { now_us: AtomicU64::new(1_000_000), stepped_ms: AtomicI64::new(0) }))
    }

    /// Virtual microseconds. Relaxed, here and below: there is one thread.
    pub fn now_us(&self) -> u64 {
        self.0.now_us.load(Ordering::Relaxed)
    }

    /// Advances the time to `at_us`, unless it is already later.
    pub fn advance_to(&self, at_us: u64) {
        self.0.now_us.fetch_max(at_us, Ordering::Relaxed);
    }

    /// Steps the wall clock without affecting the monotonic clock.
    pub fn step_wall_ms(&self, ms: i64) {
        self.0.stepped_ms.fetch_add(ms, Ordering::Relaxed);
    }

    /// True if steps have left the wall clock with an offset.
    pub fn has_stepped(&self) -> bool {
        self.stepped_ms() != 0
    }

    fn stepped_ms(&self) -> i64 {
        self.0.stepped_ms.load(Ordering::Relaxed)
    }
}

impl Clock for SimClock {
    fn wall_ms(&self) -> u64 {
        (EPOCH_MS + (self.now_us() / 1_000) as i64 + self.stepped_ms()) as u64
    }

    fn monotonic(&self) -> Duration {
        Duration::from_micros(self.now_us())
    }
}
