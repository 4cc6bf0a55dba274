//! Lets a reader wait briefly for the commits of this process to reach the *mirror*, the process's copy of recent
//! commits.
//!
//! A new snapshot often includes a commit whose thread has been woken with the sequencer's answer, but has not yet run
//! and added the commit to the mirror. Yielding the processor to that thread costs less than fetching the commit from
//! the sequencer. If other processes commit too, yielding does not help, and readers then try it only now and then.
//!
//! All atomic accesses are relaxed, because the counts are only hints.

use std::sync::atomic::{AtomicU32, Ordering};
use std::thread;

/// How often a reader yields the processor before it gives up, and fetches the missing commits from the sequencer.
const YIELDS_MAX: usize = 3;
/// After this many waits in a row have not helped, most readers no longer yield.
const FAILURES_MAX: u32 = 16;
/// While yielding does not help, one reader in this many still tries it, to notice when it helps again.
const RETRY_EVERY: u32 = 64;

#[derive(Default)]
pub(super) struct OwnCommits {
    /// The number of threads that have sent a commit, and have not yet added it to the in-memory copy of the feed.
    under_way: AtomicU32,
    /// The number of calls of [`OwnCommits::wait`] that have found commits under way since a wait last helped.
    failures: AtomicU32,
}

/// A guard that counts a commit as under way, from before it is sent until it has failed or is in the mirror, this
/// process's copy of recent commits.
pub(super) struct UnderWay<'a> {
    count: &'a AtomicU32,
}

impl Drop for UnderWay<'_> {
    fn drop(&mut self) {
        self.count.fetch_sub(1, Ordering::Relaxed);
    }
}

impl OwnCommits {
    /// Counts a commit as under way until the returned guard is dropped.
    pub fn enter(&self) -> UnderWay<'_> {
        self.under_way.fetch_add(1, Ordering::Relaxed);
        UnderWay { count: &self.under_way }
    }

    /// Yields the processor a few times, if other threads have commits under way. `is_covered` says whether this
    /// process has in memory all commits that the reader needs. Returns true if `is_covered` has become true after a
    /// yield.
    pub fn wait(&self, is_covered: impl Fn() -> bool) -> bool {
        if self.under_way.load(Ordering::Relaxed) == 0 {
            return false;
        }
        let failures = self.failures.fetch_add(1, Ordering::Relaxed);
        let is_worth_trying = failures < FAILURES_MAX || failures.is_multiple_of(RETRY_EVERY);
        if !is_worth_trying {
            return false;
        }
        for _ in 0..YIELDS_MAX {
            thread::yield_now();
            if is_covered() {
                self.failures.store(0, Ordering::Relaxed);
                return true;
            }
        }
        false
    }
}
