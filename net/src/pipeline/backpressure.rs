//! Backpressure: limits for buffered input, unread replies and unsynced commits, across all connections.
//!
//! | buffer | at its limit |
//! |---|---|
//! | undecided large frames | further ones are read in arrival order, as space becomes free |
//! | unread replies | the connection with the most is closed, starting with those that read nothing |
//! | unsynced commits | the request handler denies further ones as `Overloaded`, small ones last |
//!
//! Each buffer may hold [`ServerLimits::waiting_bytes_max`](super::ServerLimits::waiting_bytes_max). Small frames need
//! no reservation, so they are always read, in the order that `transport/backlog.rs` gives them.

use std::collections::VecDeque;
use std::time::Duration;

use seriatim_engine::Clock;
use seriatim_wal::Storage;
use seriatim_wire::HEADER_BYTES;

use super::Pipeline;
use super::large::LARGE_BYTES;
use crate::monitoring::rejections::{Rejection, Rejections};
use crate::transport::backlog::Backlog;
use crate::transport::connection::{Connection, Phase, SMALL_BYTES, TURN_BYTES};
use crate::transport::network::{ConnectionId, Network};
use crate::transport::table::ConnectionTable;

/// Minimum receive rate of a large frame while other connections wait for buffer space: 32 KiB per half second. A
/// slower connection is closed.
const RECEIVED_BYTES_MIN: usize = 32 << 10;

/// The buffer space in use, and the connections that wait to be read.
#[derive(Default)]
pub(crate) struct BufferLimits {
    /// Bytes of the large frames that are being read, as their headers say, or decided in slices.
    pub reserved: usize,
    /// Connections that have begun a large frame and wait for a reservation.
    queue: VecDeque<ConnectionId>,
    /// Memory held by the unread replies of all connections.
    unsent: usize,
    /// Connections that have input, and wait to be read.
    pub backlog: Backlog,
    /// The same for connections that are sending a large request, in the order in which they are read.
    large_backlog: VecDeque<ConnectionId>,
}

impl BufferLimits {
    /// Bytes read from a connection in one turn.
    pub fn turn_bytes(connection: &Connection) -> usize {
        match connection.phase {
            Phase::New => seriatim_wire::HELLO_BYTES_MAX as usize,
            // Only the rest of the frame, since the reservation covers no more.
            _ if connection.reservation.bytes() > 0 => {
                connection.reservation.bytes().saturating_sub(connection.input.len()).clamp(1, TURN_BYTES)
            }
            _ => SMALL_BYTES,
        }
    }

    /// Queues a connection that has more input.
    pub fn queue_read(&mut self, connection: &Connection) {
        match connection.reservation.bytes() > LARGE_BYTES {
            true => self.large_backlog.push_back(connection.id),
            false => self.backlog.push(connection),
        }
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
        self.backlog.contains(id) || self.large_backlog.contains(&id)
    }

    /// The connection whose large request is read in this turn.
    pub fn next_large(&mut self) -> Option<ConnectionId> {
        self.large_backlog.pop_front()
    }

    /// Frees a connection's reservation: its large frame is complete or abandoned.
    pub fn release(&mut self, connection: &mut Connection) {
        self.reserved -= connection.reservation.release();
    }

    /// Reserves space for a large frame that has begun to arrive, or queues the connection until there is space.
    pub fn reserve(&mut self, connection: &mut Connection, bytes_max: usize) {
        let wanted = connection.announced().unwrap_or_default();
        if connection.phase != Phase::Open || wanted <= SMALL_BYTES || connection.reservation.is_requested() {
            return;
        }
        // The largest frame fits when it is alone, whatever the limit.
        if self.queue.is_empty() && (self.reserved == 0 || self.reserved + wanted <= bytes_max) {
            self.grant(connection, wanted);
        } else {
            connection.reservation.wait();
            self.queue.push_back(connection.id);
        }
    }

