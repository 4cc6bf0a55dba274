//! Injected bugs of the group commit, the bounds and atomic batches; see [`crate::testing`].

use std::time::Duration;

use seriatim_core::event::{Event, PointerContext};
use seriatim_core::{Batch, End, Full, InvalidCause, Scratch, SnapshotId, Status, Ticket, WritePointer};
use seriatim_quorum::QuorumCommit;
use seriatim_wal::Storage;
use seriatim_wire::{BatchReply, BatchRequest};

use super::GroupCommit;
use super::batches::BatchAnswer;
use super::bounds::Bounds;
use super::maintenance::EXPIRIES_PER_TURN;
use super::window::Window;
use crate::clock::Now;
use crate::decide::Due;
use crate::failure::Failure;
use crate::replay::apply_event;
use crate::run::WINDOW_IDLE_MS;
use crate::testing::{BatchBug, BugFlags};

/// A delay so negative that every deadline and lease seems long past.
const NEVER_WAIT_MS: i64 = -i64::MAX;

impl<S: Storage> GroupCommit<S> {
    /// The bugs that are wrong initial values.
    pub fn inject_at_start(&mut self, on: &BugFlags, batch: Option<BatchBug>) {
        if on.window_left_over {
            let end_ms = self.published.window_end().ms_since_epoch() + WINDOW_IDLE_MS;
            self.run.window = Window::new(WritePointer::at_ms(end_ms));
        }
        if on.clean_early {
            self.settings.delays.write_ms = NEVER_WAIT_MS;
        }
        if batch == Some(BatchBug::LateApplier) {
            self.settings.delays.apply_ms = NEVER_WAIT_MS;
        }
        self.run.bounds = Bounds::new(self.settings.delays, &self.published);
    }

    /// Hides slow syncs from the real maintenance, or expires transactions ahead of it.
    pub fn inject_before_maintenance(&mut self, on: &BugFlags, mut now: Now) {
        if self.is_following() || self.has_stopped() {
            return;
        }
        self.history.inject(on, &mut self.published);
        if on.window_fixed {
            self.tally.note_sync(Duration::ZERO);
        }
        if on.expiry_early {
            now.sequencer = now.sequencer.plus_ms(500);
        }
        if on.expiry_during_commit {
            self.published.for_some_due(now.sequencer, EXPIRIES_PER_TURN, |open| {
                if matches!(
                    self.run.publisher.sequencer().invalidate(open.tx, InvalidCause::Expired),
                    End::Ending { .. }
                ) {
                    let _ = self.run.publisher.push(Event::Invalidated { tx: open.tx, cause: InvalidCause::Expired });
                }
            });
        } else if on.expiry_early {
            self.expire(now);
        }
    }

    /// Puts a wrong visibility bound into the cache, which is valid for the rest of the turn.
    pub fn forge_visibility_bound(&mut self, on: &BugFlags, now: Now) {
        if on.bound_by_pointers {
            let smallest = self.published.iter_open().map(|open| WritePointer(open.tx.0 - 1)).min();
            self.run.bounds.forge_visible(smallest.unwrap_or(self.published.read_pointer()), now);
        }
    }

    /// Runs a step that a follower would skip.
    pub fn as_if_leader<T>(&mut self, step: impl FnOnce(&mut Self) -> T) -> T {
        let following = self.run.following.take();
        let result = step(self);
        self.run.following = following;
        result
    }

    /// Appends the decided events, and returns copies of those that the open group took.
    pub fn append_and_copy(&mut self) -> Result<Vec<Event>, Failure> {
        self.run.appender.drain(&mut self.run.publisher);
        let mut events = self.run.appender.queued_events();
        self.append()?;
        events.truncate(events.len() - self.run.appender.queued_events().len());
        Ok(events)
    }

    /// Applies events that are not durable, if any, and swaps in the next snapshot.
    pub fn make_visible(&mut self, events: Vec<Event>) -> Result<(), Failure> {
        for event in events {
            let mut payload = Vec::new();
            event.encode(&mut PointerContext::default(), &mut payload);
            let applied =
                apply_event(&mut self.published, event.kind() as u8, &payload, &mut PointerContext::default());
            self.run.propagate(applied.map_err(Failure::Replay)?);
        }
        self.run.snapshots.advance(&mut self.published, &mut self.run.publisher);
        Ok(())
    }

