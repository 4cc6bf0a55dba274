//! The network between members. It loses, duplicates and reorders messages.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use seriatim_net::{MemberId, Peers};

use super::{Cluster, Event};
use crate::clock::SimClock;
use crate::probes::Probe;
use crate::world::Phase;

/// Offsets of a message's tag and of its Raft message kind. See `quorum/src/raft/message.rs`.
const SAID_AT: usize = 1;
const KIND_AT: usize = 10;
const ASKS_WHO_LEADS: u8 = 3;
const STATE: u8 = 5;
const VOTE: u8 = 4;
const STAND_NOW: u8 = 8;

/// A member's incoming and outgoing messages.
pub(super) struct Mail {
    /// The time that the process has reached.
    lived: SimClock,
    /// Received messages with their arrival times, in order.
    inbox: Vec<(u64, MemberId, Vec<u8>)>,
    outbox: Vec<(MemberId, Vec<u8>)>,
    /// The configured peers. `None` for a new member, which can reach all.
    known: Option<Vec<MemberId>>,
    /// Peers that are down.
    away: Vec<MemberId>,
}

/// A member's endpoint on the peer network.
#[derive(Clone)]
pub(super) struct PeerNetwork(Arc<Mutex<Mail>>);

impl PeerNetwork {
    pub fn new(lived: SimClock) -> PeerNetwork {
        let mail = Mail { lived, inbox: Vec::new(), outbox: Vec::new(), known: None, away: Vec::new() };
        PeerNetwork(Arc::new(Mutex::new(mail)))
    }

    fn mail(&self) -> MutexGuard<'_, Mail> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Takes the messages sent since the last call.
    pub fn take_sent(&self) -> Vec<(MemberId, Vec<u8>)> {
        std::mem::take(&mut self.mail().outbox)
    }

    /// Sets the peers that are down.
    pub fn set_away(&self, away: Vec<MemberId>) {
        self.mail().away = away;
    }
}

impl Peers for PeerNetwork {
    fn set_members(&mut self, members: &[(MemberId, String)]) {
        self.mail().known = Some(members.iter().map(|(id, _)| *id).collect());
    }

    fn send(&mut self, to: MemberId, message: Vec<u8>) -> bool {
        let mut mail = self.mail();
        let reaches = mail.known.as_ref().is_none_or(|known| known.contains(&to)) && !mail.away.contains(&to);
        if reaches {
            mail.outbox.push((to, message));
        }
        reaches
    }

    fn receive(&mut self, each: &mut dyn FnMut(MemberId, Vec<u8>)) {
        let mut mail = self.mail();
        let now_us = mail.lived.now_us();
        let come = mail.inbox.iter().take_while(|(at_us, _, _)| *at_us <= now_us).count();
        let come: Vec<_> = mail.inbox.drain(..come).collect();
        drop(mail);
        come.into_iter().for_each(|(_, from, message)| each(from, message));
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
    pub fn post(&mut self, from: usize, sent: Vec<(MemberId, Vec<u8>)>, at_us: u64) {
        let name = self.places[from].id;
        for (to, bytes) in sent {
            self.trace.mix_bytes(&bytes);
            let kind = bytes.get(KIND_AT).filter(|_| bytes.get(SAID_AT) == Some(&1)).copied();
            if kind == Some(VOTE) && self.phase == Phase::Safety && self.once_in(12) {
                // A member must remember its vote across an immediate restart.
                self.crash_shortly(from);
            }
            let is_state = kind == Some(STATE);
            self.probes.hit_if(bytes.get(SAID_AT) == Some(&ASKS_WHO_LEADS), Probe::AskedWhoLeads);
            let Some(place) = self.places.iter().position(|place| place.id == to) else { continue };
            if is_state {
                self.note("state sent", &[("from", from as u64), ("to", place as u64), ("bytes", bytes.len() as u64)]);
                self.probes.hit(Probe::StateSent);
                let is_again = std::mem::replace(&mut self.places[place].was_sent_state, true);
                self.probes.hit_if(is_again, Probe::StateSentAgain);
            }
            let is_lost = self.rng.u8(..) < self.knobs.lost;
            if is_lost || !self.paths.carry(from, place) {
                self.probes.hit_if(is_state, Probe::StateLost);
                continue;
            }
            let is_doubled = self.rng.u8(..) < self.knobs.doubled;
            self.probes.hit_if(is_doubled, Probe::Doubled);
            for _ in 0..1 + usize::from(is_doubled) {
                let at = at_us + self.delay();
                self.queue.push(at, Event::Message { place, to, from: name, bytes: bytes.clone() });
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
    pub fn deliver(&mut self, place: usize, to: MemberId, from: MemberId, bytes: Vec<u8>) {
        let now_us = self.now();
        let member = &mut self.places[place];
        let Some(server) = member.server.as_mut().filter(|_| member.id == to) else { return };
        let is_handed_over = bytes.get(SAID_AT) == Some(&1) && bytes.get(KIND_AT) == Some(&STAND_NOW);
        server.post.mail().inbox.push((now_us, from, bytes));
        member.heard_us = now_us;
        if is_handed_over
            && self.phase == Phase::Safety
            && self.rng.bool()
            && let Some(leader) = self.places.iter().position(|place| place.id == from)
        {
            // The old leader must not learn that the transfer succeeded.
            self.usurp(leader);
        }
        self.wake_member(place, self.knobs.turn_us);
    }
}
