//! Held replies: their queue, their release and encoding, and their move to another handler along with a connection.

use std::time::Duration;

use seriatim_core::Ticket;
use seriatim_engine::Now;
use seriatim_engine::driver::checkpoint_pointer;
use seriatim_wire::reply;

use super::commits::{self, CommitAnswers};
use super::listing::UnpublishedBegins;
use super::{Answer, CheckpointAnswer, Handler, HeldReply, LatestTicket, LogView, PendingReply, WaitingBegin, resolve};
use crate::transport::connection::Connection;
use crate::transport::network::ConnectionId;

/// Commit latency from which a warning is logged: 1 s.
const SLOW_COMMIT: Duration = Duration::from_secs(1);

/// What a handler owes to connections that move to another thread.
pub(crate) struct Replies {
    held: Vec<HeldReply>,
    chained: Vec<(Ticket, WaitingBegin)>,
    /// From a worker, all its unpublished begins: the search for orphans must find those of the connections.
    unpublished: UnpublishedBegins,
}

impl<L: LogView> Handler<L> {
    /// Writes a reply now, or holds it until its ticket is released.
    pub(super) fn answer(&mut self, connection: &mut Connection, latest: LatestTicket, reply: PendingReply) {
        self.answer_with_cost(connection, latest, reply, (0, None));
    }

    /// Like [`Self::answer`], with the bytes of change IDs that must reach the disk first and, for a commit, the time
    /// at which it was read.
    pub(super) fn answer_with_cost(
        &mut self,
        connection: &mut Connection,
        latest: LatestTicket,
        reply: PendingReply,
        (bytes, received_at): (usize, Option<Duration>),
    ) {
        let mut ticket = latest.0.filter(|ticket| !self.group_commit.is_released(*ticket));
        if !L::HAS_PUBLISHED && reply.has_lookup() {
            // The event loop takes it from the queue. Workers serve only once the first ticket is released.
            connection.must_return = true;
            ticket = ticket.or(Some(Ticket(0)));
        }
        match ticket {
            None => reply.write(&self.group_commit, &mut connection.output),
            Some(ticket) => {
                if !self.defers_sync {
                    // A reply with an older ticket (another request ended the transaction) still waits behind the last
                    // one.
                    let last = self.held.back().map_or(ticket, |last| last.ticket.max(ticket));
                    self.group_commit.request_sync_to(last);
                    connection.awaited = connection.awaited.max(Some(ticket));
                }
                connection.waiting += 1;
                self.waiting_bytes += bytes;
                self.held.push_back(HeldReply { ticket, connection: connection.id, reply, bytes, received_at });
            }
        }
    }

    /// The ticket of the last held reply.
    pub fn last_awaited(&self) -> Option<Ticket> {
        self.held.back().map(|last| last.ticket)
    }

    /// Calls `deliver` for each reply whose ticket is released, with its connection and a function that encodes it.
    pub fn release_held(&mut self, now: Now, deliver: &mut impl FnMut(ConnectionId, &mut dyn FnMut(&mut Vec<u8>))) {
        while self.held.front().is_some_and(|first| self.group_commit.is_released(first.ticket)) {
            let HeldReply { connection, reply, bytes, received_at, .. } =
                self.held.pop_front().expect("the queue is not empty");
            self.waiting_bytes -= bytes;
            if let Some(at) = received_at {
                let took = now.monotonic.saturating_sub(at);
                self.counts.commit_time.note(took.as_micros() as u64);
                self.note_slow_commit(took, now);
            }
            let mut reply = Some(reply);
            deliver(connection, &mut |output| {
                reply.take().into_iter().for_each(|reply| reply.write(&self.group_commit, output));
            });
        }
    }

    fn note_slow_commit(&mut self, took: Duration, now: Now) {
        if took >= SLOW_COMMIT
            && let Some(others) = self.slow_commits.happened(now.monotonic)
        {
            let ms = took.as_millis() as u64;
            tracing::warn!(ms, others, "slow commit: check the sync times and other users of the disk");
        }
    }

    /// Whether a worker could send every reply that this connection waits for.
    pub fn may_lend(&self, connection: &Connection) -> bool {
        let held = self.held.iter().filter(|held| held.connection == connection.id && !held.reply.has_lookup());
        connection.waiting == 0 || connection.waiting == connection.chained + held.count()
    }

