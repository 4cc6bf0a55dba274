//! Leadership transfer away from a disk that hangs or is slow.
//!
//! A leader publishes only entries that are on its own disk, while its heartbeats need no disk. Raft alone would keep such
//! a leader for ever. It therefore hands over when all of the following hold:
//!
//! 1. Its own write has been under way for [`STALLED_AFTER`].
//! 2. Voters that can commit without it (a majority, in two racks if that is required) have acknowledged its whole log.
//! 3. Such voters then acknowledge a *probe*, an empty entry. Older acknowledgements say nothing about their disks now,
//!    and a stalled leader proposes nothing else.
//! 4. The successor needed at most a quarter of the time that the leader's write has taken so far. Leadership only moves
//!    to a much quicker disk, so it does not circulate among slow ones.
//!
//! Otherwise the leader stays, because even a failed transfer ends its lease. Safety rests on none of this: the transfer
//! is an ordinary election.

use std::time::Duration;

use raft::{RawNode, StateRole};
use seriatim_wal::Storage;

use super::Raft;
use super::entries::Entries;
use super::injected_bugs::After;
use super::members::MemberId;
use crate::stall::{Activity, STALLED_AFTER};

/// A successor's disk is at least this many times quicker than the leader's.
const QUICKER_BY: u32 = 4;
/// Minimum time between two probes.
const PROBE_EVERY: Duration = Duration::from_millis(500);
/// Context of a `MsgTimeoutNow` that its receiver declines if its own disk is stalled or full.
pub(super) const UNLESS_STALLED: &[u8] = b"unless stalled";

/// The leader's state for choosing a successor. Reset with each change of term or role.
#[derive(Default)]
pub(super) struct Handover {
    followers: Vec<Follower>,
    /// Index of the probe under way.
    probe: Option<u64>,
    next_probe_at: Duration,
    /// Target of the last attempt. The next attempt prefers another member.
    tried: Option<MemberId>,
    /// The transfer under way was an operator's choice, and this leader could go on.
    is_optional: bool,
}

/// Acknowledgement times of one voter, sampled one entry at a time.
struct Follower {
    id: MemberId,
    /// The entry that is being timed, and since when.
    awaited: Option<(u64, Duration)>,
    /// Time to acknowledge the entry that was timed before.
    latency: Duration,
}

impl Handover {
    pub fn is_optional(&self) -> bool {
        self.is_optional
    }

    /// Updates the acknowledgement times.
    pub fn time_followers(&mut self, core: &RawNode<Entries>, voters: &[MemberId], now: Duration) {
        let (core, followers) = (&core.raft, &mut self.followers);
        if core.state != StateRole::Leader {
            return;
        }
        if !followers.iter().map(|follower| &follower.id).eq(voters) {
            let unknown = |id: &MemberId| Follower { id: *id, awaited: None, latency: Duration::ZERO };
            *followers = voters.iter().map(unknown).collect();
        }
        let last = core.raft_log.last_index();
        for follower in followers {
            let matched = core.prs().get(follower.id).map_or(0, |progress| progress.matched);
            if let Some((_, since)) = follower.awaited.take_if(|(index, _)| *index <= matched) {
                follower.latency = now - since;
            }
            if matched < last {
                follower.awaited.get_or_insert((last, now));
            }
        }
    }

    /// For how long a voter's acknowledgement has been outstanding.
    pub fn awaited_for(&self, id: MemberId, now: Duration) -> Duration {
        self.follower(id).and_then(|follower| follower.awaited).map_or(Duration::ZERO, |(_, since)| now - since)
    }

    /// The time a voter currently needs to acknowledge an entry.
    fn lag(&self, id: MemberId, now: Duration) -> Duration {
        self.follower(id).map_or(Duration::ZERO, |follower| follower.latency).max(self.awaited_for(id, now))
    }

    fn follower(&self, id: MemberId) -> Option<&Follower> {
        self.followers.iter().find(|follower| follower.id == id)
    }
}

impl<S: Storage> Raft<S> {
    /// Age of the write to the local log that is under way; zero if there is none.
    pub fn write_pending_for(&self) -> Duration {
        self.disk.stalls().pending_for()
    }

    /// Replication as a leader sees it: pending while an entry is on its own disk and not yet committed.
    pub fn replication(&self) -> Activity {
        let (log, leads) = (&self.core.raft.raft_log, self.core.raft.state == StateRole::Leader);
        Activity { completed: log.committed, is_pending: leads && log.committed < log.persisted }
    }

    /// Starts a leadership transfer if this leader's disk is stalled and the others can do better without it, and returns
    /// the successor. Call it after each [`Raft::drive`], whether or not the leader serves yet.
    pub fn hand_over_if_stalled(&mut self) -> Option<MemberId> {
        let (core, waited) = (&self.core.raft, self.disk.stalls().pending_for());
        if core.state != StateRole::Leader || waited < STALLED_AFTER || core.lead_transferee.is_some() {
            self.handover.probe = None;
            return None;
        }
        let last = core.raft_log.last_index();
        let needed = self.handover.probe.unwrap_or(last);
        let holders: Vec<_> = self.other_voters().filter(|voter| self.matched(*voter) >= needed).collect();
        if !self.membership.can_commit(&holders) {
            return None;
        }
        if self.handover.probe.take().is_none() {
            if self.now >= self.handover.next_probe_at && self.core.propose(Vec::new(), Vec::new()).is_ok() {
                (self.handover.probe, self.handover.next_probe_at) = (Some(last + 1), self.now + PROBE_EVERY);
                self.take_ready();
                self.handover.time_followers(&self.core, self.membership.voters(), self.now);
            }
            return None;
        }
        let quick = holders.into_iter().filter(|voter| self.handover.lag(*voter, self.now) * QUICKER_BY <= waited);
        let to =
            quick.min_by_key(|voter| (self.handover.tried == Some(*voter), self.handover.lag(*voter, self.now)))?;
        self.handover.tried = Some(to);
        self.transfer(to, false);
        self.take_ready();
        Some(to)
    }

    pub(super) fn transfer(&mut self, to: MemberId, is_optional: bool) {
        self.lease.end();
        self.handover.is_optional = is_optional;
        self.core.transfer_leader(to);
        self.inject_bug(After::Transfer);
    }

    /// The target of a transfer that names none: a voter that is not slow, and of those the one with the longest log.
    pub(super) fn best_successor(&self) -> Option<MemberId> {
        let rank = |voter: &MemberId| (self.handover.lag(*voter, self.now) < STALLED_AFTER, self.matched(*voter));
        self.core.raft.lead_transferee.or_else(|| self.other_voters().max_by_key(rank))
    }

    /// The last entry that a member has acknowledged.
    pub(super) fn matched(&self, id: MemberId) -> u64 {
        self.core.raft.prs().get(id).map_or(0, |progress| progress.matched)
    }

    fn other_voters(&self) -> impl Iterator<Item = MemberId> {
        self.membership.voters().iter().copied().filter(|voter| *voter != self.id)
    }
}
