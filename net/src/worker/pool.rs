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
use seriatim_engine::driver::Anchor;
use seriatim_engine::{Clock, Count, Failure, SystemClock};
use seriatim_wal::Storage;
use seriatim_wire::{Request, Role};

use super::balance::Lending;
use super::link::{Link, Shared, Slot, View};
use super::{Handover, Worker, thread};
use crate::request_handler::{AnyRequest, RequestHandler};
use crate::transport::connection::{Connection, Phase};
use crate::transport::network::{ConnectionId, Network};
use crate::transport::table::ConnectionTable;

/// Maximum time between two turns while connections are lent, which keeps the workers' view fresh: 5 ms.
const TURN_MAX_LENDING: Duration = Duration::from_millis(5);

/// The parts of the event loop that a loan involves.
pub(crate) struct Lender<'a, S: Storage> {
    pub handler: &'a mut RequestHandler<S>,
    pub connections: &'a mut ConnectionTable,
    pub network: &'a mut dyn Network,
    /// See [`ServerLimits::waiting_bytes_max`](crate::ServerLimits::waiting_bytes_max).
    pub waiting_bytes_max: usize,
    pub now: Duration,
    pub anchor: Anchor,
    /// The share of its time that the event loop is busy, in percent.
    pub load: u32,
}

impl<S: Storage> Lender<'_, S> {
    fn view(&self) -> View {
        let group_commit = &self.handler.group_commit;
        View {
            released_to: group_commit.released_to(),
            drained_to: group_commit.drained_to(),
            anchor: self.anchor,
            excluded: group_commit.snapshot().excluded_len(),
            large_ids: group_commit.slicing().large_ids,
            load: self.load,
        }
    }

    /// Whether nothing but plain requests is under way on a connection.
    fn may_lend(&self, connection: &Connection) -> bool {
        let is_open = connection.phase == Phase::Open && !connection.has_ended && !connection.is_broken();
        let is_held_up = connection.reading.is_paused() || connection.reservation.is_waiting();
        let has_large = connection.queued > 0 || connection.reservation.bytes() > 0 || connection.unsent() > 0;
        let has_room = self.handler.waiting_bytes() <= self.waiting_bytes_max / 4;
        is_open && !is_held_up && !has_large && has_room && self.handler.may_lend(connection)
    }
}

