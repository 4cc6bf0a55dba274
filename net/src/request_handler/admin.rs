//! Admin operations (truncation, store registry, fences) and the handler's periodic maintenance.

use seriatim_core::{Full, WritePointer};
use seriatim_engine::Now;
use seriatim_engine::driver::decide::Due;
use seriatim_engine::driver::{FenceId, name as store_name};
use seriatim_wal::Storage;
use seriatim_wire::{FLAG_REGISTRY, PruneReport, StoreReply, StoreRequest, reply};

use super::{Origin, PendingReply, RequestHandler};
use crate::transport::connection::Connection;
use crate::transport::network::ConnectionId;

/// A request that waits for a fence.
pub(super) struct FenceWaiter {
    fence: FenceId,
    connection: ConnectionId,
    request: u64,
}

impl<S: Storage> RequestHandler<S> {
    pub(super) fn truncate_before(&mut self, id: u64, bound: WritePointer) -> Result<Due<PendingReply>, Full> {
        let due = self.group_commit.truncate_before(bound)?;
        Ok(due.map(|truncated| PendingReply::ready(|output| reply::truncate_before(output, id, truncated))))
    }

    pub(super) fn reset(&mut self, id: u64) -> Result<Due<PendingReply>, Full> {
        Ok(self.group_commit.reset()?.map(|floor| PendingReply::ready(|output| reply::reset(output, id, floor))))
    }

    pub(super) fn store(
        &mut self,
        origin: &Origin<'_>,
        request: StoreRequest<'_>,
        now: Now,
    ) -> Result<Due<PendingReply>, Full> {
        let log = &mut self.group_commit;
        let due = match request {
            StoreRequest::Register { name } => log.register_store(store_name(name), now)?.map(StoreReply::Registered),
            StoreRequest::Remove { name } => log.remove_store(store_name(name), now)?.map(StoreReply::Removed),
            StoreRequest::CleanBound => Due::now(StoreReply::CleanBound(log.clean_bounds(now))),
            StoreRequest::Cleaned { name, bound } => {
                log.store_cleaned(store_name(name), bound, now)?.map(StoreReply::Cleaned)
            }
            StoreRequest::Pruning if origin.has(FLAG_REGISTRY) => {
                let report = PruneReport { stores: log.registry(), ..PruneReport::default() };
                Due::now(StoreReply::Pruning(Box::new(report)))
            }
            StoreRequest::Pruning => Due::now(StoreReply::Pruning(Box::new(log.prune_report(now)))),
        };
        Ok(due.map(|answer| PendingReply::ready(|output| reply::store(output, origin.id, &answer))))
    }

    pub(super) fn fence(&mut self, origin: Origin<'_>, timeout_ms: u64, now: Now) {
        match self.group_commit.raise_fence(now, timeout_ms) {
            Ok(fence) => {
                origin.connection.waiting += 1;
                self.run.fences.push(FenceWaiter { fence, connection: origin.connection.id, request: origin.id });
            }
            Err(full) => origin.overloaded(full),
        }
    }

    /// Delivers the replies of fences that passed or timed out.
    pub(super) fn release_fences(
        &mut self,
        now: Now,
        deliver: &mut impl FnMut(ConnectionId, &mut dyn FnMut(&mut Vec<u8>)),
    ) {
        let group_commit = &mut self.group_commit;
        self.run.fences.retain(|waiter| {
            let Some(fenced) = group_commit.fence_outcome(waiter.fence, now) else { return true };
            deliver(waiter.connection, &mut |output| reply::fence(output, waiter.request, fenced));
            false
        });
    }

    /// Samples metrics and alarms, and drops abandoned image downloads.
    pub fn maintain(&mut self, now: Now) {
        self.counts.waiting_commits_bytes.set(self.waiting_bytes() as u64);
        self.monitor.sample(&mut self.group_commit, self.run.follows.len(), &self.counts, now);
        self.run.sliced.forget_ended(self.group_commit.core());
        self.drop_idle_images(now);
    }

    /// Drops the image downloads that their clients have abandoned.
    pub fn drop_idle_images(&mut self, now: Now) {
        self.run.images.drop_idle(now);
    }

    /// Cancels the fences, the follows and the image download of a connection that sends no more requests.
    pub fn forget(&mut self, connection: &mut Connection) {
        self.run.images.cancel(connection);
        self.run.follows.cancel(connection);
        let group_commit = &mut self.group_commit;
        self.run.fences.retain(|waiter| {
            let is_cancelled = waiter.connection == connection.id;
            if is_cancelled {
                group_commit.lower_fence(waiter.fence);
                connection.waiting -= 1;
            }
            !is_cancelled
        });
    }
}
