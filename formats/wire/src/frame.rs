//! Frames: a 16-byte header, followed by a body whose format depends on the operation.
//!
//! ```text
//!  0        4     5      6          8            16
//! ┌────────┬─────┬──────┬──────────┬────────────┬──────────┐
//! │ len u32│op u8│flags │ zero u16 │ request ID │ body …   │   len counts the body alone
//! └────────┴─────┴──────┴──────────┴────────────┴──────────┘
//! ```

use crate::constants::{BODY_BYTES_MAX, HEADER_BYTES};
use crate::error::DecodeError;

/// Offset of the flags in a header.
pub(crate) const FLAGS_AT: usize = 5;

/// Reply flag: the reply continues in the next frame. A snapshot with millions of exclusions needs several frames.
pub const FLAG_MORE: u8 = 1;
/// Request flag: the reply is not urgent. The change is logged with the next urgent record, or after a short delay.
pub const FLAG_DEFER_SYNC: u8 = 1;
/// Request flag of a begin: it is decided once the commits before it on its connection are durable, and sees them.
/// Requires [`Features::CHAINED_BEGIN`](crate::Features::CHAINED_BEGIN). At a table server it marks a [spare](crate::tables::spare).
pub const FLAG_CHAINED: u8 = 2;
/// Request flag of a begin: its body starts with a [`Queue`](crate::Queue), in which it waits. Requires
/// [`Features::QUEUED_BEGIN`](crate::Features::QUEUED_BEGIN).
pub const FLAG_QUEUED: u8 = 4;
/// Request flag of [`Op::Pruning`]: the reply lists stores and bookmarks, and nothing else. Requires
/// [`Features::BOOKMARKS`](crate::Features::BOOKMARKS).
pub const FLAG_REGISTRY: u8 = 8;
/// Request flag of a begin: every store that its transactions write to is registered before they do. Requires
/// [`Features::REGISTERED_BEGIN`](crate::Features::REGISTERED_BEGIN).
pub const FLAG_REGISTERED: u8 = 16;
/// Request flag of a queued begin: a [`Priority`](seriatim_types::Priority) follows its queue. Requires
/// [`Features::PRIORITY`](crate::Features::PRIORITY).
pub const FLAG_PRIORITY: u8 = 32;
/// Request flag of a begin with priority: the priority also says what the transaction only reads. Requires
/// [`Features::QUEUED_READS`](crate::Features::QUEUED_READS).
pub const FLAG_READS: u8 = 64;

/// A request's operation. A reply carries the same code with the highest bit set.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
#[repr(u8)]
pub enum Op {
    /// The handshake: the first request of a connection, sent once.
    Hello = 1,
    /// Begins transactions.
    Begin = 2,
    /// Commits transactions.
    Commit = 3,
    /// Ends transactions whose writes were rolled back.
    Abort = 4,
    /// Ends transactions whose writes may remain in stores.
    Invalidate = 5,
    /// Returns the status of transactions.
    Status = 6,
    /// Resolves in-doubt commits.
    Settle = 7,
    /// Returns the newest snapshot without beginning a transaction.
    Snapshot = 8,
    /// Allocates unique, increasing numbers.
    Timestamps = 9,
    /// Returns the server's counters.
    State = 10,
    /// Lists open or invalid transactions.
    List = 11,
    /// Drops all open and invalid transactions.
    Reset = 12,
    /// Echoes the body.
    Ping = 13,
    /// Checks whether commits would succeed, and keeps their change sets.
    CanCommit = 14,
    /// Takes further write pointers.
    Checkpoint = 15,
    /// Removes the given transactions from the invalid set.
    Truncate = 16,
    /// Removes all transactions below a pointer from the invalid set.
    TruncateBefore = 17,
    /// Waits until all currently open transactions have ended.
    Fence = 18,
    /// Reads the published state, page by page.
    Image = 19,
    /// Registers a store, which then reports its cleanup progress.
    RegisterStore = 20,
    /// Unregisters a store.
    RemoveStore = 21,
    /// Returns the clean bound and the visibility bound.
    CleanBound = 22,
    /// Reports that a store has no invalid versions up to a pointer.
    StoreCleaned = 23,
    /// Reports what blocks pruning of the invalid set.
    Pruning = 24,
    /// Returns the change IDs with the most conflicts.
    HotIds = 25,
    /// Returns a member's view of its cluster.
    Members = 26,
    /// Changes the membership or transfers leadership.
    ChangeMembers = 27,
    /// Records a transaction with its writes as an atomic batch.
    Record = 28,
    /// Leases atomic batches to an applier.
    LeaseBatches = 29,
    /// Reports that parts of a batch are durably applied.
    BatchApplied = 30,
    /// Gives up the lease on a batch that could not be applied.
    BatchFailed = 31,
    /// Lists uncommitted batches.
    ListBatches = 32,
    /// Quarantines, retries or discards a batch.
    ManageBatch = 33,
}

