//! `seriatim tables salvage`: a backup from the stores of a database whose sequencer is lost.
//!
//! The command only reads the stores, so they still fit their sequencer if that turns up again. The result is an
//! ordinary backup, which `tables restore` turns into a database, and `tables export` into a file.

use std::error::Error;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{ArgGroup, Args};
use serde::Serialize;
use seriatim_backup::lead::Lead;
use seriatim_backup::{CopyWriter, Location};
use seriatim_console::output::{EXIT_FAILED, Outcome, OutputArgs, escape};
use seriatim_core::WritePointer;
use seriatim_core::feed::{FeedPosition, Timeline};
use seriatim_database::progress::Progress;
use seriatim_database::stores::{DurabilityArgs, Place, Stores};
use seriatim_kv::backup::Extent;
use seriatim_kv::salvage::{MOVED_STORES_FILE, Remains};
use seriatim_kv::store::partitions::Partition;
use seriatim_kv::{AnyStore, Durability, FjallStore, StoreName};
use seriatim_net::{Clock, SystemClock};

pub const EXAMPLES: &str = "Examples:
  seriatim tables salvage --stores bank.toml --dry-run
  seriatim tables salvage --stores bank.toml --to salvaged --accept-loss
  seriatim tables salvage --data seriatim-tables --to salvaged --accept-loss";

#[derive(Args)]
#[command(group = ArgGroup::new("which").required(true))]
pub struct SalvageArgs {
    /// TOML file with the stores that are left, one per line
    #[arg(long, value_name = "FILE", group = "which")]
    stores: Option<PathBuf>,
    /// Directory of an embedded database whose folder `log` is lost or damaged
    #[arg(long, value_name = "DIR", group = "which")]
    data: Option<PathBuf>,
    /// Directory of the backup to create; it must be missing or empty. It may be s3://BUCKET/PATH
    #[arg(long, value_name = "BACKUP", required_unless_present = "dry_run")]
    to: Option<Location>,
    /// Accept the loss of the commits and partitions that the stores lack
    #[arg(long)]
    accept_loss: bool,
    /// Also accept that the last commits may have only some of their writes
    #[arg(long, requires = "accept_loss")]
    accept_partial_commits: bool,
    /// Only say what the stores have, and what is missing
    #[arg(long, conflicts_with = "accept_loss")]
    dry_run: bool,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Serialize)]
struct Report {
    database_id: String,
    /// The kept partitions have all commits up to this one.
    whole_to: u64,
    /// No partition has anything of a later commit.
    reached: u64,
    /// Whether some partitions still have commits that a restore of the sequencer has undone.
    half_undone: bool,
    partitions: usize,
    kept: Vec<KeptPartition>,
    missing: Vec<Partition>,
    written: bool,
    /// The rows in the backup, including one for each table's kind.
    rows: u64,
    /// How far the newest of these rows is dated ahead of the clock. `None` if the rows were not read.
    minutes_ahead: Option<u64>,
}

#[derive(Serialize)]
struct KeptPartition {
    partition: Partition,
    store: String,
    commit: u64,
}

impl Report {
    fn of(remains: &Remains<'_>) -> Report {
        let kept = remains.kept().into_iter().map(|kept| KeptPartition {
            partition: kept.partition,
            store: kept.store.as_str().to_owned(),
            commit: kept.commit.0,
        });
        Report {
            database_id: format!("{:016x}", remains.database()),
            whole_to: remains.whole_to().0,
            reached: remains.reached().0,
            half_undone: remains.is_half_undone(),
            partitions: remains.partition_count(),
            kept: kept.collect(),
            missing: remains.missing(),
            written: false,
            rows: 0,
            minutes_ahead: None,
        }
    }

    fn has_partial_commits(&self) -> bool {
        self.reached > self.whole_to || self.half_undone
    }

    /// The flags with which an operator accepts all that is missing.
    fn needed_flags(&self) -> &'static str {
        if self.has_partial_commits() { "--accept-loss --accept-partial-commits" } else { "--accept-loss" }
    }
}

/// Runs the command.
pub fn run(args: &SalvageArgs) -> Outcome {
    let stores = open_stores(args)?;
    let remains = Remains::survey(&stores)?;
    let mut report = Report::of(&remains);
    let is_accepted = args.accept_loss && (args.accept_partial_commits || !report.has_partial_commits());
    let written_to = args.to.as_ref().filter(|_| is_accepted);
    if let Some(to) = written_to {
        let (rows, newest) = write_backup(&remains, to)?;
        report.rows = rows;
        report.minutes_ahead = Some(Lead::between(newest, SystemClock::default().wall_ms()).minutes());
        report.written = true;
    }
    args.output.print(&report, |report, out| text(report, args.data.is_some(), written_to, out))?;
    Ok(if report.written || args.dry_run { ExitCode::SUCCESS } else { ExitCode::from(EXIT_FAILED) })
}

