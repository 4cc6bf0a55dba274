//! `seriatim invalid`: lists invalid transactions, shows what blocks their removal, and forgets them manually.

use std::io::{self, Write};
use std::process::ExitCode;

use clap::{Args, Subcommand};
use serde::Serialize;
use seriatim_client::Client;
use seriatim_console::output::{Outcome, quoted};
use seriatim_core::{InvalidCause, Status, WritePointer};
use seriatim_values::format::{cause_name, duration, kind_name, utc};
use seriatim_values::time_arg::TimeArg;
use seriatim_wire::{CleanHolder, ListKind, ListRequest, PruneReport, Truncated};

use crate::args::CommonArgs;
use crate::confirm::ConfirmArgs;
use crate::store::{Bounds, StoreRow, bounds_text, stores_text};
use crate::tx::{self, PageArgs, pointer};
use crate::uncleaned;

#[derive(Subcommand)]
pub enum InvalidCommand {
    /// List the invalid transactions
    Ls(PageArgs),
    /// Count the invalid transactions
    Size(CommonArgs),
    /// Show the transaction or store that keeps invalid transactions from being forgotten
    Blocked(CommonArgs),
    /// Forget invalid transactions; safe only if none of their writes remains in any store
    Truncate(TruncateArgs),
}

#[derive(Args)]
#[command(group = clap::ArgGroup::new("which").required(true))]
pub struct TruncateArgs {
    /// Write pointers of the transactions (`tx_str` in JSON output)
    #[arg(value_name = "TX", value_parser = pointer, group = "which")]
    transactions: Vec<u64>,
    /// Forget all that began before this time: now-7d, now-1h30m (d, h, m, s), 2026-12-18T21:00:00Z, or milliseconds
    /// since 1970
    #[arg(long, value_name = "TIME", group = "which")]
    before: Option<TimeArg>,
    /// Forget them although a registered store has not cleaned them: writes that remain there become visible
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Serialize)]
struct Size {
    /// Transactions, and intervals that a crash left unaccounted.
    invalid: u64,
    /// Pointers that snapshots exclude for them, each interval counted once.
    excluded: u64,
}

#[derive(Serialize)]
struct Blocked {
    #[serde(flatten)]
    bounds: Bounds,
    invalid: u64,
    holder: Holder,
    stores: Vec<StoreRow>,
    /// The store that has cleaned least.
    slowest: Option<String>,
    server_time_ms: u64,
}

