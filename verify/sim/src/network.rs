//! The server's side of the simulated network: socket buffers that the simulation fills and drains.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use rustc_hash::FxHashMap;
use seriatim_net::{ConnectionId, Network, NetworkEvent, ReadOutcome};
use seriatim_wire::FrameBuffer;

use crate::clock::SimClock;
use crate::disk::Disk;
use crate::mutex::lock;
use crate::reply_monitor::{PendingRequest, QueueTraffic, ReplyMonitor, TrafficCounts};

/// A node's client address and peer address.
pub(crate) fn addresses(node: usize) -> (String, String) {
    (format!("n{node}:7600"), format!("n{node}:7602"))
}

/// The node that has this address.
pub(crate) fn node_at(address: &str) -> Option<usize> {
    address.strip_prefix('n')?.split_once(':')?.0.parse().ok()
}

/// The [`Network`] of one server process.
pub(crate) struct SimNetwork {
    clock: SimClock,
    rng: fastrand::Rng,
    sockets: FxHashMap<ConnectionId, Socket>,
    events: Vec<NetworkEvent>,
    /// Connections that were written to or closed, in order.
    written: Vec<ConnectionId>,
    /// The timeout of the last poll.
    pub poll_timeout: Duration,
    /// Polls advance the clock. Set during shutdown, when the event queue does not run.
    pub waits: bool,
    disk: Arc<Mutex<Disk>>,
    /// The process sent data after it had received a write error.
    pub sent_after_failure: bool,
    /// A begin with a longer timeout may wait for the disk.
    pub short_timeout_ms: u64,
    turn: u64,
    /// Probe counts since the simulation last took them.
    pub seen: TrafficCounts,
    /// The traffic of queued begins since the simulation last took it, by connection.
    queue_traffic: Vec<(u64, QueueTraffic)>,
    /// Arrivals at times that the process has not reached yet, in order.
    later: VecDeque<(u64, u64, Arrival)>,
}

/// A client's action on a connection.
pub(crate) enum Arrival {
    /// With the size of the server's send buffer.
    Opened(usize),
    Bytes(Vec<u8>),
    /// The client closed its side, or the connection broke.
    End,
}

/// The server's socket for one connection.
struct Socket {
    inbox: Vec<u8>,
    has_ended: bool,
    outbox: Vec<u8>,
    /// Free space in the send buffer, in bytes.
    send_capacity: usize,
    was_full: bool,
    is_closed: bool,
    monitor: ReplyMonitor,
}

/// The server's output on a connection since the simulation last took it.
pub(crate) struct Sent {
    pub connection: u64,
    pub bytes: Vec<u8>,
    pub is_closed: bool,
}

impl SimNetwork {
    pub fn new(clock: SimClock, rng: fastrand::Rng, disk: Arc<Mutex<Disk>>) -> SimNetwork {
        SimNetwork {
            disk,
            sent_after_failure: false,
            clock,
            rng,
            sockets: FxHashMap::default(),
            events: Vec::new(),
            written: Vec::new(),
            poll_timeout: Duration::ZERO,
            waits: false,
            short_timeout_ms: seriatim_core::SHORT_TIMEOUT_MS_DEFAULT,
            turn: 0,
            seen: TrafficCounts::default(),
            queue_traffic: Vec::new(),
            later: VecDeque::new(),
        }
    }

    /// Queues an arrival, which the process sees when its own clock reaches `at_us`.
    pub fn arrive(&mut self, at_us: u64, connection: u64, arrival: Arrival) {
        self.later.push_back((at_us, connection, arrival));
        self.deliver_due();
    }

    fn deliver_due(&mut self) {
        let now_us = self.clock.now_us();
        while let Some((_, connection, arrival)) = self.later.pop_front_if(|(at_us, _, _)| *at_us <= now_us) {
            match arrival {
                Arrival::Opened(send_capacity) => self.open(connection, send_capacity),
                Arrival::Bytes(bytes) => self.deliver(connection, &bytes),
                Arrival::End => self.end(connection),
            }
        }
    }

    /// Accepts a connection with a send buffer of `send_capacity` bytes.
    pub fn open(&mut self, connection: u64, send_capacity: usize) {
        let id = ConnectionId(connection);
        let socket = Socket {
            inbox: Vec::new(),
            has_ended: false,
            outbox: Vec::new(),
            send_capacity,
            was_full: false,
            is_closed: false,
            monitor: ReplyMonitor::new(self.short_timeout_ms),
        };
        self.sockets.insert(id, socket);
        self.events.push(NetworkEvent::Opened(id));
    }

    /// True if neither side has closed the connection.
    pub fn is_open(&self, connection: u64) -> bool {
        self.sockets.get(&ConnectionId(connection)).is_some_and(|socket| !socket.is_closed && !socket.has_ended)
    }

    /// Delivers bytes to the server, if the connection is open.
    pub fn deliver(&mut self, connection: u64, bytes: &[u8]) {
        let id = ConnectionId(connection);
        if let Some(socket) = self.sockets.get_mut(&id).filter(|socket| !socket.is_closed && !socket.has_ended) {
            socket.inbox.extend_from_slice(bytes);
            self.events.push(NetworkEvent::Readable(id));
        }
    }

    /// Bytes that have arrived and that the server has not read.
    pub fn unread(&self, connection: u64) -> usize {
        self.sockets.get(&ConnectionId(connection)).map_or(0, |socket| socket.inbox.len())
    }

