//! `seriatim tables put-back`: writes some rows of a backup or of the sequencer's history into the running database,
//! whose other rows stay.
//!
//! 1. Unpack the selected rows as of the moment, and sort them into a temporary file.
//! 2. Write the rows with the loading of an import, in ordinary transactions that each look their keys up first. So a
//!    row that a program writes meanwhile is replaced only with `--overwrite`. A dry run only looks the keys up.
//! 3. Compare the tables with the sorted rows.
//!
//! **Without a backup**, the history may lack the values of some keys (`put_back/history.rs`). The command neither writes
//! nor deletes such a key. It puts the other rows back, names what it lacks, and fails.
//!
//! **Counters** are put and never added to, so a repetition cannot count twice. A counter that was deleted and then
//! added to exists, and so is kept like any row with another value: its adds are later work.
//!
//! **Times to live.** A value that would have expired by now is left out, so that no ended session comes back. The
//! other values start their table's time again, because a write cannot have the age of an earlier one. A key's own time to
//! live ends when it would have ended.
//!
//! **Durability.** The command keeps no state. A kill leaves some whole transactions, whose rows the next run finds
//! equal.

mod history;

use std::error::Error;
use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Instant;

use clap::Args;
use serde::Serialize;
use seriatim_backup::lead::Lead;
use seriatim_backup::{Backup, Location, Moment, Source, bring_up_to_date};
use seriatim_console::output::{EXIT_FAILED, Outcome, OutputArgs, chain};
use seriatim_core::WritePointer;
use seriatim_core::text::quote;
use seriatim_database::clock::{ClockArgs, MeasuredLead};
use seriatim_database::directory::temp_dir_or_default;
use seriatim_database::progress::Progress;
use seriatim_database::stores::{DatabaseArgs, History, Place, fail_on_mismatch, is_mismatch, require_database};
use seriatim_kv::transfer::{self, Selection};
use seriatim_kv::{Db, RunOptions, Table};

use self::history::{IncompleteTable, Proof, USE_BACKUP};
use super::import::apply_feed;
use super::import::load::{Command, Duplicates, Existing, Load, Step};
use super::import::report::{Found, Named};
use super::import::spool::Spool;
use super::import::targets::name;
use super::jobs::declare_queues;
use super::restore::MOMENT_HELP;
use super::restore::moment::{AsOf, DatedSource};
use super::restore::unpacked::Unpacked;
use super::rows::kind::{Kind, TableRows};
use super::selection::{KeysArgs, choose_tables, scan_keys};

pub const EXAMPLES: &str = "Examples:
  seriatim tables put-back --at '15 min ago' --table orders
  seriatim tables put-back --backup /backup/shop --at '15 min ago' --table orders --dry-run
  seriatim tables put-back --backup /backup/shop --at commit:4711 --table users --key alice --overwrite";

#[derive(Args)]
pub struct PutBackArgs {
    /// Directory or bucket in which `tables backup` keeps this database. Without it, the rows come from the sequencer's history,
    /// which lacks the values that were written before its start
    #[arg(long, value_name = "BACKUP")]
    backup: Option<Location>,
    #[arg(long, value_name = "MOMENT", help = MOMENT_HELP)]
    at: Moment,
    /// Table whose rows are put back; may be repeated
    #[arg(long = "table", value_name = "NAME", required = true)]
    tables: Vec<String>,
    #[command(flatten)]
    keys: KeysArgs,
    /// Also replace the rows that have another value now. Without it, only absent rows are put back
    #[arg(long)]
    overwrite: bool,
    /// Also delete the selected rows that the moment did not have, so that all are exactly as they were
    #[arg(long, requires = "overwrite")]
    delete_newer: bool,
    /// Accept a backup of another database, such as the original of a restored one
    #[arg(long, requires = "backup")]
    other_database: bool,
    #[command(flatten)]
    clock: ClockArgs,
    /// Show what would change, and write no row
    #[arg(long)]
    dry_run: bool,
    /// Directory in which the rows are unpacked; it needs room for them twice [default: $TMPDIR, or /var/tmp]
    #[arg(long, value_name = "DIR")]
    temp_dir: Option<PathBuf>,
    #[command(flatten)]
    database: DatabaseArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Serialize)]
