//! A clock that tests can replace, and deadlines that cannot overflow.

use std::time::{Duration, Instant};

use seriatim_types::{BeginOptions, Kind, LONG_TIMEOUT_MS_DEFAULT, SHORT_TIMEOUT_MS_DEFAULT};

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

    /// When the call started, without reading the clock again.
    #[cfg(feature = "tokio")]
    pub fn started(self) -> Instant {
        self.at - self.timeout
    }
}

/// The deadline of a transaction whose begin was sent after `asked`, so the client stops no later than the sequencer.
pub(crate) fn transaction_deadline(options: &BeginOptions, asked: Instant) -> Option<Instant> {
    let timeout_ms = match (options.kind, options.timeout_ms) {
        (Kind::Long, Some(0)) => return None,
        (Kind::Short, None) => SHORT_TIMEOUT_MS_DEFAULT,
        (Kind::Long, None) => LONG_TIMEOUT_MS_DEFAULT,
        (_, Some(timeout_ms)) => timeout_ms,
    };
    // A deadline that overflows the clock never arrives.
    asked.checked_add(Duration::from_millis(timeout_ms))
}

/// `from + time`, cut to about 30 years: callers pass `Duration::MAX` for "no limit", which overflows an `Instant`.
pub(crate) fn deadline_after(from: Instant, time: Duration) -> Instant {
    from + finite(time)
}

/// A duration that can be added to an `Instant`.
pub(crate) fn finite(time: Duration) -> Duration {
    time.min(Duration::from_secs(1 << 30))
}
