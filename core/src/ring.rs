//! The event ring: a bounded multi-producer, single-consumer queue that orders all state changes.
//!
//! A producer reserves a slot and fills it at once. A commit takes its slot and its commit number in one atomic step,
//! so slots, commit numbers and the log all have the same order. The consumer removes events in order and never passes
//! an unfilled slot. Capacity is checked before anything is reserved: a full ring refuses without side effects, and a
//! commit number, once taken, always reaches the consumer.
//!
//! ```text
//!  head, one word:   [ commit number, low 32 bits | slot number, low 32 bits ]   moved by compare-and-swap
//!  slot of ticket t: stamp = t          free for ticket t
//!                    stamp = t + 1      filled by ticket t
//!                    stamp = t + slots  taken out, free for the next lap
//! ```
//!
//! The halves of the head count modulo 2^32 and are incremented separately, so neither carries into the other. The full
//! numbers are derived from the consumer's 64-bit counters: the consumer cannot pass an unfilled slot, so it is at most
//! one ring length behind that slot's producer, and never ahead. A slot holds one event or a bulk of at most 64, so
//! the commit numbers of 2^24 slots are less than 2^31 apart too.
//!
//! The ABA case: a producer sleeps between reading and swapping the head while exactly 2^32 slots and a multiple of
//! 2^32 commits pass. Its capacity check is then stale, and it waits on the slot's stamp, which is never ambiguous.
//!
//! | field             | written by             | read by       | pair                                              |
//! |-------------------|------------------------|---------------|---------------------------------------------------|
//! | `head`            | producers              | the same      | A: AcqRel; brings the positions others have seen  |
//! | `read`, `commits` | the consumer           | producers     | B: Release/Acquire; slots below were taken out    |
//! | `slots[i].event`  | owner of the slot      | the consumer  | C: `stamp` Release/Acquire                        |
//! | `slots[i].stamp`  | owner, then consumer   | both          | C, and back to the next owner: Release/Acquire    |

use std::sync::Arc;

use crossbeam_utils::CachePadded;

use crate::bulk::Decided;
use crate::event::Event;
use crate::pointer::CommitNumber;
use crate::sync::{AtomicU64, Backoff, Ordering, SharedWord, UnsafeCell};
use crate::transaction::Full;

/// The sequence number of an event within this run, from 0. The events of a bulk decision share one.
///
/// A reply that reports the change may be sent once the event with this ticket is durable and published.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Ticket(pub u64);

pub(crate) struct Ring {
    head: SharedWord,
    consumed: CachePadded<Consumed>,
    slots: Box<[Slot]>,
}

/// The consumer's position, as producers see it.
struct Consumed {
    /// All lower tickets were consumed.
    read: AtomicU64,
    /// The number of the last commit consumed.
    commits: AtomicU64,
}

/// Two cache lines, so that adjacent slots share none.
#[repr(align(128))]
struct Slot {
    stamp: AtomicU64,
    /// `None` if the slot was abandoned; the consumer skips it.
    event: UnsafeCell<Option<Decided>>,
}

// SAFETY: only the slot's owner accesses the event: the producer from its compare-and-swap to its stamp, then the
// consumer until the next stamp. Events are `Send`. Model: `a_slot_has_one_owner` in core/tests/loom.rs.
unsafe impl Sync for Slot {}

/// The consuming side. Only [`ring`] creates it, so each ring has exactly one.
pub(crate) struct Consumer {
    ring: Arc<Ring>,
    /// The next ticket to consume.
    next: u64,
    /// The number of the last commit consumed.
    commits: u64,
}

/// A ring of `slots` slots, a power of two of at least 2. Its first commit gets the number after `last`.
pub(crate) fn ring(slots: u32, last: CommitNumber) -> (Arc<Ring>, Consumer) {
    ring_at(slots, 0, last)
}

