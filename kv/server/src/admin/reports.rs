//! The findings of monitoring as JSON, for the live page, `seriatim top` and scripts. `docs/metrics.md` describes each
//! field.
//!
//! [`database`] is for everybody. Only [`details`] may have a text that a client has chosen.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use serde_json::{Value, json};
use seriatim_core::StoreName;
use seriatim_core::feed::{HolderInfo, HolderKind};
use seriatim_kv::hosted::StoreTrouble;
use seriatim_net::{Clock, SystemClock};

use crate::lock;
use crate::monitoring::Monitoring;
use crate::monitoring::conflicts::ContendedKey;
use crate::monitoring::database::DatabaseState;
use crate::monitoring::queues::QueueFigures;
use crate::monitoring::sizes::KnownTable;
use crate::monitoring::transactions::Listed;

const KEYS_LISTED: usize = 20;
const CONSUMERS_LISTED: usize = 100;
const QUEUES_LISTED: usize = 100;

fn ms(time: Duration) -> u64 {
    time.as_millis().try_into().unwrap_or(u64::MAX)
}

fn holders(state: &DatabaseState) -> impl Iterator<Item = &HolderInfo> {
    state.feed.iter().flat_map(|feed| &feed.holders)
}

fn is_store(holder: &HolderInfo) -> bool {
    matches!(holder.kind, HolderKind::Store { .. })
}

/// The age of the oldest commit that a holder has not released.
fn lag_ms(state: &DatabaseState, holder: &HolderInfo) -> u64 {
    if holder.oldest_ms == 0 { 0 } else { state.feed_read_ms.saturating_sub(holder.oldest_ms) }
}

/// The part `database` of `/status`.
pub(super) fn database(monitoring: &Monitoring) -> Value {
    let state = lock(&monitoring.database);
    let holding = holders(&state).filter(|holder| is_store(holder));
    let mut stores = Vec::from_iter(holding.map(|holder| store(&state, &holder.name, Some(holder))));
    // A store with a trouble is listed even before the sequencer has told the feed's holders.
    let others = state.troubles.keys().filter(|name| !holders(&state).any(|holder| holder.name == **name));
    stores.extend(others.map(|name| store(&state, name, None)));
    let now_ms = SystemClock::default().wall_ms();
    json!({
        "last_commit": state.feed.as_ref().map(|feed| feed.last.0),
        "stores": stores,
        "consumers": holders(&state).filter(|holder| !is_store(holder)).count(),
        "last_backup_ms": state.last_backup_ms,
        "last_backup_age_ms": state.last_backup_ms.map(|at| now_ms.saturating_sub(at)),
    })
}

fn store(state: &DatabaseState, name: &StoreName, holder: Option<&HolderInfo>) -> Value {
    let trouble = state.troubles.get(name);
    let condition = match trouble {
        None => "ok",
        Some(StoreTrouble { has_lost_data: true, .. }) => "lost",
        Some(_) => "unreachable",
    };
    json!({
        "name": name.as_str(),
        "state": condition,
        "problem": trouble.map(|trouble| &trouble.why),
        "position": holder.map(|holder| holder.released.0),
        "lag_ms": holder.map(|holder| lag_ms(state, holder)),
        "lag_bytes": holder.map(|holder| holder.bytes),
        "absent_replicas": holder.map_or(0, |holder| holder.absent_replicas),
    })
}

/// The body of `/details`. Asking for it has the tables measured.
pub(super) fn details(monitoring: &Monitoring) -> Value {
    let now = Instant::now();
    let sizes = monitoring.sizes.ask();
    let mut queues = monitoring.queues();
    // The age counts in minutes, so that the queues whose workers keep up do not change places all the time.
    queues.sort_by_key(|queue| {
        let has_failed_jobs = queue.failed_jobs.is_some_and(|size| size.rows > 0);
        Reverse((has_failed_jobs, queue.oldest_due_ms.unwrap_or(0) / 60_000))
    });
    let keys = lock(&monitoring.contended_keys).list(now);
    let list = lock(&monitoring.transactions);
    let open = Vec::from_iter(list.open.iter().map(|open| transaction(open, None)));
    let ended = list.ended_slow.iter().map(|slow| transaction(slow, Some(now.saturating_duration_since(slow.seen_at))));
    let ended = Vec::from_iter(ended);
    drop(list);
    json!({
        "table_count": sizes.count,
        "tables": Vec::from_iter(sizes.tables.values().map(|known| table(known, now))),
        "tables_problem": sizes.problem,
        "slow_after_ms": monitoring.setup.get().and_then(|setup| setup.thresholds.slow_transaction).map(ms),
        "open_transactions": open,
        "ended_slow_transactions": ended,
        "contended_keys": Vec::from_iter(keys.iter().take(KEYS_LISTED).map(contended_key)),
        "consumers": consumers(&lock(&monitoring.database)),
        "queue_count": queues.len(),
        "queues": Vec::from_iter(queues.iter().take(QUEUES_LISTED).map(queue)),
    })
}

fn queue(queue: &QueueFigures) -> Value {
    json!({
        "name": queue.name,
        "jobs": queue.jobs.map(|size| size.rows),
        "jobs_accuracy": queue.jobs.map(|size| size.accuracy.name()),
        "oldest_due_ms": queue.oldest_due_ms,
        "failed_jobs": queue.failed_jobs.map(|size| size.rows),
        "failed_jobs_accuracy": queue.failed_jobs.map(|size| size.accuracy.name()),
        "failed_attempts": queue.failures.attempts,
        "given_up_jobs": queue.failures.given_up,
    })
}

fn table(known: &KnownTable, now: Instant) -> Value {
    json!({
        "name": known.table.name(),
        "counters": known.table.is_counters(),
        "time_to_live_ms": known.table.time_to_live().map(ms),
        "rows": known.size.map(|size| size.rows),
        "bytes": known.size.map(|size| size.bytes),
        "accuracy": known.size.map(|size| size.accuracy.name()),
        "age_ms": known.measured_at.map(|at| ms(now.saturating_duration_since(at))),
    })
}

/// 64-bit IDs are strings, because some JSON parsers round large numbers.
fn transaction(listed: &Listed, ended_ago: Option<Duration>) -> Value {
    json!({
        "tx": listed.tx.map(|tx| tx.0.to_string()),
        "label": listed.label.as_deref(),
        "token": listed.token.as_deref(),
        "age_ms": ms(listed.age()),
        "waits_for": listed.waiting.name(),
        "ended_ms_ago": ended_ago.map(ms),
    })
}

fn contended_key(key: &ContendedKey) -> Value {
    json!({
        "table": key.table,
        "key": key.key,
        "is_range": key.is_range,
        "conflicts": key.conflicts,
        "overestimate": key.overestimate,
        "winner": key.winner.as_deref(),
    })
}

/// The consumers that were dropped, and then those that lag most.
fn consumers(state: &DatabaseState) -> Vec<Value> {
    let is_dropped = |holder: &HolderInfo| holder.kind == HolderKind::Dropped;
    let mut consumers = Vec::from_iter(holders(state).filter(|holder| !is_store(holder)));
    consumers.sort_by_key(|holder| Reverse((is_dropped(holder), lag_ms(state, holder))));
    let describe = |holder: &HolderInfo| {
        json!({
            "name": holder.name.as_str(),
            "dropped": is_dropped(holder),
            "position": holder.released.0,
            "lag_ms": lag_ms(state, holder),
            "lag_bytes": holder.bytes,
        })
    };
    consumers.into_iter().take(CONSUMERS_LISTED).map(describe).collect()
}
