//! Who sleeps while somebody else leads, and who is woken when that one leaves.
//!
//! Woken are those whose ticket is released, and of the others the one that has waited longest: it leads next. A word to
//! all would wake a herd that finds work for one.
//!
//! No wake-up is lost. Who goes to sleep takes the lock, looks once more whether it has to, and is in the list before the
//! lock is free again. Who leaves publishes, lets go of the lead, and takes the lock then.
//!
//! - The sleeper had the lock first: the leader finds it in the list.
//! - The leader had it first: the sleeper finds its ticket released, or the lead free, or a new leader that will come here.
//!
//! The one that was woken to lead finds the lead free as well, or a new leader, who wakes the next one in its turn. So while
//! anybody sleeps, somebody leads or is on the way to it. Only where the disk is full nobody is woken to lead, for one would
//! wake the other in vain: the keeper, who looks for room every few milliseconds, wakes the next when there is some.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

// The token of `std::thread::park` belongs to the caller, who may be waiting for it elsewhere.
use crossbeam_utils::sync::{Parker, Unparker};
use seriatim_core::Ticket;

/// Threads that sleep; see the head of this file.
#[derive(Default)]
pub(super) struct WaitQueue(Mutex<List>);

#[derive(Default)]
struct List {
    /// By their tickets, and then in the order in which they came.
    asleep: BTreeMap<(Ticket, u64), Unparker>,
    came: u64,
}

impl WaitQueue {
    /// Sleeps until a leader leaves that released the ticket or has nobody else to lead next, or for so long. Returns at once
    /// unless `has_to`, which is asked when no leader can pass by unnoticed any more.
    pub(super) fn sleep(&self, ticket: Ticket, within: Duration, has_to: impl FnOnce() -> bool) {
        let parker = Parker::new();
        let mut list = self.list();
        if !has_to() {
            return;
        }
        list.came += 1;
        let place = (ticket, list.came);
        list.asleep.insert(place, parker.unparker().clone());
        drop(list);
        parker.park_timeout(within);
        // Who woke by itself must not be taken for one that can be woken to lead.
        self.list().asleep.remove(&place);
    }

    /// A leader has left; tickets below `released_to` are released, and there may be something for the next to do.
    pub(super) fn wake(&self, released_to: u64, has_next: bool) {
        let mut list = self.list();
        if list.asleep.is_empty() {
            return;
        }
        let others = list.asleep.split_off(&(Ticket(released_to), 0));
        let released = std::mem::replace(&mut list.asleep, others);
        let next = if has_next { list.asleep.pop_first() } else { None };
        drop(list);
        next.into_iter().chain(released).for_each(|(_, sleeper)| sleeper.unpark());
    }

    fn list(&self) -> MutexGuard<'_, List> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicU64, Ordering};
    use std::thread::{scope, yield_now};

    use super::*;

    /// So long that a test which waits for it does not end.
    const FOR_EVER: Duration = Duration::from_secs(24 * 3_600);

    #[test]
    fn those_whose_group_it_was_are_woken_and_one_to_lead() {
        let sleepers = WaitQueue::default();
        scope(|scope| {
            let threads = [1, 2, 7, 9].map(|ticket| {
                let sleepers = &sleepers;
                scope.spawn(move || sleepers.sleep(Ticket(ticket), FOR_EVER, || true))
            });
            while sleepers.list().asleep.len() < threads.len() {
                yield_now();
            }
            let [first, second, third, fourth] = threads;
            sleepers.wake(3, true);
            [first, second, third].into_iter().for_each(|woken| woken.join().unwrap());
            assert!(sleepers.list().asleep.keys().map(|(ticket, _)| ticket.0).eq([9]), "one to lead is enough");
            sleepers.wake(3, false);
            assert_eq!(sleepers.list().asleep.len(), 1, "on a full disk there is nothing to lead");
            sleepers.wake(3, true);
            fourth.join().unwrap();
        });
    }

    #[test]
    fn who_need_not_sleep_does_not_and_who_woke_by_itself_is_gone() {
        let sleepers = WaitQueue::default();
        sleepers.sleep(Ticket(1), FOR_EVER, || false);
        sleepers.sleep(Ticket(1), Duration::ZERO, || true);
        assert!(sleepers.list().asleep.is_empty());
    }

    /// As in `Shared::wait_for`, but without a keeper that would look after who was forgotten: a lost wake-up and this does
    /// not end.
    #[test]
    fn no_wake_up_is_lost() {
        const THREADS: u64 = 4;
        const ROUNDS: u64 = 20_000;
        let (lead, sleepers) = (Mutex::new(()), WaitQueue::default());
        let (taken, released_to) = (AtomicU64::new(0), AtomicU64::new(0));
        let round = || {
            let ticket = taken.fetch_add(1, Ordering::AcqRel);
            let is_waiting = || released_to.load(Ordering::Acquire) <= ticket;
            while is_waiting() {
                if let Ok(leading) = lead.try_lock() {
                    released_to.store(taken.load(Ordering::Acquire), Ordering::Release);
                    drop(leading);
                    sleepers.wake(released_to.load(Ordering::Acquire), true);
                } else {
                    sleepers.sleep(Ticket(ticket), FOR_EVER, || is_waiting() && lead.try_lock().is_err());
                }
            }
        };
        scope(|scope| {
            for _ in 0..THREADS {
                scope.spawn(|| (0..ROUNDS).for_each(|_| round()));
            }
        });
        assert_eq!(released_to.into_inner(), THREADS * ROUNDS);
        assert!(sleepers.list().asleep.is_empty());
    }
}
