//! The calls that simulated clients make, and their results.

use std::sync::Arc;

use seriatim_client::{Answer, AnswerPlace, AnyAnswer, Session};
use seriatim_core::feed::{FeedError, FeedReply};
use seriatim_core::{BeginError, CommitError, CommitNumber, Snapshot, Status, WritePointer};
use seriatim_net::MemberId;
use seriatim_wire::{
    BatchInfo, BatchReply, ErrorCode, Fenced, ListKind, MembersChange, MembersRefusal, State, StoreReply, StoreRequest,
    TransactionInfo, Truncated,
};

use crate::network::addresses;

/// A request from a worker.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Call {
    /// Begins this many transactions with consecutive pointers. The worker uses the first and abandons the rest.
    Begin(u32),
    Snapshot,
    Timestamps(u64),
    Fence(u64),
    State,
    List(ListKind),
    Check(WritePointer),
    Checkpoint(WritePointer, u32),
    /// If the flag is set, sends only the digest of the change set checked before.
    Commit(WritePointer, bool),
    Abort(WritePointer),
    Invalidate(WritePointer),
    Settle(WritePointer),
    Status(WritePointer),
    Truncate(WritePointer),
    TruncateBefore(WritePointer),
    Store(StoreRequest<'static>),
    /// Commits as an atomic batch.
    Record(WritePointer),
    /// Leases the oldest batch that has no applier.
    Lease,
    /// Reports these parts of a batch as applied.
    Applied(WritePointer, u64),
    /// Makes a waiting batch available again.
    Retry(WritePointer),
    Image,
    Reset,
    Manage(AdminOperation),
    /// A task's request about a feed.
    Feed,
}

/// Maximum number of entries requested in a list.
pub(crate) const LISTED_MAX: u32 = 100;

/// The state at the time of a call, against which its reply is checked.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallContext {
    /// The highest commit number that any client had received.
    pub acked_csn: u64,
    /// The highest pointer that any client had received.
    pub issued_pointer: u64,
    /// The call's transaction had ended durably.
    pub has_ended: bool,
    /// The wall clock, or 0 if it has stepped or there are several.
    pub wall_ms: u64,
    /// The caller's session.
    pub session: u64,
    pub label: Option<&'static str>,
    /// How many stores had been removed.
    pub stores_removed: u64,
}

/// The result of a call.
#[derive(Clone, Debug)]
pub(crate) enum CallResult {
    Begun(Result<(WritePointer, Arc<Snapshot>), BeginError>),
    Snapshot(Arc<Snapshot>),
    Timestamps(Result<WritePointer, BeginError>),
    Checked(Result<(), CommitError>),
    Checkpoint(Result<WritePointer, CommitError>),
    Committed(Result<CommitNumber, CommitError>),
    Status(Status),
    Ended(bool),
    Truncated,
    TruncatedBefore(Truncated),
    Reset(WritePointer),
    Store(StoreReply),
    Recorded(Result<(), CommitError>),
    Leased(Vec<BatchInfo>),
    /// An image or its first page, and the total size in bytes.
    Image(Vec<u8>, u64),
    Fenced(Fenced),
    State(Box<State>),
    Listed(Vec<TransactionInfo>),
    Managed(Result<(), MembersRefusal>),
    /// Also the refusal of a commit's writes.
    Feed(Result<FeedReply, FeedError>),
    /// The server rejected the request.
    Error(ErrorCode, u64),
}

/// A membership change or leadership transfer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AdminOperation {
    /// A member ID and its node.
    Add(MemberId, usize),
    Promote(MemberId),
    Remove(MemberId),
    Transfer(MemberId),
}

impl AdminOperation {
    pub fn put(self, session: &mut Session) -> AnswerPlace {
        match self {
            AdminOperation::Add(id, node) => {
                let (client, peer) = addresses(node);
                session.change_members(&MembersChange::Add { id, peer: &peer, client: &client, rack: "" })
            }
            AdminOperation::Promote(id) => session.change_members(&MembersChange::Promote { id }),
            AdminOperation::Remove(id) => session.change_members(&MembersChange::Remove { id }),
            AdminOperation::Transfer(id) => session.change_members(&MembersChange::Transfer { id }),
        }
    }
}

