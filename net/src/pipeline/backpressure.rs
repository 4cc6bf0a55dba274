//! Backpressure: limits for buffered input, unread replies and unsynced commits, across all connections.
//!
//! | buffer | at its limit |
//! |---|---|
//! | undecided large frames | further ones are read in arrival order, as space becomes free |
//! | unread replies | the connection with the most is closed, starting with those that read nothing |
//! | unsynced commits | the request handler denies further ones as `Overloaded`, small ones last |
//!
//! Each buffer may hold [`ServerLimits::waiting_bytes_max`](super::ServerLimits::waiting_bytes_max). Small frames need
//! no reservation, so they are always read. Nor do they wait long: of the connections with a backlog of input, each
//! turn reads only a few.

use std::collections::VecDeque;
use std::time::Duration;

use seriatim_engine::Clock;
use seriatim_wal::Storage;
use seriatim_wire::HEADER_BYTES;

use super::Pipeline;
use super::large::LARGE_BYTES;
use crate::monitoring::rejections::Rejection;
use crate::transport::connection::{Connection, Phase, SMALL_BYTES, TURN_BYTES};
use crate::transport::network::{ConnectionId, Network};

/// Connections with a backlog of input that are read in one turn.
const BACKLOG_READS_PER_TURN: usize = 4;
/// Minimum receive rate of a large frame while other connections wait for buffer space: 32 KiB per half second. A
/// slower connection is closed.
const RECEIVED_BYTES_MIN: usize = 32 << 10;
/// A client that has read none of its replies for this long counts as stalled.
const STALLED_AFTER: Duration = Duration::from_secs(1);

/// The buffer space in use, and the connections that wait to be read.
#[derive(Default)]
pub(super) struct BufferLimits {
    /// Bytes of the large frames that are being read, as their headers say, or decided in slices.
    pub reserved: usize,
    /// Connections that have begun a large frame and wait for a reservation.
    queue: VecDeque<ConnectionId>,
    /// Memory held by the unread replies of all connections.
    unsent: usize,
    /// Connections with a backlog of input, in the order in which they are read.
    backlog: VecDeque<ConnectionId>,
    /// The same for connections that are sending a large request.
    large_backlog: VecDeque<ConnectionId>,
}

impl BufferLimits {
    /// Bytes read from a connection in one turn.
    pub fn turn_bytes(connection: &Connection) -> usize {
        match connection.phase {
            Phase::New => seriatim_wire::HELLO_BYTES_MAX as usize,
            // Only the rest of the frame, since the reservation covers no more.
            _ if connection.granted_bytes > 0 => {
                connection.granted_bytes.saturating_sub(connection.input.len()).clamp(1, TURN_BYTES)
            }
            _ => SMALL_BYTES,
        }
    }

    /// Queues a connection that has more input.
    pub fn queue_read(&mut self, connection: &Connection) {
        let queue = if connection.granted_bytes > LARGE_BYTES { &mut self.large_backlog } else { &mut self.backlog };
        queue.push_back(connection.id);
    }

    /// Memory held by the unread replies of all connections.
    pub fn unsent(&self) -> usize {
        self.unsent
    }

    /// Whether more of a large request can be read.
    pub fn has_large(&self) -> bool {
        !self.large_backlog.is_empty()
    }

    /// Whether any connection has a backlog of input, not counting large requests.
    pub fn has_backlog(&self) -> bool {
        !self.backlog.is_empty()
    }

    /// Whether this connection is queued for reading.
    pub fn has(&self, id: ConnectionId) -> bool {
        self.backlog.contains(&id) || self.large_backlog.contains(&id)
    }

    /// Moves this turn's share of the connections with a backlog to `ready`.
    pub fn take_backlog(&mut self, ready: &mut Vec<ConnectionId>) {
        ready.extend(self.backlog.drain(..self.backlog.len().min(BACKLOG_READS_PER_TURN)));
    }

    /// The connection whose large request is read in this turn.
    pub fn next_large(&mut self) -> Option<ConnectionId> {
        self.large_backlog.pop_front()
    }

    /// Frees a connection's reservation: its large frame is complete or abandoned.
    pub fn release(&mut self, connection: &mut Connection) {
        self.reserved -= std::mem::take(&mut connection.granted_bytes);
        connection.waits_for_buffer = false;
    }

