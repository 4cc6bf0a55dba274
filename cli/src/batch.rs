//! `seriatim batch`: inspects and manages atomic batches that are not yet applied to all their stores.

use std::io::{self, Write};

use clap::{Args, Subcommand};
use serde::Serialize;
use seriatim_console::output::{Outcome, escape};
use seriatim_console::target::TimedClient;
use seriatim_core::{Status, WritePointer};
use seriatim_values::format::duration;
use seriatim_wire::{BatchAction, BatchInfo, Writes};

use crate::args::CommonArgs;
use crate::tx::{EndArgs, StatusReport, TxArgs, pointer};

/// Batches per list request.
const PAGE: u32 = 1_000;
/// At most 60 bytes of a key or value are shown.
const SHOWN_BYTES: usize = 60;

#[derive(Subcommand)]
pub enum BatchCommand {
    /// List the batches that are recorded but not yet committed
    Ls(ListArgs),
    /// Show the writes of a batch
    Show(TxArgs),
    /// Release quarantined batches to the appliers, or retry one batch now
    Retry(RetryArgs),
    /// Quarantine a batch: appliers skip it until `batch retry`
    Quarantine(TxArgs),
    /// Discard a batch: writes that it has already applied stay invisible permanently
    Discard(EndArgs),
}

#[derive(Args)]
pub struct ListArgs {
    /// List only quarantined batches
    #[arg(long)]
    quarantined: bool,
    /// List at most N batches
    #[arg(long, value_name = "N", default_value_t = 1000)]
    max: usize,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Args)]
#[command(group = clap::ArgGroup::new("which").required(true))]
pub struct RetryArgs {
    /// Write pointer of the transaction (`tx_str` in JSON output)
    #[arg(value_name = "TX", value_parser = pointer, group = "which")]
    tx: Option<u64>,
    /// Retry all quarantined batches
    #[arg(long, group = "which")]
    all: bool,
    /// Retry the quarantined batches that are not applied to this store
    #[arg(long, value_name = "NAME", group = "which")]
    store: Option<String>,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Serialize)]
struct List {
    batches: Vec<Row>,
    /// True if `--max` cut the list short.
    more: bool,
}

#[derive(Serialize)]
struct Retried {
    retried: u64,
}

#[derive(Serialize)]
struct Row {
    tx: u64,
    version: u64,
    recorded_ms: u64,
    quarantined: bool,
    /// Attempts that failed since the server was started.
    failed: u32,
    parts: Vec<Part>,
}

#[derive(Serialize)]
struct Part {
    store: String,
    bytes: u64,
    applied: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    writes: Option<Vec<Written>>,
}

#[derive(Serialize)]
struct Written {
    key: String,
    /// `None` if the key is deleted.
    value: Option<String>,
    /// The line of the text output, in which UTF-8 stays readable.
    #[serde(skip)]
    line: String,
}

/// Runs a command.
pub fn run(command: &BatchCommand) -> Outcome {
    match command {
        BatchCommand::Ls(args) => list(args),
        BatchCommand::Show(args) => show(args),
        BatchCommand::Retry(args) => retry(args),
        BatchCommand::Quarantine(args) => manage(args.tx, &args.common, BatchAction::SetAside),
        BatchCommand::Discard(args) => {
            let what =
                format!("batch {} would never be applied, although it was acknowledged to its client", args.one.tx);
            let discard = || manage(args.one.tx, &args.one.common, BatchAction::Discard);
            args.confirm.unless_confirmed(&what, args.one.common.output).unwrap_or_else(discard)
        }
    }
}

fn list(args: &ListArgs) -> Outcome {
    let client = args.common.target.find()?;
    let mut list = List { batches: Vec::new(), more: false };
    let mut after = WritePointer(0);
    loop {
        let page = client.list_batches(after, PAGE, false)?;
        let Some(last) = page.last() else { break };
        after = last.tx;
        list.batches.extend(page.iter().filter(|line| line.is_aside || !args.quarantined).map(row));
        if list.batches.len() > args.max {
            list.batches.truncate(args.max);
            list.more = true;
            break;
        }
    }
    let now_ms = client.state()?.server_time_ms;
    args.common.output.finish(&list, |list, out| match (list.batches.is_empty(), args.quarantined) {
        (false, _) => list_text(list, now_ms, out),
        (true, false) => writeln!(out, "no batch is pending"),
        (true, true) => writeln!(out, "no batch is quarantined"),
    })
}

fn list_text(list: &List, now_ms: u64, out: &mut dyn Write) -> io::Result<()> {
    writeln!(out, "{:<20} {:>12} {:>7}  STORES", "TX", "AGE", "FAILED")?;
    for batch in &list.batches {
        let age = duration(now_ms.saturating_sub(batch.recorded_ms));
        let stores: Vec<String> = batch.parts.iter().map(Part::brief).collect();
        let aside = if batch.quarantined { "  quarantined" } else { "" };
        writeln!(out, "{:<20} {age:>12} {:>7}  {}{aside}", batch.tx, batch.failed, stores.join(", "))?;
    }
    if list.more { writeln!(out, "… and more; raise --max") } else { Ok(()) }
}