    /// Removes the held replies and chained begins of the connections that move.
    pub fn take_replies(&mut self, moves: impl Fn(ConnectionId) -> bool) -> Replies {
        let (held, kept): (Vec<_>, Vec<_>) = self.held.drain(..).partition(|held| moves(held.connection));
        self.held = kept.into();
        let (chained, kept): (Vec<_>, Vec<_>) = self.chained.drain(..).partition(|(_, begin)| moves(begin.connection));
        self.chained = kept.into();
        let unpublished = if L::HAS_PUBLISHED { Default::default() } else { std::mem::take(&mut self.unpublished) };
        let replies = Replies { held, chained, unpublished };
        self.waiting_bytes -= replies.bytes();
        replies
    }

    /// Takes over from [`Self::take_replies`].
    pub fn put_replies(&mut self, replies: Replies) {
        self.waiting_bytes += replies.bytes();
        self.unpublished.merge(replies.unpublished, self.group_commit.released_to());
        if replies.held.is_empty() && replies.chained.is_empty() {
            return;
        }
        self.held.extend(replies.held);
        // They wait behind those queued before, whose sync may have been deferred.
        let tickets = self.held.iter().map(|held| held.ticket).chain(replies.chained.iter().map(|(ticket, _)| *ticket));
        let last = tickets.max().expect("there is a reply");
        self.group_commit.request_sync_to(last);
        self.chained.extend(replies.chained.into_iter().map(|(_, begin)| (last, begin)));
    }

    /// Whether any reply or chained begin waits for the log.
    pub fn is_waiting(&self) -> bool {
        !self.held.is_empty() || !self.chained.is_empty()
    }
}

impl Replies {
    fn bytes(&self) -> usize {
        self.held.iter().map(|held| held.bytes).sum::<usize>() + self.chained.len() * size_of::<WaitingBegin>()
    }
}

impl PendingReply {
    /// Adds the answers to the next slice of the same request.
    pub(super) fn extend(&mut self, next: PendingReply) {
        match (self, next) {
            (PendingReply::Commit(_, all), PendingReply::Commit(_, more)) => all.extend(more),
            (PendingReply::Checks(_, all), PendingReply::Checks(_, more)) => all.extend(more),
            (PendingReply::Statuses(.., all), PendingReply::Statuses(.., more)) => all.extend(more),
            (PendingReply::Bools(.., all), PendingReply::Bools(.., more)) => all.extend(more),
            _ => unreachable!("slices of one request have one kind of answer"),
        }
    }

    /// Whether encoding it reads the published state.
    fn has_lookup(&self) -> bool {
        match self {
            PendingReply::Ready(_) | PendingReply::Bools(..) => false,
            PendingReply::Commit(_, all) => all.iter().any(|one| matches!(one, CommitAnswers::One(Answer::Lookup(_)))),
            PendingReply::Statuses(.., all) => all.iter().any(|one| matches!(one, Answer::Lookup(_))),
            PendingReply::Checks(_, all) => all.iter().any(|one| matches!(one, Answer::Lookup(_))),
            PendingReply::Checkpoints(..) | PendingReply::Batch(..) | PendingReply::Tephra(..) => true,
        }
    }

    pub(super) fn write(self, group_commit: &impl LogView, output: &mut Vec<u8>) {
        match self {
            PendingReply::Ready(bytes) => output.extend_from_slice(&bytes),
            PendingReply::Commit(id, answers) => commits::write_reply(output, id, answers, group_commit),
            PendingReply::Statuses(op, id, statuses) => {
                let statuses = statuses.into_iter().map(|status| match status {
                    Answer::Known(status) => status,
                    Answer::Lookup(tx) => group_commit.published().status(tx),
                });
                reply::statuses(output, op, id, statuses);
            }
            PendingReply::Bools(op, id, bools) => reply::bools(output, op, id, bools),
            PendingReply::Checks(id, checks) => {
                reply::can_commit(output, id, checks.into_iter().map(|check| resolve(check, group_commit)));
            }
            PendingReply::Checkpoints(id, answers) => {
                let answers = answers.into_iter().map(|answer| match answer {
                    CheckpointAnswer::Now(answer) => resolve(answer, group_commit),
                    CheckpointAnswer::Repeated(tx, number) => checkpoint_pointer(group_commit.published(), tx, number),
                });
                reply::checkpoint(output, id, answers);
            }
            PendingReply::Batch(id, answer) => reply::batch(output, id, &answer.resolve(group_commit.published())),
            PendingReply::Tephra(envelope, reply) => reply.write(envelope, group_commit.published(), output),
        }
    }
}
