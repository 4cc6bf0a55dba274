//! Begins, timestamps, and chained begins, which wait for the commits before them on their connection.
//!
//! A client sends a commit and a chained begin together. The begin is decided once the commit is published, so its
//! snapshot includes the commit, and the two replies normally leave in one write. Until then it has no pointer and nothing is
//! logged: a connection that closes leaves no transaction behind.
//!
//! In a cluster, the majority that stores the commit also confirms the leader for the begin (`confirmation.rs`). The end of the
//! run drops the waiting begins.

use std::cell::RefCell;
use std::time::Duration;

use seriatim_core::{Admitted, BeginError, Begun, Full, Owner, Priority, SnapshotId, Status, WritePointer};
use seriatim_engine::Now;
use seriatim_engine::driver::decide::Due;
use seriatim_engine::driver::{Entrant, Exit, GroupCommit, Queues};
use seriatim_wal::Storage;
use seriatim_wire::{BeginRequest, Block, ErrorCode, ErrorReply, Queue, reply};

use super::confirmation::NO_ROUND;
use super::held::Wait;
use super::{Cost, Handler, LogView, Origin, PendingReply, RequestHandler, WaitingBegin};
use crate::transport::connection::{Connection, OUTPUT_BYTES_MAX, Phase};
use crate::transport::table::ConnectionTable;

/// Chained begins that one connection may have waiting. Further ones are refused as overloaded.
const CHAINED_MAX: usize = 1024;

impl<L: LogView> Handler<L> {
    pub(super) fn begin(
        &self,
        origin: &Origin<'_>,
        request: &BeginRequest<'_>,
        now: Now,
    ) -> Result<Admitted, BeginError> {
        // The request was read before this point, so the snapshot that the begin loads is no older than the request.
        let share = (request.count, self.owner(origin.connection, request));
        self.group_commit.core().admit(now.sequencer, &request.options, origin.writer(), &[share])
    }

    pub(super) fn admit_waiting(&self, begin: &WaitingBegin, now: Now) -> Result<Admitted, BeginError> {
        self.group_commit.core().admit(now.sequencer, &begin.options, begin.writer, &[(begin.count, begin.owner)])
    }

    pub(super) fn owner(&self, connection: &Connection, request: &BeginRequest<'_>) -> Owner {
        let label = request.label.map_or(connection.label, |label| self.group_commit.core().label_id(label));
        Owner { session: connection.session, label }
    }

    /// Denies a begin of more transactions than a request can hold.
    pub fn deny_oversized_begin(&self, connection: &mut Connection, id: u64, asked: u64) {
        let max = self.group_commit.core().limits().block_max.into();
        self.counts.begins_refused.add(1);
        reply::begin_refused(&mut connection.output, id, &BeginError::BlockSize { asked, max });
    }

    pub(super) fn timestamps(&self, output: &mut Vec<u8>, id: u64, count: u64) {
        let max = u64::from(self.group_commit.core().limits().block_max);
        let block = match u32::try_from(count) {
            Ok(count) => self.group_commit.core().timestamps(count),
            Err(_) => Err(BeginError::BlockSize { asked: count, max }),
        };
        let block = block.map(|(first, _)| Block { first, count });
        self.counts.timestamps.add(block.as_ref().map_or(0, |block| block.count));
        reply::timestamps(output, id, &block);
    }

    pub(super) fn waiting_begin(&self, origin: &Origin<'_>, request: &BeginRequest<'_>) -> WaitingBegin {
        let BeginRequest { options, count, base, .. } = *request;
        let (writer, owner) = (origin.writer(), self.owner(origin.connection, request));
        WaitingBegin { connection: origin.connection.id, id: origin.id, options, writer, count, base, owner }
    }

