//! The pipeline's state for one client connection.

use std::time::Duration;

use rustc_hash::FxHashMap;
use seriatim_core::{LabelId, Ticket};
use seriatim_wire::{FrameBuffer, HELLO_BYTES_MAX};

use crate::tokens::Credentials;
use crate::transport::network::{ConnectionId, Network};

/// Unsent output beyond which nothing more is read from a connection: 4 MiB.
pub const OUTPUT_BYTES_MAX: usize = 4 << 20;
/// A connection whose output has been over its bound for this long is closed: 30 s.
pub(crate) const SLOW_READER_AFTER: Duration = Duration::from_secs(30);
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
    pub opened_at: Duration,
    /// Its authorization; valid after the hello.
    pub credentials: Credentials,
    /// The session that owns its transactions; 0 before the hello.
    pub session: u64,
    /// The default label of its transactions.
    pub label: LabelId,
    pub input: FrameBuffer,
    pub output: Vec<u8>,
    /// How much of `output` was sent.
    sent: usize,
    /// Replies that wait for their group.
    pub waiting: usize,
    /// Those among them whose frames are still in the queue of sliced requests.
    pub queued: usize,
    /// Those among them that are chained begins.
    pub chained: usize,
    /// The latest ticket that an urgent reply has waited for. A chained begin waits for it too.
    pub awaited: Option<Ticket>,
    /// Process it again without a new event: the socket may hold unread bytes, or the buffer unhandled frames.
    pub has_more: bool,
    /// One of its frames is deferred to the next turn. Reading stops until that frame is handled, which bounds the
    /// input.
    pub is_paused: bool,
    /// The round of leadership confirmation that must complete before its requests are answered.
    pub round: Option<u64>,
    /// Time of its last large request.
    pub large_at: Option<Duration>,
    /// When the client last accepted any output.
    pub took_at: Duration,
    /// It was read from since the last maintenance run.
    pub was_read: bool,
    /// It has begun transactions.
    pub has_begun: bool,
    /// The client has closed its side.
    pub has_ended: bool,
    /// Nothing can be sent any more, or nothing will.
    pub is_broken: bool,
    /// Since when the output has been over its bound.
    pub full_since: Option<Duration>,
    /// Buffer space granted for the rest of a large frame. `received_at_check` is the input received at the last rate check.
    pub granted_bytes: usize,
    pub received_at_check: usize,
    /// A large frame has started, and reading is paused until there is buffer space for the rest.
    pub waits_for_buffer: bool,
    /// Its unsent bytes as last counted in the total of all connections.
    pub counted: usize,
    /// Its consecutive frames, up to the latest, that a worker could have answered.
    pub plain_frames: u32,
    /// Its worker must give it back to the event loop.
    pub must_return: bool,
}

impl Connection {
    pub fn new(id: ConnectionId, opened_at: Duration) -> Connection {
        Connection {
            id,
            phase: Phase::New,
            is_tephra: false,
            opened_at,
            credentials: Credentials::TRUSTED,
            session: 0,
            label: LabelId::NONE,
            input: FrameBuffer::new(HELLO_BYTES_MAX),
            output: Vec::new(),
            sent: 0,
            waiting: 0,
            queued: 0,
            chained: 0,
            awaited: None,
            has_more: false,
            is_paused: false,
            round: None,
            large_at: None,
            took_at: opened_at,
            was_read: false,
            has_begun: false,
            has_ended: false,
            is_broken: false,
            full_since: None,
            granted_bytes: 0,
            received_at_check: 0,
            waits_for_buffer: false,
            counted: 0,
            plain_frames: 0,
            must_return: false,
        }
    }

    /// The size of the first frame of the input according to its header; `None` until that has arrived.
    pub fn announced(&self) -> Option<usize> {
        if self.is_tephra { seriatim_tephra::announced(self.input.bytes()) } else { self.input.announced() }
    }

    /// Bytes that wait to be sent.
    pub fn unsent(&self) -> usize {
        self.output.len() - self.sent
    }

    /// Whether requests may be read: the connection is not closing, and has buffer space for input and replies.
    pub fn may_read(&self) -> bool {
        self.phase != Phase::Ending && !self.waits_for_buffer && self.unsent() <= OUTPUT_BYTES_MAX
    }

    /// True if nothing more will ever be sent.
    pub fn is_done(&self) -> bool {
        self.phase == Phase::Ending && self.waiting == 0 && self.unsent() == 0
    }

    /// Writes as much output as the network accepts. Returns false if the connection broke.
    pub fn send(&mut self, network: &mut (impl Network + ?Sized)) -> bool {
        if self.unsent() == 0 {
            return true;
        }
        match network.write(self.id, &self.output[self.sent..]) {
            Ok(count) => self.sent += count,
            Err(_) => return false,
        }
        if self.unsent() == 0 {
            self.sent = 0;
            self.output.clear();
            // The gateway reuses its large buffers.
            if self.output.capacity() > OUTPUT_BYTES_KEPT && !self.is_tephra {
                self.output = Vec::new();
            }
        } else if self.sent > OUTPUT_BYTES_KEPT {
            self.output.drain(..self.sent);
            self.sent = 0;
        }
        true
    }
}
