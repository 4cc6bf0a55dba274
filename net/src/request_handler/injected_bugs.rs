//! Injected bugs of the request handler; see [`crate::testing`].
//!
//! They rewrite a request, falsify its answers, or send a held reply early.

use seriatim_core::{Admitted, ChangeSet, CommitError, Kind, Status, WritePointer};
use seriatim_engine::Now;
use seriatim_engine::driver::decide::{Answer, CommitAnswers, Due};
use seriatim_engine::driver::{BugFlags, Bugs};
use seriatim_wal::Storage;
use seriatim_wire::{
    BeginRequest, Block, CommitItems, FLAG_CHAINED, FLAG_DEFER_SYNC, FLAG_QUEUED, Frame, Frames, Op, Pointers, Request,
    StoreRequest, feed, reply, request,
};

use super::commits::submission;
use super::{AnyRequest, Origin, PendingReply, RequestHandler, Step};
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
        let (on, mut rewritten) = (&bugs.on, Vec::new());
        let request = match request {
            Request::Commit(items) if on.lost_update || on.reads_unchecked => without_checks(items, on, &mut rewritten),
            Request::Store(StoreRequest::Cleaned { name, bound }) if on.cleaned_beyond => {
                let bound = bound.max(self.group_commit.highest_clean_bound());
                Request::Store(StoreRequest::Cleaned { name, bound })
            }
            request => request,
        };
        let is_unlogged = on.unlogged_checkpoint && matches!(request, Request::Checkpoint(_));
        // A client reads a registration back at once, so an early reply would stop a check before its first transaction.
        let acks_early = on.ack_before_sync && !matches!(request, Request::Store(_));
        // A reply that does not wait for the disk triggers no write either.
        let flags = if acks_early || is_unlogged { frame.flags | FLAG_DEFER_SYNC } else { frame.flags };
        let held_before = self.run.held.replies_len();
        self.answer_with_bugs(connection, &Frame { flags, ..*frame }, request, now, bugs);
        let leaves_early = |reply: &_| acks_early || (is_unlogged && has_only_new_checkpoints(reply));
        self.reply_early(connection, held_before, leaves_early);
    }

    /// Wraps the decision of a database's commits.
    pub fn commit_writes_with_bugs(
        &mut self,
        connection: &mut Connection,
        frame: &Frame<'_>,
        items: feed::CommitItems<'_>,
        now: Now,
        on: &BugFlags,
    ) {
        let mut rewritten = Vec::new();
        let request = if on.lost_update || on.reads_unchecked {
            writes_without_checks(items, on, &mut rewritten)
        } else {
            AnyRequest::CommitWithWrites(items)
        };
        let flags = if on.ack_before_sync { frame.flags | FLAG_DEFER_SYNC } else { frame.flags };
        let held_before = self.run.held.replies_len();
        self.decide_any(connection, &Frame { flags, ..*frame }, request, now);
        self.reply_early(connection, held_before, |_| on.ack_before_sync);
    }

    /// If a reply has been held since there were `held_before`, and `leaves_early` chooses it, sends that reply now.
    fn reply_early(
        &mut self,
        connection: &mut Connection,
        held_before: usize,
        leaves_early: impl FnOnce(&PendingReply) -> bool,
    ) {
        if self.run.held.replies_len() > held_before
            && let Some(reply) = self.run.held.steal_last_if(leaves_early)
        {
            connection.waiting -= 1;
            reply.write(&self.group_commit, &mut connection.output);
        }
    }

    fn answer_with_bugs(
        &mut self,
        connection: &mut Connection,
        frame: &Frame<'_>,
        request: Request<'_>,
        now: Now,
        bugs: &Bugs,
    ) {
        let (on, id) = (&bugs.on, frame.id);
        match (request, bugs.batch) {
            (Request::Status(all), _) if on.falsify_answers() => {
                self.report_statuses(connection, Op::Status, id, all, on)
            }
            (request, _) if self.group_commit.is_out_of_space() => self.decide(connection, frame, request, now),
            (Request::Begin(request), _) if frame.flags & (FLAG_CHAINED | FLAG_QUEUED) == 0 => {
                self.begin_with_bugs(Origin::of(connection, frame), request, now, bugs)
            }
            (Request::Settle(all), _) if on.settle_looks => self.report_statuses(connection, Op::Settle, id, all, on),
            (list @ (Request::Commit(_) | Request::CanCommit(_) | Request::Abort(_) | Request::Settle(_)), _)
                if on.falsify_answers() =>
            {
                let due = self.decide_list(id, list, now).map(|due| falsify(due, on));
                self.answer_or_deny(Origin::of(connection, frame), due);
            }
            (Request::Timestamps { count }, _) if on.clock_timestamps => {
                let (start, issued) = (connection.output.len(), self.counts.timestamps.get());
                self.timestamps(&mut connection.output, id, count);
                if self.counts.timestamps.get() > issued {
                    connection.output.truncate(start);
                    let block = Block { first: WritePointer::at_ms(now.wall_ms), count };
                    reply::timestamps(&mut connection.output, id, &Ok(block));
                }
            }
            (Request::Batch(request), Some(bug)) => {
                let handled = self.group_commit.batch_with_bug(request, now, self.decider.scratch(), bug);
                let due = handled.map(|due| due.map(|answer| PendingReply::Batch(id, answer)));
                self.answer_or_deny(Origin::of(connection, frame), due);
            }
            (request, _) => self.decide(connection, frame, request, now),
        }
    }

    /// The two real steps of a begin, with the hooks between them.
    fn begin_with_bugs(&mut self, origin: Origin<'_>, mut request: BeginRequest<'_>, now: Now, bugs: &Bugs) {
        request.count = request.count.saturating_add((bugs.extra_pointers)());
        if bugs.on.wrong_base && request.base.is_some_and(|base| self.group_commit.recent(base).is_some()) {
            request.base = Some(self.group_commit.oldest_snapshot());
        }
        let begun = self.begin(&origin, &request, now).map(|Admitted { begun, awaited }| {
            let awaited = if bugs.on.begin_waits { Some(begun.ticket) } else { awaited };
            Admitted { begun: (bugs.begun)(begun), awaited: awaited.filter(|_| !bugs.on.long_begin_unlogged) }
        });
        self.answer_begin(origin.connection, origin.id, request.base, begun);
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
        let hidden = self.run.held.steal_replies();
        move |handler| handler.run.held = hidden
    }
}