struct Report {
    /// False if the history lacks rows, or if the final comparison found a difference.
    ok: bool,
    dry_run: bool,
    #[serde(flatten)]
    as_of: AsOf,
    /// The selected rows that each table had at the moment, without those that have expired since.
    tables: Vec<TableRows>,
    /// Of those, the rows that were absent from the database, those that were equal, and those with another value.
    put_back: Named,
    unchanged: u64,
    overwritten: Named,
    kept: Named,
    /// The rows that the moment did not have. They are looked for only if they are to be deleted.
    deleted: Named,
    /// The rows of the moment whose time to live has ended since.
    expired: Named,
    /// Whether the source has all rows of the tables. Otherwise the counts cover only the keys that the history has.
    has_all_rows: bool,
    /// The keys that have changed since the moment, and whose earlier value the history lacks.
    unknown: Named,
    /// The tables that may lack further rows, whose keys the history cannot name.
    incomplete_tables: Vec<IncompleteTable>,
    /// What still differs after the writes, although it should not.
    differences: Differences,
}

#[derive(Default, Serialize)]
struct Differences {
    missing: Named,
    different: Named,
    newer: Named,
}

/// The rows that are to be in the database.
struct Wanted {
    as_of: AsOf,
    /// The tables with the kinds that the database has for them now.
    tables: Vec<Table>,
    /// The kinds that they had at the moment.
    earlier_kinds: Vec<Kind>,
    rows: Spool,
    counts: Vec<TableRows>,
    expired: Named,
}

/// Runs the command.
pub fn run(args: &PutBackArgs) -> Outcome {
    fail_on_mismatch(put_back(args))
}

fn put_back(args: &PutBackArgs) -> Outcome {
    if args.keys.has_empty_prefix() {
        return Err("an empty prefix would put back all rows of the table: leave the flag out if that is meant".into());
    }
    let place = args.database.place()?;
    // A cache would answer the comparison in place of the stores.
    let open = || place.open(History::unless_dry_run(args.dry_run)).inspect(|db| db.set_cache_bytes(0));
    let db = open()?;
    require_database(&db)?;
    let selection = args.keys.in_tables(&args.tables);
    let (wanted, proof) = match &args.backup {
        Some(backup) => (read_wanted(args, &mut moment_of(args, backup, &db)?, None, &selection, &db)?, None),
        None => {
            let directory = temp_dir_or_default(args.temp_dir.as_deref());
            let (mut excerpt, proof) = history::read(&db, args.at, &selection, &directory)?;
            (read_wanted(args, &mut excerpt, Some(&proof), &selection, &db)?, Some(proof))
        }
    };
    let Wanted { as_of, tables, earlier_kinds, rows, counts, expired } = wanted;
    let unknown = proof.as_ref().map(|proof| proof.unknown_keys(&db, &tables, args.overwrite)).transpose()?;

    let load = Load {
        db: &db,
        command: Command::PutBack,
        tables: &tables,
        rows: &rows,
        total: counts.iter().map(|table| table.rows).sum(),
        duplicates: Duplicates::Refuse,
        existing: if args.overwrite { Existing::Overwrite } else { Existing::Keep },
    };
    let pass = |load: &Load<'_>, step: Step| -> Result<(Found, Named), Box<dyn Error>> {
        let found = load.run(step)?;
        let newer = if args.delete_newer {
            load.other_keys(step, &selection.keys, proven_by(proof.as_ref()))?
        } else {
            Named::default()
        };
        Ok((found, newer))
    };
    if !args.dry_run {
        declare_queues(&db, tables.iter().zip(earlier_kinds))?;
    }
    let started = Instant::now();
    let (found, deleted) =
        if args.dry_run { pass(&load, Step::Check)? } else { pass(&load, Step::Write).map_err(cut_off)? };
    let mut differences = Differences::default();
    if !args.dry_run {
        apply_feed(&db);
        // A new client has none of the rows in its mirror either.
        let reader = if let Place::Embedded(_) = place { db.clone() } else { open()? };
        let (after, newer) = pass(&Load { db: &reader, ..load }, Step::Compare(started))?;
        differences = Differences::between(&found, after, newer, args.overwrite);
    }
    let Found { missing: put_back, equal: unchanged, different, .. } = found;
    let (overwritten, kept) =
        if args.overwrite { (different, Named::default()) } else { (Named::default(), different) };
    let has_all_rows = proof.as_ref().is_none_or(Proof::is_whole);
    let unknown = unknown.unwrap_or_default();
    let incomplete_tables = proof.map(|proof| proof.incomplete_tables).unwrap_or_default();
    let report = Report {
        ok: differences.is_empty() && unknown.count == 0 && incomplete_tables.is_empty(),
        dry_run: args.dry_run,
        as_of,
        tables: counts,
        put_back,
        unchanged,
        overwritten,
        kept,
        deleted,
        expired,
        has_all_rows,
        unknown,
        incomplete_tables,
        differences,
    };
    args.output.print(&report, Report::write)?;
    Ok(if report.ok { ExitCode::SUCCESS } else { ExitCode::from(EXIT_FAILED) })
}

