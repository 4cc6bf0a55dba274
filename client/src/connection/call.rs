//! One call on a shared connection: its request, and its reply or failure.

use std::sync::Arc;

use seriatim_types::feed::{FeedError, FeedReply, FeedRequest, FeedWrites};
use seriatim_types::{
    BeginError, BeginOptions, ChangeSet, CommitError, CommitNumber, Full, HotId, Priority, Snapshot, Status,
    Submission, WritePointer,
};
use seriatim_wire::tables::jobs::WorkerCall;
use seriatim_wire::tables::replies::{Followed, Reply};
use seriatim_wire::tables::store_calls::StorePiece;
use seriatim_wire::tables::{self, Begin, Consume, Filter, Follow, FollowAction, TableOp};
use seriatim_wire::{
    BatchReply, BatchRequest, Block, ErrorCode, Fenced, ImageRequest, ListRequest, Members, MembersChange,
    MembersRefusal, Op, Queue, SequencerId, State, StoreReply, StoreRequest, TransactionInfo, Truncated,
};

use crate::connection::spares::SpareOptions;
use crate::error::{Cause, Error, ServerError};
use crate::protocol::requests::AnswerPlace;
use crate::protocol::session::{ProtocolError, Session};

/// The options of a begin, and whether the stores of its transaction are registered.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Declared(pub BeginOptions, pub bool);