impl Call {
    /// The transaction that the call refers to.
    pub fn tx(self) -> Option<WritePointer> {
        match self {
            Call::Begin(_)
            | Call::Snapshot
            | Call::Timestamps(_)
            | Call::Fence(_)
            | Call::State
            | Call::List(_)
            | Call::TruncateBefore(_)
            | Call::Store(_)
            | Call::Lease
            | Call::Image
            | Call::Manage(_)
            | Call::Feed
            | Call::Reset => None,
            Call::Check(tx)
            | Call::Checkpoint(tx, _)
            | Call::Commit(tx, _)
            | Call::Abort(tx)
            | Call::Invalidate(tx)
            | Call::Settle(tx)
            | Call::Status(tx)
            | Call::Record(tx)
            | Call::Applied(tx, _)
            | Call::Retry(tx)
            | Call::Truncate(tx) => Some(tx),
        }
    }
}

/// Splits a reply into one result for each call, in index order.
pub(crate) fn unpack(answer: &AnyAnswer<'_>, indices: impl Iterator<Item = u32>) -> Vec<CallResult> {
    let committed = |outcome| match outcome {
        Ok(csn) => CallResult::Committed(Ok(csn)),
        Err(FeedError::Commit(error)) => CallResult::Committed(Err(error)),
        Err(error) => CallResult::Feed(Err(error)),
    };
    match answer {
        AnyAnswer::Plain(answer) => unpack_plain(answer, indices),
        AnyAnswer::CommittedWithWrites(outcomes) => outcomes.clone().map(committed).collect(),
        AnyAnswer::Feed(reply) => vec![CallResult::Feed(reply.clone())],
        _ => Vec::new(),
    }
}

fn unpack_plain(answer: &Answer<'_>, indices: impl Iterator<Item = u32>) -> Vec<CallResult> {
    let pointer = |first: WritePointer, index: u32| WritePointer(first.0 + u64::from(index));
    match answer {
        Answer::Begun(Ok(begun)) => indices
            .map(|index| CallResult::Begun(Ok((pointer(begun.block.first, index), begun.snapshot.clone()))))
            .collect(),
        Answer::Begun(Err(error)) => indices.map(|_| CallResult::Begun(Err(*error))).collect(),
        Answer::Committed(outcomes) => outcomes.clone().map(CallResult::Committed).collect(),
        Answer::Aborted(statuses) | Answer::Status(statuses) | Answer::Settled(statuses) => {
            statuses.clone().map(CallResult::Status).collect()
        }
        Answer::Invalidated(ended) => ended.iter().map(CallResult::Ended).collect(),
        Answer::Truncated(forgotten) => forgotten.iter().map(|_| CallResult::Truncated).collect(),
        Answer::TruncatedBefore(truncated) => indices.map(|_| CallResult::TruncatedBefore(*truncated)).collect(),
        Answer::Reset(floor) => indices.map(|_| CallResult::Reset(*floor)).collect(),
        Answer::Batch(reply) => indices.map(|_| batch_result(reply)).collect(),
        Answer::Store(reply) => indices.map(|_| CallResult::Store(reply.clone())).collect(),
        Answer::Image(page) => indices.map(|_| CallResult::Image(page.bytes.to_vec(), page.total)).collect(),
        Answer::Snapshot(snapshot) => indices.map(|_| CallResult::Snapshot(snapshot.clone())).collect(),
        Answer::Timestamps(Ok(block)) => {
            indices.map(|index| CallResult::Timestamps(Ok(pointer(block.first, index)))).collect()
        }
        Answer::Timestamps(Err(error)) => indices.map(|_| CallResult::Timestamps(Err(*error))).collect(),
        Answer::Checked(checks) => checks.clone().map(CallResult::Checked).collect(),
        Answer::Checkpoints(pointers) => pointers.clone().map(CallResult::Checkpoint).collect(),
        Answer::Fenced(fenced) => indices.map(|_| CallResult::Fenced(*fenced)).collect(),
        Answer::State(state) => indices.map(|_| CallResult::State(Box::new(state.clone()))).collect(),
        Answer::List(listing) => indices.map(|_| CallResult::Listed(listing.clone().collect())).collect(),
        Answer::MembersChanged(changed) => indices.map(|_| CallResult::Managed(*changed)).collect(),
        Answer::Error(error) => indices.map(|_| CallResult::Error(error.code, error.asked)).collect(),
        _ => Vec::new(),
    }
}

fn batch_result(reply: &BatchReply) -> CallResult {
    match reply {
        BatchReply::Recorded(recorded) => CallResult::Recorded(recorded.clone().map(|_| ())),
        BatchReply::Leased(lines) | BatchReply::Listed(lines) => CallResult::Leased(lines.clone()),
        BatchReply::Applied(status) | BatchReply::Failed(status) | BatchReply::Managed(status) => {
            CallResult::Status(*status)
        }
    }
}
