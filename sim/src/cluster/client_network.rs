//! Connections between clients and members. Within one direction of one connection bytes keep their order.

use super::{Cluster, Event};
use crate::network::Arrival;
use crate::violation::Judged;

/// One connection.
pub(super) struct Wire {
    pub client: usize,
    pub place: usize,
    /// The incarnation of the server that accepted the connection.
    life: u64,
    /// Arrival time of the latest data, in each direction.
    to_server_us: u64,
    to_client_us: u64,
    /// All further data is dropped.
    is_dead: bool,
}

impl Cluster {
    /// Connects a client to a node. `None` if the node is down or unreachable.
    pub fn open_wire(&mut self, client: usize, place: usize) -> Option<u64> {
        if self.paths.is_hidden(client, place) {
            return None;
        }
        let now_us = self.now();
        let member = &mut self.places[place];
        let life = member.life;
        let server = member.server.as_mut()?;
        self.last_wire += 1;
        server.pipeline.network().arrive(now_us, self.last_wire, Arrival::Opened);
        let wire = Wire { client, place, life, to_server_us: 0, to_client_us: 0, is_dead: false };
        self.wires.insert(self.last_wire, wire);
        self.wake_member(place, self.knobs.turn_us);
        Some(self.last_wire)
    }

    pub fn send_to_server(&mut self, connection: u64, bytes: Vec<u8>) {
        self.trace.mix_bytes(&bytes);
        let at = self.now() + self.delay();
        let Some(wire) = self.wires.get_mut(&connection) else { return };
        wire.to_server_us = at.max(wire.to_server_us + 1);
        self.queue.push(wire.to_server_us, Event::ToServer { connection, bytes });
    }

    /// Schedules the delivery of bytes that a member sent at `left_us`.
    pub fn send_to_client(&mut self, connection: u64, bytes: Vec<u8>, left_us: u64) {
        self.trace.mix_bytes(&bytes);
        let at = left_us + self.delay();
        let Some(wire) = self.wires.get_mut(&connection) else { return };
        wire.to_client_us = at.max(wire.to_client_us + 1);
        self.queue.push(wire.to_client_us, Event::ToClient { connection, bytes });
    }

    /// Schedules the close at the client, after all data in flight to it.
    pub fn show_end_to_client(&mut self, connection: u64, left_us: u64) {
        let at = left_us + self.delay();
        let Some(wire) = self.wires.get_mut(&connection) else { return };
        self.queue.push(at.max(wire.to_client_us + 1), Event::ClientSeesEnd { connection });
    }

    /// Closes the client's side. The member notices after a delay.
    pub fn close_wire(&mut self, connection: u64) {
        let late_us = if self.once_in(4) { 1_000_000 } else { 2_000 };
        let at = self.now() + self.rng.u64(..late_us);
        let Some(wire) = self.wires.get_mut(&connection) else { return };
        self.queue.push(at.max(wire.to_server_us + 1), Event::ServerSeesEnd { connection });
    }

    /// Drops the connections of a server that has exited. Some clients see a close, the others only silence.
    pub fn lose_connections(&mut self, place: usize) {
        let life = self.places[place].life;
        let is_there = |(_, wire): &(&u64, &Wire)| (wire.place, wire.life) == (place, life);
        let mut lost: Vec<u64> = self.wires.iter().filter(is_there).map(|(connection, _)| *connection).collect();
        lost.sort_unstable();
        for connection in lost {
            if !self.once_in(4) {
                self.show_end_to_client(connection, self.clock.now_us());
            }
        }
    }

    /// Breaks the connection between a client and a member. Only the client notices.
    pub fn cut_from(&mut self, client: usize, place: usize) {
        let Some(connection) = self.clients[client].connection() else { return };
        let Some(wire) = self.wires.get_mut(&connection).filter(|wire| wire.place == place) else { return };
        wire.is_dead = true;
        self.show_end_to_client(connection, self.clock.now_us());
    }

    pub fn arrive_at_server(&mut self, connection: u64, bytes: Vec<u8>) -> Judged {
        self.reach_server(connection, Arrival::Bytes(bytes))
    }

    pub fn server_sees_end(&mut self, connection: u64) -> Judged {
        self.reach_server(connection, Arrival::End)
    }

    fn reach_server(&mut self, connection: u64, arrival: Arrival) -> Judged {
        let now_us = self.now();
        let Some(Wire { place, life, is_dead, .. }) = self.wires.get(&connection) else { return Ok(()) };
        let (place, is_dead) = (*place, *is_dead && !matches!(arrival, Arrival::End));
        let is_same = self.places[place].life == *life;
        if let Some(server) = self.places[place].server.as_mut().filter(|_| is_same && !is_dead) {
            server.pipeline.network().arrive(now_us, connection, arrival);
            self.wake_member(place, self.knobs.turn_us);
        }
        Ok(())
    }

    pub fn arrive_at_client(&mut self, connection: u64, bytes: &[u8]) -> Judged {
        let Some(wire) = self.wires.get(&connection).filter(|wire| !wire.is_dead) else { return Ok(()) };
        self.hear(wire.client, connection, bytes)
    }

    pub fn client_sees_end(&mut self, connection: u64) -> Judged {
        let Some(Wire { client, .. }) = self.wires.get(&connection) else { return Ok(()) };
        let client = *client;
        if self.clients[client].connection() == Some(connection) {
            self.lose(client);
        }
        Ok(())
    }
}
