//! The sending side of a session: batches calls into frames and tracks them until their replies arrive.

use std::sync::Arc;

use rustc_hash::FxHashMap;
use seriatim_types::feed::FeedWrites;
use seriatim_types::{BeginOptions, CommitNumber, Priority, Snapshot, SnapshotId, Submission, WritePointer};
use seriatim_wire::feed::{self, FeedOp};
use seriatim_wire::tables::TableOp;
use seriatim_wire::{
    BODY_BYTES_MAX, BeginRequest, HelloLimits, Op, Queue, commit_item_bytes, put_checkpoint_item, put_commit_item,
    request,
};

/// The maximum number of timestamps in a request that merges several calls.
const TIMESTAMPS_JOINED_MAX: u64 = 1 << 16;

/// The maximum body of a frame that joins several commits; with its header it stays below 64 KiB. The server decides
/// a frame of over 128 KiB in slices with pauses between them, which would throttle a backlog.
const COMMITS_JOINED_BYTES_MAX: usize = 63 << 10;

/// The maximum capacity of a buffer that is kept for reuse.
const KEEP_BYTES: usize = 64 << 10;

/// The position of a call's result: a request ID and an index in the reply.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
pub struct AnswerPlace {
    /// The request ID, as [`Session::next_answer`](crate::Session::next_answer) returns it.
    pub request: u64,
    /// Index among the request's items. For begins and timestamps, the offset from the block's first pointer.
    pub index: u32,
}

/// The operation of any request.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum AnyOp {
    Plain(Op),
    Feed(FeedOp),
    Table(TableOp),
    /// A commit at a table server, whose reply may bring a spare.
    CommitForSpare(TableOp),
}

impl From<Op> for AnyOp {
    fn from(op: Op) -> AnyOp {
        AnyOp::Plain(op)
    }
}

/// A request that was not answered yet.
#[derive(Debug)]
pub(crate) struct Pending {
    pub op: AnyOp,
    pub items: u64,
    /// The base of the snapshot delta in the reply. Each request holds its own base, so a base lives exactly as long as
    /// a request in flight needs it.
    pub base: Option<Arc<Snapshot>>,
    /// The greatest pointer received before the request was sent. New pointers must be greater.
    pub above: WritePointer,
    /// The greatest commit number received before the request was sent. The new snapshot must include it.
    pub holds: CommitNumber,
}

/// The operation of a frame, and whether the server may defer its sync.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct FrameKind {
    op: AnyOp,
    defers_sync: bool,
}

impl FrameKind {
    /// The body size up to which items join a frame. A larger item has a frame of its own.
    fn joined_bytes_max(self, limits: &HelloLimits) -> usize {
        let body_bytes = limits.body_bytes.min(BODY_BYTES_MAX) as usize;
        match self.op {
            AnyOp::Plain(Op::Commit | Op::CanCommit) | AnyOp::Feed(FeedOp::Commit) => {
                body_bytes.min(COMMITS_JOINED_BYTES_MAX)
            }
            // A caller that names many pointers gets one reply for them all.
            _ => body_bytes,
        }
    }
}

impl<O: Into<AnyOp>> From<O> for FrameKind {
    fn from(op: O) -> FrameKind {
        FrameKind { op: op.into(), defers_sync: false }
    }
}

/// A frame that still accepts calls.
#[derive(Debug)]
struct Open {
    id: u64,
    items: u64,
    body: Vec<u8>,
}

impl Open {
    fn add(&mut self) -> AnswerPlace {
        self.items += 1;
        AnswerPlace { request: self.id, index: (self.items - 1) as u32 }
    }
}

/// What a begin waits for.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum After {
    Nothing,
    /// The earlier commits of its connection.
    Commits,
    Queue(Queue, Option<Box<Priority>>),
}

/// A begin request that still accepts calls with the same options and label, which wait for the same.
#[derive(Debug)]
struct OpenBegin {
    id: u64,
    options: BeginOptions,
    label: Option<Arc<str>>,
    after: After,
    is_registered: bool,
    count: u32,
}

/// All unanswered requests: open, ready to send, or sent.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    /// Encoded frames that are ready to send, and their request IDs.
    out: Vec<u8>,
    closed: Vec<u64>,
    /// Open begin frames, one for each combination of options and label.
    begins: Vec<OpenBegin>,
    /// Open frames of commits, checks, checkpoints and pointer lists, at most one of each kind.
    items: Vec<(FrameKind, Open)>,
    snapshot: Option<u64>,
    timestamps: Option<(u64, u64)>,
    pending: FxHashMap<u64, Pending>,
    last_id: u64,
    /// The greatest pointer received.
    pub greatest: WritePointer,
    /// The greatest commit number received, in a commit reply or a snapshot.
    pub greatest_commit: CommitNumber,
    /// The next begins say that their stores are registered.
    pub is_registered: bool,
    /// Buffers for reuse.
    spare: Vec<Vec<u8>>,
}

impl Requests {
    /// Requests that were made and not answered, those in open frames included.
    pub fn in_flight(&self) -> usize {
        self.pending.len()
    }

