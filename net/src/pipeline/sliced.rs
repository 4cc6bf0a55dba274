//! The queue of long requests, which get a share of each turn, one request after the other; [`super::large`] says when.
//!
//! A long frame leaves its connection's buffer, so threads that share the connection are served meanwhile. A later frame waits for
//! it only if it is long as well or may name one of its transactions.

use std::collections::VecDeque;
use std::time::Duration;

use rustc_hash::FxHashSet;
use seriatim_wal::Storage;
use seriatim_wire::{Frame, FrameBuffer, Op, Request};

use super::Pipeline;
use super::large::is_large;
use crate::clock::Clock;
use crate::connection::Connection;
use crate::desk::Step;
use crate::network::{ConnectionId, Network};
use crate::plant::Plant;

/// Time that a turn spends on long requests, and by which it delays the others: 0.5 ms.
const SHARE: Duration = Duration::from_micros(500);
/// Steps in a turn at most, whatever the clock says.
const STEPS_MAX: usize = 32;
/// A request with more transactions is taken to name all.
const NAMED_MAX: usize = 1024;

/// The long requests; at most one of each connection.
#[derive(Default)]
pub(super) struct SlicedQueue {
    requests: VecDeque<Queued>,
    /// The last step waited for the log.
    waits_for_log: bool,
}

struct Queued {
    connection: ConnectionId,
    /// The frame is the first in here.
    buffer: FrameBuffer,
    named: Named,
    /// A later frame of the connection waits for this one.
    is_awaited: bool,
}

/// The transactions of a request, as the protocol writes them; `None` stands for all.
pub(super) struct Named(Option<FxHashSet<[u8; 8]>>);

impl Named {
    pub fn by(request: Request<'_>) -> Named {
        Named(match request {
            Request::Commit(items) | Request::CanCommit(items) if items.len() <= NAMED_MAX => {
                Some(items.map(|item| item.tx.0.to_le_bytes()).collect())
            }
            _ => None,
        })
    }

    fn may_be_in(&self, frame: &Frame<'_>) -> bool {
        let names_none = [Op::Begin, Op::Snapshot, Op::Timestamps, Op::State].iter().any(|op| *op as u8 == frame.op);
        let is_in =
            |named: &FxHashSet<_>| is_large(frame.body) || frame.body.array_windows::<8>().any(|tx| named.contains(tx));
        !names_none && self.0.as_ref().is_none_or(is_in)
    }
}

impl SlicedQueue {
    /// Whether a frame of this connection waits, and will be decided without a further event.
    pub fn holds_up(&self, id: ConnectionId) -> bool {
        self.requests.iter().any(|queued| queued.connection == id && queued.is_awaited)
    }
}

impl<N: Network, C: Clock, S: Storage, P: Plant> Pipeline<N, C, S, P> {
    /// Moves the first frame of a connection to the queue.
    pub(super) fn queue_sliced(&mut self, connection: &mut Connection, named: Named) {
        let buffer = std::mem::replace(&mut connection.input, FrameBuffer::new(self.limits.body_bytes_max));
        connection.input.extend(&buffer.bytes()[buffer.announced().expect("a whole frame")..]);
        self.room.give_back(connection);
        self.room.lent += buffer.len();
        connection.waiting += 1;
        connection.large_at = Some(self.now.monotonic);
        self.sliced.requests.push_back(Queued { connection: connection.id, buffer, named, is_awaited: false });
    }

    /// Whether a frame has to wait for a long request of its connection.
    pub(super) fn waits_for_sliced(&mut self, connection: &Connection, frame: &Frame<'_>) -> bool {
        if connection.large_at.is_none() {
            return false;
        }
        self.sliced.requests.iter_mut().find(|queued| queued.connection == connection.id).is_some_and(|queued| {
            queued.is_awaited = self.desk.is_sliced(frame) || queued.named.may_be_in(frame);
            queued.is_awaited
        })
    }

    /// A connection is closed. The items of its long request that are not decided stay as they are, like frames that were not read.
    pub(super) fn abandon_sliced(&mut self, id: ConnectionId) {
        let place = self.sliced.requests.iter().position(|queued| queued.connection == id);
        if let Some(queued) = place.and_then(|place| self.sliced.requests.remove(place)) {
            self.room.lent -= queued.buffer.len();
            self.desk.abandon_sliced(id);
        }
    }

    /// The run ends, and its long requests with it.
    #[cfg(feature = "cluster")]
    pub(super) fn end_sliced(&mut self) {
        while let Some(id) = self.sliced.requests.front().map(|queued| queued.connection) {
            self.abandon_sliced(id);
            self.connections.entry(id).and_modify(|connection| connection.waiting -= 1);
            self.touched.insert(id);
        }
        self.desk.end_sliced();
    }

    fn has_sliced(&self) -> bool {
        !self.sliced.requests.is_empty() || self.desk.is_storing()
    }

    /// How long until the next step is due.
    pub(super) fn sliced_due_in(&self) -> Option<Duration> {
        // An open group waits for a write or a segment, whose end starts a turn by itself.
        let waits = self.sliced.waits_for_log && self.desk.publication.has_open_group();
        (self.has_sliced() && !waits).then(|| self.large.rest_left(self.now.monotonic))
    }

    /// Asked before a turn reads, so that other large requests cannot take every share.
    pub(super) fn is_slice_due(&self) -> bool {
        self.has_sliced() && self.large.rest_left(self.now.monotonic).is_zero()
    }

    /// This turn's share of the long requests.
    pub(super) fn decide_sliced(&mut self) {
        let from = self.times.monotonic(&self.clock);
        let mut now = from;
        for _ in 0..STEPS_MAX.min(P::slicing().step_ids) {
            let step = self.step_sliced();
            now = self.times.monotonic(&self.clock);
            self.sliced.waits_for_log = step == Step::WaitsForLog;
            if step != Step::More || now - from >= SHARE {
                break;
            }
        }
        self.large.worked(from, now);
    }

    fn step_sliced(&mut self) -> Step {
        if self.desk.is_storing() {
            self.desk.step_storing();
            return Step::More;
        }
        let Some(queued) = self.sliced.requests.front() else { return Step::Done };
        let connection = self.connections.get_mut(&queued.connection).expect("closing abandons the request");
        let frame = queued.buffer.frames().next().ok().flatten().expect("a whole frame");
        let step = self.desk.step_sliced(connection, &frame, self.now, self.large.is_alone(self.now.monotonic));
        if step == Step::Done {
            connection.waiting -= 1;
            connection.large_at = Some(self.now.monotonic);
            self.ready.extend(queued.is_awaited.then_some(connection.id));
            self.touched.insert(connection.id);
            self.room.lent -= queued.buffer.len();
            self.sliced.requests.pop_front();
            self.make_use_of_room();
        }
        step
    }
}
