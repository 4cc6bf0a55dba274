//! The event loop's side of the workers: it lends them connections, tells them its progress, and takes connections back.
//!
//! Before anything that assumes a single deciding thread, the event loop *pauses* the workers: for a scan, a reset, or a
//! check of ownership that a concurrent begin could outdate. Before a run ends, or when tokens change or the disk is full,
//! it *recalls* all connections. Both wait for the workers' current turns. Without lent connections, workers cost nothing.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::JoinHandle;
use std::time::Duration;

use mio::Waker;
use seriatim_engine::{Clock, Count, Failure, SystemClock};
use seriatim_wal::Storage;
use seriatim_wire::{Request, Role};

use super::Pipeline;
use super::lifecycle::SNAPSHOTS_MAX;
use crate::request_handler::names_any;
use crate::transport::connection::{Connection, Phase};
use crate::transport::network::{ConnectionId, Network};
use crate::worker::balance::Lending;
use crate::worker::link::{Link, Shared, Slot, View};
use crate::worker::{Handover, Worker, thread};

/// Maximum time between two turns while connections are lent, which keeps the workers' view fresh: 5 ms.
const TURN_MAX_LENDING: Duration = Duration::from_millis(5);

/// The workers of an event loop.
pub(super) struct Workers {
    shared: Arc<Shared>,
    links: Vec<Arc<Link>>,
    threads: Vec<JoinHandle<()>>,
    lending: Lending,
    /// Connections that are lent, or on their way back.
    lent: usize,
    /// A loan was made since the last recall.
    has_lent: bool,
    is_paused: bool,
    /// The group in flight may be durable already, without a signal.
    is_write_unannounced: bool,
    /// The `released_to` for which the workers were last rung.
    rung_to: u64,
    /// The worker that was last lent to, how many more connections it gets, and those chosen in this turn.
    borrower: usize,
    quota: usize,
    chosen: Vec<ConnectionId>,
}

impl Workers {
    #[cfg(feature = "cluster")]
    pub fn set_lease(&self, until: Duration) {
        self.shared.set_lease(until);
    }

    /// Chooses the next worker in turn that can take more.
    fn plan(&mut self, load: u32, connections: usize) {
        let count = self.links.len();
        let load_of = |index: usize| self.links[index].load.load(Ordering::Relaxed);
        let mut order = (1..=count).map(|step| (self.borrower + step) % count);
        let found = order.find_map(|index| match self.lending.lends(load, load_of(index), connections) {
            0 => None,
            quota => Some((index, quota)),
        });
        (self.borrower, self.quota) = found.unwrap_or((self.borrower, 0));
    }
}

impl Drop for Workers {
    fn drop(&mut self) {
        for link in &self.links {
            link.lock().is_stopped = true;
            link.wake();
        }
        self.threads.drain(..).for_each(|thread| _ = thread.join());
    }
}

impl<N: Network, S: Storage, B> Pipeline<N, SystemClock, S, B> {
    /// Starts `count` workers on threads of their own. `waker` interrupts the event loop's poll.
    pub(crate) fn start_workers(&mut self, count: usize, lending: Lending, waker: Arc<Waker>) -> io::Result<()> {
        // Workers would bypass injected bugs.
        if count == 0 || self.injector.is_some() {
            return Ok(());
        }
        let mut workers = self.without_links(count, lending, Some(waker));
        for number in 1..=count {
            let (link, thread) = thread::spawn(number, &workers.shared, self.clock, lending)?;
            workers.links.push(link);
            workers.threads.push(thread);
        }
        self.workers = Some(workers);
        Ok(())
    }
}

impl<N: Network, C: Clock, S: Storage, B> Pipeline<N, C, S, B> {
    /// Adds `count` workers without threads, which get every connection that they can serve. For simulations, which call
    /// [`Pipeline::turn_worker`] between turns.
    #[doc(hidden)]
    pub fn add_workers(&mut self, count: usize) {
        let mut workers = self.without_links(count, Lending::Always, None);
        workers.links = (0..count).map(|_| Arc::new(Link::new(Worker::new(workers.shared.clone()), None))).collect();
        self.workers = (count > 0).then_some(workers);
    }

    /// Runs one turn of a worker without a thread. Returns true if it wakes the event loop.
    #[doc(hidden)]
    pub fn turn_worker(&mut self, index: usize) -> bool {
        let Some(link) = self.workers.as_ref().and_then(|workers| workers.links.get(index)) else { return false };
        let worker = &mut link.lock().worker;
        worker.connections().for_each(|id| worker.mark_ready(id));
        worker.turn(&mut self.network, &self.clock)
    }

    /// The number of requests that workers have decided, which any thread may read.
    #[doc(hidden)]
    pub fn worker_requests(&self) -> Arc<Count> {
        self.worker_requests.clone()
    }

