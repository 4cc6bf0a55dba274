//! The pipeline's state for one client connection.

use std::time::Duration;

use rustc_hash::FxHashMap;
use seriatim_core::{LabelId, Ticket};
use seriatim_wire::{FrameBuffer, HELLO_BYTES_MAX};

use crate::fair_queue::Usage;
use crate::transport::last_snapshot::LastSnapshot;
use crate::transport::network::{ConnectionId, Network, ReadOutcome};
use crate::transport::tokens::Credentials;

/// Unsent output beyond which nothing more is read from a connection: 4 MiB.
pub const OUTPUT_BYTES_MAX: usize = 4 << 20;
/// A connection whose output has been over its bound for this long is closed: 30 s.
const SLOW_READER_AFTER: Duration = Duration::from_secs(30);
/// A client that has read none of its replies for this long counts as stalled.
const STALLED_AFTER: Duration = Duration::from_secs(1);
/// Bytes read from each ready connection in one turn: 64 KiB. A larger frame needs a reservation.
pub(crate) const SMALL_BYTES: usize = 64 << 10;
/// Maximum bytes of a large frame read per turn: 256 KiB.
pub(crate) const TURN_BYTES: usize = 256 << 10;
/// An output buffer larger than this is freed once it is empty.
const OUTPUT_BYTES_KEPT: usize = 256 << 10;

/// The connections of one thread.
pub(crate) type Connections = FxHashMap<ConnectionId, Box<Connection>>;

/// The lifecycle phase of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Phase {
    /// Waiting for the hello.
    New,
    /// The hello was answered.
    Open,
    /// No more requests are read; it closes once the replies are out.
    Ending,
}

/// Buffers, session and flow-control state of a connection.
#[derive(Debug)]
pub(crate) struct Connection {
    pub id: ConnectionId,
    pub phase: Phase,
    /// It speaks Apache Tephra's protocol.
    pub is_tephra: bool,
    /// Its authorization; valid after the hello.
    pub credentials: Credentials,
    /// The session that owns its transactions; 0 before the hello.
    pub session: u64,
    /// The default label of its transactions.
    pub label: LabelId,
    pub input: FrameBuffer,
    pub reading: Reading,
    pub reservation: Reservation,
    pub output: Vec<u8>,
    sending: Sending,
    /// Replies that wait for their group.
    pub waiting: usize,
    /// Those among them whose frames are still in the queue of sliced requests.
    pub queued: usize,
    /// Those among them that are chained begins.
    pub chained: usize,
    /// Those among them that are follows of a feed.
    pub follows: usize,
    /// The latest ticket that an urgent reply has waited for. A chained begin waits for it too.
    pub awaited: Option<Ticket>,
    pub proof: Proof,
    pub history: History,
    pub last_snapshot: LastSnapshot,
    /// Its place among the connections whose begins wait for credit.
    pub begun: Usage,
    /// It has begun transactions.
    pub has_begun: bool,
    /// The client has closed its side.
    pub has_ended: bool,
    /// Its worker must give it back to the event loop.
    pub must_return: bool,
}

/// How a leader proves that it still led after a connection's last read; see `request_handler/confirmation.rs`.
#[derive(Debug, Default)]
pub(crate) struct Proof {
    /// A round that starts after that read.
    pub round: Option<u64>,
    /// The connection awaits an event that was decided after that read.
    pub awaits_event: bool,
}

/// Whether a connection is due to be read.
#[derive(Debug, Default)]
pub(crate) struct Reading {
    has_more: bool,
    is_paused: bool,
    /// It has more only in its buffer, so no read is due once its pause is over.
    is_drained: bool,
    is_active: bool,
    /// Its place among the connections that wait to be read.
    pub usage: Usage,
    /// Since when it has waited to be read, without having been read to the end.
    pub waits_since: Option<Duration>,
}

impl Reading {
    /// Whether to process it again without a new event: the socket may hold unread bytes, or the buffer unhandled frames.
    pub fn has_more(&self) -> bool {
        self.has_more
    }

    /// Notes that there may be input. Returns false if that was known, so that the connection is queued already.
    pub fn mark_ready(&mut self) -> bool {
        self.is_drained = false;
        !std::mem::replace(&mut self.has_more, true)
    }

