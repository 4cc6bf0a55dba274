//! `seriatim backup`: online incremental backup of a data directory, and point-in-time restore.

mod copied_at;
mod damage;
mod earlier_restores;
pub mod restore;

use std::error::Error;
use std::fmt;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Subcommand};
use serde::Serialize;
use seriatim_backup::paths::{is_embedded_log, log_in, once_created, require_directory};
use seriatim_console::output::{EXIT_FAILED, Outcome, OutputArgs, escape};
use seriatim_kv::is_of_embedded_database;
use seriatim_net::{Clock, SavedState, SystemClock};
use seriatim_values::format::utc;
use seriatim_wal::{Inspection, LogRange, Lsn, OpenError, archive};

use self::damage::Damage;

#[derive(Subcommand)]
pub enum BackupCommand {
    /// Copy new log segments and images to an archive; the server may be running
    #[command(after_help = "Example, every minute: seriatim backup create --data seriatim-data --to /backup/seriatim")]
    Create(CreateArgs),
    /// Show the contents of an archive and the time range that it can restore; exit code 3 if its end is missing
    Ls(ArchiveArgs),
    /// Verify all checksums of an archive; exit code 3 if it is damaged or empty
    Verify(VerifyArgs),
    /// Restore an archive into a new data directory, up to its end or an earlier point
    #[command(
        after_help = "Stop the original server permanently before you start a server on the restored directory.\n\n\
        Example: seriatim backup restore /backup/seriatim --to restored --until 2026-12-18T21:00:00Z"
    )]
    Restore(restore::RestoreArgs),
}

#[derive(Args)]
pub struct CreateArgs {
    /// Data directory of the sequencer; `seriatim tables backup` saves tables
    #[arg(long, value_name = "DIR", default_value = "seriatim-data")]
    data: PathBuf,
    /// Archive directory, created if missing. Each data directory needs its own archive
    #[arg(long, value_name = "ARCHIVE")]
    to: PathBuf,
    #[command(flatten)]
    scope: ScopeArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Args)]
pub struct ArchiveArgs {
    /// Archive directory
    #[arg(value_name = "ARCHIVE")]
    archive: PathBuf,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Args)]
pub struct VerifyArgs {
    #[command(flatten)]
    archive: ArchiveArgs,
    #[command(flatten)]
    scope: ScopeArgs,
}

#[derive(Args, Clone, Copy)]
struct ScopeArgs {
    /// Accept the log of an embedded database, although an archive has none of its tables
    #[arg(long)]
    log_only: bool,
}

impl ScopeArgs {
    /// Refuses the log of an embedded database, unless that is all that the operator wants.
    fn check(self, lacks_tables: bool) -> Result<(), &'static str> {
        if lacks_tables && !self.log_only {
            return Err(
                "this is the log of an embedded database, and an archive has none of its tables: use `seriatim tables \
                        backup` and `seriatim tables restore`. If you need only the log, pass --log-only to this command",
            );
        }
        Ok(())
    }
}

/// Runs a command.
pub fn run(command: &BackupCommand) -> Outcome {
    match command {
        BackupCommand::Create(args) => create(args),
        BackupCommand::Ls(args) => list(args),
        BackupCommand::Verify(args) => verify(args),
        BackupCommand::Restore(args) => restore::run(args),
    }
}

/// Whether `backup create` has written to this directory.
pub fn is_archive(directory: &Path) -> bool {
    copied_at::path(directory).exists()
}

/// Opens an archive read-only.
fn open_archive(archive: &Path) -> Result<Inspection, Box<dyn Error>> {
    require_directory(archive)?;
    let mut inspection = Inspection::open(archive).map_err(|error| -> Box<dyn Error> {
        match error {
            OpenError::Locked { directory } => {
                format!("{directory} is locked by a running backup or server: try again when it has finished").into()
            }
            error => error.into(),
        }
    })?;
    if inspection.was_served()? {
        let directory = archive.display();
        let why =
            format!("{directory} is a data directory, not an archive: use `seriatim wal verify` or `backup create`");
        return Err(why.into());
    }
    Ok(inspection)
}

