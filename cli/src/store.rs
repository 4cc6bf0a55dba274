//! `seriatim store`: registered stores, and how far each has removed the writes of invalid transactions.

use std::error::Error;
use std::io::{self, Write};

use clap::{Args, Subcommand};
use serde::Serialize;
use seriatim_console::output::{Outcome, escape, parse_id, quoted};
use seriatim_core::{RegisteredStore, StoreName, TABLES_PREFIX, UNREGISTERED_PARTICIPANTS, Unregistered, WritePointer};
use seriatim_values::format::duration;
use seriatim_wire::{CleanBound, PruneReport};

use crate::args::CommonArgs;
use crate::confirm::ConfirmArgs;

#[derive(Subcommand)]
pub enum StoreCommand {
    /// List the registered stores
    Ls(CommonArgs),
    /// Register a store: invalid transactions are then kept until it has cleaned them
    Register(RegisterArgs),
    /// Unregister a store whose data no longer exists, or release a hold
    Remove(RemoveArgs),
    /// Show the write pointer up to which stores may clean now
    CleanBound(CommonArgs),
    /// Acknowledge that a store has durably removed all writes of invalid transactions up to a bound
    Ack(AckArgs),
}

#[derive(Args)]
pub struct NameArgs {
    /// Store name, 1 to 64 bytes
    #[arg(value_parser = name)]
    name: StoreName,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Args)]
pub struct RegisterArgs {
    #[command(flatten)]
    store: NameArgs,
    /// Let the store vouch for no writer that has not registered it, which is the default
    #[arg(long)]
    strict: bool,
}

#[derive(Args)]
pub struct RemoveArgs {
    #[command(flatten)]
    store: NameArgs,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

#[derive(Args)]
pub struct AckArgs {
    /// Store name
    #[arg(value_parser = name)]
    name: StoreName,
    /// The bound that `clean-bound` showed before the store was cleaned: a write pointer, `clean_bound_str` in JSON output
    #[arg(value_parser = parse_id)]
    bound: u64,
    #[command(flatten)]
    common: CommonArgs,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

/// A registered store in a report.
#[derive(Serialize)]
pub struct StoreRow {
    name: String,
    bound: u64,
    registered_ms: u64,
    /// `None` if the store has never acknowledged a bound.
    acknowledged_ms: Option<u64>,
    /// What to do about it; `None` if it has cleaned as far as it may.
    next: Option<&'static str>,
}

impl StoreRow {
    pub fn all(report: &PruneReport) -> Vec<StoreRow> {
        report.stores.iter().map(|(name, store)| StoreRow::of(name, store, report.bounds.clean)).collect()
    }

    /// The store that has cleaned least, in words.
    pub fn slowest_text(stores: &[StoreRow], now_ms: u64) -> Option<String> {
        let slowest = stores.iter().min_by_key(|row| row.bound)?;
        let cleaned = slowest.acknowledged_ms.map(|ms| format!("cleaned {} ago", duration(now_ms.saturating_sub(ms))));
        Some(format!("{}, {}", quoted(&slowest.name), cleaned.as_deref().unwrap_or("never cleaned")))
    }