    /// Whether one of its frames is deferred. Reading stops until that frame is handled, which bounds the input.
    pub fn is_paused(&self) -> bool {
        self.is_paused
    }

    pub fn set_paused(&mut self, is_paused: bool) {
        self.is_paused = is_paused;
        self.has_more = is_paused || (self.has_more && !self.is_drained);
    }

    /// Call it before a pause that is too frequent to be followed by a read that finds nothing.
    pub fn note_if_drained(&mut self) {
        self.is_drained |= !self.has_more;
    }

    /// Input that has arrived during a pause waits for the server from now on.
    #[cfg(feature = "cluster")]
    pub fn start_waiting(&mut self, now: Duration) {
        if !self.is_drained {
            self.waits_since.get_or_insert(now);
        }
    }

    /// The time until the next read is not a wait for the server.
    pub fn stop_waiting(&mut self) {
        self.waits_since = None;
    }

    pub fn note_activity(&mut self) {
        self.is_active = true;
    }

    /// Whether it has been idle since the last call.
    pub fn check_idle(&mut self) -> bool {
        !std::mem::take(&mut self.is_active)
    }
}

/// Buffer space for the rest of a large frame.
#[derive(Debug, Default)]
pub(crate) struct Reservation {
    bytes: usize,
    received_at_check: usize,
    is_waiting: bool,
}

impl Reservation {
    /// The space granted; 0 without a reservation.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether a large frame has started, and reading is paused until there is space for the rest.
    pub fn is_waiting(&self) -> bool {
        self.is_waiting
    }

    /// Whether space is granted or waited for.
    pub fn is_requested(&self) -> bool {
        self.bytes > 0 || self.is_waiting
    }

    pub fn wait(&mut self) {
        self.is_waiting = true;
    }

    pub fn grant(&mut self, bytes: usize) {
        *self = Reservation { bytes, ..Reservation::default() };
    }

    /// Returns the space that becomes free.
    pub fn release(&mut self) -> usize {
        std::mem::take(self).bytes
    }

    /// Whether fewer than `bytes_min` arrived since the last check. The first check after a grant never fails.
    pub fn check_slow(&mut self, received: usize, bytes_min: usize) -> bool {
        let before = std::mem::replace(&mut self.received_at_check, received);
        before > 0 && received < before + bytes_min
    }
}

/// The past of a connection, by which it is scheduled.
#[derive(Debug)]
pub(crate) struct History {
    opened_at: Duration,
    large_at: Option<Duration>,
    plain_frames: u32,
}

impl History {
    pub fn opened_at(&self) -> Duration {
        self.opened_at
    }

    pub fn note_large(&mut self, now: Duration) {
        self.large_at = Some(now);
    }

    /// Whether it had a large request within the last `time`.
    pub fn had_large(&self, time: Duration, now: Duration) -> bool {
        self.large_at.is_some_and(|at| now.saturating_sub(at) <= time)
    }

    /// Notes whether a worker could have answered the latest frame.
    pub fn note_frame(&mut self, is_plain: bool) {
        self.plain_frames = if is_plain { self.plain_frames.saturating_add(1) } else { 0 };
    }

    /// Its consecutive frames, up to the latest, that a worker could have answered.
    pub fn plain_frames(&self) -> u32 {
        self.plain_frames
    }
}

/// The progress of a connection's output.
#[derive(Debug, Default)]
struct Sending {
    /// How much of the output was sent.
    sent: usize,
    /// When the client last accepted any.
    took_at: Duration,
    /// Since when the output has been over its bound.
    full_since: Option<Duration>,
    /// Its memory as last counted in the total of all connections.
    counted: usize,
    is_broken: bool,
}

impl Connection {
    pub fn new(id: ConnectionId, opened_at: Duration) -> Connection {
        Connection {
            id,
            phase: Phase::New,
            is_tephra: false,
            credentials: Credentials::TRUSTED,
            session: 0,
            label: LabelId::NONE,
            input: FrameBuffer::new(HELLO_BYTES_MAX),
            reading: Reading::default(),
            reservation: Reservation::default(),
            output: Vec::new(),
            sending: Sending { took_at: opened_at, ..Sending::default() },
            waiting: 0,
            queued: 0,
            chained: 0,
            follows: 0,
            awaited: None,
            proof: Proof::default(),
            history: History { opened_at, large_at: None, plain_frames: 0 },
            last_snapshot: LastSnapshot::default(),
            begun: Usage::default(),
            has_begun: false,
            has_ended: false,
            must_return: false,
        }
    }