    /// Signals that the client has closed its side or the connection has broken.
    pub fn end(&mut self, connection: u64) {
        let id = ConnectionId(connection);
        let Some(socket) = self.sockets.get_mut(&id).filter(|socket| !socket.has_ended) else { return };
        socket.has_ended = true;
        self.events.push(NetworkEvent::Readable(id));
    }

    /// Frees send buffer space after the client has read `bytes`. Returns true if the server was blocked.
    pub fn free_capacity(&mut self, connection: u64, bytes: usize) -> bool {
        let id = ConnectionId(connection);
        let Some(socket) = self.sockets.get_mut(&id).filter(|socket| !socket.is_closed) else { return false };
        socket.send_capacity += bytes;
        let was_full = std::mem::take(&mut socket.was_full);
        if was_full {
            self.events.push(NetworkEvent::Writable(id));
        }
        was_full
    }

    /// Takes the writes and closes since the last call, in order.
    pub fn take_sent(&mut self) -> Vec<Sent> {
        let mut sent = Vec::new();
        for id in std::mem::take(&mut self.written) {
            let Some(socket) = self.sockets.get_mut(&id) else { continue };
            let bytes = std::mem::take(&mut socket.outbox);
            let is_closed = socket.is_closed;
            if is_closed {
                self.sockets.remove(&id);
            }
            sent.push(Sent { connection: id.0, bytes, is_closed });
        }
        sent
    }

    pub fn take_queue_traffic(&mut self) -> Vec<(u64, QueueTraffic)> {
        std::mem::take(&mut self.queue_traffic)
    }

    /// Exempts a begin that waits in a queue from [`Self::overdue`].
    pub fn excuse(&mut self, connection: u64, request: u64) {
        if let Some(socket) = self.sockets.get_mut(&ConnectionId(connection)) {
            socket.monitor.excuse(request);
        }
    }

    /// Lets all pending requests count as read in this turn, for [`Self::overdue`].
    pub fn restart_waits(&mut self) {
        for socket in self.sockets.values_mut() {
            socket.monitor.restart_waits(self.turn);
        }
    }

    /// True if there is input for the next turn.
    pub fn has_input(&self) -> bool {
        !self.events.is_empty() || !self.later.is_empty()
    }

    /// Counts a finished turn. Returns a request whose reply is overdue, with its connection.
    pub fn overdue(&mut self) -> Option<(u64, PendingRequest)> {
        self.turn += 1;
        // The order does not matter: any of them ends the run.
        let mut alive = self.sockets.iter().filter(|(_, socket)| !socket.is_closed && !socket.has_ended);
        alive.find_map(|(id, socket)| socket.monitor.overdue(self.turn).map(|pending| (id.0, pending)))
    }
}

impl Network for SimNetwork {
    fn poll(&mut self, timeout: Option<Duration>, events: &mut Vec<NetworkEvent>) -> io::Result<()> {
        self.poll_timeout = timeout.unwrap_or(Duration::MAX);
        if self.waits && self.events.is_empty() {
            let poll_timeout = self.poll_timeout.min(Duration::from_secs(1));
            self.clock.advance_to(self.clock.now_us() + poll_timeout.as_micros() as u64);
        }
        self.deliver_due();
        events.append(&mut self.events);
        Ok(())
    }

    fn read(&mut self, id: ConnectionId, into: &mut FrameBuffer, max: usize) -> ReadOutcome {
        self.deliver_due();
        let scans = self.sockets.values().map(|socket| socket.monitor.scans()).sum();
        let connections = self.sockets.len() as u64;
        let Some(socket) = self.sockets.get_mut(&id) else { return ReadOutcome::Closed };
        let mut count = socket.inbox.len().min(max);
        if count > 1 && self.rng.u8(..8) == 0 {
            count = self.rng.usize(1..count);
        }
        into.extend(&socket.inbox[..count]);
        socket.monitor.on_read(&socket.inbox[..count], self.turn, scans, connections, &mut self.seen);
        self.queue_traffic.extend(socket.monitor.queue_traffic.drain(..).map(|traffic| (id.0, traffic)));
        socket.inbox.drain(..count);
        match (socket.inbox.is_empty(), socket.has_ended) {
            (false, _) => ReadOutcome::More,
            (true, true) => ReadOutcome::Closed,
            (true, false) => ReadOutcome::Drained,
        }
    }

    fn write(&mut self, id: ConnectionId, bytes: &[u8]) -> io::Result<usize> {
        let Some(socket) = self.sockets.get_mut(&id).filter(|socket| !socket.is_closed) else {
            return Err(io::ErrorKind::BrokenPipe.into());
        };
        let count = if socket.has_ended { 0 } else { bytes.len().min(socket.send_capacity) };
        // A transaction holds its queue's lease even if the reply to its begin is lost.
        socket.monitor.on_write(bytes, count, &mut self.seen);
        self.queue_traffic.extend(socket.monitor.queue_traffic.drain(..).map(|traffic| (id.0, traffic)));
        if socket.has_ended {
            return Err(io::ErrorKind::BrokenPipe.into());
        }
        self.sent_after_failure |= lock(&self.disk).has_failed;
        socket.send_capacity -= count;
        socket.was_full |= count < bytes.len();
        if count > 0 {
            socket.outbox.extend_from_slice(&bytes[..count]);
            self.written.push(id);
        }
        Ok(count)
    }

    fn close(&mut self, id: ConnectionId) {
        if let Some(socket) = self.sockets.get_mut(&id) {
            socket.is_closed = true;
            self.queue_traffic.push((id.0, QueueTraffic::Ended));
            self.written.push(id);
        }
    }
}
