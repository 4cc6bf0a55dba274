//! Remembers the runs of the sequencer with which the stores have been compared. A run lasts from a start or an election to the
//! next, and its boot token names it.
//!
//! Several threads may check at once, also different runs. Boot tokens have no order, so a thread records its run only if the
//! sequencer has confirmed that run after the last record. No lock is held while a thread waits for the sequencer.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, PoisonError};

use crate::error::Error;
use crate::sequencer::TransportError;

#[derive(Default)]
pub(super) struct CheckedRuns {
    /// The [`marker`] of the newest checked run, or 0. It is stored with `Release` while `previous` is locked, so a thread that
    /// sees a run also sees what was published for that run.
    newest: AtomicU64,
    /// The value that `newest` had before. A snapshot of that run may arrive late, when the run cannot be checked any more.
    previous: Mutex<u64>,
}

fn marker(boot: u64) -> u64 {
    boot.wrapping_add(1)
}

impl CheckedRuns {
    /// Never waits.
    pub fn is_newest(&self, boot: u64) -> bool {
        self.newest.load(Ordering::Acquire) == marker(boot)
    }

    pub fn is_previous(&self, boot: u64) -> bool {
        *self.previous.lock().unwrap_or_else(PoisonError::into_inner) == marker(boot)
    }

    /// Makes the run the newest. `confirm` must fail unless the run still serves. `publish` stores what the check has found, and is
    /// not called if another thread has recorded the same run.
    pub fn record<E>(&self, boot: u64, confirm: impl Fn() -> Result<(), E>, publish: impl FnOnce()) -> Result<(), E> {
        loop {
            let replaced = self.newest.load(Ordering::Acquire);
            if replaced == marker(boot) {
                return Ok(());
            }
            confirm()?;
            let mut previous = self.previous.lock().unwrap_or_else(PoisonError::into_inner);
            if self.newest.load(Ordering::Relaxed) == replaced {
                publish();
                *previous = replaced;
                self.newest.store(marker(boot), Ordering::Release);
                return Ok(());
            }
        }
    }
}

/// Fails with a transient error unless the stores were compared with the sequencer's run `wanted`. The comparison with
/// one run says nothing about another, because either run may have started from an older copy of the data.
pub(crate) fn check_same_run(compared: u64, wanted: u64) -> Result<(), TransportError> {
    if compared == wanted { Ok(()) } else { Err(TransportError::new(RunEnded, true)) }
}

/// Calls `attempt`, which takes a new snapshot, again if [`check_same_run`] has failed it.
pub(crate) fn despite_new_run<T>(attempt: impl Fn() -> Result<T, Error>) -> Result<T, Error> {
    const ATTEMPTS_MAX: usize = 8;
    for _ in 1..ATTEMPTS_MAX {
        match attempt() {
            Err(Error::Transport(error)) if error.source.is::<RunEnded>() => {}
            result => return result,
        }
    }
    attempt()
}

#[derive(Debug, thiserror::Error)]
#[error("it started another run while the stores were checked")]
struct RunEnded;

#[cfg(test)]
mod tests {
    use super::CheckedRuns;

    #[test]
    fn slow_check_of_an_ended_run_keeps_the_later_run() {
        let (runs, ended, later) = (CheckedRuns::default(), 7, 3);
        // Another thread records the later run just after the sequencer's first answer.
        let confirm = || if runs.is_newest(later) { Err("ended") } else { runs.record(later, || Ok(()), || ()) };
        assert_eq!(runs.record(ended, confirm, || panic!("the ended run was published")), Err("ended"));
        assert!(runs.is_newest(later));
    }
}
