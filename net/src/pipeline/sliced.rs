//! The queue of sliced requests. They run one after the other, in a share of each turn that [`super::large`] schedules.
//!
//! A long frame leaves its connection's buffer, so pings and other threads that share the connection are served meanwhile. A later
//! frame that names one of its transactions is queued behind it. Among connections the queue is fair by bytes: a shorter request
//! overtakes longer ones that have not begun, until as many bytes were served as those have.

use std::collections::VecDeque;
use std::time::Duration;

use rustc_hash::FxHashSet;
use seriatim_core::WritePointer;
use seriatim_engine::{Clock, Failure};
use seriatim_wal::Storage;
use seriatim_wire::{FLAG_CHAINED, Frame, FrameBuffer};

use super::Pipeline;
use crate::request_handler::{AnyRequest, Step};
use crate::transport::connection::Connection;
use crate::transport::network::{ConnectionId, Network};

/// Time that a turn spends on sliced requests, and by which it delays the others: 0.5 ms.
const SHARE: Duration = Duration::from_micros(500);
/// Maximum number of steps in a turn, regardless of the clock.
const STEPS_MAX: usize = 32;
/// A request with more transactions is taken to name all.
const NAMED_MAX: usize = 1024;
/// Queued frames of one connection at most. Beyond that, or without buffer space, the connection is not read.
const QUEUED_MAX: usize = 256;

/// The sliced requests, and the frames that wait for them.
#[derive(Default)]
pub(super) struct SlicedQueue {
    /// The first one may have begun; the others are ordered by `due`.
    requests: VecDeque<Queued>,
    served_bytes: u64,
    /// The last step waited for the log.
    waits_for_log: bool,
}

struct Queued {
    connection: ConnectionId,
    /// The request is the first frame in this buffer.
    buffer: FrameBuffer,
    named: NamedTransactions,
    /// `served_bytes` at which it would be done if its connection were served alone.
    due: u64,
    since: Duration,
    has_begun: bool,
    /// Its connection is paused until it is done.
    is_awaited: bool,
}

/// The transactions of a request; `None` stands for all.
pub(super) struct NamedTransactions(Option<FxHashSet<WritePointer>>);

impl NamedTransactions {
    pub fn by(request: &AnyRequest<'_>) -> NamedTransactions {
        let (mut named, mut count) = (FxHashSet::default(), 0);
        let has_more = request.names_any(|tx| {
            named.insert(tx);
            count += 1;
            count > NAMED_MAX
        });
        NamedTransactions((!has_more).then_some(named))
    }
}

impl SlicedQueue {
    /// Whether a connection is paused, and will be resumed without a further event.
    pub fn holds_up(&self, id: ConnectionId) -> bool {
        self.of(id).any(|queued| queued.is_awaited)
    }

    /// How long the first request has waited, if it is about many transactions. One large commit is no sign of too many begins.
    pub fn wait_of_list(&self, now: Duration) -> Duration {
        let list = self.requests.front().filter(|first| first.named.0.is_none());
        list.map_or(Duration::ZERO, |list| now.saturating_sub(list.since))
    }

    fn of(&self, id: ConnectionId) -> impl DoubleEndedIterator<Item = &Queued> {
        self.requests.iter().filter(move |queued| queued.connection == id)
    }
}

impl<N: Network, C: Clock, S: Storage, B> Pipeline<N, C, S, B> {
    /// Whether a frame is long, or must follow a queued frame of its connection: it is chained, or names one of that
    /// frame's transactions.
    pub(super) fn needs_sliced_queue(&self, connection: &Connection, frame: &Frame<'_>) -> bool {
        let is_named = |tx| {
            self.sliced.of(connection.id).any(|queued| queued.named.0.as_ref().is_none_or(|all| all.contains(&tx)))
        };
        let follows = |request: AnyRequest<'_>| frame.flags & FLAG_CHAINED != 0 || request.names_any(is_named);
        self.handler.is_sliced(frame) || (connection.queued > 0 && AnyRequest::decode(frame).is_ok_and(follows))
    }

    /// Whether the queue accepts no further frame from a connection. If so, it resumes the connection later.
    pub(super) fn is_queue_full_for(&mut self, connection: &Connection) -> bool {
        if connection.queued < QUEUED_MAX && self.buffers.reserved <= self.limits.waiting_bytes_max {
            return false;
        }
        let first = self.sliced.requests.iter_mut().find(|queued| queued.connection == connection.id);
        first.map(|first| first.is_awaited = true).is_some()
    }