    /// Reserves space for a large frame that has begun to arrive, or queues the connection until there is space.
    pub fn reserve(&mut self, connection: &mut Connection, bytes_max: usize) {
        let wanted = connection.announced().unwrap_or_default();
        let has_asked = connection.granted_bytes > 0 || connection.waits_for_buffer;
        if connection.phase != Phase::Open || wanted <= SMALL_BYTES || has_asked {
            return;
        }
        // The largest frame fits when it is alone, whatever the limit.
        if self.queue.is_empty() && (self.reserved == 0 || self.reserved + wanted <= bytes_max) {
            self.grant(connection, wanted);
        } else {
            connection.waits_for_buffer = true;
            self.queue.push_back(connection.id);
        }
    }

    fn grant(&mut self, connection: &mut Connection, wanted: usize) {
        self.reserved += wanted;
        // Its receive rate is first enforced at the second check from now.
        (connection.granted_bytes, connection.received_at_check) = (wanted, 0);
    }

    /// Updates the total with this connection's unread replies.
    pub fn count_unsent(&mut self, connection: &mut Connection) {
        // Count the allocation, which is up to twice the content.
        let unsent = if connection.unsent() == 0 { 0 } else { connection.output.capacity() };
        self.unsent = self.unsent + unsent - std::mem::replace(&mut connection.counted, unsent);
    }

    /// Whether others wait for this connection's reservation, and it has sent too little since the last check.
    pub fn is_overdue(&self, connection: &mut Connection) -> bool {
        if connection.granted_bytes == 0 {
            return false;
        }
        let received = connection.input.len();
        let before = std::mem::replace(&mut connection.received_at_check, received);
        // If input is unread, or a complete frame waits for its turn, the delay is the server's.
        !self.queue.is_empty() && !connection.has_more && before > 0 && received < before + RECEIVED_BYTES_MIN
    }
}

impl<N: Network, C: Clock, S: Storage, B> Pipeline<N, C, S, B> {
    /// Grants waiting reservations in order, as far as space allows.
    pub(super) fn grant_reservations(&mut self) {
        while let Some(id) = self.buffers.queue.front().copied() {
            if let Some(connection) = self.connections.get_mut(&id).filter(|connection| connection.waits_for_buffer) {
                let wanted = connection.announced().unwrap_or(HEADER_BYTES);
                if self.buffers.reserved > 0 && self.buffers.reserved + wanted > self.limits.waiting_bytes_max {
                    return;
                }
                self.buffers.grant(connection, wanted);
                connection.waits_for_buffer = false;
                connection.has_more = true;
                self.buffers.queue_read(connection);
            }
            self.buffers.queue.pop_front();
        }
    }

    /// Closes the connections with the most unread replies until the total is within the limit. Clients that still read
    /// are closed only above twice the limit.
    pub(super) fn close_slow_readers(&mut self) {
        let (now, max) = (self.now.monotonic, self.limits.waiting_bytes_max);
        while self.buffers.unsent > max {
            let is_stalled = |one: &Connection| now.saturating_sub(one.took_at) > STALLED_AFTER;
            let all = self.connections.values().filter(|one| one.counted > 0);
            let Some(most) = all.max_by_key(|one| (is_stalled(one), one.counted)) else { return };
            if !is_stalled(most) && self.buffers.unsent <= 2 * max {
                return;
            }
            let why = format!("the client reads its replies too slowly: {} bytes are unsent", most.unsent());
            self.admission.rejections.note(Rejection::Slow, now, why);
            self.close(most.id);
        }
    }

    /// Closes a connection without waiting for its pending replies.
    pub(super) fn close(&mut self, id: ConnectionId) {
        let mut connection = self.connections.remove(&id).expect("the connection is open");
        if connection.phase != Phase::Ending {
            self.end(&mut connection);
        }
        self.close_socket(&connection);
    }

    /// Frees the buffers and the socket of a connection that is no longer in the map.
    pub(super) fn close_socket(&mut self, connection: &Connection) {
        self.abandon_sliced(connection.id);
        self.buffers.unsent -= connection.counted;
        self.network.close(connection.id);
    }
}
