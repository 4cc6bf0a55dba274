//! The messages that wait for the caller to send them, and what this member knows of the others' presence.

use std::collections::BTreeMap;
use std::thread::JoinHandle;
use std::time::Duration;

use raft::eraftpb::MessageType;
use raft::{ProgressState, RawNode, SnapshotStatus};

use super::entries::Entries;
use super::members::MemberId;
use super::message::PeerMessage;
use super::offers::{LARGE_STATE_BYTES, in_background};

/// Time after which an unacknowledged image is sent again: 10 s, plus a second per 10 MB.
const IMAGE_TIMEOUT: Duration = Duration::from_secs(10);
const IMAGE_BYTES_PER_SECOND: u64 = 10_000_000;
/// A member counts as present if a message from it has arrived within this time.
const HEARD_WITHIN: Duration = Duration::from_secs(2);

/// The traffic with the other members.
#[derive(Default)]
pub(super) struct Peers {
    outbox: Vec<(MemberId, PeerMessage)>,
    /// The messages with large images that other threads encode. To Raft they are merely delayed.
    encodings: Vec<(MemberId, JoinHandle<Option<Vec<u8>>>)>,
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

    /// Lets a round ride on the first unsent append to this member. Returns false if there is none.
    pub fn add_round_to_append(&mut self, to: MemberId, number: u64) -> bool {
        let first = self.outbox.iter_mut().find(|(member, message)| *member == to && is_append(message));
        let Some((_, PeerMessage::Core { round, .. })) = first else { return false };
        *round = number;
        true
    }

    /// Whether the answer to a round has not been sent yet.
    pub fn has_round_ack(&self) -> bool {
        self.outbox.iter().any(|(_, message)| matches!(message, PeerMessage::RoundAck { .. }))
    }

    /// Empties the outbox, and reports lost messages to the core.
    pub fn send(
        &mut self,
        core: &mut RawNode<Entries>,
        now: Duration,
        mut send: impl FnMut(MemberId, Vec<u8>) -> bool,
    ) {
        for (to, peer_message) in std::mem::take(&mut self.outbox) {
            let state_bytes = match &peer_message {
                PeerMessage::Core { message, .. } if message.msg_type == MessageType::MsgSnapshot => {
                    Some(message.get_snapshot().data.len())
                }
                _ => None,
            };
            if state_bytes.is_some_and(|bytes| bytes > LARGE_STATE_BYTES) {
                match in_background(move || peer_message.encode()) {
                    Some(encoding) => self.encodings.push((to, encoding)),
                    None => core.report_snapshot(to, SnapshotStatus::Failure),
                }
                continue;
            }
            let Some(bytes) = peer_message.encode() else { continue };
            let is_sent = send(to, bytes);
            match state_bytes {
                Some(bytes) => self.note_state(core, to, is_sent.then_some(bytes), now),
                None if !is_sent => core.report_unreachable(to),
                None => {}
            }
        }
        while let Some(ready) = self.encodings.iter().position(|(_, encoding)| encoding.is_finished()) {
            let (to, encoding) = self.encodings.remove(ready);
            let message = encoding.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            let sent_bytes = message.and_then(|message| {
                let bytes = message.len();
                send(to, message).then_some(bytes)
            });
            self.note_state(core, to, sent_bytes, now);
        }
    }

    /// Notes that an image of this size was sent, or that none was.
    fn note_state(&mut self, core: &mut RawNode<Entries>, to: MemberId, sent_bytes: Option<usize>, now: Duration) {
        // The core sends a member nothing else while an image is outstanding.
        let Some(bytes) = sent_bytes else { return core.report_snapshot(to, SnapshotStatus::Failure) };
        let takes = IMAGE_TIMEOUT + Duration::from_secs(bytes as u64 / IMAGE_BYTES_PER_SECOND);
        self.sent_states.retain(|(member, _)| *member != to);
        self.sent_states.push((to, now + takes));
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

fn is_append(message: &PeerMessage) -> bool {
    matches!(message, PeerMessage::Core { message, .. } if message.msg_type == MessageType::MsgAppend)
}