    /// Connections that workers serve.
    #[doc(hidden)]
    pub fn lent(&self) -> usize {
        self.workers.as_ref().map_or(0, |workers| workers.lent)
    }

    /// All open connections.
    pub(super) fn connections_len(&self) -> usize {
        self.connections.len() + self.lent()
    }

    fn without_links(&self, count: usize, lending: Lending, waker: Option<Arc<Waker>>) -> Box<Workers> {
        // Together the workers add a quarter to the limit.
        let bytes_max = self.limits.waiting_bytes_max / (4 * count.max(1));
        Box::new(Workers {
            shared: Arc::new(Shared::new(
                self.view(),
                SNAPSHOTS_MAX,
                waker,
                (self.counts(), self.worker_requests()),
                bytes_max,
            )),
            links: Vec::new(),
            threads: Vec::new(),
            lending,
            lent: 0,
            has_lent: false,
            is_paused: false,
            is_write_unannounced: false,
            rung_to: 0,
            borrower: 0,
            quota: 0,
            chosen: Vec::new(),
        })
    }

    fn view(&self) -> View {
        let group_commit = &self.handler.group_commit;
        View {
            released_to: group_commit.released_to(),
            drained_to: group_commit.drained_to(),
            anchor: self.times.anchor(self.now),
            excluded: group_commit.snapshot().excluded_len(),
            large_ids: group_commit.slicing().large_ids,
            load: self.waiting.meter.load,
        }
    }

    /// The workers, if they have connections.
    fn busy_workers(&self) -> Option<&Workers> {
        self.workers.as_deref().filter(|workers| workers.lent > 0)
    }

    /// How long the event loop may sleep as far as the workers are concerned. They wake it only if it could start a write.
    pub(super) fn workers_due_in(&self) -> Option<Duration> {
        let workers = self.busy_workers()?;
        let may_sleep = match self.handler.group_commit.is_in_flight() {
            true => !workers.is_write_unannounced,
            false => workers.shared.bell.may_sleep(),
        };
        Some(if may_sleep { TURN_MAX_LENDING } else { Duration::ZERO })
    }

    /// Storage in memory signals nothing, so the next turn must look for the end of a write that was just started.
    pub(super) fn note_unannounced_write(&mut self) {
        self.workers.iter_mut().for_each(|workers| workers.is_write_unannounced = true);
    }

    /// After a wait: takes the returned connections, and plans this turn's loans.
    pub(super) fn hear_workers(&mut self) -> Result<(), Failure> {
        self.waiting.has_workers = self.lent() > 0;
        if self.waiting.has_workers {
            // Their events are work, though no request arrives here.
            self.waiting.end_idle(self.now.monotonic);
        }
        let sample = self.waiting.sample(self.now.monotonic);
        let Some(workers) = &mut self.workers else { return Ok(()) };
        if workers.shared.has_failed.load(Ordering::Relaxed) {
            return Err(Failure::Poll("a worker has failed".to_owned()));
        }
        workers.is_write_unannounced = false;
        let always = (workers.lending == Lending::Always).then_some(0);
        if let Some(load) = sample.or(always) {
            workers.plan(load, self.connections.len());
        }
        if workers.lent > 0 {
            self.large.note_lent(self.now.monotonic);
            workers.shared.take_returned().into_iter().for_each(|handover| self.take_back(handover));
        }
        Ok(())
    }

    /// Has the events that the workers' replies wait for written without delay. Call it before draining the ring.
    pub(super) fn await_for_workers(&mut self) {
        if let Some(ticket) = self.busy_workers().and_then(|workers| workers.shared.take_awaited()) {
            self.handler.group_commit.request_sync_to(ticket);
        }
    }

    /// Tells the workers the event loop's progress, and wakes those whose replies it may release.
    pub(super) fn share_view(&mut self) {
        let Some(view) = self.busy_workers().map(|_| self.view()) else { return };
        let Some(workers) = &mut self.workers else { return };
        workers.shared.set_view(view, self.handler.group_commit.recent_snapshots());
        if std::mem::replace(&mut workers.rung_to, view.released_to) != view.released_to {
            workers.links.iter().filter(|link| link.bell.ring()).for_each(|link| link.wake());
        }
    }

    /// Chooses a connection that was just served for this turn's loan, if one is planned.
    pub(super) fn consider_lending(&mut self, connection: &Connection) {
        if let Some(workers) = &mut self.workers
            && workers.chosen.len() < workers.quota
            && connection.plain_frames >= workers.lending.plain_frames()
        {
            workers.chosen.push(connection.id);
        }
    }

