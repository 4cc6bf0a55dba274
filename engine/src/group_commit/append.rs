//! Moves decided events from the ring into the open group.

use std::collections::VecDeque;

use seriatim_core::event::{Begin, Event, PointerContext};
use seriatim_core::{
    BulkEnds, ChangeId, CommitNumber, Decided, EncodedRecord, Publisher, SliceRecord, Ticket, WritePointer,
};
use seriatim_quorum::{Quorum, ReplicatedLog};
use seriatim_wal::{AppendError, GROUP_HEADER_BYTES, RecordBuffer, Storage};

use super::owners::UnloggedOwners;
use super::reporter::Reporter;
use super::slices::LoggedSlices;
use crate::append_guard::AppendGuard;
use crate::failure::Failure;
use crate::monitoring::tally::Tally;

/// The encoder of the open group, and the events that wait for it.
pub(super) struct Appender {
    /// Events that left the ring but are not in the open group yet, in order. No event overtakes them.
    queued: VecDeque<(Option<Ticket>, Decided)>,
    /// The encoder's context after the last record of the open group.
    context: PointerContext,
    guard: AppendGuard,
    slices: LoggedSlices,
    owners: UnloggedOwners,
    /// Working memory for encoding one event, and a bulk.
    payload: Vec<u8>,
    records: RecordBuffer,
    appended_to: u64,
    appended_csn: CommitNumber,
    is_sync_requested: bool,
    lacks_space: bool,
}

impl Appender {
    /// For a log that ends with commit `csn`.
    pub fn new(guard: AppendGuard, csn: CommitNumber) -> Appender {
        Appender {
            queued: VecDeque::new(),
            context: PointerContext::default(),
            guard,
            slices: LoggedSlices::default(),
            owners: UnloggedOwners::default(),
            payload: Vec::new(),
            records: RecordBuffer::default(),
            appended_to: 0,
            appended_csn: csn,
            is_sync_requested: false,
            lacks_space: false,
        }
    }

    /// Tickets below this one are in the open group or an earlier one.
    #[inline]
    pub fn appended_to(&self) -> u64 {
        self.appended_to
    }

    /// The last commit up to the end of the open group.
    #[inline]
    pub fn appended_csn(&self) -> CommitNumber {
        self.appended_csn
    }

    #[inline]
    pub fn has_queued(&self) -> bool {
        !self.queued.is_empty()
    }

    /// Whether the first queued event found no disk space.
    #[inline]
    pub fn lacks_space(&self) -> bool {
        self.lacks_space
    }

    /// Whether the open group is to be written without delay.
    #[inline]
    pub fn is_sync_requested(&self) -> bool {
        self.is_sync_requested
    }

    #[inline]
    pub fn request_sync(&mut self) {
        self.is_sync_requested = true;
    }

    #[inline]
    pub fn note_submitted(&mut self) {
        self.is_sync_requested = false;
    }

    #[inline]
    pub fn slices(&mut self) -> &mut LoggedSlices {
        &mut self.slices
    }

    /// Queues events without a ticket, ahead of those that are still in the ring.
    #[inline]
    pub fn log_ahead(&mut self, events: Vec<Event>) {
        if !events.is_empty() {
            self.queued.extend(events.into_iter().map(|event| (None, Decided::One(event))));
        }
    }

    /// Removes the first event that waits for the open group.
    #[inline]
    pub fn take_queued(&mut self) -> Option<Decided> {
        self.queued.pop_front().map(|(_, decided)| decided)
    }

