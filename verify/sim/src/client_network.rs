//! The network between clients and a standalone server: it delays and splits data, and breaks connections at any byte.
//!
//! Bytes stay in order within one direction of one connection, but not across connections: data on an old connection
//! may arrive after data on its replacement.

use crate::probes::Probe;
use crate::queue::Event;
use crate::violation::CheckResult;
use crate::world::World;

/// The network's state of one connection.
pub(crate) struct Connection {
    pub client: usize,
    /// Arrival time of the latest data, in each direction.
    to_server_us: u64,
    to_client_us: u64,
    /// Bytes that are still delivered on a broken connection, in each direction.
    left_to_server: usize,
    left_to_client: usize,
    /// The client reads nothing before this time.
    pub reads_from_us: u64,
    /// Time at which the client first received data.
    pub received_us: Option<u64>,
    is_cut: bool,
}

impl Connection {
    pub fn is_cut(&self) -> bool {
        self.is_cut
    }

    pub fn new(client: usize) -> Connection {
        Connection {
            client,
            to_server_us: 0,
            to_client_us: 0,
            left_to_server: usize::MAX,
            left_to_client: usize::MAX,
            reads_from_us: 0,
            received_us: None,
            is_cut: false,
        }
    }
}

impl World {
    fn net_delay(&mut self) -> u64 {
        let (from, to) = self.knobs.net_us;
        let delay = self.rng.u64(from..=to);
        if self.rng.u8(..) < self.knobs.net_slow { delay * 100 } else { delay }
    }

    /// Sometimes splits the bytes in two.
    fn pieces(&mut self, bytes: Vec<u8>) -> Vec<Vec<u8>> {
        if bytes.len() < 2 || !self.once_in(6) {
            return vec![bytes];
        }
        let mut front = bytes;
        let back = front.split_off(self.rng.usize(1..front.len()));
        vec![front, back]
    }

    pub fn send_to_server(&mut self, connection: u64, bytes: Vec<u8>) {
        self.trace.mix_bytes(&bytes);
        for piece in self.pieces(bytes) {
            let at = self.now() + self.net_delay();
            let Some(channel) = self.connections.get_mut(&connection) else { return };
            channel.to_server_us = at.max(channel.to_server_us + 1);
            self.queue.push(channel.to_server_us, Event::ToServer { connection, bytes: piece });
        }
    }

    pub fn send_to_client(&mut self, connection: u64, bytes: Vec<u8>) {
        self.trace.mix_bytes(&bytes);
        for piece in self.pieces(bytes) {
            let at = self.now() + self.net_delay();
            let Some(channel) = self.connections.get_mut(&connection) else { return };
            channel.to_client_us = at.max(channel.to_client_us + 1).max(channel.reads_from_us);
            self.queue.push(channel.to_client_us, Event::ToClient { connection, bytes: piece });
        }
    }

    /// Schedules the close at the client, after all data in flight to it.
    pub fn close_at_client(&mut self, connection: u64, delay_us: u64) {
        let at = self.now() + delay_us;
        let Some(channel) = self.connections.get_mut(&connection) else { return };
        let at = at.max(channel.to_client_us + 1);
        self.queue.push(at, Event::ClientSeesEnd { connection });
    }

    /// Schedules the close at the server, after all data in flight to it.
    pub fn close_at_server(&mut self, connection: u64, delay_us: u64) {
        let at = self.now() + delay_us;
        let Some(channel) = self.connections.get_mut(&connection) else { return };
        let at = at.max(channel.to_server_us + 1);
        self.queue.push(at, Event::ServerSeesEnd { connection });
    }

    /// Breaks a connection. Each side notices after its own delay, and bytes in flight may be lost.
    pub fn cut(&mut self, connection: u64) {
        let reach = |rng: &mut fastrand::Rng| match rng.u8(..3) {
            0 => usize::MAX,
            1 => 0,
            _ => rng.usize(..200),
        };
        let (to_server, to_client) = (reach(&mut self.rng), reach(&mut self.rng));
        let Some(channel) = self.connections.get_mut(&connection).filter(|channel| !channel.is_cut) else { return };
        channel.is_cut = true;
        (channel.left_to_server, channel.left_to_client) = (to_server, to_client);
        let client = channel.client as u64;
        self.note("cut", &[("connection", connection), ("client", client)]);
        // The server may notice long after the client has reconnected.
        let late_us = if self.once_in(4) { self.knobs.limits.grace_ms * 1_500 } else { 2_000 };
        let (server_us, client_us) = (self.rng.u64(..=late_us), self.rng.u64(..=2_000));
        self.close_at_server(connection, server_us);
        self.close_at_client(connection, client_us);
    }

    pub fn arrive_at_server(&mut self, connection: u64, bytes: &[u8]) -> CheckResult {
        let Some(channel) = self.connections.get_mut(&connection) else { return Ok(()) };
        let count = bytes.len().min(channel.left_to_server);
        if channel.left_to_server != usize::MAX {
            channel.left_to_server -= count;
        }
        let client = channel.client;
        let is_old = self.clients[client].connection().is_some_and(|newest| newest > connection);
        let Some(server) = self.server.as_mut() else { return Ok(()) };
        if count > 0 && server.pipeline.network().deliver(connection, &bytes[..count]) {
            self.note("to server", &[("connection", connection), ("bytes", count as u64)]);
            self.probes.hit_if(is_old, Probe::OldBytesLate);
            self.wake_server(self.knobs.turn_us);
        }
        Ok(())
    }

    pub fn server_sees_end(&mut self, connection: u64) -> CheckResult {
        let Some(server) = self.server.as_mut() else { return Ok(()) };
        if server.pipeline.network().end(connection) {
            self.note("server sees end", &[("connection", connection)]);
            self.wake_server(self.knobs.turn_us);
        }
        Ok(())
    }

    pub fn arrive_at_client(&mut self, connection: u64, bytes: Vec<u8>) -> CheckResult {
        let Some(channel) = self.connections.get_mut(&connection) else { return Ok(()) };
        let count = bytes.len().min(channel.left_to_client);
        if channel.left_to_client != usize::MAX {
            channel.left_to_client -= count;
        }
        channel.received_us.get_or_insert(self.clock.now_us());
        let client = channel.client;
        if let Some(server) = self.server.as_mut()
            && server.pipeline.network().free_capacity(connection, bytes.len())
        {
            self.probes.hit(Probe::SlowReader);
            self.wake_server(self.knobs.turn_us);
        }
        if count == 0 || self.clients[client].connection() != Some(connection) {
            return Ok(());
        }
        self.note("to client", &[("connection", connection), ("client", client as u64), ("bytes", count as u64)]);
        self.receive(client, &bytes[..count])
    }
}
