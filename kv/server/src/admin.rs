//! The table server's reports on the admin port: the names and descriptions of its metrics, and in `admin/reports.rs`
//! the JSON of its other findings. `admin/queues.rs` has the metrics of job queues.
//!
//! `docs/metrics.md` lists the metrics, and a test compares that page with this list.

mod queues;
mod reports;

use std::sync::Arc;
use std::sync::atomic::Ordering;

use serde_json::Value;
use seriatim_net::table_admin::Metric::{self, Counter, Counters, Gauge, Sizes, Time, Times};
use seriatim_net::table_admin::{About, Observed, QueueMetric, Reporter, Sequencer, SequencerPlace};
use seriatim_net::{Count, ServerOptions};

use crate::counts::{FAILURES, REQUESTS, TableCounts};
use crate::lock;
use crate::monitoring::{Setup, Thresholds};
use crate::rights::RightsCheck;
use crate::server::{ServeError, TableServer};
use seriatim_kv::backup::BackupState;

impl TableServer {
    /// Turns on the alarms and warnings of this server and of its built-in sequencer, and returns the source of the admin
    /// port's reports, which the caller keeps while the server runs. Call it once, before [`TableServer::run`]. `member`
    /// is the database's sequencer, if that is a server in this process. Not a stable API.
    ///
    /// # Errors
    /// [`ServeError::Embedded`].
    #[doc(hidden)]
    pub fn observe(
        &self,
        about: About,
        options: &ServerOptions,
        member: Option<Sequencer>,
        thresholds: Thresholds,
    ) -> Result<Arc<Reporter>, ServeError> {
        let embedded = self.host().embedded_sequencer();
        let place = match (embedded, member) {
            (Some(embedded), _) => SequencerPlace::BuiltIn(embedded),
            (None, Some(member)) => SequencerPlace::Member(Box::new(member)),
            (None, None) => SequencerPlace::Elsewhere,
        };
        let counts = self.counts();
        let role_for_names = RightsCheck::Details.role_needed(self.limits.skipped_check);
        let reporter = Reporter::new(counts.clone(), about, options, place, role_for_names);
        let reporter = Arc::new(reporter.map_err(|failure| ServeError::Embedded(failure.to_string()))?);
        // The reporter owns the counts, so a strong reference from the counts would keep both, and the sequencer, for good.
        let weak_reporter = Arc::downgrade(&reporter);
        let overview = move || {
            let reporter = weak_reporter.upgrade().ok_or_else(|| "the table server is stopping".to_owned())?;
            reporter.overview().map_err(|error| error.to_string())
        };
        counts.monitoring.setup.get_or_init(|| Setup {
            thresholds,
            alarms: reporter.alarms(),
            built_in: embedded.map(|embedded| Arc::clone(embedded.counts())),
            overview: Box::new(overview),
        });
        Ok(reporter)
    }

    /// Raises the alarms, and reports the lag, of a backup that this process keeps. Call it once. Not a stable API.
    #[doc(hidden)]
    pub fn watch_backup(&self, state: impl Fn() -> BackupState + Send + Sync + 'static) {
        self.counts().monitoring.backup.get_or_init(|| Box::new(state));
    }

    /// Shows the names of job queues to every reader of the metrics, and not only to admins. Not a stable API.
    #[doc(hidden)]
    pub fn publish_queue_names(&self) {
        self.counts().monitoring.has_public_queue_names.store(true, Ordering::Relaxed);
    }
}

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
        let database = lock(&self.monitoring.database);
        let (lost_stores, last_backup_s) =
            (database.troubles.len() as u64, database.last_backup_ms.unwrap_or(0) / 1000);
        let damaged_ranges = database.damaged_ranges;
        drop(database);
        let backup_lag = self.monitoring.backup.get().map(|state| state().lag).unwrap_or_default();
        let slow = self.monitoring.slow_transactions.get();
        let failures = FAILURES.into_iter().zip(&self.failures);
        vec![
            ("ready", "1 while the server accepts work, else 0", Gauge(self.obstacle().is_none().into())),
            ("begun_transactions", "Transactions begun since the start", Counter(self.begun.get())),
            ("committed_transactions", "Transactions committed since the start", Counter(self.committed.get())),
            ("abandoned_transactions", "Aborts at a timeout or a lost connection", Counter(self.abandoned.get())),
            ("slow_transactions", "Transactions that stayed open for longer than the server's limit", Counter(slow)),
            ("failed_requests", "Requests that failed since the start, by kind", Counters(failures.collect())),
            ("request", "Time from a request to its reply, by kind", Times(&REQUESTS, &self.request_time)),
            ("begin_wait", "Time that a begin has waited because the server was saturated", Time(&self.begin_wait)),
            (
                "turn",
                "Time in which a busy server has read and queued a portion of its requests",
                Time(&self.turn_time),
            ),
            ("batch_commits", "Commits per round trip to the sequencer", Sizes(&self.commit_batch)),
            ("connections", "Open client connections", Gauge(self.connections.get())),
            ("open_transactions", "Open transactions", Gauge(self.open.get())),
            ("pending_requests", "Requests without a reply", Gauge(self.pending.get())),
            ("buffered_bytes", "Memory of open transactions and requests", Gauge(self.buffered_bytes.get())),
            ("threads", "Worker threads", Gauge(self.threads.get())),
            ("lost_stores", "Stores that are unreachable or have lost data", Gauge(lost_stores)),
            (
                "damaged_ranges",
                "Ranges of keys in which damage has cost rows that are not repaired",
                Gauge(damaged_ranges),
            ),
            (
                "last_backup_timestamp_seconds",
                "Unix time up to which the last backup is complete; 0 if there is none",
                Gauge(last_backup_s),
            ),
            (
                "backup_lag_seconds",
                "The backup that this server keeps lacks no older commit; 0 if it keeps none",
                Gauge(backup_lag.as_millis().div_ceil(1000) as u64),
            ),
        ]
    }

    fn queue_metrics(&self, is_for_admin: bool) -> Vec<QueueMetric> {
        let shows_names = is_for_admin || self.monitoring.has_public_queue_names.load(Ordering::Relaxed);
        queues::metrics(&self.monitoring.queues(), shows_names)
    }

    fn database(&self) -> Value {
        reports::database(&self.monitoring)
    }

    fn details(&self) -> Value {
        // An idle server seldom reads its stores, and would show an admin a dead store as sound.
        self.note_readiness_probe();
        reports::details(&self.monitoring)
    }
}
