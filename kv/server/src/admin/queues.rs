//! The metrics of job queues, which are the only metrics with a label that a client has chosen.

use std::collections::BTreeMap;

use seriatim_core::text::escape;
use seriatim_net::table_admin::QueueMetric;

use crate::monitoring::queues::QueueFigures;

/// The most queues with series of their own. A program may make a queue for each of its customers.
const NAMED_MAX: usize = 100;

/// The metrics of these queues. The queues that are not named share one series, whose label is empty.
pub(super) fn metrics(queues: &[QueueFigures], shows_names: bool) -> Vec<QueueMetric> {
    let named = if shows_names { NAMED_MAX } else { 0 };
    let series = |figure: fn(&QueueFigures) -> Option<u64>, combine: fn(u64, u64) -> u64| {
        let mut values = BTreeMap::<String, u64>::new();
        for (index, queue) in queues.iter().enumerate() {
            let Some(value) = figure(queue) else { continue };
            let label = if index < named { escape(&queue.name).into_owned() } else { String::new() };
            values.entry(label).and_modify(|shared| *shared = combine(*shared, value)).or_insert(value);
        }
        values
    };
    let gauge = |name, help, values| QueueMetric { name, help, is_counter: false, values };
    let counter = |name, help, values| QueueMetric { name, help, is_counter: true, values };
    vec![
        gauge(
            "queue_jobs",
            "Jobs that wait, pause or run, by queue",
            series(|queue| Some(queue.jobs?.rows), u64::saturating_add),
        ),
        gauge(
            "queue_oldest_due_seconds",
            "Time for which the oldest job has been due without a live worker, by queue",
            series(|queue| Some(queue.oldest_due_ms? / 1000), u64::max),
        ),
        gauge(
            "queue_failed_jobs",
            "Jobs that are given up and wait for an operator, by queue",
            series(|queue| Some(queue.failed_jobs?.rows), u64::saturating_add),
        ),
        counter(
            "queue_failed_attempts",
            "Attempts at jobs that have failed or lapsed since the start, by queue",
            series(|queue| Some(queue.failures.attempts), u64::saturating_add),
        ),
        counter(
            "queue_given_up_jobs",
            "Jobs given up since the start, by queue",
            series(|queue| Some(queue.failures.given_up), u64::saturating_add),
        ),
    ]
}
