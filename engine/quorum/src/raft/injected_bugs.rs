//! Injected bugs, with which tests and the simulator show that they would detect such bugs.
//!
//! The Raft code calls the hooks in this file and names no bug. Each hook does nothing unless `RaftOptions::plant` is
//! set.

use raft::eraftpb::MessageType::{MsgRequestPreVote, MsgRequestVote};
use seriatim_wal::Storage;

use super::Raft;
use super::election::ELECTION_TICKS_MAX;
use super::entries::Entries;
use super::lease::PROMISE;
use super::members::MemberId;
use super::message::PeerMessage;
use super::persistent_state::Ballot;

/// A deliberate bug of a member.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RaftBug {
    /// Acknowledges a group, or grants a vote, before that is on disk.
    AnswerBeforeSync,
    /// Does not persist its vote.
    VoteForgotten,
    /// Serves as soon as it is elected, before it has published the entries of earlier terms.
    ServeWhenChosen,
    /// Votes right after a restart, ignoring promises made before it.
    NoPromiseAfterStart,
    /// Votes for another candidate in spite of its promise to the leader.
    PromiseBroken,
    /// Relies on promises after they have expired.
    LeaseTooLong,
    /// Starts its lease when a heartbeat is answered instead of when it is sent.
    LeaseFromAnswer,
    /// Keeps its lease during a leadership transfer.
    LeaseKeptOnTransfer,
    /// Renews its lease on a single answer, whatever the size of the cluster.
    LeaseByOne,
    /// Installs the leader's image without saving it.
    StateNotSaved,
    /// Loses its last acknowledged entry in a restart.
    LastEntryForgotten,
    /// Counts learners towards the majority for its lease.
    LearnersCount,
    /// Confirms a request by a round that is under way, and so was started before the request arrived.
    EarlierRound,
}

/// The step that a member has just completed correctly.
pub(super) enum After {
    Start,
    /// It became the leader.
    Election,
    /// It queued the writes and messages of a `Ready`.
    Ready,
    /// It took one write off the queue.
    Write,
    /// It started a leadership transfer.
    Transfer,
}

/// Hook for the entries recovered from the log.
pub(super) fn tamper_with_entries(bug: Option<RaftBug>, entries: &mut Entries) {
    if bug == Some(RaftBug::LastEntryForgotten) {
        entries.forget_last();
    }
}

/// Hook for the ballot that is about to be persisted.
pub(super) fn tamper_with_ballot(bug: Option<RaftBug>, ballot: Ballot) -> Ballot {
    if bug == Some(RaftBug::VoteForgotten) { Ballot { vote: 0, ..ballot } } else { ballot }
}

impl<S: Storage> Raft<S> {
    /// Hook that corrupts the state after a correct step.
    #[inline]
    pub(super) fn inject_bug(&mut self, after: After) {
        let Some(bug) = self.bug else { return };
        match (bug, after) {
            (RaftBug::NoPromiseAfterStart, After::Start) => self.promised_until = self.now,
            (RaftBug::ServeWhenChosen, After::Election) => self.served_term = self.core.raft.term,
            (RaftBug::LeaseTooLong, After::Election) => self.lease.length += PROMISE,
            (RaftBug::LeaseKeptOnTransfer, After::Transfer) => self.lease.is_over = false,
            (RaftBug::AnswerBeforeSync, After::Ready) => {
                let early = self.disk.take_messages_early();
                self.enqueue(early, self.now);
            }
            // An image is always queued behind vote records, so it reaches the front after a write.
            (RaftBug::StateNotSaved, After::Write) => self.disk.install_unsaved(),
            _ => {}
        }
    }

    /// Hook for the round that a request must wait for.
    #[inline]
    pub(super) fn tamper_with_round(&self, next: u64) -> u64 {
        next - u64::from(self.bug == Some(RaftBug::EarlierRound) && self.confirmed_round() + 1 < next)
    }

    /// Hook for a received message. Returns the message unless the bug has handled it.
    pub(super) fn tamper_with_message(&mut self, from: MemberId, peer_message: PeerMessage) -> Option<PeerMessage> {
        let Some(bug) = self.bug else { return Some(peer_message) };
        let current = self.core.raft.term;
        match (bug, peer_message) {
            (RaftBug::LeaseByOne, PeerMessage::RoundAck { term, round }) if term == current => {
                self.lease.answered(from, round, &[self.id], self.id);
            }
            (RaftBug::LearnersCount, PeerMessage::RoundAck { term, round }) if term == current => {
                let all: Vec<_> = self.members().iter().map(|member| member.id).collect();
                self.lease.answered(from, round, &all, self.id);
            }
            (RaftBug::LeaseFromAnswer, PeerMessage::RoundAck { term, round }) if term == current => {
                self.lease.sent_at(round, self.now);
                self.lease.answered(from, round, self.membership.voters(), self.id);
            }
            (RaftBug::PromiseBroken, PeerMessage::Core { message, round })
                if matches!(message.msg_type, MsgRequestVote | MsgRequestPreVote)
                    && (message.from, message.to) == (from, self.id) =>
            {
                self.core.raft.election_elapsed = ELECTION_TICKS_MAX;
                let promised_until = std::mem::take(&mut self.promised_until);
                self.step(from, *message, round);
                self.promised_until = promised_until;
            }
            (_, peer_message) => return Some(peer_message),
        }
        None
    }
}