    fn of(name: &StoreName, store: &RegisteredStore, clean: WritePointer) -> StoreRow {
        let RegisteredStore { bound, registered_ms, acknowledged_ms } = *store;
        let acknowledged_ms = (acknowledged_ms > 0).then_some(acknowledged_ms);
        // A store that has never acknowledged probably has no cleaner. New tables just have nothing to acknowledge.
        let may_lack_cleaner = acknowledged_ms.is_none() && !name.as_str().starts_with(TABLES_PREFIX);
        let next = (bound < clean || may_lack_cleaner).then(|| name.next_step());
        StoreRow { name: name.to_string(), bound: bound.0, registered_ms, acknowledged_ms, next }
    }
}

/// The bounds up to which stores may clean.
#[derive(Clone, Copy, Serialize)]
pub struct Bounds {
    clean_bound: u64,
    visibility_bound: u64,
}

impl From<CleanBound> for Bounds {
    fn from(bounds: CleanBound) -> Bounds {
        Bounds { clean_bound: bounds.clean.0, visibility_bound: bounds.visible.0 }
    }
}

#[derive(Serialize)]
struct List {
    stores: Vec<StoreRow>,
    server_time_ms: u64,
}

#[derive(Serialize)]
struct Changed {
    name: String,
    changed: bool,
}

#[derive(Serialize)]
struct Acknowledged {
    name: String,
    bound: u64,
    invalid: u64,
}

/// Parses the name of a store or of a holder.
pub fn name(text: &str) -> Result<StoreName, String> {
    StoreName::new(text).map_err(|error| error.to_string())
}

/// Runs a command.
pub fn run(command: &StoreCommand) -> Outcome {
    match command {
        StoreCommand::Ls(args) => list(args),
        StoreCommand::Register(RegisterArgs { store: args, strict }) => {
            let client = args.common.target.connect_timed()?;
            let client = match strict {
                // A strict registration takes three calls.
                true => client.with_registered_stores().with_request_timeout(client.time_left() / 3),
                false => client.clone(),
            };
            let changed = client.register_store(&args.name)?;
            let report = Changed { name: args.name.to_string(), changed };
            args.common.output.finish(&report, |report, out| match report.changed {
                true => {
                    writeln!(
                        out,
                        "registered {}; invalid transactions are kept until it has cleaned them",
                        quoted(&report.name)
                    )
                }
                false if *strict => writeln!(out, "{} was registered already, and is strict", quoted(&report.name)),
                false => writeln!(out, "{} is already registered", quoted(&report.name)),
            })
        }
        StoreCommand::Remove(args) => remove(args),
        StoreCommand::CleanBound(args) => {
            let bounds = Bounds::from(args.target.connect_timed()?.clean_bound()?);
            args.output.finish(&bounds, bounds_text)
        }
        StoreCommand::Ack(args) => acknowledge(args),
    }
}

fn list(args: &CommonArgs) -> Outcome {
    let client = args.target.connect_timed()?;
    let stores = StoreRow::all(&client.pruning()?);
    let list = List { stores, server_time_ms: client.state()?.server_time_ms };
    args.output.finish(&list, |list, out| stores_text(&list.stores, list.server_time_ms, out))
}

fn remove(args: &RemoveArgs) -> Outcome {
    let (name, common) = (&args.store.name, &args.store.common);
    let is_hold = Unregistered::named(name.as_str()).is_some() || name.as_str() == UNREGISTERED_PARTICIPANTS;
    let (place, safe) = match is_hold {
        true => ("every store that is not registered".to_owned(), "none remain"),
        false => (quoted(name.as_str()), "its data is gone"),
    };
    let what =
        format!("uncleaned writes of invalid transactions in {place} could become visible; this is safe if {safe}");
    if let Some(outcome) = args.confirm.unless_confirmed(&what, common.output) {
        return outcome;
    }
    let changed = common.target.connect_timed()?.remove_store(name)?;
    let report = Changed { name: name.to_string(), changed };
    common.output.finish(&report, |report, out| match report.changed {
        true => writeln!(out, "removed {}", quoted(&report.name)),
        false => writeln!(out, "nothing was done: {} was not registered", quoted(&report.name)),
    })
}

fn acknowledge(args: &AckArgs) -> Outcome {
    let what = format!(
        "writes that remain in {} from invalid transactions up to {} would become visible; this is safe if it was cleaned",
        quoted(args.name.as_str()),
        args.bound
    );
    if let Some(outcome) = args.confirm.unless_confirmed(&what, args.common.output) {
        return outcome;
    }
    let client = args.common.target.connect_timed()?;
    let acknowledged = client.store_cleaned(&args.name, WritePointer(args.bound));
    acknowledged.map_err(|error| -> Box<dyn Error> { format!("{}: {error}", quoted(args.name.as_str())).into() })?;
    let report = client.pruning()?;
    let bound = report.stores.iter().find(|(name, _)| *name == args.name).map_or(0, |(_, store)| store.bound.0);
    let report = Acknowledged { name: args.name.to_string(), bound, invalid: report.invalid };
    args.common.output.finish(&report, |report, out| {
        writeln!(
            out,
            "{} is clean up to {}; {} invalid transactions remain",
            quoted(&report.name),
            report.bound,
            report.invalid
        )
    })
}

/// Writes the bounds as lines.
pub fn bounds_text(bounds: &Bounds, out: &mut dyn Write) -> io::Result<()> {
    writeln!(out, "clean bound       {}", bounds.clean_bound)?;
    writeln!(out, "visibility bound  {}", bounds.visibility_bound)
}

/// Writes stores as a table.
pub fn stores_text(stores: &[StoreRow], now_ms: u64, out: &mut dyn Write) -> io::Result<()> {
    if stores.is_empty() {
        return writeln!(out, "no store is registered: invalid transactions are not forgotten automatically");
    }
    let ago = |ms: u64| format!("{} ago", duration(now_ms.saturating_sub(ms)));
    // Names are untrusted and must not control the operator's terminal.
    let width = stores.iter().map(|row| escape(&row.name).chars().count()).fold(24, usize::max);
    writeln!(out, "{:<width$} {:<20} {:<18} acknowledged", "store", "clean up to", "registered")?;
    for row in stores {
        let acknowledged = row.acknowledged_ms.map_or("never".to_owned(), ago);
        let name = escape(&row.name);
        writeln!(out, "{name:<width$} {:<20} {:<18} {acknowledged}", row.bound, ago(row.registered_ms))?;
    }
    let mut behind = stores.iter().filter_map(|row| Some((quoted(&row.name), row.next?)));
    behind.try_for_each(|(name, next)| writeln!(out, "{name} is behind: {next}"))
}
