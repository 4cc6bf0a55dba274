//! The content of a reply from its decision until it is encoded.

use seriatim_core::{Published, Status, WritePointer};
use seriatim_engine::driver::BatchAnswer;
use seriatim_engine::driver::decide::{Answer, CommitAnswers, Outcome, checkpoint_pointer, not_in_progress};
use seriatim_wire::Op;
use seriatim_wire::reply::{self, CommitWriter};

use super::log_view::LogView;

/// Encodes a reply from the published state.
type Encoder = Box<dyn FnOnce(&Published, &mut Vec<u8>) + Send>;

/// A reply, with the ID of its request.
pub(crate) enum PendingReply {
    /// Already encoded.
    Ready(Vec<u8>),
    Commit(u64, Vec<CommitAnswers>),
    CommitWithWrites(u64, Vec<CommitAnswers>),
    /// Whether the request changed each transaction.
    Bools(Op, u64, Vec<bool>),
    Statuses(Op, u64, Vec<Answer<Status>>),
    Checks(u64, Vec<Outcome<()>>),
    /// Each with the number of its checkpoint.
    Checkpoints(u64, Vec<(Outcome<WritePointer>, u32)>),
    Batch(u64, BatchAnswer),
    Later(Encoder),
}

impl PendingReply {
    /// A reply that is encoded now.
    pub fn ready(encode: impl FnOnce(&mut Vec<u8>)) -> PendingReply {
        let mut bytes = Vec::new();
        encode(&mut bytes);
        PendingReply::Ready(bytes)
    }

    /// The reply to a commit of either kind.
    pub(super) fn of_commits(has_writes: bool, id: u64, answers: Vec<CommitAnswers>) -> PendingReply {
        if has_writes { PendingReply::CommitWithWrites(id, answers) } else { PendingReply::Commit(id, answers) }
    }

    /// Adds the answers to the next slice of the same request.
    pub(super) fn extend(&mut self, next: PendingReply) {
        match (self, next) {
            (PendingReply::Commit(_, all), PendingReply::Commit(_, more))
            | (PendingReply::CommitWithWrites(_, all), PendingReply::CommitWithWrites(_, more)) => all.extend(more),
            (PendingReply::Checks(_, all), PendingReply::Checks(_, more)) => all.extend(more),
            (PendingReply::Statuses(.., all), PendingReply::Statuses(.., more)) => all.extend(more),
            (PendingReply::Bools(.., all), PendingReply::Bools(.., more)) => all.extend(more),
            _ => unreachable!("slices of one request have one kind of answer"),
        }
    }

    /// Whether encoding it reads the published state.
    pub(super) fn has_lookup(&self) -> bool {
        match self {
            PendingReply::Ready(_) | PendingReply::Bools(..) => false,
            PendingReply::Commit(_, all) | PendingReply::CommitWithWrites(_, all) => {
                all.iter().any(|one| matches!(one, CommitAnswers::One(Answer::Lookup(_))))
            }
            PendingReply::Statuses(.., all) => all.iter().any(|one| matches!(one, Answer::Lookup(_))),
            PendingReply::Checks(_, all) => all.iter().any(|one| matches!(one, Answer::Lookup(_))),
            PendingReply::Checkpoints(..) | PendingReply::Batch(..) | PendingReply::Later(_) => true,
        }
    }

    /// Whether its ticket is certainly that of an event. A reply that waits for all decisions so far may have a ticket without
    /// an event, which is released without a group.
    pub(super) fn waits_for_events(&self) -> bool {
        match self {
            PendingReply::Commit(_, all) | PendingReply::CommitWithWrites(_, all) => {
                all.iter().all(|one| matches!(one, CommitAnswers::Bulk(_) | CommitAnswers::One(Answer::Known(_))))
            }
            PendingReply::Statuses(..) => !self.has_lookup(),
            _ => false,
        }
    }

    pub(super) fn write(self, log: &impl LogView, output: &mut Vec<u8>) {
        match self {
            PendingReply::Ready(bytes) => output.extend_from_slice(&bytes),
            PendingReply::Commit(id, all) => write_commits(CommitWriter::new(output, id), all, log),
            PendingReply::CommitWithWrites(id, all) => write_commits(CommitWriter::with_writes(output, id), all, log),
            PendingReply::Bools(op, id, bools) => reply::bools(output, op, id, bools),
            PendingReply::Statuses(op, id, all) => {
                let statuses = all.into_iter().map(|one| one.resolve(|tx| log.published().status(tx)));
                reply::statuses(output, op, id, statuses);
            }
            PendingReply::Checks(id, all) => {
                let checks = all.into_iter().map(|one| one.resolve(|tx| not_in_progress(log.published(), tx)));
                reply::can_commit(output, id, checks);
            }
            PendingReply::Checkpoints(id, all) => {
                let pointers = all
                    .into_iter()
                    .map(|(one, number)| one.resolve(|tx| checkpoint_pointer(log.published(), tx, number)));
                reply::checkpoint(output, id, pointers);
            }
            PendingReply::Batch(id, answer) => reply::batch(output, id, &answer.resolve(log.published())),
            PendingReply::Later(encode) => encode(log.published(), output),
        }
    }
}

#[inline]
fn write_commits(mut reply: CommitWriter<'_>, all: Vec<CommitAnswers>, log: &impl LogView) {
    for answers in all {
        match answers {
            CommitAnswers::Bulk(bulk) => reply.push_committed(bulk.first, bulk.count),
            CommitAnswers::One(one) => reply.push(&one.resolve(|tx| not_in_progress(log.published(), tx))),
            CommitAnswers::Denied(error) => reply.push_feed_error(&error),
        }
    }
    reply.finish();
}
