//! A clock that tests can replace, and deadlines that cannot overflow.

use std::time::{Duration, Instant};

/// A monotonic clock.
pub trait Clock: Send + Sync {
    /// The current time. It never goes back.
    fn now(&self) -> Instant;

    /// Blocks for `time`.
    fn sleep(&self, time: Duration);
}

/// The system's monotonic clock.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl Clock for SystemClock {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn sleep(&self, time: Duration) {
        std::thread::sleep(time);
    }
}

/// The time by which a call has to end.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline {
    pub at: Instant,
    /// The time that the call had at its start.
    pub timeout: Duration,
}

impl Deadline {
    /// The deadline of a call that starts now.
    pub fn after(timeout: Duration) -> Deadline {
        let timeout = finite(timeout);
        Deadline { at: Instant::now() + timeout, timeout }
    }
}

/// `from + time`, cut to about 30 years: callers pass `Duration::MAX` for "no limit", which overflows an `Instant`.
pub(crate) fn deadline_after(from: Instant, time: Duration) -> Instant {
    from + finite(time)
}

/// A duration that can be added to an `Instant`.
pub(crate) fn finite(time: Duration) -> Duration {
    time.min(Duration::from_secs(1 << 30))
}
