//! Encoding of the messages between members.
//!
//! Only the message types that members need are supported. The core's other types, such as forwarded proposals, are
//! neither sent nor accepted.
//!
//! | first byte | what | fields |
//! |---|---|---|
//! | 1 | a message of the consensus core | round: u64, type: u8, then to, from, term, log term, index, commit, commit term, reject hint, requested state: u64 each, reject: u8, context, entries, state |
//! | 2 | acknowledgement of a round | term, round: u64 each |
//! | 3 | request to confirm leadership | term, round: u64 each |
//! | 4 | the leader's address | term: u64, address |
//! | 8 | request for readmission | request: u64 |
//! | 9 | its barrier | request, term, index: u64 each |

use bytes::Bytes;
use raft::eraftpb::{ConfState, Message, MessageType, Snapshot};

use super::codec::{Decoder, Encoder};
use super::persistent_state::{append_entry, entry_bytes_max, take_entry};

/// First byte of every message: a version that is not known is refused.
const VERSION: u8 = 1;

/// The supported message types of the core, with their wire codes.
const KINDS: [(MessageType, u8); 10] = [
    (MessageType::MsgAppend, 1),
    (MessageType::MsgAppendResponse, 2),
    (MessageType::MsgRequestVote, 3),
    (MessageType::MsgRequestVoteResponse, 4),
    (MessageType::MsgSnapshot, 5),
    (MessageType::MsgHeartbeat, 6),
    (MessageType::MsgHeartbeatResponse, 7),
    (MessageType::MsgTimeoutNow, 8),
    (MessageType::MsgRequestPreVote, 9),
    (MessageType::MsgRequestPreVoteResponse, 10),
];

/// A message between members.
#[derive(Clone, PartialEq, Debug)]
pub(super) enum PeerMessage {
    /// A message of the consensus core. A heartbeat has a `round`, an append may have one, and otherwise it is 0.
    Core { message: Box<Message>, round: u64 },
    /// Acknowledges a heartbeat or confirmation round.
    RoundAck { term: u64, round: u64 },
    /// Asks a follower to confirm the sender's leadership, without a promise.
    ConfirmLeader { term: u64, round: u64 },
    /// The leader's peer address, for a member that may lack the entry which contains it.
    LeaderAddress { term: u64, peers: String },
    /// The sender has lost the end of its log.
    AskReadmission { request: u64 },
    /// The leader's answer.
    Readmit(Barrier),
}

/// The empty entry that ends a readmission.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Barrier {
    /// A random number that tells one request from those of the member's earlier runs.
    pub request: u64,
    pub term: u64,
    pub index: u64,
}

impl PeerMessage {
    /// Returns `None` for an unsupported message type.
    pub fn encode(&self) -> Option<Vec<u8>> {
        let mut out = Encoder::default();
        out.u8(VERSION);
        match self {
            PeerMessage::Core { message, round } => {
                let (_, kind) = KINDS.iter().find(|(kind, _)| *kind == message.msg_type)?;
                out.u8(1);
                out.u64(*round);
                out.u8(*kind);
                put_core(&mut out, message);
            }
            PeerMessage::RoundAck { term, round } | PeerMessage::ConfirmLeader { term, round } => {
                out.u8(if matches!(self, PeerMessage::RoundAck { .. }) { 2 } else { 3 });
                out.u64(*term);
                out.u64(*round);
            }
            PeerMessage::LeaderAddress { term, peers } => {
                out.u8(4);
                out.u64(*term);
                out.bytes(peers.as_bytes());
            }
            PeerMessage::AskReadmission { request } => {
                out.u8(8);
                out.u64(*request);
            }
            PeerMessage::Readmit(Barrier { request, term, index }) => {
                out.u8(9);
                [request, term, index].into_iter().for_each(|number| out.u64(*number));
            }
        }
        Some(out.0)
    }

    /// Returns `None` if the bytes are malformed or of another version.
    pub fn decode(bytes: &[u8]) -> Option<PeerMessage> {
        let mut from = Decoder(bytes);
        if from.u8()? != VERSION {
            return None;
        }
        let peer_message = match from.u8()? {
            1 => {
                let (round, kind) = (from.u64()?, from.u8()?);
                let (kind, _) = KINDS.iter().find(|(_, number)| *number == kind)?;
                let mut message = Box::new(Message { msg_type: *kind, ..Message::default() });
                take_core(&mut from, &mut message)?;
                PeerMessage::Core { message, round }
            }
            2 => PeerMessage::RoundAck { term: from.u64()?, round: from.u64()? },
            3 => PeerMessage::ConfirmLeader { term: from.u64()?, round: from.u64()? },
            4 => PeerMessage::LeaderAddress { term: from.u64()?, peers: from.text()? },
            8 => PeerMessage::AskReadmission { request: from.u64()? },
            9 => PeerMessage::Readmit(Barrier { request: from.u64()?, term: from.u64()?, index: from.u64()? }),
            _ => return None,
        };
        from.all(peer_message)
    }
}

