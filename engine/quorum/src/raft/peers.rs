//! The messages that wait for the caller to send them, and what this member knows of the others' presence.

use std::collections::BTreeMap;
use std::time::Duration;

use raft::eraftpb::MessageType;
use raft::{ProgressState, RawNode, SnapshotStatus};

use super::entries::Entries;
use super::members::MemberId;
use super::message::PeerMessage;

/// Time after which an unacknowledged image is sent again: 10 s, plus a second per 10 MB.
const IMAGE_TIMEOUT: Duration = Duration::from_secs(10);
const IMAGE_BYTES_PER_SECOND: u64 = 10_000_000;
/// A member counts as present if a message from it has arrived within this time.
const HEARD_WITHIN: Duration = Duration::from_secs(2);

/// The traffic with the other members.
#[derive(Default)]
pub(super) struct Peers {
    outbox: Vec<(MemberId, PeerMessage)>,
    /// Members that were sent an image, each with the deadline for its acknowledgement.
    sent_states: Vec<(MemberId, Duration)>,
    /// When the last message of each member arrived.
    heard: BTreeMap<MemberId, Duration>,
    /// ID and peer address that the leader has announced.
    leader: Option<(MemberId, String)>,
}

impl Peers {
    pub fn push(&mut self, to: MemberId, message: PeerMessage) {
        self.outbox.push((to, message));
    }

    /// Whether a round of leadership confirmation has not been sent yet.
    pub fn has_unsent_round(&self) -> bool {
        self.outbox.iter().any(|(_, message)| matches!(message, PeerMessage::ConfirmLeader { .. }))
    }

    /// Empties the outbox, and reports lost messages to the core.
    pub fn send(
        &mut self,
        core: &mut RawNode<Entries>,
        now: Duration,
        mut send: impl FnMut(MemberId, Vec<u8>) -> bool,
    ) {
        for (to, peer_message) in std::mem::take(&mut self.outbox) {
            let state = match &peer_message {
                PeerMessage::Core { message, .. } if message.msg_type == MessageType::MsgSnapshot => {
                    Some(message.get_snapshot().data.len() as u64)
                }
                _ => None,
            };
            let Some(bytes) = peer_message.encode() else { continue };
            let is_sent = send(to, bytes);
            match state {
                // The core sends a member nothing else while an image is outstanding.
                Some(_) if !is_sent => core.report_snapshot(to, SnapshotStatus::Failure),
                Some(bytes) => {
                    let takes = IMAGE_TIMEOUT + Duration::from_secs(bytes / IMAGE_BYTES_PER_SECOND);
                    self.sent_states.retain(|(member, _)| *member != to);
                    self.sent_states.push((to, now + takes));
                }
                None if !is_sent => core.report_unreachable(to),
                None => {}
            }
        }
    }

    /// Has the core send the images again whose acknowledgement is overdue.
    pub fn send_states_again(&mut self, core: &mut RawNode<Entries>, now: Duration) {
        if self.sent_states.is_empty() {
            return;
        }
        self.sent_states.retain(|(member, until)| {
            let waits = core.raft.prs().get(*member).is_some_and(|progress| progress.state == ProgressState::Snapshot);
            if waits && now >= *until {
                core.report_snapshot(*member, SnapshotStatus::Failure);
            }
            waits && now < *until
        });
        if self.sent_states.is_empty() {
            core.mut_store().withdraw_offer();
        }
    }

    pub fn note_heard(&mut self, from: MemberId, now: Duration) {
        self.heard.insert(from, now);
    }

    pub fn heard_at(&self, id: MemberId) -> Option<Duration> {
        self.heard.get(&id).copied()
    }

    pub fn is_present(&self, id: MemberId, now: Duration) -> bool {
        self.heard_at(id).is_some_and(|at| now <= at + HEARD_WITHIN)
    }

    pub fn note_leader(&mut self, id: MemberId, address: String) {
        self.leader = Some((id, address));
    }

    pub fn announced_leader(&self) -> Option<&(MemberId, String)> {
        self.leader.as_ref()
    }
}