    /// At the end of a turn: lends the chosen connections, or recalls all if workers may not decide.
    pub(super) fn lend(&mut self) {
        let Some(workers) = &mut self.workers else { return };
        let chosen = std::mem::take(&mut workers.chosen);
        let group_commit = &self.handler.group_commit;
        if !group_commit.is_open() || group_commit.released_to() == 0 || !self.may_share_lease() {
            return self.recall();
        }
        let mut connections = Vec::new();
        for id in chosen {
            if self.connections.get(&id).is_some_and(|connection| self.may_lend(connection)) {
                connections.extend(self.connections.remove(&id).map(|one| (one, self.network.detach(id))));
            }
        }
        let Some(workers) = &mut self.workers else { return };
        workers.lent += connections.len();
        workers.quota -= connections.len();
        workers.has_lent |= !connections.is_empty();
        let link = (!connections.is_empty()).then(|| workers.links[workers.borrower].clone());
        self.share_view();
        let Some(link) = link else { return };
        let replies = self.handler.take_replies(|id| connections.iter().any(|(connection, _)| connection.id == id));
        let (handover, core) = (Handover { connections, replies }, self.handler.group_commit.core());
        with_network(&mut link.lock(), &mut self.network, |worker, network| worker.adopt(handover, core, network));
        link.wake();
    }

    /// Whether nothing but plain requests is under way on a connection.
    fn may_lend(&self, connection: &Connection) -> bool {
        let is_open = connection.phase == Phase::Open && !connection.has_ended && !connection.is_broken;
        let is_held_up = connection.is_paused || connection.waits_for_buffer || connection.round.is_some();
        let has_large = connection.queued > 0 || connection.granted_bytes > 0 || connection.unsent() > 0;
        let has_room = self.handler.waiting_bytes() <= self.limits.waiting_bytes_max / 4;
        is_open && !is_held_up && !has_large && has_room && self.handler.may_lend(connection)
    }

    fn take_back(&mut self, Handover { connections, replies }: Handover) {
        self.handler.put_replies(replies);
        for (mut connection, socket) in connections {
            let id = connection.id;
            connection.is_broken |= socket.is_some_and(|socket| self.network.attach(socket).is_err());
            (connection.has_more, connection.must_return, connection.plain_frames) = (false, false, 0);
            connection.took_at = self.now.monotonic;
            self.connections.insert(id, connection);
            self.workers.iter_mut().for_each(|workers| workers.lent -= 1);
            self.mark_ready(id);
            self.touched.insert(id);
        }
    }

    /// Takes all connections back. The workers then hold nothing of this run.
    pub(super) fn recall(&mut self) {
        let Some(workers) = self.workers.as_mut().filter(|workers| workers.has_lent) else { return };
        workers.has_lent = false;
        let recall = |link: &Arc<Link>| with_network(&mut link.lock(), &mut self.network, Worker::recall);
        let mut handovers: Vec<_> = workers.links.iter().filter_map(recall).collect();
        handovers.extend(workers.shared.take_returned());
        // Taking the replies back requests their sync anew, and the next run has other tickets.
        workers.shared.take_awaited();
        handovers.into_iter().for_each(|handover| self.take_back(handover));
    }

    /// Pauses the workers until [`Self::resume_workers`], if they could interfere with this request.
    pub(super) fn pause_workers_for(&mut self, connection: &Connection, request: &Request<'_>) {
        if self.workers.as_ref().is_none_or(|workers| workers.lent == 0 || workers.is_paused) {
            return;
        }
        let is_absent = |tx| self.handler.group_commit.core().look(tx).is_none();
        let must_pause = match (connection.credentials.role, request) {
            (Role::Admin, request) => {
                matches!(request, Request::List(_) | Request::TruncateBefore { .. } | Request::Reset { .. })
            }
            (_, Request::Status(_)) => false,
            (_, request) => names_any(request, is_absent),
        };
        if must_pause {
            self.pause_workers();
        }
    }

    /// Keeps the workers from deciding until [`Self::resume_workers`].
    pub(super) fn pause_workers(&mut self) {
        let Some(workers) = self.workers.as_mut().filter(|workers| workers.lent > 0 && !workers.is_paused) else {
            return;
        };
        workers.is_paused = true;
        for link in &workers.links {
            let worker = &mut link.lock().worker;
            worker.is_paused = true;
            worker.report().into_iter().for_each(|begins| self.handler.put_replies(begins));
        }
        workers.shared.take_returned().into_iter().for_each(|handover| self.take_back(handover));
    }

    pub(super) fn resume_workers(&mut self) {
        let Some(workers) = self.workers.as_mut().filter(|workers| workers.is_paused) else { return };
        workers.is_paused = false;
        for link in &workers.links {
            link.lock().worker.is_paused = false;
            link.wake();
        }
    }
}

/// Calls `act` with a worker and its network, which is the event loop's if it has none.
fn with_network<R>(
    slot: &mut Slot,
    shared: &mut dyn Network,
    act: impl FnOnce(&mut Worker, &mut dyn Network) -> R,
) -> R {
    match &mut slot.sockets {
        Some(own) => act(&mut slot.worker, own),
        None => act(&mut slot.worker, shared),
    }
}
