//! The names and descriptions of the table server's metrics on the admin port.
//!
//! `docs/metrics.md` lists the metrics, and a test compares that page with this list.

use std::sync::Arc;

use seriatim_net::Count;
use seriatim_net::table_admin::Metric::{self, Counter, Counters, Gauge, Sizes, Times};
use seriatim_net::table_admin::Observed;

use crate::counts::{FAILURES, REQUESTS, TableCounts};

impl Observed for TableCounts {
    fn ticks(&self) -> &Count {
        &self.ticks
    }

    fn obstacle(&self) -> Option<String> {
        TableCounts::obstacle(self)
    }

    fn note_readiness_probe(&self) {
        self.readiness_probes.add(1);
    }

    fn rejections(&self) -> Arc<[Count]> {
        Arc::clone(&self.rejections)
    }

    fn metrics(&self) -> Vec<(&'static str, &'static str, Metric<'_>)> {
        vec![
            ("ready", "1 while the server accepts work, else 0", Gauge(self.obstacle().is_none().into())),
            ("begun_transactions", "Transactions begun since the start", Counter(self.begun.get())),
            ("committed_transactions", "Transactions committed since the start", Counter(self.committed.get())),
            ("abandoned_transactions", "Aborts at a timeout or a lost connection", Counter(self.abandoned.get())),
            ("failed_requests", "Requests that failed since the start, by kind", Counters(&FAILURES, &self.failures)),
            ("request", "Time from a request to its reply, by kind", Times(&REQUESTS, &self.request_time)),
            ("batch_commits", "Commits per round trip to the sequencer", Sizes(&self.commit_batch)),
            ("connections", "Open client connections", Gauge(self.connections.get())),
            ("open_transactions", "Open transactions", Gauge(self.open.get())),
            ("pending_requests", "Requests without a reply", Gauge(self.pending.get())),
            ("buffered_bytes", "Memory of open transactions and requests", Gauge(self.buffered_bytes.get())),
            ("threads", "Worker threads", Gauge(self.threads.get())),
        ]
    }
}
