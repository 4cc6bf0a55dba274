//! A lock that its last holder cannot take again while another thread is waiting.
//!
//! A plain mutex goes to the thread that asks first after its release, which is usually the thread that has released it.
//! A collection of garbage with many steps would so keep the appliers out, and commits would stop.

use std::sync::{Mutex, MutexGuard};

use crate::lock;

#[derive(Default)]
pub(super) struct Turns {
    /// Held by the thread that is next, while that thread waits for `turn`.
    next: Mutex<()>,
    turn: Mutex<()>,
}

impl Turns {
    pub fn take(&self) -> MutexGuard<'_, ()> {
        let _next = lock(&self.next);
        lock(&self.turn)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicBool, Ordering};

    use seriatim_kit::wait_until;

    use super::*;

    #[test]
    fn waiting_thread_comes_before_the_last_holder() {
        let (turns, has_had_turn) = (Turns::default(), AtomicBool::new(false));
        std::thread::scope(|scope| {
            let first = turns.take();
            scope.spawn(|| {
                let _turn = turns.take();
                has_had_turn.store(true, Ordering::Relaxed);
            });
            wait_until("the other thread is waiting", || turns.next.try_lock().is_err());
            drop(first);
            let _again = turns.take();
            assert!(has_had_turn.load(Ordering::Relaxed));
        });
    }
}
