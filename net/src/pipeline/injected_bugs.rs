//! The places where bugs enter a pipeline: around the steps of a turn, at a request and at its stop; see
//! [`crate::testing`]. Each `around_` function gets the real step, and only runs it while its bugs are off.

use seriatim_core::SequencerTime;
use seriatim_engine::driver::{BugFlags, Injector};
use seriatim_engine::{BatchBug, Clock, Failure};
use seriatim_wal::Storage;
use seriatim_wire::{FLAG_CHAINED, Frame, Hello, Op, Request, feed};

use super::Pipeline;
use crate::transport::connection::Connection;
use crate::transport::network::Network;

impl<N: Network, C: Clock, S: Storage, B> Pipeline<N, C, S, B> {
    #[cold]
    pub(super) fn around_turn(&mut self, turn: fn(&mut Self) -> Result<(), Failure>) -> Result<(), Failure> {
        let bugs = self.injector().refresh();
        let mut slicing = bugs.slicing;
        if bugs.on.affect_lists() || bugs.batch == Some(BatchBug::HalfBatch) {
            // A sliced request would bypass `dispatch_with_bugs`.
            slicing.large_ids = self.limits.body_bytes_max as usize;
        }
        self.handler.group_commit.set_slicing(slicing);
        turn(self)?;
        self.handler.group_commit.forge_visibility_bound(&bugs.on, self.clock.now());
        Ok(())
    }

    #[cfg(feature = "cluster")]
    #[cold]
    pub(super) fn around_handover(&mut self, hand_over: fn(&mut Self)) {
        if !(self.injector().bugs.stall_ignored)(self.handler.group_commit.member().write_pending_for()) {
            hand_over(self);
        }
    }

    #[cfg(feature = "cluster")]
    #[cold]
    pub(super) fn around_role(&mut self, update: fn(&mut Self) -> Result<(), Failure>) -> Result<(), Failure> {
        let on = self.injector().bugs.on;
        if let Some(cluster) = &mut self.cluster {
            let change = cluster.inject_before_takeover(&on, &mut self.handler.group_commit, &mut self.clock)?;
            self.change_role(change)?;
        }
        let put_back = on.answers_kept.then(|| self.handler.hide_held_replies());
        update(self)?;
        if let Some(put_back) = put_back {
            put_back(&mut self.handler);
        }
        Ok(())
    }

    #[cold]
    pub(super) fn around_decide(&mut self, decide: fn(&mut Self)) {
        let on = self.injector().bugs.on;
        if on.follower_publishes && !self.connections.ready().is_empty() {
            self.handler.group_commit.as_if_leader(|group_commit| group_commit.tick(self.clock.now()));
        }
        self.handler.group_commit.forge_visibility_bound(&on, self.clock.now());
        #[cfg(feature = "cluster")]
        let forged = self.cluster.as_mut().map(|cluster| {
            cluster.forge(&on, &self.handler.group_commit, &mut self.connections, self.clock.now().monotonic)
        });
        decide(self);
        #[cfg(feature = "cluster")]
        self.cluster.iter_mut().zip(forged).for_each(|(cluster, restore)| restore(cluster));
    }

    #[cold]
    pub(super) fn around_maintain(&mut self, maintain: fn(&mut Self)) {
        let on = self.injector().bugs.on;
        self.handler.group_commit.inject_before_maintenance(&on, self.clock.now());
        if on.abort_on_disconnect && self.maintenance.is_due(self.clock.now().monotonic) {
            self.sessions.start_search(SequencerTime::NEVER);
            self.sessions.search(|_, gone| self.handler.abort_orphans(|session| gone.contains(&session)));
        }
        maintain(self);
    }

    #[cold]
    pub(super) fn around_submit(&mut self, submit: fn(&mut Self) -> Result<(), Failure>) -> Result<(), Failure> {
        let on = self.injector().bugs.on;
        if on.early_visible {
            let appended = self.handler.group_commit.append_and_copy()?;
            self.injector().open_group.extend(appended);
        }
        let was_idle = !self.handler.group_commit.is_in_flight();
        submit(self)?;
        if (on.early_visible || on.late_visible) && was_idle && self.handler.group_commit.is_in_flight() {
            let events = std::mem::take(&mut self.injector().open_group);
            self.handler.group_commit.make_visible(events)?;
        }
        Ok(())
    }

    #[cold]
    pub(super) fn around_publish(&mut self, publish: fn(&mut Self) -> Result<bool, Failure>) -> Result<bool, Failure> {
        let on = self.injector().bugs.on;
        match on.early_visible || on.late_visible || on.follower_publishes {
            true => self.handler.group_commit.publish_with_bugs(&on, self.clock.now()),
            false => publish(self),
        }
    }

    #[cold]
    pub(super) fn around_queues(&mut self, advance: fn(&mut Self) -> bool) -> bool {
        match self.injector().bugs.on.lease_outlives_holder {
            true => self.handler.advance_stuck_queues(&mut self.connections, self.clock.now()),
            false => advance(self),
        }
    }

    /// Switches on [`crate::BugHooks::lease_outlives_holder`], for which [`crate::InjectedBug`] has no variant.
    pub(crate) fn inject_lease_outlives_holder(&mut self) {
        self.injector.get_or_insert_with(Injector::without_bugs).bugs.on.lease_outlives_holder = true;
    }

    /// Whether a frame must reach [`Self::dispatch_with_bugs`], and so may not be collected. A simulation always has an
    /// injector. While its bugs are off, its commits and chained begins are collected as in production.
    pub(super) fn is_hooked(&self, frame: &Frame<'_>) -> bool {
        let Some(injector) = &self.injector else { return false };
        let is_unchained_begin = frame.op == Op::Begin as u8 && frame.flags & FLAG_CHAINED == 0;
        is_unchained_begin || injector.bugs.on != BugFlags::default() || injector.bugs.batch.is_some()
    }

    #[cold]
    pub(super) fn dispatch_with_bugs(&mut self, connection: &mut Connection, frame: &Frame<'_>, request: Request<'_>) {
        let bugs = self.injector().bugs;
        match request {
            Request::Hello(hello) if bugs.on.return_ignored => {
                self.hello(connection, frame, &Hello { session: 0, ..hello })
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
                self.handler.decide_with_bugs(connection, frame, request, self.clock.now(), &bugs);
                self.injector().hidden_reset = self.handler.group_commit.last_reset_mut().take().or(hidden);
            }
            request => self.handler.decide_with_bugs(connection, frame, request, self.clock.now(), &bugs),
        }
    }

    #[cold]
    pub(super) fn commit_writes_with_bugs(
        &mut self,
        connection: &mut Connection,
        frame: &Frame<'_>,
        items: feed::CommitItems<'_>,
    ) {
        let on = self.injector().bugs.on;
        self.handler.commit_writes_with_bugs(connection, frame, items, self.clock.now(), &on);
    }

    #[cold]
    pub(super) fn inject_before_stop(&mut self) -> Result<(), Failure> {
        while self.injector().refresh().on.stop_hangs {
            std::thread::park();
        }
        if self.injector().bugs.on.early_visible && self.cluster.is_none() {
            // The real stop would apply the group in flight a second time.
            self.handler.group_commit.await_without_applying(self.clock.now())?;
        }
        Ok(())
    }

    fn injector(&mut self) -> &mut Injector {
        self.injector.as_mut().expect("the caller checked that there is an injector")
    }
}
