//! The flag that stops all workers of a client, and the number of their takes that a close has to wait for.
//!
//! A signal handler may set the flag, and may have interrupted a thread that holds the lock of the sleepers. So the setter
//! only tries that lock, and each other holder looks at the flag after its unlock. The setter has a `SeqCst` fence between
//! its store and its try, and a holder has one between its unlock and its load. So if the try fails, the holder sees the flag.

use std::sync::atomic::{AtomicBool, Ordering, fence};
use std::sync::{Condvar, Mutex};
use std::thread::{self, Thread};
use std::time::Duration;

use crate::util::mutex::lock;

#[derive(Debug, Default)]
pub(crate) struct WorkerStop {
    is_set: AtomicBool,
    sleepers: Mutex<Vec<Thread>>,
    /// The takes that may be at the server.
    takes: Mutex<usize>,
    takes_ended: Condvar,
}

/// Counts a take until it is dropped.
pub(crate) struct CountedTake<'s>(&'s WorkerStop);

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

    /// A worker calls this before it looks at the flag. So either the worker sees the stop, or the stop sees the take.
    pub fn count_take(&self) -> CountedTake<'_> {
        *lock(&self.takes) += 1;
        CountedTake(self)
    }

    /// Sets the flag, and waits until each take has its reply, but at most for `time`.
    pub fn set_and_await_takes(&self, time: Duration) {
        self.set();
        drop(self.takes_ended.wait_timeout_while(lock(&self.takes), time, |takes| *takes > 0));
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

impl Drop for CountedTake<'_> {
    fn drop(&mut self) {
        let mut takes = lock(&self.0.takes);
        *takes -= 1;
        if *takes == 0 && self.0.is_set() {
            self.0.takes_ended.notify_all();
        }
    }
}
