//! JSON responses for the live page, `seriatim top` and scripts.
//!
//! Counters and histograms are cumulative: rates and percentiles come from the difference of two responses.
//! `docs/metrics.md` describes each value.

use serde_json::{Value, json};
use seriatim_core::Status;
use seriatim_core::feed::{HolderInfo, HolderKind};
use seriatim_engine::driver::{Cause, CleaningReport, FeedReport, FeedStatus};
use seriatim_engine::{Counts, Histogram, REFUSALS};
use seriatim_wire::{AlarmInfo, Alarms, Members, TransactionInfo};

/// Properties of a server that are fixed while it runs.
pub(super) struct About {
    pub address: String,
    pub store: String,
    pub storage: String,
    pub durable: bool,
    pub asks_for_tokens: bool,
}

/// Whether a reply has the texts that clients have chosen, such as labels and the names of consumers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Names {
    Shown,
    Hidden,
}

impl Names {
    pub fn show(self, name: Option<&str>) -> Option<&str> {
        name.filter(|_| self == Names::Shown)
    }
}

/// The body of `/status`. `members` is `None` on a standalone server.
pub(super) fn status(about: &About, counts: &Counts, uptime_ms: u64, wall_ms: u64, members: Option<&Members>) -> Value {
    let refused: serde_json::Map<_, _> = REFUSALS
        .iter()
        .zip(&counts.refused)
        .map(|(reason, count)| ((*reason).to_owned(), count.get().into()))
        .collect();
    json!({
        "version": env!("CARGO_PKG_VERSION"),
        "address": about.address,
        "sequencer_id": about.store,
        "uptime_ms": uptime_ms,
        "server_time_ms": wall_ms,
        "storage": about.storage,
        "durable": about.durable,
        "asks_for_tokens": about.asks_for_tokens,
        "alarms": alarms(counts),
        "counters": {
            "begun": counts.begun.get(),
            "refused_begins": counts.begins_refused.get(),
            "timestamps": counts.timestamps.get(),
            "aborted": counts.aborted.get(),
            "committed": counts.commits.get(),
            "refused": refused,
            "log_written_bytes": counts.log_written_bytes.get(),
            "log_images": counts.images.get(),
        },
        "gauges": {
            "open": counts.open.get(),
            "invalid": counts.invalid.get(),
            "excluded": counts.excluded.get(),
            "checked_change_sets": counts.checked_sets.get(),
            "recorded_batches": counts.batches.get(),
            "quarantined_batches": counts.batches_aside.get(),
            "connections": counts.connections.get(),
            "log_segments": counts.log_segments.get(),
            "window_left_ms": counts.window_left_ms.get(),
            "oldest_transaction_ms": counts.oldest_ms.get(),
        },
        "histograms": {
            "begin_us": histogram(&counts.begin_time),
            "commit_us": histogram(&counts.commit_time),
            "group_wait_us": histogram(&counts.group_wait),
            "sync_us": histogram(&counts.sync_time),
            "group_records": histogram(&counts.group_records),
            "group_bytes": histogram(&counts.group_bytes),
        },
        "cluster": members.map(|members| cluster(members, counts)),
    })
}

/// The part `alarms` of `/status`.
pub(super) fn alarms(counts: &Counts) -> Vec<Value> {
    let alarm = |alarm: AlarmInfo| json!({ "name": alarm.name(), "what": alarm.what(), "next": alarm.next_step() });
    Alarms(counts.alarms.get()).active().map(alarm).collect()
}

/// The part `cleaning` of `/status`, with the stores that have been uncleaned longest first.
pub(super) fn cleaning(report: &CleaningReport) -> Value {
    let mut stores = Vec::from_iter(&report.uncleaned_ms);
    stores.sort_by_key(|(_, ms)| std::cmp::Reverse(**ms));
    let stores =
        stores.iter().map(|(name, ms)| json!({ "name": name.as_str(), "uncleaned_ms": ms, "next": name.next_step() }));
    json!({
        "clean_bound_held_ms": report.clean_held_ms,
        "visibility_bound_held_ms": report.visible_held_ms,
        "stores": stores.collect::<Vec<_>>(),
    })
}