    /// Grants waiting reservations in order, as far as space allows.
    pub fn grant_waiting(&mut self, connections: &mut ConnectionTable, bytes_max: usize) {
        while let Some(id) = self.queue.front().copied() {
            if let Some(connection) = connections.get_mut(id).filter(|connection| connection.reservation.is_waiting()) {
                let wanted = connection.announced().unwrap_or(HEADER_BYTES);
                if self.reserved > 0 && self.reserved + wanted > bytes_max {
                    return;
                }
                self.grant(connection, wanted);
                connection.reading.mark_ready();
                self.queue_read(connection);
            }
            self.queue.pop_front();
        }
    }

    fn grant(&mut self, connection: &mut Connection, wanted: usize) {
        self.reserved += wanted;
        connection.reservation.grant(wanted);
    }

    /// Updates the total with this connection's unread replies.
    pub fn count_unsent(&mut self, connection: &mut Connection) {
        self.unsent = self.unsent - connection.counted() + connection.recount();
    }

    /// Whether others wait for this connection's reservation, and it has sent too little since the last check.
    fn is_overdue(&self, connection: &mut Connection) -> bool {
        if connection.reservation.bytes() == 0 {
            return false;
        }
        let is_slow = connection.reservation.check_slow(connection.input.len(), RECEIVED_BYTES_MIN);
        // If input is unread, or a complete frame waits for its turn, the delay is the server's.
        !self.queue.is_empty() && !connection.reading.has_more() && is_slow
    }

    /// Frees the buffers of idle connections, and closes slow ones.
    pub fn check_connections(&self, connections: &mut ConnectionTable, rejections: &mut Rejections, now: Duration) {
        connections.break_off_if(|connection| {
            if connection.reading.check_idle() {
                connection.input.release();
            }
            let (is_overdue, is_full) = (self.is_overdue(connection), connection.check_full(now));
            if is_overdue {
                let why = "the client sends a large frame too slowly while others wait for buffer space";
                rejections.note(Rejection::Slow, now, why);
            }
            if is_full {
                let why = format!("the client does not read its replies: {} bytes are unsent", connection.unsent());
                rejections.note(Rejection::Slow, now, why);
            }
            is_overdue || is_full
        });
    }

    /// The connection with the most unread replies, if the total is over the limit. Clients that still read count only above
    /// twice the limit.
    pub fn slow_reader(
        &self,
        connections: &ConnectionTable,
        rejections: &mut Rejections,
        max: usize,
        now: Duration,
    ) -> Option<ConnectionId> {
        let all = (self.unsent > max).then(|| connections.values().filter(|one| one.counted() > 0))?;
        let most = all.max_by_key(|one| (one.is_stalled(now), one.counted()));
        let most = most.filter(|most| most.is_stalled(now) || self.unsent > 2 * max)?;
        let why = format!("the client reads its replies too slowly: {} bytes are unsent", most.unsent());
        rejections.note(Rejection::Slow, now, why);
        Some(most.id)
    }

    /// Takes a closed connection out of the total.
    pub fn forget(&mut self, connection: &Connection) {
        self.unsent -= connection.counted();
    }
}

impl<N: Network, C: Clock, S: Storage, B> Pipeline<N, C, S, B> {
    pub(super) fn close_slow_readers(&mut self) {
        let (now, max) = (self.clock.now().monotonic, self.limits.waiting_bytes_max);
        while let Some(id) = self.buffers.slow_reader(&self.connections, &mut self.admission.rejections, max, now) {
            self.close(id);
        }
    }

    /// Closes a connection without waiting for its pending replies.
    pub(super) fn close(&mut self, id: ConnectionId) {
        let mut connection = self.connections.remove(id).expect("the connection is open");
        if connection.phase != Phase::Ending {
            self.end(&mut connection);
        }
        self.close_socket(&connection);
    }

    /// Frees the buffers and the socket of a connection that is no longer in the map.
    pub(super) fn close_socket(&mut self, connection: &Connection) {
        self.abandon_sliced(connection.id);
        self.buffers.forget(connection);
        self.network.close(connection.id);
    }
}
