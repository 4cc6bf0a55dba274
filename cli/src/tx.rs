//! `seriatim tx`: lists, inspects, aborts and invalidates transactions.

use std::error::Error;
use std::io::{self, Write};
use std::process::ExitCode;

use clap::{Args, Subcommand};
use serde::Serialize;
use seriatim_client::Client;
use seriatim_console::output::{Outcome, note, parse_id, quoted};
use seriatim_console::target::TimedClient;
use seriatim_core::{Kind, Status, WritePointer};
use seriatim_values::format::{cause_name, duration, kind_name};
use seriatim_wire::{ListKind, ListRequest, TransactionInfo};

use crate::args::CommonArgs;
use crate::confirm::ConfirmArgs;
use crate::conflicts::{self, ConflictsArgs};
use crate::uncleaned;

#[derive(Subcommand)]
pub enum TxCommand {
    /// List the open transactions, or the invalid ones
    Ls(LsArgs),
    /// Show the status of a transaction
    Show(TxArgs),
    /// Show the change IDs (key hashes) with the most conflicts
    Conflicts(ConflictsArgs),
    /// Abort a transaction whose writes were rolled back, or that wrote nothing: writes that remain become visible. If in doubt, invalidate
    Abort(AbortArgs),
    /// Invalidate a transaction whose writes may remain in a store: they stay invisible
    Invalidate(EndArgs),
}

#[derive(Args)]
pub struct LsArgs {
    #[command(flatten)]
    page: PageArgs,
    /// List the invalid transactions instead of the open ones
    #[arg(long)]
    invalid: bool,
}

#[derive(Args)]
pub struct PageArgs {
    /// Start the list after this transaction
    #[arg(long, value_name = "TX", default_value_t = 0, value_parser = parse_id)]
    after: u64,
    /// List at most N transactions
    #[arg(long, value_name = "N", default_value_t = 1000)]
    max: usize,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Args)]
pub struct TxArgs {
    /// Write pointer of the transaction (`tx_str` in JSON output)
    #[arg(value_parser = pointer)]
    pub tx: u64,
    #[command(flatten)]
    pub common: CommonArgs,
}

#[derive(Args)]
pub struct EndArgs {
    #[command(flatten)]
    pub one: TxArgs,
    #[command(flatten)]
    pub confirm: ConfirmArgs,
}

#[derive(Args)]
pub struct AbortArgs {
    #[command(flatten)]
    end: EndArgs,
    /// Abort an invalid transaction although a registered store has not cleaned it
    #[arg(long)]
    force: bool,
}

#[derive(Serialize)]
struct Row {
    tx: u64,
    /// More than 1 for a range that a crash left unaccounted.
    count: u64,
    #[serde(flatten)]
    status: StatusReport,
    born_ms: u64,
    #[serde(flatten)]
    open: OpenReport,
}

#[derive(Serialize)]
struct List {
    transactions: Vec<Row>,
    /// True if more transactions follow the last one.
    more: bool,
}

#[derive(Serialize)]
struct One {
    tx: u64,
    #[serde(flatten)]
    status: StatusReport,
    born_ms: u64,
    /// False if the transaction had ended before.
    changed: bool,
}

#[derive(Serialize)]
struct Shown {
    tx: u64,
    #[serde(flatten)]
    status: StatusReport,
    born_ms: u64,
    #[serde(flatten)]
    open: Option<OpenReport>,
}

/// The details that are known only while a transaction is open.
#[derive(Serialize)]
struct OpenReport {
    kind: &'static str,
    remaining_ms: Option<u64>,
    session: u64,
    deferred: bool,
    detached: bool,
    snapshot: u64,
    checkpoints: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    label: Option<String>,
}

#[derive(Serialize)]
pub struct StatusReport {
    status: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    commit_number: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    cause: Option<&'static str>,
}

impl From<Status> for StatusReport {
    fn from(status: Status) -> StatusReport {
        let (status, commit_number, cause) = match status {
            Status::Open => ("open", None, None),
            Status::Deciding => ("deciding", None, None),
            Status::Committed(csn) => ("committed", Some(csn.0), None),
            Status::Refused => ("refused", None, None),
            Status::Aborted => ("aborted", None, None),
            Status::Invalid(cause) => ("invalid", None, Some(cause_name(cause))),
            Status::Forgotten => ("forgotten", None, None),
            Status::Recorded => ("recorded", None, None),
        };
        StatusReport { status, commit_number, cause }
    }
}

