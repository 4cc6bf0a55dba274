//! The state that the event loop and its workers share.
//!
//! | field | written by | read by | ordering |
//! |---|---|---|---|
//! | `view` | the event loop, after it has swapped in the snapshot | workers | SeqCst: a released reply implies its snapshot |
//! | `bases` | the event loop, before `view` | workers | the same |
//! | `lease_us` | the event loop, before it sends to other members | workers, after their read and after `view` | SeqCst |
//! | `rounds` | both | both | see [`RoundBoard`] |
//! | `awaited_to` | workers, before they ring | the event loop, after it clears its bell | Relaxed: ordered by the bell |
//! | `returned` | workers | the event loop | its lock; a wake-up always follows |
//! | `Link::slot` | its worker for a turn; the event loop to lend, pause or recall | the same | its lock |
//!
//! The bells ([`Doorbell`]) spare wake-ups. A thread holds only a slot's turnstile while it waits for that slot, and the
//! event loop never holds `returned` together with a slot.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use arc_swap::{ArcSwap, ArcSwapOption};
use crossbeam_utils::CachePadded;
use mio::Waker;
use seriatim_core::{Doorbell, Published, Sequencer, Snapshot, SnapshotId, Status, Ticket, WritePointer};
use seriatim_engine::driver::decide::Progress;
use seriatim_engine::driver::{Anchor, RoundBoard};
use seriatim_engine::{Count, Counts, Now};

use super::{Handover, Worker};
use crate::monitoring::saturation::SaturationCounts;
use crate::mutex::lock;
use crate::request_handler::LogView;
use crate::transport::sockets::Sockets;

/// `lease_us` of a server that needs no lease.
const NO_LEASE_NEEDED: u64 = u64::MAX;

/// The event loop's progress.
#[derive(Clone, Copy)]
pub(crate) struct View {
    pub released_to: u64,
    pub drained_to: u64,
    pub anchor: Anchor,
    /// Pointers that the newest snapshot excludes.
    pub excluded: u64,
    /// See [`Slicing::large_ids`](crate::Slicing::large_ids).
    pub large_ids: usize,
    /// The share of its time that the event loop is busy, in percent.
    pub load: u32,
}

/// What all workers share with the event loop.
pub(crate) struct Shared {
    view: ArcSwap<View>,
    /// The recent snapshots, by their number.
    bases: Box<[ArcSwapOption<Snapshot>]>,
    /// Until when the leader answers without a round.
    lease_us: AtomicU64,
    pub rounds: CachePadded<RoundBoard>,
    awaited_to: CachePadded<AtomicU64>,
    pub bell: Doorbell,
    returned: Mutex<Vec<Handover>>,
    pub has_failed: AtomicBool,
    /// `None` if the workers have no threads.
    waker: Option<Arc<Waker>>,
    pub counts: Arc<Counts>,
    /// Requests that workers have decided.
    pub requests: Arc<Count>,
    pub saturation: Arc<SaturationCounts>,
    /// Bytes of unsynced commits beyond which a worker leaves further ones to the event loop.
    pub waiting_bytes_max: usize,
}

impl Shared {
    pub fn new(
        view: View,
        bases: usize,
        waker: Option<Arc<Waker>>,
        (counts, requests, saturation): (Arc<Counts>, Arc<Count>, Arc<SaturationCounts>),
        bytes_max: usize,
    ) -> Shared {
        Shared {
            view: ArcSwap::from_pointee(view),
            bases: (0..bases).map(|_| ArcSwapOption::empty()).collect(),
            lease_us: AtomicU64::new(NO_LEASE_NEEDED),
            rounds: CachePadded::default(),
            awaited_to: CachePadded::default(),
            bell: Doorbell::default(),
            returned: Mutex::default(),
            has_failed: AtomicBool::new(false),
            waker,
            counts,
            requests,
            saturation,
            waiting_bytes_max: bytes_max,
        }
    }

    pub fn view(&self) -> View {
        **self.view.load()
    }