/// The workers of an event loop.
pub(crate) struct Workers {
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
    /// Prepares for `count` workers. `bases` is the number of recent snapshots, and `waker` interrupts the event loop's poll.
    pub fn new<S: Storage>(
        lender: &Lender<'_, S>,
        count: usize,
        lending: Lending,
        bases: usize,
        waker: Option<Arc<Waker>>,
        requests: Arc<Count>,
    ) -> Box<Workers> {
        // Together the workers add a quarter to the limit.
        let (counts, bytes_max) = (lender.handler.counts.clone(), lender.waiting_bytes_max / (4 * count.max(1)));
        Box::new(Workers {
            shared: Arc::new(Shared::new(
                lender.view(),
                bases,
                waker,
                (counts, requests, lender.handler.saturation.clone()),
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

    /// Adds a worker on a thread of its own. `clock` is the event loop's.
    pub fn spawn(&mut self, clock: SystemClock) -> io::Result<()> {
        let (link, thread) = thread::spawn(self.links.len() + 1, &self.shared, clock, self.lending)?;
        self.links.push(link);
        self.threads.push(thread);
        Ok(())
    }

    /// Adds a worker without a thread, which [`Self::turn`] runs.
    pub fn add(&mut self) {
        self.links.push(Arc::new(Link::new(Worker::new(self.shared.clone()), None)));
    }

    /// Runs one turn of a worker without a thread. Returns true if it wakes the event loop.
    pub fn turn(&self, index: usize, network: &mut dyn Network, clock: &dyn Clock) -> bool {
        let Some(link) = self.links.get(index) else { return false };
        let worker = &mut link.lock().worker;
        worker.connections().for_each(|id| worker.mark_ready(id));
        worker.turn(network, clock)
    }

    pub fn lent(&self) -> usize {
        self.lent
    }

    /// Tells the workers how this member's lead is proved, and wakes those that wait for the confirmed round.
    #[cfg(feature = "cluster")]
    pub fn share_lead(&self, certain_until: Duration, next_round: u64, confirmed_round: u64) {
        self.shared.set_lease(certain_until);
        if self.shared.rounds.post(next_round, confirmed_round) {
            self.ring();
        }
    }

    /// The last round that a worker waits for.
    #[cfg(feature = "cluster")]
    pub fn wanted_round(&self) -> u64 {
        self.shared.rounds.wanted()
    }

    /// Wakes the workers that wait for the event loop.
    fn ring(&self) {
        self.links.iter().filter(|link| link.bell.ring()).for_each(|link| link.wake());
    }

    /// How long the event loop may sleep as far as the workers are concerned. They wake it only if it could start a write.
    pub fn due_in<S: Storage>(&self, handler: &RequestHandler<S>) -> Option<Duration> {
        let may_sleep = || match handler.group_commit.is_in_flight() {
            true if self.is_write_unannounced => false,
            true => !handler.group_commit.may_overlap() || self.shared.bell.may_sleep(),
            false => self.shared.bell.may_sleep(),
        };
        (self.lent > 0).then(|| if may_sleep() { TURN_MAX_LENDING } else { Duration::ZERO })
    }

    /// Storage in memory signals nothing, so the next turn must look for the end of a write that was just started.
    pub fn note_unannounced_write(&mut self) {
        self.is_write_unannounced = true;
    }

    /// After a wait: takes the returned connections, and plans this turn's loans if there is a new `sample` of the load.
    pub fn hear<S: Storage>(&mut self, lender: &mut Lender<'_, S>, sample: Option<u32>) -> Result<(), Failure> {
        if self.shared.has_failed.load(Ordering::Relaxed) {
            return Err(Failure::Poll("a worker has failed".to_owned()));
        }
        self.is_write_unannounced = false;
        if let Some(load) = sample.or((self.lending == Lending::Always).then_some(0)) {
            self.plan(load, lender.connections.len());
        }
        if self.lent > 0 {
            self.take_back(lender, self.shared.take_returned());
        }
        Ok(())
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

    /// Has the events that the workers' replies wait for written without delay. Call it before draining the ring.
    pub fn request_sync<S: Storage>(&self, handler: &mut RequestHandler<S>) {
        if self.lent > 0
            && let Some(ticket) = self.shared.take_awaited()
        {
            handler.group_commit.request_sync_to(ticket);
        }
    }

    /// Tells the workers the event loop's progress, and wakes those whose replies it may release.
    pub fn share_view<S: Storage>(&mut self, lender: &mut Lender<'_, S>) {
        if self.lent == 0 {
            return;
        }
        let view = lender.view();
        self.shared.set_view(view, lender.handler.group_commit.recent_snapshots());
        if std::mem::replace(&mut self.rung_to, view.released_to) != view.released_to {
            self.ring();
        }
    }

    /// Chooses a connection that was just served for this turn's loan, if one is planned.
    pub fn consider(&mut self, connection: &Connection) {
        if self.chosen.len() < self.quota && connection.history.plain_frames() >= self.lending.plain_frames() {
            self.chosen.push(connection.id);
        }
    }

    /// At the end of a turn: lends the chosen connections, or recalls all if workers may not decide.
    pub fn lend<S: Storage>(&mut self, lender: &mut Lender<'_, S>, may_decide: bool) {
        let (chosen, group_commit) = (std::mem::take(&mut self.chosen), &lender.handler.group_commit);
        if !group_commit.is_open() || group_commit.released_to() == 0 || !may_decide {
            return self.recall(lender);
        }
        let mut connections = Vec::new();
        for id in chosen {
            if lender.connections.get(id).is_some_and(|connection| lender.may_lend(connection)) {
                connections.extend(lender.connections.remove(id).map(|one| (one, lender.network.detach(id))));
            }
        }
        self.lent += connections.len();
        self.quota -= connections.len();
        self.share_view(lender);
        if connections.is_empty() {
            return;
        }
        self.has_lent = true;
        let replies = lender.handler.take_replies(|id| connections.iter().any(|(connection, _)| connection.id == id));
        let (handover, core) = (Handover { connections, replies }, lender.handler.group_commit.core());
        let link = &self.links[self.borrower];
        with_network(&mut link.lock(), lender.network, |worker, network| worker.adopt(handover, core, network));
        link.wake();
    }

    fn take_back<S: Storage>(&mut self, lender: &mut Lender<'_, S>, handovers: Vec<Handover>) {
        for Handover { connections, replies } in handovers {
            lender.handler.put_replies(replies);
            self.lent -= connections.len();
            for (mut connection, socket) in connections {
                if socket.is_some_and(|socket| lender.network.attach(socket).is_err()) {
                    connection.mark_broken();
                }
                connection.note_return(lender.now);
                connection.reading.mark_ready();
                connection.reading.set_paused(false);
                lender.connections.schedule([connection.id]);
                lender.connections.put_back(connection);
            }
        }
    }

    /// Takes all connections back. The workers then hold nothing of this run.
    pub fn recall<S: Storage>(&mut self, lender: &mut Lender<'_, S>) {
        if !std::mem::take(&mut self.has_lent) {
            return;
        }
        let recall = |link: &Arc<Link>| with_network(&mut link.lock(), lender.network, Worker::recall);
        let mut handovers: Vec<_> = self.links.iter().filter_map(recall).collect();
        handovers.extend(self.shared.take_returned());
        // Taking the replies back requests their sync anew, and the next run has other tickets.
        self.shared.take_awaited();
        self.take_back(lender, handovers);
    }

    /// Whether the workers must be paused for this request.
    pub fn could_disturb<S: Storage>(
        &self,
        connection: &Connection,
        request: &AnyRequest<'_>,
        handler: &RequestHandler<S>,
    ) -> bool {
        match (connection.credentials.role, request) {
            _ if self.lent == 0 || self.is_paused => false,
            (Role::Admin, request) => {
                matches!(
                    request,
                    AnyRequest::Plain(Request::List(_) | Request::TruncateBefore { .. } | Request::Reset { .. })
                )
            }
            (_, request) => request.changes_any(|tx| handler.group_commit.core().look(tx).is_none()),
        }
    }

    /// Keeps the workers from deciding until [`Self::resume`].
    pub fn pause<S: Storage>(&mut self, lender: &mut Lender<'_, S>) {
        if self.lent == 0 || std::mem::replace(&mut self.is_paused, true) {
            return;
        }
        for link in &self.links {
            let worker = &mut link.lock().worker;
            worker.is_paused = true;
            worker.report().into_iter().for_each(|begins| lender.handler.put_replies(begins));
        }
        self.take_back(lender, self.shared.take_returned());
    }

    pub fn resume(&mut self) {
        if std::mem::take(&mut self.is_paused) {
            for link in &self.links {
                link.lock().worker.is_paused = false;
                link.wake();
            }
        }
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
