//! The steps of a turn that involve the [`Workers`].

use std::io;
use std::sync::Arc;

use mio::Waker;
use seriatim_engine::{Clock, Count, Failure, SystemClock};
use seriatim_wal::Storage;

use super::Pipeline;
use super::lifecycle::SNAPSHOTS_MAX;
use crate::transport::network::Network;
use crate::worker::balance::Lending;
use crate::worker::pool::{Lender, Workers};

impl<N: Network, S: Storage, B> Pipeline<N, SystemClock, S, B> {
    /// Starts `count` workers on threads of their own. `waker` interrupts the event loop's poll.
    pub(crate) fn start_workers(&mut self, count: usize, lending: Lending, waker: Arc<Waker>) -> io::Result<()> {
        // Workers would bypass injected bugs.
        if count == 0 || self.injector.is_some() {
            return Ok(());
        }
        let mut workers = self.new_workers(count, lending, Some(waker));
        (0..count).try_for_each(|_| workers.spawn(*self.clock.source()))?;
        self.workers = Some(workers);
        Ok(())
    }
}

impl<N: Network, C: Clock, S: Storage, B> Pipeline<N, C, S, B> {
    /// Adds `count` workers without threads, which get every connection that they can serve. For simulations, which call
    /// [`Pipeline::turn_worker`] between turns.
    #[doc(hidden)]
    pub fn add_workers(&mut self, count: usize) {
        let mut workers = self.new_workers(count, Lending::Always, None);
        (0..count).for_each(|_| workers.add());
        self.workers = (count > 0).then_some(workers);
    }

    /// Runs one turn of a worker without a thread. Returns true if it wakes the event loop.
    #[doc(hidden)]
    pub fn turn_worker(&mut self, index: usize) -> bool {
        self.workers.as_ref().is_some_and(|workers| workers.turn(index, &mut self.network, self.clock.source()))
    }

    /// The number of requests that workers have decided, which any thread may read.
    #[doc(hidden)]
    pub fn worker_requests(&self) -> Arc<Count> {
        self.reports.worker_requests.clone()
    }

    /// Connections that workers serve.
    #[doc(hidden)]
    pub fn lent(&self) -> usize {
        self.workers.as_ref().map_or(0, |workers| workers.lent())
    }

    /// All open connections.
    pub(super) fn connections_len(&self) -> usize {
        self.connections.len() + self.lent()
    }

    /// After a wait: takes the returned connections, and plans this turn's loans.
    pub(super) fn hear_workers(&mut self) -> Result<(), Failure> {
        self.waiting.has_workers = self.lent() > 0;
        if self.waiting.has_workers {
            // Their events are work, though no request arrives here.
            self.waiting.end_idle(self.clock.now().monotonic);
            self.large.note_lent(self.clock.now().monotonic);
        }
        let sample = self.waiting.sample(self.clock.now().monotonic);
        self.with_workers(|workers, lender| workers.hear(lender, sample)).unwrap_or(Ok(()))
    }

    pub(super) fn lend(&mut self) {
        // Only the event loop can wait for the first window after a rest.
        let may_decide = self.is_serving() && !self.is_at_rest();
        self.with_workers(|workers, lender| workers.lend(lender, may_decide));
    }

    pub(super) fn recall(&mut self) {
        self.with_workers(Workers::recall);
    }

    /// Calls `act` if there are workers.
    pub(super) fn with_workers<T>(&mut self, act: impl FnOnce(&mut Workers, &mut Lender<'_, S>) -> T) -> Option<T> {
        let mut workers = self.workers.take()?;
        let outcome = act(&mut workers, &mut self.lender());
        self.workers = Some(workers);
        Some(outcome)
    }

    fn new_workers(&mut self, count: usize, lending: Lending, waker: Option<Arc<Waker>>) -> Box<Workers> {
        let requests = self.worker_requests();
        Workers::new(&self.lender(), count, lending, SNAPSHOTS_MAX, waker, requests)
    }

    fn lender(&mut self) -> Lender<'_, S> {
        Lender {
            handler: &mut self.handler,
            connections: &mut self.connections,
            network: &mut self.network,
            waiting_bytes_max: self.limits.waiting_bytes_max,
            now: self.clock.now().monotonic,
            anchor: self.clock.anchor(),
            load: self.waiting.meter.load,
        }
    }
}
