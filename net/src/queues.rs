//! Queues for hot change IDs: a queued transaction begins once the one before it has ended, on a snapshot that includes it.
//!
//! A queue is advice, not a lock. Commits are checked as always, so nothing here is logged and no fault here can break
//! isolation. A waiter is not a transaction yet and holds nothing, so there is no deadlock.
//!
//! The first in a queue has a *lease*. It ends when the holder's end is published, or after [`LEASE`] if the holder is
//! slow or dead. A holder whose commit waits for the disk keeps it, since its successor would only lose.

use std::collections::VecDeque;
use std::collections::btree_map::{BTreeMap, Entry};
use std::time::Duration;

use seriatim_core::{ChangeId, Status, WritePointer};

use crate::monitoring::counts::Count;

/// How long the others wait for an open transaction: 250 ms.
const LEASE: Duration = Duration::from_millis(250);
/// Queues, and waiters in all of them. A begin beyond either limit does not wait.
const QUEUES_MAX: usize = 1024;
const WAITERS_MAX: usize = 16_384;

/// The metrics of the queues.
#[derive(Default)]
pub(crate) struct QueueCounts {
    /// Begins that waited.
    pub waited: Count,
    /// Leases that ended before their holders.
    pub expired_leases: Count,
    /// Begins that wait now.
    pub waiting: Count,
}

/// The queues, each of which has a holder. `W` is what it takes to begin a waiter's transaction.
pub(crate) struct Queues<W> {
    /// Ordered, so that a simulation repeats.
    all: BTreeMap<ChangeId, Queue<W>>,
    waiters: usize,
}

struct Queue<W> {
    holder: WritePointer,
    lease_until: Duration,
    /// In the order of arrival, each with the time at which it begins regardless.
    waiters: VecDeque<(Duration, W)>,
    /// No waiter's time is earlier.
    first_overdue_at: Duration,
}

impl<W> Default for Queues<W> {
    fn default() -> Queues<W> {
        Queues { all: BTreeMap::new(), waiters: 0 }
    }
}

impl<W> Queues<W> {
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// The time until a waiter may begin without any publication.
    pub fn due_in(&self, now: Duration) -> Option<Duration> {
        let waited_for = self.all.values().filter(|queue| !queue.waiters.is_empty());
        // A lease that is over waits for the disk.
        let times = waited_for.flat_map(|queue| [queue.lease_until, queue.first_overdue_at]);
        times.filter(|at| *at > now).min().map(|at| at - now)
    }

    pub fn waiters(&self) -> impl Iterator<Item = &W> {
        self.all.values().flat_map(|queue| &queue.waiters).map(|(_, waiter)| waiter)
    }

    /// Queues a waiter for at most `wait` and returns true, or passes it to `begin` now. That returns its transaction, if
    /// one began.
    pub fn join(
        &mut self,
        id: ChangeId,
        waiter: W,
        (now, wait): (Duration, Duration),
        begin: impl FnOnce(W) -> Option<WritePointer>,
    ) -> bool {
        let may_open = self.all.len() < QUEUES_MAX;
        match self.all.entry(id) {
            Entry::Occupied(mut queue) if self.waiters < WAITERS_MAX => {
                let (queue, overdue_at) = (queue.get_mut(), now.saturating_add(wait));
                queue.waiters.push_back((overdue_at, waiter));
                queue.first_overdue_at = queue.first_overdue_at.min(overdue_at);
                self.waiters += 1;
                return true;
            }
            Entry::Vacant(place) if may_open => {
                let (lease_until, first_overdue_at) = (now + LEASE, Duration::MAX);
                begin(waiter).map(|holder| {
                    place.insert(Queue { holder, lease_until, waiters: VecDeque::new(), first_overdue_at })
                });
            }
            _ => _ = begin(waiter),
        }
        false
    }

    /// Passes on every lease that has ended, and begins the waiters that are overdue. Call it after each publication, with
    /// the status that clients may see.
    pub fn advance(
        &mut self,
        now: Duration,
        counts: &QueueCounts,
        status: impl Fn(WritePointer) -> Status,
        mut begin: impl FnMut(W) -> Option<WritePointer>,
    ) {
        let mut begin = |waiter| {
            self.waiters -= 1;
            counts.waited.add(1);
            begin(waiter)
        };
        self.all.retain(|_, queue| {
            let has_ended = match status(queue.holder) {
                Status::Deciding => false,
                Status::Open | Status::Recorded if now < queue.lease_until => false,
                Status::Open | Status::Recorded => {
                    counts.expired_leases.add(1);
                    true
                }
                _ => true,
            };
            if has_ended {
                let mut waiters = std::iter::from_fn(|| queue.waiters.pop_front());
                let Some(next) = waiters.find_map(|(_, waiter)| begin(waiter)) else { return false };
                (queue.holder, queue.lease_until) = (next, now + LEASE);
            }
            if now >= queue.first_overdue_at {
                let (overdue, others): (VecDeque<_>, _) = queue.waiters.drain(..).partition(|(at, _)| now >= *at);
                queue.waiters = others;
                queue.first_overdue_at = queue.waiters.iter().map(|(at, _)| *at).min().unwrap_or(Duration::MAX);
                overdue.into_iter().for_each(|(_, waiter)| _ = begin(waiter));
            }
            true
        });
        counts.waiting.set(self.waiters as u64);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timer_is_the_next_end_of_a_lease_or_a_wait() {
        let (mut queues, ms) = (Queues::default(), Duration::from_millis);
        queues.join(ChangeId(1), (), (ms(0), ms(10)), |()| Some(WritePointer(1)));
        assert_eq!(queues.due_in(ms(0)), None);
        queues.join(ChangeId(1), (), (ms(0), ms(400)), |()| None);
        assert_eq!([ms(50), ms(300)].map(|now| queues.due_in(now)), [Some(ms(200)), Some(ms(100))]);
    }
}
