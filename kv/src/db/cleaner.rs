//! Cleaning in the background: the thread of `Db::clean_in_background`, and the pauses between passes.
//!
//! The thread shares no lock with the handles, only a flag. So a `fork()` at any moment leaves the child nothing to wait for.

use std::io;
use std::ops::ControlFlow;
use std::process;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use seriatim_core::text::escape;

use crate::db::cleaned::Cleaned;
use crate::error::Error;

/// A pause is nine times as long as the pass before it, so that cleaning runs for a tenth of the time, within these limits.
const PAUSE_FACTOR: u32 = 9;
const PAUSE_MIN: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// The pause after a failure starts here, and doubles with each further one.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);

/// The pauses of a continuous cleaner.
#[derive(Default)]
pub struct Pacing {
    retry: Duration,
}

impl Pacing {
    /// The pause after a complete pass that took this long.
    pub fn after_pass(&mut self, took: Duration) -> Duration {
        self.retry = Duration::ZERO;
        took.saturating_mul(PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX)
    }

    /// The pause after a pass that failed.
    pub fn after_failure(&mut self) -> Duration {
        self.retry = (self.retry * 2).clamp(RETRY_MIN, RETRY_MAX);
        self.retry
    }
}

/// Asks after each page whether a pass goes on.
type Progress<'a> = &'a mut dyn FnMut(&Cleaned) -> ControlFlow<()>;

/// The cleaner that the clones of a database share, if one was started. Dropping it stops the thread.
#[derive(Default)]
pub(crate) struct Cleaner(Mutex<Option<Running>>);

struct Running {
    /// The process that has the thread.
    pid: u32,
    /// Relaxed: it guards no other memory, and `unpark` orders it before the thread's next check.
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Cleaner {
    /// Repeats `pass` on a thread, unless this process has one already.
    pub fn start(&self, pass: impl Fn(Progress<'_>) -> Result<Cleaned, Error> + Send + 'static) -> io::Result<()> {
        let mut running = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if running.as_ref().is_some_and(|running| running.pid == process::id()) {
            return Ok(());
        }
        let stop = Arc::new(AtomicBool::new(false));
        let flag = Arc::clone(&stop);
        let thread = thread::Builder::new().name("seriatim-clean".into()).spawn(move || repeat(pass, &flag))?;
        *running = Some(Running { pid: process::id(), stop, thread: Some(thread) });
        Ok(())
    }
}

impl Drop for Running {
    /// Waits for the thread, because it keeps the stores open, and with them the lock of a directory.
    fn drop(&mut self) {
        let Some(thread) = self.thread.take() else { return };
        if self.pid != process::id() {
            // The thread is the parent's, and its handle means nothing here.
            return std::mem::forget(thread);
        }
        self.stop.store(true, Ordering::Relaxed);
        thread.thread().unpark();
        // A store of the user's may have panicked, which the thread has reported.
        drop(thread.join());
    }
}

fn repeat(pass: impl Fn(Progress<'_>) -> Result<Cleaned, Error>, stop: &AtomicBool) {
    let is_stopped = || stop.load(Ordering::Relaxed);
    let (mut pacing, mut next) = (Pacing::default(), Instant::now());
    while !is_stopped() {
        let started = Instant::now();
        if started < next {
            thread::park_timeout(next - started);
            continue;
        }
        let pause = match pass(&mut |_| if is_stopped() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }) {
            Ok(_) => pacing.after_pass(started.elapsed()),
            Err(error) => {
                tracing::warn!("cleaning failed and will be tried again: {}", escape(&error.to_string()));
                pacing.after_failure()
            }
        };
        next = Instant::now() + pause;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_follow_the_pass_and_back_off_after_failures() {
        let mut pacing = Pacing::default();
        assert_eq!([(); 8].map(|()| pacing.after_failure().as_secs()), [1, 2, 4, 8, 16, 32, 60, 60]);
        assert_eq!([0, 5, 3_600].map(|took| pacing.after_pass(Duration::from_secs(took)).as_secs()), [10, 45, 600]);
        assert_eq!(pacing.after_failure().as_secs(), 1);
    }
}
