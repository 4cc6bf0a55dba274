//! The figures of job queues. `sizes.rs` measures their tables, and the server counts their failures as it records them.
//!
//! A queue is known by its mark, so that it is reported without any worker, or by a worker, so that it is reported before
//! its mark has been looked up.

use std::collections::BTreeMap;

use seriatim_kv::hosted::{Accuracy, FailureCounts, TableContent, TableSize};
use seriatim_net::{Clock, SystemClock};
use seriatim_wire::tables::jobs::failed_table;

use super::Monitoring;
use super::sizes::{KnownTable, QueueFindings};
use crate::lock;

/// What is known of one queue. A figure is `None` until its table has been measured.
pub(crate) struct QueueFigures {
    pub name: String,
    /// The size of the queue's table, whose rows are the jobs that wait, pause or run.
    pub jobs: Option<TableSize>,
    /// The time for which the oldest job has been due without a live worker, or 0.
    pub oldest_due_ms: Option<u64>,
    /// The size of the table of the jobs that are given up.
    pub failed_jobs: Option<TableSize>,
    pub failures: FailureCounts,
}

impl Monitoring {
    /// The queues, in the order of their names. Asking has them measured for a while.
    pub fn queues(&self) -> Vec<QueueFigures> {
        let failures = lock(&self.database).queue_failures.clone();
        self.sizes.ask_for_queues(|found| {
            // A table with workers is a queue, whatever its name ends in.
            let has_workers = |table: &str| failures.iter().any(|(queue, _)| queue == table);
            let without_workers = found.tables.iter().filter(|(name, _)| !has_workers(name));
            let names = without_workers.filter_map(|(name, known)| known.content?.queue_of(name));
            let mut queues = BTreeMap::from_iter(names.map(|name| (name, FailureCounts::default())));
            for (name, counts) in &failures {
                // A worker may have named a table that is no queue.
                let is_other = found.tables.get(name).is_some_and(|known| known.content == Some(TableContent::Other));
                if !is_other || *counts != FailureCounts::default() {
                    queues.insert(name, *counts);
                }
            }
            queues.into_iter().map(|(name, failures)| figures(found, name, failures)).collect()
        })
    }
}

fn figures(found: &QueueFindings<'_>, name: &str, failures: FailureCounts) -> QueueFigures {
    let jobs = size_of_jobs(found, name);
    let oldest_due_ms = jobs.map(|_| found.tables.get(name).and_then(oldest_due_ms).unwrap_or(0));
    let failed_jobs = size_of_jobs(found, &failed_table(name));
    QueueFigures { name: name.to_owned(), jobs, oldest_due_ms, failed_jobs, failures }
}

/// A measurement from before anybody was looking may be days old, and would pass for the present.
fn size_of_jobs(found: &QueueFindings<'_>, table: &str) -> Option<TableSize> {
    let no_jobs = TableSize { rows: 0, bytes: 0, accuracy: Accuracy::Counted };
    let Some(known) = found.tables.get(table) else { return found.is_listed.then_some(no_jobs) };
    match known.content? {
        TableContent::Jobs | TableContent::FailedJobs => {
            known.size.filter(|_| known.measured_at >= found.watched_since)
        }
        TableContent::Nothing | TableContent::Other => found.is_listed.then_some(no_jobs),
    }
}

/// The age as of the last moment at which the measurement was current, since a worker may have come afterwards.
fn oldest_due_ms(known: &KnownTable) -> Option<u64> {
    let measured_ms = SystemClock::default().wall_ms().saturating_sub(known.measured_at?.elapsed().as_millis() as u64);
    Some(measured_ms.saturating_sub(known.unattended_from_ms?))
}
