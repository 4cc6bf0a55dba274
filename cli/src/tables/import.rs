//! `seriatim tables import`: rows from a file, Redis or PostgreSQL.
//!
//! 1. Read the whole source into a sorted temporary file. That finds bad input and repeated keys, also in a pipe.
//! 2. Look up each key in its table. Nothing is written so far, and a dry run ends here.
//! 3. Write the rows, in ordinary transactions that each look their keys up again.
//! 4. Compare the tables with the sorted rows, and those with a second read of the source.
//!
//! **Durability.** The command keeps no state. A kill leaves some whole transactions, whose rows the next run finds equal. Counters
//! are put and never added to, so a repetition cannot count twice.

pub(super) mod load;
mod postgres;
mod redis;
pub(super) mod report;
mod source;
pub(super) mod spool;
pub(super) mod targets;

use std::error::Error;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use clap::Args;
use seriatim_console::output::{EXIT_FAILED, Outcome, OutputArgs, chain, escape};
use seriatim_core::text::{quote, quote_key};
use seriatim_database::clock::{ClockArgs, MeasuredLead};
use seriatim_database::directory::temp_dir_or_default;
use seriatim_database::progress::Progress;
use seriatim_database::stores::{DatabaseArgs, History, Place, fail_on_mismatch, is_mismatch};
use seriatim_kv::{Db, StoreError};

use self::load::{Command, Duplicates, Existing, Load, Step};
use self::report::{Compared, Found, Named, Report};
use self::source::{Source, SourceArgs};
use self::spool::Spool;
use self::targets::{TableArgs, Targets};
use super::jobs::declare_queues;
use super::rows::columns::{Each, Part};
use super::rows::kind::TableRows;

pub const EXAMPLES: &str = "Examples:
  seriatim tables import bank.jsonl
  seriatim tables import people.csv --table people --key id --dry-run
  seriatim tables import posts.csv --table posts --key author --key id --tuple --key-types text,integer
  seriatim tables import redis://old:6379 --data bank --table users --strip-prefix user:
  seriatim tables import postgres://app@old/shop --stores bank.toml --table stock --key sku --query 'SELECT * FROM stock'";

/// The end of `--help`: how each kind of source is read, and then the examples.
pub fn long_help() -> String {
    [include_str!("import/sources.txt"), EXAMPLES].join("\n")
}

#[derive(Args)]
pub struct ImportArgs {
    #[command(flatten)]
    database: DatabaseArgs,
    #[command(flatten)]
    targets: TableArgs,
    /// What to do with a key that the source has more than once
    #[arg(long, value_name = "WHAT", value_enum, default_value_t)]
    duplicates: Duplicates,
    /// What to do with a key that the table has already, with another value
    #[arg(long, value_name = "WHAT", value_enum, default_value_t)]
    existing: Existing,
    /// Read and check everything, and write nothing
    #[arg(long)]
    dry_run: bool,
    /// Directory in which the rows are sorted; it needs room for them twice [default: $TMPDIR, or /var/tmp]
    #[arg(long, value_name = "DIR")]
    temp_dir: Option<PathBuf>,
    #[command(flatten)]
    clock: ClockArgs,
    #[command(flatten)]
    output: OutputArgs,
    #[command(flatten)]
    source: SourceArgs,
}

impl ImportArgs {
    fn temp_dir(&self) -> PathBuf {
        temp_dir_or_default(self.temp_dir.as_deref())
    }
}

/// Runs the command.
pub fn run(args: &ImportArgs) -> Outcome {
    fail_on_mismatch(import(args))
}

fn import(args: &ImportArgs) -> Outcome {
    let source = args.source.source(args.targets.has_table())?;
    let place = args.database.place()?;
    // A cache would answer the comparison in place of the stores.
    let open = || place.open(History::unless_dry_run(args.dry_run)).inspect(|db| db.set_cache_bytes(0));
    let db = open()?;
    seriatim_database::stores::require_database(&db).map_err(|error| match error.is::<seriatim_kv::Error>() {
        true => error,
        false => "the stores hold no database: check their addresses, or create one with `seriatim tables init`".into(),
    })?;
    let (mut targets, mut report) =
        (Targets::new(&db, &args.targets)?, Report { ok: true, dry_run: args.dry_run, ..Report::default() });
    let lead = args.clock.measure_lead(&db, place.connect_to_sequencer()?.as_ref())?;
    lead.unwrap_or_default().warn();
    let rows = read(args, &source, &mut targets, lead, "reading", &mut report)?;
    source.refuse_skipped(&report.skipped)?;
    count(args, &source, &targets, &rows, &mut report)?;

    let (tables, total) = (targets.tables(), report.rows);
    let load = Load {
        db: &db,
        command: Command::Import,
        tables,
        rows: &rows,
        total,
        duplicates: args.duplicates,
        existing: args.existing,
    };
    let mut found = load.run(Step::Check)?;
    if args.existing == Existing::Refuse && found.different.count > 0 {
        return Err(format!("{}. Nothing was written", load::refusal(&found.different)).into());
    }
    if !args.dry_run {
        declare_queues(&db, targets.with_kinds())?;
        targets.create_empty()?;
        let started = Instant::now();
        found = load.run(Step::Write).map_err(|error| match is_mismatch(&*error) {
            true => error,
            false => format!("{}. Some rows may be written: remove the cause, and import again", chain(&*error)).into(),
        })?;
        apply_feed(&db);
        // A new client has none of the rows in its mirror either.
        let reader = if let Place::Embedded(_) = place { db.clone() } else { open()? };
        let load = Load { db: &reader, ..load };
        let mut after = load.run(Step::Compare(started))?;
        let kept = if args.existing == Existing::Keep { &found } else { &Found::default() };
        after.excuse(kept);
        let only_in_tables = load.only_in(|it| targets.existed(it)).unwrap_or_else(|error| {
            tracing::warn!("the report names no keys that only the tables have: {}", escape(&chain(&*error)));
            Named::default()
        });
        let mut changed_in_source = None;
        if source.can_be_read_again() {
            let again = read(args, &source, &mut targets, lead, "reading again", &mut Report::default());
            let again = again
                .map_err(|error| format!("the rows are written, but a second read of the source failed: {error}"))?;
            changed_in_source = Some(changes(args, &source, &targets, [&rows, &again], total)?);
        }
        report.compared =
            Some(Compared { differs: after.differs_beyond(kept), found: after, changed_in_source, only_in_tables });
    }
    (report.new, report.unchanged) = (found.missing.count, found.equal);
    *if args.existing == Existing::Keep { &mut report.kept } else { &mut report.overwritten } = found.different.count;
    if let Some(Compared { found, differs, changed_in_source, .. }) = &report.compared {
        let is_steady = changed_in_source.as_ref().is_none_or(|changed| changed.count == 0);
        report.ok = is_steady && found.missing.count == 0 && !differs;
    }
    args.output.print(&report, Report::write)?;
    Ok(if report.ok { ExitCode::SUCCESS } else { ExitCode::from(EXIT_FAILED) })
}

