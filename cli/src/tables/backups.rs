//! `seriatim tables backups`: the moments that a backup can restore, and the check of all its files.

use std::io::{self, Write};
use std::process::ExitCode;

use clap::Args;
use serde::Serialize;
use seriatim_backup::catalog::{Cause, Damage, Stretch};
use seriatim_backup::ranges::{Range, ranges_of};
use seriatim_backup::{Backup, Damaged, Location};
use seriatim_console::output::{EXIT_FAILED, Outcome, OutputArgs, print_error};
use seriatim_database::progress::Progress;
use seriatim_values::format::{size, utc};

#[derive(Args)]
pub struct BackupsArgs {
    /// Directory of the backup, or s3://BUCKET/PATH
    #[arg(value_name = "BACKUP")]
    location: Location,
    /// Read all files, and verify their checksums. Without it, only missing and short files are noticed
    #[arg(long)]
    verify: bool,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Serialize)]
struct Report {
    database_id: String,
    /// The name of the backup among the consumers of the feed.
    holder: String,
    bytes: u64,
    ranges: Vec<ListedRange>,
    copies: Vec<ListedCopy>,
    verified: bool,
    /// The names of the damaged files.
    damaged: Vec<String>,
    /// Whether the last moment needs none of them.
    is_end_intact: bool,
}

#[derive(Serialize)]
struct ListedRange {
    #[serde(flatten)]
    range: Range,
    /// What separates the range from the one before it: `gap`, `branch` or `damage`.
    after: Option<&'static str>,
}

#[derive(Serialize)]
struct ListedCopy {
    file: String,
    position: String,
    as_of_ms: u64,
    rows: u64,
    bytes: u64,
    /// The commits from this copy to the next one, and their size.
    entries: u64,
    entries_bytes: u64,
}

/// Runs the command.
pub fn run(args: &BackupsArgs) -> Outcome {
    let (backup, damage) =
        match Backup::open(&args.location).and_then(|backup| backup.inspect(args.verify, &mut Progress::new())) {
            Err(error) if error.is::<Damaged>() => {
                print_error(&*error);
                return Ok(ExitCode::from(EXIT_FAILED));
            }
            inspected => inspected?,
        };
    let catalog = backup.catalog();
    let mut report = Report {
        database_id: format!("{:016x}", backup.database()),
        holder: catalog.holder.clone(),
        bytes: catalog.bytes(),
        ranges: Vec::new(),
        copies: catalog.restorable().flat_map(copies_of).collect(),
        verified: args.verify,
        damaged: damage.keys().cloned().collect(),
        is_end_intact: damage.keys().all(|name| catalog.lists(name))
            && catalog.restorable().next_back().is_some_and(|newest| !newest.lacks_file(&damage)),
    };
    for stretch in catalog.restorable() {
        add_ranges(&mut report.ranges, stretch, &damage);
    }
    args.output.print(&report, write_report)?;
    Ok(if damage.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(EXIT_FAILED) })
}

fn add_ranges(listed: &mut Vec<ListedRange>, stretch: &Stretch, damage: &Damage) {
    for (place, range) in ranges_of(stretch, damage).into_iter().enumerate() {
        let after = match stretch.cause {
            _ if listed.is_empty() => None,
            _ if place > 0 => Some("damage"),
            Cause::Branch => Some("branch"),
            Cause::Gap | Cause::First => Some("gap"),
        };
        listed.push(ListedRange { range, after });
    }
}

fn copies_of(stretch: &Stretch) -> Vec<ListedCopy> {
    let mut listed = Vec::new();
    for (place, copy) in stretch.copies.iter().enumerate() {
        let next_commit = stretch.copies.get(place + 1).map_or(u64::MAX, |next| next.start_commit);
        let files = stretch.entries_after(copy).iter().take_while(|file| file.last.commit <= next_commit);
        listed.push(ListedCopy {
            file: copy.name(),
            position: stretch.position(copy.of.commit).to_string(),
            as_of_ms: copy.of.at_ms,
            rows: copy.blocks.records,
            bytes: copy.blocks.bytes,
            entries: files.clone().map(|file| file.blocks.records).sum(),
            entries_bytes: files.map(|file| file.blocks.bytes).sum(),
        });
    }
    listed
}

fn write_report(report: &Report, out: &mut dyn Write) -> io::Result<()> {
    writeln!(out, "backup of database {}, {}", report.database_id, size(report.bytes))?;
    writeln!(out, "{}", if report.ranges.is_empty() { "no moment can be restored" } else { "restorable:" })?;
    for ListedRange { range, after } in &report.ranges {
        match *after {
            Some("branch") => writeln!(out, "  then the database was restored or replaced")?,
            Some(_) => writeln!(out, "  then a gap")?,
            None => {}
        }
        writeln!(out, "  {range}")?;
    }
    writeln!(out, "copies:")?;
    for ListedCopy { file, as_of_ms, rows, bytes, entries, entries_bytes, .. } in &report.copies {
        let (time, copy_size, entries_size) = (utc(*as_of_ms), size(*bytes), size(*entries_bytes));
        writeln!(out, "  {file} of {time}: {rows} rows in {copy_size}, then {entries} commits in {entries_size}")?;
    }
    for file in &report.damaged {
        writeln!(out, "damaged: {file}")?;
    }
    if !report.damaged.is_empty() && report.is_end_intact {
        writeln!(
            out,
            "the newest moments do not need these files: put back intact ones, or wait until they are pruned"
        )?;
    } else if !report.damaged.is_empty() {
        writeln!(out, "put back intact files, or protect the coming moments with `seriatim tables backup --new-copy`")?;
    } else if report.verified {
        writeln!(out, "all checksums are right")?;
    }
    Ok(())
}
