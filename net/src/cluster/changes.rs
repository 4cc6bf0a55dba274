//! Changes of the membership and of the leader that operators ask for. A reply waits until its change has taken effect.

use std::time::Duration;

use seriatim_engine::driver::GroupCommit;
use seriatim_quorum::raft::{Change, ChangeRefusal, Member, MemberId, Members as Membership, Raft, Standing};
use seriatim_wal::Storage;
use seriatim_wire::{MembersChange, MembersRefusal, reply};

use super::monitor::UNREACHABLE_AFTER;
use crate::transport::connection::Connection;
use crate::transport::network::ConnectionId;
use crate::transport::table::ConnectionTable;

/// Time after which a membership change is answered as timed out, with its outcome unknown: 5 s.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct Changes {
    pending: Vec<PendingChange>,
}

/// A membership change whose reply is pending.
struct PendingChange {
    connection: ConnectionId,
    id: u64,
    change: Goal,
    until: Duration,
}

enum Goal {
    Change(Change),
    Leader(MemberId),
}

impl Changes {
    /// Starts a change, or replies with the refusal.
    pub fn start<S: Storage>(
        &mut self,
        log: &mut GroupCommit<S>,
        connection: &mut Connection,
        id: u64,
        change: &MembersChange<'_>,
        now: Duration,
    ) {
        match propose(log.member_mut(), change, now) {
            Ok(change) => {
                connection.waiting += 1;
                self.pending.push(PendingChange { connection: connection.id, id, change, until: now + CHANGE_TIMEOUT });
            }
            Err(refusal) => reply::change_members(&mut connection.output, id, Err(refusal)),
        }
    }

    /// Answers the changes that are done or timed out.
    pub fn answer<S: Storage>(&mut self, member: &Raft<S>, connections: &mut ConnectionTable, now: Duration) {
        self.pending.retain(|asked| {
            let is_done = match &asked.change {
                Goal::Change(change) => member.has_saved_members() && is_done(change, member.members()),
                Goal::Leader(leader) => match member.standing() {
                    Standing::Follows(known) => known == Some(*leader),
                    _ => *leader == member.id(),
                },
            };
            if !is_done && now < asked.until {
                return true;
            }
            if let Some(connection) = connections.for_reply(asked.connection) {
                connection.waiting = connection.waiting.saturating_sub(1);
                let result = if is_done { Ok(()) } else { Err(MembersRefusal::TimedOut) };
                reply::change_members(&mut connection.output, asked.id, result);
            }
            false
        });
    }
}

fn propose<S: Storage>(
    member: &mut Raft<S>,
    change: &MembersChange<'_>,
    now: Duration,
) -> Result<Goal, MembersRefusal> {
    change.check()?;
    let change = match *change {
        MembersChange::Transfer { id } => {
            let voter = member.members().get(id).ok_or(MembersRefusal::NotFound)?.votes;
            if !voter {
                return Err(MembersRefusal::NotVoter);
            }
            return member.hand_over(Some(id)).map(Goal::Leader).map_err(refusal);
        }
        MembersChange::Add { id, peer, client, rack } => Change::Add(Member {
            id,
            peers: peer.to_owned(),
            clients: client.to_owned(),
            rack: rack.to_owned(),
            votes: false,
        }),
        MembersChange::Promote { id } => Change::Promote(id),
        MembersChange::Remove { id } => {
            let is_alive = |other: &MemberId| {
                let heard = member.statuses().into_iter().find(|status| status.member.id == *other);
                let heard = heard.and_then(|status| status.heard);
                *other == member.id() || heard.is_some_and(|at| now.saturating_sub(at) < UNREACHABLE_AFTER)
            };
            let left: Vec<_> = member.members().voters().filter(|voter| *voter != id).collect();
            let heard = left.iter().filter(|voter| is_alive(voter)).count();
            if !left.is_empty() && heard <= left.len() / 2 {
                return Err(MembersRefusal::NoMajority { voters: left.len() as u64, heard: heard as u64 });
            }
            if id == member.id() {
                // The client loses its connection now, and repeats the request to the next leader.
                member.hand_over(None).map_err(refusal)?;
                return Ok(Goal::Change(Change::Remove(id)));
            }
            Change::Remove(id)
        }
    };
    if !is_done(&change, member.members()) {
        member.change(&change).map_err(refusal)?;
    }
    Ok(Goal::Change(change))
}

fn is_done(change: &Change, members: &Membership) -> bool {
    match change {
        Change::Add(member) => members.get(member.id).is_some_and(|known| {
            (&known.peers, &known.clients, &known.rack) == (&member.peers, &member.clients, &member.rack)
        }),
        Change::Promote(id) => members.get(*id).is_some_and(|known| known.votes),
        Change::Remove(id) => members.get(*id).is_none(),
    }
}

fn refusal(refusal: ChangeRefusal) -> MembersRefusal {
    match refusal {
        ChangeRefusal::NotFound(_) => MembersRefusal::NotFound,
        ChangeRefusal::NotCaughtUp(_, behind) => MembersRefusal::NotCaughtUp { behind },
        ChangeRefusal::LastVoter(_) => MembersRefusal::LastVoter,
        ChangeRefusal::AddressTaken(_) => MembersRefusal::AlreadyThere,
        _ => MembersRefusal::ChangeUnderWay,
    }
}
