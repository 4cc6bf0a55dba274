//! Lets concurrent flushes share one sync of the journal.

use std::sync::{Condvar, Mutex, PoisonError};

use crate::error::boxed::BoxError;

/// Group commit for journal syncs: each caller waits for the first sync that starts after its request.
#[derive(Default)]
pub(super) struct SharedSync {
    rounds: Mutex<Rounds>,
    ended: Condvar,
}

#[derive(Default)]
struct Rounds {
    started: u64,
    ended: u64,
    running: bool,
    /// Callers that wait for a round to end.
    waiting: usize,
    /// After a failed sync the durable state is unknown, so all later calls fail.
    failed: bool,
}

/// A sync failed, now or before.
#[derive(Debug, thiserror::Error)]
pub(super) enum SyncError {
    #[error("the sync failed")]
    Failed(#[source] BoxError),
    #[error("an earlier sync failed, and what was written since the one before may be lost")]
    FailedBefore,
}

impl SharedSync {
    pub fn run(&self, sync: impl FnOnce() -> Result<(), BoxError>) -> Result<(), SyncError> {
        let mut rounds = self.rounds.lock().unwrap_or_else(PoisonError::into_inner);
        let mine = rounds.started + 1;
        while rounds.running && rounds.ended < mine {
            rounds.waiting += 1;
            rounds = self.ended.wait(rounds).unwrap_or_else(PoisonError::into_inner);
            rounds.waiting -= 1;
        }
        if rounds.failed {
            return Err(SyncError::FailedBefore);
        }
        if rounds.ended >= mine {
            return Ok(());
        }
        rounds.running = true;
        rounds.started += 1;
        let round = rounds.started;
        drop(rounds);
        let result = sync();
        let mut rounds = self.rounds.lock().unwrap_or_else(PoisonError::into_inner);
        rounds.running = false;
        rounds.ended = round;
        rounds.failed |= result.is_err();
        drop(rounds);
        self.ended.notify_all();
        result.map_err(SyncError::Failed)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::sync::mpsc;
    use std::thread;

    use super::*;

    #[test]
    fn waiting_callers_share_the_next_sync() {
        const CALLERS: usize = 8;
        let shared = SharedSync::default();
        let syncs = AtomicU64::new(0);
        let count = || {
            syncs.fetch_add(1, Ordering::SeqCst);
            Ok(())
        };
        let (entered, first_runs) = mpsc::channel();
        let (release, released) = mpsc::channel::<()>();
        thread::scope(|scope| {
            let shared = &shared;
            let first = scope.spawn(move || {
                let stand_still = || {
                    entered.send(()).unwrap();
                    released.recv().unwrap();
                    Ok(())
                };
                shared.run(stand_still)
            });
            first_runs.recv().unwrap();
            // The running sync may have started before their writes, so it does not count for them.
            let callers: Vec<_> = (0..CALLERS).map(|_| scope.spawn(|| shared.run(count))).collect();
            while shared.rounds.lock().unwrap().waiting < CALLERS {
                thread::yield_now();
            }
            assert_eq!(syncs.load(Ordering::SeqCst), 0);
            release.send(()).unwrap();
            first.join().unwrap().unwrap();
            callers.into_iter().for_each(|caller| caller.join().unwrap().unwrap());
        });
        assert_eq!(syncs.load(Ordering::SeqCst), 1);
    }

    #[test]
    fn failed_sync_fails_all_later_calls() {
        let shared = SharedSync::default();
        assert!(matches!(shared.run(|| Err("injected".into())), Err(SyncError::Failed(_))));
        assert!(matches!(shared.run(|| Ok(())), Err(SyncError::FailedBefore)));
    }
}