    /// Publishes as a follower, or without the steps that [`Self::make_visible`] takes at the wrong time.
    pub fn publish_with_bugs(&mut self, on: &BugFlags, now: Now) -> Result<bool, Failure> {
        let outcome = match self.run.writer.in_flight() {
            Some(prepared) if (on.early_visible || on.late_visible) && !self.is_following() => {
                self.log.commit_2phase(prepared)?
            }
            Some(_) if on.follower_publishes => return self.as_if_leader(|this| this.publish(now)),
            _ => return self.publish(now),
        };
        if !self.run.writer.finish_group(outcome) {
            return Ok(false);
        }
        if !on.early_visible {
            self.apply_durable()?;
            self.save_image();
        }
        self.run.writer.release(now);
        Ok(true)
    }

    /// Waits for the group in flight, whose events [`Self::make_visible`] has applied already.
    pub fn await_without_applying(&mut self, now: Now) -> Result<(), Failure> {
        while self.is_in_flight() {
            let outcome = self.log.commit_blocking(self.run.writer.in_flight())?;
            if self.run.writer.finish_group(outcome) {
                self.run.writer.release(now);
            } else if self.is_out_of_space() {
                break;
            }
        }
        Ok(())
    }

    /// Handles a batch request, then commits a new batch at once or raises the versions of leased ones.
    pub fn batch_with_bug(
        &mut self,
        request: BatchRequest<'_>,
        now: Now,
        scratch: &mut Scratch,
        bug: BatchBug,
    ) -> Result<Due<BatchAnswer>, Full> {
        let mut due = self.batch(request.clone(), now, scratch)?;
        match (bug, request, &mut due.answer) {
            (BatchBug::HalfBatch, BatchRequest::Record(record), BatchAnswer::Known(BatchReply::Recorded(Ok(_)))) => {
                // A commit needs only the change set.
                let batch = Batch { changes: record.changes, parts: Default::default(), at_ms: now.wall_ms };
                let _ = self.core().commit_recorded(record.tx, &batch, scratch);
            }
            (BatchBug::ReplayOlder, _, BatchAnswer::Known(BatchReply::Leased(leased))) => {
                leased.iter_mut().for_each(|batch| batch.version = self.published.read_pointer());
            }
            _ => {}
        }
        Ok(due)
    }

    /// The status of a transaction, including a refusal that is not durable yet.
    pub fn status_with_bugs(&self, tx: WritePointer, on: &BugFlags) -> Status {
        match self.core().look(tx) {
            Some(Status::Refused) if on.refusal_seen_early => Status::Refused,
            _ => self.status(tx),
        }
    }

    /// The ticket and floor of the last reset, for a bug that hides it.
    pub fn last_reset_mut(&mut self) -> &mut Option<(Ticket, WritePointer)> {
        &mut self.run.reset
    }

    /// The oldest snapshot that is kept.
    pub fn oldest_snapshot(&self) -> SnapshotId {
        self.recent_snapshots().last().unwrap_or(self.snapshot()).id
    }

    /// The highest clean bound issued.
    pub fn highest_clean_bound(&self) -> WritePointer {
        self.run.bounds.issued()
    }
}

#[cfg(feature = "cluster")]
impl<S: Storage> GroupCommit<S> {
    /// Applies the committed groups, perhaps without adding them to the conflict index.
    pub fn follow_with_bugs(&mut self, on: &BugFlags, options: &crate::Options) -> Result<(), Failure> {
        match on.history_forgotten {
            true => self.as_if_leader(|this| this.follow(options)),
            false => self.follow(options),
        }
    }

    /// Makes a run begin within the pointer window of the one before.
    pub fn reuse_window(&self, mark: &mut crate::run::StartMark) {
        mark.first = WritePointer(self.published.read_pointer().0 + 1);
    }

    /// As [`Self::propose_mark`], but the previous run is made to look as if it had stopped cleanly.
    pub fn propose_mark_after_stop(
        &mut self,
        options: &crate::Options,
        now: Now,
    ) -> Result<Option<crate::run::StartMark>, Failure> {
        let boot = self.random().max(1);
        let mark = crate::run::StartMark::new(&self.published, boot, now);
        let mut events = mark.events(&self.published, options, now);
        events.insert(0, Event::Stop { next: mark.first });
        Ok(self.prepare_events(&events, now)?.then_some(mark))
    }
}
