//! On a slow volume, callers hand the log over to the maintenance thread, which paces the groups as a server does.
//!
//! A caller that is the log writer holds the lock for a whole write, and cannot leave further writes in flight when it returns.
//! So a commit that finds a write in flight would wait for two writes. The maintenance thread sleeps without the lock, and can
//! start a group beside those in flight. Handing over costs a commit two wake-ups, so it is on only while commits meet each other.
//!
//! | who | writes | then |
//! |---|---|---|
//! | a waiting caller | raises `awaited_to` | rings the bell, and sleeps in the wait queue while its ticket is unreleased and `is_on` holds |
//! | any other log writer | may take a completion, or append events | rings the bell |
//! | the maintenance thread | `is_on`, as the log writer | unlocks, which wakes the released callers, or the next writer if it is off |
//!
//! The bell and the log's completions are edge-triggered events, so a ring that comes during a step ends the next sleep. That
//! system call also orders `awaited_to` before the maintenance thread's read. A sleeper reads `is_on` under the wait queue's lock,
//! which the maintenance thread takes after it has turned the hand-over off. `engine/tests/loom.rs` models this.

use std::os::fd::BorrowedFd;
use std::sync::OnceLock;
use std::time::Duration;

use seriatim_core::Ticket;

use super::bell::Bell;
use crate::sync::{AtomicBool, AtomicU64, Ordering};

/// The hand-over stays on for this long after a caller has last found a write in flight.
const STAYS_ON_FOR: Duration = Duration::from_secs(1);

/// What the callers and the maintenance thread tell each other.
#[derive(Default)]
pub(super) struct HandOver {
    is_on: AtomicBool,
    /// Hints, relaxed: the volume is slow; a caller has found a write in flight since the maintenance thread last looked.
    is_slow: AtomicBool,
    is_crowded: AtomicBool,
    /// A caller waits for the tickets below this one.
    awaited_to: AtomicU64,
    /// Set before the hand-over is first turned on.
    bell: OnceLock<Bell>,
}

impl HandOver {
    #[inline]
    pub(super) fn is_on(&self) -> bool {
        self.is_on.load(Ordering::SeqCst)
    }

    #[inline]
    pub(super) fn note_volume(&self, is_slow: bool) {
        self.is_slow.store(is_slow, Ordering::Relaxed);
    }

    /// For a caller that has to wait, and has found a write in flight.
    #[inline]
    pub(super) fn note_crowded(&self) {
        if self.is_slow.load(Ordering::Relaxed) {
            self.is_crowded.store(true, Ordering::Relaxed);
        }
    }

    /// Asks the maintenance thread to write the events up to this ticket.
    pub(super) fn request(&self, ticket: Ticket) {
        if self.awaited_to.fetch_max(ticket.0 + 1, Ordering::SeqCst) <= ticket.0 {
            self.ring();
        }
    }

    pub(super) fn ring(&self) {
        if let Some(bell) = self.bell.get() {
            bell.ring();
        }
    }

    /// The last ticket that a caller has asked for.
    pub(super) fn awaited(&self) -> Option<Ticket> {
        self.awaited_to.load(Ordering::SeqCst).checked_sub(1).map(Ticket)
    }

    /// For the maintenance thread: whether the hand-over should be on. `crowded_until` is that thread's memory.
    pub(super) fn is_wanted(&self, crowded_until: &mut Duration, now: Duration) -> bool {
        if self.is_crowded.swap(false, Ordering::Relaxed) {
            *crowded_until = now + STAYS_ON_FOR;
        }
        now < *crowded_until && self.is_slow.load(Ordering::Relaxed)
    }

    /// Turns the hand-over on, unless the process has no descriptors left. Returns whether it is on.
    pub(super) fn turn_on(&self, completions: Option<BorrowedFd<'_>>) -> bool {
        if self.bell.get().is_none() {
            let Ok(bell) = Bell::new(completions) else { return false };
            _ = self.bell.set(bell);
        }
        self.is_on.store(true, Ordering::SeqCst);
        true
    }

    pub(super) fn turn_off(&self) {
        self.is_on.store(false, Ordering::SeqCst);
    }

    /// Sleeps until the bell rings, the log has a result, or the time is over.
    pub(super) fn sleep(&self, at_most: Duration) {
        if let Some(bell) = self.bell.get() {
            bell.sleep(at_most);
        }
    }
}
