//! The second phase: callers update one key through its queue, whose first transaction hangs or dies.

use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use serde::Serialize;
use seriatim_core::{BeginOptions, ChangeId};
use seriatim_kv::{AnyStore, Db, Error, RunOptions, Table};

use crate::error::{CheckError, running};
use crate::harness::Harness;
use crate::harness::report::write_counts;
use crate::harness::threads::alongside;

const CALLERS: usize = 8;
const KEY: &[u8] = b"hot";
/// Timeouts of the callers, and of the holder and its waiter. After half of its timeout, a begin leaves the queue regardless.
const CALLER_TIMEOUT_MS: u64 = 2_000;
const PROBE_TIMEOUT_MS: u64 = 6_000;
/// The longest wait behind a stuck holder: far above the lease of 250 ms, and below the time at which the waiter leaves.
const WAIT_MAX: Duration = Duration::from_millis(PROBE_TIMEOUT_MS / 2 - 100);
const QUEUED: &str = "seriatim_queued_begins_total";
const EXPIRED: &str = "seriatim_expired_queue_leases_total";

/// Field names are stable JSON keys.
#[derive(Default, Serialize)]
pub struct Results {
    updates: u64,
    /// From the server's metrics.
    queued_begins: u64,
    expired_leases: u64,
    /// The longest wait behind a holder that hung or died.
    longest_wait_ms: u64,
}

pub fn check(harness: &Harness, store: impl Into<AnyStore>) -> Result<Results, CheckError> {
    let db = Db::new(store, harness.connect()?);
    let (table, server) = (Table::new("queued"), &harness.servers.all()[harness.servers.leader()?]);
    let id = table.change_id(KEY).map_err(running("name the key"))?;
    let (updates, mut longest) = (AtomicU64::new(0), Duration::ZERO);
    let call = |_, is_over: &AtomicBool| update(&db, &table, is_over, &updates);
    let (ends, ()) = alongside(0..CALLERS, call, || {
        harness.wait_until("no begin was queued", || server.metric(QUEUED).is_ok_and(|queued| queued > 0))?;
        for (fate, dies) in [("hung", false), ("died", true)] {
            let expired = server.metric(EXPIRED)?;
            let wait = wait_behind_holder(harness, id, dies)?;
            longest = longest.max(wait);
            if wait > WAIT_MAX {
                harness.violations.add(format!("a begin waited {} ms behind a holder that {fate}", wait.as_millis()));
                break;
            }
            if server.metric(EXPIRED)? == expired {
                harness.violations.add(format!("no lease expired, although its holder {fate}"));
            }
            let before = updates.load(Ordering::Relaxed);
            harness.wait_until("the callers commit no more", || updates.load(Ordering::Relaxed) > before)?;
        }
        Ok(())
    })?;
    ends.into_iter().try_for_each(|end| end).map_err(running("update the hot key"))?;
    let value = db.run(|tx| tx.get(&table, KEY)).map_err(running("read the hot key"))?;
    let (value, updates) = (number(value.as_deref()), updates.into_inner());
    if value != updates {
        harness.violations.add(format!("the hot key holds {value} after {updates} increments"));
    }
    let (queued_begins, expired_leases) = (server.metric(QUEUED)?, server.metric(EXPIRED)?);
    Ok(Results { updates, queued_begins, expired_leases, longest_wait_ms: longest.as_millis() as u64 })
}

fn number(value: Option<&[u8]>) -> u64 {
    value.and_then(|value| value.try_into().ok()).map_or(0, u64::from_be_bytes)
}

fn update(db: &Db, table: &Table, is_over: &AtomicBool, updates: &AtomicU64) -> Result<(), Error> {
    let options = RunOptions { timeout_ms: Some(CALLER_TIMEOUT_MS), ..RunOptions::default() };
    while !is_over.load(Ordering::Relaxed) {
        match db.run_with(options, |tx| {
            tx.fetch_update(table, KEY, |value| Some((number(value) + 1).to_be_bytes().to_vec()))
        }) {
            Ok(_) => _ = updates.fetch_add(1, Ordering::Relaxed),
            Err(error) if error.is_retryable() => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

/// Begins a transaction in the queue and leaves it open. Returns how long the next begin has to wait.
fn wait_behind_holder(harness: &Harness, id: ChangeId, dies: bool) -> Result<Duration, CheckError> {
    let (holder, waiter) = (harness.connect()?, harness.connect()?);
    let options = BeginOptions { timeout_ms: Some(PROBE_TIMEOUT_MS), ..BeginOptions::default() };
    let stuck = holder.begin_queued(options, Some("holder"), id)?.leave_open();
    // Of a client's death, the server sees only that its connection closes.
    let _connection = (!dies).then_some(holder);
    let asked = Instant::now();
    let next = waiter.begin_queued(options, Some("waiter"), id)?;
    let wait = asked.elapsed();
    next.abort().and_then(|_| waiter.abort_after_rollback(stuck))?;
    Ok(wait)
}

impl fmt::Display for Results {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_counts(
            f,
            [
                ("updates of the hot key", self.updates),
                ("begins that waited in a queue", self.queued_begins),
                ("leases that expired", self.expired_leases),
                ("longest wait behind a stuck holder, ms", self.longest_wait_ms),
            ],
        )
    }
}
