//! Lets an idle sequencer with a feed rest, and wakes it for the next request that needs a pointer.
//!
//! A resting sequencer has let its pointer window run out (`engine/src/group_commit/window.rs`). So the first begin
//! afterwards is left in its connection's input until a new window is durable. Requests that take no pointer, such as a
//! table server's probes, are answered meanwhile, and do not end the rest.

use std::time::Duration;

use seriatim_engine::Clock;
use seriatim_wal::Storage;
use seriatim_wire::Op;

use super::Pipeline;
use crate::transport::network::{ConnectionId, Network};

/// The longest wait for a window. A begin is then refused as overloaded, as always when the disk is too slow for the window.
/// A longer wait would hold up the pings behind the begin, and its client would take the server for dead.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// The wait for the first window after a rest.
#[derive(Default)]
pub(super) struct Waking {
    /// When the first request began to wait. `None` while no request waits.
    since: Option<Duration>,
    /// The connections whose next frame waits.
    pub connections: Vec<ConnectionId>,
}

impl<N: Network, C: Clock, S: Storage, B> Pipeline<N, C, S, B> {
    /// Whether the window may have run out during a rest.
    #[inline]
    pub(super) fn is_at_rest(&self) -> bool {
        self.handler.group_commit.is_resting() || self.waking.since.is_some()
    }

    /// Advances the pointers to the clock before this turn's requests are decided.
    #[inline]
    pub(super) fn tick(&mut self) {
        let now = self.clock.now();
        if self.lent() > 0 {
            self.handler.group_commit.tick(now);
        } else if !self.connections.ready().is_empty() && !self.is_at_rest() {
            self.handler.group_commit.tick_before_requests(now);
        }
    }

    /// Whether a frame with this operation must wait for the first window after a rest.
    #[inline]
    pub(super) fn needs_window(&mut self, op: u8) -> bool {
        self.is_at_rest() && (op == Op::Begin as u8 || op == Op::Timestamps as u8) && !self.wake()
    }

    /// Resumes the frames that wait for a window, once their wait is over.
    #[inline]
    pub(super) fn resume_after_rest(&mut self) {
        if self.waking.since.is_some() {
            self.wake();
        }
    }

    /// Ends the rest, so that the next maintenance queues a window. Returns whether the wait for that window is over.
    #[cold]
    fn wake(&mut self) -> bool {
        let now = self.clock.now();
        let since = *self.waking.since.get_or_insert(now.monotonic);
        let has_window = self.handler.group_commit.wake(now);
        if !has_window && now.monotonic < since + WAIT_MAX {
            return false;
        }
        self.waking.since = None;
        self.handler.group_commit.tick(now);
        self.connections.schedule(self.waking.connections.drain(..));
        true
    }
}
