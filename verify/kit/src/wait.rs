//! Polling for what another thread or process brings about.

use std::thread;
use std::time::{Duration, Instant};

/// Long enough for a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Calls `probe` until it returns a value, and at least once. `None` after `timeout`.
///
/// The pauses double up to `pause_max`: a thread is seen promptly, and a slow process keeps its CPU time.
pub fn poll<T>(timeout: Duration, pause_max: Duration, mut probe: impl FnMut() -> Option<T>) -> Option<T> {
    let (give_up, mut pause) = (Instant::now() + timeout, Duration::from_micros(50));
    loop {
        let found = probe();
        if found.is_some() || Instant::now() >= give_up {
            return found;
        }
        thread::sleep(pause);
        pause = pause_max.min(2 * pause);
    }
}

/// Polls for a value, and panics after [`TIMEOUT`].
#[track_caller]
pub fn until<T>(what: &str, probe: impl FnMut() -> Option<T>) -> T {
    let Some(found) = poll(TIMEOUT, Duration::from_millis(10), probe) else { panic!("timed out waiting until {what}") };
    found
}

/// Polls for a condition, and panics after [`TIMEOUT`].
#[track_caller]
pub fn wait_until(what: &str, mut holds: impl FnMut() -> bool) {
    until(what, || holds().then_some(()));
}

/// Waits until the snapshots that this thread's sequencers have replaced are reclaimed. Epochs are shared by the whole process, so a
/// thread that is descheduled while it has one pinned holds back every visibility bound, for any length of simulated time.
pub fn wait_for_reclamation() {
    let (reclaimed, waiting) = std::sync::mpsc::channel();
    crossbeam_epoch::pin().defer(move || reclaimed.send(()));
    for attempt in 0.. {
        crossbeam_epoch::pin().flush();
        if waiting.try_recv().is_ok() {
            return;
        } else if attempt > 8 {
            std::thread::yield_now();
        }
    }
}
