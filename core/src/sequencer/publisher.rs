//! The publisher: the single owner that moves events from the ring to the log, and durable state back to the sequencer.

use std::sync::Arc;

use super::Sequencer;
use crate::bulk::Decided;
use crate::current::Replacer;
use crate::event::Event;
use crate::pointer::WritePointer;
use crate::ring::{Consumer, Ticket};
use crate::snapshot::Snapshot;
use crate::sync::Ordering;
use crate::transaction::Full;

/// The publisher's role. There is one per sequencer; it may move between threads and cannot be shared or cloned.
pub struct Publisher {
    sequencer: Arc<Sequencer>,
    consumer: Consumer,
    replacer: Replacer,
}

impl Publisher {
    pub(crate) fn new(sequencer: Arc<Sequencer>, consumer: Consumer, replacer: Replacer) -> Publisher {
        Publisher { sequencer, consumer, replacer }
    }

    /// The sequencer that it belongs to.
    pub fn sequencer(&self) -> &Arc<Sequencer> {
        &self.sequencer
    }

    /// Advances the pointer counter to the clock, at most to the end of the window. `None` if it is there already.
    ///
    /// Log the result **before** draining more events: it records which pointers were issued, and a later event may
    /// refer to a pointer beyond the jump.
    #[must_use = "the log must record which pointers were skipped"]
    pub fn tick(&mut self, now_ms: u64) -> Option<Event> {
        self.sequencer.pointers.tick(now_ms)
    }

    /// Removes the jumps of [`Sequencer::tick`], in order. Call it **after** each drain, and log the result **before**
    /// the drained events.
    #[must_use = "the log must record which pointers were skipped"]
    pub fn take_ticks(&mut self) -> Vec<Event> {
        self.sequencer.pointers.take_ticks()
    }

    /// Adds an event that does not come from a transaction's own end: a window, a start, a stop, a reset, the rollback
    /// of an invalid transaction.
    ///
    /// # Errors
    /// If the ring is full; drain and repeat.
    pub fn push(&mut self, event: Event) -> Result<Ticket, Full> {
        assert!(!matches!(event, Event::Commit { .. }), "commits must go through the sequencer to get a number");
        self.sequencer.ring.push(|_| event)
    }

    /// Removes at most `max` events in order and returns their number. Stops at a slot that is reserved but not filled.
    /// The events of a bulk decision count as one. Records of feeds are left out: a log needs [`Publisher::drain_decided`].
    pub fn drain(&mut self, max: usize, visit: impl FnMut(Ticket, Event)) -> usize {
        self.consumer.drain(max, visit)
    }

    /// As [`Publisher::drain`], without copying the events of a bulk decision apart.
    pub fn drain_decided(&mut self, max: usize, visit: impl FnMut(Ticket, Decided)) -> usize {
        self.consumer.drain_decided(max, visit)
    }

    /// Removes the next event, if its slot is filled.
    #[inline]
    pub fn take_decided(&mut self) -> Option<Decided> {
        self.consumer.take()
    }

    /// The ticket below which all events were drained. Abandoned slots have tickets but no events, so this may be ahead
    /// of the last event seen.
    pub fn drained_to(&self) -> Ticket {
        self.consumer.drained_to()
    }

    /// The ticket that the next event gets.
    pub fn next_ticket(&self) -> Ticket {
        self.sequencer.ring.next_ticket()
    }

    /// Makes this the snapshot for new transactions. Its contents must be durable.
    pub fn publish(&mut self, snapshot: Arc<Snapshot>) {
        self.sequencer.current.replace(&mut self.replacer, snapshot);
    }

    /// Makes small groups cheaper from now on: replaced snapshots are kept until there are several, or until
    /// [`Publisher::retire_snapshots`], which should be called regularly.
    pub fn batch_snapshots(&mut self) {
        self.replacer.is_batching = true;
    }

    /// Starts the reclamation of all replaced snapshots.
    pub fn retire_snapshots(&mut self) {
        self.replacer.retire();
    }

    /// The greatest version that is settled for every unpublished begin, where `published` is the last published event.
    /// Together with the open transactions of the published state, it limits garbage collection.
    pub fn settled_floor(&mut self, published: Option<Ticket>) -> WritePointer {
        self.replacer.settled_floor(published, || self.sequencer.ring.next_ticket())
    }

    /// Extends the pointer window to `end`, exclusive, which must be durable. The window never shrinks.
    pub fn set_window_end(&mut self, end: WritePointer) {
        self.sequencer.pointers.set_end(end);
    }

    /// The first pointer that may not be issued.
    pub fn window_end(&self) -> WritePointer {
        self.sequencer.pointers.end()
    }

    /// The pointer that is issued next.
    pub fn next_pointer(&self) -> WritePointer {
        self.sequencer.pointers.next()
    }

    /// Frees the table entry of a transaction whose end is published. Does nothing if there is no entry.
    ///
    /// # Panics
    /// If the transaction is in the table and has not ended.
    pub fn forget(&mut self, tx: WritePointer) {
        self.sequencer.table.forget(tx);
    }

    /// As [`Publisher::forget`] for each pointer of a range.
    pub fn forget_range(&mut self, pointers: std::ops::Range<u64>) {
        self.sequencer.table.forget_all(pointers);
    }

    /// Sets whether LONG begins are refused because the invalid set is at its limit.
    pub fn refuse_long(&mut self, refuse: bool) {
        self.sequencer.invalid_full.store(refuse, Ordering::Relaxed);
    }

    /// Drops all open transactions from the decided state. The answer is the floor: transactions below it are unknown
    /// from now on.
    ///
    /// No other thread may begin or decide meanwhile, and the caller must push [`Event::Reset`] with this floor next.
    pub fn reset(&mut self) -> WritePointer {
        self.sequencer.table.clear();
        self.sequencer.pending.clear();
        self.sequencer.held_ids.clear();
        self.next_pointer()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn publisher_is_send_and_sequencer_is_sync() {
        fn moves<T: Send>() {}
        fn is_shared<T: Send + Sync>() {}
        moves::<Publisher>();
        is_shared::<Sequencer>();
    }
}
