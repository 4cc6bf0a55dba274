//! Replies and chained begins that wait for their tickets, and their move to another handler along with a connection.

use std::collections::VecDeque;
use std::time::Duration;

use seriatim_core::Ticket;
use seriatim_engine::driver::decide::Due;
use seriatim_wire::FLAG_DEFER_SYNC;

use super::{LogView, Origin, PendingReply, WaitingBegin};
use crate::transport::connection::Connection;
use crate::transport::network::ConnectionId;

/// What a reply counts for while it is held.
#[derive(Clone, Copy, Default)]
pub(crate) struct Cost {
    /// Bytes of the reply, or of the change IDs that must reach the disk first.
    pub bytes: usize,
    /// When the request was read, if it was a commit.
    pub received_at: Option<Duration>,
}

/// A reply that waits for its ticket.
pub(super) struct HeldReply {
    ticket: Ticket,
    pub connection: ConnectionId,
    pub reply: PendingReply,
    pub cost: Cost,
}

/// All that waits for the log, in the order of the decisions.
#[derive(Default)]
pub(super) struct Held {
    replies: VecDeque<HeldReply>,
    chained: VecDeque<(Ticket, WaitingBegin)>,
    bytes: usize,
}

impl Held {
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn is_empty(&self) -> bool {
        self.replies.is_empty() && self.chained.is_empty()
    }

    /// The ticket of the last reply.
    pub fn last_ticket(&self) -> Option<Ticket> {
        self.replies.back().map(|last| last.ticket)
    }

    /// Writes a reply now, or holds it until its ticket is released.
    pub fn answer<L: LogView>(&mut self, log: &mut L, origin: Origin<'_>, due: Due<PendingReply>, cost: Cost) {
        let (defers_sync, connection, reply) = (origin.has(FLAG_DEFER_SYNC), origin.connection, due.answer);
        let mut ticket = due.ticket.filter(|ticket| !log.is_released(*ticket));
        if !L::HAS_PUBLISHED && reply.has_lookup() {
            // The event loop takes it from the queue. Workers serve only once the first ticket is released.
            connection.must_return = true;
            ticket = ticket.or(Some(Ticket(0)));
        }
        let Some(ticket) = ticket else { return reply.write(log, &mut connection.output) };
        if !defers_sync {
            // A reply with an older ticket (another request ended the transaction) still waits behind the last one.
            log.request_sync_to(self.last_ticket().map_or(ticket, |last| last.max(ticket)));
            connection.awaited = connection.awaited.max(Some(ticket));
        }
        connection.waiting += 1;
        self.bytes += cost.bytes;
        self.replies.push_back(HeldReply { ticket, connection: connection.id, reply, cost });
    }

    /// Removes the first reply if its ticket is released.
    pub fn next_reply(&mut self, log: &impl LogView) -> Option<HeldReply> {
        self.replies.pop_front_if(|first| log.is_released(first.ticket)).inspect(|held| self.bytes -= held.cost.bytes)
    }

    pub fn chain(&mut self, ticket: Ticket, begin: WaitingBegin) {
        self.bytes += size_of::<WaitingBegin>();
        self.chained.push_back((ticket, begin));
    }

    /// Removes the first chained begin if its ticket is released.
    pub fn next_chained(&mut self, log: &impl LogView) -> Option<WaitingBegin> {
        let (_, begin) = self.chained.pop_front_if(|(ticket, _)| log.is_released(*ticket))?;
        self.bytes -= size_of::<WaitingBegin>();
        Some(begin)
    }

    /// Whether a worker could send every reply that this connection waits for, of which `uncredited` are begins that wait
    /// for credit.
    pub fn may_lend(&self, connection: &Connection, uncredited: usize) -> bool {
        let held = self.replies.iter().filter(|held| held.connection == connection.id && !held.reply.has_lookup());
        connection.waiting == 0 || connection.waiting == connection.chained + uncredited + held.count()
    }

    /// Removes what belongs to the connections that move.
    pub fn split_off(&mut self, moves: impl Fn(ConnectionId) -> bool) -> Held {
        let mut moved = Held::default();
        (moved.replies, self.replies) = self.replies.drain(..).partition(|held| moves(held.connection));
        (moved.chained, self.chained) = self.chained.drain(..).partition(|(_, begin)| moves(begin.connection));
        let reply_bytes: usize = moved.replies.iter().map(|held| held.cost.bytes).sum();
        moved.bytes = reply_bytes + moved.chained.len() * size_of::<WaitingBegin>();
        self.bytes -= moved.bytes;
        moved
    }

    /// Takes over from [`Self::split_off`].
    pub fn merge(&mut self, moved: Held, log: &mut impl LogView) {
        if moved.is_empty() {
            return;
        }
        self.bytes += moved.bytes;
        self.replies.extend(moved.replies);
        // They wait behind those queued before, whose sync may have been deferred.
        let tickets =
            self.replies.iter().map(|held| held.ticket).chain(moved.chained.iter().map(|(ticket, _)| *ticket));
        let last = tickets.max().expect("there is a reply");
        log.request_sync_to(last);
        self.chained.extend(moved.chained.into_iter().map(|(_, begin)| (last, begin)));
    }

    /// For injected bugs: the number of replies.
    pub fn replies_len(&self) -> usize {
        self.replies.len()
    }

    /// For injected bugs: removes the last reply, though it is not due.
    pub fn steal_last_if(&mut self, matches: impl FnOnce(&PendingReply) -> bool) -> Option<PendingReply> {
        let held = self.replies.pop_back_if(|held| matches(&held.reply))?;
        self.bytes -= held.cost.bytes;
        Some(held.reply)
    }

    /// For injected bugs: removes the replies, and leaves the chained begins.
    #[cfg(feature = "cluster")]
    pub fn steal_replies(&mut self) -> Held {
        Held { replies: std::mem::take(&mut self.replies), chained: VecDeque::new(), bytes: self.bytes }
    }
}
