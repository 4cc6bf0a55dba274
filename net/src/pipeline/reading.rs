//! The step of a turn that reads from the connections.

use std::time::Duration;

use seriatim_engine::Clock;
use seriatim_wal::Storage;

use super::{BufferLimits, Pipeline};
use crate::transport::connection::Phase;
use crate::transport::network::{ConnectionId, Network};

impl<N: Network, C: Clock, S: Storage, B> Pipeline<N, C, S, B> {
    /// Reads a turn's share of the open connections, of the new ones, and of a large frame. `idle` is how long the loop has
    /// waited for them.
    pub(super) fn read(&mut self, idle: Duration) {
        let group_commit = &self.handler.group_commit;
        let resumed = self.large.resume(self.clock.now().monotonic, |ticket| group_commit.is_released(ticket));
        let is_large_decided = !resumed.is_empty();
        self.connections.schedule(resumed);
        self.buffers.backlog.start_turn();
        match *self.connections.ready() {
            [] if !self.buffers.has_backlog() => {}
            [only] if !self.buffers.has_backlog() => self.read_from(only),
            _ => self.read_within_budget(),
        }
        let waited = self.buffers.backlog.longest_wait().max(self.sliced.wait_of_list(self.clock.now().monotonic));
        self.handler.note_load(idle, waited, self.clock.now());
        if let Some(mut share) = self.admission.share_of_turn(self.clock.now().monotonic) {
            while let Some(id) = self.admission.next_readable(&mut share, &self.connections, self.clock.monotonic()) {
                self.read_from(id);
                self.connections.schedule([id]);
            }
        }
        // A complete large frame goes before incomplete ones, because reading those takes time too.
        if !is_large_decided
            && self.large.pause_left(self.clock.now().monotonic).is_zero()
            && let Some(id) = self.buffers.next_large()
        {
            let from = self.clock.monotonic();
            self.read_from(id);
            self.large.worked(from, self.clock.monotonic());
            self.connections.schedule([id]);
        }
    }

    /// Queues the ready connections, and reads as many of the queued ones as the turn's budget allows.
    fn read_within_budget(&mut self) {
        let now = self.clock.now().monotonic;
        for id in self.connections.take_ready() {
            match self.connections.get_mut(id) {
                Some(connection) if connection.phase == Phase::Open && !connection.reading.is_paused() => {
                    self.buffers.backlog.push_new(connection, now);
                }
                _ => {
                    self.read_from(id);
                    self.connections.schedule([id]);
                }
            }
        }
        while let Some(id) = self.buffers.backlog.next(self.connections.all_mut(), now).map(|next| next.id) {
            self.read_from(id);
            self.connections.schedule([id]);
        }
    }

    fn read_from(&mut self, id: ConnectionId) {
        let Some(connection) = self.connections.get_mut(id) else { return };
        if connection.reading.is_paused() || !connection.may_read() {
            return;
        }
        connection.reading.note_activity();
        let competes = connection.phase == Phase::New && !self.large.is_alone(self.clock.now().monotonic);
        let from = competes.then(|| self.clock.monotonic());
        let bytes = connection.read(&mut self.network, BufferLimits::turn_bytes(connection));
        self.buffers.backlog.charge(connection, bytes);
        if let Some(from) = from {
            self.admission.worked(connection, self.clock.monotonic() - from);
        }
    }
}
