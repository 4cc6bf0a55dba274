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
