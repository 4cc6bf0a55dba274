//! Stopping and joining the threads of a check.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use signal_hook::consts::{SIGINT, SIGTERM};

use crate::error::{CheckError, doing};

/// Installs handlers for SIGINT and SIGTERM, and returns the flag that they set.
pub fn interruption() -> Result<Arc<AtomicBool>, CheckError> {
    let interrupted = Arc::new(AtomicBool::new(false));
    for signal in [SIGINT, SIGTERM] {
        signal_hook::flag::register(signal, interrupted.clone()).map_err(doing("catch signals"))?;
    }
    Ok(interrupted)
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
