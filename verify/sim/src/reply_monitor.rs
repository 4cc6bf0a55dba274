//! Decodes the traffic of one connection to match replies with requests and to count rare states.
//!
//! It checks that a begin, like any other query, is answered in the turn that reads it, whatever the disk does. A
//! chained begin is exempt, and so is a queued one once it waits in its queue, and one with a long timeout.

use seriatim_core::event::take_varint;
use seriatim_core::{BeginOptions, Kind, WritePointer};
use seriatim_wire::{BODY_BYTES_MAX, FLAG_CHAINED, FrameBuffer, Op, Queue, Reply, Request, SnapshotBytes};

/// Turns after which an immediate reply is overdue, unless its request is queued behind a scan.
const OVERDUE_TURNS: u64 = 2;

/// Operations that never wait for the disk.
const IMMEDIATE: [Op; 5] = [Op::Begin, Op::Snapshot, Op::Timestamps, Op::Status, Op::State];
/// Operations that scan all open or invalid transactions. Each turn runs one scan; later requests on its connection
/// wait.
const SCANS: [Op; 3] = [Op::List, Op::Image, Op::TruncateBefore];

/// The monitor of one connection.
pub(crate) struct ReplyMonitor {
    /// The default timeout of SHORT transactions.
    timeout_ms: u64,
    requests: FrameBuffer,
    replies: FrameBuffer,
    /// Bytes that were already decoded here but that the socket did not accept.
    ahead: usize,
    /// Unanswered requests, in order.
    pending: Vec<PendingRequest>,
    /// The IDs of the unanswered queued begins.
    queued: Vec<u64>,
    /// Their traffic, until the network takes it.
    pub queue_traffic: Vec<QueueTraffic>,
}

/// What a connection's traffic shows of a queued begin, by its request ID.
pub(crate) enum QueueTraffic {
    Read(u64, Queue),
    /// A begin with priority was read.
    Priority,
    /// With its transaction, unless it was refused.
    Answered(u64, Option<WritePointer>),
    /// The server has closed the connection, or has announced that it will.
    Ended,
}

/// An unanswered query or scan.
#[derive(Clone, Copy)]
pub(crate) struct PendingRequest {
    pub id: u64,
    pub op: u8,
    /// The turn it was read in.
    since: u64,
    /// The request names a base snapshot.
    has_base: bool,
    /// For a scan: the number of turns that it may wait for other scans.
    scans: u64,
}

/// Counts of rare states that only the traffic shows.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct TrafficCounts {
    /// Full snapshots sent although the client had named a base.
    pub whole_with_base: u64,
    pub deltas: u64,
    /// Deltas with a digest.
    pub digests: u64,
    /// Reads that ended within a frame.
    pub partial_reads: u64,
}

impl ReplyMonitor {
    pub fn new(timeout_ms: u64) -> ReplyMonitor {
        ReplyMonitor {
            timeout_ms,
            requests: FrameBuffer::new(BODY_BYTES_MAX),
            replies: FrameBuffer::new(BODY_BYTES_MAX),
            ahead: 0,
            pending: Vec::new(),
            queued: Vec::new(),
            queue_traffic: Vec::new(),
        }
    }

    /// Number of pending scans.
    pub fn scans(&self) -> u64 {
        self.pending.iter().filter(|pending| pending.is_scan()).count() as u64
    }