/// A restore point.
#[derive(Clone, Copy, Serialize)]
struct Point {
    time_ms: u64,
    commit: u64,
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // The first record of a cluster member's log has no timestamp.
            Point { time_ms: 0, .. } => write!(f, "the start of the log"),
            Point { time_ms, commit } => write!(f, "{} (commit {commit})", utc(*time_ms)),
        }
    }
}

/// The contents of an archive.
#[derive(Serialize)]
struct Contents {
    sequencer_id: String,
    /// A single part, unless the server recycled segments before they were copied.
    parts: Vec<Part>,
}

/// A part of the log without a gap.
#[derive(Serialize)]
struct Part {
    /// The earliest restore point. `None` if the part has neither an image nor the start of the log.
    from: Option<Point>,
    to: Point,
    first_record: u64,
    last_record: u64,
    segments: usize,
    images: usize,
    bytes: u64,
}

impl Contents {
    fn of(inspection: &mut Inspection) -> Result<Contents, Box<dyn Error>> {
        let stretches = inspection.stretches()?;
        let mut parts: Vec<Part> =
            stretches.iter().map(|stretch| Part::of(inspection, stretch)).collect::<Result<_, _>>()?;
        // Recycling during the first backup may leave leading parts without a starting point; they are omitted. After a
        // restorable part, such a part means lost data and is reported.
        let first = parts.iter().position(|part| part.from.is_some()).unwrap_or(0);
        parts.drain(..first);
        Ok(Contents { sequencer_id: inspection.store().to_string(), parts })
    }

    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        if self.parts.is_empty() {
            return writeln!(out, "the archive of sequencer ID {} is empty", self.sequencer_id);
        }
        writeln!(out, "archive of sequencer ID {}", self.sequencer_id)?;
        let mut before: Option<&Part> = None;
        for part in &self.parts {
            if let Some(before) = before {
                let (first, last) = (before.last_record + 1, part.first_record.saturating_sub(1));
                writeln!(
                    out,
                    "GAP: records {first} to {last} are missing: they were recycled before the backup, or are unreadable"
                )?;
            }
            match part.from {
                Some(from) => writeln!(out, "can be restored from {from}\n                 to   {}", part.to)?,
                None => writeln!(out, "cannot be restored up to {}: there is no image to start from", part.to)?,
            }
            let Part { first_record, last_record, segments, images, bytes, .. } = part;
            writeln!(
                out,
                "  records {first_record} to {last_record}, {segments} segments, {images} images, {:.1} MB",
                *bytes as f64 / 1e6
            )?;
            before = Some(part);
        }
        Ok(())
    }
}

impl Part {
    fn of(inspection: &mut Inspection, stretch: &LogRange) -> Result<Part, Box<dyn Error>> {
        let mut from = (stretch.first == Lsn(1)).then_some(Point { time_ms: stretch.begun_ms, commit: 0 });
        for image in &stretch.images {
            if from.is_some() {
                break;
            }
            let read = inspection.image(image.covers)?.and_then(|image| SavedState::read(image.file()).ok());
            from = read.map(|state| Point { time_ms: image.created_ms, commit: state.published.csn().0 });
        }
        let last = stretch.last_stamp;
        Ok(Part {
            from,
            to: Point { time_ms: last.commit_time_ms, commit: last.commits },
            first_record: stretch.first.0,
            last_record: stretch.last.0,
            segments: stretch.segments(),
            images: stretch.images.len(),
            bytes: stretch.bytes + stretch.images.iter().map(|image| image.bytes).sum::<u64>(),
        })
    }
}

#[derive(Serialize)]
struct Created {
    copied_segments: u64,
    copied_images: u64,
    copied_bytes: u64,
    notes: Vec<String>,
    /// The log is that of an embedded database, which the archive is not enough to restore.
    lacks_tables: bool,
    #[serde(flatten)]
    contents: Contents,
}

