//! The keys over which transactions of this database have lately lost a conflict.

use std::panic::Location;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use rustc_hash::FxHashMap;
use seriatim_core::ChangeId;

/// How long a key counts as hot. A queue hides whether it still is, so after this time transactions try without one.
const HOT_FOR: Duration = Duration::from_secs(1);
const KEYS_MAX: usize = 1024;
/// Attempts to take the lock. In a forked process its holder may be gone.
const LOCK_ATTEMPTS: usize = 100;

/// The call of [`Db::run`](crate::Db::run) in the program. A transaction that only reads a hot key elsewhere must not queue.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum CallSite {
    Local(&'static Location<'static>),
    /// The number that the client of a table server gives its function.
    Remote(u64),
}

type Keys = FxHashMap<(CallSite, ChangeId), Instant>;

#[derive(Default)]
pub(crate) struct HotKeys {
    /// The time of each one's last conflict.
    keys: Mutex<Keys>,
    /// Relaxed: a hint, which spares transactions without conflicts the lock.
    has_any: AtomicBool,
}

impl HotKeys {
    pub fn lost(&self, site: CallSite, id: ChangeId) {
        let Some(mut keys) = self.lock() else { return };
        if keys.len() >= KEYS_MAX {
            keys.clear();
        }
        keys.insert((site, id), Instant::now());
        self.has_any.store(true, Ordering::Relaxed);
    }

    /// The change ID of a key, if it is hot.
    pub fn find(&self, site: CallSite, id: impl FnOnce() -> ChangeId) -> Option<ChangeId> {
        let id = self.has_any.load(Ordering::Relaxed).then(id)?;
        let mut keys = self.lock()?;
        if keys.get(&(site, id))?.elapsed() < HOT_FOR {
            return Some(id);
        }
        keys.retain(|_, at| at.elapsed() < HOT_FOR);
        self.has_any.store(!keys.is_empty(), Ordering::Relaxed);
        None
    }

    fn lock(&self) -> Option<MutexGuard<'_, Keys>> {
        (0..LOCK_ATTEMPTS).find_map(|_| self.keys.try_lock().inspect_err(|_| std::thread::yield_now()).ok())
    }
}
