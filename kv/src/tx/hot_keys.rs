//! Hot keys: the keys over which this process's transactions have lately lost a conflict. A transaction whose first
//! read is of a hot key waits in that key's queue at the sequencer, instead of running into the same conflict.

use std::panic::Location;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use rustc_hash::FxHashMap;
use seriatim_core::ChangeId;

/// How long a key counts as hot after a conflict. Transactions that wait in the key's queue have no conflicts, which
/// hides whether the key is still contended. So after this time they try again without the queue.
const HOT_FOR: Duration = Duration::from_secs(1);
/// At most this many hot keys are remembered. When the limit is reached, all of them are forgotten.
const KEYS_MAX: usize = 1024;
/// How often a caller tries to lock the hot keys before it goes on without them. The caller must not block, because a
/// forked process may have inherited the mutex locked by a thread that does not exist there.
const LOCK_ATTEMPTS: usize = 100;

/// The place in a program that runs a transaction. A key is hot only for the place whose transactions lost conflicts
/// over it, so that a transaction elsewhere, which may only read the key, does not have to queue.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum CallSite {
    /// The source location of a call of [`Db::run`](crate::Db::run) in this process.
    Local(&'static Location<'static>),
    /// The number by which the client of a table server identifies its transaction function.
    Remote(u64),
}

type Keys = FxHashMap<(CallSite, ChangeId), Instant>;

#[derive(Default)]
pub(crate) struct HotKeys {
    /// The time of the last conflict for each pair of a call site and a key.
    keys: Mutex<Keys>,
    /// True if `keys` may have an entry. While it is false, transactions need not take the lock. It is only a hint, so
    /// relaxed ordering is enough.
    has_any: AtomicBool,
}

impl HotKeys {
    /// Notes that a transaction of `site` has just lost a conflict over the key with this change ID.
    pub fn lost(&self, site: CallSite, id: ChangeId) {
        let Some(mut keys) = self.lock() else { return };
        if keys.len() >= KEYS_MAX {
            keys.clear();
        }
        keys.insert((site, id), Instant::now());
        self.has_any.store(true, Ordering::Relaxed);
    }

    /// Returns the change ID of a key if that key is hot for `site`. The function `id` computes the change ID, and is
    /// not called while no key is hot.
    pub fn find(&self, site: CallSite, id: impl FnOnce() -> ChangeId) -> Option<ChangeId> {
        if !self.has_any.load(Ordering::Relaxed) {
            return None;
        }
        let id = id();
        let mut keys = self.lock()?;
        let last_conflict = keys.get(&(site, id))?;
        if last_conflict.elapsed() < HOT_FOR {
            return Some(id);
        }
        keys.retain(|_, last_conflict| last_conflict.elapsed() < HOT_FOR);
        self.has_any.store(!keys.is_empty(), Ordering::Relaxed);
        None
    }

    fn lock(&self) -> Option<MutexGuard<'_, Keys>> {
        for _ in 0..LOCK_ATTEMPTS {
            match self.keys.try_lock() {
                Ok(keys) => return Some(keys),
                Err(_) => std::thread::yield_now(),
            }
        }
        None
    }
}
