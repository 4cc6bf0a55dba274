//! Injected bugs of the request handler; see [`crate::testing`].
//!
//! They rewrite a request, falsify its answers, or send a held reply early.

use seriatim_core::{Admitted, CommitError, Kind, Status, WritePointer};
use seriatim_engine::Now;
use seriatim_engine::driver::{BugFlags, Bugs};
use seriatim_wal::Storage;
use seriatim_wire::{
    BeginRequest, Block, CommitItems, Frame, Frames, Op, Pointers, Request, StoreRequest, reply, request,
};

use super::commits::{CommitAnswers, submission};
use super::{Answer, CheckpointAnswer, LatestTicket, PendingReply, RequestHandler, Step, overloaded};
use crate::transport::connection::Connection;
use crate::transport::table::ConnectionTable;

impl<S: Storage> RequestHandler<S> {
    /// Wraps [`Self::decide`].
    pub fn decide_with_bugs(
        &mut self,
        connection: &mut Connection,
        frame: &Frame<'_>,
        request: Request<'_>,
        now: Now,
        bugs: &Bugs,
    ) {
        self.set_frame(frame);
        let (id, on) = (frame.id, &bugs.on);
        let mut frame = Vec::new();
        let request = match request {
            Request::Commit(items) if on.lost_update || on.reads_unchecked => without_checks(items, on, &mut frame),
            Request::Store(StoreRequest::Cleaned { name, bound }) if on.cleaned_beyond => {
                let bound = bound.max(self.group_commit.highest_clean_bound());
                Request::Store(StoreRequest::Cleaned { name, bound })
            }
            request => request,
        };
        let is_unlogged = on.unlogged_checkpoint && matches!(request, Request::Checkpoint(_));
        // A reply that does not wait for the disk triggers no write either.
        self.defers_sync |= on.ack_before_sync || is_unlogged;
        let held_before = self.held.len();
        self.answer_with_bugs(connection, id, request, now, bugs);
        if self.held.len() > held_before
            && let Some(held) = self
                .held
                .pop_back_if(|held| on.ack_before_sync || (is_unlogged && has_only_new_checkpoints(&held.reply)))
        {
            connection.waiting -= 1;
            self.waiting_bytes -= held.bytes;
            held.reply.write(&self.group_commit, &mut connection.output);
        }
    }

    fn answer_with_bugs(&mut self, connection: &mut Connection, id: u64, request: Request<'_>, now: Now, bugs: &Bugs) {
        let on = &bugs.on;
        match (request, bugs.batch) {
            (Request::Status(all), _) if on.falsify_answers() => {
                self.report_statuses(connection, Op::Status, id, all, on)
            }
            (request, _) if self.group_commit.is_out_of_space() => self.decide_request(connection, id, request, now),
            (Request::Begin(request), _) if !self.is_chained && self.queue.is_none() => {
                self.begin_with_bugs(connection, id, request, now, bugs)
            }
            (Request::Settle(all), _) if on.settle_looks => self.report_statuses(connection, Op::Settle, id, all, on),
            (list @ (Request::Commit(_) | Request::CanCommit(_) | Request::Abort(_) | Request::Settle(_)), _)
                if on.falsify_answers() =>
            {
                let mut latest = LatestTicket::default();
                match self.decide_list(id, list, now, &mut latest) {
                    Ok(mut reply) => {
                        falsify(&mut reply, &mut latest, on);
                        self.answer(connection, latest, reply);
                    }
                    Err(full) => overloaded(connection, id, full),
                }
            }
            (Request::Timestamps { count }, _) if on.clock_timestamps => {
                let (start, issued) = (connection.output.len(), self.counts.timestamps.get());
                self.timestamps(connection, id, count);
                if self.counts.timestamps.get() > issued {
                    connection.output.truncate(start);
                    let block = Block { first: WritePointer::at_ms(now.wall_ms), count };
                    reply::timestamps(&mut connection.output, id, &Ok(block));
                }
            }
            (Request::Batch(request), Some(bug)) => {
                match self.group_commit.batch_with_bug(request, now, &mut self.scratch, bug) {
                    Ok((answer, ticket)) => {
                        self.answer(connection, LatestTicket(ticket), PendingReply::Batch(id, answer))
                    }
                    Err(full) => overloaded(connection, id, full),
                }
            }
            (request, _) => self.decide_request(connection, id, request, now),
        }
    }

