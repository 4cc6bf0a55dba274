//! Shows the dispatcher's open transactions to the watch for slow ones.
//!
//! A transaction has a slot only from its first reply on. So that a first request that is stuck can be reported too, the
//! dispatcher notes each such request when it enters a work queue in which it may wait for long. The begins and commits
//! that share a round trip are not noted, because they are the common case, and a slow sequencer has alarms of its own.

use std::time::Instant;

use rustc_hash::FxHashMap;
use seriatim_net::ConnectionId;

use super::Dispatcher;
use crate::job::{ClientRun, Job, Request};
use crate::lanes::Lane;
use crate::lock;
use crate::monitoring::transactions::{Origin, Seen, TransactionWatch, Waiting};

/// The dispatcher's state for the watch.
#[derive(Default)]
pub(super) struct Watch {
    transactions: TransactionWatch,
    first_requests: FxHashMap<RequestId, FirstRequest>,
}

/// A client may use the ID of a frame twice, so the time of arrival is part of a request's identity.
#[derive(PartialEq, Eq, Hash)]
struct RequestId {
    connection: ConnectionId,
    frame: u64,
    arrived: Instant,
}

impl RequestId {
    fn of(request: &Request<'_>) -> RequestId {
        RequestId { connection: request.connection, frame: request.id, arrived: request.arrived }
    }
}

/// The first request of a transaction, which has no reply yet.
struct FirstRequest {
    origin: Origin,
    waiting: Waiting,
}

impl Watch {
    /// Is told of each request that enters a work queue.
    #[inline]
    pub fn note_queued(&mut self, job: &Job<'_>) {
        // A consumer's request has no transaction while it waits for work.
        if job.request.taken.is_none() && !matches!(job.work.lane, Lane::Begin | Lane::Commit | Lane::Consume) {
            self.note_first_request(job);
        }
    }

    #[inline(never)]
    fn note_first_request(&mut self, Job { request, work }: &Job<'_>) {
        let Some(run) = &work.run else { return };
        let waiting = if work.lane == Lane::Queue { Waiting::Queue } else { Waiting::Request };
        let first = || FirstRequest { origin: Origin::new(request.arrived, run.label.clone()), waiting };
        self.first_requests.entry(RequestId::of(request)).or_insert_with(first).waiting = waiting;
    }

    /// The origin of a transaction whose first request has got its reply.
    #[inline]
    pub fn origin_of(&mut self, request: &Request<'_>, lane: Lane, run: Option<&mut ClientRun>) -> Origin {
        if !self.first_requests.is_empty()
            && let Some(first) = self.first_requests.remove(&RequestId::of(request))
        {
            return first.origin;
        }
        let began = if lane == Lane::Consume { Instant::now() } else { request.arrived };
        Origin::new(began, run.and_then(|run| run.label.take()))
    }
}

impl Dispatcher<'_> {
    /// Publishes the oldest open transactions, and logs those that have become slow.
    pub(super) fn watch_transactions(&mut self, now: Instant) {
        let monitoring = &self.counts.monitoring;
        let Some(setup) = monitoring.setup.get() else { return };
        let Watch { transactions, first_requests } = &mut self.watch;
        let token_of = |id: &RequestId| self.clients.get(&id.connection).and_then(|client| client.token.clone());
        let tokens = Vec::from_iter(first_requests.keys().map(token_of));
        let without_slot = first_requests.values_mut().zip(&tokens).map(|(first, token)| Seen {
            origin: &mut first.origin,
            tx: None,
            token: token.as_ref(),
            waiting: first.waiting,
        });
        let with_slot = self.clients.values_mut().flat_map(|client| {
            let token = client.token.as_ref();
            client.transactions.iter_mut().map(move |(tx, slot)| {
                let waiting = match (slot.is_taken(), slot.is_committing) {
                    (false, _) => Waiting::Client,
                    (true, false) => Waiting::Request,
                    (true, true) => Waiting::Commit,
                };
                Seen { origin: &mut slot.origin, tx: Some(*tx), token, waiting }
            })
        });
        let ended = std::mem::take(&mut *lock(&monitoring.ended_transactions));
        let list = transactions.look(without_slot.chain(with_slot), &ended, setup.thresholds.slow_transaction, now);
        monitoring.slow_transactions.add(list.newly_slow);
        *lock(&monitoring.transactions) = list;
    }
}
