//! Admin operations (truncation, store registry, fences) and the handler's periodic maintenance.

use seriatim_core::{Full, WritePointer};
use seriatim_engine::Now;
use seriatim_engine::driver::{FenceId, alarms, name as store_name};
use seriatim_wal::Storage;
use seriatim_wire::{PruneReport, StoreReply, StoreRequest, Truncated, reply};

use super::{LatestTicket, PendingReply, RequestHandler, overloaded};
use crate::transport::connection::Connection;
use crate::transport::network::ConnectionId;

/// A request that waits for a fence.
pub(super) struct FenceWaiter {
    fence: FenceId,
    connection: ConnectionId,
    request: u64,
}

impl<S: Storage> RequestHandler<S> {
    /// True if the transaction is forgotten.
    pub(super) fn truncate(&mut self, tx: WritePointer, latest: &mut LatestTicket) -> Result<bool, Full> {
        Ok(self.group_commit.truncate(tx)?.inspect(|ticket| latest.note(*ticket)).is_some())
    }

    pub(super) fn truncate_before(&mut self, connection: &mut Connection, id: u64, bound: WritePointer) {
        let (truncated, latest) = match self.group_commit.truncate_before(bound) {
            Ok(Ok((forgotten, ticket))) => (Truncated::Done(forgotten), LatestTicket(Some(ticket))),
            Ok(Err(open)) => (Truncated::InProgress(open), LatestTicket(None)),
            Err(full) => return overloaded(connection, id, full),
        };
        let mut bytes = Vec::new();
        reply::truncate_before(&mut bytes, id, truncated);
        self.answer(connection, latest, PendingReply::Ready(bytes));
    }

    pub(super) fn store(&mut self, connection: &mut Connection, id: u64, request: StoreRequest<'_>, now: Now) {
        let mut latest = LatestTicket::default();
        let answer = match request {
            StoreRequest::Register { name } => {
                self.group_commit.register_store(store_name(name), now).map(|registered| {
                    let is_new = registered.map(|ticket| {
                        ticket.into_iter().for_each(|ticket| latest.note(ticket));
                        ticket.is_some()
                    });
                    StoreReply::Registered(is_new)
                })
            }
            StoreRequest::Remove { name } => self.group_commit.remove_store(store_name(name), now).map(|ticket| {
                ticket.into_iter().for_each(|ticket| latest.note(ticket));
                StoreReply::Removed(ticket.is_some())
            }),
            StoreRequest::CleanBound => Ok(StoreReply::CleanBound(self.group_commit.clean_bounds(now))),
            StoreRequest::Cleaned { name, bound } => self
                .group_commit
                .store_cleaned(store_name(name), bound, now)
                .map(|cleaned| StoreReply::Cleaned(cleaned.map(|ticket| latest.note(ticket)))),
            StoreRequest::Pruning if self.wants_registry => {
                let stores = self.group_commit.registry();
                Ok(StoreReply::Pruning(Box::new(PruneReport { stores, ..PruneReport::default() })))
            }
            StoreRequest::Pruning => Ok(StoreReply::Pruning(Box::new(self.group_commit.prune_report(now)))),
        };
        match answer {
            Ok(answer) => {
                let mut bytes = Vec::new();
                reply::store(&mut bytes, id, &answer);
                self.answer(connection, latest, PendingReply::Ready(bytes));
            }
            Err(full) => overloaded(connection, id, full),
        }
    }

    pub(super) fn fence(&mut self, connection: &mut Connection, id: u64, timeout_ms: u64, now: Now) {
        match self.group_commit.raise_fence(now, timeout_ms) {
            Ok(fence) => {
                connection.waiting += 1;
                self.fences.push(FenceWaiter { fence, connection: connection.id, request: id });
            }
            Err(full) => overloaded(connection, id, full),
        }
    }

    /// Delivers the replies of fences that passed or timed out.
    pub(super) fn release_fences(
        &mut self,
        now: Now,
        deliver: &mut impl FnMut(ConnectionId, &mut dyn FnMut(&mut Vec<u8>)),
    ) {
        let group_commit = &mut self.group_commit;
        self.fences.retain(|waiter| {
            let Some(fenced) = group_commit.fence_outcome(waiter.fence, now) else { return true };
            deliver(waiter.connection, &mut |output| reply::fence(output, waiter.request, fenced));
            false
        });
    }

    /// Samples metrics and alarms, and drops abandoned image downloads.
    pub fn maintain(&mut self, now: Now) {
        self.group_commit.count(&self.counts, now);
        self.counts.waiting_commits_bytes.set(self.waiting_bytes as u64);
        self.cleaning.update(&mut self.group_commit, &self.counts, now);
        alarms::update(&self.counts, now);
        let core = self.group_commit.core();
        self.hot_spot.sample(&self.counts, now, || core.hot_ids(now.wall_ms).into_iter().next());
        self.sliced.forget_ended(core);
        self.drop_idle_images(now);
    }

    /// Cancels the fences and the image download of a connection that sends no more requests.
    pub fn forget(&mut self, connection: &mut Connection) {
        self.cancel_image(connection);
        let group_commit = &mut self.group_commit;
        self.fences.retain(|waiter| {
            let is_cancelled = waiter.connection == connection.id;
            if is_cancelled {
                group_commit.lower_fence(waiter.fence);
                connection.waiting -= 1;
            }
            !is_cancelled
        });
    }
}
