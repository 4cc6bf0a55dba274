//! `seriatim backup`: copies of a data directory that are made while its server runs, and new directories from them, as of any
//! moment that the archive reaches.

mod restore;

use std::error::Error;
use std::fmt;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Subcommand};
use serde::Serialize;
use seriatim_net::SavedState;
use seriatim_wal::{Inspection, Lsn, OpenError, Stretch, archive};

use crate::time_arg::utc;
use crate::wal::be_there;
use seriatim_console::output::{EXIT_FAILED, Outcome, OutputArgs, chain, escape};

/// Copies of a data directory, also while its server runs, and new directories from them
#[derive(Subcommand)]
pub enum BackupCommand {
    /// Copy to an archive what it lacks of a data directory, whether a server has that or not
    #[command(after_help = "Example, every minute: seriatim backup create --data seriatim-data --to /backup/seriatim")]
    Create(CreateArgs),
    /// Show from when to when an archive can be restored, and what it holds
    Ls(ArchiveArgs),
    /// Read everything in an archive; exit code 3 if something is damaged
    Verify(ArchiveArgs),
    /// Make a new data directory from an archive, as of its end or an earlier moment
    #[command(
        after_help = "The server that the archive is of has to be stopped for good before the new directory is served.\n\n\
        Example: seriatim backup restore /backup/seriatim --to restored --until 2026-12-18T21:00:00Z"
    )]
    Restore(restore::RestoreArgs),
}

/// From where, and where to.
#[derive(Args)]
pub struct CreateArgs {
    /// The data directory
    #[arg(long, value_name = "DIR", default_value = "seriatim-data")]
    data: PathBuf,
    /// The archive: a directory of its own for each data directory. It is made if it is not there
    #[arg(long, value_name = "ARCHIVE")]
    to: PathBuf,
    #[command(flatten)]
    output: OutputArgs,
}

/// Which archive.
#[derive(Args)]
pub struct ArchiveArgs {
    /// The archive
    #[arg(value_name = "ARCHIVE")]
    archive: PathBuf,
    #[command(flatten)]
    output: OutputArgs,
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

/// Opens an archive for looking.
fn look(archive: &Path) -> Result<Inspection, Box<dyn Error>> {
    be_there(archive)?;
    let mut inspection = Inspection::open(archive).map_err(|error| -> Box<dyn Error> {
        match error {
            OpenError::Locked { directory } => {
                format!("a backup is being written to {directory}, or a server has it: try again when that has ended")
                    .into()
            }
            error => error.into(),
        }
    })?;
    if inspection.was_served()? {
        let directory = archive.display();
        let why = format!(
            "{directory} is a server's data directory, and no archive: `seriatim wal verify` reads it, `backup create` copies it"
        );
        return Err(why.into());
    }
    Ok(inspection)
}

/// A moment that an archive reaches, for people and programs.
#[derive(Clone, Copy, Serialize)]
struct Point {
    time_ms: u64,
    commit: u64,
}

impl fmt::Display for Point {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            // The log of a cluster's member begins without a time.
            Point { time_ms: 0, .. } => write!(f, "its beginning"),
            Point { time_ms, commit } => write!(f, "{} (commit {commit})", utc(*time_ms)),
        }
    }
}

/// What an archive holds.
#[derive(Serialize)]
struct Contents {
    store: String,
    /// One, unless the server recycled something before it was copied.
    parts: Vec<Part>,
}