/// A change set without its reads, or with its writes as marks, which are not checked.
fn unchecked(mut changes: ChangeSet, on: &BugFlags) -> ChangeSet {
    if on.lost_update {
        changes.marks = std::mem::take(&mut changes.writes);
    }
    if on.reads_unchecked {
        changes.reads.clear();
    }
    changes
}

/// Encodes the commits again in `frame`, with [`unchecked`] change sets.
fn without_checks<'f>(items: CommitItems<'_>, on: &BugFlags, frame: &'f mut Vec<u8>) -> Request<'f> {
    let commits = Vec::from_iter(items.map(|item| (item, unchecked(item.change_set(), on))));
    request::commit(frame, 1, commits.iter().map(|(item, changes)| (item.tx, submission(item, changes))));
    Request::decode(&only_frame(frame)).expect("a valid request was just encoded")
}

/// As [`without_checks`], for commits with writes.
fn writes_without_checks<'f>(items: feed::CommitItems<'_>, on: &BugFlags, frame: &'f mut Vec<u8>) -> AnyRequest<'f> {
    let commits = Vec::from_iter(items.map(|(item, writes)| (item, unchecked(item.change_set(), on), writes)));
    feed::commit(frame, 1, commits.iter().map(|(item, changes, writes)| (item.tx, submission(item, changes), *writes)));
    AnyRequest::decode(&only_frame(frame)).expect("a valid request was just encoded")
}

fn only_frame(bytes: &[u8]) -> Frame<'_> {
    Frames::new(bytes, u32::MAX).next().ok().flatten().expect("a whole frame was just encoded")
}

/// Changes the answers of a reply, and lets it leave at once if none of them is left to wait for the disk.
fn falsify(mut due: Due<PendingReply>, on: &BugFlags) -> Due<PendingReply> {
    match &mut due.answer {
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
            due.ticket.take_if(|_| !waits && (on.repeat_denied || on.unlogged_refusal));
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
    due
}

fn guess(status: Status, on: &BugFlags) -> Status {
    if on.forgotten_outcome && status == Status::Forgotten { Status::Aborted } else { status }
}

fn has_only_new_checkpoints(reply: &PendingReply) -> bool {
    matches!(reply, PendingReply::Checkpoints(_, answers) if answers.iter().all(|(one, _)| matches!(one, Answer::Known(Ok(_)))))
}
