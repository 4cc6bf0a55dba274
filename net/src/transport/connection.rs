//! One connection as the pipeline keeps it: bytes that came, bytes that wait to leave, and what is known of the peer.

use std::time::Duration;

use seriatim_core::LabelId;
use seriatim_wire::{FrameBuffer, HELLO_BYTES_MAX};

use crate::tokens::Pass;
use crate::transport::network::{ConnectionId, Network};

/// Unsent output beyond which nothing more is read from a connection: 4 MiB.
pub const OUTPUT_BYTES_MAX: usize = 4 << 20;
/// A connection whose output has been over its bound for this long is closed: 30 s.
pub(crate) const SLOW_READER_AFTER: Duration = Duration::from_secs(30);
/// Bytes of a large frame read in one turn before the others have theirs: 256 KiB.
pub(crate) const TURN_BYTES: usize = 256 << 10;
/// An output buffer larger than this is given back once it is empty.
const OUTPUT_BYTES_KEPT: usize = 256 << 10;

/// How far a connection has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Phase {
    /// Nothing was said yet.
    New,
    /// The hello was answered.
    Open,
    /// No more requests are read; it closes once the replies are out.
    Ending,
}

/// One connection; see the head of this file.
#[derive(Debug)]
pub(crate) struct Connection {
    pub id: ConnectionId,
    pub phase: Phase,
    pub opened_at: Duration,
    /// What it may do, once it has said hello.
    pub pass: Pass,
    /// Whose transactions these are; 0 before the hello.
    pub session: u64,
    /// The label of transactions that bring none of their own.
    pub label: LabelId,
    pub input: FrameBuffer,
    pub output: Vec<u8>,
    /// How much of `output` was sent.
    sent: usize,
    /// Replies that wait for their group.
    pub waiting: usize,
    /// Those among them whose frames are still in the queue of long requests.
    pub queued: usize,
    /// It will be looked at without a further event: more may be waiting in the socket than was read, or in the buffer than
    /// was decided.
    pub has_more: bool,
    /// A frame of it waits for the next turn. Until that is decided nothing more is read, so that what waits is bounded.
    pub is_paused: bool,
    /// The round in which members have to say who leads before what it has asked is answered.
    pub round: Option<u64>,
    /// When it last brought a large request.
    pub large_at: Option<Duration>,
    /// When it last took any of its answers.
    pub took_at: Duration,
    /// It was read from since housekeeping last looked.
    pub was_read: bool,
    /// It has begun transactions.
    pub has_begun: bool,
    /// The peer has ended its side.
    pub has_ended: bool,
    /// Nothing can be sent any more, or nothing will.
    pub is_broken: bool,
    /// Since when the output has been over its bound.
    pub full_since: Option<Duration>,
    /// Room that it has for the rest of a large frame, and how much had come when that was last looked at.
    pub lent: usize,
    pub had_come: usize,
    /// It has sent the beginning of a large frame, and is not read from until there is room for the rest.
    pub waits_for_room: bool,
    /// What it had not read when all that is unread was last added up.
    pub counted: usize,
}

impl Connection {
    pub fn new(id: ConnectionId, opened_at: Duration) -> Connection {
        Connection {
            id,
            phase: Phase::New,
            opened_at,
            pass: Pass::TRUSTED,
            session: 0,
            label: LabelId::NONE,
            input: FrameBuffer::new(HELLO_BYTES_MAX),
            output: Vec::new(),
            sent: 0,
            waiting: 0,
            queued: 0,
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
            lent: 0,
            had_come: 0,
            waits_for_room: false,
            counted: 0,
        }
    }

    /// Bytes that wait to be sent.
    pub fn unsent(&self) -> usize {
        self.output.len() - self.sent
    }

    /// True if requests may be read: there is somebody to answer, and room for them and for the answers.
    pub fn may_read(&self) -> bool {
        self.phase != Phase::Ending && !self.waits_for_room && self.unsent() <= OUTPUT_BYTES_MAX
    }

    /// True if nothing more will ever be sent.
    pub fn is_done(&self) -> bool {
        self.phase == Phase::Ending && self.waiting == 0 && self.unsent() == 0
    }

    /// Sends what the network takes. False if the connection broke.
    pub fn send(&mut self, network: &mut impl Network) -> bool {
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
            if self.output.capacity() > OUTPUT_BYTES_KEPT {
                self.output = Vec::new();
            }
        } else if self.sent > OUTPUT_BYTES_KEPT {
            self.output.drain(..self.sent);
            self.sent = 0;
        }
        true
    }
}
