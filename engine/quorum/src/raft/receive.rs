//! Validation and handling of messages from other members.

use std::time::Duration;

use raft::eraftpb::{Message, MessageType};
use raft::{CAMPAIGN_TRANSFER, StateRole};
use seriatim_wal::{Group, GroupHeader, Storage};

use super::handover::UNLESS_STALLED;
use super::lease::PROMISE;
use super::members::MemberId;
use super::message::PeerMessage;
use super::persistent_state::Memory;
use super::{Raft, is_group};
use crate::two_phase::{Tail, Term, Vote};

/// Maximum bytes of entries waiting for the disk: 64 MiB. Further entries are dropped, and the leader resends them.
const UNWRITTEN_BYTES_MAX: usize = 64 << 20;
/// Each message leaves an answer waiting for a disk that hangs. With this many waiting, after some minutes, a follower drops
/// its leader's messages.
const PENDING_READIES_MAX: usize = 4096;

impl<S: Storage> Raft<S> {
    /// Handles a message from another member. `now` must be read after the message.
    pub fn receive(&mut self, from: MemberId, message: &[u8], now: Duration) {
        self.now = self.now.max(now);
        let Some(peer_message) = PeerMessage::decode(message) else {
            tracing::warn!("cannot decode a message from member {from}: it may run a newer version");
            return;
        };
        self.peers.note_heard(from, self.now);
        let Some(peer_message) = self.tamper_with_message(from, peer_message) else { return };
        match peer_message {
            PeerMessage::Core { message, round } => {
                // Whatever becomes of the entries.
                if round != 0 && message.msg_type == MessageType::MsgAppend && self.follows(from, message.term) {
                    self.peers.push(from, PeerMessage::RoundAck { term: message.term, round });
                }
                self.step(from, *message, round);
            }
            PeerMessage::AskReadmission { request } => self.readmit(from, request),
            PeerMessage::Readmit(barrier) => self.take_barrier(barrier),
            // The lost entries may be those that added the leader.
            PeerMessage::LeaderAddress { peers, .. } if self.readmission.is_under_way() => {
                self.peers.note_leader(from, peers);
            }
            PeerMessage::RoundAck { term, round } if term == self.core.raft.term => {
                self.rounds.answered(from, round, self.membership.voters(), self.id);
                self.lease.answered(from, round, self.membership.voters(), self.id);
            }
            PeerMessage::ConfirmLeader { term, round } if self.follows(from, term) => {
                self.peers.push(from, PeerMessage::RoundAck { term, round });
            }
            PeerMessage::LeaderAddress { term, peers } if self.follows(from, term) => {
                self.peers.note_leader(from, peers);
            }
            PeerMessage::RoundAck { .. } | PeerMessage::ConfirmLeader { .. } | PeerMessage::LeaderAddress { .. } => {}
        }
    }

    fn follows(&self, leader: MemberId, term: u64) -> bool {
        let core = &self.core.raft;
        core.state == StateRole::Follower && core.term == term && core.leader_id == leader
    }