    /// The size of the first frame of the input according to its header; `None` until that has arrived.
    pub fn announced(&self) -> Option<usize> {
        if self.is_tephra { seriatim_tephra::announced(self.input.bytes()) } else { self.input.announced() }
    }

    /// Bytes that wait to be sent.
    pub fn unsent(&self) -> usize {
        self.output.len() - self.sending.sent
    }

    /// Whether requests may be read: the connection is not closing, and has buffer space for input and replies.
    pub fn may_read(&self) -> bool {
        self.phase != Phase::Ending && !self.reservation.is_waiting && self.unsent() <= OUTPUT_BYTES_MAX
    }

    /// True if nothing more will ever be sent.
    pub fn is_done(&self) -> bool {
        self.phase == Phase::Ending && self.waiting == 0 && self.unsent() == 0
    }

    /// Appends up to about `max` arrived bytes to the input, and returns their number.
    pub fn read(&mut self, network: &mut (impl Network + ?Sized), max: usize) -> usize {
        let before = self.input.len();
        let outcome = network.read(self.id, &mut self.input, max);
        self.proof = Proof::default();
        self.reading.has_more &= outcome == ReadOutcome::More;
        self.reading.waits_since.take_if(|_| outcome != ReadOutcome::More);
        self.has_ended |= outcome == ReadOutcome::Closed;
        self.input.len() - before
    }

    /// Whether nothing can be sent any more, or nothing will.
    pub fn is_broken(&self) -> bool {
        self.sending.is_broken
    }

    /// Has the connection closed instead of its next send.
    pub fn mark_broken(&mut self) {
        self.sending.is_broken = true;
    }

    /// Starts afresh on the event loop, after a loan to a worker.
    pub fn note_return(&mut self, now: Duration) {
        (self.must_return, self.history.plain_frames, self.sending.took_at) = (false, 0, now);
        self.forget_usage();
    }

    /// Forgets its places in the queues of the thread that it has left.
    pub fn forget_usage(&mut self) {
        (self.reading.usage, self.reading.waits_since, self.begun) = Default::default();
    }

    /// Whether the client has stopped reading its replies.
    pub fn is_stalled(&self, now: Duration) -> bool {
        now.saturating_sub(self.sending.took_at) > STALLED_AFTER
    }

    /// Whether the output has been over its bound at every check for too long.
    pub fn check_full(&mut self, now: Duration) -> bool {
        let since = (self.unsent() > OUTPUT_BYTES_MAX).then(|| self.sending.full_since.unwrap_or(now));
        self.sending.full_since = since;
        since.is_some_and(|since| now - since > SLOW_READER_AFTER)
    }

    /// The memory of its unread replies at the last [`Self::recount`].
    pub fn counted(&self) -> usize {
        self.sending.counted
    }

    /// Counts the allocation of its unread replies, which is up to twice their content.
    pub fn recount(&mut self) -> usize {
        self.sending.counted = if self.unsent() == 0 { 0 } else { self.output.capacity() };
        self.sending.counted
    }

    /// As [`Self::send`], and notes whether the client accepts output.
    pub fn flush(&mut self, network: &mut impl Network, now: Duration) -> bool {
        let unsent = self.unsent();
        let is_alive = !self.is_broken() && self.send(network);
        if self.unsent() < unsent {
            self.sending.took_at = now;
        }
        is_alive
    }

    /// Writes as much output as the network accepts. Returns false if the connection broke.
    pub fn send(&mut self, network: &mut (impl Network + ?Sized)) -> bool {
        if self.unsent() == 0 {
            return true;
        }
        match network.write(self.id, &self.output[self.sending.sent..]) {
            Ok(count) => self.sending.sent += count,
            Err(_) => return false,
        }
        if self.unsent() == 0 {
            self.sending.sent = 0;
            self.output.clear();
            // The gateway reuses its large buffers.
            if self.output.capacity() > OUTPUT_BYTES_KEPT && !self.is_tephra {
                self.output = Vec::new();
            }
        } else if self.sending.sent > OUTPUT_BYTES_KEPT {
            self.output.drain(..self.sending.sent);
            self.sending.sent = 0;
        }
        true
    }
}