fn ring_at(slots: u32, first: u64, last: CommitNumber) -> (Arc<Ring>, Consumer) {
    assert!(slots.is_power_of_two() && (2..=1 << 24).contains(&slots));
    let length = u64::from(slots);
    let slots = (0..length).map(|index| Slot {
        // The first ticket from `first` on that falls on this slot.
        stamp: AtomicU64::new(first + (index.wrapping_sub(first) & (length - 1))),
        event: UnsafeCell::new(None),
    });
    let ring = Arc::new(Ring {
        head: SharedWord::new(pack(last.0, first)),
        consumed: CachePadded::new(Consumed { read: AtomicU64::new(first), commits: AtomicU64::new(last.0) }),
        slots: slots.collect(),
    });
    let consumer = Consumer { ring: ring.clone(), next: first, commits: last.0 };
    (ring, consumer)
}

/// A reserved, unfilled slot. If it is dropped unfilled, the consumer skips it.
pub(crate) struct Reserved<'r> {
    ring: &'r Ring,
    ticket: u64,
    csn: Option<CommitNumber>,
}

impl Ring {
    /// Reserves a slot for a later event. The consumer cannot pass the slot until it is filled.
    pub(crate) fn reserve(&self) -> Result<Reserved<'_>, Full> {
        self.take(0)
    }

    /// Takes a slot and fills it. `make` learns the ticket before the consumer can see the event.
    pub(crate) fn push(&self, make: impl FnOnce(Ticket) -> Event) -> Result<Ticket, Full> {
        let slot = self.take(0)?;
        let event = make(slot.ticket());
        Ok(slot.fill(event))
    }

    /// Takes a slot and the next commit number in one step and fills the slot. `make` may not panic.
    pub(crate) fn push_commit(
        &self,
        make: impl FnOnce(Ticket, CommitNumber) -> Event,
    ) -> Result<(Ticket, CommitNumber), Full> {
        let (slot, csn) = self.reserve_commits(1)?;
        let event = make(slot.ticket(), csn);
        Ok((slot.fill(event), csn))
    }

    /// Takes a slot and `count` commit numbers in one step, and returns the first. The slot must be filled with as many
    /// commits.
    pub(crate) fn reserve_commits(&self, count: u32) -> Result<(Reserved<'_>, CommitNumber), Full> {
        let slot = self.take(count)?;
        let first = slot.csn.expect("taken with a commit number");
        Ok((slot, first))
    }

    /// The ticket that the next event gets.
    pub(crate) fn next_ticket(&self) -> Ticket {
        // Acquire, pair A; the position of the consumer is read later and so is not far behind this head.
        let head = self.head.load(Ordering::Acquire);
        Ticket(self.full_number(&self.consumed.read, head as u32))
    }

    /// The number of the last commit that was decided.
    pub(crate) fn last_commit(&self) -> CommitNumber {
        let head = self.head.load(Ordering::Acquire);
        CommitNumber(self.full_number(&self.consumed.commits, (head >> 32) as u32))
    }

    /// The full number whose low half is `low`, which is near to the consumer's `base`, above or below.
    fn full_number(&self, base: &AtomicU64, low: u32) -> u64 {
        let base = base.load(Ordering::Acquire);
        base.wrapping_add_signed(i64::from(low.wrapping_sub(base as u32) as i32))
    }

    fn take(&self, count: u32) -> Result<Reserved<'_>, Full> {
        let mut head = self.head.load(Ordering::Relaxed);
        loop {
            // Acquire, pair B: a slot that counts as free was stamped free.
            let read = self.consumed.read.load(Ordering::Acquire);
            // `read` was loaded after the head, and later consumption only frees slots. If the consumer has passed this
            // head, the head is stale, the distance is negative, and the exchange below fails.
            let waiting = (head as u32).wrapping_sub(read as u32) as i32;
            if waiting >= self.slots.len() as i32 {
                return Err(Full::EventRing);
            }
            let commits = (head >> 32).wrapping_add(u64::from(count));
            let next = pack(commits, u64::from((head as u32).wrapping_add(1)));
            // AcqRel, pair A: the previous producer saw the consumer at most one ring length behind, so the base that
            // `full_number` reads next is close enough.
            match self.head.update().compare_exchange_weak(head, next, Ordering::AcqRel, Ordering::Relaxed) {
                Ok(_) => break,
                Err(now) => head = now,
            }
        }
        let ticket = self.full_number(&self.consumed.read, head as u32);
        let csn = (count > 0).then(|| {
            let before = self.full_number(&self.consumed.commits, (head >> 32) as u32);
            CommitNumber(before + 1)
        });
        Ok(Reserved { ring: self, ticket, csn })
    }

    fn slot(&self, ticket: u64) -> &Slot {
        &self.slots[ticket as usize & (self.slots.len() - 1)]
    }

    #[inline(always)]
    fn write(&self, ticket: u64, event: Option<Decided>) {
        let slot = self.slot(ticket);
        let mut wait = Backoff::default();
        // Acquire, pair C: the consumer has removed the previous lap's event. Capacity was checked at reservation, so
        // this waits only in the ABA case described in [`crate::ring`].
        while slot.stamp.load(Ordering::Acquire) != ticket {
            wait.snooze();
        }
        slot.event.with_mut(|content| {
            // SAFETY: one compare-and-swap took this ticket, so it has one owner. The stamp shows that the slot is free
            // for it, and no other thread accesses the slot until the stamp below. The consumer left it empty.
            unsafe { content.write(event) }
        });
        // Release, pair C: the stamp publishes the event.
        slot.stamp.store(ticket + 1, Ordering::Release);
    }
}