    pub(super) fn step(&mut self, from: MemberId, message: Message, round: u64) {
        if message.from != from || message.to != self.id || !self.passes_readmission(&message) {
            return;
        }
        let asks_for_vote = matches!(message.msg_type, MessageType::MsgRequestVote | MessageType::MsgRequestPreVote);
        // A transfer overrides the promise: the leader ended its lease before it started the transfer.
        if asks_for_vote && self.now < self.promised_until && message.context != CAMPAIGN_TRANSFER {
            return;
        }
        if !self.is_consistent(&message) {
            tracing::error!(
                "inconsistent Raft message from member {from}: one of the two members has probably lost log entries"
            );
            return;
        }
        self.clocks.observe(&message, self.core.raft.term, self.now);
        if self.follows(from, message.term) {
            self.catch_up.observe(&message, self.deliveries.applied().0, self.now);
        }
        if message.msg_type == MessageType::MsgTimeoutNow
            && let Some(reason) = self.reason_to_decline(message.context == UNLESS_STALLED)
        {
            tracing::warn!("declined a leadership transfer from member {from}: this member's {reason}");
            return;
        }
        if self.disk.pending_readies() >= PENDING_READIES_MAX && self.follows(from, message.term) {
            return;
        }
        self.election.note_late_vote(&message, self.core.raft.state, self.now);
        let has_capacity = message.entries.is_empty() || self.disk.unwritten_bytes() <= UNWRITTEN_BYTES_MAX;
        if message.msg_type == MessageType::MsgAppend && !(has_capacity && self.accepts_groups(&message)) {
            return;
        }
        // The leader sends a new image every few seconds, and they would pile up before a disk that hangs.
        if message.msg_type == MessageType::MsgSnapshot && self.disk.has_unsaved_state() {
            return;
        }
        let state = message.get_snapshot();
        let stands_at = (state.get_metadata().index, state.get_metadata().term);
        let reads = |image| match Memory::of_image(image) {
            Ok((Memory { section: Some(section), .. }, _)) => section.applied == stands_at,
            _ => false,
        };
        if message.msg_type == MessageType::MsgSnapshot && !reads(&state.data) {
            tracing::error!("cannot decode the image from member {from}: start the version that runs there");
            return;
        }
        let (term, is_heartbeat) = (message.term, message.msg_type == MessageType::MsgHeartbeat);
        // An error only means that the core ignored a stale message, or one from an unknown member.
        let _ = self.core.step(message);
        if self.core.snap().is_some() {
            // The core has taken the image's voters, and an older membership change would undo them.
            self.deliveries.clear();
        }
        self.observe_role();
        if is_heartbeat && round != 0 && self.follows(from, term) {
            self.promised_until = self.promised_until.max(self.now + PROMISE);
            self.peers.push(from, PeerMessage::RoundAck { term, round });
        }
    }

    /// `is_optional`: the leader could go on.
    fn reason_to_decline(&self, is_optional: bool) -> Option<&'static str> {
        match is_optional {
            _ if self.awaits_image() => Some("new image is not loaded yet"),
            true if self.disk.stalls().is_stalled() => Some("disk is stalled"),
            true if self.log().shortage().is_some() => Some("disk is full or failing"),
            _ => None,
        }
    }

    /// Checks the conditions whose violation would make the core panic.
    fn is_consistent(&self, message: &Message) -> bool {
        let mut indexes = message.entries.iter().map(|entry| entry.index).zip(message.index + 1..);
        let is_known = message.msg_type != MessageType::MsgHeartbeat || message.term < self.core.raft.term;
        message.term != 0
            && (is_known || message.commit <= self.core.raft.raft_log.last_index())
            && indexes.all(|(index, due)| index == due)
    }

    /// Votes on each group of a message before the core sees it. Returns false if one is damaged or out of sequence.
    fn accepts_groups(&self, message: &Message) -> bool {
        let core = &self.core.raft;
        let fits = core.raft_log.term(message.index).is_ok_and(|term| term == message.log_term);
        let mut tail = if fits { self.tail_at(message.index) } else { None };
        for entry in message.entries.iter().filter(|entry| is_group(entry)) {
            let vote = match &tail {
                Some(tail) => tail.vote(self.store, Term(entry.term), &entry.data),
                None => match Group::of_loose(&entry.data, self.store) {
                    Ok(_) => Vote::Yes,
                    Err(fault) => Vote::No(fault.into()),
                },
            };
            if let Vote::No(reason) = vote {
                tracing::error!("rejected a group from member {}: {reason}", message.from);
                return false;
            }
            tail = GroupHeader::of_loose(&entry.data, self.store).ok().map(|header| Tail::after(&header));
        }
        true
    }

    /// The end of the groups up to entry `index`, if it is known.
    fn tail_at(&self, index: u64) -> Option<Tail> {
        if index <= self.deliveries.applied().0 {
            // Older entries were validated on receipt.
            return (index == self.deliveries.applied().0).then_some(self.deliveries.tail());
        }
        let entries = self.core.store();
        for index in (self.deliveries.applied().0 + 1..=index).rev() {
            let entry = entries.get(index)?;
            if !self.core.raft.raft_log.term(index).is_ok_and(|term| term == entry.term) {
                // The entry was replaced by one that is not written yet.
                return None;
            }
            if is_group(entry) {
                return GroupHeader::of_loose(&entry.data, self.store).ok().map(|header| Tail::after(&header));
            }
        }
        Some(self.deliveries.tail())
    }
}