/// The part `feeds` of `/status`. It shows no entry.
pub(super) fn feeds(report: &FeedReport, names: Names) -> Value {
    let holder = |feed: &FeedStatus, holder: &HolderInfo| {
        let (kind, replicas) = match holder.kind {
            HolderKind::Store { replicas } => ("store", Some(replicas)),
            HolderKind::Consumer(_) => ("consumer", None),
            HolderKind::Dropped => ("dropped", None),
        };
        let absent = feed.absent.iter().find(|absent| absent.holder == holder.name);
        let store = feed.history.stores.iter().find(|store| store.name == holder.name);
        let this = Cause::Holder(holder.name.clone());
        let causes = report.causes.iter().filter(|(_, id, cause)| (*id, cause) == (feed.info.feed, &this));
        // The operator has named the stores.
        let name = Some(holder.name.as_str());
        let name = if kind == "store" { name } else { names.show(name) };
        json!({
            "name": name,
            "kind": kind,
            "bytes": holder.bytes,
            "lag_ms": report.lag_ms(holder),
            "replicas": replicas,
            "absent_replicas": absent.map_or(0, |absent| absent.replicas.saturating_sub(absent.confirmed)),
            "repaired_to": store.and_then(|store| store.repaired_to).map(|csn| csn.0),
            "released": holder.released.0,
            "alarms": causes.map(|(alarm, ..)| alarm.name()).collect::<Vec<_>>(),
        })
    };
    let feed = |feed: &FeedStatus| {
        json!({
            "id": feed.info.feed.to_string(),
            "tail_bytes": feed.info.bytes,
            "used_bytes": feed.used_bytes,
            "staged_bytes": feed.info.staged_bytes(),
            "bytes_max": feed.info.bytes_max,
            "history_bytes": feed.history.bytes,
            "history_age_ms": feed.history.age_ms,
            "holders": feed.info.holders.iter().map(|one| holder(feed, one)).collect::<Vec<_>>(),
        })
    };
    report.feeds.iter().map(feed).collect()
}

pub(super) fn histogram(counted: &Histogram) -> Value {
    json!({ "sum": counted.sum(), "buckets": counted.buckets().collect::<Vec<_>>() })
}

fn cluster(members: &Members, counts: &Counts) -> Value {
    let knows_all = members.leader == members.me;
    let line = |line: &seriatim_wire::MemberInfo| {
        json!({
            "id": line.id,
            "id_str": line.id.to_string(),
            "client": line.client,
            "peer": line.peer,
            "role": line.role.name(),
            "rack": line.rack,
            "leads": line.id == members.leader,
            "behind": knows_all.then(|| members.committed.saturating_sub(line.matched)),
            "heard_ms": line.heard_ms,
        })
    };
    json!({
        "me": members.me,
        "me_str": members.me.to_string(),
        "leads": counts.leads.get() == 1,
        "term": members.token,
        "voters": counts.voters.get(),
        "voters_heard": counts.voters_heard.get(),
        "members": members.lines.iter().map(line).collect::<Vec<_>>(),
    })
}

/// An open transaction. The session ID is omitted because it grants ownership. 64-bit IDs are strings because some JSON
/// parsers round large numbers.
pub(super) fn transaction(listed: &TransactionInfo, wall_ms: u64, names: Names) -> Value {
    json!({
        "tx": listed.tx.0.to_string(),
        "tx_str": listed.tx.0.to_string(),
        "label": names.show(listed.label.as_deref()),
        "kind": kind(listed),
        "age_ms": wall_ms.saturating_sub(listed.tx.ms_since_epoch()),
        "remaining_ms": listed.remaining_ms,
        "status": name(listed.status),
    })
}

fn kind(listed: &TransactionInfo) -> &'static str {
    match listed.kind {
        seriatim_core::Kind::Short => "short",
        seriatim_core::Kind::Long => "long",
    }
}

pub(super) fn name(status: Status) -> &'static str {
    match status {
        Status::Open => "open",
        Status::Deciding => "deciding",
        Status::Refused => "refused",
        Status::Committed(_) => "committed",
        Status::Aborted => "aborted",
        Status::Invalid(_) => "invalid",
        Status::Recorded => "recorded",
        Status::Forgotten => "forgotten",
    }
}
