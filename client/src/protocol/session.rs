//! The client's protocol state machine. It encodes calls and decodes replies, and does no I/O.
//!
//! A [`Session`] batches calls into frames, assigns request IDs, and applies each snapshot delta to the base that its
//! request named. The blocking client, the bulk connection and the load generators each do their own I/O.
//!
//! **Frames stay open until they are sent.** A call joins the open frame of its kind or opens one, and
//! [`Session::take_output`] closes all frames. So calls share frames without a timer. A begin never joins a frame that
//! was already sent, so it sees every commit that was acknowledged before the call. Calls between two `take_output`s
//! are unordered, except that a chained begin follows the commits before it.

pub(crate) mod feeds;

use std::sync::Arc;

use seriatim_types::feed::FeedPositionError;
use seriatim_types::{
    BeginError, BeginOptions, ChangeSet, Changes, CommitError, CommitNumber, HotId, Priority, Snapshot, Submission,
    WritePointer,
};
use seriatim_wire::feed::FeedOp;
use seriatim_wire::tables::store_calls::StorePiece;
use seriatim_wire::tables::{self, TableOp};
use seriatim_wire::{
    BLOCK_MAX_DEFAULT, BODY_BYTES_MAX, BatchReply, BatchRequest, Block, Bools, DecodeError, ErrorReply, FLAG_CHAINED,
    FLAG_MORE, Features, Fenced, FrameBuffer, Hello, HelloLimits, HelloReply, ImagePage, ImageRequest, ListRequest,
    Listing, Members, MembersChange, MembersRefusal, Op, Outcomes, Queue, Reply, Results, SequencerId, SnapshotBytes,
    State, Statuses, StoreReply, StoreRequest, Truncated, commit_item_bytes, request,
};

use self::feeds::AnyAnswer;
use crate::protocol::requests::{After, AnswerPlace, AnyOp, Pending, Requests};

/// The maximum size of a multi-frame reply: 1 GiB, a snapshot with a few hundred million exclusions.
const REPLY_BYTES_MAX: usize = 1 << 30;

/// The server or a proxy violated the protocol. The connection is unusable.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ProtocolError {
    /// A malformed reply, or a snapshot that does not match its base or digest.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// A reply to a request that is not in flight.
    #[error("the server sent a reply with op {op:#04x} to request {id}, which is not in flight")]
    UnknownRequest {
        /// ID of the reply.
        id: u64,
        /// Its op.
        op: u8,
    },
    /// A reply whose operation differs from that of its request.
    #[error("the server sent a reply with op {op:#04x} to request {id}, which was {asked:?}")]
    WrongReply {
        /// ID of the request.
        id: u64,
        /// Op of the request.
        asked: Op,
        /// Op of the reply.
        op: u8,
    },
    /// As [`ProtocolError::WrongReply`], for a request about feeds.
    #[error("the server sent a reply with op {op:#04x} to request {id}, which was about feeds")]
    WrongFeedReply {
        /// ID of the request.
        id: u64,
        /// Op of the reply.
        op: u8,
    },
    /// As [`ProtocolError::WrongReply`], for a request about tables.
    #[error("the server sent a reply with op {op:#04x} to request {id}, which was about tables")]
    WrongTableReply {
        /// ID of the request.
        id: u64,
        /// Op of the reply.
        op: u8,
    },
    /// A table server sent a malformed position.
    #[error("the server sent a malformed position: {0}")]
    Position(#[from] FeedPositionError),
    /// The program took a reply that no [`Answer`] can hold.
    #[error("the reply to request {id} is about feeds: take replies with next_any_answer")]
    NotPlain {
        /// ID of the request.
        id: u64,
    },
    /// More or fewer items in the reply than in its request.
    #[error("the server sent a reply with {got} items to request {id}, which had {asked}")]
    WrongCount {
        /// ID of the request.
        id: u64,
        /// Items in the request.
        asked: u64,
        /// Items in the reply.
        got: u64,
    },
    /// A write pointer that its own snapshot may already hold: versions written under it could be lost.
    #[error("write pointer {pointer} is not above the read pointer {read_pointer} of its snapshot")]
    PointerBelowSnapshot {
        /// The pointer handed out.
        pointer: WritePointer,
        /// Read pointer of the snapshot that came with it.
        read_pointer: WritePointer,
    },
    /// A pointer or timestamp that is not above one received before the request. The server has lost state, or is a
    /// different server with the same sequencer ID. Writes under this pointer could be mistaken for older ones.
    #[error("the server has lost state: it issued pointer {pointer} after {greatest}")]
    PointerWentBack {
        /// The pointer handed out.
        pointer: WritePointer,
        /// The greatest pointer received before the request.
        greatest: WritePointer,
    },
    /// A snapshot lacks a commit that was acknowledged or seen before the request. The server has lost state, or is a
    /// different server with the same sequencer ID. Reads would miss committed data.
    #[error("the server has lost state: a snapshot ends with commit {csn}, after commit {known} was known")]
    SnapshotWentBack {
        /// The last commit that the snapshot holds.
        csn: CommitNumber,
        /// The greatest commit number received before the request.
        known: CommitNumber,
    },
    /// A multi-frame reply is too large, or another reply interrupts it.
    #[error("the multi-frame reply to request {id} is interrupted or too large")]
    BrokenParts {
        /// ID of the request.
        id: u64,
    },
}

