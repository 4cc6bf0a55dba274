//! Starting, stopping and joining the threads of a check.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;

use crate::error::CheckError;

/// Calls `work` on a thread for each of `workers`, while this thread calls `control`. Then sets the flag that `work` gets,
/// and returns the results of both.
pub fn alongside<W: Send, T: Send, R>(
    workers: impl IntoIterator<Item = W>,
    work: impl Fn(W, &AtomicBool) -> T + Sync,
    control: impl FnOnce() -> Result<R, CheckError>,
) -> Result<(Vec<T>, R), CheckError> {
    let (work, is_over) = (&work, &AtomicBool::new(false));
    thread::scope(|scope| {
        let ends = SetOnDrop(is_over);
        let threads: Vec<_> = workers.into_iter().map(|worker| scope.spawn(move || work(worker, is_over))).collect();
        let controlled = control()?;
        drop(ends);
        Ok((threads.into_iter().map(joined).collect(), controlled))
    })
}

/// Sets a stop flag when dropped, so that threads polling the flag also end after an error or a panic.
pub struct SetOnDrop<'a>(pub &'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// Joins a thread and propagates its panic.
pub fn joined<T>(thread: thread::ScopedJoinHandle<'_, T>) -> T {
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Ignores poisoning: the panic that caused it ends the check when its thread is joined.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
