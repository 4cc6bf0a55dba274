//! Starting and stopping a pipeline, and the accessors that its owner uses between turns.

use std::marker::PhantomData;
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::Duration;

use seriatim_core::{Snapshot, Status, WritePointer};
use seriatim_engine::driver::{GroupCommit, Injector, SHADOW_REPLAY, SyncMonitor, recover, recover_with_bugs};
use seriatim_engine::{BugHooks, Clock, Counts, Failure, FeedSettings, Options, StartError};
use seriatim_wal::Storage;
use seriatim_wire::{ErrorCode, ErrorReply, SequencerId};

use super::{Current, Pipeline, Reports, Schedule, ServerLimits, Sessions, Started, TURN_MAX};
use crate::loop_clock::LoopClock;
use crate::monitoring::saturation::SaturationCounts;
use crate::request_handler::RequestHandler;
use crate::tephra::{Gateway, TephraOptions};
use crate::transport::network::{ConnectionId, Network};

/// How long a stopping pipeline keeps trying to send its last replies.
const LAST_REPLIES: Duration = Duration::from_secs(1);
/// Snapshots kept as bases for deltas.
pub(super) const SNAPSHOTS_MAX: usize = 1024;

impl<N: Network, C: Clock, S: Storage, B> Pipeline<N, C, S, B> {
    /// Recovers the state from the storage and makes this run's first group durable. Serving begins with the first
    /// turn.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn start(
        network: N,
        clock: C,
        storage: S,
        options: &Options,
        limits: ServerLimits,
    ) -> Result<Started<N, C, S, B>, StartError>
    where
        B: BugHooks,
    {
        Self::start_with(network, clock, storage, options, limits, Injector::of_hooks::<B>(options.batch_plant))
    }

    pub(crate) fn start_with(
        network: N,
        clock: C,
        storage: S,
        options: &Options,
        limits: ServerLimits,
        injector: Option<Box<Injector>>,
    ) -> Result<Started<N, C, S, B>, StartError> {
        let mut ready = match &injector {
            None => recover(storage, options, &clock, SHADOW_REPLAY)?,
            Some(injector) => recover_with_bugs(storage, options, &clock, &injector.bugs)?,
        };
        let (report, times) = ready.take_report_and_times();
        let clock = LoopClock::new(clock, times);
        let now = clock.now().monotonic;
        let mut group_commit = GroupCommit::new(ready, options, SNAPSHOTS_MAX);
        group_commit.allow_rest();
        if let Some(injector) = &injector {
            group_commit.inject_at_start(&injector.bugs.on, injector.bugs.batch);
        }
        // The injected bugs that make commits visible at the wrong time know of only one group in flight.
        if injector.as_ref().is_none_or(|injector| !injector.bugs.on.early_visible && !injector.bugs.on.late_visible) {
            group_commit.pace_groups();
        }
        let handler = RequestHandler::new(group_commit, Arc::new(options.new_counts()), limits.waiting_bytes_max);
        let core = Current::new(handler.group_commit.core());
        let mut pipeline = Pipeline {
            workers: None,
            network,
            events: Vec::new(),
            clock,
            limits,
            handler,
            collected: Default::default(),
            connections: Default::default(),
            admission: Default::default(),
            buffers: Default::default(),
            sessions: Default::default(),
            maintenance: Schedule::new(now),
            waiting: Default::default(),
            waking: Default::default(),
            syncs: SyncMonitor::new(now),
            large: Default::default(),
            sliced: Default::default(),
            cluster: None,
            tephra: None,
            reports: Reports { core, catch_up: Default::default(), worker_requests: Arc::default() },
            injector,
            hooks: PhantomData,
        };
        pipeline.resume_sessions();
        Ok((pipeline, report))
    }

    /// Starts a run's sessions. The clients of earlier runs get their grace period from now on.
    pub(super) fn resume_sessions(&mut self) {
        let log = &mut self.handler.group_commit;
        log.log_owners();
        self.sessions = match log.is_following() {
            true => Sessions::default(),
            false => Sessions::of_earlier_runs(log.published(), self.clock.now().sequencer, self.limits.grace_ms),
        };
    }

    /// The network that the pipeline serves.
    pub fn network(&mut self) -> &mut N {
        &mut self.network
    }

    /// Whether acknowledged commits survive a crash and a power failure.
    pub fn is_durable(&self) -> bool {
        self.handler.group_commit.log().is_durable()
    }

    pub(crate) fn sequencer_id(&self) -> SequencerId {
        SequencerId(self.handler.group_commit.sequencer_id().0)
    }

    /// A description of the I/O method that writes the log.
    pub fn write_path(&self) -> String {
        self.handler.group_commit.log().write_path()
    }

    /// Starts an image of the published state, however little the log has grown since the last one.
    pub fn save_image_now(&mut self) {
        self.handler.group_commit.start_image();
    }

    /// Has the network watch the log's completions.
    ///
    /// # Errors
    /// If the descriptor cannot be registered.
    pub(crate) fn watch_log(&mut self) -> std::io::Result<()> {
        match self.handler.group_commit.log().wake_fd() {
            Some(fd) => self.network.watch(fd.as_raw_fd()),
            None => Ok(()),
        }
    }

    /// Lets the loop choose how it waits, which takes a real clock.
    pub(crate) fn adapt_waits(&mut self, may_poll: bool) {
        (self.waiting.may_nap, self.waiting.may_poll) = (true, may_poll);
    }

    pub(crate) fn disable_busy_poll(&mut self) {
        self.waiting.may_poll = false;
    }

    /// The metrics, which any thread may read.
    pub fn counts(&self) -> Arc<Counts> {
        self.handler.counts.clone()
    }

    /// The metrics about saturation. Not a stable API.
    #[doc(hidden)]
    pub fn saturation(&self) -> Arc<SaturationCounts> {
        self.handler.saturation.clone()
    }

    /// See [`Server::set_reservation_max`](crate::Server::set_reservation_max).
    pub fn set_reservation_max(&mut self, lease_max: Duration) {
        self.handler.lease_max = lease_max;
    }

    /// Sets the thresholds of the alarms about cleaning.
    pub fn set_cleaning_alarms(&mut self, thresholds: crate::CleaningAlarms) {
        self.handler.monitor.set_cleaning_alarms(thresholds);
    }

    /// Sets the limits of each feed's tail, of its consumers and of the history.
    ///
    /// # Errors
    /// If a size is out of range.
    pub fn set_feed_settings(&mut self, settings: FeedSettings) -> Result<(), seriatim_core::LimitsError> {
        self.handler.group_commit.set_feed_settings(settings)
    }

    pub(crate) fn reports(&self) -> &Reports {
        &self.reports
    }

    /// Serves Tephra's protocol on the connections for which [`Network::is_tephra`] is true. Call it before the first turn.
    #[doc(hidden)]
    pub fn serve_tephra(&mut self, options: &TephraOptions) {
        self.handler.group_commit.keep_window_short();
        let gateway = self.tephra.insert(Box::new(Gateway::new(options.clone(), Arc::default())));
        gateway.begin_run(&mut self.handler.group_commit, self.clock.now());
    }

    /// The visibility bound and the newest snapshot, for garbage collection. Versions at or below the bound are settled
    /// for every reader, so each key needs only the newest of them that the snapshot includes.
    pub fn visibility_bound(&mut self) -> (WritePointer, Arc<Snapshot>) {
        (self.handler.group_commit.visibility_bound(self.clock.now()), self.handler.group_commit.snapshot().clone())
    }

    /// The short bound, as of the last turn. For simulations.
    #[doc(hidden)]
    pub fn inspect_short_bound(&mut self) -> WritePointer {
        self.handler.group_commit.short_bound(self.clock.now())
    }

    /// The time of the last turn, and the connection and request ID of each begin that waits in a queue. For simulations.
    #[doc(hidden)]
    pub fn inspect_queues(&self) -> (Duration, Vec<(ConnectionId, u64)>) {
        (
            self.clock.now().monotonic,
            self.handler.queues().waiters().map(|begin| (begin.connection, begin.id)).collect(),
        )
    }

    /// The status that a client would get now, and the published one. For simulations.
    #[doc(hidden)]
    pub fn inspect_status(&self, tx: WritePointer) -> (Status, Status) {
        (self.handler.group_commit.status(tx), self.handler.group_commit.published().status(tx))
    }

    /// Stops cleanly: makes all decisions durable, sends their replies, accounts for every pointer and closes the log.
    ///
    /// # Errors
    /// If the log failed on the way.
    pub fn stop(&mut self) -> Result<(), Failure> {
        self.recall();
        self.workers = None;
        if self.injector.is_some() {
            self.inject_before_stop()?;
        }
        match self.cluster {
            Some(_) => self.leave_cluster()?,
            None => {
                self.finish_sliced()?;
                self.handler.group_commit.stop(|| self.clock.look())?;
            }
        }
        self.reply();
        let started = self.clock.monotonic();
        let message = "the server is stopping; connect again";
        for connection in self.connections.values_mut().filter(|connection| !connection.is_tephra) {
            ErrorReply::new(ErrorCode::ShuttingDown, message).encode(&mut connection.output, 0);
        }
        while self.clock.monotonic() - started < LAST_REPLIES {
            let mut left = false;
            for connection in self.connections.values_mut() {
                left |= connection.send(&mut self.network) && connection.unsent() > 0;
            }
            if !left {
                break;
            }
            self.events.clear();
            let _ = self.network.poll(Some(TURN_MAX), &mut self.events);
        }
        self.handler.group_commit.finish_image();
        Ok(())
    }
}
