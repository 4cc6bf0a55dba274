//! The membership that this member has applied, and the rule of two racks.

use raft::RawNode;
use seriatim_wal::Lsn;

use super::entries::Entries;
use super::members::{MemberId, Members};

/// The current members, and the place of the last change in the log.
pub(super) struct Membership {
    members: Members,
    voters: Vec<MemberId>,
    /// See [`RaftOptions::two_racks`](super::RaftOptions::two_racks).
    two_racks: bool,
    /// Index of the last change.
    changed_at: u64,
    /// The local record that marks the last change as committed.
    saved_at: Lsn,
}

impl Membership {
    pub fn new(members: Members, two_racks: bool) -> Membership {
        Membership { voters: members.voters().collect(), members, two_racks, changed_at: 0, saved_at: Lsn::ZERO }
    }

    pub fn members(&self) -> &Members {
        &self.members
    }

    pub fn voters(&self) -> &[MemberId] {
        &self.voters
    }

    pub fn is_sole_voter(&self, id: MemberId) -> bool {
        self.voters == [id]
    }

    /// Whether this holds for a majority of the voters.
    pub fn has_majority(&self, holds: impl Fn(MemberId) -> bool) -> bool {
        self.voters.iter().filter(|voter| holds(**voter)).count() > self.voters.len() / 2
    }

    pub fn replace(&mut self, members: Members) {
        self.voters = members.voters().collect();
        self.members = members;
    }

    /// The last change is entry `index`, and record `lsn` of the local log marks it as committed.
    pub fn note_change(&mut self, index: u64, lsn: Lsn) {
        (self.changed_at, self.saved_at) = (index, lsn);
    }

    /// Whether the leader's durable log, and a majority of the voters, know that the last change is committed.
    pub fn is_saved(&self, core: &RawNode<Entries>, durable: Lsn) -> bool {
        let committed = |voter| core.raft.prs().get(voter).map_or(0, |progress| progress.committed_index);
        durable >= self.saved_at
            && self.has_majority(|voter| voter == core.raft.id || committed(voter) >= self.changed_at)
    }

    pub fn lacks_racks(&self) -> bool {
        let mut racks = self.members.iter().filter(|member| member.votes).map(|member| member.rack.as_str());
        let first = racks.next();
        self.two_racks && racks.all(|rack| Some(rack) == first)
    }

    /// Whether these voters suffice to commit an entry.
    pub fn can_commit(&self, voters: &[MemberId]) -> bool {
        let rack = |id: MemberId| self.members.get(id).map(|member| &member.rack);
        let spans_racks = voters.windows(2).any(|pair| rack(pair[0]) != rack(pair[1]));
        voters.len() > self.voters.len() / 2 && (spans_racks || !self.two_racks || self.lacks_racks())
    }

    /// Makes each rack a commit group of the core, if two racks are required.
    pub fn assign_racks(&self, core: &mut RawNode<Entries>) {
        if !self.two_racks {
            return;
        }
        // Every cluster starts with one voter, which needs no warning.
        if self.voters.len() > 1 && self.lacks_racks() {
            tracing::warn!(
                "two racks are required, but all voters are in one: any majority commits until another rack has a voter"
            );
        }
        let mut racks: Vec<&str> = self.members.iter().map(|member| member.rack.as_str()).collect();
        racks.sort_unstable();
        racks.dedup();
        let place = |rack: &str| racks.binary_search(&rack).map_or(0, |place| place as u64 + 1);
        let groups: Vec<_> = self.members.iter().map(|member| (member.id, place(&member.rack))).collect();
        core.raft.enable_group_commit(true);
        core.raft.assign_commit_groups(&groups);
    }
}
