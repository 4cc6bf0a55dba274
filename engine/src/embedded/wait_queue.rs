//! The threads that sleep while another thread is the log writer.
//!
//! When the log writer finishes, it wakes every thread whose ticket is released. Of the others it wakes only the one
//! with the oldest ticket, as the next writer, which avoids a thundering herd.
//!
//! No wake-up is lost. A sleeper takes the queue's lock, checks its condition again, and enters the list before it
//! unlocks. The writer publishes, releases the writer's lock, and then takes the queue's lock.
//!
//! - If the sleeper locks first, the writer finds it in the list.
//! - If the writer locks first, the sleeper finds its ticket released, the writer's lock free, or a new writer that
//!   will wake it.
//!
//! The thread woken as the next writer also finds either the lock free or a new writer, which wakes another in turn. So
//! while any thread sleeps, some thread is the writer or about to be. The exception is a full disk, where threads would
//! wake each other in vain: the maintenance thread checks for space every few milliseconds and then wakes the next
//! writer.

use std::collections::BTreeMap;
use std::sync::PoisonError;
use std::time::Duration;

use seriatim_core::Ticket;

use crate::sync::{Mutex, MutexGuard, Parker, Unparker};

/// With more woken threads than this, the processors are the limit, and not the disk.
const WAKING_FEW: usize = 4;
/// The times that a log writer lets them run before it writes a group.
const YIELDS_MAX: usize = 2;

#[derive(Default)]
pub(super) struct WaitQueue(Mutex<List>);

#[derive(Default)]
struct List {
    /// Ordered by ticket, then by arrival.
    asleep: BTreeMap<(Ticket, u64), Unparker>,
    arrivals: u64,
    /// The threads that were woken and have not run yet.
    waking: usize,
}

impl WaitQueue {
    /// Sleeps until the ticket is released, this thread is chosen as the next writer, or `within` has passed. Returns
    /// at once unless `has_to` holds; it is evaluated under the queue's lock, so that no wake-up can be missed.
    pub(super) fn sleep(&self, ticket: Ticket, within: Duration, has_to: impl FnOnce() -> bool) {
        let parker = Parker::new();
        let mut list = self.list();
        if !has_to() {
            return;
        }
        list.arrivals += 1;
        let place = (ticket, list.arrivals);
        list.asleep.insert(place, parker.unparker().clone());
        drop(list);
        parker.park_timeout(within);
        // After a timeout this thread must not be chosen as the next writer.
        let mut list = self.list();
        list.waking -= usize::from(list.asleep.remove(&place).is_none());
    }

    /// Lets woken threads run first, if they are many. Their next commits then join this group instead of waiting for it.
    pub(super) fn yield_to_woken(&self) {
        (0..YIELDS_MAX).take_while(|_| self.list().waking > WAKING_FEW).for_each(|_| std::thread::yield_now());
    }

    /// Wakes the threads with tickets below `released_to` and, if `has_next`, one more as the next writer.
    pub(super) fn wake(&self, released_to: u64, has_next: bool) {
        let mut list = self.list();
        if list.asleep.is_empty() {
            return;
        }
        let others = list.asleep.split_off(&(Ticket(released_to), 0));
        let released = std::mem::replace(&mut list.asleep, others);
        let next = if has_next { list.asleep.pop_first() } else { None };
        list.waking += released.len() + usize::from(next.is_some());
        drop(list);
        next.into_iter().chain(released).for_each(|(_, sleeper)| sleeper.unpark());
    }

    fn list(&self) -> MutexGuard<'_, List> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use std::thread::{scope, yield_now};

    use super::*;

    /// Long enough that a test hangs if it depends on the timeout.
    const FOR_EVER: Duration = Duration::from_secs(24 * 3_600);

    #[test]
    fn wake_reaches_released_tickets_and_one_next_writer() {
        let wait_queue = WaitQueue::default();
        scope(|scope| {
            let threads = [1, 2, 7, 9].map(|ticket| {
                let wait_queue = &wait_queue;
                scope.spawn(move || wait_queue.sleep(Ticket(ticket), FOR_EVER, || true))
            });
            while wait_queue.list().asleep.len() < threads.len() {
                yield_now();
            }
            let [first, second, third, fourth] = threads;
            wait_queue.wake(3, true);
            [first, second, third].into_iter().for_each(|woken| woken.join().unwrap());
            assert!(
                wait_queue.list().asleep.keys().map(|(ticket, _)| ticket.0).eq([9]),
                "only one next writer is woken"
            );
            wait_queue.wake(3, false);
            assert_eq!(wait_queue.list().asleep.len(), 1, "no writer is woken on a full disk");
            wait_queue.wake(3, true);
            fourth.join().unwrap();
        });
    }

    #[test]
    fn skipped_or_timed_out_sleep_leaves_no_entry() {
        let wait_queue = WaitQueue::default();
        wait_queue.sleep(Ticket(1), FOR_EVER, || false);
        wait_queue.sleep(Ticket(1), Duration::ZERO, || true);
        assert!(wait_queue.list().asleep.is_empty());
    }
}
