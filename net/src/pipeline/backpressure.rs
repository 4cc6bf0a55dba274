//! Room for what waits. Nobody can have the server keep more than it has room for, alone or with others:
//!
//! | what waits | when there is no room for more |
//! |---|---|
//! | large frames that are not decided yet | further ones are read when one of these is, in the order in which they came |
//! | answers that are not read | whoever leaves most of them unread is sent away, first of those who take nothing at all |
//! | commits that the disk has still to take | further ones are refused as `Overloaded`, by the desk; small ones last |
//!
//! Each of the three has [`ServerLimits::waiting_bytes_max`](super::ServerLimits::waiting_bytes_max). Small frames need no room
//! of this: whoever asks for little is served as ever. Nor does it wait long: who has sent more than a little is read on a few
//! at a time.

use std::collections::VecDeque;
use std::time::Duration;

use seriatim_wal::Storage;
use seriatim_wire::HEADER_BYTES;

use super::Pipeline;
use super::large::LARGE_BYTES;
use crate::clock::Clock;
use crate::monitoring::rejections::Rejection;
use crate::transport::connection::{Connection, Phase, TURN_BYTES};
use crate::transport::network::{ConnectionId, Network};

/// A frame beyond this needs room, and so much is read in one turn from everybody who has sent something: 64 KiB.
const SMALL_BYTES: usize = 64 << 10;
/// Connections that are read on in one turn, of those who have sent more than that.
const READ_ON_IN_A_TURN: usize = 4;
/// A large frame for whose room others wait has to come at this rate, or its connection is closed: 32 KiB in each half second.
const COMES_AT_LEAST: usize = 32 << 10;
/// Who has taken nothing of its answers for so long does not read.
const DEAF_AFTER: Duration = Duration::from_secs(1);

/// See the head of this file.
#[derive(Default)]
pub(super) struct BufferLimits {
    /// Bytes of the large frames that are being read, as their headers say, or decided in slices.
    pub lent: usize,
    /// Who has sent the beginning of another one.
    queue: VecDeque<ConnectionId>,
    /// Bytes that all connections together have not read.
    unsent: usize,
    /// Who has sent more than was read, in the order in which they are read on,
    more: VecDeque<ConnectionId>,
    /// and whose large frame is coming.
    coming: VecDeque<ConnectionId>,
}

impl BufferLimits {
    /// Bytes read from a connection in one turn.
    pub fn turn_bytes(connection: &Connection) -> usize {
        match connection.phase {
            Phase::New => seriatim_wire::HELLO_BYTES_MAX as usize,
            // Its rest and no more, for there was room for that alone.
            _ if connection.lent > 0 => connection.lent.saturating_sub(connection.input.len()).clamp(1, TURN_BYTES),
            _ => SMALL_BYTES,
        }
    }

    /// There is more to be read from this connection.
    pub fn has_more(&mut self, connection: &Connection) {
        let queue = if connection.lent > LARGE_BYTES { &mut self.coming } else { &mut self.more };
        queue.push_back(connection.id);
    }

    /// True if more of a large frame is there to be read.
    pub fn has_large(&self) -> bool {
        !self.coming.is_empty()
    }

    /// True if anybody waits to be read on, large frames apart.
    pub fn is_awaited(&self) -> bool {
        !self.more.is_empty()
    }

    /// True if this connection will be looked at again by itself.
    pub fn has(&self, id: ConnectionId) -> bool {
        self.more.contains(&id) || self.coming.contains(&id)
    }

    /// Moves those who are read on in this turn to the others who are read.
    pub fn let_some_on(&mut self, ready: &mut Vec<ConnectionId>) {
        ready.extend(self.more.drain(..self.more.len().min(READ_ON_IN_A_TURN)));
    }

    /// Whose large frame is read on in this turn.
    pub fn next_large(&mut self) -> Option<ConnectionId> {
        self.coming.pop_front()
    }

    /// The large frame that a connection had room for is whole, or will not be.
    pub fn give_back(&mut self, connection: &mut Connection) {
        self.lent -= std::mem::take(&mut connection.lent);
        connection.waits_for_room = false;
    }