/// The transaction or batch that limits the clean bound.
#[derive(Serialize)]
#[serde(tag = "what", rename_all = "snake_case")]
enum Holder {
    Nothing,
    Open { tx: u64, kind: &'static str, remaining_ms: Option<u64>, session: u64, label: Option<String> },
    Deciding { tx: u64 },
    Recorded { tx: u64 },
    Applying { tx: u64, remaining_ms: u64 },
    Writing { tx: u64, kind: &'static str, cause: &'static str, remaining_ms: u64 },
}

#[derive(Serialize)]
struct Forgotten {
    /// False without `--yes`.
    done: bool,
    /// Transactions and intervals.
    forgotten: u64,
    /// Named transactions that are not invalid, or were lost in a crash.
    left: Vec<u64>,
    /// The first pointer of the time given with `--before`.
    before: Option<u64>,
    /// Registered stores that have not cleaned all of them.
    uncleaned_stores: Vec<String>,
}

/// Runs a command.
pub fn run(command: &InvalidCommand) -> Outcome {
    match command {
        InvalidCommand::Ls(args) => tx::list(args, ListKind::Invalid),
        InvalidCommand::Size(args) => size(args),
        InvalidCommand::Blocked(args) => blocked(args),
        InvalidCommand::Truncate(args) => truncate(args),
    }
}

fn size(args: &CommonArgs) -> Outcome {
    let client = args.target.connect_timed()?;
    let size = Size { invalid: client.pruning()?.invalid, excluded: client.state()?.invalid };
    args.output.finish(&size, |size, out| {
        writeln!(out, "{} invalid transactions, {} pointers excluded", size.invalid, size.excluded)
    })
}

fn blocked(args: &CommonArgs) -> Outcome {
    let client = args.target.connect_timed()?;
    let report = client.pruning()?;
    let blocked = Blocked {
        bounds: report.bounds.into(),
        invalid: report.invalid,
        holder: holder(&report),
        stores: StoreRow::all(&report),
        slowest: report.slowest().map(|(name, _)| name.to_string()),
        server_time_ms: client.state()?.server_time_ms,
    };
    args.output.finish(&blocked, blocked_text)
}

fn holder(report: &PruneReport) -> Holder {
    match &report.holder {
        CleanHolder::Nothing => Holder::Nothing,
        CleanHolder::Open(open) => Holder::Open {
            tx: open.tx.0,
            kind: kind_name(open.kind),
            remaining_ms: open.remaining_ms,
            session: open.session,
            label: open.label.as_deref().map(str::to_owned),
        },
        CleanHolder::Deciding(tx) => Holder::Deciding { tx: tx.0 },
        CleanHolder::Recorded(tx) => Holder::Recorded { tx: tx.0 },
        CleanHolder::Applying { tx, remaining_ms } => Holder::Applying { tx: tx.0, remaining_ms: *remaining_ms },
        CleanHolder::Writing { tx, kind, cause, remaining_ms } => {
            Holder::Writing { tx: tx.0, kind: kind_name(*kind), cause: cause_name(*cause), remaining_ms: *remaining_ms }
        }
    }
}

fn blocked_text(blocked: &Blocked, out: &mut dyn Write) -> io::Result<()> {
    writeln!(out, "{} invalid", blocked.invalid)?;
    bounds_text(&blocked.bounds, out)?;
    match &blocked.holder {
        Holder::Nothing => writeln!(out, "stores may clean up to the newest transaction that has finished")?,
        Holder::Open { tx, kind, remaining_ms, session, label } => {
            let label = label.as_ref().map_or(String::new(), |label| format!(" {}", quoted(label)));
            let expires = remaining_ms.map_or("never expires".to_owned(), |ms| format!("expires in {}", duration(ms)));
            writeln!(
                out,
                "the clean bound is blocked: {kind} {tx}{label} of session {session:016x} is open, {expires}"
            )?;
        }
        Holder::Deciding { tx } => writeln!(out, "the clean bound is blocked: {tx} is being decided")?,
        Holder::Recorded { tx } => {
            writeln!(out, "the clean bound is blocked: batch {tx} is not applied yet, see `seriatim batch show {tx}`")?;
        }
        Holder::Applying { tx, remaining_ms } => writeln!(
            out,
            "the clean bound is blocked for {}: an applier may still be writing the committed batch {tx}",
            duration(*remaining_ms)
        )?,
        Holder::Writing { tx, cause, remaining_ms, .. } if *cause == cause_name(InvalidCause::Unaccounted) => writeln!(
            out,
            "the clean bound is blocked for {}: a crash, restore or change of leader may have lost begins from {tx} on, whose \
             clients may still write",
            duration(*remaining_ms)
        )?,
        Holder::Writing { tx, kind, cause, remaining_ms } => writeln!(
            out,
            "the clean bound is blocked for {}: {kind} {tx} ({cause}) may still write, or have a write in transit",
            duration(*remaining_ms)
        )?,
    }
    stores_text(&blocked.stores, blocked.server_time_ms, out)?;
    match &blocked.slowest {
        Some(slowest) => writeln!(
            out,
            "the slowest store is {}: transactions stay invalid until it has cleaned them",
            quoted(slowest)
        ),
        None => Ok(()),
    }
}

fn truncate(args: &TruncateArgs) -> Outcome {
    let client = args.common.target.find()?;
    let before = match args.before {
        Some(moment) => Some(moment.pointer(client.state()?.server_time_ms)),
        None => None,
    };
    let (selected, left) = match before {
        Some(bound) => (select_before(&client, bound)?, Vec::new()),
        None => select_named(&client, &args.transactions)?,
    };
    let stores = uncleaned::uncleaned_stores(&client, selected.last)?;
    let is_guarded = !stores.is_empty() && !args.force;
    let refusal = (is_guarded && selected.count > 0).then(|| uncleaned::refusal(&stores, &selected.to_string()));
    let mut report = Forgotten {
        done: args.confirm.yes,
        forgotten: selected.count,
        left,
        before: before.map(|bound| bound.0),
        uncleaned_stores: if selected.count > 0 { stores } else { Vec::new() },
    };
    if args.confirm.yes {
        if let Some(refusal) = refusal {
            return Err(format!("nothing was done: {refusal}").into());
        }
        if !is_guarded {
            (report.forgotten, report.left) = forget(&client, before, &args.transactions)?;
        } else if let Some(bound) = before {
            let oldest =
                client.list(ListRequest { kind: ListKind::Open, after: WritePointer(0), max: 1 })?.entries.pop();
            oldest.filter(|open| open.tx < bound).map_or(Ok(()), |open| Err(still_open(open.tx)))?;
        }
    }
    let is_whole = report.done && report.left.is_empty();
    args.common
        .output
        .print_with_ids(&report, &["left"], |report, out| forgotten_text(report, refusal.as_deref(), out))?;
    Ok(if is_whole || args.confirm.dry_run { ExitCode::SUCCESS } else { ExitCode::from(1) })
}

/// Truncates. Returns how many transactions were forgotten, and the named ones that were not.
fn forget(
    client: &Client,
    before: Option<WritePointer>,
    named: &[u64],
) -> Result<(u64, Vec<u64>), Box<dyn std::error::Error>> {
    if let Some(bound) = before {
        return match client.truncate_before(bound)? {
            Truncated::Done(forgotten) => Ok((forgotten, Vec::new())),
            Truncated::InProgress(open) => Err(still_open(open).into()),
        };
    }
    let mut left = Vec::new();
    for tx in named {
        if !client.truncate(WritePointer(*tx))? {
            left.push(*tx);
        }
    }
    Ok(((named.len() - left.len()) as u64, left))
}

fn still_open(tx: WritePointer) -> String {
    format!("nothing was done: {tx} began before that time, is open, and may still become invalid")
}

fn forgotten_text(report: &Forgotten, refusal: Option<&str>, out: &mut dyn Write) -> io::Result<()> {
    for tx in &report.left {
        writeln!(out, "{tx} is not invalid, or was lost in a crash and needs --before")?;
    }
    // Echo the time, in case it was not parsed as the operator meant it.
    let before = report
        .before
        .map_or(String::new(), |bound| format!(" from before {}", utc(WritePointer(bound).ms_since_epoch())));
    if report.forgotten == 0 {
        return writeln!(out, "nothing was done: no invalid transaction{before} matched");
    }
    if report.done {
        writeln!(out, "forgot {}{before}", report.forgotten)?;
        let mut stores = report.uncleaned_stores.iter();
        return stores
            .try_for_each(|name| writeln!(out, "writes that remain in store {} are visible now", quoted(name)));
    }
    writeln!(out, "would forget up to {}{before}; nothing was done", report.forgotten)?;
    match refusal {
        Some(refusal) => writeln!(out, "with --yes: refused: {refusal}"),
        None => writeln!(
            out,
            "confirm with --yes only if none of their writes remains in any store: such writes would become visible"
        ),
    }
}

/// The invalid transactions and intervals that a command would forget.
#[derive(Default)]
struct Selection {
    count: u64,
    /// The highest pointer among them, without checkpoints.
    last: WritePointer,
}

impl Selection {
    fn add(&mut self, last: WritePointer) {
        self.count += 1;
        self.last = self.last.max(last);
    }
}

impl std::fmt::Display for Selection {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.count {
            1 => write!(f, "transaction {}", self.last),
            count => write!(f, "all of {count} transactions up to {}", self.last),
        }
    }
}

/// The named transactions that can be forgotten by name, and the others.
fn select_named(client: &Client, named: &[u64]) -> Result<(Selection, Vec<u64>), seriatim_client::Error> {
    let (mut selected, mut left) = (Selection::default(), Vec::new());
    for tx in named {
        match tx::find(client, ListKind::Invalid, WritePointer(*tx))? {
            Some(entry) if entry.status != Status::Invalid(InvalidCause::Unaccounted) => selected.add(entry.tx),
            _ => left.push(*tx),
        }
    }
    Ok((selected, left))
}

/// The invalid transactions and intervals that begin before a pointer.
fn select_before(client: &Client, bound: WritePointer) -> Result<Selection, seriatim_client::Error> {
    let (mut selected, mut after, mut more) = (Selection::default(), WritePointer(0), true);
    while more && after < bound {
        let page = client.list(ListRequest { kind: ListKind::Invalid, after, max: 10_000 })?;
        for entry in page.entries.iter().take_while(|entry| entry.tx < bound) {
            selected.add(WritePointer(entry.tx.0.saturating_add(entry.count).min(bound.0).saturating_sub(1)));
        }
        after = page.entries.last().map_or(after, |entry| entry.tx);
        more = page.more;
    }
    Ok(selected)
}
