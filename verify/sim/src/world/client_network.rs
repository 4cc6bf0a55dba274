//! The network between clients and servers: it delays and splits data, and breaks connections at any byte.
//!
//! Bytes stay in order within one direction of one connection, but not across connections: data on an old connection
//! may arrive after data on its replacement.

use rustc_hash::FxHashMap;

use crate::network::Arrival;
use crate::probes::Probe;
use crate::queue::Event;
use crate::violation::CheckResult;
use crate::world::World;

/// The connections whose end their clients have not seen.
#[derive(Default)]
pub(crate) struct Connections {
    open: FxHashMap<u64, Connection>,
    last: u64,
}

/// The network's state of one connection.
struct Connection {
    client: usize,
    node: usize,
    to_server: Direction,
    to_client: Direction,
    /// Time at which the client first received data.
    received_us: Option<u64>,
    /// Its server's process has ended, which the client may not have noticed.
    has_lost_server: bool,
}

#[derive(Default)]
struct Direction {
    /// Arrival time of the latest data.
    last_us: u64,
    /// Bytes that are still delivered, once the connection is broken.
    left: Option<usize>,
}

impl Direction {
    /// The arrival time of data that would arrive at `at_us` if it could overtake.
    fn schedule(&mut self, at_us: u64) -> u64 {
        self.last_us = at_us.max(self.last_us + 1);
        self.last_us
    }

    /// How many of these bytes get through.
    fn pass(&mut self, bytes: usize) -> usize {
        let count = self.left.map_or(bytes, |left| left.min(bytes));
        self.left = self.left.map(|left| left - count);
        count
    }
}

impl Connections {
    pub fn next_id(&mut self) -> u64 {
        self.last += 1;
        self.last
    }

    /// The time since which an unbroken connection has been answered.
    pub fn works_since_us(&self, connection: u64) -> Option<u64> {
        self.open.get(&connection).filter(|channel| channel.to_server.left.is_none())?.received_us
    }

    pub fn has_lost_server(&self, connection: u64) -> bool {
        self.open.get(&connection).is_none_or(|channel| channel.has_lost_server)
    }

    /// True if the connection is unbroken and nothing is on its way to the server.
    pub fn is_drained(&self, connection: u64, now_us: u64) -> bool {
        self.works_since_us(connection).is_some() && self.open[&connection].to_server.last_us < now_us
    }

    pub fn remove(&mut self, connection: u64) -> Option<usize> {
        self.open.remove(&connection).map(|channel| channel.client)
    }
}

