//! The table server's metrics.

use std::mem;
use std::sync::{Arc, Mutex, PoisonError};

use seriatim_net::{Count, Histogram};
use seriatim_wire::tables::{Action, Call, Failure, FailureKind};

/// The names of the kinds of requests.
pub const REQUESTS: [&str; 9] = ["write", "get", "count", "scan", "commit", "abort", "settle", "follow", "tables"];
/// The names of the kinds of failures.
pub const FAILURES: [&str; 8] = ["again", "conflict", "lost", "invalid", "unavailable", "store", "unknown", "feed"];

/// Metrics that any thread may read.
#[derive(Default)]
#[non_exhaustive]
pub struct TableCounts {
    /// The microseconds from a request to its reply, for each of [`REQUESTS`].
    pub request_time: [Histogram; REQUESTS.len()],
    /// Failed requests, for each of [`FAILURES`].
    pub failures: [Count; FAILURES.len()],
    /// Rejected connections, by the sequencer's reasons.
    pub rejections: Arc<[Count]>,
    /// Transactions that have begun.
    pub begun: Count,
    /// Those that have committed.
    pub committed: Count,
    /// Those that were aborted at their timeout, or with their connection.
    pub abandoned: Count,
    /// The commits in each round trip to the sequencer.
    pub commit_batch: Histogram,
    /// Open connections.
    pub connections: Count,
    /// Open transactions.
    pub open: Count,
    /// Requests without a reply.
    pub pending: Count,
    /// The bytes of those transactions and requests.
    pub buffered_bytes: Count,
    /// Worker threads.
    pub threads: Count,
    /// Rises every 25 ms while the server is alive.
    pub ticks: Count,
    /// Why the server refuses every request.
    refusal: Mutex<Option<String>>,
    /// Why it is not ready for lack of its stores. It then still serves the clients that have no better server.
    lost_stores: Mutex<Option<String>>,
    /// The last one that a client got, for the log.
    store_failure: Mutex<Option<String>>,
}

impl TableCounts {
    pub(crate) fn new(rejections: Arc<[Count]>) -> TableCounts {
        TableCounts { rejections, ..TableCounts::default() }
    }

    /// The reason why the server sends its clients to another, unless it is ready.
    pub fn obstacle(&self) -> Option<String> {
        let current = |why: &Mutex<Option<String>>| why.lock().unwrap_or_else(PoisonError::into_inner).clone();
        current(&self.refusal).or_else(|| current(&self.lost_stores))
    }

    /// Returns the previous one.
    pub(crate) fn replace_refusal(&self, why: Option<String>) -> Option<String> {
        mem::replace(&mut self.refusal.lock().unwrap_or_else(PoisonError::into_inner), why)
    }

    /// Returns the previous one.
    pub(crate) fn replace_lost_stores(&self, why: Option<String>) -> Option<String> {
        mem::replace(&mut self.lost_stores.lock().unwrap_or_else(PoisonError::into_inner), why)
    }

    pub(crate) fn time_of(&self, call: &Call<'_>) -> &Histogram {
        &self.request_time[match call {
            Call::Transaction(step) => match step.action {
                Action::Write => 0,
                Action::Get(_) => 1,
                Action::Count(_) => 2,
                Action::Scan(_) => 3,
                Action::Commit => 4,
                Action::Abort => 5,
                Action::Settle => 6,
            },
            Call::Follow(_) => 7,
            Call::Tables => 8,
        }]
    }

    pub(crate) fn note_failure(&self, Failure { kind, message, .. }: &Failure) {
        self.failures[usize::from(kind.code()) - 1].add(1);
        if *kind == FailureKind::Store {
            *self.store_failure.lock().unwrap_or_else(PoisonError::into_inner) = Some(message.clone());
        }
    }

    pub(crate) fn take_store_failure(&self) -> Option<String> {
        self.store_failure.lock().unwrap_or_else(PoisonError::into_inner).take()
    }
}
