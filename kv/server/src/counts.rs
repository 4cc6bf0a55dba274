//! The table server's metrics.

use std::mem;
use std::sync::{Arc, Mutex};
use std::time::Instant;

use seriatim_kv::hosted::Usage;
use seriatim_net::{Count, Histogram};
use seriatim_wire::tables::jobs::{WorkerAction, WorkerCall};
use seriatim_wire::tables::{Action, Call, Failure, FailureKind};

use crate::lock;
use crate::monitoring::Monitoring;

/// The names of the types of requests, in the order of [`TableCounts::request_time`].
pub const REQUESTS: [&str; 9] = ["write", "get", "count", "scan", "commit", "abort", "settle", "follow", "tables"];
/// The names of the types of failures, in the order of [`TableCounts::failures`].
pub const FAILURES: [&str; 10] =
    ["again", "conflict", "lost", "invalid", "unavailable", "store", "unknown", "feed", "forbidden", "condition"];

/// The metrics of a table server. Any thread may read them while the server runs.
#[derive(Default)]
#[non_exhaustive]
pub struct TableCounts {
    /// The microseconds from the arrival of a request to its reply, for each type in [`REQUESTS`].
    pub request_time: [Histogram; REQUESTS.len()],
    /// The number of failed requests, for each type in [`FAILURES`].
    pub failures: [Count; FAILURES.len()],
    /// The number of rejected connections for each reason. The reasons are the same as in the sequencer's metrics.
    pub rejections: Arc<[Count]>,
    /// Transactions that have begun.
    pub begun: Count,
    /// Transactions that have committed.
    pub committed: Count,
    /// Transactions that the server has aborted because their timeout was over or their connection had ended.
    pub abandoned: Count,
    /// The number of commits that were sent together in each round trip to the sequencer.
    pub commit_batch: Histogram,
    /// The microseconds for which requests to begin have waited because the server was saturated.
    pub begin_wait: Histogram,
    /// The microseconds for which the loop has worked on the requests that it has read at a time.
    pub turn_time: Histogram,
    /// Open connections.
    pub connections: Count,
    /// Open transactions.
    pub open: Count,
    /// Requests that have no reply yet.
    pub pending: Count,
    /// The bytes of memory that open transactions and unanswered requests take.
    pub buffered_bytes: Count,
    /// Worker threads.
    pub threads: Count,
    /// A counter that the server's main thread raises every 25 ms. If it stands still, the server hangs.
    pub ticks: Count,
    /// Requests for the readiness route of the admin port, and for an admin's details.
    pub readiness_probes: Count,
    pub(crate) monitoring: Monitoring,
    /// The reason why the server refuses every request: it is stopping, or its sequencer has failed. `None` while it
    /// accepts requests.
    refusal: Mutex<Option<String>>,
    /// The reason why the server reports itself as not ready, if it cannot reach its stores. It then still answers the
    /// requests of clients that have found no better server.
    lost_stores: Mutex<Option<String>>,
    /// The reason why the server reports itself as not ready, if the sequencer's log has no space. It then still reads.
    full_log: Mutex<Option<String>>,
    /// The message of the last failure of a store that a client was told about, until the maintenance thread logs it.
    store_failure: Mutex<Option<String>>,
}

impl TableCounts {
    pub(crate) fn new(rejections: Arc<[Count]>) -> TableCounts {
        TableCounts { rejections, ..TableCounts::default() }
    }

    /// The reason why the server is not ready, and clients should use another server. `None` if it is ready.
    pub fn obstacle(&self) -> Option<String> {
        let current = |why: &Mutex<Option<String>>| lock(why).clone();
        current(&self.refusal).or_else(|| current(&self.full_log)).or_else(|| current(&self.lost_stores))
    }

    /// Whether the server refuses every request, because it is stopping or its sequencer has failed.
    pub(crate) fn is_refusing(&self) -> bool {
        lock(&self.refusal).is_some()
    }

    /// The counts by which the watch of the stores notices that the server is used. A consumer that waits for the feed
    /// does not count, because it needs no store.
    pub(crate) fn usage(&self) -> Usage {
        let timed = REQUESTS.iter().zip(&self.request_time).filter(|(name, _)| **name != "follow");
        let answered: u64 = timed.flat_map(|(_, times)| times.buckets()).map(|(_, count)| count).sum();
        Usage {
            requests: answered + self.begun.get() + self.readiness_probes.get(),
            failures: self.failures_of(&FailureKind::Store).get() + self.failures_of(&FailureKind::Unavailable).get(),
        }
    }

    /// Sets or clears the reason why the server refuses every request, and returns the previous reason.
    pub(crate) fn replace_refusal(&self, why: Option<String>) -> Option<String> {
        mem::replace(&mut lock(&self.refusal), why)
    }

    /// Sets or clears the reason why the server only reads, and returns the previous reason.
    pub(crate) fn replace_full_log(&self, why: Option<String>) -> Option<String> {
        mem::replace(&mut lock(&self.full_log), why)
    }

    /// Sets or clears the reason why the server cannot use its stores, and returns the previous reason.
    pub(crate) fn replace_lost_stores(&self, why: Option<String>) -> Option<String> {
        mem::replace(&mut lock(&self.lost_stores), why)
    }

    /// The latency histogram for this type of request. The indices below are positions in [`REQUESTS`].
    pub(crate) fn time_of(&self, call: &Call<'_>) -> &Histogram {
        let index = match call {
            Call::Transaction(step) => match step.action {
                Action::Write | Action::Claim(_) | Action::Manage(_) | Action::Job(_) => 0,
                Action::Get(_) => 1,
                Action::Count(_) => 2,
                Action::Scan(_) | Action::Query(_) => 3,
                Action::Commit => 4,
                Action::Abort => 5,
                Action::Settle => 6,
            },
            Call::Follow(_) => 7,
            Call::Tables => 8,
        };
        &self.request_time[index]
    }

    /// The latency histogram for a worker's request. A take waits like a follower, and a report commits.
    pub(crate) fn time_of_worker(&self, call: &WorkerCall<'_>) -> &Histogram {
        &self.request_time[if matches!(call.action, WorkerAction::Report(..)) { 4 } else { 7 }]
    }

    fn failures_of(&self, kind: &FailureKind) -> &Count {
        match kind {
            FailureKind::ConditionFailed(_) => &self.failures[FAILURES.len() - 1],
            FailureKind::Unsupported | FailureKind::KeyReused => self.failures_of(&FailureKind::Invalid),
            // The other types are in the order of the protocol's codes, which start at 1.
            _ => &self.failures[usize::from(kind.code()) - 1],
        }
    }

    pub(crate) fn note_failure(&self, Failure { kind, message, .. }: &Failure) {
        // A repeated request has had its effect, so nothing has gone wrong.
        if !matches!(kind, FailureKind::Repeated(_)) {
            self.failures_of(kind).add(1);
        }
        match kind {
            FailureKind::Store => *lock(&self.store_failure) = Some(message.clone()),
            FailureKind::Conflict(conflict) => lock(&self.monitoring.contended_keys).note(conflict, Instant::now()),
            _ => {}
        }
    }

    pub(crate) fn take_store_failure(&self) -> Option<String> {
        lock(&self.store_failure).take()
    }
}