impl std::fmt::Display for StatusReport {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match (self.commit_number, self.cause) {
            (Some(number), _) => write!(f, "{} as number {number}", self.status),
            (_, Some(cause)) => write!(f, "{} ({cause})", self.status),
            _ => f.write_str(self.status),
        }
    }
}

/// Parses a write pointer.
pub fn pointer(text: &str) -> Result<u64, String> {
    match parse_id(text)? {
        pointer @ 1.. => Ok(pointer),
        _ => Err("a transaction is named by its write pointer, a number like 1796079087692000000".to_owned()),
    }
}

/// Runs a command.
pub fn run(command: &TxCommand) -> Outcome {
    match command {
        TxCommand::Ls(args) => list(&args.page, if args.invalid { ListKind::Invalid } else { ListKind::Open }),
        TxCommand::Show(args) => show(args),
        TxCommand::Conflicts(args) => conflicts::run(args),
        TxCommand::Abort(args) => {
            let what = "its remaining writes would become visible; this is safe if it rolled back or wrote nothing";
            end(&args.end, what, !args.force, |client, tx| client.abort_after_rollback(tx))
        }
        TxCommand::Invalidate(args) => {
            let what =
                "it could no longer commit, and its writes would stay excluded until all stores have cleaned them";
            end(args, what, false, |client, tx| {
                client.invalidate(tx)?;
                client.status(tx)
            })
        }
    }
}

/// Lists transactions, page by page.
pub fn list(args: &PageArgs, kind: ListKind) -> Outcome {
    let client = args.common.target.find()?;
    let mut list = List { transactions: Vec::new(), more: true };
    let mut after = WritePointer(args.after);
    while list.more && list.transactions.len() < args.max {
        let max = (args.max - list.transactions.len()).min(1000) as u32;
        let page = client.list(ListRequest { kind, after, max })?;
        after = page.entries.last().map_or(after, |entry| entry.tx);
        list.more = page.more;
        list.transactions.extend(page.entries.iter().map(row));
    }
    args.common.output.finish(&list, |list, out| list_text(list, kind == ListKind::Invalid, out))
}

fn show(args: &TxArgs) -> Outcome {
    let client = args.common.target.connect_timed()?;
    let tx = WritePointer(args.tx);
    let status = client.status(tx)?;
    require_issued(&client, tx, status)?;
    let mut shown = Shown { tx: tx.0, status: status.into(), born_ms: tx.ms_since_epoch(), open: None };
    if matches!(status, Status::Open | Status::Refused) {
        shown.open = find(&client, ListKind::Open, tx)?.map(|entry| row(&entry).open);
    }
    args.common.output.finish(&shown, |shown, out| {
        writeln!(out, "{} is {}", shown.tx, shown.status)?;
        let Some(open) = &shown.open else { return Ok(()) };
        let expires = open.remaining_ms.map_or("never".to_owned(), |ms| format!("in {}", duration(ms)));
        writeln!(
            out,
            "{}, expires {expires}, begun at commit {} by session {:016x}",
            open.kind, open.snapshot, open.session
        )?;
        if open.checkpoints > 0 {
            writeln!(out, "{} checkpoints", open.checkpoints)?;
        }
        open.label.as_ref().map_or(Ok(()), |label| writeln!(out, "label {}", quoted(label)))
    })
}

fn row(entry: &TransactionInfo) -> Row {
    Row {
        tx: entry.tx.0,
        count: entry.count,
        status: entry.status.into(),
        born_ms: entry.tx.ms_since_epoch(),
        open: OpenReport {
            kind: kind_name(entry.kind),
            remaining_ms: entry.remaining_ms,
            session: entry.session,
            deferred: entry.deferred,
            detached: entry.detached,
            snapshot: entry.snapshot.0,
            checkpoints: entry.checkpoints,
            label: entry.label.as_deref().map(str::to_owned),
        },
    }
}

