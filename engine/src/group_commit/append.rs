//! Moves decided events from the ring into the open group.

use std::collections::VecDeque;

use seriatim_core::event::{Begin, Event, PointerContext};
use seriatim_core::{BulkEnds, Decided, Ticket, WritePointer};
use seriatim_quorum::{QuorumCommit, ReplicatedLog};
use seriatim_wal::{AppendError, RecordBuffer, Storage};

use super::GroupCommit;
use crate::failure::Failure;

impl<S: Storage> GroupCommit<S> {
    /// Moves events from the ring to the open group, in order, until the group is full.
    pub fn append(&mut self) -> Result<(), Failure> {
        if self.log.open_len() == 0 {
            self.start_group();
        }
        // Other threads may fill the ring as fast as it is drained.
        let end = self.publisher.next_ticket();
        loop {
            while let Some((ticket, decided)) = self.queued.pop_front() {
                match &decided {
                    Decided::One(event) if !self.append_event(event)? => {
                        self.queued.push_front((ticket, decided));
                        return Ok(());
                    }
                    Decided::Bulk(bulk) if !self.append_bulk(bulk)? => self.requeue_singly(ticket, bulk),
                    _ => {
                        self.append_lacks_space = false;
                        self.appended_to = ticket.map_or(self.appended_to, |ticket| ticket.0 + 1);
                        self.appended_csn.0 += decided.commits();
                    }
                }
            }
            let queued = &mut self.queued;
            if self.publisher.drained_to() < end {
                self.publisher.drain_decided(DRAIN_EVENTS, |ticket, decided| enqueue(queued, ticket, decided));
            }
            // The drained events may name pointers beyond a worker's tick.
            self.publisher
                .take_ticks()
                .into_iter()
                .rev()
                .for_each(|tick| queued.push_front((None, Decided::One(tick))));
            if queued.is_empty() {
                self.skip_unused_tickets();
                return Ok(());
            }
        }
    }

    /// Appends one event. False if it has to wait for the next group or for disk space.
    fn append_event(&mut self, event: &Event) -> Result<bool, Failure> {
        let mut context = self.context;
        self.payload.clear();
        let kind = self.slices.encode(event, &mut context, &mut self.payload);
        match self.log.append(kind, &self.payload) {
            Ok(()) => {}
            Err(AppendError::Full { .. }) => return Ok(false),
            Err(AppendError::DiskFull(error) | AppendError::NoSegment(error)) => {
                // The reserve is used up too. Decided events stay queued, in order.
                self.append_lacks_space = true;
                self.log_shortage(Some(&error));
                return Ok(false);
            }
            Err(AppendError::Poisoned(poisoned)) => return Err(poisoned.into()),
            Err(error) => panic!("the log rejected an event within its limits: {error}"),
        }
        self.guard.check(event)?;
        self.guard.replay(kind, &self.payload)?;
        self.context = context;
        self.tally.note(event);
        self.slices.note(event, kind);
        // The next begin may need the new window.
        self.is_sync_requested |= matches!(event, Event::Window { .. });
        Ok(true)
    }

    /// Appends all events of a bulk or, if the result is false, none.
    fn append_bulk(&mut self, bulk: &BulkEnds) -> Result<bool, Failure> {
        // In these cases each event needs a look of its own.
        if self.slices.is_under_way() || !self.guard.has_run() {
            return Ok(false);
        }
        let context = encode(bulk, self.context, &mut self.records);
        if !self.log.try_append_all(&self.records) {
            return Ok(false);
        }
        self.guard.replay_all(&self.records)?;
        self.context = context;
        self.tally.note_bulk(bulk);
        Ok(true)
    }

    /// Puts the events of a bulk back one by one. They may go into two groups, so only the last one has the ticket.
    fn requeue_singly(&mut self, mut ticket: Option<Ticket>, bulk: &BulkEnds) {
        bulk.events().rev().for_each(|event| self.queued.push_front((ticket.take(), Decided::One(event))));
    }

    /// Resets the encoder for an empty open group: the previous one was submitted, or dropped at a step-down.
    pub(super) fn start_group(&mut self) {
        self.context = PointerContext::default();
        self.guard.start_group();
        self.slices.is_in_open_group = false;
    }

    /// Once all drained events are appended, skips tickets that have no event, such as that of a begin that was refused late.
    fn skip_unused_tickets(&mut self) {
        self.appended_to = self.publisher.drained_to().0;
        if self.log.open_len() == 0 && !self.log.is_prepared() {
            self.submitted_to = self.appended_to;
            self.released_to = self.appended_to;
        }
    }
}

/// Replaces `records` with those of a bulk, and returns the context after them.
fn encode(bulk: &BulkEnds, mut context: PointerContext, records: &mut RecordBuffer) -> PointerContext {
    records.clear();
    for (tx, stored) in bulk.iter() {
        records.push_with(bulk.kind() as u8, |out| context.put_end(out, tx, stored));
    }
    context
}

/// Events drained from the ring at once.
pub(super) const DRAIN_EVENTS: usize = 64;

/// Queues an event for the open group. Consecutive begins with equal options merge into one record.
pub(super) fn enqueue(queued: &mut VecDeque<(Option<Ticket>, Decided)>, ticket: Ticket, decided: Decided) {
    if let (Decided::One(Event::Begin(begin)), Some((last, Decided::One(Event::Begin(before))))) =
        (&decided, queued.back_mut())
        && continues(before, begin)
    {
        before.count += begin.count;
        *last = Some(ticket);
        return;
    }
    queued.push_back((Some(ticket), decided));
}

fn continues(before: &Begin, begin: &Begin) -> bool {
    let expected =
        Begin { first: WritePointer(before.first.0 + u64::from(before.count)), count: begin.count, ..*before };
    *begin == expected && before.count.checked_add(begin.count).is_some()
}
