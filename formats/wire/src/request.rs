//! Encoding and decoding of requests. Each function appends one complete frame.

use seriatim_types::feed::FeedId;
use seriatim_types::feed::rows::RowRanges;
use seriatim_types::{
    BeginOptions, ChangeId, ChangeSet, Kind, Priority, RESERVED_IDS_MAX, SnapshotId, Submission, WritePointer,
};

use crate::admin::ImageRequest;
use crate::batches::BatchRequest;
use crate::bytes::{Reader, put_blob, put_text, put_u64, put_varint};
use crate::error::DecodeError;
use crate::feed::{put_option, take_option};
use crate::frame::{
    FLAG_CHAINED, FLAG_DEFER_SYNC, FLAG_PRIORITY, FLAG_QUEUED, FLAG_READS, FLAG_REGISTERED, FLAG_REGISTRY, FLAGS_AT,
    Frame, FrameWriter, Op,
};
use crate::hello::{Hello, SequencerId};
use crate::items::{Checkpoints, CommitItems, Pointers, put_checkpoint_item, put_commit_item};
use crate::members::MembersChange;
use crate::state::ListRequest;
use crate::stores::StoreRequest;
use crate::stores::take_bool;

/// Asks for one or more transactions with the same options, on one snapshot, with consecutive pointers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BeginRequest<'a> {
    /// Options for all of the transactions.
    pub options: BeginOptions,
    /// Number of transactions; at most `block` of the server's [`HelloLimits`](crate::HelloLimits).
    pub count: u32,
    /// A snapshot that the client has, so that the server can send a delta.
    pub base: Option<SnapshotId>,
    /// A label that overrides the session's. Truncated to 64 bytes.
    pub label: Option<&'a str>,
}

/// The queue in which a begin waits until the transaction before it has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Queue {
    /// The hot change ID.
    pub id: ChangeId,
    /// The time after which the begin is answered regardless.
    pub wait_ms: u32,
}

impl Queue {
    /// The queue of a frame that [`Request::decode`] has accepted, if it names one.
    pub fn of(frame: &Frame<'_>) -> Option<Queue> {
        if frame.flags & FLAG_QUEUED == 0 { None } else { Queue::take(&mut Reader(frame.body)).ok() }
    }

    /// The priority of a frame that [`Request::decode`] has accepted, if it has one.
    pub fn priority_of(frame: &Frame<'_>) -> Option<Priority> {
        if frame.flags & FLAG_PRIORITY == 0 {
            return None;
        }
        let reader = &mut Reader(frame.body);
        Queue::take(reader).and_then(|queue| queue.take_priority(frame.flags, reader)).ok()
    }

    fn take(reader: &mut Reader<'_>) -> Result<Queue, DecodeError> {
        Ok(Queue { id: ChangeId(reader.u64()?), wait_ms: reader.varint_u32("time to wait")? })
    }

    fn take_priority(self, flags: u8, reader: &mut Reader<'_>) -> Result<Priority, DecodeError> {
        let mut priority = Priority::new(self.id);
        (priority.age_ms, priority.lease_ms) = (reader.varint_u32("age")?, reader.varint_u32("lease")?);
        let count = reader.varint()?;
        if count > RESERVED_IDS_MAX as u64 {
            return Err(DecodeError::OutOfRange { what: "number of reserved IDs", value: count });
        }
        priority.reserved = reader.words(count)?.iter().map(|id| ChangeId(u64::from_le_bytes(*id))).collect();
        if flags & FLAG_READS != 0 {
            priority.is_reader = take_bool(reader)?;
            let reads = reader.varint()?;
            if reads > count {
                return Err(DecodeError::OutOfRange { what: "number of reserved reads", value: reads });
            }
            priority.reserved_reads = reads as usize;
            priority.reserved_ranges = take_option(reader, take_reserved_ranges)?;
        }
        Ok(priority)
    }
}

fn take_reserved_ranges(reader: &mut Reader<'_>) -> Result<(FeedId, RowRanges), DecodeError> {
    let (feed, bytes) = (FeedId(reader.u64()?), reader.blob()?);
    let malformed = DecodeError::OutOfRange { what: "reserved ranges of this many bytes", value: bytes.len() as u64 };
    Ok((feed, RowRanges::decode(bytes).ok_or(malformed)?))
}