/// Transactions that began together.
#[derive(Clone, Debug)]
pub struct Begun {
    /// Their pointers.
    pub block: Block,
    /// The snapshot they began on.
    pub snapshot: Arc<Snapshot>,
}

/// The reply to a request. Items are ordered by [`AnswerPlace::index`].
#[derive(Debug)]
pub enum Answer<'a> {
    /// The handshake reply.
    Hello(HelloReply),
    /// The result of begins.
    Begun(Result<Begun, BeginError>),
    /// The outcomes of commits.
    Committed(Outcomes<'a>),
    /// The final status of each transaction in an abort request.
    Aborted(Statuses<'a>),
    /// For each transaction, whether this request invalidated it.
    Invalidated(Bools<'a>),
    /// The reply to [`Session::status`].
    Status(Statuses<'a>),
    /// The reply to [`Session::settle`].
    Settled(Statuses<'a>),
    /// The newest snapshot.
    Snapshot(Arc<Snapshot>),
    /// Timestamps.
    Timestamps(Result<Block, BeginError>),
    /// The server's counters.
    State(State),
    /// The change IDs that conflict most.
    HotIds(Vec<HotId>),
    /// The reply to [`Session::members`].
    Members(Members),
    /// The reply to [`Session::batch`].
    Batch(BatchReply),
    /// The reply to [`Session::change_members`].
    MembersChanged(Result<(), MembersRefusal>),
    /// A page of transactions.
    List(Listing<'a>),
    /// Transactions below this pointer are refused from here on.
    Reset(WritePointer),
    /// The reply to [`Session::can_commit`].
    Checked(Results<'a, ()>),
    /// The write pointers of checkpoints.
    Checkpoints(Results<'a, WritePointer>),
    /// Whether each transaction was invalid and is forgotten.
    Truncated(Bools<'a>),
    /// The reply to [`Session::truncate_before`].
    TruncatedBefore(Truncated),
    /// The reply to [`Session::fence`].
    Fenced(Fenced),
    /// A page of an image.
    Image(ImagePage<'a>),
    /// The reply to [`Session::store`].
    Store(StoreReply),
    /// The bytes of a ping.
    Pong(&'a [u8]),
    /// The request was rejected. With request ID 0, the error concerns the connection.
    Error(ErrorReply<'a>),
}

/// The protocol state of one connection, without I/O. Queue calls, send the bytes from [`Session::take_output`], pass
/// received bytes to [`Session::receive`], and read [`Session::next_answer`]. Calls between two `take_output`s share
/// frames and are unordered.
#[derive(Debug)]
pub struct Session {
    requests: Requests,
    incoming: FrameBuffer,
    /// Parts of a reply in many frames, with its op and id.
    parts: Vec<u8>,
    parts_of: Option<(u8, u64)>,
    current: Option<Arc<Snapshot>>,
    limits: HelloLimits,
    features: Features,
    mismatch: Option<Mismatch>,
}

/// A reply whose snapshot did not match its base or digest. The session can go on, with a full snapshot.
#[derive(Debug)]
pub(crate) struct Mismatch {
    pub request: u64,
    /// The transactions that began on it, which have to be aborted.
    pub begun: Option<Block>,
}

impl Session {
    /// A session that starts with this hello. Calls may follow it at once.
    pub fn new(hello: &Hello<'_>) -> Session {
        Session::with_hello(|out, id| hello.encode(out, id))
    }

    /// As [`Session::new`], with a function that appends the hello for a request ID.
    #[doc(hidden)]
    pub fn with_hello(encode: impl FnOnce(&mut Vec<u8>, u64)) -> Session {
        let mut requests = Requests::default();
        requests.alone(Op::Hello, encode);
        Session {
            requests,
            incoming: FrameBuffer::new(BODY_BYTES_MAX),
            parts: Vec::new(),
            parts_of: None,
            current: None,
            limits: HelloLimits { block: BLOCK_MAX_DEFAULT, ..HelloLimits::default() },
            features: Features::default(),
            mismatch: None,
        }
    }

    /// The newest snapshot received. It is as old as its reply; begin a transaction for a fresh one.
    pub fn current_snapshot(&self) -> Option<&Arc<Snapshot>> {
        self.current.as_ref()
    }

    /// Sets the base for snapshot deltas, from an earlier connection of the same client.
    pub fn set_current_snapshot(&mut self, snapshot: Option<Arc<Snapshot>>) {
        self.current = snapshot;
    }

    /// The greatest pointer or timestamp received.
    pub fn greatest_pointer(&self) -> WritePointer {
        self.requests.greatest
    }

    /// Rejects new pointers at or below `greatest`, which an earlier connection of the same client received.
    pub fn set_greatest_pointer(&mut self, greatest: WritePointer) {
        self.requests.greatest = greatest;
    }

    /// The greatest commit number received.
    pub fn greatest_commit(&self) -> CommitNumber {
        self.requests.greatest_commit
    }

    /// Rejects snapshots that lack commit `greatest`, which an earlier connection of the same client received.
    pub fn set_greatest_commit(&mut self, greatest: CommitNumber) {
        self.requests.greatest_commit = greatest;
    }

    /// The server's limits; the protocol's defaults until its hello has come.
    pub fn limits(&self) -> HelloLimits {
        self.limits
    }

    /// The server's features; none until its hello has come.
    pub fn features(&self) -> Features {
        self.features
    }

    /// Requests that were made and not answered, those in open frames included.
    pub fn in_flight(&self) -> usize {
        self.requests.in_flight()
    }

    /// Sets whether the next begins say that their stores are registered.
    pub fn set_stores_registered(&mut self, are_registered: bool) {
        self.requests.is_registered = are_registered;
    }

    /// Begins `count` transactions. Their pointers are consecutive, starting at the returned index.
    pub fn begin(&mut self, options: BeginOptions, count: u32) -> AnswerPlace {
        self.begin_as(options, None, count)
    }

    /// As [`Session::begin`], with a label of their own instead of the session's.
    pub fn begin_as(&mut self, options: BeginOptions, label: Option<&Arc<str>>, count: u32) -> AnswerPlace {
        self.requests.begin(options, label, After::Nothing, count, &self.limits, self.current.as_ref())
    }

    /// As [`Session::begin_as`], but the server decides the begin once this session's earlier commits are durable, so
    /// it sees them. A commit and the next begin then take one round trip.
    ///
    /// `None`, and nothing is queued, unless the server has [`Features::CHAINED_BEGIN`].
    pub fn begin_chained(
        &mut self,
        options: BeginOptions,
        label: Option<&Arc<str>>,
        count: u32,
    ) -> Option<AnswerPlace> {
        let is_supported = self.features.contains(Features::CHAINED_BEGIN);
        is_supported
            .then(|| self.requests.begin(options, label, After::Commits, count, &self.limits, self.current.as_ref()))
    }

    /// Begins one transaction once the one before it in `queue` has ended, on a snapshot that includes it.
    ///
    /// `None`, and nothing is sent, unless the server has [`Features::QUEUED_BEGIN`].
    pub fn begin_queued(
        &mut self,
        options: BeginOptions,
        label: Option<&Arc<str>>,
        queue: Queue,
    ) -> Option<AnswerPlace> {
        self.begin_with_priority(options, label, queue, None)
    }

    /// As [`Session::begin_queued`]. A priority must name the same queue.
    pub fn begin_with_priority(
        &mut self,
        options: BeginOptions,
        label: Option<&Arc<str>>,
        queue: Queue,
        priority: Option<&Priority>,
    ) -> Option<AnswerPlace> {
        let after = After::Queue(queue, priority.cloned().map(Box::new));
        let is_supported = self.features.contains(Features::QUEUED_BEGIN);
        is_supported.then(|| self.requests.begin(options, label, after, 1, &self.limits, self.current.as_ref()))
    }

    /// Checks whether these changes could commit. The server keeps the set for a commit by digest.
    ///
    /// # Errors
    /// As [`Session::commit`].
    pub fn can_commit(&mut self, tx: WritePointer, changes: &ChangeSet) -> Result<AnswerPlace, CommitError> {
        self.check_len(changes)?;
        Ok(self.requests.commit(Op::CanCommit, tx, changes.into(), &self.limits))
    }

    /// Takes checkpoint `number` of a transaction, counted from 1.
    pub fn checkpoint(&mut self, tx: WritePointer, number: u32) -> AnswerPlace {
        self.requests.checkpoint(tx, number, &self.limits)
    }

    /// Commits a transaction.
    ///
    /// # Errors
    /// [`CommitError::ChangeSetTooLarge`] if the set exceeds the server's limit or the frame size. Nothing is sent.
    pub fn commit<'c>(
        &mut self,
        tx: WritePointer,
        submission: impl Into<Submission<'c>>,
    ) -> Result<AnswerPlace, CommitError> {
        let submission = submission.into();
        if let Changes::Given(changes) = submission.changes {
            self.check_len(changes)?;
        }
        Ok(self.requests.commit(Op::Commit, tx, submission, &self.limits))
    }

    fn check_len(&self, changes: &ChangeSet) -> Result<(), CommitError> {
        let body_bytes = self.limits.body_bytes.min(BODY_BYTES_MAX) as usize;
        let overhead = commit_item_bytes(&ChangeSet::default());
        let fit = body_bytes.saturating_sub(overhead) / 8;
        let (len, max) = (changes.len(), fit.min(self.limits.change_ids as usize));
        if len > max {
            return Err(CommitError::ChangeSetTooLarge { len: len as u64, max: max as u64 });
        }
        Ok(())
    }

    /// Aborts a transaction that has no writes in any store.
    pub fn abort(&mut self, tx: WritePointer) -> AnswerPlace {
        self.requests.name(Op::Abort, tx, &self.limits)
    }

    /// As [`Session::abort`], if the reply is not urgent. It causes no log write of its own, and the reply comes a few
    /// milliseconds later.
    pub fn abort_patiently(&mut self, tx: WritePointer) -> AnswerPlace {
        self.requests.name_deferring_sync(Op::Abort, tx, &self.limits)
    }

    /// Invalidates a transaction whose writes may remain.
    pub fn invalidate(&mut self, tx: WritePointer) -> AnswerPlace {
        self.requests.name(Op::Invalidate, tx, &self.limits)
    }

    /// Requests the status of a transaction.
    pub fn status(&mut self, tx: WritePointer) -> AnswerPlace {
        self.requests.name(Op::Status, tx, &self.limits)
    }

    /// Resolves an in-doubt commit. An open transaction becomes invalid.
    pub fn settle(&mut self, tx: WritePointer) -> AnswerPlace {
        self.requests.name(Op::Settle, tx, &self.limits)
    }

    /// Asks for the newest snapshot.
    pub fn snapshot(&mut self) -> AnswerPlace {
        self.requests.snapshot()
    }

    /// Allocates `count` unique, increasing timestamps. They are consecutive, starting at the returned index.
    pub fn timestamps(&mut self, count: u64) -> AnswerPlace {
        self.requests.timestamps(count)
    }

    /// Asks for the server's counters.
    pub fn state(&mut self) -> AnswerPlace {
        self.requests.alone(Op::State, request::state)
    }

    /// Asks which change IDs conflict most.
    pub fn hot_ids(&mut self) -> AnswerPlace {
        self.requests.alone(Op::HotIds, request::hot_ids)
    }

    /// Requests a member's view of its cluster.
    pub fn members(&mut self) -> AnswerPlace {
        self.requests.alone(Op::Members, request::members)
    }

    /// Changes the membership or the leader of a cluster.
    pub fn change_members(&mut self, change: &MembersChange<'_>) -> AnswerPlace {
        self.requests.alone(Op::ChangeMembers, |out, id| request::change_members(out, id, change))
    }

    /// Sends a request about atomic batches.
    pub fn batch(&mut self, asked: &BatchRequest<'_>) -> AnswerPlace {
        self.requests.alone(asked.op(), |out, id| request::batch(out, id, asked))
    }

    /// Asks for one page of a list.
    pub fn list(&mut self, list: &ListRequest) -> AnswerPlace {
        self.requests.alone(Op::List, |out, id| request::list(out, id, list))
    }

    /// Discards all open and invalid transactions of the sequencer with this ID.
    pub fn reset(&mut self, store: SequencerId) -> AnswerPlace {
        self.requests.alone(Op::Reset, |out, id| request::reset(out, id, store))
    }

    /// Removes a transaction from the invalid set. No store may hold its writes.
    pub fn truncate(&mut self, tx: WritePointer) -> AnswerPlace {
        self.requests.name(Op::Truncate, tx, &self.limits)
    }

    /// As [`Session::truncate`], for every invalid transaction below `bound`.
    pub fn truncate_before(&mut self, bound: WritePointer) -> AnswerPlace {
        self.requests.alone(Op::TruncateBefore, |out, id| request::truncate_before(out, id, bound))
    }

    /// Waits until every transaction that is open now has ended.
    pub fn fence(&mut self, timeout_ms: u64) -> AnswerPlace {
        self.requests.alone(Op::Fence, |out, id| request::fence(out, id, timeout_ms))
    }

    /// Asks for a page of an image.
    pub fn image(&mut self, image: ImageRequest) -> AnswerPlace {
        self.requests.alone(Op::Image, |out, id| request::image(out, id, image))
    }

    /// Sends a request about registered stores or the clean bound.
    pub fn store(&mut self, store: StoreRequest<'_>) -> AnswerPlace {
        self.requests.alone(store.op(), |out, id| request::store(out, id, store))
    }

    /// Asks for the registered stores and the bookmarks, which come as the stores of a pruning report.
    pub fn registry(&mut self) -> AnswerPlace {
        self.requests.alone(Op::Pruning, request::registry)
    }

    /// Sends a request to a table server.
    pub(crate) fn table(&mut self, call: &tables::Call<'_>) -> AnswerPlace {
        self.table_request(call.op(), |body| call.put(body))
    }

    /// Sends a commit to a table server, and asks for a spare with this begin.
    pub(crate) fn commit_for_spare(&mut self, commit: &tables::Call<'_>, spare: &tables::Begin<'_>) -> AnswerPlace {
        self.requests
            .alone(AnyOp::CommitForSpare(commit.op()), |out, id| tables::spare::put_request(out, id, spare, commit))
    }

    pub(crate) fn worker(&mut self, call: &tables::jobs::WorkerCall<'_>) -> AnswerPlace {
        self.table_request(TableOp::Worker, |body| call.put(body))
    }

    fn table_request(&mut self, op: TableOp, put: impl FnOnce(&mut Vec<u8>)) -> AnswerPlace {
        self.requests.alone(AnyOp::Table(op), |out, id| {
            let mut frame = op.request(out, id);
            put(frame.body());
            frame.finish();
        })
    }

    /// Asks a table server for its overview.
    pub(crate) fn overview(&mut self) -> AnswerPlace {
        self.requests.alone(AnyOp::Table(TableOp::Overview), |out, id| {
            TableOp::Overview.request(out, id).finish();
        })
    }

    /// Sends a piece of a call to a store of a table server.
    pub(crate) fn store_piece(&mut self, piece: &StorePiece<'_>) -> AnswerPlace {
        self.requests.alone(AnyOp::Table(TableOp::Store), |out, id| {
            let mut frame = TableOp::Store.request(out, id);
            piece.put(frame.body());
            frame.finish();
        })
    }

    /// Asks for the same bytes back.
    pub fn ping(&mut self, bytes: &[u8]) -> AnswerPlace {
        self.requests.alone(Op::Ping, |out, id| request::ping(out, id, bytes))
    }

    /// True if there is anything to send.
    pub fn has_output(&self) -> bool {
        self.requests.has_output()
    }

    /// True if [`Session::take_output`] has not returned this request yet.
    pub fn is_unsent(&self, request: u64) -> bool {
        self.requests.is_unsent(request)
    }

    /// Closes all frames and replaces the contents of `into` with the bytes to send.
    pub fn take_output(&mut self, into: &mut Vec<u8>) {
        self.requests.take_output(into, self.current.as_ref());
    }

    /// Takes bytes that the server sent.
    pub fn receive(&mut self, bytes: &[u8]) {
        self.incoming.extend(bytes);
    }

    /// The receive buffer, for reading directly with [`FrameBuffer::read_from`].
    pub fn incoming(&mut self) -> &mut FrameBuffer {
        &mut self.incoming
    }

    /// True if [`next_answer`](Session::next_answer) has an answer, or an error, without more bytes.
    pub fn has_answer(&self) -> bool {
        let mut frames = self.incoming.frames();
        loop {
            match frames.next() {
                Ok(Some(frame)) if frame.flags & FLAG_MORE != 0 => {}
                Ok(Some(_)) | Err(_) => return true,
                Ok(None) => return false,
            }
        }
    }

    /// The next answer, and the id of the request that it answers; `None` until more bytes come.
    ///
    /// # Errors
    /// If the server broke the protocol. All snapshots are forgotten then, and the connection should be closed.
    #[inline]
    pub fn next_answer(&mut self) -> Result<Option<(u64, Answer<'_>)>, ProtocolError> {
        match self.next_any_answer()? {
            Some((id, AnyAnswer::Plain(answer))) => Ok(Some((id, answer))),
            Some((id, _)) => Err(ProtocolError::NotPlain { id }),
            None => Ok(None),
        }
    }

    /// As [`Session::next_answer`], for a session that also uses feeds.
    ///
    /// # Errors
    /// As [`Session::next_answer`].
    pub fn next_any_answer(&mut self) -> Result<Option<(u64, AnyAnswer<'_>)>, ProtocolError> {
        if !self.gather_parts()? {
            return Ok(None);
        }
        // The answer borrows `incoming` and `parts` while the other fields change.
        let Session { requests, incoming, parts, parts_of, current, limits, features, mismatch } = self;
        let Some(frame) = incoming.next_frame()? else { return Ok(None) };
        let body = match parts_of.take() {
            None => frame.body,
            Some(of) if of == (frame.op, frame.id) => {
                parts.extend_from_slice(frame.body);
                &parts[..]
            }
            Some((_, id)) => return Err(ProtocolError::BrokenParts { id }),
        };
        let (id, op) = (frame.id, frame.op);
        let unknown_flags = || DecodeError::UnknownFlags { what: "reply", flags: u32::from(frame.flags) }.into();
        if let Some(answered) = TableOp::from_u8(op ^ Op::REPLY) {
            let asked = requests.answered(id).ok_or(ProtocolError::UnknownRequest { id, op })?.op;
            check_op(id, asked, op)?;
            let (body, spare) = match (frame.flags, asked) {
                (0, _) => (body, None),
                (FLAG_CHAINED, AnyOp::CommitForSpare(_)) => {
                    tables::spare::split_reply(body).map(|(body, spare)| (body, Some(spare)))?
                }
                _ => return Err(unknown_flags()),
            };
            return Ok(Some((id, AnyAnswer::Table(answered, body, spare))));
        }
        if frame.flags != 0 {
            return Err(unknown_flags());
        }
        if let Some(answered) = FeedOp::of_reply(op) {
            let request = requests.answered(id).ok_or(ProtocolError::UnknownRequest { id, op })?;
            check_op(id, request.op, op)?;
            return Ok(Some((id, feeds::decode(id, answered, body, request.items, &mut requests.greatest_commit)?)));
        }
        let reply = Reply::decode_body(op, body)?;
        let request = match requests.answered(id) {
            Some(request) => request,
            None => match reply {
                Reply::Error(error) if id == 0 => return Ok(Some((0, AnyAnswer::Plain(Answer::Error(error))))),
                _ => return Err(ProtocolError::UnknownRequest { id, op }),
            },
        };
        check_op(id, request.op, op)?;
        let count = |got: usize| check_count(id, request.items, got as u64);
        let mut note_mismatch = |error: &ProtocolError, begun| {
            use DecodeError::{DigestMismatch, WrongBase};
            if matches!(error, ProtocolError::Decode(DigestMismatch { .. } | WrongBase { .. })) {
                *mismatch = Some(Mismatch { request: id, begun });
            }
        };
        let answer = match reply {
            Reply::Hello(hello) => {
                (*limits, *features) = (hello.limits, Features::of_hello_reply(body));
                if current.as_ref().is_some_and(|current| current.id.boot != hello.boot) {
                    *current = None;
                }
                Answer::Hello(hello)
            }
            Reply::Begin(Ok((block, bytes))) => {
                check_count(id, request.items, block.count)?;
                let snapshot = decode_newest(current, bytes, &request, &mut requests.greatest_commit)
                    .inspect_err(|error| note_mismatch(error, Some(block)))?;
                if block.first <= snapshot.read_pointer {
                    let read_pointer = snapshot.read_pointer;
                    return Err(ProtocolError::PointerBelowSnapshot { pointer: block.first, read_pointer });
                }
                check_above(block, request.above, &mut requests.greatest)?;
                Answer::Begun(Ok(Begun { block, snapshot }))
            }
            Reply::Begin(Err(error)) => Answer::Begun(Err(error)),
            Reply::Commit(outcomes) => {
                count(outcomes.len())?;
                let committed = outcomes.clone().flatten().max();
                requests.greatest_commit = requests.greatest_commit.max(committed.unwrap_or_default());
                Answer::Committed(outcomes)
            }
            Reply::Abort(statuses) => count(statuses.len()).map(|()| Answer::Aborted(statuses))?,
            Reply::Invalidate(ended) => count(ended.len()).map(|()| Answer::Invalidated(ended))?,
            Reply::Status(statuses) => count(statuses.len()).map(|()| Answer::Status(statuses))?,
            Reply::Settle(statuses) => count(statuses.len()).map(|()| Answer::Settled(statuses))?,
            Reply::Snapshot(bytes) => Answer::Snapshot(
                decode_newest(current, bytes, &request, &mut requests.greatest_commit)
                    .inspect_err(|error| note_mismatch(error, None))?,
            ),
            Reply::Timestamps(Ok(block)) => {
                check_count(id, request.items, block.count)?;
                check_above(block, request.above, &mut requests.greatest)?;
                Answer::Timestamps(Ok(block))
            }
            Reply::Timestamps(Err(error)) => Answer::Timestamps(Err(error)),
            Reply::State(state) => Answer::State(state),
            Reply::HotIds(hot) => Answer::HotIds(hot),
            Reply::Members(members) => Answer::Members(members),
            Reply::Batch(reply) => Answer::Batch(reply),
            Reply::ChangeMembers(changed) => Answer::MembersChanged(changed),
            Reply::List(listing) => Answer::List(listing),
            Reply::Reset { floor } => Answer::Reset(floor),
            Reply::CanCommit(checks) => count(checks.len()).map(|()| Answer::Checked(checks))?,
            Reply::Checkpoint(pointers) => count(pointers.len()).map(|()| Answer::Checkpoints(pointers))?,
            Reply::Truncate(forgotten) => count(forgotten.len()).map(|()| Answer::Truncated(forgotten))?,
            Reply::TruncateBefore(truncated) => Answer::TruncatedBefore(truncated),
            Reply::Fence(fenced) => Answer::Fenced(fenced),
            Reply::Image(page) => Answer::Image(page),
            Reply::Store(reply) => Answer::Store(reply),
            Reply::Ping(bytes) => Answer::Pong(bytes),
            Reply::Error(error) => Answer::Error(error),
        };
        Ok(Some((id, AnyAnswer::Plain(answer))))
    }

    /// After an error of [`Session::next_answer`]: the reply that caused it, if its request can be repeated on this session.
    pub(crate) fn take_mismatch(&mut self) -> Option<Mismatch> {
        self.mismatch.take()
    }

    /// True if this error of [`Session::next_answer`] is only a second reply to a request. The session can go on.
    pub(crate) fn is_repeated_reply(&self, error: &ProtocolError) -> bool {
        matches!(error, ProtocolError::UnknownRequest { id, .. } if self.requests.was_made(*id))
    }

    /// Collects the leading frames of a multi-frame reply. Returns false until the last frame has arrived.
    fn gather_parts(&mut self) -> Result<bool, ProtocolError> {
        if self.parts_of.is_none() && !self.parts.is_empty() {
            self.parts = Vec::new();
        }
        loop {
            let mut frames = self.incoming.frames();
            let Some(frame) = frames.next()? else { return Ok(false) };
            if frame.flags & FLAG_MORE == 0 {
                return Ok(true);
            }
            let of = (frame.op, frame.id);
            if *self.parts_of.get_or_insert(of) != of || self.parts.len() + frame.body.len() > REPLY_BYTES_MAX {
                return Err(ProtocolError::BrokenParts { id: frame.id });
            }
            self.parts.extend_from_slice(frame.body);
            let taken = frames.taken();
            self.incoming.consume(taken);
        }
    }
}

fn check_op(id: u64, asked: AnyOp, op: u8) -> Result<(), ProtocolError> {
    match asked {
        _ if op == Op::ERROR => Ok(()),
        AnyOp::Plain(asked) if op != asked as u8 | Op::REPLY => Err(ProtocolError::WrongReply { id, asked, op }),
        AnyOp::Feed(asked) if op != asked as u8 | Op::REPLY => Err(ProtocolError::WrongFeedReply { id, op }),
        AnyOp::Table(asked) | AnyOp::CommitForSpare(asked) if op != asked as u8 | Op::REPLY => {
            Err(ProtocolError::WrongTableReply { id, op })
        }
        _ => Ok(()),
    }
}

fn check_count(id: u64, asked: u64, got: u64) -> Result<(), ProtocolError> {
    if asked == got { Ok(()) } else { Err(ProtocolError::WrongCount { id, asked, got }) }
}

/// Checks that pointers increase. Requests that were in flight together may be answered in any order.
fn check_above(block: Block, above: WritePointer, greatest: &mut WritePointer) -> Result<(), ProtocolError> {
    if block.first <= above {
        return Err(ProtocolError::PointerWentBack { pointer: block.first, greatest: above });
    }
    *greatest = (*greatest).max(WritePointer(block.first.0.saturating_add(block.count.saturating_sub(1))));
    Ok(())
}

/// Decodes a snapshot against its request's base, and checks that it includes all commits known at the time of the
/// request. The newest snapshot becomes `current`.
fn decode_newest(
    current: &mut Option<Arc<Snapshot>>,
    bytes: SnapshotBytes<'_>,
    request: &Pending,
    greatest: &mut CommitNumber,
) -> Result<Arc<Snapshot>, ProtocolError> {
    let snapshot = bytes.decode_beside(request.base.as_ref(), current.as_deref()).inspect_err(|_| *current = None)?;
    let (csn, known) = (snapshot.csn, request.holds);
    if csn < known {
        return Err(ProtocolError::SnapshotWentBack { csn, known });
    }
    *greatest = csn.max(*greatest);
    let newest = current
        .as_ref()
        .is_none_or(|current| current.id.boot != snapshot.id.boot || current.id.number < snapshot.id.number);
    if newest {
        *current = Some(Arc::clone(&snapshot));
    }
    Ok(snapshot)
}
