//! Chained begins, which wait for the commits before them on their connection.
//!
//! A client sends a commit and a chained begin together. The begin is decided once the commit is published, so its
//! snapshot includes the commit, and the two replies normally leave in one write. Until then it has no pointer and nothing is
//! logged: a connection that closes leaves no transaction behind.
//!
//! In a cluster, the leader's lease is checked when the request is read, as for any begin. A later snapshot of the same
//! run only includes more, and the end of the run drops the waiting begins.

use seriatim_core::{BeginError, BeginOptions, Full, Owner, SnapshotId};
use seriatim_wal::Storage;
use seriatim_wire::BeginRequest;

use super::RequestHandler;
use crate::clock::Now;
use crate::transport::connection::{Connection, OUTPUT_BYTES_MAX, Phase};
use crate::transport::network::ConnectionId;

/// Chained begins that one connection may have waiting. Further ones are refused as overloaded.
const CHAINED_MAX: usize = 1024;

/// The request of a chained begin.
pub(crate) struct ChainedBegin {
    pub connection: ConnectionId,
    id: u64,
    options: BeginOptions,
    count: u32,
    base: Option<SnapshotId>,
    owner: Owner,
}

impl<S: Storage> RequestHandler<S> {
    /// Queues a chained begin, or decides it now if its connection waits for nothing.
    pub(super) fn chain(&mut self, connection: &mut Connection, id: u64, request: &BeginRequest<'_>, now: Now) {
        let (BeginRequest { options, count, base, .. }, owner) = (*request, self.owner(connection, request));
        let begin = ChainedBegin { connection: connection.id, id, options, count, base, owner };
        let Some(ticket) = connection.awaited.filter(|ticket| !self.group_commit.is_released(*ticket)) else {
            return self.decide_chained(connection, begin, now);
        };
        if connection.chained >= CHAINED_MAX || self.waiting_bytes > 2 * self.waiting_bytes_max {
            return self.answer_begin(connection, id, None, Err(BeginError::Overloaded(Full::EventRing)));
        }
        connection.waiting += 1;
        connection.chained += 1;
        self.waiting_bytes += size_of::<ChainedBegin>();
        self.chained.push_back((ticket, begin));
    }

    /// Removes the next begin whose ticket is released.
    pub fn next_chained(&mut self) -> Option<ChainedBegin> {
        let (_, begin) = self.chained.pop_front_if(|(ticket, _)| self.group_commit.is_released(*ticket))?;
        self.waiting_bytes -= size_of::<ChainedBegin>();
        Some(begin)
    }

    /// Decides a begin from [`Self::next_chained`], and writes its reply.
    pub fn begin_chained(&mut self, connection: &mut Connection, begin: ChainedBegin, now: Now) {
        connection.waiting -= 1;
        connection.chained -= 1;
        self.decide_chained(connection, begin, now);
    }

    fn decide_chained(&mut self, connection: &mut Connection, begin: ChainedBegin, now: Now) {
        if self.group_commit.is_out_of_space() {
            return self.deny_for_space(connection, begin.id);
        }
        // A closing connection could not end the transaction, and a run that has logged its stop has no pointers.
        let is_closing = connection.has_ended || connection.phase != Phase::Open;
        let begun = if is_closing || self.group_commit.has_stopped() {
            Err(BeginError::Overloaded(Full::Window))
        } else if connection.unsent() > OUTPUT_BYTES_MAX {
            Err(BeginError::Overloaded(Full::EventRing))
        } else {
            self.group_commit.tick(now);
            self.group_commit.core().begin(now.sequencer, &begin.options, begin.count, begin.owner)
        };
        self.answer_begin(connection, begin.id, begin.base, begun);
    }
}