    /// Replies, at once unless the begin has to be durable first.
    pub(super) fn answer_begin(
        &mut self,
        connection: &mut Connection,
        id: u64,
        base: Option<SnapshotId>,
        admitted: Result<Admitted, BeginError>,
    ) {
        match admitted {
            Ok(admitted) => {
                self.note_begun(&admitted.begun);
                let block = Block { first: admitted.begun.first, count: u64::from(admitted.begun.count) };
                self.write_begin(connection, id, block, &admitted, base);
            }
            Err(error) => {
                self.begins += 1;
                self.counts.begins_refused.add(1);
                reply::begin_refused(&mut connection.output, id, &error);
            }
        }
    }

    pub fn note_begun(&mut self, begun: &Begun) {
        self.run.unpublished.push(begun, self.group_commit.released_to());
        self.counts.begun.add(u64::from(begun.count));
    }

    /// The snapshot is sent as a delta if the client's `base` is still kept.
    pub(super) fn write_begin(
        &mut self,
        connection: &mut Connection,
        id: u64,
        block: Block,
        admitted: &Admitted,
        base: Option<SnapshotId>,
    ) {
        self.begins += 1;
        connection.has_begun = true;
        let snapshot = &admitted.begun.snapshot;
        let last = &mut connection.last_snapshot;
        let mut write = |output| {
            self.group_commit
                .send_snapshot(last, base, snapshot, |base| reply::begin(output, id, block, snapshot, base))
        };
        if admitted.awaited.is_none() {
            return write(&mut connection.output);
        }
        let mut bytes = Vec::new();
        write(&mut bytes);
        let cost = Cost { bytes: bytes.len(), received_at: None };
        self.answer_with_cost(
            Origin::plain(connection, id),
            Due::after(admitted.awaited, PendingReply::Ready(bytes)),
            cost,
        );
    }

    /// Queues a chained begin, or returns it if its connection waits for nothing.
    pub(super) fn defer(&mut self, connection: &mut Connection, begin: WaitingBegin) -> Option<WaitingBegin> {
        let ticket = connection.awaited.filter(|ticket| !self.group_commit.is_released(*ticket));
        let round = self.confirmation.round_of_chained(connection);
        if ticket.is_none() && round == NO_ROUND {
            return Some(begin);
        }
        if connection.chained >= CHAINED_MAX || self.waiting_bytes() > 2 * self.waiting_bytes_max {
            self.answer_begin(connection, begin.id, None, Err(BeginError::Overloaded(Full::EventRing)));
            return None;
        }
        connection.waiting += 1;
        connection.chained += 1;
        self.run.held.chain(Wait { ticket, round }, begin);
        None
    }

    /// Removes the next chained begin that is due.
    pub fn next_chained(&mut self) -> Option<WaitingBegin> {
        self.run.held.next_chained(&self.group_commit, &self.confirmation)
    }
}

/// Why a connection gets no transaction from a begin that has waited, for its commits or for credit.
pub(super) fn refusal_after_wait(connection: &Connection) -> Option<Full> {
    // A closing connection could not end the transaction.
    if connection.has_ended || connection.phase != Phase::Open {
        return Some(Full::Window);
    }
    (connection.unsent() > OUTPUT_BYTES_MAX).then_some(Full::EventRing)
}

impl<S: Storage> RequestHandler<S> {
    /// Queues a chained begin, or decides it now if its connection waits for nothing.
    pub(super) fn chain(&mut self, origin: Origin<'_>, request: &BeginRequest<'_>, now: Now) {
        let begin = self.waiting_begin(&origin, request);
        if let Some(begin) = self.defer(origin.connection, begin) {
            self.decide_waiting(origin.connection, begin, now);
        }
    }

    /// Answers a begin from [`Self::next_chained`] with the reason why the log takes no new work.
    pub fn refuse_chained(&mut self, connection: &mut Connection, begin: WaitingBegin, now: Now) {
        connection.waiting -= 1;
        connection.chained -= 1;
        self.decide_waiting(connection, begin, now);
    }

