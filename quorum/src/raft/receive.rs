//! What other members say, and whether it is taken.

use std::time::Duration;

use raft::eraftpb::{Message, MessageType};
use raft::{CAMPAIGN_TRANSFER, StateRole};
use seriatim_wal::{Group, GroupHeader, Storage};

use super::handover::UNLESS_STALLED;
use super::lease::PROMISE;
use super::members::MemberId;
use super::message::Said;
use super::persistent_state::Memory;
use super::{Raft, is_group};
use crate::two_phase::{Tail, Term, Vote};

/// Entries that wait for the disk: beyond so many bytes no more are taken, and the leader sends them again later. 64 MiB.
const UNWRITTEN_BYTES_MAX: usize = 64 << 20;
/// Each message leaves an answer waiting for a disk that hangs. With this many waiting, after some minutes, a follower drops
/// its leader's messages.
const WORKS_MAX: usize = 4096;

impl<S: Storage> Raft<S> {
    /// Takes a message of another member. `now` is a look at the clock after it was read.
    pub fn receive(&mut self, from: MemberId, message: &[u8], now: Duration) {
        self.now = self.now.max(now);
        let Some(said) = Said::decode(message) else {
            tracing::warn!("member {from} says something that this version does not know");
            return;
        };
        match self.heard.iter_mut().find(|(member, _)| *member == from) {
            Some((_, at)) => *at = self.now,
            None => self.heard.push((from, self.now)),
        }
        let Some(said) = self.tamper_with_message(from, said) else { return };
        match said {
            Said::Core { message, round } => self.step(from, *message, round),
            Said::Heard { term, round } if term == self.core.raft.term => {
                self.lease.answered(from, round, &self.voters, self.id);
            }
            Said::Hear { term, round } if self.follows(from, term) => {
                self.outbox.push((from, Said::Heard { term, round }));
            }
            Said::Here { term, peers } if self.follows(from, term) => self.leader = Some((from, peers)),
            Said::Heard { .. } | Said::Hear { .. } | Said::Here { .. } => {}
        }
    }

    fn follows(&self, leader: MemberId, term: u64) -> bool {
        let core = &self.core.raft;
        core.state == StateRole::Follower && core.term == term && core.leader_id == leader
    }

    pub(super) fn step(&mut self, from: MemberId, message: Message, round: u64) {
        if message.from != from || message.to != self.id {
            return;
        }
        let asks_for_vote = matches!(message.msg_type, MessageType::MsgRequestVote | MessageType::MsgRequestPreVote);
        // A leader that hands over has ended its lease before it asked for this.
        if asks_for_vote && self.now < self.promised_until && message.context != CAMPAIGN_TRANSFER {
            return;
        }
        if !self.makes_sense(&message) {
            tracing::error!("member {from} says what cannot be: it, or this one, has lost something that it had");
            return;
        }
        let is_offer = message.msg_type == MessageType::MsgTimeoutNow && message.context == UNLESS_STALLED;
        if is_offer && self.disk.is_stalled() {
            tracing::warn!("declined a leadership transfer from member {from}: this member's disk is stalled");
            return;
        }
        if self.works.len() >= WORKS_MAX && self.follows(from, message.term) {
            return;
        }
        self.note_late_vote(&message);
        let has_room = message.entries.is_empty() || self.unwritten_bytes <= UNWRITTEN_BYTES_MAX;
        if message.msg_type == MessageType::MsgAppend && !(has_room && self.may_take(&message)) {
            return;
        }
        let state = message.get_snapshot();
        let stands_at = (state.get_metadata().index, state.get_metadata().term);
        let reads = |image| match Memory::of_image(image) {
            Ok((Memory { section: Some(section), .. }, _)) => section.applied == stands_at,
            _ => false,
        };
        if message.msg_type == MessageType::MsgSnapshot && !reads(&state.data) {
            tracing::error!("the state that member {from} sent does not read: start the version that runs there");
            return;
        }
        let (term, is_heartbeat) = (message.term, message.msg_type == MessageType::MsgHeartbeat);
        // What it does not take, because it is out of date or of a stranger, it says by an error.
        let _ = self.core.step(message);
        self.look();
        if is_heartbeat && round != 0 && self.follows(from, term) {
            self.promised_until = self.promised_until.max(self.now + PROMISE);
            self.outbox.push((from, Said::Heard { term, round }));
        }
    }

    /// The core relies on these, and ends the process where they do not hold.
    fn makes_sense(&self, message: &Message) -> bool {
        let mut indexes = message.entries.iter().map(|entry| entry.index).zip(message.index + 1..);
        let is_known = message.msg_type != MessageType::MsgHeartbeat || message.term < self.core.raft.term;
        message.term != 0
            && (is_known || message.commit <= self.core.raft.raft_log.last_index())
            && indexes.all(|(index, due)| index == due)
    }

    /// Votes on every group of a message, before the core hears of it: a group that is damaged or does not follow is not taken.
    fn may_take(&self, message: &Message) -> bool {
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
                tracing::error!("a group from member {} was not taken: {reason}", message.from);
                return false;
            }
            tail = GroupHeader::of_loose(&entry.data, self.store).ok().map(|header| Tail::after(&header));
        }
        true
    }

    /// Where the groups end up to an entry.
    fn tail_at(&self, index: u64) -> Option<Tail> {
        if index <= self.applied.0 {
            // Older ones were checked when they came.
            return (index == self.applied.0).then_some(self.tail);
        }
        let entries = self.core.store();
        for index in (self.applied.0 + 1..=index).rev() {
            let entry = entries.get(index)?;
            if !self.core.raft.raft_log.term(index).is_ok_and(|term| term == entry.term) {
                // Another one has taken its place and is not written yet.
                return None;
            }
            if is_group(entry) {
                return GroupHeader::of_loose(&entry.data, self.store).ok().map(|header| Tail::after(&header));
            }
        }
        Some(self.tail)
    }
}
