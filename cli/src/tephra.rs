//! `seriatim tephra`: Apache Tephra's snapshot files, to move from its server, to move back, and for HBase's region servers.

use std::error::Error;
use std::fs::{self, File};
use std::io::{self, IsTerminal, Write};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Args, Subcommand};
use serde::Serialize;
use seriatim_backup::paths::check_empty;
use seriatim_console::output::{Outcome, OutputArgs, escape, print_note};
use seriatim_console::target::TargetArgs;
use seriatim_database::directory::{open_directory, storage_in, write_directory};
use seriatim_net::{Clock, START_AHEAD_MS_MAX, SavedState, SystemClock};
use seriatim_server::serve::tephra::check_not_restored;
use seriatim_tephra::SnapshotFile;
use seriatim_values::format::utc;

/// The largest snapshot file that is read: 4 GiB.
const FILE_BYTES_MAX: u64 = 4 << 30;

#[derive(Subcommand)]
pub enum TephraCommand {
    /// Create a data directory from the last snapshot file of a stopped Tephra server
    Import(ImportArgs),
    /// Write a Tephra snapshot file, for HBase's region servers or to return to Tephra
    Snapshot(SnapshotArgs),
}

#[derive(Args)]
pub struct ImportArgs {
    /// The newest file `snapshot.<ms>`, in a copy of Tephra's whole snapshot directory
    #[arg(value_name = "FILE")]
    file: PathBuf,
    /// Data directory to create; it must be missing or empty
    #[arg(long, value_name = "DIR", default_value = "seriatim-data")]
    data: PathBuf,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Args)]
pub struct SnapshotArgs {
    /// Write `snapshot.<ms>` atomically into this directory, which is created if missing, and print its path. Default: the bytes go to standard output
    #[arg(long, value_name = "DIR")]
    dir: Option<PathBuf>,
    /// Read the data directory of a stopped server, to return to Tephra. Open transactions become invalid
    #[arg(long, value_name = "DIR", conflicts_with = "addr")]
    data: Option<PathBuf>,
    #[command(flatten)]
    target: TargetArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Serialize)]
struct Imported {
    sequencer_id: String,
    /// When Tephra took the snapshot.
    as_of_ms: i64,
    last_pointer: u64,
    /// Invalid pointers, including those that were in progress.
    invalid: u64,
    were_in_progress: usize,
}

#[derive(Serialize)]
struct Written {
    file: String,
    invalid: usize,
    in_progress: usize,
}

/// Runs a command.
pub fn run(command: &TephraCommand) -> Outcome {
    match command {
        TephraCommand::Import(args) => import(args),
        TephraCommand::Snapshot(args) => snapshot(args),
    }
}

