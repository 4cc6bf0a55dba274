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

use raft::eraftpb::{Message, MessageType};
use raft::{RawNode, StateRole};

use super::entries::Entries;
use crate::stall::StallDetector;

/// Minimum election timeout. It is two ticks longer, because other members may have received the last heartbeat later
/// and tick at other moments, and a refused candidate waits for a whole timeout again.
pub(super) const ELECTION_TICKS: usize = 12;
/// Upper bound of the election timeout. Each timeout is random, so that split votes do not repeat for ever.
pub(super) const ELECTION_TICKS_MAX: usize = 17;
/// The usual timeout allows for writes up to this duration.
const QUICK: Duration = Duration::from_millis(100);
/// Longer delays count as this much, so that a hang in the past does not put off an election for long.
const DELAY_MAX: Duration = Duration::from_secs(5);

/// The election timeout and its extension.
pub(super) struct Election {
    rng: fastrand::Rng,
    /// The usual timeout in the current term and role.
    ticks: usize,
    /// End of the extension, once the usual timeout has passed.
    campaign_at: Option<Duration>,
    /// Term and start of this member's last campaign.
    campaign: (u64, Duration),
    /// Delay of the last vote that came too late; zero once there is a leader.
    late_vote: Duration,
}

impl Election {
    pub fn new(seed: u64) -> Election {
        Election {
            rng: fastrand::Rng::with_seed(seed),
            ticks: ELECTION_TICKS,
            campaign_at: None,
            campaign: (0, Duration::ZERO),
            late_vote: Duration::ZERO,
        }
    }

    pub fn ticks(&self) -> usize {
        self.ticks
    }

    /// Draws the timeout for a new term or role.
    pub fn restart(&mut self, term: u64, role: StateRole, now: Duration) {
        self.ticks = self.rng.usize(ELECTION_TICKS..ELECTION_TICKS_MAX);
        if role == StateRole::Candidate {
            self.campaign = (term, now);
        }
    }

    /// True if the next tick would start a campaign that has to wait. `is_bound`: a promise, a write or an image is outstanding.
    pub fn defers_campaign(
        &mut self,
        core: &mut RawNode<Entries>,
        disk: &StallDetector,
        is_bound: bool,
        is_sole_voter: bool,
        now: Duration,
    ) -> bool {
        let core = &mut core.raft;
        if core.leader_id != raft::INVALID_ID {
            self.late_vote = Duration::ZERO;
        }
        let is_due = core.state != StateRole::Leader && core.election_elapsed + 1 >= self.ticks;
        if !is_due || is_bound || disk.pending_for() > QUICK {
            self.campaign_at = None;
            return is_due;
        }
        let late_vote = if core.state == StateRole::Candidate { self.late_vote } else { Duration::ZERO };
        // A slow write that is long past does not put off the first campaign.
        let is_outdated = core.state == StateRole::Follower && disk.is_idle();
        let latency = if is_outdated { Duration::ZERO } else { disk.latency() };
        let delay = latency.max(late_vote).min(DELAY_MAX);
        if delay <= QUICK || is_sole_voter {
            return false;
        }
        // As a campaign would: clients are no longer sent to a leader that has gone silent.
        core.leader_id = raft::INVALID_ID;
        now < *self.campaign_at.get_or_insert_with(|| now + delay * self.rng.u32(200..300) / 100)
    }

    /// Records the delay of a vote for a campaign that this member has already given up.
    pub fn note_late_vote(&mut self, message: &Message, role: StateRole, now: Duration) {
        let (term, started) = self.campaign;
        let is_vote = message.msg_type == MessageType::MsgRequestVoteResponse && !message.reject;
        if is_vote && message.term == term && role == StateRole::PreCandidate {
            self.late_vote = now - started;
        }
    }
}