/// Tells for keys in ascending order whether the source has their state at the moment. A backup needs no proof.
fn proven_by(proof: Option<&Proof>) -> impl FnMut(usize, &[u8]) -> Result<bool, String> {
    let mut cursor = proof.map(Proof::cursor);
    move |table, key| cursor.as_mut().map_or(Ok(true), |cursor| cursor.proves(table, key))
}

/// Names the ways out if a key of the backup no longer fits, as in a table that was emptied since.
fn with_advice_on_length(error: seriatim_kv::Error) -> Box<dyn Error> {
    if !matches!(error, seriatim_kv::Error::KeyTooLong { .. }) {
        return error.into();
    }
    let advice =
        "select other keys, or get the rows with `seriatim tables export --backup`, and import them into a new table";
    format!("{error}. Nothing was written: {advice}").into()
}

/// Explains a failure among the writes.
fn cut_off(error: Box<dyn Error>) -> Box<dyn Error> {
    if is_mismatch(&*error) {
        return error;
    }
    format!("{}. Some rows may be written: remove the cause, and repeat the command", chain(&*error)).into()
}

/// The backup as of `--at`. A backup of `db` that ends before that moment first gets the newest commits.
fn moment_of(args: &PutBackArgs, location: &Location, db: &Db) -> Result<Source, Box<dyn Error>> {
    let backup = Backup::open(location)?;
    let is_of_db = db.verify()?.database == backup.database();
    if !is_of_db && !args.other_database {
        let advice = "check which database the command names, or add --other-database";
        return Err(format!("{location} is a backup of another database: {advice}").into());
    }
    if is_of_db && backup.ends_before(&args.at) {
        bring_up_to_date(db, location)?;
        return Backup::open(location)?.at(&args.at, &mut Progress::new());
    }
    backup.at(&args.at, &mut Progress::new())
}

