//! The group commit of a cluster member: following the leader, becoming the leader and stepping down.
//!
//! A follower applies committed groups to its published state and keeps its conflict index current, so that it can lead
//! at any moment. It decides nothing: its decided state is an idle sequencer without capacity or pointers. Once elected,
//! it logs a start mark like any server that starts, and serves only after that mark is committed.

use std::sync::Arc;

use seriatim_core::event::Event;
use seriatim_core::{Limits, Published, RecoveredConflicts, Sequencer};
use seriatim_quorum::raft::Raft;
use seriatim_quorum::{Outcome, QuorumCommit, ReplicatedLog};
use seriatim_wal::Storage;

use super::GroupCommit;
use crate::append_guard::AppendGuard;
use crate::clock::Now;
use crate::failure::Failure;
use crate::options::Options;
use crate::replay::{apply_group, remember};
use crate::run::{Mark, idle, idle_limits, stamp};

/// Bytes of groups after which a follower stops applying for this turn: 1 MiB.
const FOLLOW_BYTES: usize = 1 << 20;
/// Ids of a sliced commit that a follower adds to its conflict index in one turn.
const CATCH_UP_IDS: usize = 4096;

impl<S: Storage> GroupCommit<S> {
    /// The member that this server is.
    pub(crate) fn member(&self) -> &Raft<S> {
        self.log.member().expect("a member of a cluster")
    }

    /// The member that this server is.
    pub(crate) fn member_mut(&mut self) -> &mut Raft<S> {
        self.log.member_mut().expect("a member of a cluster")
    }

    /// Applies what was agreed since the last call, or a turn's share of it: heartbeats have to be answered in between.
    pub(crate) fn follow(&mut self, options: &Options, now: Now) -> Result<(), Failure> {
        let mut bytes = 0;
        while bytes < FOLLOW_BYTES && self.next_agreed()? {
            if let Some(image) = self.member_mut().take_state() {
                self.take_state(&image, options)?;
                continue;
            }
            let group = self.log.group().expect("a group that was agreed on");
            bytes += group.header().payload_bytes as usize;
            apply_group(&mut self.published, &group, |_| ()).map_err(|(_, error)| Failure::Replay(error))?;
            if let Some(history) = &mut self.following {
                remember(history, &group).map_err(|(_, error)| Failure::Replay(error))?;
            }
            self.durable_at = now.monotonic;
        }
        let has_caught_up = self.following.as_mut().is_none_or(|history| history.catch_up(CATCH_UP_IDS));
        self.has_backlog = bytes >= FOLLOW_BYTES || !has_caught_up;
        // An image in the middle of a replay would cover little of the log that made it due.
        if (1..FOLLOW_BYTES).contains(&bytes) {
            self.save_image();
        }
        Ok(())
    }

    fn next_agreed(&mut self) -> Result<bool, Failure> {
        if let Some(prepared) = &self.prepared {
            let outcome = self.log.commit_2phase(prepared)?;
            if outcome == Outcome::Pending {
                return Ok(false);
            }
            self.prepared = None;
            if outcome == Outcome::Committed {
                return Ok(true);
            }
            // Somebody else leads, and what that one has agreed on may be here already.
        }
        Ok(self.log.follow()?)
    }

    /// Takes over the state of another member, which holds all that was agreed up to some point.
    fn take_state(&mut self, image: &[u8], options: &Options) -> Result<(), Failure> {
        let state = seriatim_quorum::raft::state_of(image).map_err(|_| Failure::Image)?;
        self.published = Published::load_image(state, options.outcomes_max).map_err(|_| Failure::Image)?;
        if let Some(history) = &mut self.following {
            history.raise_floor(self.published.csn());
        }
        tracing::info!("took over the state of another member, up to commit {}", self.published.csn());
        Ok(())
    }

    /// Sends the state to members that lack too much of the log. Copies all of it, as an operator's image does.
    pub(crate) fn offer_state(&mut self) {
        if self.member().wants_state() {
            let state = self.published.save_image();
            self.member_mut().offer_state(&state);
        }
    }

    /// This server was chosen: it leaves its mark, which the members have to agree on. `None` if they do not take it now.
    pub(crate) fn leave_mark(&mut self, now: Now) -> Result<Option<Mark>, Failure> {
        let boot = self.random().max(1);
        let mark = Mark::new(&self.published, boot, now);
        Ok(self.prepare_events(&mark.events(now), now)?.then_some(mark))
    }

    /// Hands events to the members that no sequencer has decided. False if they were not taken, and nothing is left of them.
    pub(crate) fn prepare_events(&mut self, events: &[Event], now: Now) -> Result<bool, Failure> {
        for (kind, payload) in AppendGuard::encode_group(&self.published, events, self.shadow_replay)? {
            if let Err(error) = self.log.append(kind, &payload) {
                tracing::error!("this member cannot lead: {error}");
                self.log.abort_2phase(self.member().epoch());
                return Ok(false);
            }
        }
        let stamp = stamp(self.published.csn(), 0, now);
        let prepared = self.log.prepare_2phase(&stamp).map_err(|error| match error {
            seriatim_wal::SubmitError::Poisoned(poisoned) => Failure::from(poisoned),
            error => panic!("a group of the newest token was not taken: {error}"),
        })?;
        if prepared.is_none() {
            // While the lead is handed over nothing is taken; these are not to wait for what comes after.
            self.log.abort_2phase(self.member().epoch());
        }
        self.prepared = prepared;
        Ok(prepared.is_some())
    }

    /// Whether the last group that was handed to the members is published, or lost.
    pub(crate) fn is_settled(&self) -> bool {
        self.prepared.is_none()
    }

    /// The mark is agreed on: from now on this server decides.
    pub(crate) fn lead(&mut self, mark: &Mark, options: &Options) {
        let history =
            self.following.take().unwrap_or_else(|| RecoveredConflicts::new(&options.limits, self.published.csn()));
        let run = mark.serve(&mut self.published, options.limits.clone(), history);
        self.begin_run(run);
    }

    /// Somebody else leads: what was decided here and not agreed on is forgotten. `let_go` is told of the new decided state, and
    /// lets go of the old one.
    pub(crate) fn stand_down(&mut self, options: &Options, let_go: impl FnOnce(&Arc<Sequencer>)) {
        let csn = self.published.csn();
        let small = Limits { large_pages: false, ..options.limits.clone() };
        let placeholder = RecoveredConflicts::new(&idle_limits(), csn);
        let run = idle(&mut self.published, placeholder);
        let slices = self.take_published_slices();
        let before = self.begin_run(run);
        let_go(self.core());
        // Open transactions are checked against this index if the lead comes back.
        let history = match Arc::into_inner(before) {
            Some(before) => RecoveredConflicts::rewind(before, csn, slices),
            None => RecoveredConflicts::new(&small, csn),
        };
        self.following = Some(history);
    }
}
