//! The dispatcher's periodic work, which enforces the time limits of requests and transactions.

use std::time::{Duration, Instant};

use seriatim_kv::hosted::Held;
use seriatim_net::port::Port;

use super::Dispatcher;
use crate::job::Task;

/// A request fails if it is still waiting for a thread this long after it arrived. The limit is above the 10 s that a
/// poll of the change feed may wait on purpose.
const WAIT_MAX: Duration = Duration::from_secs(15);
/// How long a transaction's earlier conflicts are remembered after a failed attempt, for the client's retry.
const RUN_KEPT: Duration = Duration::from_secs(2);

impl<'h> Dispatcher<'h> {
    /// Does the periodic work: resumes the requests that were postponed for lack of memory, fails
    /// the requests that have waited too long for a thread, and updates the gauges. With `checks_expiry`, it also
    /// searches all clients for transactions that are slow, or whose timeout is over.
    ///
    /// Returns the ended transactions, which the caller aborts by dropping them after it has released the mutex.
    pub fn tick(&mut self, port: &mut Port, checks_expiry: bool) -> Vec<Held<'h>> {
        let now = Instant::now();
        self.resume_deferred(port);
        self.fail_overdue(now, port);
        self.refuse_overdue_begins(now, port);
        self.return_outwaited_begins(now, port);
        self.release_begins(now);
        self.wake_overdue_workers(now);
        if checks_expiry {
            self.watch_transactions(now);
            self.expire(now);
        }
        self.counts.connections.set(port.connections() as u64);
        self.counts.monitoring.note_connections(port.connections() as u64);
        self.counts.open.set(self.open as u64);
        self.counts.pending.set((self.pending + self.waits.requests) as u64);
        self.counts.buffered_bytes.set(self.bytes as u64);
        std::mem::take(&mut self.ended)
    }

    /// Returns each postponed request to its work queue, if the request need not wait any more or its connection has ended.
    fn resume_deferred(&mut self, port: &Port) {
        for job in std::mem::take(&mut self.deferred) {
            if super::deferral::awaits_readers(&job, port) && self.clients.contains_key(&job.request.connection) {
                self.deferred.push(job);
            } else {
                self.push(Box::new(job));
            }
        }
    }

    /// Fails the requests that are still waiting in a work queue [`WAIT_MAX`] after they arrived.
    fn fail_overdue(&mut self, now: Instant, port: &mut Port) {
        let Some(moment) = now.checked_sub(WAIT_MAX) else { return };
        for task in self.lanes.take_older(moment) {
            let Task::Request(job) = task else { continue };
            self.fail(job, "the request has waited too long in the table server, for a store or a hot key", port);
        }
    }

    /// Aborts the transactions whose timeout is over, except those with a request under way. Also drops the old records
    /// of clients that were sent to another server, and of failed attempts that were not retried.
    fn expire(&mut self, now: Instant) {
        self.detours.forget_old(now);
        self.failed_runs.retain(|_, run| now < run.failed_at + RUN_KEPT);
        self.sent_back.retain(|_, at| now < *at + RUN_KEPT);
        let mut expired = Vec::new();
        for (connection, client) in &mut self.clients {
            for (_, slot) in client.transactions.extract_if(|_, slot| !slot.is_taken() && slot.deadline <= now) {
                expired.push((*connection, slot));
            }
        }
        for (connection, slot) in expired {
            self.counts.abandoned.add(1);
            self.free(connection, slot);
        }
    }
}