/// Reads the selected rows of the moment.
fn read_wanted(
    args: &PutBackArgs,
    source: &mut dyn DatedSource,
    proof: Option<&Proof>,
    selection: &Selection,
    db: &Db,
) -> Result<Wanted, Box<dyn Error>> {
    let unpacked = Unpacked::from_backup(source, selection, args.temp_dir.as_deref())?;
    let view = transfer::view_of_moment(&unpacked.db)?;
    let owner = if proof.is_some() { "the history at that moment" } else { "the chosen moment" };
    let earlier_tables = choose_tables(transfer::all_tables(&unpacked.db)?, selection, owner)?;
    let present_tables = db.tables()?;
    // Values expire by write pointers, which need not agree with this machine's clock.
    let now = db.run_with(RunOptions::default(), |_| Ok(()))?.tx;
    let lead = lead_of_backup(args, &unpacked, db)?;
    let rows = Spool::new(&temp_dir_or_default(args.temp_dir.as_deref()))?;
    let mut wanted = Wanted {
        as_of: unpacked.as_of,
        tables: Vec::new(),
        earlier_kinds: Vec::new(),
        rows,
        counts: Vec::new(),
        expired: Named::default(),
    };
    let mut progress = Progress::new();
    let mut is_proven = proven_by(proof);
    for (index, earlier) in earlier_tables.iter().enumerate() {
        let table = present_kind(earlier, &present_tables)?;
        transfer::check_unowned(db, table.name())?;
        let mut count = 0;
        scan_keys(&view, earlier, &selection.keys, |entry, life| {
            // A counter of which the history has only some adds has a wrong sum here.
            if !is_proven(index, &entry.key)? {
                return Ok(());
            }
            transfer::check_value(earlier, &entry.key, &entry.value)
                .map_err(|error| format!("at that moment, {error}"))?;
            let expires_ms = life.own_end_ms();
            let lead = if expires_ms.is_some() || table.time_to_live().is_some() { lead? } else { Lead::default() };
            let now_in_backup = WritePointer::at_ms(lead.database_time(now.ms_since_epoch()));
            let is_too_old = life.has_outlived(&table, now_in_backup);
            let expires_ms = expires_ms.map(|ms| lead.real_time(ms));
            if is_too_old || expires_ms.is_some_and(|ms| transfer::is_past(ms, now)) {
                wanted.expired.add(|| name(&table, &entry.key));
                return Ok(());
            }
            transfer::check_key(db, &table, &entry.key).map_err(with_advice_on_length)?;
            count += 1;
            progress.bar("sorting", count, || None);
            Ok(wanted.rows.push(index, &entry.key, &entry.value, expires_ms, 0)?)
        })?;
        wanted.counts.push(TableRows::of(&table, Kind::at(&db.snapshot()?, &table)?, count));
        wanted.earlier_kinds.push(Kind::at(&view, earlier)?);
        wanted.tables.push(table);
    }
    wanted.rows.finish()?;
    Ok(wanted)
}

/// How far the time by which the backup's keys expire is ahead of the time of `db`.
fn lead_of_backup(args: &PutBackArgs, unpacked: &Unpacked, db: &Db) -> Result<MeasuredLead, Box<dyn Error>> {
    if db.verify()?.database == unpacked.original {
        return Ok(Ok(Lead::default()));
    }
    let of_db = args.clock.measure_lead(db, args.database.place()?.connect_to_sequencer()?.as_ref())?;
    let of_backup = args.clock.choose_lead(unpacked.lead, unpacked.date_lead);
    Ok(of_backup.and_then(|of_backup| Ok(of_backup.over(of_db?))))
}

/// A table of the backup, with the kind that it has among the `present` tables. Fails if only one of both has counters,
/// or if values that were to expire would become permanent.
fn present_kind(earlier: &Table, present: &[Table]) -> Result<Table, String> {
    let table = present.iter().find(|table| table.name() == earlier.name()).unwrap_or(earlier);
    let has_lost_time_to_live = earlier.time_to_live().is_some() && table.time_to_live().is_none();
    if table.is_counters() == earlier.is_counters() && !has_lost_time_to_live {
        return Ok(table.clone());
    }
    Err(format!(
        "table {} was of kind {} at that moment, and is {} now: choose a later moment, or get the rows with \
         `seriatim tables export --backup`, and import them into another table. To reuse this table, first save its \
         present rows with `seriatim tables export`, and check that file. Then drop the table, and create it with its \
         earlier kind",
        quote(table.name()),
        Kind::of(earlier),
        Kind::of(table),
    ))
}

