//! The flag that stops all workers of a client.
//!
//! A signal handler may set the flag, and may have interrupted a thread that holds the lock of the sleepers. So the setter
//! only tries that lock, and each other holder looks at the flag after its unlock. The setter has a `SeqCst` fence between
//! its store and its try, and a holder has one between its unlock and its load. So if the try fails, the holder sees the flag.

use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::thread::{self, Thread};

use crate::util::mutex::lock;

#[derive(Debug, Default)]
pub(crate) struct WorkerStop {
    is_set: AtomicBool,
    sleepers: Mutex<Vec<Thread>>,
}

/// Keeps its thread among those that a stop unparks.
pub(crate) struct Registration<'s>(&'s WorkerStop);

impl WorkerStop {
    /// Neither waits nor allocates.
    pub fn set(&self) {
        self.is_set.store(true, Ordering::SeqCst);
        self.wake_if_set();
    }

    pub fn is_set(&self) -> bool {
        self.is_set.load(Ordering::SeqCst)
    }

    /// Has a stop unpark the current thread.
    pub fn wake_on_stop(&self) -> Registration<'_> {
        lock(&self.sleepers).push(thread::current());
        self.wake_if_set();
        Registration(self)
    }

    fn wake_if_set(&self) {
        fence(Ordering::SeqCst);
        if self.is_set()
            && let Ok(sleepers) = self.sleepers.try_lock()
        {
            for sleeper in sleepers.iter() {
                sleeper.unpark();
            }
        }
    }
}

impl Drop for Registration<'_> {
    fn drop(&mut self) {
        let own = thread::current().id();
        lock(&self.0.sleepers).retain(|sleeper| sleeper.id() != own);
        self.0.wake_if_set();
    }
}
