//! The counter that allocates write pointers.
//!
//! The central ordering rule: a begin **loads its snapshot first and then takes its pointer**. The snapshot's read
//! pointer R was taken from this counter, ended, and reached the snapshot through the event ring. So the allocation of
//! R happened before ours, and by coherence on the one counter our pointer is greater than R. Hence no transaction is
//! excluded from its own snapshot, and every pointer at or below R that will ever exist was allocated before the
//! snapshot was built.
//!
//! An allocation is one `fetch_add`, and so is wait-free. The end of the durable pointer window is checked before and
//! after. A block that crosses it, which requires a race between the two checks, is logged as finished and never
//! reaches a client. So an event may contain pointers beyond the durable window, but a reply never does.
//!
//! | field | written by | read by | ordering |
//! |---|---|---|---|
//! | `ticks` | ticking threads; the publisher empties it | the publisher | its lock, which also covers the jump |
//! | `next` | allocating and ticking threads | the same | Release/Acquire: a taken pointer has its slot |
//! | `offset` | the run's start, before any tick | ticking threads | Relaxed: the start hands the sequencer to those threads |
//! | `end` | the publisher | allocating threads | Relaxed: it only grows, so a stale value only refuses more |

use std::sync::PoisonError;

use crossbeam_utils::CachePadded;

use crate::event::Event;
use crate::pointer::WritePointer;
use crate::ring::{Reserved, Ticket};
use crate::sync::{AtomicU64, Mutex, Ordering, SharedWord};
use crate::transaction::Full;

pub(crate) struct Pointers {
    /// The pointer that is issued next.
    next: SharedWord,
    /// The first pointer that may not be issued.
    end: CachePadded<AtomicU64>,
    /// Where in its millisecond a jump lands; see [`Feeds::pointer_offset`](crate::Feeds::pointer_offset).
    offset: AtomicU64,
    /// Jumps that are not logged yet, in order.
    ticks: CachePadded<Mutex<Vec<Event>>>,
}

impl Pointers {
    pub(crate) fn new(next: WritePointer, end: WritePointer) -> Pointers {
        assert!(next.0 > 0, "pointer 0 is never handed out");
        Pointers {
            next: SharedWord::new(next.0),
            end: CachePadded::new(AtomicU64::new(end.min(WritePointer::MAX).0)),
            offset: AtomicU64::new(0),
            ticks: CachePadded::new(Mutex::new(Vec::new())),
        }
    }

    /// Allocates `count` consecutive pointers. `slot` will hold the event that accounts for them.
    pub(crate) fn take<'r>(&self, slot: Reserved<'r>, count: u32) -> Result<Block<'r>, Full> {
        // Check first, so that any number of refused begins consumes no pointers.
        self.check_end(self.next.load(Ordering::Relaxed), count)?;
        // The caller's snapshot load orders the pointers; see [`crate::pointers`]. Release: a fence that sees this
        // pointer taken also sees its slot.
        let first = self.next.update().fetch_add(u64::from(count), Ordering::Release);
        // From here on the block reports itself when it is dropped.
        let block = Block { slot: Some(slot), first: WritePointer(first), count };
        self.check_end(first, count)?;
        Ok(block)
    }

    fn check_end(&self, first: u64, count: u32) -> Result<(), Full> {
        // Relaxed: an end is durable before it is stored, and an older one is smaller and only refuses more.
        let fits = first.saturating_add(u64::from(count)) <= self.end.load(Ordering::Relaxed);
        if fits { Ok(()) } else { Err(Full::Window) }
    }

    pub(crate) fn set_offset(&self, offset: u64) {
        self.offset.store(offset, Ordering::Relaxed);
    }

    /// The first pointer that this counter issues in a millisecond, or else the end of the window.
    fn target_at(&self, now_ms: u64) -> WritePointer {
        WritePointer(WritePointer::at_ms(now_ms).0 + self.offset.load(Ordering::Relaxed)).min(self.end())
    }

    /// Advances the counter to its first pointer of this millisecond, at most to the end of the window. Returns the
    /// exact jump, or `None` if the counter is there already.
    ///
    /// The jump must be logged before any event of the new range. So the caller is either the publisher, which logs it
    /// before it drains more events, or [`Pointers::tick_and_keep`].
    pub(crate) fn tick(&self, now_ms: u64) -> Option<Event> {
        let target = self.target_at(now_ms).0;
        let old = self.next.update().fetch_max(target, Ordering::Relaxed);
        (old < target).then_some(Event::Tick { old_end: WritePointer(old), new_start: WritePointer(target) })
    }

    /// As [`Pointers::tick`], for any thread. The jump happens under the lock that [`Pointers::take_ticks`] takes, so a
    /// publisher that has seen a pointer of the new range finds it.
    pub(crate) fn tick_and_keep(&self, now_ms: u64) {
        if self.next() < self.target_at(now_ms) {
            let mut ticks = self.ticks.lock().unwrap_or_else(PoisonError::into_inner);
            ticks.extend(self.tick(now_ms));
        }
    }

    pub(crate) fn take_ticks(&self) -> Vec<Event> {
        std::mem::take(&mut self.ticks.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn next(&self) -> WritePointer {
        WritePointer(self.next.load(Ordering::Acquire))
    }

    /// As [`Pointers::next`]. A thread that takes a later pointer and then fences sees what this one has written.
    pub(crate) fn next_after_release(&self) -> WritePointer {
        WritePointer(self.next.update().fetch_add(0, Ordering::AcqRel))
    }

    pub(crate) fn end(&self) -> WritePointer {
        WritePointer(self.end.load(Ordering::Relaxed))
    }

    /// Extends the window to `end`, which must be durable. The window never shrinks.
    pub(crate) fn set_end(&self, end: WritePointer) {
        self.end.fetch_max(end.min(WritePointer::MAX).0, Ordering::Relaxed);
    }
}

/// Allocated pointers that no event accounts for yet. They become transactions, or are reported as finished when the
/// block is dropped, so every pointer ends exactly once.
#[must_use]
pub(crate) struct Block<'r> {
    slot: Option<Reserved<'r>>,
    first: WritePointer,
    count: u32,
}