fn create(args: &CreateArgs) -> Outcome {
    require_directory(&args.data)?;
    let log = log_in(&args.data);
    let lacks_tables = is_embedded_log(&log);
    args.scope.check(lacks_tables)?;
    refuse_inside(&args.to, &args.data)?;
    let begun_ms = SystemClock::default().wall_ms();
    let copied = archive(&log, &args.to)?;
    copied_at::write(&args.to, begun_ms, SystemClock::default().wall_ms())
        .map_err(|error| format!("write {}: {error}", copied_at::path(&args.to).display()))?;
    let mut inspection = open_archive(&args.to)?;
    let stretches = inspection.stretches()?;
    if let Some(lost) = damage::lost_end(&mut inspection, &stretches, &args.to)? {
        return Err(format!("{lost}: `seriatim backup verify` names the damaged files").into());
    }
    let contents = Contents::of(&mut inspection)?;
    if contents.parts.last().is_none_or(|newest| newest.from.is_none()) {
        return Err(format!(
            "{} has no intact image or first record from which to restore its end: check the server with `seriatim wal \
             verify`, and try again when it has saved an image",
            args.to.display()
        )
        .into());
    }
    let created = Created {
        copied_segments: copied.segments,
        copied_images: copied.images,
        copied_bytes: copied.bytes,
        notes: copied.bad_images.iter().map(|image| format!("{image} is damaged and was skipped")).collect(),
        lacks_tables,
        contents,
    };
    args.output.finish(&created, |created, out| {
        let Created { copied_segments, copied_images, copied_bytes, notes, lacks_tables, contents } = created;
        let megabytes = *copied_bytes as f64 / 1e6;
        writeln!(out, "copied {copied_segments} segments and {copied_images} images, {megabytes:.1} MB")?;
        notes.iter().try_for_each(|note| writeln!(out, "note: {}", escape(note)))?;
        contents.text(out)?;
        if *lacks_tables {
            writeln!(out, "NO TABLES: this is only the sequencer's log; `seriatim tables backup` saves the tables")?;
        }
        Ok(())
    })
}

/// Refuses an archive that would be lost together with its data directory.
fn refuse_inside(archive: &Path, data: &Path) -> Result<(), Box<dyn Error>> {
    let named = |error: io::Error| format!("read {}: {error}", data.display());
    let existing = once_created(archive).ancestors().find_map(|ancestor| ancestor.canonicalize().ok());
    let resolved_data = data.canonicalize().map_err(named)?;
    if existing.is_some_and(|existing| existing.starts_with(resolved_data)) {
        let (archive, data) = (archive.display(), data.display());
        return Err(format!(
            "{archive} is inside the data directory {data}, and would be lost with it: name another place"
        )
        .into());
    }
    Ok(())
}

fn list(args: &ArchiveArgs) -> Outcome {
    let mut inspection = open_archive(&args.archive)?;
    let outcome = args.output.finish(&Contents::of(&mut inspection)?, Contents::text)?;
    let stretches = inspection.stretches()?;
    let Some(lost) = damage::lost_end(&mut inspection, &stretches, &args.archive)? else { return Ok(outcome) };
    tracing::error!("{lost}: `seriatim backup verify` names the damaged files");
    Ok(ExitCode::from(EXIT_FAILED))
}

#[derive(Serialize)]
struct Verified {
    ok: bool,
    damaged: Vec<Damage>,
    #[serde(flatten)]
    contents: Contents,
}

fn verify(VerifyArgs { archive: args, scope }: &VerifyArgs) -> Outcome {
    let mut inspection = open_archive(&args.archive)?;
    let stretches = inspection.stretches()?;
    let newest = restore::newest(&mut inspection, &stretches);
    let damaged = damage::find(&mut inspection, &stretches, &args.archive, &newest)?;
    scope.check(newest.is_ok_and(|newest| is_of_embedded_database(&newest.published)))?;
    // An archive without a restore point fails, even if it is undamaged.
    let verified =
        Verified { ok: damaged.is_empty() && !stretches.is_empty(), damaged, contents: Contents::of(&mut inspection)? };
    args.output.print(&verified, |verified, out| {
        verified.contents.text(out)?;
        for damage in &verified.damaged {
            writeln!(out, "DAMAGED: {}", escape(&damage.to_string()))?;
        }
        if verified.ok {
            return writeln!(out, "no damage found");
        }
        if verified.damaged.is_empty() {
            return writeln!(out, "next:  fill it with `seriatim backup create`");
        }
        writeln!(
            out,
            "next:  move any damaged files aside; `backup create` copies them again if the server still has them"
        )
    })?;
    Ok(if verified.ok { ExitCode::SUCCESS } else { ExitCode::from(EXIT_FAILED) })
}