fn put_core(out: &mut Encoder, message: &Message) {
    let Message { to, from, term, log_term, index, commit, commit_term, reject_hint, request_snapshot, .. } = message;
    // With room for the fixed fields and the lengths, so that no entry is copied twice.
    out.0.reserve(128 + message.entries.iter().map(|entry| 4 + entry_bytes_max(entry)).sum::<usize>());
    for number in [to, from, term, log_term, index, commit, commit_term, reject_hint, request_snapshot] {
        out.u64(*number);
    }
    out.u8(message.reject.into());
    out.bytes(&message.context);
    out.u64(message.entries.len() as u64);
    for entry in message.entries.iter() {
        out.nested(|out| append_entry(out, entry));
    }
    let snapshot = message.get_snapshot();
    let metadata = snapshot.get_metadata();
    out.u64(metadata.index);
    if metadata.index != 0 {
        out.u64(metadata.term);
        for ids in [&metadata.get_conf_state().voters, &metadata.get_conf_state().learners] {
            out.u64(ids.len() as u64);
            ids.iter().for_each(|id| out.u64(*id));
        }
        out.bytes(&snapshot.data);
    }
}

fn take_core(from: &mut Decoder<'_>, message: &mut Message) -> Option<()> {
    message.to = from.u64()?;
    message.from = from.u64()?;
    message.term = from.u64()?;
    message.log_term = from.u64()?;
    message.index = from.u64()?;
    message.commit = from.u64()?;
    message.commit_term = from.u64()?;
    message.reject_hint = from.u64()?;
    message.request_snapshot = from.u64()?;
    message.reject = from.u8()? != 0;
    message.context = Bytes::copy_from_slice(from.bytes()?);
    let entries: Vec<_> = (0..from.u64()?).map(|_| take_entry(from.bytes()?)).collect::<Option<_>>()?;
    message.set_entries(entries.into());
    let index = from.u64()?;
    if index != 0 {
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        metadata.index = index;
        metadata.term = from.u64()?;
        let conf = ConfState { voters: take_ids(from)?, learners: take_ids(from)?, ..ConfState::default() };
        metadata.set_conf_state(conf);
        snapshot.data = Bytes::copy_from_slice(from.bytes()?);
        message.set_snapshot(snapshot);
    }
    Some(())
}

fn take_ids(from: &mut Decoder<'_>) -> Option<Vec<u64>> {
    (0..from.u64()?).map(|_| from.u64()).collect()
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::Entry;

    use super::*;

    #[test]
    fn messages_round_trip_and_truncated_ones_are_rejected() {
        let mut message =
            Message { msg_type: MessageType::MsgAppend, to: 1, from: 2, term: 3, index: 4, ..Message::default() };
        message.set_entries(vec![Entry { index: 5, term: 3, data: vec![1, 2].into(), ..Entry::default() }].into());
        let mut state = Message { msg_type: MessageType::MsgSnapshot, ..message.clone() };
        let mut snapshot = Snapshot { data: vec![7; 9].into(), ..Snapshot::default() };
        snapshot.mut_metadata().index = 8;
        snapshot.mut_metadata().set_conf_state(ConfState {
            voters: vec![1, 2],
            learners: vec![3],
            ..ConfState::default()
        });
        state.set_snapshot(snapshot);
        for peer_message in [
            PeerMessage::Core { message: Box::new(message), round: 0 },
            PeerMessage::Core { message: Box::new(state), round: 4 },
            PeerMessage::RoundAck { term: 1, round: 2 },
            PeerMessage::ConfirmLeader { term: 1, round: 2 },
            PeerMessage::LeaderAddress { term: 1, peers: "h:1".into() },
        ] {
            let bytes = peer_message.encode().unwrap();
            assert_eq!(PeerMessage::decode(&bytes), Some(peer_message));
            for cut in 0..bytes.len() {
                assert_eq!(PeerMessage::decode(&bytes[..cut]), None, "cut at {cut}");
            }
        }
    }

    #[test]
    fn proposals_are_not_forwarded() {
        let message = Box::new(Message { msg_type: MessageType::MsgPropose, ..Message::default() });
        assert_eq!(PeerMessage::Core { message, round: 0 }.encode(), None);
    }
}