    /// If a large frame has begun to come, its rest is read when there is room for it.
    pub fn ask(&mut self, connection: &mut Connection, bytes_max: usize) {
        let wanted = connection.input.announced().unwrap_or_default();
        let has_asked = connection.lent > 0 || connection.waits_for_room;
        if connection.phase != Phase::Open || wanted <= SMALL_BYTES || has_asked {
            return;
        }
        // The largest frame fits when it is alone, whatever the limit.
        if self.queue.is_empty() && (self.lent == 0 || self.lent + wanted <= bytes_max) {
            self.lend(connection, wanted);
        } else {
            connection.waits_for_room = true;
            self.queue.push_back(connection.id);
        }
    }

    fn lend(&mut self, connection: &mut Connection, wanted: usize) {
        self.lent += wanted;
        // It has until the next look but one.
        (connection.lent, connection.had_come) = (wanted, 0);
    }

    /// Counts what a connection has not read by now.
    pub fn count_unsent(&mut self, connection: &mut Connection) {
        // The memory that it takes, which is up to twice as much as is in it.
        let unsent = if connection.unsent() == 0 { 0 } else { connection.output.capacity() };
        self.unsent = self.unsent + unsent - std::mem::replace(&mut connection.counted, unsent);
    }

    /// True if others wait for the room that this connection has, and next to nothing has come since the last look.
    pub fn is_overdue(&self, connection: &mut Connection) -> bool {
        if connection.lent == 0 {
            return false;
        }
        let came = connection.input.len();
        let before = std::mem::replace(&mut connection.had_come, came);
        // Where there is more to be read, or a whole frame waits for its turn, it is the server that is slow.
        !self.queue.is_empty() && !connection.has_more && before > 0 && came < before + COMES_AT_LEAST
    }
}

impl<N: Network, C: Clock, S: Storage, B> Pipeline<N, C, S, B> {
    /// Reads on from those who waited for room, as far as there is some.
    pub(super) fn make_use_of_room(&mut self) {
        while let Some(id) = self.room.queue.front().copied() {
            if let Some(connection) = self.connections.get_mut(&id).filter(|connection| connection.waits_for_room) {
                let wanted = connection.input.announced().unwrap_or(HEADER_BYTES);
                if self.room.lent > 0 && self.room.lent + wanted > self.limits.waiting_bytes_max {
                    return;
                }
                self.room.lend(connection, wanted);
                connection.waits_for_room = false;
                connection.has_more = true;
                self.room.has_more(connection);
            }
            self.room.queue.pop_front();
        }
    }

    /// Sends away who leaves most unread, until there is room again. Who takes some has twice as much room.
    pub(super) fn send_the_deaf_away(&mut self) {
        let (now, max) = (self.now.monotonic, self.limits.waiting_bytes_max);
        while self.room.unsent > max {
            let is_deaf = |one: &Connection| now.saturating_sub(one.took_at) > DEAF_AFTER;
            let all = self.connections.values().filter(|one| one.counted > 0);
            let Some(most) = all.max_by_key(|one| (is_deaf(one), one.counted)) else { return };
            if !is_deaf(most) && self.room.unsent <= 2 * max {
                return;
            }
            let why = format!("it reads too little: {} bytes waited for it", most.unsent());
            self.admission.rejections.note(Rejection::Slow, now, why);
            self.end_now(most.id);
        }
    }

    /// Closes a connection, whatever it waits for.
    pub(super) fn end_now(&mut self, id: ConnectionId) {
        let mut connection = self.connections.remove(&id).expect("only who is there is closed");
        if connection.phase != Phase::Ending {
            self.end(&mut connection);
        }
        self.let_go(&connection);
    }

    /// Closes a connection that is in no list any more.
    pub(super) fn let_go(&mut self, connection: &Connection) {
        self.abandon_sliced(connection.id);
        self.room.unsent -= connection.counted;
        self.network.close(connection.id);
    }
}
