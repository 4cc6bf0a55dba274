//! Decides the commits and aborts of one frame: in bulk as far as possible, and the others one by one.

use seriatim_core::{
    BulkCommitted, ChangeId, ChangeSet, Changes, CommitError, CommitNumber, Decision, Full, Status, Submission,
    WritePointer,
};
use seriatim_engine::Now;
use seriatim_wal::Storage;
use seriatim_wire::{CommitItem, CommitItems, Pointers, reply};

use super::{Answer, Handler, LatestTicket, LogView, PendingReply, RequestHandler, overloaded, resolve};
use crate::transport::connection::Connection;

/// A frame with at most 4 KiB of commits counts as small.
const SMALL_COMMITS_BYTES: usize = 4 << 10;

pub(super) type CommitAnswer = Answer<Result<CommitNumber, CommitError>>;

/// The answers to consecutive commits of a frame.
pub(super) enum CommitAnswers {
    Bulk(BulkCommitted),
    One(CommitAnswer),
}

/// The submission of an item whose lists are in `changes`.
pub(super) fn submission<'c>(item: &CommitItem<'_>, changes: &'c ChangeSet) -> Submission<'c> {
    Submission {
        changes: item.checked.map_or(Changes::Given(changes), Changes::Checked),
        checkpoints: item.checkpoints,
    }
}

impl<L: LogView> Handler<L> {
    pub(super) fn commit(&mut self, connection: &mut Connection, id: u64, items: CommitItems<'_>, now: Now) {
        // Small frames get twice the limit, so large ones are denied first. The protocol reports this as a full ring.
        let limit =
            if items.bytes() <= SMALL_COMMITS_BYTES { 2 * self.waiting_bytes_max } else { self.waiting_bytes_max };
        if self.waiting_bytes > limit {
            return overloaded(connection, id, Full::EventRing);
        }
        let mut latest = LatestTicket::default();
        let (answers, ids) = self.commit_items(items, now, &mut latest);
        let cost = (size_of::<ChangeId>() * ids, Some(now.monotonic));
        self.answer_with_cost(connection, latest, PendingReply::Commit(id, answers), cost);
    }

    /// Returns the answers, and the number of change IDs.
    pub(super) fn commit_items(
        &mut self,
        mut items: CommitItems<'_>,
        now: Now,
        latest: &mut LatestTicket,
    ) -> (Vec<CommitAnswers>, usize) {
        let (len, ids) = (items.len(), items.list_into(&mut self.commits));
        let (mut answers, mut done) = (Vec::with_capacity(1), 0);
        while done < len {
            let core = self.group_commit.core();
            if let Some(bulk) = core.commit_bulk(now.sequencer, &mut self.commits, done, &mut self.scratch) {
                latest.note(bulk.ticket);
                answers.push(CommitAnswers::Bulk(bulk));
                done += bulk.count;
                continue;
            }
            // Items are decoded a second time only up to the last one that needs it.
            let item = items.nth(items.len() - (len - done)).expect("the item is in the list");
            self.large_sets.note(core.limits(), now.monotonic, item.tx, item.ids_len());
            let decision =
                core.commit(now.sequencer, item.tx, submission(&item, &item.change_set()), &mut self.scratch);
            answers.push(CommitAnswers::One(self.commit_answer(item.tx, decision, latest)));
            done += 1;
        }
        (answers, ids)
    }

    pub(super) fn commit_answer(
        &self,
        tx: WritePointer,
        decision: Decision,
        latest: &mut LatestTicket,
    ) -> CommitAnswer {
        if let Decision::Refused { error, .. } | Decision::Denied(error) = &decision {
            self.counts.refuse(error);
        }
        match decision {
            Decision::Committed { csn, ticket } => {
                latest.note(ticket);
                Answer::Known(Ok(csn))
            }
            Decision::Refused { error, ticket } => {
                latest.note(ticket);
                Answer::Known(Err(error))
            }
            Decision::Denied(error) => Answer::Known(Err(error)),
            Decision::Ending { ticket } => {
                latest.note(ticket);
                Answer::Lookup(tx)
            }
            Decision::Unknown => self.not_open(tx, latest),
        }
    }
}

impl<S: Storage> RequestHandler<S> {
    pub(super) fn abort_items(
        &mut self,
        all: Pointers<'_>,
        latest: &mut LatestTicket,
    ) -> Result<Vec<Answer<Status>>, Full> {
        let (all, mut answers) = (all.iter().collect::<Vec<_>>(), Vec::with_capacity(all.len()));
        while let rest @ [tx, ..] = &all[answers.len()..] {
            match self.group_commit.core().abort_bulk(rest) {
                Some((count, ticket)) => {
                    latest.note(ticket);
                    self.counts.aborted.add(count as u64);
                    answers.resize_with(answers.len() + count, || Answer::Known(Status::Aborted));
                }
                None => answers.push(self.abort(*tx, latest)?),
            }
        }
        Ok(answers)
    }
}

/// Encodes the reply to a frame of commits.
pub(super) fn write_reply(output: &mut Vec<u8>, id: u64, answers: Vec<CommitAnswers>, group_commit: &impl LogView) {
    let mut reply = reply::CommitWriter::new(output, id);
    for answers in answers {
        match answers {
            CommitAnswers::Bulk(bulk) => reply.push_committed(bulk.first, bulk.count),
            CommitAnswers::One(answer) => reply.push(&resolve(answer, group_commit)),
        }
    }
    reply.finish();
}
