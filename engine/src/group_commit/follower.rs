//! The group commit of a cluster member: following the leader, becoming the leader and stepping down.
//!
//! A follower applies committed groups to its published state and keeps its conflict index nearly current, so that it can
//! lead at any moment. It decides nothing: its decided state is an idle sequencer without capacity or pointers. Once elected,
//! it logs a start mark like any server that starts, and serves only after that mark is committed.

use std::sync::Arc;
use std::time::Duration;

use seriatim_core::event::Event;
use seriatim_core::{Limits, Published, RecoveredConflicts, Sequencer};
use seriatim_quorum::raft::{LARGE_STATE_BYTES, MemberId, Raft};
use seriatim_quorum::{Outcome, QuorumCommit, ReplicatedLog};
use seriatim_wal::Storage;

use super::writer::submit_failure;
use super::{GroupCommit, RunState};
use crate::append_guard::AppendGuard;
use crate::clock::Now;
use crate::failure::Failure;
use crate::history::Transfers;
use crate::options::Options;
use crate::replay::apply_group;
use crate::run::{Run, StartMark, idle, idle_limits, stamp};

/// Bytes of groups after which a follower stops applying for this turn: 1 MiB.
const FOLLOW_BYTES: usize = 1 << 20;
/// IDs of a sliced commit that a follower adds to its conflict index in one turn.
const CATCH_UP_IDS: usize = 4096;

impl<S: Storage> GroupCommit<S> {
    /// This server's Raft state. Panics on a standalone server.
    pub fn member(&self) -> &Raft<S> {
        self.log.member().expect("a member of a cluster")
    }

    /// As [`Self::member`].
    pub fn member_mut(&mut self) -> &mut Raft<S> {
        self.log.member_mut().expect("a member of a cluster")
    }

    /// As [`Self::member`], or `None` on a standalone server.
    pub fn raft(&self) -> Option<&Raft<S>> {
        self.log.member()
    }

    /// Stops waiting for the last proposed group.
    pub fn forget_proposal(&mut self) {
        self.run.writer.set_in_flight(None);
    }

    /// Applies newly committed groups, at most a turn's share, so that heartbeats are answered in between.
    pub fn follow(&mut self, options: &Options) -> Result<(), Failure> {
        let mut bytes = 0;
        while bytes < FOLLOW_BYTES && self.next_committed()? {
            if let Some(image) = self.member_mut().take_state() {
                self.take_state(&image, options)?;
                continue;
            }
            let shared = self.member().shared_group().expect("a group was just committed");
            let group = shared.group();
            bytes += group.header().payload_bytes as usize;
            apply_group(&mut self.published, &group, |_| ()).map_err(|(_, error)| Failure::Replay(error))?;
            self.history.take_from(&mut self.published);
            if let Some(conflicts) = &mut self.run.following {
                self.run.unindexed.push(shared, &self.published, conflicts).map_err(Failure::Replay)?;
            }
        }
        let has_caught_up = self.run.following.as_mut().is_none_or(|conflicts| conflicts.catch_up(CATCH_UP_IDS));
        self.run.has_backlog = bytes >= FOLLOW_BYTES || !has_caught_up;
        // An image in the middle of a replay would cover little of the log that made it due.
        if (1..FOLLOW_BYTES).contains(&bytes) {
            self.save_image();
        }
        Ok(())
    }

    fn next_committed(&mut self) -> Result<bool, Failure> {
        if let Some(prepared) = self.run.writer.in_flight() {
            let outcome = self.log.commit_2phase(prepared)?;
            if outcome == Outcome::Pending {
                return Ok(false);
            }
            self.run.writer.set_in_flight(None);
            if outcome == Outcome::Committed {
                return Ok(true);
            }
            // Another member leads, and groups that it committed may have arrived already.
        }
        Ok(self.log.follow()?)
    }

    /// Installs an image from another member, which replaces a committed prefix of the log.
    fn take_state(&mut self, image: &[u8], options: &Options) -> Result<(), Failure> {
        let state = seriatim_quorum::raft::state_of(image).map_err(|_| Failure::Image)?;
        // The history stays whole if the tails of the image reach back to its end.
        self.history.take_all_from(&mut self.published);
        self.published = Published::load_image(state, options.outcomes_max).map_err(|_| Failure::Image)?;
        self.history.attach(&mut self.published);
        self.history.take_all_from(&mut self.published);
        if let Some(conflicts) = &mut self.run.following {
            self.run.unindexed = Default::default();
            conflicts.raise_floor(self.published.csn());
        }
        info!("installed an image from another member, up to commit {}", self.published.csn());
        Ok(())
    }

