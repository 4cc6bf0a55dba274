//! What members say to each other, as bytes.
//!
//! Only what one member has to say to another is known here: whatever else the consensus core knows, proposals of others
//! among it, is neither sent nor taken.
//!
//! | first byte | what | fields |
//! |---|---|---|
//! | 1 | a message of the consensus core | round: u64, type: u8, then to, from, term, log term, index, commit, commit term, reject hint, requested state: u64 each, reject: u8, context, entries, state |
//! | 2 | "I have heard you" | term, round: u64 each |
//! | 3 | "do you hear me?" | term, round: u64 each |
//! | 4 | "I lead, and am reached here" | term: u64, address |

use bytes::Bytes;
use raft::eraftpb::{ConfState, Message, MessageType, Snapshot};

use super::codec::{In, Out};
use super::persistent_state::{put_entry, take_entry};

/// First byte of every message: a version that is not known is refused.
const VERSION: u8 = 1;

/// The kinds of message that travel, with their numbers.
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
pub(super) enum Said {
    /// Of the consensus core. A heartbeat has the number of its round, anything else 0.
    Core { message: Box<Message>, round: u64 },
    /// A member has heard this round of the leader of this epoch.
    Heard { term: u64, round: u64 },
    /// The leader of this epoch asks who hears it, and wants no promise.
    Hear { term: u64, round: u64 },
    /// The leader of this epoch says where it is reached, to a member that may lack the entry which says so.
    Here { term: u64, peers: String },
}

impl Said {
    /// `None` if it is not for others.
    pub fn encode(&self) -> Option<Vec<u8>> {
        let mut out = Out::default();
        out.u8(VERSION);
        match self {
            Said::Core { message, round } => {
                let (_, kind) = KINDS.iter().find(|(kind, _)| *kind == message.msg_type)?;
                out.u8(1);
                out.u64(*round);
                out.u8(*kind);
                put_core(&mut out, message);
            }
            Said::Heard { term, round } | Said::Hear { term, round } => {
                out.u8(if matches!(self, Said::Heard { .. }) { 2 } else { 3 });
                out.u64(*term);
                out.u64(*round);
            }
            Said::Here { term, peers } => {
                out.u8(4);
                out.u64(*term);
                out.bytes(peers.as_bytes());
            }
        }
        Some(out.0)
    }

    /// `None` if it is no message of this version.
    pub fn decode(bytes: &[u8]) -> Option<Said> {
        let mut from = In(bytes);
        if from.u8()? != VERSION {
            return None;
        }
        let said = match from.u8()? {
            1 => {
                let (round, kind) = (from.u64()?, from.u8()?);
                let (kind, _) = KINDS.iter().find(|(_, number)| *number == kind)?;
                let mut message = Box::new(Message { msg_type: *kind, ..Message::default() });
                take_core(&mut from, &mut message)?;
                Said::Core { message, round }
            }
            2 => Said::Heard { term: from.u64()?, round: from.u64()? },
            3 => Said::Hear { term: from.u64()?, round: from.u64()? },
            4 => Said::Here { term: from.u64()?, peers: from.text()? },
            _ => return None,
        };
        from.all(said)
    }
}

fn put_core(out: &mut Out, message: &Message) {
    let Message { to, from, term, log_term, index, commit, commit_term, reject_hint, request_snapshot, .. } = message;
    for number in [to, from, term, log_term, index, commit, commit_term, reject_hint, request_snapshot] {
        out.u64(*number);
    }
    out.u8(message.reject.into());
    out.bytes(&message.context);
    out.u64(message.entries.len() as u64);
    for entry in message.entries.iter() {
        out.bytes(&put_entry(entry));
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

fn take_core(from: &mut In<'_>, message: &mut Message) -> Option<()> {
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
    let mut entries = Vec::new();
    for _ in 0..from.u64()? {
        entries.push(take_entry(from.bytes()?)?);
    }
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

fn take_ids(from: &mut In<'_>) -> Option<Vec<u64>> {
    let mut ids = Vec::new();
    for _ in 0..from.u64()? {
        ids.push(from.u64()?);
    }
    Some(ids)
}

#[cfg(test)]
mod tests {
    use raft::eraftpb::Entry;

    use super::*;

    #[test]
    fn messages_read_back_and_none_is_read_from_a_part_of_one() {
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
        for said in [
            Said::Core { message: Box::new(message), round: 0 },
            Said::Core { message: Box::new(state), round: 4 },
            Said::Heard { term: 1, round: 2 },
            Said::Hear { term: 1, round: 2 },
            Said::Here { term: 1, peers: "h:1".into() },
        ] {
            let bytes = said.encode().unwrap();
            assert_eq!(Said::decode(&bytes), Some(said));
            for cut in 0..bytes.len() {
                assert_eq!(Said::decode(&bytes[..cut]), None, "cut at {cut}");
            }
        }
    }

    #[test]
    fn proposals_of_others_do_not_travel() {
        let message = Box::new(Message { msg_type: MessageType::MsgPropose, ..Message::default() });
        assert_eq!(Said::Core { message, round: 0 }.encode(), None);
    }
}
