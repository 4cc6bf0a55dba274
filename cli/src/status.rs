//! `seriatim status`: the state and alarms of a server.

use std::io::{self, Write};

use serde::Serialize;
use seriatim_client::Client;
use seriatim_console::output::{Outcome, escape, quoted};
use seriatim_core::WritePointer;
use seriatim_values::format::{duration, kind_name};
use seriatim_wire::{ListKind, ListRequest};

use crate::args::CommonArgs;
use crate::cluster;
use crate::feed::list::{self, Feed};
use crate::store::StoreRow;

#[derive(Serialize)]
struct Report {
    address: String,
    /// The address is that of a table server, and all else describes its sequencer.
    via_tables: bool,
    version: String,
    sequencer_id: String,
    durable: bool,
    storage: String,
    uptime_ms: u64,
    boot: u64,
    read_pointer: u64,
    next_pointer: u64,
    window_end: u64,
    commit_number: u64,
    snapshot: u64,
    visibility_bound: u64,
    open: u64,
    invalid: u64,
    excluded: u64,
    outcomes: u64,
    connections: u64,
    durable_lsn: u64,
    sequencer_time_ms: u64,
    alarms: Vec<AlarmRow>,
    /// The report of `seriatim cluster status`; `None` for a standalone server.
    cluster: Option<cluster::Report>,
    /// `None` if no transaction is open, there is no leader, or the token lacks the role admin.
    oldest: Option<Oldest>,
    /// As in `seriatim store ls`; `None` if there is no leader, or the token lacks the role admin.
    stores: Option<Vec<StoreRow>>,
    /// As in `seriatim feed ls`; `None` if there is no leader, or its release has no feeds.
    feeds: Option<Vec<Feed>>,
    server_time_ms: u64,
}

/// The oldest open transaction and its owner.
#[derive(Serialize)]
struct Oldest {
    tx: u64,
    age_ms: u64,
    kind: &'static str,
    session: u64,
    label: Option<String>,
}

/// An active alarm.
#[derive(Serialize)]
struct AlarmRow {
    name: &'static str,
    what: &'static str,
    next: &'static str,
}

/// Runs the command.
pub fn run(args: &CommonArgs) -> Outcome {
    let client = args.target.connect_timed()?;
    let address = client.address().to_string();
    let state = client.state()?;
    let cluster = cluster::fetch_status(&args.target, &client)?;
    let oldest = if cluster.has_leader() { oldest(&client, state.server_time_ms) } else { None };
    let pruning = if cluster.has_leader() { client.pruning().ok() } else { None };
    let ask = |request| Ok(client.feed(&request)?);
    let feeds = if cluster.has_leader() { list::feeds(&ask, None).ok() } else { None };
    let report = Report {
        address,
        via_tables: client.is_via_tables(),
        version: state.version,
        sequencer_id: state.store.to_string(),
        durable: state.durable,
        storage: state.storage,
        uptime_ms: state.uptime_ms,
        boot: state.boot,
        read_pointer: state.read_pointer.0,
        next_pointer: state.next_pointer.0,
        window_end: state.window_end.0,
        commit_number: state.csn.0,
        snapshot: state.snapshot,
        visibility_bound: state.visibility_bound.0,
        open: state.open,
        invalid: state.invalid,
        excluded: state.excluded,
        outcomes: state.outcomes,
        connections: state.connections,
        durable_lsn: state.durable_lsn,
        sequencer_time_ms: state.sequencer_time_ms,
        alarms: state
            .alarms
            .active()
            .map(|alarm| AlarmRow { name: alarm.name(), what: alarm.what(), next: alarm.next_step() })
            .collect(),
        cluster: Some(cluster).filter(cluster::Report::is_cluster),
        oldest,
        stores: pruning.as_ref().map(StoreRow::all),
        feeds: feeds.map(|feeds| feeds.iter().map(|info| Feed::with_history(info, &ask)).collect()),
        server_time_ms: state.server_time_ms,
    };
    args.output.finish(&report, text)
}

fn oldest(client: &Client, now_ms: u64) -> Option<Oldest> {
    let first = ListRequest { kind: ListKind::Open, after: WritePointer(0), max: 1 };
    let page = client.list(first).ok()?;
    page.entries.first().map(|entry| Oldest {
        tx: entry.tx.0,
        age_ms: now_ms.saturating_sub(entry.tx.ms_since_epoch()),
        kind: kind_name(entry.kind),
        session: entry.session,
        label: entry.label.as_deref().map(str::to_owned),
    })
}

fn text(report: &Report, out: &mut dyn Write) -> io::Result<()> {
    let durable = if report.durable { "durable" } else { "NOT durable" };
    writeln!(
        out,
        "seriatim {} {} {}, up {}",
        escape(&report.version),
        if report.via_tables { "behind the table server at" } else { "at" },
        escape(&report.address),
        duration(report.uptime_ms)
    )?;
    writeln!(out, "sequencer ID   {}", report.sequencer_id)?;
    writeln!(out, "log            {durable}: {}", escape(&report.storage))?;
    if let Some(cluster) = &report.cluster {
        writeln!(out, "cluster        {}", cluster.summary())?;
    }
    writeln!(out, "commits        {}", report.commit_number)?;
    writeln!(out, "open           {}", report.open)?;
    if let Some(Oldest { tx, age_ms, kind, session, label }) = &report.oldest {
        let whose = label.as_ref().map_or_else(|| format!("session {session:016x}"), |label| quoted(label));
        writeln!(out, "oldest         {tx}, {kind}, begun {} ago by {whose}", duration(*age_ms))?;
    }
    writeln!(out, "invalid        {}", report.invalid)?;
    if let Some(stores) = &report.stores {
        let slowest = StoreRow::slowest_text(stores, report.server_time_ms);
        let slowest = slowest.map_or(String::new(), |slowest| format!(", the slowest is {slowest}"));
        writeln!(out, "stores         {}{slowest}", stores.len())?;
    }
    report.feeds.iter().flatten().try_for_each(|feed| writeln!(out, "feed           {}", feed.summary()))?;
    writeln!(out, "read pointer   {}", report.read_pointer)?;
    writeln!(out, "next pointer   {}", report.next_pointer)?;
    writeln!(out, "window end     {}", report.window_end)?;
    writeln!(out, "connections    {}", report.connections)?;
    report
        .alarms
        .iter()
        .try_for_each(|alarm| writeln!(out, "ALARM          {}\n        next:  {}", alarm.what, alarm.next))
}