    /// Moves the first frame of a connection to the queue.
    pub(super) fn queue_sliced(&mut self, connection: &mut Connection, named: NamedTransactions) {
        let (input, mut buffer) = (&mut connection.input, FrameBuffer::new(self.limits.body_bytes_max));
        let bytes = input.announced().expect("a whole frame");
        // The smaller part is copied.
        if 2 * bytes < input.len() {
            buffer.extend(&input.bytes()[..bytes]);
            input.consume(bytes);
        } else {
            buffer.extend(&input.bytes()[bytes..]);
            std::mem::swap(input, &mut buffer);
        }
        self.buffers.release(connection);
        self.buffers.reserved += buffer.len();
        connection.waiting += 1;
        connection.queued += 1;
        connection.history.note_large(self.clock.now().monotonic);
        let (id, queue) = (connection.id, &mut self.sliced);
        let due = queue.of(id).next_back().map_or(0, |last| last.due).max(queue.served_bytes) + bytes as u64;
        let place = queue.requests.iter().rposition(|other| other.has_begun || other.due <= due).map_or(0, |at| at + 1);
        let since = self.clock.now().monotonic;
        queue
            .requests
            .insert(place, Queued { connection: id, buffer, named, due, since, has_begun: false, is_awaited: false });
    }

    /// A connection is closed. Items of its queued frames that are not decided stay as they are, like frames that were not read.
    pub(super) fn abandon_sliced(&mut self, id: ConnectionId) {
        self.buffers.reserved -= self.sliced.of(id).map(|queued| queued.buffer.len()).sum::<usize>();
        self.sliced.requests.retain(|queued| queued.connection != id);
        self.handler.abandon_sliced(id);
    }

    /// The run ends, and its sliced requests with it.
    #[cfg(feature = "cluster")]
    pub(super) fn end_sliced(&mut self) {
        while let Some(id) = self.sliced.requests.front().map(|queued| queued.connection) {
            self.abandon_sliced(id);
            if let Some(connection) = self.connections.for_reply(id) {
                connection.waiting -= std::mem::take(&mut connection.queued);
            }
        }
        self.handler.end_sliced();
    }

    /// A standalone server stops: the request that has begun is decided to its end. Blocks for the disk.
    pub(super) fn finish_sliced(&mut self) -> Result<(), Failure> {
        while self.sliced.requests.front().is_some_and(|queued| queued.has_begun) {
            self.decide_sliced();
            self.handler.group_commit.drain_blocking(&mut || self.clock.look())?;
        }
        Ok(())
    }

    pub(super) fn has_sliced(&self) -> bool {
        !self.sliced.requests.is_empty() || self.handler.is_storing()
    }

    /// How long until the next step is due.
    pub(super) fn sliced_due_in(&self) -> Option<Duration> {
        // An open group waits for a write or a segment, whose end starts a turn by itself.
        let waits = self.sliced.waits_for_log && self.handler.group_commit.has_open_group();
        (self.has_sliced() && !waits).then(|| self.large.pause_left(self.clock.now().monotonic))
    }

    /// Called before a turn reads, so that other large requests cannot take every share.
    pub(super) fn is_slice_due(&self) -> bool {
        self.has_sliced() && self.large.pause_left(self.clock.now().monotonic).is_zero()
    }

    /// This turn's share of the sliced requests.
    pub(super) fn decide_sliced(&mut self) {
        let from = self.clock.monotonic();
        let mut now = from;
        for _ in 0..STEPS_MAX.min(self.handler.group_commit.slicing().step_ids) {
            let step = self.step_sliced();
            now = self.clock.monotonic();
            self.sliced.waits_for_log = step == Step::WaitsForLog;
            if step != Step::More || now - from >= SHARE {
                break;
            }
        }
        self.large.worked(from, now);
    }

    fn step_sliced(&mut self) -> Step {
        if self.handler.is_storing() {
            self.handler.step_storing();
            return Step::More;
        }
        let Some(queued) = self.sliced.requests.front_mut() else { return Step::Done };
        let connection = self.connections.get_mut(queued.connection).expect("closing abandons the request");
        let frame = queued.buffer.frames().next().ok().flatten().expect("a whole frame");
        let is_long = std::mem::replace(&mut queued.has_begun, true) || self.handler.is_sliced(&frame);
        let step = if is_long {
            self.handler.step_sliced(
                connection,
                &frame,
                self.clock.now(),
                self.large.is_alone(self.clock.now().monotonic),
            )
        } else {
            let request = AnyRequest::decode(&frame).expect("a frame that was admitted");
            self.handler.decide_any(connection, &frame, request, self.clock.now());
            Step::Done
        };
        if step == Step::Done {
            connection.waiting -= 1;
            connection.queued -= 1;
            connection.history.note_large(self.clock.now().monotonic);
            self.connections.schedule(queued.is_awaited.then_some(queued.connection));
            self.connections.touch(queued.connection);
            self.buffers.reserved -= queued.buffer.len();
            self.sliced.served_bytes += queued.buffer.len() as u64;
            self.sliced.requests.pop_front();
            self.buffers.grant_waiting(&mut self.connections, self.limits.waiting_bytes_max);
        }
        // Short frames leave the queue faster than they join it, or chained begins would follow each other in forever.
        if is_long { step } else { Step::More }
    }
}
