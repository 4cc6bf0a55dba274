//! Connections between clients and members. Within one direction of one connection bytes keep their order.

use super::{Cluster, Event};
use crate::network::Arrival;
use crate::violation::CheckResult;

/// One connection.
pub(super) struct Connection {
    pub client: usize,
    pub node: usize,
    /// The incarnation of the server that accepted the connection.
    incarnation: u64,
    /// Arrival time of the latest data, in each direction.
    to_server_us: u64,
    to_client_us: u64,
    /// All further data is dropped.
    is_dead: bool,
}

impl Cluster {
    /// Connects a client to a node. `None` if the node is down or unreachable.
    pub fn open_connection(&mut self, client: usize, node: usize) -> Option<u64> {
        if self.partition.is_blocked(client, node) {
            return None;
        }
        let now_us = self.now();
        let member = &mut self.nodes[node];
        let incarnation = member.incarnation;
        let server = member.server.as_mut()?;
        self.last_connection += 1;
        server.pipeline.network().arrive(now_us, self.last_connection, Arrival::Opened);
        let channel = Connection { client, node, incarnation, to_server_us: 0, to_client_us: 0, is_dead: false };
        self.connections.insert(self.last_connection, channel);
        self.wake_member(node, self.knobs.turn_us);
        Some(self.last_connection)
    }

    pub fn send_to_server(&mut self, connection: u64, bytes: Vec<u8>) {
        self.trace.mix_bytes(&bytes);
        let at = self.now() + self.delay();
        let Some(channel) = self.connections.get_mut(&connection) else { return };
        channel.to_server_us = at.max(channel.to_server_us + 1);
        self.queue.push(channel.to_server_us, Event::ToServer { connection, bytes });
    }

    /// Schedules the delivery of bytes that a member sent at `left_us`.
    pub fn send_to_client(&mut self, connection: u64, bytes: Vec<u8>, left_us: u64) {
        self.trace.mix_bytes(&bytes);
        let at = left_us + self.delay();
        let Some(channel) = self.connections.get_mut(&connection) else { return };
        channel.to_client_us = at.max(channel.to_client_us + 1);
        self.queue.push(channel.to_client_us, Event::ToClient { connection, bytes });
    }

    /// Schedules the close at the client, after all data in flight to it.
    pub fn close_at_client(&mut self, connection: u64, left_us: u64) {
        let at = left_us + self.delay();
        let Some(channel) = self.connections.get_mut(&connection) else { return };
        self.queue.push(at.max(channel.to_client_us + 1), Event::ClientSeesEnd { connection });
    }

    /// Closes the client's side. The member notices after a delay.
    pub fn close_connection(&mut self, connection: u64) {
        let late_us = if self.once_in(4) { 1_000_000 } else { 2_000 };
        let at = self.now() + self.rng.u64(..late_us);
        let Some(channel) = self.connections.get_mut(&connection) else { return };
        self.queue.push(at.max(channel.to_server_us + 1), Event::ServerSeesEnd { connection });
    }

    /// Drops the connections of a server that has exited. Some clients see a close, the others only silence.
    pub fn lose_connections(&mut self, node: usize) {
        let incarnation = self.nodes[node].incarnation;
        let is_there = |(_, channel): &(&u64, &Connection)| (channel.node, channel.incarnation) == (node, incarnation);
        let mut lost: Vec<u64> = self.connections.iter().filter(is_there).map(|(connection, _)| *connection).collect();
        lost.sort_unstable();
        for connection in lost {
            if !self.once_in(4) {
                self.close_at_client(connection, self.clock.now_us());
            }
        }
    }

    /// Breaks the connection between a client and a member. Only the client notices.
    pub fn cut_from(&mut self, client: usize, node: usize) {
        let Some(connection) = self.clients[client].connection() else { return };
        let Some(channel) = self.connections.get_mut(&connection).filter(|channel| channel.node == node) else {
            return;
        };
        channel.is_dead = true;
        self.close_at_client(connection, self.clock.now_us());
    }

    pub fn arrive_at_server(&mut self, connection: u64, bytes: Vec<u8>) -> CheckResult {
        self.reach_server(connection, Arrival::Bytes(bytes))
    }

    pub fn server_sees_end(&mut self, connection: u64) -> CheckResult {
        self.reach_server(connection, Arrival::End)
    }

    fn reach_server(&mut self, connection: u64, arrival: Arrival) -> CheckResult {
        let now_us = self.now();
        let Some(Connection { node, incarnation, is_dead, .. }) = self.connections.get(&connection) else {
            return Ok(());
        };
        let (node, is_dead) = (*node, *is_dead && !matches!(arrival, Arrival::End));
        let is_same = self.nodes[node].incarnation == *incarnation;
        if let Some(server) = self.nodes[node].server.as_mut().filter(|_| is_same && !is_dead) {
            server.pipeline.network().arrive(now_us, connection, arrival);
            self.wake_member(node, self.knobs.turn_us);
        }
        Ok(())
    }

    pub fn arrive_at_client(&mut self, connection: u64, bytes: &[u8]) -> CheckResult {
        let Some(channel) = self.connections.get(&connection).filter(|channel| !channel.is_dead) else { return Ok(()) };
        self.receive(channel.client, connection, bytes)
    }

    pub fn client_sees_end(&mut self, connection: u64) -> CheckResult {
        let Some(Connection { client, .. }) = self.connections.get(&connection) else { return Ok(()) };
        let client = *client;
        if self.clients[client].connection() == Some(connection) {
            self.connection_lost(client);
        }
        Ok(())
    }
}
