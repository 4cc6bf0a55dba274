//! Decodes the traffic of one connection to match replies with requests and to count rare states.
//!
//! It checks that a begin, like any other query, is answered in the turn that reads it, whatever the disk does.

use seriatim_core::event::take_varint;
use seriatim_wire::{BODY_BYTES_MAX, FrameBuffer, Op, Reply, Request, SnapshotBytes};

/// Turns after which an immediate reply is overdue, unless its request is queued behind a scan.
const OVERDUE_TURNS: u64 = 2;

/// Operations that never wait for the disk.
const AT_ONCE: [Op; 5] = [Op::Begin, Op::Snapshot, Op::Timestamps, Op::Status, Op::State];
/// Operations that scan all open or invalid transactions. Each turn runs one scan; later requests on its connection
/// wait.
const WALKS: [Op; 3] = [Op::List, Op::Image, Op::TruncateBefore];

/// The monitor of one connection.
pub(crate) struct Overheard {
    asked: FrameBuffer,
    answered: FrameBuffer,
    /// Bytes that were already decoded here but that the socket did not accept.
    ahead: usize,
    /// Unanswered requests, in order.
    owed: Vec<Owed>,
}

/// An unanswered query or scan.
#[derive(Clone, Copy)]
pub(crate) struct Owed {
    pub id: u64,
    pub op: u8,
    /// The turn it was read in.
    since: u64,
    /// The request names a base snapshot.
    has_base: bool,
    /// For a scan: the number of turns that it may wait for other scans.
    walks: u64,
}

/// Counts of rare states that only the traffic shows.
#[derive(Clone, Copy, Default, Debug)]
pub(crate) struct SeenOnWire {
    /// Full snapshots sent although the client had named a base.
    pub whole_with_base: u64,
    pub differences: u64,
    /// Deltas with a digest.
    pub digests: u64,
    /// Reads that ended within a frame.
    pub partial_reads: u64,
}

impl Overheard {
    pub fn new() -> Overheard {
        Overheard {
            asked: FrameBuffer::new(BODY_BYTES_MAX),
            answered: FrameBuffer::new(BODY_BYTES_MAX),
            ahead: 0,
            owed: Vec::new(),
        }
    }

    /// Number of pending scans.
    pub fn walks(&self) -> u64 {
        self.owed.iter().filter(|owed| owed.is_walk()).count() as u64
    }

    /// Records bytes that the server read in `turn`. `walks` is the number of pending scans on all `connections`.
    pub fn ask(&mut self, bytes: &[u8], turn: u64, walks: u64, connections: u64, seen: &mut SeenOnWire) {
        self.asked.extend(bytes);
        let mut mine = self.walks();
        while let Ok(Some(frame)) = self.asked.next_frame() {
            if !AT_ONCE.iter().chain(&WALKS).any(|op| *op as u8 == frame.op) {
                continue;
            }
            let has_base = match Request::decode(&frame) {
                Ok(Request::Begin(begin)) => begin.base.is_some(),
                Ok(Request::Snapshot { base }) => base.is_some(),
                _ => false,
            };
            let mut owed = Owed { id: frame.id, op: frame.op, since: turn, has_base, walks: 0 };
            if owed.is_walk() {
                mine += 1;
                // The scans already pending, and one from each other connection for each scan of this connection.
                owed.walks = walks + mine * connections;
            }
            self.owed.push(owed);
        }
        seen.partial_reads += u64::from(!self.asked.is_empty());
    }

    /// Records a write of which the socket accepted `taken` bytes. The server will write the rest again.
    pub fn answer(&mut self, offered: &[u8], taken: usize, seen: &mut SeenOnWire) {
        self.answered.extend(&offered[self.ahead..]);
        self.ahead = offered.len() - taken;
        while let Ok(Some(frame)) = self.answered.next_frame() {
            let Some(place) = self.owed.iter().position(|owed| owed.id == frame.id) else { continue };
            let owed = self.owed.remove(place);
            if let Ok(Reply::Begin(Ok((_, bytes))) | Reply::Snapshot(bytes)) = Reply::decode(&frame) {
                seen.snapshot(&bytes, owed.has_base);
            }
        }
    }

    /// A request that should have been answered by `turn`. A scan may wait only for other scans; requests behind it are
    /// exempt.
    pub fn overdue(&self, turn: u64) -> Option<Owed> {
        let judged = match self.owed.iter().position(Owed::is_walk) {
            None => self.owed.len(),
            // This reply waits for the disk, so the traffic does not show when the scan ran.
            Some(place) if self.owed[place].op == Op::TruncateBefore as u8 => place,
            Some(place) => place + 1,
        };
        self.owed[..judged].iter().find(|owed| owed.since + OVERDUE_TURNS + owed.walks < turn).copied()
    }
}

impl Owed {
    fn is_walk(&self) -> bool {
        WALKS.iter().any(|walk| *walk as u8 == self.op)
    }
}

impl SeenOnWire {
    fn snapshot(&mut self, bytes: &SnapshotBytes<'_>, had_base: bool) {
        if bytes.is_whole() {
            self.whole_with_base += u64::from(had_base);
        } else if !bytes.is_unchanged() {
            self.differences += 1;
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