fn pack(commits: u64, slot: u64) -> u64 {
    commits << 32 | slot & u64::from(u32::MAX)
}

impl Reserved<'_> {
    pub(crate) fn ticket(&self) -> Ticket {
        Ticket(self.ticket)
    }

    /// Fills the slot and gives it to the consumer. Inlined, so that the event is copied only once.
    #[inline(always)]
    pub(crate) fn fill(self, event: Event) -> Ticket {
        self.fill_with(Decided::One(event))
    }

    #[inline(always)]
    pub(crate) fn fill_with(self, decided: Decided) -> Ticket {
        debug_assert_eq!(self.csn.is_some(), decided.commits() > 0, "only commits take commit numbers");
        let ticket = self.ticket();
        self.ring.write(self.ticket, Some(decided));
        std::mem::forget(self);
        ticket
    }
}

impl Drop for Reserved<'_> {
    fn drop(&mut self) {
        if self.csn.is_some() {
            // A commit number without its event would leave a gap in the commit order and corrupt every later snapshot.
            std::process::abort();
        }
        self.ring.write(self.ticket, None);
    }
}

impl Consumer {
    /// The ticket below which every slot was consumed or skipped.
    pub(crate) fn drained_to(&self) -> Ticket {
        Ticket(self.next)
    }

    /// Removes the next event, if its slot is filled.
    #[inline]
    fn pop(&mut self) -> Option<(Ticket, Option<Decided>)> {
        let slot = self.ring.slot(self.next);
        // Acquire, pair C: the stamp publishes the event.
        if slot.stamp.load(Ordering::Acquire) != self.next + 1 {
            return None;
        }
        // SAFETY: the stamp says that the owner is done with the slot; the next owner waits for the stamp below, and
        // there is one consumer, which is borrowed exclusively.
        let event = slot.event.with_mut(|content| unsafe { (*content).take() });
        // Release, pair C: the next owner finds the slot empty.
        slot.stamp.store(self.next + self.ring.slots.len() as u64, Ordering::Release);
        let ticket = Ticket(self.next);
        self.next += 1;
        self.commits += event.as_ref().map_or(0, Decided::commits);
        Some((ticket, event))
    }

    /// As [`Consumer::drain_decided`] of one event.
    #[inline]
    pub(crate) fn take(&mut self) -> Option<Decided> {
        loop {
            let (_, decided) = self.pop()?;
            self.store_position();
            if decided.is_some() {
                return decided;
            }
        }
    }

    /// As [`Consumer::drain_decided`], event by event.
    pub(crate) fn drain(&mut self, max: usize, mut visit: impl FnMut(Ticket, Event)) -> usize {
        self.drain_decided(max, |ticket, decided| decided.for_each(|event| visit(ticket, event)))
    }