fn show(args: &TxArgs) -> Outcome {
    let client = args.common.target.connect_timed()?;
    let found = find(&client, WritePointer(args.tx), true)?;
    args.common.output.finish(&row(&found), |row, out| {
        let state = if row.quarantined { "quarantined" } else { "recorded" };
        writeln!(out, "{} is {state}; its writes have version {}", row.tx, row.version)?;
        for part in &row.parts {
            writeln!(out, "{}", part.brief())?;
            for written in part.writes.iter().flatten() {
                writeln!(out, "  {}", written.line)?;
            }
        }
        Ok(())
    })
}

fn find(client: &TimedClient, tx: WritePointer, with_writes: bool) -> Result<BatchInfo, Box<dyn std::error::Error>> {
    let found = client.list_batches(WritePointer(tx.0 - 1), 1, with_writes)?.pop().filter(|line| line.tx == tx);
    match found {
        Some(line) => Ok(line),
        None => {
            Err(format!("batch {tx} is not pending: the transaction is {}", StatusReport::from(client.status(tx)?))
                .into())
        }
    }
}

/// Retries batches one by one, oldest first. An outage may leave thousands.
fn retry(args: &RetryArgs) -> Outcome {
    if let Some(tx) = args.tx {
        return manage(tx, &args.common, BatchAction::Retry);
    }
    let client = args.common.target.find()?;
    let is_for = |line: &BatchInfo, store: &str| {
        let mut parts = line.parts.iter().enumerate();
        parts.any(|(number, part)| part.store.as_str() == store && line.applied >> number & 1 == 0)
    };
    let (mut after, mut retried) = (WritePointer(0), 0);
    loop {
        let page = client.list_batches(after, PAGE, false)?;
        let Some(last) = page.last() else { break };
        after = last.tx;
        let is_meant = |line: &&BatchInfo| line.is_aside && args.store.as_ref().is_none_or(|store| is_for(line, store));
        for line in page.iter().filter(is_meant) {
            // The batch may have been discarded since it was listed.
            retried += u64::from(client.manage_batch(line.tx, BatchAction::Retry)? == Status::Recorded);
        }
    }
    args.common.output.finish(&Retried { retried }, |_, out| match (retried, &args.store) {
        (0, None) => writeln!(out, "no batch is quarantined"),
        (0, Some(store)) => writeln!(out, "no quarantined batch writes to {}", escape(store)),
        _ => writeln!(out, "{retried} batches were released to the appliers"),
    })
}

fn manage(tx: u64, CommonArgs { target, output }: &CommonArgs, act: BatchAction) -> Outcome {
    let client = target.connect_timed()?;
    let tx = WritePointer(tx);
    find(&client, tx, false)?;
    let status = StatusReport::from(client.manage_batch(tx, act)?);
    output.finish(&status, |status, out| match act {
        BatchAction::SetAside => {
            writeln!(out, "{tx} is {status} and quarantined: release it with `seriatim batch retry {tx}`")
        }
        BatchAction::Retry => writeln!(out, "{tx} is {status} and was released to the appliers"),
        BatchAction::Discard => writeln!(out, "{tx} is {status}"),
    })
}

fn row(line: &BatchInfo) -> Row {
    let part = |(number, part): (usize, &seriatim_wire::PartInfo)| Part {
        store: part.store.to_string(),
        bytes: part.bytes,
        applied: line.applied >> number & 1 == 1,
        writes: part.writes.as_ref().map(|writes| match Writes::new(writes) {
            Ok(writes) => writes.map(|(key, value)| Written::new(key, value)).collect(),
            Err(_) => vec![Written::new(b"(unreadable)", Some(writes))],
        }),
    };
    Row {
        tx: line.tx.0,
        version: line.version.0,
        recorded_ms: line.at_ms,
        quarantined: line.is_aside,
        failed: line.failed,
        parts: line.parts.iter().enumerate().map(part).collect(),
    }
}

fn shown(bytes: &[u8]) -> String {
    let more = if bytes.len() > SHOWN_BYTES { "…" } else { "" };
    format!("{}{more}", bytes[..bytes.len().min(SHOWN_BYTES)].escape_ascii())
}

/// As [`shown`], but text stays text.
fn readable(bytes: &[u8]) -> String {
    let Ok(text) = str::from_utf8(bytes) else { return shown(bytes) };
    if text.is_ascii() {
        return shown(bytes);
    }
    let more = if text.len() > SHOWN_BYTES { "…" } else { "" };
    format!("{}{more}", escape(&text[..text.floor_char_boundary(SHOWN_BYTES)].replace('\\', "\\\\")))
}

impl Written {
    fn new(key: &[u8], value: Option<&[u8]>) -> Written {
        let change = value.map_or("deleted".into(), |value| format!("= {}", readable(value)));
        Written { key: shown(key), value: value.map(shown), line: format!("{} {change}", readable(key)) }
    }
}

impl Part {
    fn brief(&self) -> String {
        let Part { store, bytes, applied, .. } = self;
        format!("{} {}", escape(store), if *applied { "applied".to_owned() } else { format!("{bytes} bytes") })
    }
}