/// Checks and sorts all rows of the source.
fn read(
    args: &ImportArgs,
    source: &Source<'_>,
    targets: &mut Targets<'_>,
    lead: MeasuredLead,
    step: &str,
    report: &mut Report,
) -> Result<Spool, Box<dyn Error>> {
    let mut rows = Spool::new(&args.temp_dir())?;
    rows.rereads = source.is_redis();
    let mut first_row = None;
    let each: Each = &mut |row| {
        if row.is_empty_table {
            return targets.add_empty(&row);
        }
        let (table, value) = targets.check(&row)?;
        first_row.get_or_insert_with(|| format!("key {}, value {}", quote_key(&row.key), quote(&row.value)));
        let expires_ms = match row.expires_ms {
            Some(real_ms) => Some(lead.map_err(|why| (Part::None, why.to_owned()))?.database_time(real_ms)),
            None => None,
        };
        rows.push(table, &row.key, &value, expires_ms, row.origin).map_err(|why| (Part::None, why))
    };
    source.read(step, &args.temp_dir(), each, report)?;
    report.first_row = first_row;
    rows.finish()?;
    Ok(rows)
}

/// Counts the keys of each table, and those that the source repeats.
fn count(
    args: &ImportArgs,
    source: &Source<'_>,
    targets: &Targets<'_>,
    rows: &Spool,
    report: &mut Report,
) -> Result<(), Box<dyn Error>> {
    let (mut sorted, mut progress, mut counts) = (rows.sorted(), Progress::new(), vec![0; targets.tables().len()]);
    while let Some((row, other)) = args.duplicates.next(&mut sorted)? {
        counts[row.table] += 1;
        report.rows += 1;
        if let Some(origins) = other {
            report.duplicates.add(|| format!("{} ({})", targets.name(&row), source.origins(&row.key, origins)));
        }
        progress.bar("sorting", report.rows, || None);
    }
    report.tables =
        targets.with_kinds().zip(counts).map(|((table, kind), rows)| TableRows::of(table, kind, rows)).collect();
    if args.duplicates == Duplicates::Refuse && report.duplicates.count > 0 {
        return Err(format!(
            "{} repeats {}: correct it, or choose with --duplicates first or --duplicates last. Nothing was written",
            source.name(),
            report.duplicates
        )
        .into());
    }
    Ok(())
}

/// The keys in which two reads of the source differ.
fn changes(
    args: &ImportArgs,
    source: &Source<'_>,
    targets: &Targets<'_>,
    reads: [&Spool; 2],
    total: u64,
) -> Result<Named, String> {
    let (mut changed, mut progress, mut rows) = (Named::default(), Progress::new(), 0);
    let (mut sorted, mut heads) = (reads.map(Spool::sorted), [None, None]);
    loop {
        for (head, sorted) in heads.iter_mut().zip(&mut sorted).filter(|(head, _)| head.is_none()) {
            *head = args.duplicates.next(sorted)?.map(|(row, _)| row);
        }
        let Some(lowest) = heads.iter().flatten().map(|row| (row.table, row.key.clone())).min() else {
            return Ok(changed);
        };
        match heads.each_mut().map(|head| head.take_if(|row| row.table == lowest.0 && row.key == lowest.1)) {
            [Some(first), Some(second)] if first.value == second.value => {}
            [Some(first), None] if source.expires(first.origin) => {}
            [Some(row), _] | [_, Some(row)] => changed.add(|| targets.name(&row)),
            [None, None] => unreachable!("one has the lowest key"),
        }
        rows += 1;
        progress.bar("comparing the source", rows, || Some((rows, total)));
    }
}

/// The message of a store's error speaks of a store.
fn source_failed(error: StoreError) -> String {
    match error {
        StoreError::Refused { action, source, .. } => format!("the source: cannot {action}: {}", chain(&*source)),
        error => format!("the source: {}", chain(&error)),
    }
}

/// No other program may be running that would release the feed's tail.
pub(super) fn apply_feed(db: &Db) {
    if let Err(error) = db.catch_up() {
        tracing::warn!("the feed keeps its tail: {}", escape(&chain(&error)));
    }
}