fn list_text(list: &List, invalid: bool, out: &mut dyn Write) -> io::Result<()> {
    if list.transactions.is_empty() {
        return writeln!(out, "no transaction is {}", if invalid { "invalid" } else { "open" });
    }
    writeln!(out, "{:<20} {:<6} {:<12} status", "transaction", "kind", "expires in")?;
    for row in &list.transactions {
        let expires = row.open.remaining_ms.map_or("-".to_owned(), duration);
        let more =
            if row.count > 1 { format!(": a skipped range of {} reserved pointers", row.count) } else { String::new() };
        let label = row.open.label.as_ref().map_or(String::new(), |label| format!(", label {}", quoted(label)));
        writeln!(out, "{:<20} {:<6} {:<12} {}{more}{label}", row.tx, row.open.kind, expires, row.status)?;
    }
    if list.more {
        writeln!(out, "… and more; continue with --after {}", list.transactions.last().map_or(0, |row| row.tx))?;
    }
    Ok(())
}

/// Fails if the pointer has not been issued yet.
fn require_issued(client: &Client, tx: WritePointer, status: Status) -> Result<(), Box<dyn Error>> {
    match status != Status::Forgotten || tx < client.state()?.next_pointer {
        true => Ok(()),
        false => Err(format!("{tx} was never issued: `seriatim tx ls` lists the open transactions").into()),
    }
}

/// The reason against aborting an invalid transaction, which forgets it as a truncation does. An open one gets only a warning:
/// no store can have cleaned it, and to abort it is the normal end after a rollback.
fn abort_refusal(client: &TimedClient, tx: WritePointer, status: Status) -> Result<Option<String>, Box<dyn Error>> {
    if matches!(status, Status::Aborted | Status::Forgotten) {
        return Ok(None);
    }
    let stores = match uncleaned::uncleaned_stores(client, tx) {
        // The role client may abort, but not list the stores.
        Err(seriatim_client::Error::Server(error)) if error.missing_role().is_some() => {
            let why = "this token cannot check whether all stores have cleaned it: add --force if its writes are gone";
            return Ok(matches!(status, Status::Invalid(_)).then(|| why.to_owned()));
        }
        stores => stores?,
    };
    if stores.is_empty() {
        return Ok(None);
    }
    let Some(open) = find(client, ListKind::Open, tx)? else {
        let forgotten = find(client, ListKind::Invalid, tx)?.filter(|invalid| invalid.kind == Kind::Short);
        return Ok(forgotten.map(|_| uncleaned::refusal(&stores, &format!("transaction {tx}"))));
    };
    // A deferred transaction has written nothing, and an aborted LONG one stays excluded.
    if !open.deferred && open.kind == Kind::Short {
        note!("warning: an abort makes writes of {tx} visible if any remain in {}", uncleaned::names(&stores));
    }
    Ok(None)
}

/// The entry of a transaction in a list.
pub fn find(
    client: &Client,
    kind: ListKind,
    tx: WritePointer,
) -> Result<Option<TransactionInfo>, seriatim_client::Error> {
    let page = client.list(ListRequest { kind, after: WritePointer(tx.0 - 1), max: 1 })?;
    Ok(page.entries.into_iter().find(|entry| entry.tx == tx))
}

/// Ends a transaction, after confirmation. Exit code 1 if it has already committed.
fn end(
    args: &EndArgs,
    what: &str,
    checks_stores: bool,
    ask: impl FnOnce(&Client, WritePointer) -> Result<Status, seriatim_client::Error>,
) -> Outcome {
    let TxArgs { tx, common: CommonArgs { target, output } } = &args.one;
    let tx = WritePointer(*tx);
    let client = target.connect_timed()?;
    let has_committed = |status| matches!(status, Status::Committed(_) | Status::Recorded);
    let mut status = client.status(tx)?;
    require_issued(&client, tx, status)?;
    let before = status;
    if !has_committed(status) {
        let mut what = format!("{tx} is {}; {what}", StatusReport::from(status));
        if checks_stores && let Some(refusal) = abort_refusal(&client, tx, status)? {
            if !args.confirm.dry_run {
                return Err(format!("nothing was done: {refusal}").into());
            }
            what = format!("refused: {refusal}");
        }
        if let Some(outcome) = args.confirm.unless_confirmed(&what, *output) {
            return outcome;
        }
        // The transaction may commit before this request arrives.
        status = ask(&client, tx)?;
    }
    let is_late = has_committed(status);
    let report =
        One { tx: tx.0, status: status.into(), born_ms: tx.ms_since_epoch(), changed: !is_late && status != before };
    output.print(&report, |report, out| {
        let late = if report.changed { "" } else { "nothing was done: " };
        writeln!(out, "{late}{} is {}", report.tx, report.status)
    })?;
    Ok(if is_late { ExitCode::from(1) } else { ExitCode::SUCCESS })
}