    /// Records bytes that the server read in `turn`. `scans` is the number of pending scans on all `connections`.
    pub fn on_read(&mut self, bytes: &[u8], turn: u64, scans: u64, connections: u64, seen: &mut TrafficCounts) {
        self.requests.extend(bytes);
        let mut mine = self.scans();
        while let Ok(Some(frame)) = self.requests.next_frame() {
            if frame.flags & FLAG_CHAINED != 0 || !IMMEDIATE.iter().chain(&SCANS).any(|op| *op as u8 == frame.op) {
                continue;
            }
            let has_base = match Request::decode(&frame) {
                Ok(Request::Begin(begin)) => {
                    if let Some(queue) = Queue::of(&frame) {
                        self.queued.push(frame.id);
                        self.queue_traffic.extend(Queue::priority_of(&frame).map(|_| QueueTraffic::Priority));
                        self.queue_traffic.push(QueueTraffic::Read(frame.id, queue));
                    }
                    let BeginOptions { kind, timeout_ms, .. } = begin.options;
                    if timeout_ms.map_or(kind == Kind::Long, |ms| ms == 0 || ms > self.timeout_ms) {
                        continue;
                    }
                    begin.base.is_some()
                }
                Ok(Request::Snapshot { base }) => base.is_some(),
                _ => false,
            };
            let mut pending = PendingRequest { id: frame.id, op: frame.op, since: turn, has_base, scans: 0 };
            if pending.is_scan() {
                mine += 1;
                // The scans already pending, and one from each other connection for each scan of this connection.
                pending.scans = scans + mine * connections;
            }
            self.pending.push(pending);
        }
        seen.partial_reads += u64::from(!self.requests.is_empty());
    }

    /// Records a write of which the socket accepted `taken` bytes. The server will write the rest again.
    pub fn on_write(&mut self, offered: &[u8], taken: usize, seen: &mut TrafficCounts) {
        self.replies.extend(&offered[self.ahead..]);
        self.ahead = offered.len() - taken;
        while let Ok(Some(frame)) = self.replies.next_frame() {
            if frame.id == 0 {
                self.queue_traffic.push(QueueTraffic::Ended);
            } else if self.queued.extract_if(.., |id| *id == frame.id).count() > 0 {
                let tx =
                    if let Ok(Reply::Begin(Ok((block, _)))) = Reply::decode(&frame) { Some(block.first) } else { None };
                self.queue_traffic.push(QueueTraffic::Answered(frame.id, tx));
            }
            let Some(index) = self.pending.iter().position(|pending| pending.id == frame.id) else { continue };
            let pending = self.pending.remove(index);
            if let Ok(Reply::Begin(Ok((_, bytes))) | Reply::Snapshot(bytes)) = Reply::decode(&frame) {
                seen.snapshot(&bytes, pending.has_base);
            }
        }
    }

    /// Lets a request wait.
    pub fn excuse(&mut self, id: u64) {
        self.pending.retain(|pending| pending.id != id);
    }

    /// Lets all pending requests count as read in `turn`.
    pub fn restart_waits(&mut self, turn: u64) {
        for pending in &mut self.pending {
            pending.since = turn;
        }
    }

    /// A request that should have been answered by `turn`. A scan may wait only for other scans; requests behind it are
    /// exempt.
    pub fn overdue(&self, turn: u64) -> Option<PendingRequest> {
        let checked = match self.pending.iter().position(PendingRequest::is_scan) {
            None => self.pending.len(),
            // This reply waits for the disk, so the traffic does not show when the scan ran.
            Some(index) if self.pending[index].op == Op::TruncateBefore as u8 => index,
            Some(index) => index + 1,
        };
        self.pending[..checked].iter().find(|pending| pending.since + OVERDUE_TURNS + pending.scans < turn).copied()
    }
}

impl PendingRequest {
    fn is_scan(&self) -> bool {
        SCANS.iter().any(|scan| *scan as u8 == self.op)
    }
}

impl TrafficCounts {
    fn snapshot(&mut self, bytes: &SnapshotBytes<'_>, had_base: bool) {
        if bytes.is_whole() {
            self.whole_with_base += u64::from(had_base);
        } else if !bytes.is_unchanged() {
            self.deltas += 1;
            self.digests += u64::from(has_digest(bytes.0));
        }
    }
}

/// A delta starts with a tag byte, its number, the distance from its base, and flags. The first flag announces a
/// digest.
fn has_digest(bytes: &[u8]) -> bool {
    let mut rest = &bytes[1..];
    let skipped = take_varint(&mut rest).and_then(|_| take_varint(&mut rest));
    skipped.is_ok() && rest.first().is_some_and(|flags| flags & 1 != 0)
}
