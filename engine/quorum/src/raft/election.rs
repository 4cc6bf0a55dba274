//! Election timeouts that follow the speed of the disks.
//!
//! An election takes two syncs in a row, the candidate's and a voter's. With a fixed timeout below their sum every
//! candidate gives up before its votes arrive, and no election ever ends. So the timeout is extended:
//!
//! - by two to three times the member's own last write. This also lets members with quick disks campaign first. A slow
//!   member still campaigns in the end, since it may be the only one whose log is long enough;
//! - for a candidate, by two to three times the delay of a vote that came too late for its previous campaign.
//!
//! Campaigning later is always safe. With quick disks the timeout is unchanged.

use std::time::Duration;

use raft::StateRole;
use raft::eraftpb::{Message, MessageType};
use seriatim_wal::Storage;

use super::Raft;

/// The usual timeout allows for writes up to this duration.
const QUICK: Duration = Duration::from_millis(100);
/// Longer delays count as this much, so that a hang in the past does not put off an election for long.
const DELAY_MAX: Duration = Duration::from_secs(5);

/// State of the extended timeout.
#[derive(Default)]
pub(super) struct Election {
    /// End of the extension, once the usual timeout has passed.
    campaign_at: Option<Duration>,
    /// Term and start of this member's last campaign.
    pub campaign: (u64, Duration),
    /// Delay of the last vote that came too late; zero once there is a leader.
    late_vote: Duration,
}

impl<S: Storage> Raft<S> {
    /// True if the next tick would start a campaign that has to wait.
    pub(super) fn defers_campaign(&mut self) -> bool {
        let (core, election) = (&self.core.raft, &mut self.election);
        if core.leader_id != raft::INVALID_ID {
            election.late_vote = Duration::ZERO;
        }
        let is_due = core.state != StateRole::Leader && core.election_elapsed + 1 >= self.election_ticks;
        if !is_due
            || self.now < self.promised_until
            || !self.pending_readies.is_empty()
            || self.disk.pending_for() > QUICK
        {
            election.campaign_at = None;
            return is_due;
        }
        let late_vote = if core.state == StateRole::Candidate { election.late_vote } else { Duration::ZERO };
        // A slow write that is long past does not put off the first campaign.
        let is_outdated = core.state == StateRole::Follower && self.disk.is_idle();
        let latency = if is_outdated { Duration::ZERO } else { self.disk.latency() };
        let delay = latency.max(late_vote).min(DELAY_MAX);
        if delay <= QUICK || self.voters == [self.id] {
            return false;
        }
        // As a campaign would: clients are no longer sent to a leader that has gone silent.
        self.core.raft.leader_id = raft::INVALID_ID;
        self.now < *election.campaign_at.get_or_insert_with(|| self.now + delay * self.rng.u32(200..300) / 100)
    }

    /// Records the delay of a vote for a campaign that this member has already given up.
    pub(super) fn note_late_vote(&mut self, message: &Message) {
        let (term, started) = self.election.campaign;
        let is_vote = message.msg_type == MessageType::MsgRequestVoteResponse && !message.reject;
        if is_vote && message.term == term && self.core.raft.state == StateRole::PreCandidate {
            self.election.late_vote = self.now - started;
        }
    }
}