/// A part of the log without a gap.
#[derive(Serialize)]
struct Part {
    /// Everything from here on can be restored; nothing, if there is neither an image nor the store's beginning.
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
        // What a server recycled while it was first copied may leave some that nothing can begin with. Behind others they are a
        // loss, and told of.
        let first = parts.iter().position(|part| part.from.is_some()).unwrap_or(0);
        parts.drain(..first);
        Ok(Contents { store: inspection.store().to_string(), parts })
    }

    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        if self.parts.is_empty() {
            return writeln!(out, "the archive of store {} is empty", self.store);
        }
        writeln!(out, "archive of store {}", self.store)?;
        let mut before: Option<&Part> = None;
        for part in &self.parts {
            if let Some(before) = before {
                let (first, last) = (before.last_record + 1, part.first_record.saturating_sub(1));
                writeln!(
                    out,
                    "GAP: records {first} to {last} are not there: they were recycled before they were copied, or do not read"
                )?;
            }
            match part.from {
                Some(from) => writeln!(out, "can be restored from {from}\n                 to   {}", part.to)?,
                None => writeln!(out, "cannot be restored up to {}: no image is there to begin with", part.to)?,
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
    fn of(inspection: &mut Inspection, stretch: &Stretch) -> Result<Part, Box<dyn Error>> {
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
    #[serde(flatten)]
    contents: Contents,
}

fn create(args: &CreateArgs) -> Outcome {
    let copied = archive(&args.data, &args.to)?;
    let created = Created {
        copied_segments: copied.segments,
        copied_images: copied.images,
        copied_bytes: copied.bytes,
        notes: copied.bad_images.iter().map(|image| format!("{image} is damaged and was left out")).collect(),
        contents: Contents::of(&mut look(&args.to)?)?,
    };
    args.output.print(&created, |created, out| {
        let Created { copied_segments, copied_images, copied_bytes, notes, contents } = created;
        let megabytes = *copied_bytes as f64 / 1e6;
        writeln!(out, "copied {copied_segments} segments and {copied_images} images, {megabytes:.1} MB")?;
        notes.iter().try_for_each(|note| writeln!(out, "note: {}", escape(note)))?;
        contents.text(out)
    })?;
    Ok(ExitCode::SUCCESS)
}

fn list(args: &ArchiveArgs) -> Outcome {
    let contents = Contents::of(&mut look(&args.archive)?)?;
    args.output.print(&contents, Contents::text)?;
    Ok(ExitCode::SUCCESS)
}

#[derive(Serialize)]
struct Verified {
    ok: bool,
    damaged: Vec<Damage>,
    #[serde(flatten)]
    contents: Contents,
}

#[derive(Serialize)]
struct Damage {
    file: String,
    /// Where in it, in bytes, if that is known: an image is checked as a whole.
    offset: Option<u64>,
    what: String,
}

fn verify(args: &ArchiveArgs) -> Outcome {
    let mut inspection = look(&args.archive)?;
    let stretches = inspection.stretches()?;
    let faults = inspection.faults(&stretches)?.into_iter();
    let mut damaged: Vec<Damage> =
        faults.map(|(file, offset, fault)| Damage { file, offset: Some(offset), what: fault.to_string() }).collect();
    for image in inspection.images()? {
        if let Err(error) = image.checked {
            damaged.push(Damage { file: image.path, offset: None, what: error.to_string() });
        }
    }
    // What is whole has to make sense as well.
    if damaged.is_empty()
        && !stretches.is_empty()
        && let Err(error) = restore::newest(&mut inspection, &stretches)
    {
        damaged.push(Damage { file: args.archive.display().to_string(), offset: None, what: chain(error.as_ref()) });
    }
    // An archive of which nothing can be restored is no backup, though every byte of it is right.
    let verified =
        Verified { ok: damaged.is_empty() && !stretches.is_empty(), damaged, contents: Contents::of(&mut inspection)? };
    args.output.print(&verified, |verified, out| {
        verified.contents.text(out)?;
        for Damage { file, offset, what } in &verified.damaged {
            let at = offset.map_or(String::new(), |offset| format!(" at byte {offset}"));
            writeln!(out, "DAMAGED: {}{at}: {}", escape(file), escape(what))?;
        }
        if verified.ok {
            return writeln!(out, "every byte is what was written");
        }
        if verified.damaged.is_empty() {
            return writeln!(out, "next:  fill it with `seriatim backup create`");
        }
        writeln!(
            out,
            "next:  remove what is damaged; the next `backup create` copies it again if the server still has it"
        )
    })?;
    Ok(if verified.ok { ExitCode::SUCCESS } else { ExitCode::from(EXIT_FAILED) })
}
