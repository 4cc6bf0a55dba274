//! The network between members. It loses, duplicates and reorders messages.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use seriatim_net::{MemberId, Peers};

use super::{Cluster, Event};
use crate::clock::SimClock;
use crate::probes::Probe;
use crate::world::Phase;

/// Offsets of a message's tag and of its Raft message kind. See `engine/quorum/src/raft/message.rs`.
const TAG_AT: usize = 1;
const KIND_AT: usize = 10;
const ASKS_WHO_LEADS: u8 = 3;
const STATE: u8 = 5;
const VOTE: u8 = 4;
const TIMEOUT_NOW: u8 = 8;

/// A member's incoming and outgoing messages.
pub(super) struct MessageQueues {
    /// The time that the process has reached.
    process_time: SimClock,
    /// Received messages with their arrival times, in order.
    inbox: Vec<(u64, MemberId, Vec<u8>)>,
    outbox: Vec<(MemberId, Vec<u8>)>,
    /// The configured peers. `None` for a new member, which can reach all.
    known: Option<Vec<MemberId>>,
    /// Peers that are down.
    down: Vec<MemberId>,
}

/// A member's endpoint on the peer network.
#[derive(Clone)]
pub(super) struct PeerNetwork(Arc<Mutex<MessageQueues>>);

impl PeerNetwork {
    pub fn new(process_time: SimClock) -> PeerNetwork {
        let queues =
            MessageQueues { process_time, inbox: Vec::new(), outbox: Vec::new(), known: None, down: Vec::new() };
        PeerNetwork(Arc::new(Mutex::new(queues)))
    }

    fn queues(&self) -> MutexGuard<'_, MessageQueues> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the messages sent since the last call.
    pub fn take_sent(&self) -> Vec<(MemberId, Vec<u8>)> {
        std::mem::take(&mut self.queues().outbox)
    }

    /// Sets the peers that are down.
    pub fn set_down(&self, down: Vec<MemberId>) {
        self.queues().down = down;
    }
}

impl Peers for PeerNetwork {
    fn set_members(&mut self, members: &[(MemberId, String)]) {
        self.queues().known = Some(members.iter().map(|(id, _)| *id).collect());
    }

    fn send(&mut self, to: MemberId, message: Vec<u8>) -> bool {
        let mut queues = self.queues();
        let reaches = queues.known.as_ref().is_none_or(|known| known.contains(&to)) && !queues.down.contains(&to);
        if reaches {
            queues.outbox.push((to, message));
        }
        reaches
    }

    fn receive(&mut self, each: &mut dyn FnMut(MemberId, Vec<u8>)) {
        let mut queues = self.queues();
        let now_us = queues.process_time.now_us();
        let arrived = queues.inbox.iter().take_while(|(at_us, _, _)| *at_us <= now_us).count();
        let arrived: Vec<_> = queues.inbox.drain(..arrived).collect();
        drop(queues);
        arrived.into_iter().for_each(|(_, from, message)| each(from, message));
    }

    fn all_read_slices(&self) -> bool {
        true
    }

    fn wake_fd(&self) -> Option<std::os::fd::RawFd> {
        None
    }
}

impl Cluster {
    /// Schedules the delivery of a member's messages.
    pub fn send_to_peers(&mut self, from: usize, sent: Vec<(MemberId, Vec<u8>)>, at_us: u64) {
        let sender = self.nodes[from].id;
        for (to, bytes) in sent {
            self.trace.mix_bytes(&bytes);
            let kind = bytes.get(KIND_AT).filter(|_| bytes.get(TAG_AT) == Some(&1)).copied();
            if kind == Some(VOTE) && self.phase == Phase::Safety && self.once_in(12) {
                // A member must remember its vote across an immediate restart.
                self.crash_shortly(from);
            }
            let is_state = kind == Some(STATE);
            self.probes.hit_if(bytes.get(TAG_AT) == Some(&ASKS_WHO_LEADS), Probe::AskedWhoLeads);
            let Some(node) = self.nodes.iter().position(|node| node.id == to) else { continue };
            if is_state {
                self.note("state sent", &[("from", from as u64), ("to", node as u64), ("bytes", bytes.len() as u64)]);
                self.probes.hit(Probe::StateSent);
                let is_again = std::mem::replace(&mut self.nodes[node].was_sent_state, true);
                self.probes.hit_if(is_again, Probe::StateSentAgain);
            }
            let is_lost = self.rng.u8(..) < self.knobs.lost;
            if is_lost || !self.partition.connects(from, node) {
                self.probes.hit_if(is_state, Probe::StateLost);
                continue;
            }
            let is_duplicated = self.rng.u8(..) < self.knobs.duplicated;
            self.probes.hit_if(is_duplicated, Probe::Doubled);
            for _ in 0..1 + usize::from(is_duplicated) {
                let at = at_us + self.delay();
                self.queue.push(at, Event::Message { node, to, from: sender, bytes: bytes.clone() });
            }
        }
    }

    /// A random network delay, in µs.
    pub fn delay(&mut self) -> u64 {
        let (from, to) = self.knobs.net_us;
        let delay = self.rng.u64(from..=to);
        if self.rng.u8(..) < self.knobs.slow { delay * 100 } else { delay }
    }

    /// Delivers a message, if its recipient is running.
    pub fn deliver(&mut self, node: usize, to: MemberId, from: MemberId, bytes: Vec<u8>) {
        let now_us = self.now();
        let member = &mut self.nodes[node];
        let Some(server) = member.server.as_mut().filter(|_| member.id == to) else { return };
        let is_handed_over = bytes.get(TAG_AT) == Some(&1) && bytes.get(KIND_AT) == Some(&TIMEOUT_NOW);
        server.peer_network.queues().inbox.push((now_us, from, bytes));
        member.received_us = now_us;
        if is_handed_over
            && self.phase == Phase::Safety
            && self.rng.bool()
            && let Some(leader) = self.nodes.iter().position(|node| node.id == from)
        {
            // The old leader must not learn that the transfer succeeded.
            self.isolate_leader(leader);
        }
        self.wake_member(node, self.knobs.turn_us);
    }
}
