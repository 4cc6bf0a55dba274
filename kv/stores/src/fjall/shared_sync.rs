//! Lets concurrent flushes share one sync of the journal.

use std::sync::{Condvar, Mutex, PoisonError};

use crate::BoxError;
use crate::lock;

/// Group commit for journal syncs: each caller waits for the first sync that starts after its request.
#[derive(Default)]
pub(super) struct SharedSync {
    rounds: Mutex<Rounds>,
    ended: Condvar,
}

/// The progress of the syncs. Each sync is one *round*, and rounds are numbered from 1.
#[derive(Default)]
struct Rounds {
    /// The number of the last round that has started.
    started: u64,
    /// The number of the last round that has ended.
    ended: u64,
    running: bool,
    /// The number of callers that wait for a round to end.
    waiting: usize,
    /// Whether any sync has failed. It is then unknown which writes are durable, so all later calls fail.
    failed: bool,
}

/// The error of a caller whose own sync has failed, or who came after a failed sync.
#[derive(Debug, thiserror::Error)]
pub(super) enum SyncError {
    #[error("the sync failed")]
    Failed(#[source] BoxError),
    #[error("an earlier sync failed, and what was written since the one before may be lost")]
    FailedBefore,
}

impl SharedSync {
    /// Returns once a sync that started after this call has ended. If no other caller runs such a sync, this caller
    /// runs `sync`, for itself and for all callers that wait.
    pub fn run(&self, sync: impl FnOnce() -> Result<(), BoxError>) -> Result<(), SyncError> {
        let mut rounds = lock(&self.rounds);
        let needed_round = rounds.started + 1;
        while rounds.running && rounds.ended < needed_round {
            rounds.waiting += 1;
            rounds = self.ended.wait(rounds).unwrap_or_else(PoisonError::into_inner);
            rounds.waiting -= 1;
        }
        if rounds.failed {
            return Err(SyncError::FailedBefore);
        }
        if rounds.ended >= needed_round {
            return Ok(());
        }
        rounds.running = true;
        rounds.started += 1;
        let round = rounds.started;
        drop(rounds);
        let result = sync();
        let mut rounds = lock(&self.rounds);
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
            // These callers arrive while the first sync runs. That sync may have started before their writes, so they
            // have to wait for the next sync.
            let callers: Vec<_> = (0..CALLERS).map(|_| scope.spawn(|| shared.run(count))).collect();
            while shared.rounds.lock().unwrap().waiting < CALLERS {
                thread::yield_now();
            }
            assert_eq!(syncs.load(Ordering::SeqCst), 0);
            release.send(()).unwrap();
            first.join().unwrap().unwrap();
            for caller in callers {
                caller.join().unwrap().unwrap();
            }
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
