//! Cleaning in the background: the thread of `Db::clean_in_background`, and the pauses between passes.
//!
//! The thread is controlled through an atomic flag, and never takes the mutex of its `Cleaner`. So whenever the process
//! forks, the child cannot inherit that mutex locked by the thread, which does not exist in the child.

use std::io;
use std::ops::ControlFlow;
use std::process;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use seriatim_core::text::escape;

use crate::error::Error;
use crate::lock;
use crate::replication::garbage::cleaned::Cleaned;

/// The pause after a pass is nine times as long as the pass, so that cleaning runs for a tenth of the time. The pause
/// is kept between `PAUSE_MIN` and `PAUSE_MAX`.
const PAUSE_FACTOR: u32 = 9;
const PAUSE_MIN: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// The pause after a first failed pass. It doubles with each further failure in a row, up to `RETRY_MAX`.
const RETRY_MIN: Duration = Duration::from_secs(1);
const RETRY_MAX: Duration = Duration::from_secs(60);

/// Chooses the pauses between the passes of a cleaner that runs continuously.
#[derive(Default)]
pub struct Pacing {
    /// The pause after the last failed pass, or zero if the last pass succeeded.
    retry: Duration,
}

impl Pacing {
    /// Returns the pause to make after a complete pass that ran for the time `took`.
    pub fn after_pass(&mut self, took: Duration) -> Duration {
        self.retry = Duration::ZERO;
        took.saturating_mul(PAUSE_FACTOR).clamp(PAUSE_MIN, PAUSE_MAX)
    }

    /// Returns the pause to make after a pass that failed. The pause grows with each failure in a row.
    pub fn after_failure(&mut self) -> Duration {
        self.retry = (self.retry * 2).clamp(RETRY_MIN, RETRY_MAX);
        self.retry
    }
}

/// The callback that a cleaning pass calls after each page of rows. Its result says whether the pass goes on.
type Progress<'a> = &'a mut dyn FnMut(&Cleaned) -> ControlFlow<()>;

/// The handle of the background cleaning thread, which all clones of a database share. Dropping the handle stops the
/// thread.
#[derive(Default)]
pub(crate) struct Cleaner {
    /// The thread, or `None` if no thread has been started.
    running: Mutex<Option<Running>>,
}

/// A cleaning thread that has been started. Dropping this value stops the thread.
struct Running {
    /// The ID of the process that started the thread. A forked child inherits this value, but not the thread.
    pid: u32,
    /// Set to tell the thread to stop. Relaxed ordering is enough: the flag guards no other memory, and `unpark` orders
    /// the store before the thread's next check.
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<()>>,
}

impl Cleaner {
    /// Starts a thread that calls `pass` again and again, with pauses. Does nothing if this process has already started
    /// the thread.
    pub fn start(&self, pass: impl Fn(Progress<'_>) -> Result<Cleaned, Error> + Send + 'static) -> io::Result<()> {
        let mut running = lock(&self.running);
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
    /// Stops the thread and waits for its end. The wait is needed because the thread keeps the stores open, and with
    /// them the lock on an embedded database's directory.
    fn drop(&mut self) {
        let Some(thread) = self.thread.take() else { return };
        if self.pid != process::id() {
            // This is a forked child. The thread exists only in the parent, so its handle must be neither joined nor
            // dropped here.
            return std::mem::forget(thread);
        }
        self.stop.store(true, Ordering::Relaxed);
        thread.thread().unpark();
        // The join fails if the thread has panicked, for example in a user's implementation of `Store`. The thread has
        // already printed that panic, so the error is ignored.
        drop(thread.join());
    }
}

/// The body of the cleaning thread: calls `pass`, pauses, and starts over, until `stop` is set.
fn repeat(pass: impl Fn(Progress<'_>) -> Result<Cleaned, Error>, stop: &AtomicBool) {
    let is_stopped = || stop.load(Ordering::Relaxed);
    let mut pacing = Pacing::default();
    let mut next = Instant::now();
    while !is_stopped() {
        let started = Instant::now();
        if started < next {
            thread::park_timeout(next - started);
            continue;
        }
        let mut progress = |_: &Cleaned| if is_stopped() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) };
        let pause = match pass(&mut progress) {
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
