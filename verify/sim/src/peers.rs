//! A member's side of the network between members: message queues that the simulation fills and drains.

use std::sync::{Arc, Mutex, MutexGuard};

use seriatim_net::{MemberId, Peers};

use crate::clock::SimClock;
use crate::mutex::lock;

/// A member's incoming and outgoing messages.
struct MessageQueues {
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
pub(crate) struct PeerNetwork(Arc<Mutex<MessageQueues>>);

impl PeerNetwork {
    pub fn new(process_time: SimClock) -> PeerNetwork {
        let queues =
            MessageQueues { process_time, inbox: Vec::new(), outbox: Vec::new(), known: None, down: Vec::new() };
        PeerNetwork(Arc::new(Mutex::new(queues)))
    }

    fn queues(&self) -> MutexGuard<'_, MessageQueues> {
        lock(&self.0)
    }

    /// Queues a message, which the process sees when its own clock reaches `at_us`.
    pub fn arrive(&self, at_us: u64, from: MemberId, message: Vec<u8>) {
        self.queues().inbox.push((at_us, from, message));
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

    fn is_connected(&self, _: MemberId) -> bool {
        true
    }

    fn wake_fd(&self) -> Option<std::os::fd::RawFd> {
        None
    }
}