    /// Replaces the view, after adding the snapshots that are new. `recent` starts with the newest.
    pub fn set_view<'s>(&self, view: View, recent: impl Iterator<Item = &'s Arc<Snapshot>>) {
        for snapshot in recent {
            let base = self.base(snapshot.id);
            if base.load().as_ref().is_some_and(|known| Arc::ptr_eq(known, snapshot)) {
                break;
            }
            base.store(Some(snapshot.clone()));
        }
        self.view.store(Arc::new(view));
    }

    fn base(&self, id: SnapshotId) -> &ArcSwapOption<Snapshot> {
        &self.bases[(id.number % self.bases.len() as u64) as usize]
    }

    /// The time from which requests need a round; `None` if no other member can ever be the leader.
    pub fn lease_until(&self) -> Option<Duration> {
        Some(self.lease_us.load(Ordering::SeqCst)).filter(|us| *us != NO_LEASE_NEEDED).map(Duration::from_micros)
    }

    #[cfg(feature = "cluster")]
    pub fn set_lease(&self, until: Duration) {
        let us = u64::try_from(until.as_micros()).unwrap_or(NO_LEASE_NEEDED);
        if self.lease_us.load(Ordering::Relaxed) != us {
            self.lease_us.store(us, Ordering::SeqCst);
        }
    }

    /// Announces new events, and the ticket that a reply waits for. True if the event loop must be woken.
    pub fn announce(&self, awaited: Option<Ticket>) -> bool {
        if let Some(ticket) = awaited {
            self.awaited_to.fetch_max(ticket.0 + 1, Ordering::Relaxed);
        }
        self.bell.ring()
    }

    /// The latest ticket that a worker's reply waits for, if any was announced since the last call.
    pub fn take_awaited(&self) -> Option<Ticket> {
        self.bell.clear();
        self.awaited_to.swap(0, Ordering::Relaxed).checked_sub(1).map(Ticket)
    }

    pub fn give_back(&self, handover: Handover) {
        lock(&self.returned).push(handover);
    }

    pub fn take_returned(&self) -> Vec<Handover> {
        std::mem::take(&mut lock(&self.returned))
    }

    pub fn wake_event_loop(&self) {
        wake(self.waker.as_deref());
    }
}

/// One worker, as its thread and the event loop reach it.
pub(crate) struct Link {
    slot: Mutex<Slot>,
    /// Held while waiting for `slot`. A busy worker would otherwise take that lock again before the event loop wakes.
    turnstile: Mutex<()>,
    pub bell: Doorbell,
    /// The share of its time that the worker is busy, in percent. Relaxed: a hint.
    pub load: AtomicU32,
    waker: Option<Arc<Waker>>,
}

/// A worker and its sockets.
pub(crate) struct Slot {
    pub worker: Worker,
    /// `None` if it has no thread, and uses the event loop's network.
    pub sockets: Option<Sockets>,
    pub is_stopped: bool,
}

impl Link {
    pub fn new(worker: Worker, sockets: Option<(Sockets, Arc<Waker>)>) -> Link {
        let (sockets, waker) = sockets.unzip();
        let slot = Mutex::new(Slot { worker, sockets, is_stopped: false });
        Link { slot, turnstile: Mutex::default(), bell: Doorbell::default(), load: AtomicU32::new(0), waker }
    }

    /// Waits for at most one turn of the worker.
    pub fn lock(&self) -> MutexGuard<'_, Slot> {
        let _first_in_line = lock(&self.turnstile);
        lock(&self.slot)
    }

    pub fn wake(&self) {
        wake(self.waker.as_deref());
    }
}

fn wake(waker: Option<&Waker>) {
    if let Some(Err(error)) = waker.map(Waker::wake) {
        tracing::error!("cannot wake a thread: {error}");
    }
}

/// The log as a worker knows it.
pub(crate) struct RemoteLog {
    pub core: Arc<Sequencer>,
    shared: Arc<Shared>,
    pub released_to: u64,
    /// The latest ticket that a reply waits for, until it is announced.
    pub awaited: Option<Ticket>,
    /// Requests that are not in the server's count yet.
    pub requests: Count,
}

impl RemoteLog {
    pub fn new(core: Arc<Sequencer>, shared: Arc<Shared>) -> RemoteLog {
        RemoteLog { core, released_to: shared.view().released_to, shared, awaited: None, requests: Count::default() }
    }
}

impl Progress for RemoteLog {
    fn core(&self) -> &Arc<Sequencer> {
        &self.core
    }

    fn status(&self, _: WritePointer) -> Status {
        Status::Deciding
    }

    fn released_to(&self) -> u64 {
        self.released_to
    }
}

impl LogView for RemoteLog {
    const HAS_PUBLISHED: bool = false;

    fn published(&self) -> &Published {
        unreachable!("a reply with a lookup returns to the event loop")
    }

    fn tick(&mut self, now: Now) {
        self.core.tick(now.wall_ms);
    }

    fn request_sync_to(&mut self, ticket: Ticket) {
        self.awaited = self.awaited.max(Some(ticket));
    }

    fn with_base(&self, base: Option<SnapshotId>, newest: &Snapshot, encode: impl FnOnce(Option<&Snapshot>)) {
        match base {
            // The newest snapshot reaches the sequencer before it reaches `bases`.
            Some(id) if id == newest.id => encode(Some(newest)),
            Some(id) => encode(
                self.shared.base(id).load().as_deref().filter(|base| base.id == id && id.number < newest.id.number),
            ),
            None => encode(None),
        }
    }
}