    /// Empties at most `max` slots in order and returns their number. Stops at the first unfilled slot.
    pub(crate) fn drain_decided(&mut self, max: usize, mut visit: impl FnMut(Ticket, Decided)) -> usize {
        /// Interval for storing the position, so that the producers' cache line is not invalidated for every event.
        const STEP: u64 = 64;
        let guard = PositionGuard(self);
        let mut visited = 0;
        while visited < max
            && let Some((ticket, event)) = guard.0.pop()
        {
            if ticket.0 % STEP == STEP - 1 {
                guard.0.store_position();
            }
            if let Some(event) = event {
                visited += 1;
                visit(ticket, event);
            }
        }
        visited
    }

    #[inline]
    fn store_position(&self) {
        // Release, pair B: slots below were stamped free before.
        self.ring.consumed.commits.store(self.commits, Ordering::Release);
        self.ring.consumed.read.store(self.next, Ordering::Release);
    }
}

/// Stores the consumer's position at the end of a drain, even after a panic.
struct PositionGuard<'c>(&'c mut Consumer);

impl Drop for PositionGuard<'_> {
    fn drop(&mut self) {
        self.0.store_position();
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use crate::pointer::WritePointer;

    fn aborted(tx: u64) -> Event {
        Event::Aborted { tx: WritePointer(tx) }
    }

    fn commit(tx: u64) -> Event {
        Event::Commit { tx: WritePointer(tx), stored: Default::default() }
    }

    fn drained(consumer: &mut Consumer) -> Vec<(u64, Event)> {
        let mut events = Vec::new();
        consumer.drain(usize::MAX, |ticket, event| events.push((ticket.0, event)));
        events
    }

    #[test]
    fn a_full_ring_refuses_and_takes_no_commit_number() {
        let (ring, mut consumer) = ring(2, CommitNumber(7));
        assert_eq!(ring.push_commit(|_, _| commit(1)), Ok((Ticket(0), CommitNumber(8))));
        assert_eq!(ring.push(|_| aborted(2)), Ok(Ticket(1)));
        assert_eq!(ring.push_commit(|_, _| unreachable!()), Err(Full::EventRing));
        assert_eq!(ring.last_commit(), CommitNumber(8));
        assert_eq!(drained(&mut consumer), [(0, commit(1)), (1, aborted(2))]);
        assert_eq!(ring.push_commit(|_, _| commit(3)), Ok((Ticket(2), CommitNumber(9))));
    }

    #[test]
    fn the_consumer_never_passes_a_slot_that_is_not_filled() {
        let (ring, mut consumer) = ring(8, CommitNumber(0));
        let first = ring.reserve().unwrap();
        let second = ring.reserve().unwrap();
        ring.push(|_| aborted(3)).unwrap();
        assert_eq!(drained(&mut consumer), []);
        drop(second);
        first.fill(aborted(1));
        assert_eq!(drained(&mut consumer), [(0, aborted(1)), (2, aborted(3))], "an abandoned slot is skipped");
    }

    #[test]
    fn both_numbers_are_exact_where_their_low_halves_wrap() {
        const LOW: u64 = 1 << 32;
        for (slot, csn) in [(LOW - 3, LOW - 5), (LOW - 5, LOW - 3), (LOW - 1, 0), (5 * LOW - 2, 9 * LOW - 2), (7, 3)] {
            let (ring, mut consumer) = ring_at(4, slot, CommitNumber(csn));
            let (mut slot, mut csn) = (slot, csn);
            for round in 0..20 {
                for _ in 0..round % 4 {
                    csn += 1;
                    assert_eq!(ring.push_commit(|_, _| commit(slot)), Ok((Ticket(slot), CommitNumber(csn))));
                    slot += 1;
                }
                assert_eq!(ring.push(|_| aborted(slot)), Ok(Ticket(slot)));
                slot += 1;
                assert_eq!((ring.next_ticket(), ring.last_commit()), (Ticket(slot), CommitNumber(csn)));
                let events = drained(&mut consumer);
                assert_eq!(events.len(), round % 4 + 1);
                assert_eq!(events.last(), Some(&(slot - 1, aborted(slot - 1))));
                assert_eq!((ring.next_ticket(), ring.last_commit()), (Ticket(slot), CommitNumber(csn)));
            }
        }
    }

    #[test]
    fn slot_is_two_cache_lines() {
        assert_eq!(size_of::<Slot>(), 128);
    }
}