const OPS: [Op; 33] = [
    Op::Hello,
    Op::Begin,
    Op::Commit,
    Op::Abort,
    Op::Invalidate,
    Op::Status,
    Op::Settle,
    Op::Snapshot,
    Op::Timestamps,
    Op::State,
    Op::List,
    Op::Reset,
    Op::Ping,
    Op::CanCommit,
    Op::Checkpoint,
    Op::Truncate,
    Op::TruncateBefore,
    Op::Fence,
    Op::Image,
    Op::RegisterStore,
    Op::RemoveStore,
    Op::CleanBound,
    Op::StoreCleaned,
    Op::Pruning,
    Op::HotIds,
    Op::Members,
    Op::ChangeMembers,
    Op::Record,
    Op::LeaseBatches,
    Op::BatchApplied,
    Op::BatchFailed,
    Op::ListBatches,
    Op::ManageBatch,
];

impl Op {
    /// The bit that marks a reply.
    pub const REPLY: u8 = 0x80;

    /// Op of an error frame, which may be the reply to any request.
    pub const ERROR: u8 = 0xff;

    /// The op with this number.
    pub fn from_u8(code: u8) -> Option<Op> {
        OPS.get(usize::from(code).wrapping_sub(1)).copied()
    }
}

/// An operation on feeds. A reply carries the same code with [`Op::REPLY`] set.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Hash)]
#[non_exhaustive]
#[repr(u8)]
pub enum FeedOp {
    /// Commits transactions with their writes.
    Commit = 34,
    /// Any [`FeedRequest`](seriatim_types::feed::FeedRequest).
    Request = 35,
}

impl FeedOp {
    /// The operation of a request with this code.
    #[inline]
    pub fn from_u8(code: u8) -> Option<FeedOp> {
        [FeedOp::Commit, FeedOp::Request].into_iter().find(|op| *op as u8 == code)
    }

    /// The operation that a reply with this code answers.
    #[inline]
    pub fn of_reply(code: u8) -> Option<FeedOp> {
        FeedOp::from_u8(code ^ Op::REPLY)
    }
}

/// A frame, borrowed from its buffer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Frame<'a> {
    /// See [`Op`]; a reply's with [`Op::REPLY`], an error's [`Op::ERROR`].
    pub op: u8,
    /// Replies: [`FLAG_MORE`]. Requests: [`FLAG_DEFER_SYNC`], [`FLAG_CHAINED`].
    pub flags: u8,
    /// Chosen by the client, echoed by the server.
    pub id: u64,
    /// The bytes after the header.
    pub body: &'a [u8],
}

/// Splits a byte slice into complete frames.
#[derive(Clone, Debug)]
pub struct Frames<'a> {
    rest: &'a [u8],
    taken: usize,
    body_max: u32,
}