fn open_stores(args: &SalvageArgs) -> Result<Vec<(StoreName, AnyStore)>, Box<dyn Error>> {
    let Some(data) = &args.data else {
        return connect_stores(args.stores.as_deref().expect("one of the two flags is required"));
    };
    Place::embedded(data)?;
    let embedded = FjallStore::open(data.join("store"), Durability::Sync)?;
    // After `tables move-to-stores`, some or all partitions are in external stores.
    let moved = data.join(MOVED_STORES_FILE);
    let mut stores = if moved.exists() { connect_stores(&moved)? } else { Vec::new() };
    stores.push((StoreName::new("store")?, embedded.into()));
    Ok(stores)
}

fn connect_stores(file: &Path) -> Result<Vec<(StoreName, AnyStore)>, Box<dyn Error>> {
    // A reader relies on no durability.
    let connected = Stores::in_file(file, DurabilityArgs { accept_volatile: true })?.connect();
    let advice = format!("start the store, or remove it from {} to give up its rows", file.display());
    Ok(connected.map_err(|why| format!("{why}; {advice}"))?)
}

/// Returns the number of rows, and their newest write pointer.
fn write_backup(remains: &Remains<'_>, to: &Location) -> Result<(u64, WritePointer), Box<dyn Error>> {
    let mut writer = CopyWriter::create(to)?;
    let mut progress = Progress::new();
    let mut rows = 0;
    let mut newest = WritePointer(0);
    let read = remains.read(&mut |row, version| {
        rows += 1;
        newest = newest.max(version.pointer);
        progress.bar("reading the stores", rows, || None);
        Ok(writer.push(row, version)?)
    });
    read.map_err(|error| -> Box<dyn Error> { error })?;
    // The counters are summed up, and rows may be missing. So the feed's entries do not fit this copy, and a timeline of
    // its own keeps `tables rebuild` and `tables backup` from combining the two.
    let position = FeedPosition { timeline: Timeline(RandomState::new().hash_one(())), csn: remains.whole_to() };
    let partitions = remains.partition_count();
    let extent = Extent { database: remains.database(), partitions, copied_at: position, end: position, newest };
    writer.finish(extent, remains.served_id())?;
    Ok((rows, newest))
}

fn list(partitions: impl Iterator<Item = Partition>) -> String {
    Vec::from_iter(partitions.map(|partition| partition.to_string())).join(", ")
}

fn text(report: &Report, is_embedded: bool, written_to: Option<&Location>, out: &mut dyn Write) -> io::Result<()> {
    let Report { database_id, whole_to, reached, partitions, kept, missing, rows, .. } = report;
    writeln!(out, "the stores have database {database_id} up to commit {whole_to}")?;
    if is_embedded {
        writeln!(
            out,
            "lost:    any commit after {reached}; after a crash, these may be the commits of five minutes or more"
        )?;
        writeln!(
            out,
            "         if the folder `log` is intact, `seriatim tables export --data DIR` has those commits too"
        )?;
    } else {
        writeln!(out, "lost:    any commit after {reached}, usually those of the last two seconds")?;
    }
    writeln!(out, "lost:    the change feed, with its messages and the positions of its consumers")?;
    if !missing.is_empty() {
        let (numbers, percent) = (list(missing.iter().copied()), 100 * missing.len() / partitions);
        writeln!(
            out,
            "lost:    partitions {numbers} of {partitions}, with about {percent} % of the keys of every table"
        )?;
    }
    if reached > whole_to {
        writeln!(out, "partial: commits {} to {reached} may have only some of their writes", whole_to + 1)?;
        let mut places = Vec::from_iter(kept.iter().map(|kept| (&kept.store, kept.commit)));
        places.sort();
        places.dedup();
        for (store, commit) in places {
            let alike = kept.iter().filter(|kept| kept.store == *store && kept.commit == commit);
            let numbers = list(alike.map(|kept| kept.partition));
            writeln!(out, "         store {} has partitions {numbers} up to commit {commit}", escape(store))?;
        }
    }
    if report.half_undone {
        writeln!(out, "partial: some partitions still have commits that a restore of the sequencer has undone")?;
    }
    if let Some(minutes @ 1..) = report.minutes_ahead {
        writeln!(out, "lost:    the time since the last write, which is dated {minutes} min ahead of the clock")?;
        writeln!(out, "         Times to live go on from that write. If a table's keys must not expire late,")?;
        writeln!(out, "         run `seriatim tables empty TABLE` after the restore")?;
    }
    let Some(to) = written_to else {
        writeln!(out, "nothing was written. If you have a backup, compare its end: `seriatim tables backups DIR`")?;
        return writeln!(out, "next:  repeat the command with --to DIR {}", report.needed_flags());
    };
    writeln!(out, "wrote a backup with {rows} rows to {to}; the stores are unchanged")?;
    writeln!(out, "next:  seriatim tables restore {to} --to DIR          makes a database of it")?;
    writeln!(out, "       seriatim tables export --backup {to} --to FILE   writes its rows to a file")
}
