//! Whether a member has caught up, so that the cluster can do without another one.
//!
//! Under load a follower always lacks the newest entries, so lag is measured in time. The follower takes the leader's
//! commit index as a *target*, and times how long it is until a heartbeat's `commit` covers it. The leader limits that
//! field to what the follower has acknowledged, so the time includes the follower's disk and both directions of the network.
//! The follower must also have applied the target: after a restart it has entries on its disk that it has yet to replay.
//!
//! A first target may come from a message that waited in a buffer during a pause. The next one is taken a round trip
//! later and is current, so it takes two targets in a row to catch up.
//!
//! Heartbeats carry two fields that the core does not use there: `index` is the leader's commit index, and `reject` says that
//! the leader does not hear this follower.

use std::time::Duration;

use raft::eraftpb::{Message, MessageType};
use seriatim_wal::Storage;

use super::{Raft, Standing, TICK};

/// A follower has caught up while it reaches each target within 2 s.
const LAG_MAX: Duration = Duration::from_secs(2);
/// Targets that it has to reach in a row.
const TIMELY_MIN: u8 = 2;

/// Why a member has not caught up.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NotCaughtUp {
    /// It has not joined yet, or was removed.
    #[error("this server is not a member of the cluster")]
    NoMember,
    /// It does not vote.
    #[error("this member is a learner")]
    Learner,
    /// An election is under way, or it is cut off from the majority.
    #[error("this member has no leader")]
    NoLeader,
    /// It lacks committed entries, has yet to replay them, or has not shown yet that it keeps up.
    #[error("this member is behind the leader")]
    Behind,
}

/// A follower's measurement of its lag. Reset with each change of term or role.
#[derive(Default)]
pub(super) struct CatchUp {
    /// The greatest commit index that the leader has sent; 0 if it is unknown.
    committed: u64,
    /// The index that is being timed, and since when.
    target: Option<(u64, Duration)>,
    /// Targets in a row that were reached in time.
    timely: u8,
}

impl CatchUp {
    /// Takes note of a message, before the core sees it. It is from the leader of this member's term. This member has
    /// applied the entries up to `applied`.
    pub fn observe(&mut self, message: &Message, applied: u64, now: Duration) {
        match message.msg_type {
            MessageType::MsgAppend => self.committed = self.committed.max(message.commit),
            MessageType::MsgHeartbeat if message.reject => *self = CatchUp::default(),
            MessageType::MsgHeartbeat => {
                self.committed = self.committed.max(message.index);
                let done = message.commit.min(applied);
                // Heartbeats that arrive in a burst have waited in a buffer, and show no round trip.
                let reached = self.target.take_if(|(index, since)| *index <= done && now >= *since + TICK);
                if let Some((_, since)) = reached {
                    self.timely = if now <= since + LAG_MAX { self.timely.saturating_add(1) } else { 0 };
                }
                if self.committed != 0 {
                    self.target.get_or_insert((self.committed, now));
                }
            }
            _ => {}
        }
    }

    fn keeps_up(&self, now: Duration) -> bool {
        self.timely >= TIMELY_MIN && self.target.is_some_and(|(_, since)| now <= since + LAG_MAX)
    }
}

impl<S: Storage> Raft<S> {
    /// Checks that this member votes, has a leader, and has stored and applied what was committed a moment ago.
    ///
    /// # Errors
    /// With the first of these that does not hold.
    pub fn check_caught_up(&self) -> Result<(), NotCaughtUp> {
        if !self.members().get(self.id).ok_or(NotCaughtUp::NoMember)?.votes {
            return Err(NotCaughtUp::Learner);
        }
        // A leader that was paused has missed the ticks that would have deposed it.
        let has_majority = || self.membership.has_majority(|voter| self.is_heard(voter));
        match self.standing() {
            Standing::Leads(_) if has_majority() => Ok(()),
            Standing::Follows(Some(_)) if self.catch_up.keeps_up(self.now) => Ok(()),
            Standing::Follows(Some(_)) => Err(NotCaughtUp::Behind),
            _ => Err(NotCaughtUp::NoLeader),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEARTBEAT: Duration = Duration::from_millis(100);

    fn heartbeat(acknowledged: u64, committed: u64) -> Message {
        Message { msg_type: MessageType::MsgHeartbeat, commit: acknowledged, index: committed, ..Message::default() }
    }

    #[test]
    fn heartbeats_from_a_buffer_prove_nothing() {
        let (mut lag, resumed) = (CatchUp::default(), Duration::from_secs(60));
        (0..20).for_each(|_| lag.observe(&heartbeat(5, 5), 5, resumed));
        for beat in 0..10 {
            lag.observe(&heartbeat(5, 900), 5, resumed + beat * HEARTBEAT);
            assert!(!lag.keeps_up(resumed + beat * HEARTBEAT));
        }
    }
}