fn import(args: &ImportArgs) -> Outcome {
    let next = "give the newest file snapshot.<ms> of Tephra's snapshot directory, whole and uncompressed";
    let named = |error: &dyn Error| format!("read {}: {error}: {next}", args.file.display());
    let bytes = File::open(&args.file).and_then(|file| seriatim_files::read_at_most(file, FILE_BYTES_MAX));
    let file = SnapshotFile::decode(&bytes.map_err(|error| named(&error))?).map_err(|error| named(&error))?;
    let now_ms = SystemClock::default().wall_ms();
    if file.write_pointer.ms_since_epoch() > now_ms + START_AHEAD_MS_MAX {
        let pointer = file.write_pointer;
        return Err(format!(
            "the last pointer, {pointer}, is over 7 days ahead of the clock: check both the clock and the file"
        )
        .into());
    }
    check_is_last(&args.file, file.time_ms)?;
    check_empty(&args.data)?;
    let state = file.to_published();
    let id = write_directory(
        &args.data,
        |part| Ok(SavedState::create(storage_in(part), &state, now_ms)?),
        |replayed| {
            replayed.invalid().pointers == state.invalid().pointers && replayed.first_free() > file.write_pointer
        },
    )?;
    let imported = Imported {
        sequencer_id: id.to_string(),
        as_of_ms: file.time_ms,
        last_pointer: file.write_pointer.0,
        invalid: state.invalid().len(),
        were_in_progress: file.in_progress.len(),
    };
    args.output.print_with_ids(&imported, &["last_pointer"], |imported, out| {
        let Imported { sequencer_id, last_pointer, invalid, were_in_progress, .. } = imported;
        writeln!(out, "created sequencer ID {sequencer_id}, which continues after pointer {last_pointer}")?;
        writeln!(out, "{invalid} pointers are invalid, of which {were_in_progress} were in progress")?;
        writeln!(out, "next:  make sure that no Tephra server starts again")?;
        writeln!(out, "       seriatim serve --data {} --tephra ADDR --tephra-zookeeper ADDR", args.data.display())
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Refuses a snapshot after which Tephra went on. Its later transactions would all count as committed.
fn check_is_last(snapshot: &Path, time_ms: i64) -> Result<(), Box<dyn Error>> {
    let directory = snapshot.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let named = |error: io::Error| format!("read {}: {error}", directory.display());
    let mut has_logs = false;
    for entry in fs::read_dir(directory).map_err(named)? {
        let path = entry.map_err(named)?.path();
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let time_of = |prefix| name.strip_prefix(prefix).and_then(|rest| rest.split('.').next()?.parse::<i64>().ok());
        has_logs |= time_of("txlog.").is_some();
        let shown = escape(&path.to_string_lossy()).to_string();
        if time_of("snapshot.").is_some_and(|other| other > time_ms)
            && Some(&*name) != snapshot.file_name().and_then(|own| own.to_str())
        {
            return Err(format!("{shown} is a newer snapshot: import that one").into());
        }
        if time_of("txlog.").is_some_and(|log| log >= time_ms) {
            let next = "start Tephra and stop it cleanly, so that it writes a last snapshot";
            return Err(format!("{shown} may hold transactions that the snapshot lacks: {next}").into());
        }
    }
    if !has_logs {
        print_note("no txlog file lies beside the snapshot, so make sure yourself that it is Tephra's last");
    }
    Ok(())
}

fn snapshot(args: &SnapshotArgs) -> Outcome {
    if args.dir.is_none() && io::stdout().is_terminal() {
        return Err("a snapshot is binary, and standard output is a terminal: use --dir or a pipe".into());
    }
    let file = match &args.data {
        Some(directory) => of_directory(directory)?,
        None => of_server(&args.target)?,
    };
    let Some(directory) = &args.dir else {
        let mut out = io::stdout().lock();
        out.write_all(&file.encode())
            .and_then(|()| out.flush())
            .map_err(|error| format!("write to standard output: {error}"))?;
        return Ok(ExitCode::SUCCESS);
    };
    let path = directory.join(format!("snapshot.{}", file.time_ms));
    write_atomically(directory, &path, &file.encode()).map_err(|error| format!("write {}: {error}", path.display()))?;
    let written =
        Written { file: path.display().to_string(), invalid: file.invalid.len(), in_progress: file.in_progress.len() };
    args.output.finish(&written, |written, out| writeln!(out, "{}", written.file))
}

fn of_server(target: &TargetArgs) -> Result<SnapshotFile, Box<dyn Error>> {
    let client = target.connect()?;
    // The bound comes first: it holds for every transaction that begins later.
    let (state, mut image) = (client.state()?, Vec::new());
    client.dump_image(&mut image)?;
    let mut file = SnapshotFile::of(&SavedState::read(&image)?.published, state.server_time_ms);
    file.keep_versions_above(state.visibility_bound);
    Ok(file)
}

fn of_directory(directory: &Path) -> Result<SnapshotFile, Box<dyn Error>> {
    let recovered = open_directory(directory)?.recover()?;
    check_not_restored(directory)?;
    let SavedState { published, written_ms, .. } = SavedState::replay(&recovered, |_| {})?;
    if SavedState::is_of_member(&recovered)? {
        // Otherwise it may lack decisions that the cluster has made.
        if !published.stopped_cleanly() {
            let next = "stop the clients, then the leader, and use its directory";
            return Err(format!("this member's log does not end with a clean stop: {next}").into());
        }
        let stopped = utc(written_ms);
        print_note(&format!("this member led until {stopped}: the snapshot is wrong if clients used its successor"));
    }
    let mut file = SnapshotFile::of(&published, SystemClock::default().wall_ms());
    file.invalidate_in_progress();
    Ok(file)
}

fn write_atomically(directory: &Path, path: &Path, bytes: &[u8]) -> io::Result<()> {
    fs::create_dir_all(directory)?;
    // Region servers stop reading snapshots for good if any other name starts with `snapshot.`. They run as another user.
    let mut part = tempfile::Builder::new()
        .prefix(".in-progress.snapshot.")
        .permissions(fs::Permissions::from_mode(0o644))
        .tempfile_in(directory)?;
    part.write_all(bytes)?;
    part.as_file().sync_all()?;
    part.persist(path)?;
    File::open(directory)?.sync_all()
}
