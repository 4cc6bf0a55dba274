//! Replies and chained begins that wait for their tickets and rounds, and their move to another handler along with a connection.

use std::collections::VecDeque;
use std::time::Duration;

use seriatim_core::Ticket;
use seriatim_engine::driver::decide::Due;
use seriatim_wire::FLAG_DEFER_SYNC;

use super::confirmation::{Confirmation, NO_ROUND};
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

/// What a reply or a chained begin waits for.
#[derive(Clone, Copy)]
pub(super) struct Wait {
    pub ticket: Option<Ticket>,
    /// The round that must confirm the leader.
    pub round: u64,
}

impl Wait {
    #[inline]
    fn is_over(&self, log: &impl LogView, confirmation: &Confirmation) -> bool {
        self.ticket.is_none_or(|ticket| log.is_released(ticket)) && confirmation.is_confirmed(self.round)
    }
}

/// A reply that is not due yet.
pub(super) struct HeldReply {
    wait: Wait,
    pub connection: ConnectionId,
    pub reply: PendingReply,
    pub cost: Cost,
}

/// All that waits for the log, in the order of the decisions.
#[derive(Default)]
pub(super) struct Held {
    replies: VecDeque<HeldReply>,
    chained: VecDeque<(Wait, WaitingBegin)>,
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
        self.replies.back().and_then(|last| last.wait.ticket)
    }

    /// Writes a reply now, or holds it until its ticket is released and the leader is confirmed.
    pub fn answer<L: LogView>(
        &mut self,
        (log, confirmation): (&mut L, &mut Confirmation),
        origin: Origin<'_>,
        due: Due<PendingReply>,
        cost: Cost,
    ) {
        let (defers_sync, connection, reply) = (origin.has(FLAG_DEFER_SYNC), origin.connection, due.answer);
        let mut ticket = due.ticket.filter(|ticket| !log.is_released(*ticket));
        if !L::HAS_PUBLISHED && reply.has_lookup() {
            // The event loop takes it from the queue. Workers serve only once the first ticket is released.
            connection.must_return = true;
            ticket = ticket.or(Some(Ticket(0)));
        }
        let round = confirmation.round_of_reply(connection, &reply, ticket, !defers_sync);
        if ticket.is_none() {
            if round == NO_ROUND {
                return reply.write(log, &mut connection.output);
            }
            ticket = self.last_ticket();
        }
        if let Some(ticket) = ticket.filter(|_| !defers_sync) {
            // A reply with an older ticket (another request ended the transaction) still waits behind the last one.
            log.request_sync_to(self.last_ticket().map_or(ticket, |last| last.max(ticket)));
            connection.awaited = connection.awaited.max(Some(ticket));
        }
        connection.waiting += 1;
        self.bytes += cost.bytes;
        self.replies.push_back(HeldReply { wait: Wait { ticket, round }, connection: connection.id, reply, cost });
    }

    /// Removes the first reply if it is due.
    pub fn next_reply(&mut self, log: &impl LogView, confirmation: &Confirmation) -> Option<HeldReply> {
        let held = self.replies.pop_front_if(|first| first.wait.is_over(log, confirmation))?;
        self.bytes -= held.cost.bytes;
        Some(held)
    }

    pub fn chain(&mut self, wait: Wait, begin: WaitingBegin) {
        self.bytes += size_of::<WaitingBegin>();
        self.chained.push_back((wait, begin));
    }

    /// Removes the first chained begin if it is due.
    pub fn next_chained(&mut self, log: &impl LogView, confirmation: &Confirmation) -> Option<WaitingBegin> {
        let (_, begin) = self.chained.pop_front_if(|(wait, _)| wait.is_over(log, confirmation))?;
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
        self.bytes = self.bytes.checked_sub(moved.bytes).expect("all that is held has been counted");
        moved
    }

    /// Takes over from [`Self::split_off`].
    pub fn merge(&mut self, moved: Held, log: &mut impl LogView, confirmation: &mut Confirmation) {
        if moved.is_empty() {
            return;
        }
        self.bytes += moved.bytes;
        self.replies.extend(moved.replies);
        // They wait behind those queued before, whose sync may have been deferred.
        let mut ticket = None;
        for wait in self.replies.iter().map(|held| &held.wait).chain(moved.chained.iter().map(|(wait, _)| wait)) {
            ticket = ticket.max(wait.ticket);
            confirmation.want(wait.round);
        }
        if let Some(last) = ticket {
            log.request_sync_to(last);
        }
        self.chained.extend(moved.chained.into_iter().map(|(wait, begin)| (Wait { ticket, ..wait }, begin)));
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