    /// Appends events in order. False if some have to wait for the next group or for disk space.
    pub fn append<S: Storage>(
        &mut self,
        publisher: &mut Publisher,
        log: &mut Quorum<S>,
        tally: &mut Tally,
        reporter: &mut Reporter,
    ) -> Result<bool, Failure> {
        if log.open_len() == 0 {
            self.start_group();
            self.append_owners(publisher, log)?;
        }
        // Other threads may fill the ring as fast as it is drained.
        let (end, mut is_first) = (publisher.next_ticket(), true);
        loop {
            while let Some((ticket, decided)) = self.queued.pop_front() {
                match &decided {
                    Decided::One(event) if !self.append_event(event, log, tally, reporter)? => {
                        self.queued.push_front((ticket, decided));
                        return Ok(false);
                    }
                    Decided::Bulk(bulk)
                        if let Some(record) = bulk.feed_record()
                            && !self.append_with_record(record, bulk, log, reporter)? =>
                    {
                        self.queued.push_front((ticket, decided));
                        return Ok(false);
                    }
                    Decided::Bulk(bulk) if bulk.feed_record().is_none() && !self.append_bulk(bulk, log, tally)? => {
                        self.requeue_singly(ticket, bulk);
                    }
                    _ => {
                        self.lacks_space = false;
                        self.appended_to = ticket.map_or(self.appended_to, |ticket| ticket.0 + 1);
                        self.appended_csn.0 += decided.commits();
                    }
                }
            }
            let queued = &mut self.queued;
            let has_more = publisher.drained_to() < end;
            if has_more {
                publisher.drain_decided(DRAIN_EVENTS, |ticket, decided| enqueue(queued, ticket, decided));
            }
            // The drained events may name pointers beyond another thread's tick.
            if std::mem::take(&mut is_first) || has_more {
                let mut ticks = publisher.take_ticks();
                while let Some(tick) = ticks.pop() {
                    queued.push_front((None, Decided::One(tick)));
                }
            }
            if queued.is_empty() {
                // Skips tickets that have no event, such as that of a begin that was refused late.
                self.appended_to = publisher.drained_to().0;
                return Ok(true);
            }
        }
    }

    /// Appends one event. False if it has to wait for the next group or for disk space.
    fn append_event<S: Storage>(
        &mut self,
        event: &Event,
        log: &mut Quorum<S>,
        tally: &mut Tally,
        reporter: &mut Reporter,
    ) -> Result<bool, Failure> {
        let mut context = self.context;
        self.payload.clear();
        let kind = self.slices.encode(event, &mut context, &mut self.payload);
        match log.append(kind, &self.payload) {
            Ok(()) => {}
            Err(AppendError::Full { .. }) => return Ok(false),
            Err(AppendError::DiskFull(error) | AppendError::NoSegment(error)) => {
                // The reserve is used up too. Decided events stay queued, in order.
                self.lacks_space = true;
                reporter.log_shortage(log.log(), Some(&error));
                return Ok(false);
            }
            Err(AppendError::Poisoned(poisoned)) => return Err(poisoned.into()),
            Err(error) => panic!("the log rejected an event within its limits: {error}"),
        }
        self.guard.check(event)?;
        self.guard.replay(kind, &self.payload)?;
        self.context = context;
        tally.note(event);
        self.slices.note(event, kind);
        self.owners.note(event);
        // The next begin may need the new window.
        self.is_sync_requested |= matches!(event, Event::Window { .. });
        Ok(true)
    }

    /// Appends all events of a bulk or, if the result is false, none.
    fn append_bulk<S: Storage>(
        &mut self,
        bulk: &BulkEnds,
        log: &mut Quorum<S>,
        tally: &mut Tally,
    ) -> Result<bool, Failure> {
        // In these cases each event needs a look of its own.
        if self.slices.is_under_way() || !self.guard.has_run() {
            return Ok(false);
        }
        let context = encode(bulk, self.context, &mut self.records);
        if !log.try_append_all(&self.records) {
            return Ok(false);
        }
        self.guard.replay_all(&self.records)?;
        self.context = context;
        tally.note_bulk(bulk);
        bulk.iter().take(1).for_each(|(tx, _)| self.owners.note_end(tx));
        Ok(true)
    }

