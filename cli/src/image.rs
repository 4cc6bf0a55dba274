//! `seriatim image`: images of the published state, from a running server or an offline data directory.

use std::error::Error;
use std::fmt;
use std::fs::{self, File, OpenOptions};
use std::io::{self, BufWriter, IsTerminal, Write};
use std::os::fd::AsFd;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Subcommand};
use serde::Serialize;
use seriatim_client::Client;
use seriatim_console::output::{EXIT_FAILED, Outcome, OutputArgs, escape, restrict_output_file};
use seriatim_console::target::TargetArgs;
use seriatim_core::feed::{FeedInfo, FeedPosition};
use seriatim_database::directory::{DirectoryArgs, open_directory};
use seriatim_net::SavedState;
use seriatim_values::format::duration;
use seriatim_wal::{FoundImage, ImageFile};

#[derive(Subcommand)]
pub enum ImageCommand {
    /// List the images of a data directory
    Ls(DirectoryArgs),
    /// Save an image of a running server or of an offline data directory
    Dump(DumpArgs),
    /// Show a summary of an image file
    Show(ShowArgs),
    /// Verify the checksums of image files; exit code 3 if one is damaged
    Verify(VerifyArgs),
}

#[derive(Args)]
pub struct VerifyArgs {
    /// Image files
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Args)]
pub struct DumpArgs {
    /// Output file, replaced atomically; `-` is standard output
    #[arg(value_name = "FILE")]
    to: PathBuf,
    /// Read this offline data directory instead of a server: its image plus the log after it
    #[arg(long, value_name = "DIR", conflicts_with = "addr")]
    data: Option<PathBuf>,
    #[command(flatten)]
    target: TargetArgs,
}

#[derive(Args)]
pub struct ShowArgs {
    /// Image file, dumped or from a data directory; `-` is standard input
    #[arg(value_name = "FILE")]
    from: PathBuf,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Serialize)]
struct Shown {
    sequencer_id: String,
    record: u64,
    written_ms: u64,
    stopped_cleanly: bool,
    commits: u64,
    read_pointer: u64,
    window_end: u64,
    sequencer_time_ms: u64,
    open: u64,
    /// Includes the checkpoint pointers of invalid transactions.
    invalid: u64,
    outcomes: u64,
    stores: u64,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    feeds: Vec<ShownFeed>,
}

#[derive(Serialize)]
struct ShownFeed {
    feed: String,
    /// The position after which the tail starts, and that of the last entry.
    start: String,
    last: String,
    bytes: u64,
    holders: usize,
}

impl ShownFeed {
    fn of(info: FeedInfo) -> ShownFeed {
        let [start, last] =
            [info.start, info.last].map(|csn| FeedPosition { timeline: info.timeline, csn }.to_string());
        ShownFeed { feed: info.feed.to_string(), start, last, bytes: info.bytes, holders: info.holders.len() }
    }
}

/// Runs a command.
pub fn run(command: &ImageCommand) -> Outcome {
    match command {
        ImageCommand::Ls(args) => list(args),
        ImageCommand::Dump(args) => dump(args),
        ImageCommand::Show(args) => show(args),
        ImageCommand::Verify(args) => verify(args),
    }
}

/// An image file in a report.
#[derive(Serialize)]
pub struct ImageRow {
    file: String,
    /// The last record whose effect it holds.
    record: u64,
    bytes: u64,
    /// True if the image is intact.
    whole: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
}

impl ImageRow {
    /// The row of an image in a data directory.
    pub fn of(image: &FoundImage) -> ImageRow {
        ImageRow {
            file: image.path.clone(),
            record: image.covers.0,
            bytes: image.bytes,
            whole: image.checked.is_ok(),
            error: image.checked.err().map(|error| error.to_string()),
        }
    }
}

impl fmt::Display for ImageRow {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ImageRow { file, record, bytes, .. } = self;
        let file = escape(file);
        match &self.error {
            None => write!(f, "{file}: intact, up to record {record}, {bytes} bytes"),
            Some(error) => write!(f, "{file}: DAMAGED, {bytes} bytes: {error}"),
        }
    }
}

fn list(args: &DirectoryArgs) -> Outcome {
    let rows: Vec<ImageRow> = open_directory(&args.data)?.images()?.iter().map(ImageRow::of).collect();
    args.output.finish(&rows, |rows, out| {
        if rows.is_empty() {
            return writeln!(out, "no images");
        }
        rows.iter().try_for_each(|row| writeln!(out, "{row}"))
    })
}

