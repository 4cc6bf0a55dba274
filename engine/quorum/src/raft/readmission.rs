//! A member whose log has lost its end, and so has forgotten entries that it has acknowledged and votes that it has cast.
//!
//! Raft is safe only while members remember both. Such a member therefore takes three steps, and neither votes nor campaigns before
//! the last. Its log stays marked as incomplete until then, so a restart begins with the first step again.
//!
//! 1. The member answers each heartbeat with a request for readmission, and with nothing else. It may have forgotten a later term, so it
//!    must not help a deposed leader to a majority.
//! 2. The leader forgets what the member has acknowledged, and appends an empty entry, the *barrier*. Once a majority has the barrier
//!    without that member, no later term has had a leader: its voters would include one of this majority. So the leader has every
//!    committed entry before the barrier. It names the barrier, and from then on the member follows that term or a later one.
//! 3. The member votes again when it has the committed barrier on its disk. It then refuses every candidate whose log lacks an entry
//!    that it had before. That includes all candidates of the barrier's term, in which it may have voted already.

use raft::StateRole;
use raft::eraftpb::{Message, MessageType};
use seriatim_wal::Storage;

use super::Raft;
use super::members::MemberId;
use super::message::{Barrier, PeerMessage};

/// How far this member has come after a loss.
#[derive(Clone, Copy, Default)]
enum Step {
    #[default]
    Whole,
    Asking {
        request: u64,
    },
    Copying(Barrier),
}

/// This member's own readmission, and those of others while it leads.
#[derive(Default)]
pub(super) struct Readmission {
    step: Step,
    barriers: Vec<(MemberId, Barrier)>,
}

impl Readmission {
    /// Whether this member must neither vote nor campaign.
    pub fn is_under_way(&self) -> bool {
        !matches!(self.step, Step::Whole)
    }
}

impl<S: Storage> Raft<S> {
    /// Begins a readmission if the log has lost its end.
    pub(super) fn begin_readmission(&mut self) {
        if !self.log().is_incomplete() || self.readmission.is_under_way() {
            return;
        }
        tracing::error!(
            "this member has lost the end of its log, and does not vote until it has copied that from a leader which has a \
             majority without it: start the other members, and check this member's disk"
        );
        self.readmission.step = Step::Asking { request: self.log_mut().random() };
        // Without a leader, this member confirms nobody's lead.
        let term = self.core.raft.term;
        self.core.raft.become_follower(term, raft::INVALID_ID);
        self.observe_role();
    }

    /// Takes this member's side of a readmission. Returns whether the core may see the message.
    pub(super) fn passes_readmission(&mut self, message: &Message) -> bool {
        use MessageType::{MsgAppend, MsgHeartbeat, MsgSnapshot};
        let is_heartbeat = message.msg_type == MsgHeartbeat;
        let core = &self.core.raft;
        // A heartbeat's commit index is at most what this member has acknowledged. An injected bug must stay uncorrected.
        let shows_loss = is_heartbeat && message.term >= core.term && message.commit > core.raft_log.last_index();
        if shows_loss && !self.log().is_incomplete() && self.bug.is_none() {
            if let Err(error) = self.log_mut().mark_incomplete() {
                tracing::warn!(
                    "cannot note the loss in the data directory: {error}; keep this member running until it votes again"
                );
            }
            self.begin_readmission();
        }
        match self.readmission.step {
            Step::Whole => true,
            Step::Asking { request } => {
                if is_heartbeat {
                    self.peers.push(message.from, PeerMessage::AskReadmission { request });
                }
                false
            }
            Step::Copying(barrier) => {
                matches!(message.msg_type, MsgAppend | MsgHeartbeat | MsgSnapshot) && message.term >= barrier.term
            }
        }
    }

    /// Takes a leader's side of a readmission.
    pub(super) fn readmit(&mut self, member: MemberId, request: u64) {
        let (term, next) = (self.core.raft.term, self.core.raft.raft_log.last_index() + 1);
        let leads = self.core.raft.state == StateRole::Leader;
        let Some(progress) = self.core.raft.mut_prs().get_mut(member).filter(|_| leads) else { return };
        // Each request does this, because an acknowledgement from before the loss may arrive late.
        progress.become_probe();
        (progress.matched, progress.committed_index, progress.next_idx) = (0, 0, next);

        let barriers = &mut self.readmission.barriers;
        barriers.retain(|(of, barrier)| barrier.term == term && (*of != member || barrier.request == request));
        let Some(&(_, barrier)) = barriers.iter().find(|(of, _)| *of == member) else {
            if self.core.propose(Vec::new(), Vec::new()).is_ok() {
                barriers.push((member, Barrier { request, term, index: next }));
            }
            return;
        };
        if self.membership.has_majority(|voter| self.matched(voter) >= barrier.index) {
            self.peers.push(member, PeerMessage::Readmit(barrier));
        }
    }

    pub(super) fn take_barrier(&mut self, barrier: Barrier) {
        if matches!(self.readmission.step, Step::Asking { request } if request == barrier.request) {
            self.readmission.step = Step::Copying(barrier);
        }
    }

    /// Ends this member's readmission if it has the barrier.
    pub(super) fn end_readmission(&mut self) {
        let Step::Copying(barrier) = self.readmission.step else { return };
        // Only entries that are committed and on this member's disk are delivered.
        if self.deliveries.applied().0 < barrier.index {
            return;
        }
        self.readmission.step = Step::Whole;
        tracing::info!("this member has copied the lost end of its log, and votes again");
        if let Err(error) = self.log_mut().mark_complete() {
            tracing::warn!("cannot remove the note of the loss: {error}; check this member's disk");
        }
    }
}