/// A request from one caller.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Call<'c> {
    Begin(Declared, Option<&'c Arc<str>>),
    /// A begin that waits for the commits before it. It is a plain one if a reconnect has led to the built-in sequencer of a
    /// table server, so the caller checks the snapshot.
    ChainedBegin(Declared, Option<&'c Arc<str>>),
    /// A begin in a queue; a plain one if the server has none. It also aborts the given transaction, without a reply.
    QueuedBegin(Declared, Option<&'c Arc<str>>, Queue, Option<&'c Priority>, Option<WritePointer>),
    Commit(WritePointer, Submission<'c>),
    CommitWithWrites(WritePointer, Submission<'c>, &'c FeedWrites<'c>),
    CanCommit(WritePointer, &'c ChangeSet),
    Checkpoint(WritePointer, u32),
    /// Abort, invalidate, status, settle or truncate. With several pointers, the caller gets the reply for the last.
    Name(Op, &'c [WritePointer]),
    Snapshot,
    Timestamps(u64),
    State,
    HotIds,
    Members,
    ChangeMembers(MembersChange<'c>),
    List(ListRequest),
    Reset(SequencerId),
    TruncateBefore(WritePointer),
    Fence(u64),
    Image(ImageRequest),
    Store(StoreRequest<'c>),
    /// A ping if the server has no bookmarks.
    Registry,
    Batch(&'c BatchRequest<'c>),
    Feed(&'c FeedRequest),
    Table(&'c tables::Call<'c>),
    /// A commit at a table server that asks for a spare.
    CommitForSpare(&'c tables::Call<'c>, &'c SpareOptions),
    Worker(&'c WorkerCall<'c>),
    StorePiece(&'c StorePiece<'c>),
    Overview,
    Ping,
}

impl Call<'_> {
    pub fn put(self, session: &mut Session) -> Result<AnswerPlace, FeedError> {
        if let Call::Begin(declared, _) | Call::ChainedBegin(declared, _) | Call::QueuedBegin(declared, ..) = self {
            session.set_stores_registered(declared.1);
        }
        Ok(match self {
            Call::Begin(Declared(options, _), label) => session.begin_as(options, label, 1),
            Call::ChainedBegin(Declared(options, _), label) => {
                session.begin_chained(options, label, 1).unwrap_or_else(|| session.begin_as(options, label, 1))
            }
            Call::QueuedBegin(Declared(options, _), label, queue, priority, unused) => {
                // A write of its own would delay the commit that the queue waits for.
                if let Some(tx) = unused {
                    session.abort_patiently(tx);
                }
                let queued = session.begin_with_priority(options, label, queue, priority);
                queued.unwrap_or_else(|| session.begin_as(options, label, 1))
            }
            Call::Commit(tx, submission) => session.commit(tx, submission)?,
            Call::CommitWithWrites(tx, submission, writes) => session.commit_with_writes(tx, submission, writes)?,
            Call::CanCommit(tx, changes) => session.can_commit(tx, changes)?,
            Call::Checkpoint(tx, number) => session.checkpoint(tx, number),
            Call::Name(op, pointers) => {
                let name = match op {
                    Op::Abort => Session::abort,
                    Op::Invalidate => Session::invalidate,
                    Op::Status => Session::status,
                    Op::Truncate => Session::truncate,
                    _ => Session::settle,
                };
                let mut place = None;
                for pointer in pointers {
                    place = Some(name(session, *pointer));
                }
                place.unwrap_or_else(|| session.ping(&[]))
            }
            Call::Snapshot => session.snapshot(),
            Call::Timestamps(count) => session.timestamps(count),
            Call::State => session.state(),
            Call::HotIds => session.hot_ids(),
            Call::Members => session.members(),
            Call::ChangeMembers(change) => session.change_members(&change),
            Call::List(list) => session.list(&list),
            Call::Reset(store) => session.reset(store),
            Call::TruncateBefore(bound) => session.truncate_before(bound),
            Call::Fence(timeout_ms) => session.fence(timeout_ms),
            Call::Image(image) => session.image(image),
            Call::Store(store) => session.store(store),
            Call::Registry => session.registry(),
            Call::Batch(batch) => session.batch(batch),
            Call::Feed(request) => session.feed(request)?,
            Call::Table(call) => session.table(call),
            Call::CommitForSpare(call, spare) => session.commit_for_spare(call, &spare.begin()),
            Call::Worker(call) => session.worker(call),
            Call::StorePiece(piece) => session.store_piece(piece),
            Call::Overview => session.overview(),
            Call::Ping => session.ping(&[]),
        })
    }
}

/// One page of a list of transactions, in the order of their pointers.
#[derive(Clone, Debug)]
pub struct Page {
    /// True if there is at least one more page, after the last entry of this one.
    pub more: bool,
    /// The transactions.
    pub entries: Vec<TransactionInfo>,
}

/// One caller's part of a reply.
#[derive(Debug)]
pub(crate) enum Done {
    Begun {
        pointer: WritePointer,
        snapshot: Arc<Snapshot>,
    },
    Refused(BeginError),
    Outcome(Result<CommitNumber, CommitError>),
    Status(Status),
    Ended(bool),
    Snapshot(Arc<Snapshot>),
    Timestamps {
        first: WritePointer,
    },
    State(Box<State>),
    HotIds(Vec<HotId>),
    Members(Members),
    MembersChanged(Result<(), MembersRefusal>),
    Page(Page),
    Reset {
        floor: WritePointer,
    },
    Checked(Result<(), CommitError>),
    Checkpoint(Result<WritePointer, CommitError>),
    TruncatedBefore(Truncated),
    Fenced(Fenced),
    Image {
        number: u64,
        total: u64,
        bytes: Vec<u8>,
    },
    Store(StoreReply),
    Batch(BatchReply),
    Feed(FeedReply),
    /// Also for the writes of a commit.
    FeedRefused(FeedError),
    /// The body of a table server's reply.
    Table(TableOp, Vec<u8>),
    Pong,
    /// The reply's snapshot was unusable, and the request has to be repeated.
    Mismatch(ProtocolError),
    Server(ServerError),
}

/// Each accessor returns the expected reply, or the error that came instead.
impl Done {
    /// The outcome of a commit with writes, as that of a plain one if it can be.
    pub fn of_commit_with_writes(outcome: Result<CommitNumber, FeedError>) -> Done {
        match outcome {
            Ok(csn) => Done::Outcome(Ok(csn)),
            Err(FeedError::Commit(refusal)) => Done::Outcome(Err(refusal)),
            Err(FeedError::Overloaded(full)) => Done::Outcome(Err(CommitError::Overloaded(full))),
            Err(refusal) => Done::FeedRefused(refusal),
        }
    }

    /// The transaction to abort if the caller has left. A table server ignores the abort of one that has ended.
    pub fn orphan(&self) -> Option<WritePointer> {
        match self {
            Done::Begun { pointer, .. } => Some(*pointer),
            Done::Table(TableOp::Transaction | TableOp::ExtendedTransaction | TableOp::JobTransaction, body) => {
                Some(WritePointer(u64::from_le_bytes(*body.strip_prefix(&[0])?.first_chunk()?)))
            }
            Done::Table(TableOp::Follow, body) => {
                // No other result has the layout of a first copy.
                let copy = Follow::new("", &[], FollowAction::FirstCopy(0));
                match Reply::decode(&tables::Call::Follow(copy), body) {
                    Ok(Reply::Follow(_, Ok((_, Followed::Copy(tx))))) => Some(tx),
                    _ => None,
                }
            }
            Done::Table(TableOp::ExtendedFollow, body) => {
                // A first copy has the layout of work without commits. Only the result of a watch has no position.
                let consume = Consume { begin: Begin::default(), wait_ms: 0, batch: 1, rebuilt: Vec::new() };
                let follow =
                    Follow { filter: Some(Filter::default()), ..Follow::new("", &[], FollowAction::Consume(consume)) };
                match Reply::decode(&tables::Call::Follow(follow), body) {
                    Ok(Reply::Follow(_, Ok((position, Followed::Work(tx, _))))) => tx.filter(|_| !position.is_empty()),
                    _ => None,
                }
            }
            _ => None,
        }
    }

    /// The reply to a begin with priority, or `None` if it has to ask again.
    pub fn unless_still_queued(self) -> Option<Done> {
        Some(self).filter(|done| !matches!(done, Done::Server(error) if error.code == ErrorCode::StillQueued))
    }

    pub fn status(self) -> Result<Status, Error> {
        if let Done::Status(status) = self { Ok(status) } else { Err(self.unexpected()) }
    }

    pub fn ended(self) -> Result<bool, Error> {
        if let Done::Ended(ended) = self { Ok(ended) } else { Err(self.unexpected()) }
    }

    pub fn timestamps(self, count: u64) -> Result<Block, Error> {
        if let Done::Timestamps { first } = self { Ok(Block { first, count }) } else { Err(self.unexpected()) }
    }

    pub fn checked(self) -> Result<(), Error> {
        if let Done::Checked(checked) = self { Ok(checked?) } else { Err(self.unexpected()) }
    }

    pub fn checkpoint(self) -> Result<WritePointer, Error> {
        if let Done::Checkpoint(pointer) = self { Ok(pointer?) } else { Err(self.unexpected()) }
    }

    pub fn feed(self) -> Result<FeedReply, Error> {
        if let Done::Feed(reply) = self { Ok(reply) } else { Err(self.unexpected()) }
    }

    /// The exhausted resource, if the request was refused for an overload.
    pub fn overload(&self) -> Option<Full> {
        match self {
            Done::Refused(BeginError::Overloaded(full))
            | Done::Outcome(Err(CommitError::Overloaded(full)))
            | Done::FeedRefused(FeedError::Overloaded(full) | FeedError::Commit(CommitError::Overloaded(full)))
            | Done::Checkpoint(Err(CommitError::Overloaded(full)))
            | Done::Batch(BatchReply::Recorded(Err(CommitError::Overloaded(full)))) => Some(*full),
            Done::Server(error) if error.code == ErrorCode::Overloaded => Full::from_u8(error.asked as u8),
            _ => None,
        }
    }

    /// Converts an unsuccessful reply. The session has already checked that it matches the request.
    pub fn unexpected(self) -> Error {
        match self {
            Done::Server(error) => Error::Server(error),
            Done::Refused(error) => Error::Begin(error),
            Done::Outcome(Err(error)) => Error::Commit(error),
            Done::FeedRefused(error) => error.into(),
            Done::Mismatch(error) => Error::Lost(error.into()),
            other => unreachable!("a session answers a request with its own kind of reply, not {other:?}"),
        }
    }
}

/// The reason why a call got no reply.
#[derive(Clone, Debug)]
pub(crate) enum Failure {
    /// The connection ended. `sent` tells whether the request may have reached the server.
    Lost { cause: Cause, sent: bool },
    /// No connection could be made.
    Connect(Cause),
    /// The call timed out.
    TimedOut { sent: bool },
    /// Too many calls are in flight.
    QueueFull,
    /// Refused locally, as the server would have done.
    Refused(FeedError),
}

#[cfg(test)]
mod tests {
    use seriatim_wire::tables::replies::Commit;
    use seriatim_wire::tables::replies::Effect;

    use super::*;

    #[test]
    fn only_work_and_first_copies_of_a_follow_are_orphans() {
        let (tx, position) = (WritePointer(7), "0000000000000001:1");
        let commits = vec![Commit {
            position: position.into(),
            tx,
            at_ms: 0,
            label: "",
            writes: Vec::new(),
            effect: Some(Effect::Writes),
        }];
        for (position, answer, orphan) in [
            (position, Followed::Work(Some(tx), commits.clone()), Some(tx)),
            (position, Followed::Copy(tx), Some(tx)),
            (position, Followed::Work(None, Vec::new()), None),
            (position, Followed::Commits(commits), None),
            // This value takes as many bytes as a pointer.
            ("", Followed::Value(Some(b"123456")), None),
        ] {
            let mut body = Vec::new();
            Reply::Follow(b"", Ok((position, answer))).put(&mut body);
            assert_eq!(Done::Table(TableOp::ExtendedFollow, body).orphan(), orphan);
        }
    }
}