    /// Appends the record of a feed and the commits that belong to it, all in one group. False if they have to wait for the next
    /// group or for disk space. The sequencer has checked that they fit an empty one.
    #[inline(never)]
    fn append_with_record<S: Storage>(
        &mut self,
        record: &EncodedRecord,
        commits: &BulkEnds,
        log: &mut Quorum<S>,
        reporter: &mut Reporter,
    ) -> Result<bool, Failure> {
        self.guard.check_feed_record()?;
        let mut context = self.context;
        self.records.clear();
        self.records.push(record.kind, &record.payload);
        for (tx, stored) in commits.iter() {
            if self.slices.has_all(tx, stored.len()) {
                self.records
                    .push_with(SliceRecord::KIND_COMMIT, |out| _ = SliceRecord::encode_commit(tx, stored.len(), out));
            } else {
                self.records.push_with(commits.kind() as u8, |out| context.put_end(out, tx, stored));
            }
        }
        if !log.try_append_all(&self.records) {
            // A failed log shows at the next publish.
            if log.open_len() == 0
                && let Err(AppendError::DiskFull(error) | AppendError::NoSegment(error)) =
                    log.log().check_room(GROUP_HEADER_BYTES + self.records.bytes().len())
            {
                self.lacks_space = true;
                reporter.log_shortage(log.log(), Some(&error));
            }
            return Ok(false);
        }
        self.guard.replay_all(&self.records)?;
        self.context = context;
        commits.iter().for_each(|(tx, stored)| self.slices.note_commit(tx, stored.len()));
        commits.iter().take(1).for_each(|(tx, _)| self.owners.note_end(tx));
        Ok(true)
    }

    /// From now on, logs the owners of the transactions that begin.
    pub fn log_owners(&mut self) {
        self.owners.are_logged = true;
    }

    pub fn set_transient(&mut self, session: u64, is_transient: bool) {
        let sessions = &mut self.owners.transient_sessions;
        _ = if is_transient { sessions.insert(session) } else { sessions.remove(&session) };
    }

    /// Appends the owners of the appended begins. Those that the open group has no room for go into the next group.
    #[inline]
    pub fn append_owners<S: Storage>(&mut self, publisher: &Publisher, log: &mut Quorum<S>) -> Result<(), Failure> {
        while !self.owners.is_empty() {
            self.owners.encode(publisher, &mut self.records);
            if log.try_append_all(&self.records) {
                self.guard.replay_all(&self.records)?;
            } else if log.open_len() > 0 {
                break;
            }
            // On a full disk they are dropped. The next run then keeps these transactions until their deadlines.
            self.owners.forget_encoded();
        }
        Ok(())
    }

    /// Puts the events of a bulk back one by one. They may go into two groups, so only the last one has the ticket.
    fn requeue_singly(&mut self, mut ticket: Option<Ticket>, bulk: &BulkEnds) {
        bulk.events().rev().for_each(|event| self.queued.push_front((ticket.take(), Decided::One(event))));
    }

    /// Resets the encoder for an empty open group.
    #[inline]
    fn start_group(&mut self) {
        self.context = PointerContext::default();
        self.guard.start_group();
        self.slices.start_group();
    }

    /// Appends the next slice of a commit's IDs, if the open group takes one. True once all are appended.
    pub fn append_slice<S: Storage>(
        &mut self,
        log: &mut Quorum<S>,
        tx: WritePointer,
        ids: &[ChangeId],
        ids_max: usize,
    ) -> bool {
        if log.open_len() == 0 {
            self.start_group();
        }
        let Some(logged) = self.slices.next_offset(tx, ids.len()) else { return false };
        let end = ids.len().min(logged + ids_max.min(log.log().group_bytes_max() / (2 * size_of::<ChangeId>())));
        self.payload.clear();
        let kind = SliceRecord::encode_slice(tx, logged, &ids[logged..end], &mut self.payload);
        self.request_sync();
        // A full disk shows in `is_out_of_space`, and a failed log at the next submit.
        if log.append(kind, &self.payload).is_err() {
            return false;
        }
        self.slices.note_slice(tx, end, ids.len());
        end == ids.len()
    }

    /// For an injected bug: empties the ring into the queue.
    pub fn drain(&mut self, publisher: &mut Publisher) {
        while publisher.drain_decided(DRAIN_EVENTS, |ticket, decided| enqueue(&mut self.queued, ticket, decided)) > 0 {}
    }

    /// For an injected bug: copies of the queued events.
    pub fn queued_events(&self) -> Vec<Event> {
        let mut events = Vec::new();
        self.queued.iter().for_each(|(_, decided)| decided.clone().for_each(|event| events.push(event)));
        events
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
const DRAIN_EVENTS: usize = 64;

/// Queues an event for the open group. Consecutive begins with equal options merge into one record.
#[inline]
fn enqueue(queued: &mut VecDeque<(Option<Ticket>, Decided)>, ticket: Ticket, decided: Decided) {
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
