//! How a blocking caller waits for another to wake it.
//!
//! With many more callers than processors, each sleep and wake-up costs more than the call. Such callers first yield to each
//! other a few times, and mostly find their replies by then.
//!
//! The flag only ends the yields early, so it needs no ordering. Whether a caller is answered, or has a role to take, is read
//! under the link's lock: after the yields, and before any sleep.

use std::num::NonZero;
use std::sync::Condvar;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{available_parallelism, yield_now};
use std::time::{Duration, Instant};

use seriatim_types::yielding::Yielding;

const YIELDS_MAX: u32 = 4;
/// With fewer blocking callers for each processor, the yields are over before a reply can come.
const CALLERS_MIN: usize = 4;
/// A yield that takes this long has waited for a thread that computes.
const PREEMPTED: Duration = Duration::from_millis(2);

/// What one caller waits on.
#[derive(Debug, Default)]
pub(crate) struct Signal {
    pub asleep: Condvar,
    is_set: AtomicBool,
}

impl Signal {
    pub fn set(&self, is_set: bool) {
        self.is_set.store(is_set, Ordering::Relaxed);
    }

    /// Yields until it is set, a few times at most. Returns false if a yield was preempted.
    pub fn yield_until_set(&self, mut from: Instant) -> bool {
        (0..YIELDS_MAX).take_while(|_| !self.is_set.load(Ordering::Relaxed)).all(|_| {
            yield_now();
            let before = std::mem::replace(&mut from, Instant::now());
            from - before < PREEMPTED
        })
    }
}

/// Decides whether the callers of a link yield.
#[derive(Debug)]
pub(crate) struct Yields {
    yielding: Yielding,
    origin: Instant,
    /// Found when it is first needed, since that reads files.
    processors: Option<usize>,
}

impl Default for Yields {
    fn default() -> Yields {
        Yields { yielding: Yielding::default(), origin: Instant::now(), processors: None }
    }
}

impl Yields {
    pub fn try_start(&mut self, callers: usize, now: Instant) -> bool {
        let processors = || available_parallelism().map_or(usize::MAX, NonZero::get);
        callers >= CALLERS_MIN
            && callers / CALLERS_MIN >= *self.processors.get_or_insert_with(processors)
            && self.yielding.try_start(now - self.origin)
    }

    pub fn note_preempted(&mut self, started: Instant) {
        self.yielding.note_preempted(started - self.origin, self.origin.elapsed());
    }
}