impl<'a> Frames<'a> {
    /// Frames whose bodies hold at most `body_max` bytes.
    pub fn new(bytes: &'a [u8], body_max: u32) -> Frames<'a> {
        Frames { rest: bytes, taken: 0, body_max }
    }

    /// Sets the body size limit for later frames.
    pub fn allow(&mut self, body_max: u32) {
        self.body_max = body_max;
    }

    /// Bytes of the frames taken so far.
    pub fn taken(&self) -> usize {
        self.taken
    }

    /// The next frame; `None` until more bytes arrive.
    ///
    /// # Errors
    /// If a header is invalid. The next frame boundary is then unknown, and the connection must close.
    #[expect(clippy::should_implement_trait, reason = "an error ends the walk, which an iterator cannot say")]
    pub fn next(&mut self) -> Result<Option<Frame<'a>>, DecodeError> {
        let Some((header, rest)) = self.rest.split_first_chunk::<HEADER_BYTES>() else { return Ok(None) };
        let [l0, l1, l2, l3, op, flags, z0, z1, id @ ..] = *header;
        let len = u32::from_le_bytes([l0, l1, l2, l3]);
        if len > self.body_max {
            return Err(DecodeError::FrameTooLarge { len: u64::from(len), max: u64::from(self.body_max) });
        }
        let reserved = u16::from_le_bytes([z0, z1]);
        if reserved != 0 {
            return Err(DecodeError::UnknownFlags { what: "header", flags: u32::from(reserved) });
        }
        let Some((body, rest)) = rest.split_at_checked(len as usize) else { return Ok(None) };
        self.rest = rest;
        self.taken += HEADER_BYTES + body.len();
        Ok(Some(Frame { op, flags, id: u64::from_le_bytes(id), body }))
    }
}

/// Appends one frame: opened with its header, filled through [`FrameWriter::body`], closed by [`FrameWriter::finish`].
#[must_use = "a frame that is not finished has no length"]
#[derive(Debug)]
pub struct FrameWriter<'o> {
    out: &'o mut Vec<u8>,
    start: usize,
}

impl<'o> FrameWriter<'o> {
    /// Opens a request. Its body may not pass [`BODY_BYTES_MAX`].
    pub fn request(out: &'o mut Vec<u8>, op: Op, id: u64) -> FrameWriter<'o> {
        FrameWriter::open(out, op as u8, id)
    }

    /// As [`FrameWriter::request`], for an operation on feeds.
    pub fn feed_request(out: &'o mut Vec<u8>, op: FeedOp, id: u64) -> FrameWriter<'o> {
        FrameWriter::open(out, op as u8, id)
    }

    /// Sets [`FLAG_DEFER_SYNC`]: the reply is not urgent.
    pub fn patient(self) -> FrameWriter<'o> {
        self.with_flags(FLAG_DEFER_SYNC)
    }

    pub(crate) fn with_flags(self, flags: u8) -> FrameWriter<'o> {
        self.out[self.start + FLAGS_AT] = flags;
        self
    }

