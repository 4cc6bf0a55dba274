//! Remembers the jobs that this server has just given to workers, so that concurrent leases choose different jobs.
//!
//! A lease's snapshot still has the jobs whose leases are about to commit. Without this memory all workers would choose
//! the oldest job, and all but one would lose a conflict. The memory is only a hint: conflicts keep the queue right.

use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

use rustc_hash::FxHashSet;
use seriatim_core::ChangeId;

use crate::lock;

/// A note lasts for one to two periods. That is longer than a lease takes to commit.
const PERIOD: Duration = Duration::from_millis(500);

/// The recent offers of jobs, and the queues in which a lease has recently failed.
#[derive(Default)]
pub(crate) struct Offers(Mutex<Notes>);

#[derive(Default)]
struct Notes {
    period_start: Option<Instant>,
    current: FxHashSet<ChangeId>,
    previous: FxHashSet<ChangeId>,
}

impl Offers {
    /// Notes that a worker gets the job with this key. Returns false if another worker has just got that job.
    pub fn offer(&self, queue: &str, key: &[u8]) -> bool {
        let job = hash(queue, key);
        let mut notes = self.notes();
        !notes.previous.contains(&job) && notes.current.insert(job)
    }

    /// Notes that a lease has failed, probably because a worker of another server has taken the same job.
    pub fn note_contention(&self, queue: &str) {
        self.notes().current.insert(hash(queue, b""));
    }

    pub fn is_contended(&self, queue: &str) -> bool {
        let queue = hash(queue, b"");
        let notes = self.notes();
        notes.current.contains(&queue) || notes.previous.contains(&queue)
    }

    /// The notes, without those that are too old.
    fn notes(&self) -> MutexGuard<'_, Notes> {
        let mut notes = lock(&self.0);
        let age = notes.period_start.map_or(Duration::MAX, |start| start.elapsed());
        if age >= PERIOD {
            let ended = std::mem::take(&mut notes.current);
            notes.previous = if age < 2 * PERIOD { ended } else { FxHashSet::default() };
            notes.period_start = Some(Instant::now());
        }
        notes
    }
}

/// A table's name is UTF-8, so the byte `FF` ends it.
fn hash(queue: &str, key: &[u8]) -> ChangeId {
    ChangeId::of(&[queue.as_bytes(), &[0xff], key].concat())
}