    /// Answers all begins that wait for credit with the reason why the log takes no new work. True if there were any.
    pub fn refuse_uncredited(&mut self, connections: &mut ConnectionTable, now: Now) -> bool {
        let has_begins = self.run.begin_queue.len() > 0;
        while let Some((begin, ..)) = self.run.begin_queue.pop(connections.all_mut(), true, now.monotonic) {
            let connection = connections.for_reply(begin.connection).expect("the queue has found the connection");
            self.decide_waiting(connection, begin, now);
        }
        has_begins
    }

    /// Puts a begin into the queue of a hot change ID, or decides it now if no transaction is before it.
    pub(super) fn enqueue(
        &mut self,
        origin: Origin<'_>,
        request: &BeginRequest<'_>,
        (queue, priority): (Queue, Option<Priority>),
        now: Now,
    ) {
        let entrant = Entrant::new(queue.id, Duration::from_millis(queue.wait_ms.into()), priority, self.lease_max);
        let (begin, connection) = (self.waiting_begin(&origin, request), origin.connection);
        let mut queues = std::mem::take(&mut self.run.queues);
        let (core, counts) = (self.group_commit.core().clone(), self.queue_counts.clone());
        let decide = |begin| self.decide_waiting(connection, begin, now);
        let waits = queues.join(entrant, begin, (&core, &counts, now.monotonic), decide);
        connection.waiting += usize::from(waits);
        self.run.queues = queues;
    }

    /// The begins that wait for a hot change ID.
    pub fn queues(&self) -> &Queues<WaitingBegin> {
        &self.run.queues
    }

    /// Answers the queued begins that are due. True if a transaction began.
    pub fn advance_queues(&mut self, connections: &mut ConnectionTable, now: Now) -> bool {
        !self.run.queues.is_empty() && self.advance_queues_by(GroupCommit::status, connections, now)
    }

    pub(super) fn advance_queues_by(
        &mut self,
        status: impl Fn(&GroupCommit<S>, WritePointer) -> Status,
        connections: &mut ConnectionTable,
        now: Now,
    ) -> bool {
        let (mut queues, counts) = (std::mem::take(&mut self.run.queues), self.queue_counts.clone());
        let core = self.group_commit.core().clone();
        let (handler, mut has_begun) = (RefCell::new(&mut *self), false);
        queues.advance(
            (&core, &counts, now.monotonic),
            |tx| status(&handler.borrow().group_commit, tx),
            |begin, exit| {
                let connection = connections.for_reply(begin.connection)?;
                handler.borrow_mut().dequeue(connection, begin, exit, now).inspect(|_| has_begun = true)
            },
        );
        self.run.queues = queues;
        has_begun
    }

    /// Answers a begin that leaves its queue. Returns its first transaction.
    fn dequeue(
        &mut self,
        connection: &mut Connection,
        begin: WaitingBegin,
        exit: Exit,
        now: Now,
    ) -> Option<WritePointer> {
        connection.waiting -= 1;
        if exit == Exit::Begin {
            return self.decide_waiting(connection, begin, now);
        }
        ErrorReply::new(ErrorCode::StillQueued, "still queued; ask again").encode(&mut connection.output, begin.id);
        None
    }

    /// Decides a begin that may have waited, and writes its reply. Returns its first transaction.
    fn decide_waiting(&mut self, connection: &mut Connection, begin: WaitingBegin, now: Now) -> Option<WritePointer> {
        if self.group_commit.is_out_of_space() {
            self.deny_for_space(Origin::plain(connection, begin.id));
            return None;
        }
        // A run that has logged its stop has no pointers.
        let begun = match self.group_commit.has_stopped().then_some(Full::Window).or(refusal_after_wait(connection)) {
            Some(full) => Err(BeginError::Overloaded(full)),
            None => {
                self.group_commit.tick(now);
                self.admit_waiting(&begin, now)
            }
        };
        let first = begun.as_ref().ok().map(|admitted| admitted.begun.first);
        self.answer_begin(connection, begin.id, begin.base, begun);
        first
    }
}