    /// Removes and returns the request that a reply answers.
    pub fn answered(&mut self, id: u64) -> Option<Pending> {
        self.pending.remove(&id)
    }

    pub fn was_made(&self, id: u64) -> bool {
        (1..=self.last_id).contains(&id)
    }

    /// Queues a request in a frame of its own, which `put` encodes.
    pub fn alone(&mut self, op: impl Into<AnyOp>, put: impl FnOnce(&mut Vec<u8>, u64)) -> AnswerPlace {
        let id = self.register(op, 1);
        put(&mut self.out, id);
        self.closed.push(id);
        AnswerPlace { request: id, index: 0 }
    }

    pub fn begin(
        &mut self,
        options: BeginOptions,
        label: Option<&Arc<str>>,
        after: After,
        count: u32,
        limits: &HelloLimits,
        current: Option<&Arc<Snapshot>>,
    ) -> AnswerPlace {
        let is_registered = self.is_registered;
        let is_same = |open: &OpenBegin| {
            open.is_registered == is_registered
                && open.options == options
                && open.label.as_ref() == label
                && open.after == after
        };
        // Each queued begin has its own turn.
        if let Some(at) = self.begins.iter().position(is_same).filter(|_| !matches!(after, After::Queue(..))) {
            let open = &mut self.begins[at];
            if open.count.checked_add(count).is_some_and(|total| total <= limits.block) {
                let place = AnswerPlace { request: open.id, index: open.count };
                open.count += count;
                return place;
            }
            let open = self.begins.swap_remove(at);
            if after == After::Commits {
                // It has to follow its commits.
                self.close_items();
            }
            self.close_begin(&open, current);
        }
        let id = self.register(Op::Begin, 0);
        self.begins.push(OpenBegin { id, options, label: label.cloned(), after, is_registered, count });
        AnswerPlace { request: id, index: 0 }
    }

    /// Commit, or a check of one.
    pub fn commit(
        &mut self,
        op: Op,
        tx: WritePointer,
        submission: Submission<'_>,
        limits: &HelloLimits,
    ) -> AnswerPlace {
        let bytes = commit_item_bytes(submission);
        self.item(op, bytes, limits, |body| put_commit_item(body, tx, submission))
    }

    pub fn commit_with_writes(
        &mut self,
        tx: WritePointer,
        submission: Submission<'_>,
        writes: &FeedWrites<'_>,
        limits: &HelloLimits,
    ) -> AnswerPlace {
        let bytes = feed::commit_item_bytes(submission, writes);
        self.item(AnyOp::Feed(FeedOp::Commit), bytes, limits, |body| {
            feed::put_commit_item(body, tx, submission, writes)
        })
    }

    pub fn checkpoint(&mut self, tx: WritePointer, number: u32, limits: &HelloLimits) -> AnswerPlace {
        self.item(Op::Checkpoint, 13, limits, |body| put_checkpoint_item(body, tx, number))
    }

    /// Abort, invalidate, status, settle or truncate.
    pub fn name(&mut self, op: Op, tx: WritePointer, limits: &HelloLimits) -> AnswerPlace {
        self.item(op, 8, limits, |body| body.extend_from_slice(&tx.0.to_le_bytes()))
    }

    /// As [`Requests::name`], and the server may defer the sync.
    pub fn name_deferring_sync(&mut self, op: Op, tx: WritePointer, limits: &HelloLimits) -> AnswerPlace {
        let kind = FrameKind { op: op.into(), defers_sync: true };
        self.item(kind, 8, limits, |body| body.extend_from_slice(&tx.0.to_le_bytes()))
    }

    /// Adds an item of at most `bytes` to the open frame of its kind.
    fn item(
        &mut self,
        kind: impl Into<FrameKind>,
        bytes: usize,
        limits: &HelloLimits,
        put: impl FnOnce(&mut Vec<u8>),
    ) -> AnswerPlace {
        let kind = kind.into();
        let at = match self.items.iter().position(|(open, _)| *open == kind) {
            Some(at) if self.items[at].1.body.len() + bytes > kind.joined_bytes_max(limits) => {
                let (kind, open) = self.items.swap_remove(at);
                self.close(kind, open);
                None
            }
            at => at,
        };
        let at = at.unwrap_or_else(|| {
            let open = self.open_frame(kind.op);
            self.items.push((kind, open));
            self.items.len() - 1
        });
        let open = &mut self.items[at].1;
        put(&mut open.body);
        open.add()
    }

    pub fn snapshot(&mut self) -> AnswerPlace {
        let id = match self.snapshot {
            Some(id) => id,
            None => {
                let id = self.register(Op::Snapshot, 1);
                *self.snapshot.insert(id)
            }
        };
        AnswerPlace { request: id, index: 0 }
    }

