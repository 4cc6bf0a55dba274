//! Cluster membership. It changes by one member at a time, so that any old majority and any new majority intersect.

use raft::eraftpb::{ConfChange, ConfChangeType, ConfState};

use super::codec::{Decoder, Encoder};

/// ID of a member, chosen at random when its directory was created. Never 0 and never reused.
pub type MemberId = u64;

/// A member and its addresses.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Member {
    /// Its ID.
    pub id: MemberId,
    /// Where the other members reach it, `host:port`.
    pub peers: String,
    /// Where clients reach it, `host:port`.
    pub clients: String,
    /// Its failure domain, for [`super::RaftOptions::two_racks`]; may be empty.
    pub rack: String,
    /// True for a voter, false for a learner.
    pub votes: bool,
}

/// A membership change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Change {
    /// Adds a learner, or updates the addresses of an existing member.
    Add(Member),
    /// Makes a learner a voter.
    Promote(MemberId),
    /// Removes a member permanently.
    Remove(MemberId),
}

/// All members, ordered by ID.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Members(Vec<Member>);

impl Members {
    /// A cluster of one.
    pub fn founder(member: Member) -> Members {
        Members(vec![Member { votes: true, ..member }])
    }

    /// The members.
    pub fn iter(&self) -> impl Iterator<Item = &Member> {
        self.0.iter()
    }

    /// The member with this ID.
    pub fn get(&self, id: MemberId) -> Option<&Member> {
        self.0.iter().find(|member| member.id == id)
    }

    /// The IDs of the voters.
    pub fn voters(&self) -> impl Iterator<Item = MemberId> {
        self.0.iter().filter(|member| member.votes).map(|member| member.id)
    }

    pub(super) fn apply(&mut self, change: &Change) {
        match change {
            Change::Add(member) => match self.0.iter_mut().find(|known| known.id == member.id) {
                Some(known) => *known = Member { votes: known.votes, ..member.clone() },
                None => {
                    self.0.push(Member { votes: false, ..member.clone() });
                    self.0.sort_by_key(|member| member.id);
                }
            },
            Change::Promote(id) => {
                self.0.iter_mut().filter(|member| member.id == *id).for_each(|member| member.votes = true);
            }
            Change::Remove(id) => self.0.retain(|member| member.id != *id),
        }
    }

    pub(super) fn conf_state(&self) -> ConfState {
        let learners = self.0.iter().filter(|member| !member.votes).map(|member| member.id);
        ConfState { voters: self.voters().collect(), learners: learners.collect(), ..ConfState::default() }
    }

    pub(super) fn put(&self, out: &mut Encoder) {
        out.u64(self.0.len() as u64);
        self.0.iter().for_each(|member| put_member(out, member));
    }

    pub(super) fn take(from: &mut Decoder<'_>) -> Option<Members> {
        (0..from.u64()?).map(|_| take_member(from)).collect::<Option<_>>().map(Members)
    }
}

impl Change {
    pub(super) fn encode(&self) -> Vec<u8> {
        let mut out = Encoder::default();
        match self {
            Change::Add(member) => {
                out.u8(1);
                put_member(&mut out, member);
            }
            Change::Promote(id) => {
                out.u8(2);
                out.u64(*id);
            }
            Change::Remove(id) => {
                out.u8(3);
                out.u64(*id);
            }
        }
        out.0
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<Change> {
        let mut from = Decoder(bytes);
        let change = match from.u8()? {
            1 => Change::Add(take_member(&mut from)?),
            2 => Change::Promote(from.u64()?),
            3 => Change::Remove(from.u64()?),
            _ => return None,
        };
        from.all(change)
    }

    /// The change in the core's form, given the current membership.
    pub(super) fn to_raft(&self, members: &Members) -> ConfChange {
        let (kind, id) = match self {
            Change::Add(member) if members.get(member.id).is_some_and(|known| known.votes) => {
                (ConfChangeType::AddNode, member.id)
            }
            Change::Add(member) => (ConfChangeType::AddLearnerNode, member.id),
            Change::Promote(id) => (ConfChangeType::AddNode, *id),
            Change::Remove(id) => (ConfChangeType::RemoveNode, *id),
        };
        ConfChange { change_type: kind, node_id: id, ..ConfChange::default() }
    }
}

fn put_member(out: &mut Encoder, member: &Member) {
    out.u64(member.id);
    for text in [&member.peers, &member.clients, &member.rack] {
        out.bytes(text.as_bytes());
    }
    out.u8(member.votes.into());
}

fn take_member(from: &mut Decoder<'_>) -> Option<Member> {
    Some(Member {
        id: from.u64()?,
        peers: from.text()?,
        clients: from.text()?,
        rack: from.text()?,
        votes: from.u8()? != 0,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(id: MemberId) -> Member {
        Member { id, peers: format!("h{id}:7602"), clients: format!("h{id}:7600"), rack: String::new(), votes: false }
    }

    #[test]
    fn promoted_learner_stays_voter_after_address_change() {
        let mut members = Members::founder(member(5));
        for change in [Change::Add(member(9)), Change::Add(member(2)), Change::Promote(9), Change::Remove(2)] {
            let read = Change::decode(&change.encode()).unwrap();
            assert_eq!(read, change);
            members.apply(&read);
        }
        members.apply(&Change::Add(Member { peers: "new:1".into(), ..member(9) }));
        assert_eq!(members.voters().collect::<Vec<_>>(), [5, 9]);
        assert_eq!(members.get(9).unwrap().peers, "new:1");
        let mut out = Encoder::default();
        members.put(&mut out);
        assert_eq!(Members::take(&mut Decoder(&out.0)), Some(members));
    }
}
