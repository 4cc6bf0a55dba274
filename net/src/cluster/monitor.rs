//! This member's view of the cluster, for operators: the list of members, metrics and the alarm about replication.

use std::time::Duration;

use seriatim_engine::Counts;
use seriatim_engine::driver::StallAlarm;
use seriatim_quorum::raft::{MemberStatus, Raft, Standing};
use seriatim_wal::Storage;
use seriatim_wire::{AlarmInfo, MemberInfo, MemberRole, Members};

/// A member counts as unreachable after 2 s without a message from it.
pub(super) const UNREACHABLE_AFTER: Duration = Duration::from_secs(2);

pub(crate) struct Monitor {
    /// Since when no leader is known. While one is known, the time of the last sample.
    leaderless_since: Option<Duration>,
    replication: StallAlarm,
}

impl Monitor {
    pub(super) fn new() -> Monitor {
        Monitor { leaderless_since: None, replication: StallAlarm::new(AlarmInfo::REPLICATION_STALLED) }
    }

    /// Updates the cluster metrics from this member's view.
    pub fn update<S: Storage>(&mut self, member: &Raft<S>, counts: &Counts, now: Duration) {
        let voters: Vec<_> = member.statuses().into_iter().filter(|status| status.member.votes).collect();
        let is_heard = |status: &&MemberStatus| {
            let heard = status.heard.is_some_and(|at| now.saturating_sub(at) < UNREACHABLE_AFTER);
            heard || status.member.id == member.id()
        };
        let has_leader = !matches!(member.standing(), Standing::Follows(None));
        let since = self.leaderless_since.filter(|_| !has_leader).unwrap_or(now);
        self.leaderless_since = Some(since);
        counts.leaderless_ms.set(now.saturating_sub(since).as_millis() as u64);
        self.replication.report(member.replication(), now, counts);
        counts.token.set(member.term().0);
        counts.voters.set(voters.len() as u64);
        counts.voters_heard.set(voters.iter().filter(is_heard).count() as u64);
    }
}

/// This member's view of the cluster.
pub(crate) fn members<S: Storage>(member: &Raft<S>, now: Duration) -> Members {
    let leader = match member.standing() {
        Standing::Follows(leader) => leader.unwrap_or_default(),
        Standing::Elected | Standing::Leads(_) => member.id(),
    };
    let (committed, applied) = member.positions();
    let lines = member.statuses().into_iter().map(|status| MemberInfo {
        id: status.member.id,
        peer: status.member.peers,
        client: status.member.clients,
        rack: status.member.rack,
        role: if status.member.votes { MemberRole::Voter } else { MemberRole::Learner },
        matched: status.matched,
        heard_ms: match status.member.id == member.id() {
            true => Some(0),
            false => status.heard.map(|at| now.saturating_sub(at).as_millis() as u64),
        },
    });
    Members { me: member.id(), leader, token: member.term().0, committed, applied, lines: lines.collect() }
}