    /// Sends the state to members that lack too much of the log. Copies all of it, as an operator's image does.
    pub fn offer_state(&mut self) {
        if !self.member().wants_state() {
            return;
        }
        if self.published.feeds().size() > LARGE_STATE_BYTES as u64 {
            let state = self.published.clone();
            self.member_mut().offer_large_state(move || state.save_image());
        } else {
            let state = self.published.save_image();
            self.member_mut().offer_state(&state);
        }
    }

    /// Takes a message of another member, for the history or else for Raft.
    pub fn receive(&mut self, from: MemberId, message: &[u8], now: Duration) {
        if !Transfers::takes(message) {
            self.member_mut().receive(from, message, now);
        } else if let Some(history) = self.history.shared() {
            self.transfers.receive(history, from, message, now);
        }
    }

    /// The messages with which members fill each other's histories. `is_connected` tells which members can be asked.
    #[inline]
    pub fn history_messages(
        &mut self,
        is_connected: impl Fn(MemberId) -> bool,
        now: Duration,
    ) -> Vec<(MemberId, Vec<u8>)> {
        let Some(history) = self.history.shared().filter(|_| self.transfers.is_due(now)) else { return Vec::new() };
        let member = self.member();
        let others = member.members().iter().map(|other| other.id).filter(|id| *id != member.id());
        let sources: Vec<_> = others.filter(|id| is_connected(*id)).collect();
        self.transfers.advance(history, self.published.feeds(), &sources, now)
    }

    /// Proposes the start mark of this newly elected member. `None` if the quorum accepts no group now.
    pub fn propose_mark(&mut self, options: &Options, now: Now) -> Result<Option<StartMark>, Failure> {
        let boot = self.random().max(1);
        let mark = StartMark::new(&self.published, boot, now);
        Ok(self.prepare_events(&mark.events(&self.published, options, now), now)?.then_some(mark))
    }

    /// Proposes a group of events that no sequencer decided. Returns false, and discards them, if it is not accepted.
    pub fn prepare_events(&mut self, events: &[Event], now: Now) -> Result<bool, Failure> {
        for (kind, payload) in AppendGuard::encode_group(&self.published, events, self.settings.shadow_replay)? {
            if let Err(error) = self.log.append(kind, &payload) {
                error!("this member cannot lead: {error}");
                self.log.abort_2phase(self.member().term());
                return Ok(false);
            }
        }
        let stamp = stamp(self.published.csn(), 0, now);
        let prepared = self.log.prepare_2phase(&stamp).map_err(submit_failure)?;
        if prepared.is_none() {
            // No group is accepted during a leadership transfer, and these events must not end up in a later one.
            self.log.abort_2phase(self.member().term());
        }
        self.run.writer.set_in_flight(prepared);
        Ok(prepared.is_some())
    }

    /// Starts deciding. The start mark must be committed.
    pub fn start_leading(&mut self, mark: &StartMark, options: &Options) {
        let mut conflicts =
            self.run.following.take().unwrap_or_else(|| RecoveredConflicts::new(&options.limits, self.published.csn()));
        if let Err(error) = self.run.unindexed.index_all(&mut conflicts) {
            error!("open transactions will be refused as too old: {error}; run them again, and report this bug");
            conflicts.raise_floor(self.published.csn());
        }
        let run = mark.serve(&mut self.published, options.limits.clone(), conflicts);
        self.begin_run(run);
    }

    /// Begins another run on the same log. Returns the decided state of the previous run.
    fn begin_run(&mut self, run: Run) -> Arc<Sequencer> {
        let before = self.core().clone();
        self.run = RunState::new(run, &self.published, &self.settings);
        self.pass_feed_limits();
        before
    }

    /// Becomes a follower and forgets uncommitted decisions. `replace_core` gets the new decided state and must drop
    /// its references to the old one.
    pub fn step_down(&mut self, options: &Options, replace_core: impl FnOnce(&Arc<Sequencer>)) {
        let csn = self.published.csn();
        let small = Limits { large_pages: false, ..options.limits.clone() };
        let placeholder = RecoveredConflicts::new(&idle_limits(), csn);
        let run = idle(&mut self.published, placeholder);
        let slices = self.run.appender.slices().take_published();
        let before = self.begin_run(run);
        replace_core(self.core());
        // Open transactions are checked against this index if this member leads again.
        let conflicts = match Arc::into_inner(before) {
            Some(before) => RecoveredConflicts::rewind(before, csn, slices),
            None => RecoveredConflicts::new(&small, csn),
        };
        self.run.following = Some(conflicts);
    }
}
