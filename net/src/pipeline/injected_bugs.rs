//! The four places where bugs enter a pipeline: its start, a turn, a request and its stop; see [`crate::testing`].

use seriatim_core::SequencerTime;
use seriatim_engine::driver::{BugFlags, Injector, recover_with_bugs};
use seriatim_engine::{BatchBug, Clock, Failure, Options, StartError};
use seriatim_wal::Storage;
use seriatim_wire::{Frame, Hello, Request};

use super::{Pipeline, ServerLimits, Started, TURN_MAX};
use crate::transport::connection::Connection;
use crate::transport::network::Network;

impl<N: Network, C: Clock, S: Storage, B> Pipeline<N, C, S, B> {
    #[cold]
    pub(super) fn start_with_bugs(
        network: N,
        clock: C,
        storage: S,
        options: &Options,
        limits: ServerLimits,
        injector: Box<Injector>,
    ) -> Result<Started<N, C, S, B>, StartError> {
        let ready = recover_with_bugs(storage, options, &clock, &injector.bugs)?;
        let (mut pipeline, report) = Self::assemble(network, clock, ready, options, limits);
        pipeline.handler.group_commit.inject_at_start(&injector.bugs.on, injector.bugs.batch);
        pipeline.injector = Some(injector);
        Ok((pipeline, report))
    }

    /// Runs the steps of a turn, and tampers with the state between them. Without a bug, runs the real turn.
    #[cold]
    pub(super) fn turn_with_bugs(&mut self) -> Result<(), Failure> {
        let bugs = self.injector().refresh();
        let on = &bugs.on;
        let mut slicing = bugs.slicing;
        if on.affect_lists() || bugs.batch == Some(BatchBug::HalfBatch) {
            // A sliced request would bypass `dispatch_with_bugs`.
            slicing.large_ids = self.limits.body_bytes_max as usize;
        }
        self.handler.group_commit.set_slicing(slicing);
        if *on == BugFlags::default() && !self.ignores_stalls(&bugs) {
            return self.run_turn();
        }
        self.wait()?;
        self.step_cluster_with_bugs(&bugs)?;
        self.publish_with_bugs(on)?;
        let is_slice_due = self.is_slice_due();
        self.read();
        if on.follower_publishes && !self.ready.is_empty() {
            self.handler.group_commit.as_if_leader(|group_commit| group_commit.tick(self.now));
        }
        self.handler.group_commit.forge_visibility_bound(on, self.now);
        self.decide_with_cluster_bugs(on);
        self.handler.group_commit.inject_before_maintenance(on, self.now);
        if on.abort_on_disconnect && self.now.monotonic - self.maintained_at >= TURN_MAX {
            self.sessions.start_search(SequencerTime::NEVER);
            self.sessions.search(|_, gone| self.handler.abort_orphans(|session| gone.contains(&session)));
        }
        self.maintain();
        self.flush_with_bugs(on)?;
        if is_slice_due {
            self.decide_sliced();
            self.flush_with_bugs(on)?;
        }
        self.handler.group_commit.forge_visibility_bound(on, self.now);
        Ok(())
    }

    fn flush_with_bugs(&mut self, on: &BugFlags) -> Result<(), Failure> {
        self.submit_with_bugs(on)?;
        if self.publish_with_bugs(on)? {
            self.submit_with_bugs(on)?;
        }
        self.send_to_members();
        match on.lease_outlives_holder {
            true => self.reply_with_stuck_queues(),
            false => _ = self.reply(),
        }
        Ok(())
    }

    /// Advances the queues as if every holder's commit still waited for the disk, and hides them from the real step.
    fn reply_with_stuck_queues(&mut self) {
        let put_back =
            self.handler.hide_stuck_queues(&mut self.connections, self.now, |id| _ = self.touched.insert(id));
        self.reply();
        put_back(&mut self.handler);
    }

    /// Switches on [`crate::BugHooks::lease_outlives_holder`], for which [`crate::InjectedBug`] has no variant.
    pub(crate) fn inject_lease_outlives_holder(&mut self) {
        self.injector.get_or_insert_with(Injector::without_bugs).bugs.on.lease_outlives_holder = true;
    }

    fn submit_with_bugs(&mut self, on: &BugFlags) -> Result<(), Failure> {
        if on.early_visible {
            let appended = self.handler.group_commit.append_and_copy()?;
            self.injector().open_group.extend(appended);
        }
        let was_idle = !self.handler.group_commit.is_in_flight();
        self.submit()?;
        if (on.early_visible || on.late_visible) && was_idle && self.handler.group_commit.is_in_flight() {
            let events = std::mem::take(&mut self.injector().open_group);
            self.handler.group_commit.make_visible(events)?;
        }
        Ok(())
    }

    fn publish_with_bugs(&mut self, on: &BugFlags) -> Result<bool, Failure> {
        let is_published = self.handler.group_commit.publish_with_bugs(on, self.now)?;
        if is_published {
            self.record_sync();
        }
        Ok(is_published)
    }

    #[cold]
    pub(super) fn dispatch_with_bugs(&mut self, connection: &mut Connection, frame: &Frame<'_>, request: Request<'_>) {
        let bugs = self.injector().bugs;
        match request {
            Request::Hello(hello) if bugs.on.return_ignored => {
                self.hello(connection, frame.id, &Hello { session: 0, ..hello })
            }
            Request::Hello(_) | Request::Members | Request::ChangeMembers(_) | Request::State => {
                self.dispatch(connection, frame, request)
            }
            // The hooks of a begin are functions, which cannot be compared with their defaults.
            request
                if bugs.on == BugFlags::default() && bugs.batch.is_none() && !matches!(request, Request::Begin(_)) =>
            {
                self.dispatch(connection, frame, request)
            }
            request if bugs.on.reset_seen_early => {
                // Only batch requests get to know of a reset that is not durable yet.
                let hidden = self.injector().hidden_reset;
                *self.handler.group_commit.last_reset_mut() = hidden.filter(|_| matches!(request, Request::Batch(_)));
                self.handler.decide_with_bugs(connection, frame, request, self.now, &bugs);
                self.injector().hidden_reset = self.handler.group_commit.last_reset_mut().take().or(hidden);
            }
            request => self.handler.decide_with_bugs(connection, frame, request, self.now, &bugs),
        }
    }

    #[cold]
    pub(super) fn inject_before_stop(&mut self) -> Result<(), Failure> {
        while self.injector().refresh().on.stop_hangs {
            std::thread::park();
        }
        if self.injector().bugs.on.early_visible && self.cluster.is_none() {
            // The real stop would apply the group in flight a second time.
            self.handler.group_commit.await_without_applying(self.now)?;
        }
        Ok(())
    }

    fn injector(&mut self) -> &mut Injector {
        self.injector.as_mut().expect("the caller checked that there is an injector")
    }
}

#[cfg(not(feature = "cluster"))]
impl<N: Network, C: Clock, S: Storage, B> Pipeline<N, C, S, B> {
    fn step_cluster_with_bugs(&mut self, _: &seriatim_engine::driver::Bugs) -> Result<(), Failure> {
        Ok(())
    }

    fn decide_with_cluster_bugs(&mut self, _: &BugFlags) {
        self.decide();
    }

    fn ignores_stalls(&self, _: &seriatim_engine::driver::Bugs) -> bool {
        false
    }
}