    /// The two real steps of a begin, with the hooks between them.
    fn begin_with_bugs(
        &mut self,
        connection: &mut Connection,
        id: u64,
        mut request: BeginRequest<'_>,
        now: Now,
        bugs: &Bugs,
    ) {
        request.count = request.count.saturating_add((bugs.extra_pointers)());
        if bugs.on.wrong_base && request.base.is_some_and(|base| self.group_commit.recent(base).is_some()) {
            request.base = Some(self.group_commit.oldest_snapshot());
        }
        let begun = self.begin(connection, &request, now).map(|Admitted { begun, awaited }| {
            let awaited = if bugs.on.begin_waits { Some(begun.ticket) } else { awaited };
            Admitted { begun: (bugs.begun)(begun), awaited: awaited.filter(|_| !bugs.on.long_begin_unlogged) }
        });
        self.answer_begin(connection, id, request.base, begun);
    }

    fn report_statuses(&self, connection: &mut Connection, op: Op, id: u64, all: Pointers<'_>, on: &BugFlags) {
        let statuses = all.iter().map(|tx| guess(self.group_commit.status_with_bugs(tx, on), on));
        reply::statuses(&mut connection.output, op, id, statuses);
    }

    /// Aborts the transactions that [`Self::end_orphans`] would invalidate.
    pub fn abort_orphans(&self, is_gone: impl Fn(u64) -> bool) -> Step {
        for open in self.open_after(WritePointer(0)) {
            if open.kind == Kind::Short && !open.detached && is_gone(open.owner) {
                let _ = self.group_commit.core().abort(open.tx);
            }
        }
        Step::Done
    }

    /// Advances the queues as if every holder's commit still waited for the disk.
    pub fn advance_stuck_queues(&mut self, connections: &mut ConnectionTable, now: Now) -> bool {
        self.advance_queues_by(|_, _| Status::Deciding, connections, now)
    }

    /// Takes the held replies out of reach of a change of role. The result puts them back.
    #[cfg(feature = "cluster")]
    pub fn hide_held_replies(&mut self) -> impl FnOnce(&mut Self) + use<S> {
        let hidden = (std::mem::take(&mut self.held), self.waiting_bytes);
        move |handler| (handler.held, handler.waiting_bytes) = hidden
    }
}

/// Encodes the commits again in `frame`, without their reads, or with their writes as marks, which are not checked.
fn without_checks<'f>(items: CommitItems<'_>, on: &BugFlags, frame: &'f mut Vec<u8>) -> Request<'f> {
    let mut commits: Vec<_> = items.map(|item| (item, item.change_set())).collect();
    for (_, changes) in &mut commits {
        if on.lost_update {
            changes.marks = std::mem::take(&mut changes.writes);
        }
        if on.reads_unchecked {
            changes.reads.clear();
        }
    }
    request::commit(frame, 1, commits.iter().map(|(item, changes)| (item.tx, submission(item, changes))));
    let frame = Frames::new(frame, u32::MAX).next().ok().flatten().expect("a whole frame was just encoded");
    Request::decode(&frame).expect("a valid request was just encoded")
}

/// Changes the answers of a reply, and lets it leave at once if none of them is left to wait for the disk.
fn falsify(reply: &mut PendingReply, latest: &mut LatestTicket, on: &BugFlags) {
    match reply {
        PendingReply::Commit(_, answers) => {
            let mut waits = false;
            for answers in answers {
                let CommitAnswers::One(answer) = answers else {
                    waits = true;
                    continue;
                };
                match *answer {
                    Answer::Lookup(tx) | Answer::Known(Err(CommitError::NotInProgress { tx, .. }))
                        if on.repeat_denied =>
                    {
                        *answer = Answer::Known(Err(CommitError::NotInProgress { tx, ended: Status::Aborted }));
                    }
                    Answer::Known(Err(CommitError::NotInProgress { ref mut ended, .. })) => *ended = guess(*ended, on),
                    Answer::Known(Err(_)) if on.unlogged_refusal => {}
                    _ => waits = true,
                }
            }
            latest.0.take_if(|_| !waits && (on.repeat_denied || on.unlogged_refusal));
        }
        PendingReply::Checks(_, answers) => {
            for answer in answers {
                if let Answer::Known(Err(CommitError::NotInProgress { ended, .. })) = answer {
                    *ended = guess(*ended, on);
                }
            }
        }
        PendingReply::Statuses(.., answers) => {
            for answer in answers {
                if let Answer::Known(status) = answer {
                    *status = guess(*status, on);
                }
            }
        }
        _ => {}
    }
}

fn guess(status: Status, on: &BugFlags) -> Status {
    if on.forgotten_outcome && status == Status::Forgotten { Status::Aborted } else { status }
}

fn has_only_new_checkpoints(reply: &PendingReply) -> bool {
    let is_new = |answer: &CheckpointAnswer| matches!(answer, CheckpointAnswer::Now(Answer::Known(Ok(_))));
    matches!(reply, PendingReply::Checkpoints(_, answers) if answers.iter().all(is_new))
}