impl<'r> Block<'r> {
    pub(crate) fn first(&self) -> WritePointer {
        self.first
    }

    /// The ticket of the block's event.
    pub(crate) fn ticket(&self) -> Ticket {
        self.slot.as_ref().expect("a block has its slot until it ends").ticket()
    }

    pub(crate) fn pointers(&self) -> std::ops::Range<u64> {
        self.first.0..self.first.0 + u64::from(self.count)
    }

    /// The slot for the event that assigns the pointers to transactions.
    #[inline]
    pub(crate) fn into_slot(mut self) -> Reserved<'r> {
        let slot = self.slot.take().expect("a block has its slot until it ends");
        std::mem::forget(self);
        slot
    }

    /// Reports the pointers as finished: they never become transactions.
    pub(crate) fn finish(self) -> Ticket {
        let finished = self.finished();
        self.into_slot().fill(finished)
    }

    fn finished(&self) -> Event {
        Event::Finished { first: self.first, count: u64::from(self.count) }
    }
}

impl Drop for Block<'_> {
    fn drop(&mut self) {
        if let Some(slot) = self.slot.take() {
            slot.fill(self.finished());
        }
    }
}

#[cfg(all(test, not(loom)))]
mod tests {
    use super::*;
    use crate::pointer::CommitNumber;
    use crate::ring::ring;

    #[test]
    fn a_block_that_would_cross_the_window_is_not_taken() {
        let (ring, mut consumer) = ring(8, CommitNumber(0));
        let pointers = Pointers::new(WritePointer(10), WritePointer(15));
        assert_eq!(pointers.take(ring.reserve().unwrap(), 6).err(), Some(Full::Window));
        assert_eq!(pointers.next(), WritePointer(10));
        let block = pointers.take(ring.reserve().unwrap(), 5).unwrap();
        assert!(block.pointers().eq(10..15));
        drop(block);
        assert_eq!(pointers.take(ring.reserve().unwrap(), 1).err(), Some(Full::Window));
        pointers.set_end(WritePointer(12));
        assert_eq!(pointers.end(), WritePointer(15), "an end never goes back");
        let mut events = Vec::new();
        consumer.drain(9, |_, event| events.push(event));
        assert_eq!(events, [Event::Finished { first: WritePointer(10), count: 5 }], "a dropped block reports itself");
    }

    #[test]
    fn tick_reports_its_jump_and_stops_at_the_window() {
        let pointers = Pointers::new(WritePointer(1_000_007), WritePointer(3_500_000));
        assert_eq!(pointers.tick(1), None);
        let jump = |old, new| Some(Event::Tick { old_end: WritePointer(old), new_start: WritePointer(new) });
        assert_eq!(pointers.tick(2), jump(1_000_007, 2_000_000));
        assert_eq!(pointers.tick(9), jump(2_000_000, 3_500_000));
        assert_eq!(pointers.tick(10), None);
    }
}