/// A decoded request. Its items are borrowed from the frame.
#[derive(Clone, Debug)]
pub enum Request<'a> {
    /// See [`Op::Hello`].
    Hello(Hello<'a>),
    /// See [`Op::Begin`].
    Begin(BeginRequest<'a>),
    /// See [`Op::Commit`].
    Commit(CommitItems<'a>),
    /// See [`Op::Abort`]. The client asserts that no write of these transactions remains in any store.
    Abort(Pointers<'a>),
    /// See [`Op::Invalidate`].
    Invalidate(Pointers<'a>),
    /// See [`Op::Status`].
    Status(Pointers<'a>),
    /// See [`Op::Settle`].
    Settle(Pointers<'a>),
    /// See [`Op::Snapshot`].
    Snapshot {
        /// A snapshot that the client has.
        base: Option<SnapshotId>,
    },
    /// See [`Op::Timestamps`].
    Timestamps {
        /// Number of timestamps.
        count: u64,
    },
    /// See [`Op::State`].
    State,
    /// See [`Op::List`].
    List(ListRequest),
    /// See [`Op::Reset`].
    Reset {
        /// The sequencer ID. A server with another ID rejects the request.
        store: SequencerId,
    },
    /// See [`Op::Ping`].
    Ping(&'a [u8]),
    /// See [`Op::CanCommit`].
    CanCommit(CommitItems<'a>),
    /// See [`Op::Checkpoint`]: transactions, and which of its checkpoints each asks for, counted from 1.
    Checkpoint(Checkpoints<'a>),
    /// See [`Op::Truncate`]. The client asserts that no write of these transactions remains in any store.
    Truncate(Pointers<'a>),
    /// See [`Op::TruncateBefore`]. The client asserts that no write of these transactions remains in any store.
    TruncateBefore {
        /// The first pointer that is kept.
        bound: WritePointer,
    },
    /// See [`Op::Fence`].
    Fence {
        /// How long to wait.
        timeout_ms: u64,
    },
    /// See [`Op::Image`].
    Image(ImageRequest),
    /// A request about registered stores.
    Store(StoreRequest<'a>),
    /// See [`Op::HotIds`].
    HotIds,
    /// See [`Op::Members`].
    Members,
    /// See [`Op::ChangeMembers`].
    ChangeMembers(MembersChange<'a>),
    /// A request about atomic batches.
    Batch(BatchRequest<'a>),
}

impl<'a> Request<'a> {
    /// Decodes and validates a whole request.
    ///
    /// # Errors
    /// If the operation is unknown or the body is invalid. No item is returned then.
    pub fn decode(frame: &Frame<'a>) -> Result<Request<'a>, DecodeError> {
        let op = Op::from_u8(frame.op).ok_or(DecodeError::UnknownOp(frame.op))?;
        let known = match op {
            Op::Begin if frame.flags & FLAG_QUEUED != 0 => {
                let reads = if frame.flags & FLAG_PRIORITY != 0 { FLAG_READS } else { 0 };
                FLAG_DEFER_SYNC | FLAG_QUEUED | FLAG_PRIORITY | FLAG_REGISTERED | reads
            }
            Op::Begin => FLAG_DEFER_SYNC | FLAG_CHAINED | FLAG_REGISTERED,
            Op::Pruning => FLAG_DEFER_SYNC | FLAG_REGISTRY,
            _ => FLAG_DEFER_SYNC,
        };
        if frame.flags & !known != 0 {
            return Err(DecodeError::UnknownFlags { what: "request", flags: u32::from(frame.flags) });
        }
        let body = frame.body;
        let mut reader = Reader(body);
        let request = match op {
            Op::Hello => return Hello::decode(body).map(Request::Hello),
            Op::Commit => return CommitItems::decode(body).map(Request::Commit),
            Op::Abort => return Pointers::decode(body).map(Request::Abort),
            Op::Invalidate => return Pointers::decode(body).map(Request::Invalidate),
            Op::Status => return Pointers::decode(body).map(Request::Status),
            Op::Settle => return Pointers::decode(body).map(Request::Settle),
            Op::CanCommit => return CommitItems::of_checks(body).map(Request::CanCommit),
            Op::Checkpoint => return Checkpoints::decode(body).map(Request::Checkpoint),
            Op::Truncate => return Pointers::decode(body).map(Request::Truncate),
            Op::List => return ListRequest::decode(body).map(Request::List),
            Op::Ping => return Ok(Request::Ping(body)),
            Op::Begin => {
                if frame.flags & FLAG_QUEUED != 0 {
                    let queue = Queue::take(&mut reader)?;
                    if frame.flags & FLAG_PRIORITY != 0 {
                        queue.take_priority(frame.flags, &mut reader)?;
                    }
                }
                Request::Begin(take_begin(&mut reader)?)
            }
            Op::Snapshot => Request::Snapshot { base: take_base(&mut reader)? },
            Op::Timestamps => Request::Timestamps { count: reader.varint()? },
            Op::State => Request::State,
            Op::HotIds => Request::HotIds,
            Op::Members => Request::Members,
            Op::ChangeMembers => Request::ChangeMembers(MembersChange::take(&mut reader)?),
            Op::Reset => Request::Reset { store: SequencerId(reader.u128()?) },
            Op::TruncateBefore => Request::TruncateBefore { bound: reader.pointer()? },
            Op::Fence => Request::Fence { timeout_ms: reader.varint()? },
            Op::Image => Request::Image(ImageRequest { number: reader.u64()?, offset: reader.varint()? }),
            Op::RegisterStore | Op::RemoveStore | Op::CleanBound | Op::StoreCleaned | Op::Pruning => {
                Request::Store(StoreRequest::take(op, &mut reader)?)
            }
            Op::Record | Op::LeaseBatches | Op::BatchApplied | Op::BatchFailed | Op::ListBatches | Op::ManageBatch => {
                Request::Batch(BatchRequest::take(op, &mut reader)?)
            }
        };
        reader.finish()?;
        Ok(request)
    }
}

const FLAG_LONG: u8 = 1;
const FLAG_DEFERRED: u8 = 2;
const FLAG_DETACHED: u8 = 4;
const FLAG_TIMEOUT: u8 = 8;
const FLAG_BASE: u8 = 16;
const FLAG_LABEL: u8 = 32;

/// Appends a begin.
pub fn begin(out: &mut Vec<u8>, id: u64, request: &BeginRequest<'_>) {
    put_begin(FrameWriter::request(out, Op::Begin, id), request);
}

/// As [`begin`], with [`FLAG_CHAINED`] set.
pub fn chained_begin(out: &mut Vec<u8>, id: u64, request: &BeginRequest<'_>) {
    put_begin(FrameWriter::request(out, Op::Begin, id).with_flags(FLAG_CHAINED), request);
}

/// As [`begin`], with [`FLAG_QUEUED`] set.
pub fn queued_begin(out: &mut Vec<u8>, id: u64, queue: Queue, request: &BeginRequest<'_>) {
    put_begin(queued(out, id, queue, FLAG_QUEUED), request);
}

/// As [`queued_begin`], with [`FLAG_PRIORITY`] set too, and [`FLAG_READS`] if the priority needs that flag. IDs beyond
/// [`RESERVED_IDS_MAX`] are left out.
pub fn priority_begin(out: &mut Vec<u8>, id: u64, wait_ms: u32, priority: &Priority, request: &BeginRequest<'_>) {
    let has_reads = priority.is_reader || priority.reserved_reads > 0 || priority.reserved_ranges.is_some();
    let flags = FLAG_QUEUED | FLAG_PRIORITY | if has_reads { FLAG_READS } else { 0 };
    let mut frame = queued(out, id, Queue { id: priority.queue, wait_ms }, flags);
    let reserved = &priority.reserved[..priority.reserved.len().min(RESERVED_IDS_MAX)];
    for number in [priority.age_ms.into(), priority.lease_ms.into(), reserved.len() as u64] {
        put_varint(frame.body(), number);
    }
    reserved.iter().for_each(|id| put_u64(frame.body(), id.0));
    if has_reads {
        let (writes, _) = priority.reserved_writes_and_reads();
        frame.body().push(priority.is_reader.into());
        put_varint(frame.body(), reserved.len().saturating_sub(writes.len()) as u64);
        put_option(frame.body(), priority.reserved_ranges.as_ref(), |body, (feed, ranges)| {
            put_u64(body, feed.0);
            put_blob(body, ranges.encoded());
        });
    }
    put_begin(frame, request);
}

fn queued(out: &mut Vec<u8>, id: u64, queue: Queue, flags: u8) -> FrameWriter<'_> {
    let mut frame = FrameWriter::request(out, Op::Begin, id).with_flags(flags);
    put_u64(frame.body(), queue.id.0);
    put_varint(frame.body(), queue.wait_ms.into());
    frame
}

/// Appends the begin that `put` encodes, with [`FLAG_REGISTERED`] set.
pub fn registered(out: &mut Vec<u8>, put: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    put(out);
    out[start + FLAGS_AT] |= FLAG_REGISTERED;
}

fn put_begin(mut frame: FrameWriter<'_>, request: &BeginRequest<'_>) {
    let body = frame.body();
    let BeginOptions { kind, timeout_ms, deferred, detached } = request.options;
    let flags = [
        (kind == Kind::Long, FLAG_LONG),
        (deferred, FLAG_DEFERRED),
        (detached, FLAG_DETACHED),
        (timeout_ms.is_some(), FLAG_TIMEOUT),
        (request.base.is_some(), FLAG_BASE),
        (request.label.is_some(), FLAG_LABEL),
    ];
    body.push(flags.iter().filter(|(set, _)| *set).map(|(_, flag)| flag).sum());
    put_varint(body, u64::from(request.count));
    if let Some(timeout_ms) = timeout_ms {
        put_varint(body, timeout_ms);
    }
    if let Some(base) = request.base {
        put_u64(body, base.boot);
        put_varint(body, base.number);
    }
    if let Some(label) = request.label {
        put_text(body, label);
    }
    frame.finish();
}

fn take_begin<'a>(reader: &mut Reader<'a>) -> Result<BeginRequest<'a>, DecodeError> {
    let flags = reader.u8()?;
    if flags & !(FLAG_LONG | FLAG_DEFERRED | FLAG_DETACHED | FLAG_TIMEOUT | FLAG_BASE | FLAG_LABEL) != 0 {
        return Err(DecodeError::UnknownFlags { what: "begin", flags: u32::from(flags) });
    }
    let count = reader.varint_u32("number of transactions")?;
    let timeout_ms = if flags & FLAG_TIMEOUT != 0 { Some(reader.varint()?) } else { None };
    let base =
        if flags & FLAG_BASE != 0 { Some(SnapshotId { boot: reader.u64()?, number: reader.varint()? }) } else { None };
    let label = if flags & FLAG_LABEL != 0 { Some(reader.text("label")?) } else { None };
    let options = BeginOptions {
        kind: if flags & FLAG_LONG != 0 { Kind::Long } else { Kind::Short },
        timeout_ms,
        deferred: flags & FLAG_DEFERRED != 0,
        detached: flags & FLAG_DETACHED != 0,
    };
    Ok(BeginRequest { options, count, base, label })
}

/// Appends a commit of some transactions, answered in their order.
///
/// # Panics
/// If the items are over [`BODY_BYTES_MAX`](crate::BODY_BYTES_MAX); see [`commit_item_bytes`](crate::commit_item_bytes).
pub fn commit<'c, S: Into<Submission<'c>>>(
    out: &mut Vec<u8>,
    id: u64,
    items: impl IntoIterator<Item = (WritePointer, S)>,
) {
    put_items(out, Op::Commit, id, items);
}

/// Appends a request to check whether commits would succeed. Results come in the same order.
///
/// # Panics
/// As [`commit`].
pub fn can_commit<'c>(out: &mut Vec<u8>, id: u64, items: impl IntoIterator<Item = (WritePointer, &'c ChangeSet)>) {
    put_items(out, Op::CanCommit, id, items);
}

fn put_items<'c, S: Into<Submission<'c>>>(
    out: &mut Vec<u8>,
    op: Op,
    id: u64,
    items: impl IntoIterator<Item = (WritePointer, S)>,
) {
    let mut frame = FrameWriter::request(out, op, id);
    for (tx, submission) in items {
        put_commit_item(frame.body(), tx, submission);
    }
    frame.finish();
}

/// Appends a checkpoint request. Each item is a transaction and a checkpoint number, counted from 1.
pub fn checkpoint(out: &mut Vec<u8>, id: u64, items: impl IntoIterator<Item = (WritePointer, u32)>) {
    let mut frame = FrameWriter::request(out, Op::Checkpoint, id);
    for (tx, number) in items {
        put_checkpoint_item(frame.body(), tx, number);
    }
    frame.finish();
}

/// Appends a request to truncate the invalid set below a pointer.
pub fn truncate_before(out: &mut Vec<u8>, id: u64, bound: WritePointer) {
    let mut frame = FrameWriter::request(out, Op::TruncateBefore, id);
    put_u64(frame.body(), bound.0);
    frame.finish();
}

/// Appends a request to wait until all currently open transactions have ended.
pub fn fence(out: &mut Vec<u8>, id: u64, timeout_ms: u64) {
    let mut frame = FrameWriter::request(out, Op::Fence, id);
    put_varint(frame.body(), timeout_ms);
    frame.finish();
}

/// Appends a request for a page of an image.
pub fn image(out: &mut Vec<u8>, id: u64, request: ImageRequest) {
    let mut frame = FrameWriter::request(out, Op::Image, id);
    put_u64(frame.body(), request.number);
    put_varint(frame.body(), request.offset);
    frame.finish();
}

/// Appends a request about registered stores.
pub fn store(out: &mut Vec<u8>, id: u64, request: StoreRequest<'_>) {
    let mut frame = FrameWriter::request(out, request.op(), id);
    request.encode(frame.body());
    frame.finish();
}

/// Appends a request for the registered stores and the bookmarks.
pub fn registry(out: &mut Vec<u8>, id: u64) {
    FrameWriter::request(out, Op::Pruning, id).with_flags(FLAG_REGISTRY).finish();
}

/// Appends a request about batches.
///
/// # Panics
/// If it is over [`BODY_BYTES_MAX`](crate::BODY_BYTES_MAX).
pub fn batch(out: &mut Vec<u8>, id: u64, request: &BatchRequest<'_>) {
    let mut frame = FrameWriter::request(out, request.op(), id);
    request.encode(frame.body());
    frame.finish();
}

/// Appends a request that names transactions: [`Op::Abort`], [`Op::Invalidate`], [`Op::Status`], [`Op::Settle`] or
/// [`Op::Truncate`].
///
/// # Panics
/// If there are more than 2^21 of them, which is what a frame holds.
pub fn pointers(out: &mut Vec<u8>, op: Op, id: u64, pointers: impl IntoIterator<Item = WritePointer>) {
    let mut frame = FrameWriter::request(out, op, id);
    for pointer in pointers {
        put_u64(frame.body(), pointer.0);
    }
    frame.finish();
}

/// As [`with_body`], with [`FLAG_DEFER_SYNC`] set.
pub fn patient_with_body(out: &mut Vec<u8>, op: Op, id: u64, body: &[u8]) {
    let mut frame = FrameWriter::request(out, op, id).patient();
    frame.body().extend_from_slice(body);
    frame.finish();
}

/// Appends a request whose body was built elsewhere.
///
/// # Panics
/// If the body is over [`BODY_BYTES_MAX`](crate::BODY_BYTES_MAX).
pub fn with_body(out: &mut Vec<u8>, op: Op, id: u64, body: &[u8]) {
    let mut frame = FrameWriter::request(out, op, id);
    frame.body().extend_from_slice(body);
    frame.finish();
}

/// Appends a request for the newest snapshot.
pub fn snapshot(out: &mut Vec<u8>, id: u64, base: Option<SnapshotId>) {
    let mut frame = FrameWriter::request(out, Op::Snapshot, id);
    let body = frame.body();
    match base {
        None => body.push(0),
        Some(base) => {
            body.push(1);
            put_u64(body, base.boot);
            put_varint(body, base.number);
        }
    }
    frame.finish();
}

fn take_base(reader: &mut Reader<'_>) -> Result<Option<SnapshotId>, DecodeError> {
    match reader.u8()? {
        0 => Ok(None),
        1 => Ok(Some(SnapshotId { boot: reader.u64()?, number: reader.varint()? })),
        flags => Err(DecodeError::UnknownFlags { what: "snapshot request", flags: u32::from(flags) }),
    }
}

/// Appends a request for `count` unique, increasing numbers.
pub fn timestamps(out: &mut Vec<u8>, id: u64, count: u64) {
    let mut frame = FrameWriter::request(out, Op::Timestamps, id);
    put_varint(frame.body(), count);
    frame.finish();
}

/// Appends a request for the server's counters.
pub fn state(out: &mut Vec<u8>, id: u64) {
    FrameWriter::request(out, Op::State, id).finish();
}

/// Appends a request for the change IDs that conflict most.
pub fn hot_ids(out: &mut Vec<u8>, id: u64) {
    FrameWriter::request(out, Op::HotIds, id).finish();
}

/// Appends a request for the cluster's members.
pub fn members(out: &mut Vec<u8>, id: u64) {
    FrameWriter::request(out, Op::Members, id).finish();
}

/// Appends a change of the members of a cluster.
pub fn change_members(out: &mut Vec<u8>, id: u64, change: &MembersChange<'_>) {
    let mut frame = FrameWriter::request(out, Op::ChangeMembers, id);
    change.encode(frame.body());
    frame.finish();
}

/// Appends a request for one page of a list.
pub fn list(out: &mut Vec<u8>, id: u64, request: &ListRequest) {
    let mut frame = FrameWriter::request(out, Op::List, id);
    request.encode(frame.body());
    frame.finish();
}

/// Appends a request to drop all open and invalid transactions of the sequencer with this ID.
pub fn reset(out: &mut Vec<u8>, id: u64, store: SequencerId) {
    with_body(out, Op::Reset, id, &store.0.to_le_bytes());
}

/// Appends an echo request.
pub fn ping(out: &mut Vec<u8>, id: u64, bytes: &[u8]) {
    with_body(out, Op::Ping, id, bytes);
}