    pub fn timestamps(&mut self, count: u64) -> AnswerPlace {
        if let Some((id, total)) = &mut self.timestamps
            && count <= TIMESTAMPS_JOINED_MAX - (*total).min(TIMESTAMPS_JOINED_MAX)
        {
            let place = AnswerPlace { request: *id, index: *total as u32 };
            *total += count;
            return place;
        }
        self.close_timestamps();
        let id = self.register(Op::Timestamps, 0);
        self.timestamps = Some((id, count));
        AnswerPlace { request: id, index: 0 }
    }

    pub fn has_output(&self) -> bool {
        !self.out.is_empty()
            || !self.begins.is_empty()
            || !self.items.is_empty()
            || self.snapshot.is_some()
            || self.timestamps.is_some()
    }

    pub fn is_unsent(&self, request: u64) -> bool {
        self.closed.contains(&request)
            || self.begins.iter().any(|open| open.id == request)
            || self.items.iter().any(|(_, open)| open.id == request)
            || self.snapshot == Some(request)
            || self.timestamps.is_some_and(|(id, _)| id == request)
    }

    /// Closes all frames and moves them to `into`. Snapshots are requested as deltas from `current`.
    pub fn take_output(&mut self, into: &mut Vec<u8>, current: Option<&Arc<Snapshot>>) {
        // Requests that free server capacity go first. Begins go last, to get the newest snapshot.
        self.close_items();
        self.close_timestamps();
        if let Some(id) = self.snapshot.take() {
            let base = self.name_base(id, 1, current);
            request::snapshot(&mut self.out, id, base);
        }
        // In the order of the calls, which is their order in a queue.
        let mut begins = std::mem::take(&mut self.begins);
        begins.drain(..).for_each(|open| self.close_begin(&open, current));
        self.begins = begins;
        self.closed.clear();
        into.clear();
        std::mem::swap(into, &mut self.out);
    }

    /// Registers a request and returns its ID.
    fn register(&mut self, op: impl Into<AnyOp>, items: u64) -> u64 {
        let op = op.into();
        self.last_id += 1;
        self.pending
            .insert(self.last_id, Pending { op, items, base: None, above: WritePointer(0), holds: CommitNumber(0) });
        self.last_id
    }

    fn open_frame(&mut self, op: AnyOp) -> Open {
        Open { id: self.register(op, 0), items: 0, body: self.spare.pop().unwrap_or_default() }
    }

    fn close_items(&mut self) {
        while let Some((kind, open)) = self.items.pop() {
            self.close(kind, open);
        }
    }

    fn close(&mut self, kind: FrameKind, mut open: Open) {
        self.set_items(open.id, open.items);
        match kind.op {
            AnyOp::Plain(op) if kind.defers_sync => request::patient_with_body(&mut self.out, op, open.id, &open.body),
            AnyOp::Plain(op) => request::with_body(&mut self.out, op, open.id, &open.body),
            AnyOp::Feed(op) => feed::with_body(&mut self.out, op, open.id, &open.body),
            AnyOp::Table(_) | AnyOp::CommitForSpare(_) => unreachable!("a request about tables has a frame of its own"),
        }
        self.closed.push(open.id);
        if open.body.capacity() <= KEEP_BYTES && self.spare.len() < 8 {
            open.body.clear();
            self.spare.push(open.body);
        }
    }

    fn close_begin(&mut self, open: &OpenBegin, current: Option<&Arc<Snapshot>>) {
        let OpenBegin { id, options, ref label, ref after, is_registered, count } = *open;
        let base = self.name_base(id, u64::from(count), current);
        self.expect_above(id);
        let begin = BeginRequest { options, count, base, label: label.as_deref() };
        let put = |out: &mut Vec<u8>| match after {
            After::Nothing => request::begin(out, id, &begin),
            After::Commits => request::chained_begin(out, id, &begin),
            After::Queue(queue, None) => request::queued_begin(out, id, *queue, &begin),
            After::Queue(queue, Some(priority)) => request::priority_begin(out, id, queue.wait_ms, priority, &begin),
        };
        if is_registered {
            request::registered(&mut self.out, put)
        } else {
            put(&mut self.out)
        }
        self.closed.push(id);
    }

    fn close_timestamps(&mut self) {
        if let Some((id, count)) = self.timestamps.take() {
            self.set_items(id, count);
            self.expect_above(id);
            request::timestamps(&mut self.out, id, count);
            self.closed.push(id);
        }
    }

    fn expect_above(&mut self, id: u64) {
        if let Some(pending) = self.pending.get_mut(&id) {
            pending.above = self.greatest;
        }
    }

    fn set_items(&mut self, id: u64, items: u64) {
        if let Some(pending) = self.pending.get_mut(&id) {
            pending.items = items;
        }
    }

    /// Makes `current` the delta base of a request, and holds it until the reply arrives.
    fn name_base(&mut self, id: u64, items: u64, current: Option<&Arc<Snapshot>>) -> Option<SnapshotId> {
        let pending = self.pending.get_mut(&id)?;
        pending.items = items;
        pending.holds = self.greatest_commit;
        pending.base = current.cloned();
        pending.base.as_ref().map(|base| base.id)
    }
}