    /// Opens the reply to a request. A body over [`BODY_BYTES_MAX`] goes out in parts.
    pub fn reply(out: &'o mut Vec<u8>, op: Op, id: u64) -> FrameWriter<'o> {
        FrameWriter::open(out, op as u8 | Op::REPLY, id)
    }

    pub(crate) fn feed_reply(out: &'o mut Vec<u8>, op: FeedOp, id: u64) -> FrameWriter<'o> {
        FrameWriter::open(out, op as u8 | Op::REPLY, id)
    }

    pub(crate) fn error(out: &'o mut Vec<u8>, id: u64) -> FrameWriter<'o> {
        FrameWriter::open(out, Op::ERROR, id)
    }

    pub(crate) fn open(out: &'o mut Vec<u8>, op: u8, id: u64) -> FrameWriter<'o> {
        let start = out.len();
        let [i0, i1, i2, i3, i4, i5, i6, i7] = id.to_le_bytes();
        out.extend_from_slice(&[0, 0, 0, 0, op, 0, 0, 0, i0, i1, i2, i3, i4, i5, i6, i7]);
        FrameWriter { out, start }
    }

    /// Opens the only frame in `out` again, so that its body can grow.
    pub(crate) fn reopen(out: &'o mut Vec<u8>) -> FrameWriter<'o> {
        let len = out.first_chunk().map(|len| u32::from_le_bytes(*len) as usize);
        assert_eq!(len, out.len().checked_sub(HEADER_BYTES), "the buffer has more than one frame");
        FrameWriter { out, start: 0 }
    }

    /// The output buffer. The caller may only append to it.
    #[inline]
    pub fn body(&mut self) -> &mut Vec<u8> {
        self.out
    }

    /// Writes the length.
    ///
    /// # Panics
    /// If a request's body exceeds [`BODY_BYTES_MAX`]. The caller must track the size.
    pub fn finish(self) {
        finish(self.out, self.start, BODY_BYTES_MAX as usize);
    }
}

/// Writes the length of the frame that starts at `start` and ends where `out` ends, or cuts it into parts.
fn finish(out: &mut Vec<u8>, start: usize, body_max: usize) {
    let body = start + HEADER_BYTES;
    let len = out.len() - body;
    if len <= body_max {
        out[start..start + 4].copy_from_slice(&(len as u32).to_le_bytes());
        return;
    }
    assert!(out[start + 4] & Op::REPLY != 0, "a request of {len} bytes is over the limit of {body_max}");
    let header: [u8; HEADER_BYTES] = out[start..body].try_into().expect("a header's length");
    let parts = len.div_ceil(body_max);
    out.resize(out.len() + (parts - 1) * HEADER_BYTES, 0);
    // From the last part to the first, so that none is overwritten before it has moved.
    for part in (0..parts).rev() {
        let part_len = body_max.min(len - part * body_max);
        let from = body + part * body_max;
        let to = from + part * HEADER_BYTES;
        out.copy_within(from..from + part_len, to);
        let mut header = header;
        header[..4].copy_from_slice(&(part_len as u32).to_le_bytes());
        header[FLAGS_AT] = if part + 1 < parts { FLAG_MORE } else { 0 };
        out[to - HEADER_BYTES..to].copy_from_slice(&header);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ops_are_numbered_as_they_are_listed() {
        for op in OPS {
            assert_eq!(Op::from_u8(op as u8), Some(op));
        }
        assert_eq!(Op::from_u8(0), None);
        assert_eq!(Op::from_u8(OPS.len() as u8 + 1), None);
    }

    #[test]
    fn oversized_reply_splits_and_rejoins() {
        for body_len in 0..70usize {
            let content: Vec<u8> = (0..body_len as u8).collect();
            let mut out = vec![0xee; 3];
            FrameWriter::reply(&mut out, Op::Snapshot, 77).body().extend_from_slice(&content);
            finish(&mut out, 3, 16);
            let mut frames = Frames::new(&out[3..], 16);
            let (mut joined, mut last) = (Vec::new(), FLAG_MORE);
            while let Some(frame) = frames.next().unwrap() {
                assert_eq!((frame.op, frame.id, last), (Op::Snapshot as u8 | Op::REPLY, 77, FLAG_MORE));
                joined.extend_from_slice(frame.body);
                last = frame.flags;
            }
            assert_eq!((joined, last, frames.taken()), (content, 0, out.len() - 3));
        }
    }

    #[test]
    #[should_panic(expected = "a request of 17 bytes is over the limit of 16")]
    fn a_request_is_never_cut_into_parts() {
        let mut out = Vec::new();
        FrameWriter::request(&mut out, Op::Ping, 1).body().extend_from_slice(&[0; 17]);
        finish(&mut out, 0, 16);
    }

    #[test]
    fn a_header_is_checked_before_its_body_has_come() {
        let mut header = [0u8; HEADER_BYTES];
        header[..4].copy_from_slice(&1001u32.to_le_bytes());
        assert_eq!(Frames::new(&header, 1000).next(), Err(DecodeError::FrameTooLarge { len: 1001, max: 1000 }));
        header[..4].copy_from_slice(&1000u32.to_le_bytes());
        assert_eq!(Frames::new(&header, 1000).next(), Ok(None));
        header[7] = 1;
        assert_eq!(Frames::new(&header, 1000).next(), Err(DecodeError::UnknownFlags { what: "header", flags: 0x100 }));
    }
}