impl World {
    /// A random network delay, in µs.
    pub fn net_delay(&mut self) -> u64 {
        let (from, to) = self.knobs.net.delay_us;
        let delay = self.rng.u64(from..=to);
        if self.rng.u8(..) < self.knobs.net.slow { delay * 100 } else { delay }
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

    /// Connects a client to a node. `None` if the node is down or unreachable.
    pub fn open_connection(&mut self, client: usize, node: usize) -> Option<u64> {
        if self.nodes[node].server.is_none() || self.cluster.partition.is_blocked(client, node) {
            return None;
        }
        let (connection, (to_server, to_client)) = (self.connections.next_id(), Default::default());
        self.connections.open.insert(
            connection,
            Connection { client, node, to_server, to_client, received_us: None, has_lost_server: false },
        );
        self.arrive(node, connection, Arrival::Opened(self.knobs.net.window_bytes));
        Some(connection)
    }

    pub fn send_to_server(&mut self, connection: u64, bytes: Vec<u8>) {
        self.trace.mix_bytes(&bytes);
        for bytes in self.pieces(bytes) {
            let at = self.now() + self.net_delay();
            let Some(channel) = self.connections.open.get_mut(&connection) else { return };
            self.queue.push(channel.to_server.schedule(at), Event::ToServer { connection, bytes });
        }
    }

    /// Schedules the delivery of bytes that a server sent at `left_us`.
    pub fn send_to_client(&mut self, connection: u64, bytes: Vec<u8>, left_us: u64) {
        self.trace.mix_bytes(&bytes);
        for bytes in self.pieces(bytes) {
            let at = left_us + self.net_delay();
            let Some(channel) = self.connections.open.get_mut(&connection) else { return };
            self.queue.push(channel.to_client.schedule(at), Event::ToClient { connection, bytes });
        }
    }

    /// Schedules the close at the client, after all data in flight to it.
    pub fn close_at_client(&mut self, connection: u64, at_us: u64) {
        let Some(channel) = self.connections.open.get(&connection) else { return };
        self.queue.push(at_us.max(channel.to_client.last_us + 1), Event::ClientSeesEnd { connection });
    }

    /// Schedules the close at the server, after all data in flight to it, and maybe long after the client has reconnected.
    pub fn close_at_server(&mut self, connection: u64) {
        let late_us = if self.once_in(4) { self.knobs.limits.grace_ms * 1_500 } else { 2_000 };
        let at = self.within((0, late_us));
        let Some(Connection { node, to_server, .. }) = self.connections.open.get(&connection) else { return };
        self.queue.push(at.max(to_server.last_us + 1), Event::ServerSeesEnd { node: *node, connection });
    }

    /// Breaks a connection. Each side notices after its own delay, and bytes in flight may be lost.
    pub fn cut(&mut self, connection: u64) {
        let Some(Connection { to_server, to_client, .. }) = self.connections.open.get_mut(&connection) else { return };
        if to_server.left.is_some() {
            return;
        }
        for direction in [to_server, to_client] {
            direction.left = Some([usize::MAX, 0, self.rng.usize(..200)][self.rng.usize(..3)]);
        }
        self.note("cut", &[("connection", connection)]);
        self.close_at_server(connection);
        let at = self.within((0, 2_000));
        self.close_at_client(connection, at);
    }

    /// Ends the connections of a server that has exited. Some clients of a cluster see only silence.
    pub fn lose_connections(&mut self, node: usize) {
        for client in 0..self.clients.len() {
            let Some(connection) = self.clients[client].connection_to(node) else { continue };
            self.connections.open.get_mut(&connection).into_iter().for_each(|channel| channel.has_lost_server = true);
            if !self.knobs.is_cluster() || !self.once_in(4) {
                let late_us = if self.once_in(8) { 300_000 } else { 3_000 };
                let at = self.within((0, late_us));
                self.close_at_client(connection, at);
            }
        }
    }

    /// Hands a client's action to the node's server, which ignores connections of its predecessors.
    pub fn arrive(&mut self, node: usize, connection: u64, arrival: Arrival) {
        let Some(server) = &mut self.nodes[node].server else { return };
        server.pipeline.network().arrive(self.clock.now_us(), connection, arrival);
        self.wake_server(node, self.knobs.net.turn_us);
    }

    pub fn arrive_at_server(&mut self, connection: u64, mut bytes: Vec<u8>) {
        let Some(channel) = self.connections.open.get_mut(&connection) else { return };
        bytes.truncate(channel.to_server.pass(bytes.len()));
        let node = channel.node;
        let Some(server) = self.nodes[node].server.as_mut().filter(|_| !bytes.is_empty()) else { return };
        let is_old = self.clients[channel.client].connection().is_some_and(|newest| newest > connection);
        self.probes.hit_if(is_old && server.pipeline.network().is_open(connection), Probe::OldBytesLate);
        self.note("to server", &[("connection", connection), ("bytes", bytes.len() as u64)]);
        self.arrive(node, connection, Arrival::Bytes(bytes));
    }

    pub fn server_sees_end(&mut self, node: usize, connection: u64) {
        self.note("server sees end", &[("connection", connection)]);
        self.arrive(node, connection, Arrival::End);
    }

    pub fn arrive_at_client(&mut self, connection: u64, bytes: &[u8]) -> CheckResult {
        let Some(channel) = self.connections.open.get_mut(&connection) else { return Ok(()) };
        let (count, client, node) = (channel.to_client.pass(bytes.len()), channel.client, channel.node);
        channel.received_us.get_or_insert(self.clock.now_us());
        if let Some(server) = &mut self.nodes[node].server
            && server.pipeline.network().free_capacity(connection, bytes.len())
        {
            self.probes.hit(Probe::SlowReader);
            self.wake_server(node, self.knobs.net.turn_us);
        }
        if count == 0 || self.clients[client].connection() != Some(connection) {
            return Ok(());
        }
        self.note("to client", &[("connection", connection), ("client", client as u64), ("bytes", count as u64)]);
        self.receive(client, &bytes[..count])
    }
}
