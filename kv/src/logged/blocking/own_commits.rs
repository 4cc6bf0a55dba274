//! The commits of this process that are on their way into the mirror.
//!
//! A snapshot often has commits whose threads have been woken, but have not run yet. Yielding to them costs less than a follow. If
//! other processes commit too, it does not help, and is then tried only now and then. All accesses are relaxed: they are hints.

use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;

const YIELDS_MAX: usize = 3;
/// After this many failed waits in a row, only one reader of [`RETRY_EVERY`] tries.
const FAILURES_MAX: u32 = 16;
const RETRY_EVERY: u32 = 64;

#[derive(Default)]
pub(super) struct OwnCommits {
    under_way: AtomicU32,
    failures: AtomicU32,
}

/// A commit, from its request until the mirror has it.
pub(super) struct UnderWay<'a>(&'a AtomicU32);

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl OwnCommits {
    pub fn enter(&self) -> UnderWay<'_> {
        self.under_way.fetch_add(1, Ordering::Relaxed);
        UnderWay(&self.under_way)
    }

    /// Returns whether `is_covered` has become true.
    pub fn wait(&self, is_covered: impl Fn() -> bool) -> bool {
        if self.under_way.load(Ordering::Relaxed) == 0 {
            return false;
        }
        let failures = self.failures.fetch_add(1, Ordering::Relaxed);
        let has_helped = (failures < FAILURES_MAX || failures.is_multiple_of(RETRY_EVERY))
            && (0..YIELDS_MAX).any(|_| {
                thread::yield_now();
                is_covered()
            });
        if has_helped {
            self.failures.store(0, Ordering::Relaxed);
        }
        has_helped
    }
}
