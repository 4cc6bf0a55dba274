//! Locks a mutex whether or not a thread has panicked while holding it.

use std::sync::{Mutex, MutexGuard, PoisonError};

/// Locks `mutex`. A poisoned mutex is locked all the same, so that one thread's panic does not spread to the other
/// threads that share a client.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