impl Differences {
    /// What the comparison has found `after` the writes, apart from what they were to leave as it was `before`.
    fn between(before: &Found, after: Found, newer: Named, overwrites: bool) -> Differences {
        // An expiring value that was there already has an age of its own, and may have expired meanwhile.
        let unwritten_expiring = before.equal_expiring + if overwrites { 0 } else { before.different_expiring };
        let may_have_expired =
            after.missing.count == after.missing_expiring && after.missing.count <= unwritten_expiring;
        Differences {
            missing: if may_have_expired { Named::default() } else { after.missing },
            // Without `--overwrite`, another value is later work, even if it was written during the command.
            different: if overwrites { after.different } else { Named::default() },
            newer,
        }
    }

    fn is_empty(&self) -> bool {
        self.each().iter().all(|(_, keys)| keys.count == 0)
    }

    /// Each kind of difference, with the words that precede its keys.
    fn each(&self) -> [(&'static str, &Named); 3] {
        [
            ("the tables lack", &self.missing),
            ("the tables have other values for", &self.different),
            ("the moment did not have", &self.newer),
        ]
    }
}

impl Report {
    fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        let rows: u64 = self.tables.iter().map(|table| table.rows).sum();
        let done = if self.dry_run { "would put back" } else { "put back" };
        writeln!(out, "{done} {} of {rows} rows as of {}", self.put_back.count + self.overwritten.count, self.as_of)?;
        self.tables.iter().try_for_each(|table| writeln!(out, "  {table}"))?;
        let groups = [
            ("absent, so written", &self.put_back),
            ("changed since, so overwritten", &self.overwritten),
            ("changed since, and kept without --overwrite", &self.kept),
            ("created since, so deleted", &self.deleted),
            ("expired since, so left out", &self.expired),
        ];
        for (what, keys) in groups.into_iter().filter(|(_, keys)| keys.count > 0) {
            writeln!(out, "{what}: {keys}")?;
        }
        if self.unchanged > 0 {
            writeln!(out, "unchanged: {}", self.unchanged)?;
        }
        let is_incomplete = self.unknown.count > 0 || !self.incomplete_tables.is_empty();
        if is_incomplete {
            self.write_what_is_lacking(out)?;
        } else if !self.has_all_rows {
            writeln!(out, "rows that the history lacks are not counted: none of them is missing from the database")?;
        } else if rows == 0 && self.expired.count == 0 {
            writeln!(out, "that moment has none of the selected rows: check the keys, or choose an earlier moment")?;
        }
        if !is_incomplete && rows > 0 && rows == self.unchanged && self.deleted.count + self.expired.count == 0 {
            writeln!(out, "the database has all these rows already: if you miss a row, choose an earlier moment")?;
        }
        if self.dry_run || (self.differences.is_empty() && rows + self.deleted.count == 0) {
            return writeln!(out, "no row was written");
        }
        if self.differences.is_empty() {
            return writeln!(out, "compared: a second read of the tables found these rows");
        }
        for (what, keys) in self.differences.each().into_iter().filter(|(_, keys)| keys.count > 0) {
            writeln!(out, "FAILED: {what} {keys}")?;
        }
        writeln!(out, "stop the programs that write these keys, and repeat the command")
    }

    fn write_what_is_lacking(&self, out: &mut dyn Write) -> io::Result<()> {
        if self.unknown.count > 0 {
            writeln!(
                out,
                "INCOMPLETE: changed since, and the history lacks their state at that moment: {}",
                self.unknown
            )?;
        }
        for IncompleteTable { table, reason } in &self.incomplete_tables {
            let table = quote(table);
            writeln!(out, "INCOMPLETE: table {table} may lack rows that are older than the history, because {reason}")?;
        }
        writeln!(out, "these rows are left as they are: to put them back, {USE_BACKUP}")
    }
}
