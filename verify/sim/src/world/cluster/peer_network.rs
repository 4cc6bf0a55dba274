//! The network between members. It loses, duplicates and reorders messages.

use seriatim_net::MemberId;

use crate::probes::Probe;
use crate::queue::Event;
use crate::world::{Phase, World};

/// Offsets of a message's tag and of its Raft message kind. See `engine/quorum/src/raft/message.rs`.
const TAG_AT: usize = 1;
const KIND_AT: usize = 10;
const ASKS_WHO_LEADS: u8 = 3;
const STATE: u8 = 5;
const VOTE: u8 = 4;
const TIMEOUT_NOW: u8 = 8;

impl World {
    /// Schedules the delivery of a member's messages.
    pub fn send_to_peers(&mut self, from: usize, sent: Vec<(MemberId, Vec<u8>)>, at_us: u64) {
        let sender = self.nodes[from].id;
        let has_round = sent.iter().any(|(_, bytes)| bytes.get(TAG_AT) == Some(&ASKS_WHO_LEADS));
        self.probes.hit_if(has_round, Probe::AskedWhoLeads);
        for (to, bytes) in sent {
            self.trace.mix_bytes(&bytes);
            let kind = bytes.get(KIND_AT).filter(|_| bytes.get(TAG_AT) == Some(&1)).copied();
            if kind == Some(VOTE) && self.phase == Phase::Safety && self.once_in(12) {
                // A member must remember its vote across an immediate restart.
                self.crash_shortly(from);
            }
            let is_state = kind == Some(STATE);
            let Some(node) = self.nodes.iter().position(|node| node.id == to) else { continue };
            if is_state {
                self.note("state sent", &[("from", from as u64), ("to", node as u64), ("bytes", bytes.len() as u64)]);
                self.probes.hit(Probe::StateSent);
                let is_again = std::mem::replace(&mut self.nodes[node].was_sent_state, true);
                self.probes.hit_if(is_again, Probe::StateSentAgain);
            }
            let is_lost = self.rng.u8(..) < self.knobs.net.lost;
            if is_lost || !self.cluster.partition.connects(from, node) {
                self.probes.hit_if(is_state, Probe::StateLost);
                continue;
            }
            let is_duplicated = self.rng.u8(..) < self.knobs.net.duplicated;
            self.probes.hit_if(is_duplicated, Probe::Doubled);
            for _ in 0..1 + usize::from(is_duplicated) {
                let at = at_us + self.net_delay() + self.cluster.freeze.delay_us(node, at_us);
                self.queue.push(at, Event::Message { node, to, from: sender, bytes: bytes.clone() });
            }
        }
        if has_round {
            self.freeze_if_planned(from, at_us);
        }
    }

    /// Delivers a message, if its recipient is running.
    pub fn deliver(&mut self, node: usize, to: MemberId, from: MemberId, bytes: Vec<u8>) {
        let now_us = self.now();
        let member = &mut self.nodes[node];
        let Some(server) = member.server.as_mut().filter(|_| member.id == to) else { return };
        let is_handed_over = bytes.get(TAG_AT) == Some(&1) && bytes.get(KIND_AT) == Some(&TIMEOUT_NOW);
        server.peers.arrive(now_us, from, bytes);
        member.received_us = now_us;
        if is_handed_over
            && self.phase == Phase::Safety
            && self.rng.bool()
            && let Some(leader) = self.nodes.iter().position(|node| node.id == from)
        {
            // The old leader must not learn that the transfer succeeded.
            self.isolate_leader(leader);
        }
        self.wake_server(node, self.knobs.net.turn_us);
    }
}
