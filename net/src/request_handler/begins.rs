//! Begins, timestamps, and chained begins, which wait for the commits before them on their connection.
//!
//! A client sends a commit and a chained begin together. The begin is decided once the commit is published, so its
//! snapshot includes the commit, and the two replies normally leave in one write. Until then it has no pointer and nothing is
//! logged: a connection that closes leaves no transaction behind.
//!
//! In a cluster, the leader's lease is checked when the request is read, as for any begin. A later snapshot of the same
//! run only includes more, and the end of the run drops the waiting begins.

use std::cell::RefCell;

use seriatim_core::{Admitted, BeginError, BeginOptions, Begun, Full, Owner, SnapshotId, Status, WritePointer, Writer};
use seriatim_engine::Now;
use seriatim_engine::driver::{Entrant, Exit, GroupCommit, Queues};
use seriatim_wal::Storage;
use seriatim_wire::{BeginRequest, Block, ErrorCode, ErrorReply, reply};

use super::{Handler, LatestTicket, LogView, PendingReply, RequestHandler};
use crate::transport::connection::{Connection, OUTPUT_BYTES_MAX, Phase};
use crate::transport::network::ConnectionId;
use crate::transport::table::ConnectionTable;

/// Chained begins that one connection may have waiting. Further ones are refused as overloaded.
const CHAINED_MAX: usize = 1024;

/// The request of a begin that is decided later.
#[derive(Clone, Copy)]
pub(crate) struct WaitingBegin {
    pub connection: ConnectionId,
    pub id: u64,
    pub(super) options: BeginOptions,
    pub(super) writer: Writer,
    pub(super) count: u32,
    pub(super) base: Option<SnapshotId>,
    pub(super) owner: Owner,
}

impl<L: LogView> Handler<L> {
    pub(super) fn begin(
        &self,
        connection: &Connection,
        request: &BeginRequest<'_>,
        now: Now,
    ) -> Result<Admitted, BeginError> {
        // The request was read before this point, so the snapshot that the begin loads is no older than the request.
        let share = (request.count, self.owner(connection, request));
        self.group_commit.core().admit(now.sequencer, &request.options, self.writer, &[share])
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

    pub(super) fn timestamps(&mut self, connection: &mut Connection, id: u64, count: u64) {
        let max = u64::from(self.group_commit.core().limits().block_max);
        let block = match u32::try_from(count) {
            Ok(count) => self.group_commit.core().timestamps(count),
            Err(_) => Err(BeginError::BlockSize { asked: count, max }),
        };
        let block = block.map(|(first, _)| Block { first, count });
        self.counts.timestamps.add(block.as_ref().map_or(0, |block| block.count));
        reply::timestamps(&mut connection.output, id, &block);
    }

    pub(super) fn waiting_begin(&self, connection: &Connection, id: u64, request: &BeginRequest<'_>) -> WaitingBegin {
        let BeginRequest { options, count, base, .. } = *request;
        WaitingBegin {
            connection: connection.id,
            id,
            options,
            writer: self.writer,
            count,
            base,
            owner: self.owner(connection, request),
        }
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

    pub(super) fn note_begun(&mut self, begun: &Begun) {
        self.unpublished.push(begun, self.group_commit.released_to());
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
        let write = |output| {
            self.group_commit.with_base(base, snapshot, |base| reply::begin(output, id, block, snapshot, base))
        };
        if admitted.awaited.is_none() {
            return write(&mut connection.output);
        }
        let mut bytes = Vec::new();
        write(&mut bytes);
        // The flags may be those of another request by now.
        self.defers_sync = false;
        let cost = (bytes.len(), None);
        self.answer_with_cost(connection, LatestTicket(admitted.awaited), PendingReply::Ready(bytes), cost);
    }

    /// Queues a chained begin, or returns it if its connection waits for nothing.
    pub(super) fn defer(&mut self, connection: &mut Connection, begin: WaitingBegin) -> Option<WaitingBegin> {
        let Some(ticket) = connection.awaited.filter(|ticket| !self.group_commit.is_released(*ticket)) else {
            return Some(begin);
        };
        if connection.chained >= CHAINED_MAX || self.waiting_bytes > 2 * self.waiting_bytes_max {
            self.answer_begin(connection, begin.id, None, Err(BeginError::Overloaded(Full::EventRing)));
            return None;
        }
        connection.waiting += 1;
        connection.chained += 1;
        self.waiting_bytes += size_of::<WaitingBegin>();
        self.chained.push_back((ticket, begin));
        None
    }

    /// Removes the next begin whose ticket is released.
    pub fn next_chained(&mut self) -> Option<WaitingBegin> {
        let (_, begin) = self.chained.pop_front_if(|(ticket, _)| self.group_commit.is_released(*ticket))?;
        self.waiting_bytes -= size_of::<WaitingBegin>();
        Some(begin)
    }
}

/// Why a connection gets no transaction from a chained begin that is due.
pub(super) fn chained_refusal(connection: &Connection) -> Option<Full> {
    // A closing connection could not end the transaction.
    if connection.has_ended || connection.phase != Phase::Open {
        return Some(Full::Window);
    }
    (connection.unsent() > OUTPUT_BYTES_MAX).then_some(Full::EventRing)
}

impl<S: Storage> RequestHandler<S> {
    /// Queues a chained begin, or decides it now if its connection waits for nothing.
    pub(super) fn chain(&mut self, connection: &mut Connection, id: u64, request: &BeginRequest<'_>, now: Now) {
        if let Some(begin) = self.defer(connection, self.waiting_begin(connection, id, request)) {
            self.decide_waiting(connection, begin, now);
        }
    }

    /// Decides a begin from [`Self::next_chained`], and writes its reply.
    pub fn begin_chained(&mut self, connection: &mut Connection, begin: WaitingBegin, now: Now) {
        connection.waiting -= 1;
        connection.chained -= 1;
        self.decide_waiting(connection, begin, now);
    }

    /// Puts a begin into the queue of a hot change ID, or decides it now if no transaction is before it.
    pub(super) fn enqueue(
        &mut self,
        connection: &mut Connection,
        id: u64,
        request: &BeginRequest<'_>,
        entrant: Entrant,
        now: Now,
    ) {
        let (mut queues, begin) = (std::mem::take(&mut self.queues), self.waiting_begin(connection, id, request));
        let (core, counts) = (self.group_commit.core().clone(), self.queue_counts.clone());
        let decide = |begin| self.decide_waiting(connection, begin, now);
        let waits = queues.join(entrant, begin, (&core, &counts, now.monotonic), decide);
        connection.waiting += usize::from(waits);
        self.queues = queues;
    }

    /// The begins that wait for a hot change ID.
    pub fn queues(&self) -> &Queues<WaitingBegin> {
        &self.queues
    }

    /// Answers the queued begins that are due. True if a transaction began.
    pub fn advance_queues(&mut self, connections: &mut ConnectionTable, now: Now) -> bool {
        !self.queues.is_empty() && self.advance_queues_by(GroupCommit::status, connections, now)
    }

    pub(super) fn advance_queues_by(
        &mut self,
        status: impl Fn(&GroupCommit<S>, WritePointer) -> Status,
        connections: &mut ConnectionTable,
        now: Now,
    ) -> bool {
        let (mut queues, counts) = (std::mem::take(&mut self.queues), self.queue_counts.clone());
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
        self.queues = queues;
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
            self.deny_for_space(connection, begin.id);
            return None;
        }
        // A run that has logged its stop has no pointers.
        let begun = match self.group_commit.has_stopped().then_some(Full::Window).or(chained_refusal(connection)) {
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