fn verify(args: &VerifyArgs) -> Outcome {
    let mut rows = Vec::new();
    for path in &args.files {
        let file = File::open(path).and_then(|file| ImageFile::load(&file));
        let file = file.map_err(|error| format!("read {}: {error}", path.display()))?;
        let read = SavedState::read(&file);
        rows.push(ImageRow {
            file: path.display().to_string(),
            record: read.as_ref().map_or(0, |state| state.lsn),
            bytes: fs::metadata(path).map_or(0, |found| found.len()).max(file.len() as u64),
            whole: read.is_ok(),
            error: read.err().map(|error| error.to_string()),
        });
    }
    args.output.print(&rows, |rows, out| rows.iter().try_for_each(|row| writeln!(out, "{row}")))?;
    Ok(if rows.iter().all(|row| row.whole) { ExitCode::SUCCESS } else { ExitCode::from(EXIT_FAILED) })
}

/// Where a dumped image comes from.
enum Origin {
    Server(Box<Client>),
    Directory(Box<SavedState>),
}

impl Origin {
    fn of(args: &DumpArgs) -> Result<Origin, Box<dyn Error>> {
        Ok(match &args.data {
            None => Origin::Server(Box::new(args.target.find()?)),
            Some(directory) => {
                Origin::Directory(Box::new(SavedState::replay(&open_directory(directory)?.recover()?, |_| {})?))
            }
        })
    }

    fn dump(&self, out: &mut dyn Write) -> Result<(), Box<dyn Error>> {
        match self {
            Origin::Server(client) => Ok(client.dump_image(out).map(drop)?),
            Origin::Directory(state) => Ok(state.write(out)?),
        }
    }
}

fn dump(args: &DumpArgs) -> Outcome {
    if args.to == Path::new("-") {
        if io::stdout().is_terminal() {
            return Err("an image is binary, and standard output is a terminal: name a file or a pipe".into());
        }
        restrict_output_file();
        let mut out = io::stdout().lock();
        Origin::of(args)?.dump(&mut out)?;
        out.flush()?;
        return Ok(ExitCode::SUCCESS);
    }
    let origin = Origin::of(args)?;
    let named = |error: io::Error| format!("write {}: {error}", args.to.display());
    // Follow symbolic links. Write to a device or pipe instead of replacing it.
    let to = fs::canonicalize(&args.to).unwrap_or_else(|_| args.to.clone());
    if fs::metadata(&to).is_ok_and(|there| !there.is_file()) {
        let mut out = BufWriter::new(OpenOptions::new().write(true).open(&to).map_err(named)?);
        origin.dump(&mut out)?;
        out.flush().map_err(named)?;
        return Ok(ExitCode::SUCCESS);
    }
    let directory = to.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    // The temporary file is removed on any error.
    let part = tempfile::Builder::new().prefix(".image-").suffix(".part").tempfile_in(directory);
    let mut out = BufWriter::new(part.map_err(named)?);
    origin.dump(&mut out)?;
    let part = out.into_inner().map_err(|error| named(error.into_error()))?;
    // It was created with this mode less the umask. Some file systems have no modes.
    let _ = part.as_file().set_permissions(fs::Permissions::from_mode(0o600));
    part.as_file().sync_all().map_err(named)?;
    part.persist(&to).map_err(|error| named(error.error))?;
    Ok(ExitCode::SUCCESS)
}

fn show(args: &ShowArgs) -> Outcome {
    let opened = if args.from == Path::new("-") {
        io::stdin().as_fd().try_clone_to_owned().map(File::from)
    } else {
        File::open(&args.from)
    };
    let read = opened.and_then(|file| ImageFile::load(&file));
    let named = |error: &dyn std::fmt::Display| format!("read {}: {error}", args.from.display());
    let file = read.map_err(|error| named(&error))?;
    let SavedState { store, lsn, written_ms, published, .. } =
        SavedState::read(&file).map_err(|error| named(&error))?;
    let shown = Shown {
        sequencer_id: store.to_string(),
        record: lsn,
        written_ms,
        stopped_cleanly: published.stopped_cleanly(),
        commits: published.csn().0,
        read_pointer: published.read_pointer().0,
        window_end: published.window_end().0,
        sequencer_time_ms: published.time().0,
        open: published.open_len() as u64,
        invalid: published.invalid().len(),
        outcomes: published.outcomes_len() as u64,
        stores: published.stores().len() as u64,
        feeds: published.feeds().list(None, 0).into_iter().map(ShownFeed::of).collect(),
    };
    args.output.finish(&shown, |shown, out| {
        let stop = if shown.stopped_cleanly { ", after a clean stop" } else { "" };
        writeln!(out, "sequencer ID {}, up to record {}{stop}", shown.sequencer_id, shown.record)?;
        writeln!(out, "{} commits, read pointer {}", shown.commits, shown.read_pointer)?;
        writeln!(
            out,
            "{} open, {} invalid, {} outcomes, {} stores",
            shown.open, shown.invalid, shown.outcomes, shown.stores
        )?;
        for ShownFeed { feed, start, last, bytes, holders } in &shown.feeds {
            writeln!(out, "feed {feed}: {bytes} bytes after {start} up to {last}, {holders} holders")?;
        }
        writeln!(
            out,
            "pointer window up to {}, {} of sequencer time",
            shown.window_end,
            duration(shown.sequencer_time_ms)
        )
    })
}
