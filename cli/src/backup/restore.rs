//! `seriatim backup restore`: a new data directory from an archive. `net/src/recovery/restoration.rs` says why nothing that happened after
//! the moment can come back to life in it.

use std::error::Error;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::str::FromStr;
use std::time::UNIX_EPOCH;

use clap::Args;
use serde::Serialize;
use seriatim_core::WritePointer;
use seriatim_net::{Clock, SavedState, SystemClock, Until};
use seriatim_wal::{DiskOptions, DiskStorage, FileName, Inspection, Lsn, OpenError, Stretch};

use super::{Part, look, utc};
use crate::time_arg::{Moment, MomentError};
use seriatim_console::output::{Outcome, OutputArgs, chain, escape, parse_id};

/// From where, where to, and as of when.
#[derive(Args)]
pub struct RestoreArgs {
    /// The archive
    #[arg(value_name = "ARCHIVE")]
    archive: PathBuf,
    /// The new data directory: not there yet, or empty
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
    /// As of when: 2026-12-18T21:00:00Z, "2026-12-18 21:00" for local time, "10 min ago", or commit:N for the state right after
    /// that commit. Default: the end of the archive
    #[arg(long, value_name = "TIME|commit:N")]
    until: Option<Goal>,
    /// Read everything, say what would come of it, and write nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    output: OutputArgs,
}

/// As of when.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Goal {
    Commit(u64),
    Moment(Moment),
}

/// Why a text is no goal.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
enum GoalError {
    #[error("{0:?} is no number of a commit: they count from 1")]
    Commit(String),
    #[error(transparent)]
    Moment(#[from] MomentError),
}

impl FromStr for Goal {
    type Err = GoalError;

    fn from_str(text: &str) -> Result<Goal, GoalError> {
        let Some(number) = text.strip_prefix("commit:") else { return Ok(Goal::Moment(text.parse()?)) };
        let commit = parse_id(number).ok().filter(|number| *number > 0);
        commit.map(Goal::Commit).ok_or_else(|| GoalError::Commit(number.to_owned()))
    }
}

impl Goal {
    fn until(self, now_ms: u64) -> Until {
        match self {
            Goal::Commit(number) => Until::Commit(number),
            Goal::Moment(moment) => Until::Time(moment.pointer(now_ms).ms_since_epoch()),
        }
    }
}

#[derive(Serialize)]
struct Report {
    store: String,
    /// When the last group in it was written.
    as_of_ms: u64,
    commits: u64,
    /// Transactions that were open. They are invalid.
    were_open: usize,
    /// Recorded batches, which are to be applied again.
    batches: usize,
    /// Pointers from the first up to the second were handed out later, or may have been: they are excluded, and never come again.
    excluded: Option<(u64, u64)>,
    written: bool,
    notes: Vec<String>,
}

/// Runs the command.
pub fn run(args: &RestoreArgs) -> Outcome {
    check_empty(&args.to)?;
    let now_ms = SystemClock::default().wall_ms();
    let mut inspection = look(&args.archive)?;
    let stretches = inspection.stretches()?;
    let until = args.until.map_or(Until::End, |goal| goal.until(now_ms));
    let mut notes = Vec::new();
    let state = state_at(&mut inspection, &stretches, until, &mut notes)?;
    // A clock may have been ahead of this one when the archive was written. It is the end of the archive that tells, whatever the
    // moment.
    let reach = |state: &SavedState| state.published.first_free().max(state.published.window_end());
    let known = match until {
        Until::End => reach(&state),
        _ => newest(&mut inspection, &stretches).map(|newest| reach(&newest)).unwrap_or_else(|error| {
            notes.push(format!("the end of the archive does not read: {}", chain(error.as_ref())));
            let last_ms = stretches.iter().map(|stretch| stretch.last_stamp.commit_time_ms).max();
            reach(&state).max(WritePointer::at_ms(last_ms.unwrap_or(0)))
        }),
    };
    drop(inspection);
    let known = WritePointer::at_ms(known.ms_since_epoch() + age_ms(&args.archive, now_ms));
    let excluded = if args.dry_run { None } else { Some(write_directory(&args.to, &state, known, now_ms)?) };
    let published = &state.published;
    let report = Report {
        store: state.store.to_string(),
        as_of_ms: state.written_ms,
        commits: published.csn().0,
        were_open: published.open_len(),
        batches: published.batches_len(),
        excluded: excluded.map(|(first, end)| (first.0, end.0)),
        written: !args.dry_run,
        notes,
    };
    args.output.print_with_ids(&report, &["excluded"], |report, out| text(report, args, out))?;
    Ok(ExitCode::SUCCESS)
}

fn text(report: &Report, args: &RestoreArgs, out: &mut dyn Write) -> io::Result<()> {
    let Report { store, as_of_ms, commits, were_open, batches, written, notes, .. } = report;
    let done = if *written { "restored" } else { "would restore" };
    writeln!(out, "{done} store {store} as of {}, with {commits} commits", utc(*as_of_ms))?;
    if *were_open > 0 {
        let become_invalid = if *written { "are invalid now" } else { "would be invalid" };
        writeln!(out, "{were_open} transactions were open then and {become_invalid}")?;
    }
    if *batches > 0 {
        writeln!(out, "{batches} recorded batches wait to be applied again")?;
    }
    notes.iter().try_for_each(|note| writeln!(out, "note: {}", escape(note)))?;
    if !written {
        return writeln!(out, "nothing was written");
    }
    writeln!(out, "next:  see that the server before it is stopped for good")?;
    writeln!(out, "       seriatim serve --data {}", args.to.display())
}

/// The newest state in an archive.
pub fn newest(inspection: &mut Inspection, stretches: &[Stretch]) -> Result<SavedState, Box<dyn Error>> {
    state_at(inspection, stretches, Until::End, &mut Vec::new())
}

/// The state as of a moment: the newest whole image from before it, and the log after that.
fn state_at(
    inspection: &mut Inspection,
    stretches: &[Stretch],
    until: Until,
    notes: &mut Vec<String>,
) -> Result<SavedState, Box<dyn Error>> {
    for (place, stretch) in stretches.iter().enumerate().rev() {
        let Some((image, created_ms)) = image_before(inspection, stretch, until, notes)? else {
            // What lies behind a gap is not left out without a word.
            if until == Until::End {
                return Err(out_of_reach(inspection, stretches)?);
            }
            continue;
        };
        let last = stretch.last_stamp;
        let is_beyond = until != Until::End && until.goes_on(last.commit_time_ms, last.commits);
        if is_beyond {
            if place + 1 < stretches.len() || matches!(until, Until::Commit(_)) {
                return Err(out_of_reach(inspection, &stretches[place..])?);
            }
            notes.push("the archive ends before that moment".to_owned());
        }
        let covers = image.as_ref().map(|image| image.covers);
        let recovered = inspection.read_stretch(stretch, image, |time_ms, commits| until.goes_on(time_ms, commits));
        let mut recovered = recovered.map_err(damaged)?;
        if SavedState::is_of_member(&recovered)? {
            // What a member wrote later tells which of its last entries were agreed on.
            let image = covers.map(|covers| inspection.image(covers)).transpose()?.flatten();
            recovered = inspection.read_stretch(stretch, image, |_, _| true).map_err(damaged)?;
        }
        let mut state = SavedState::replay_until(&recovered, until)?;
        state.written_ms = state.written_ms.max(created_ms);
        if state.published.boot() == 0 {
            // Nobody had served it yet. A member's log begins before its first server does.
            return Err(out_of_reach(inspection, stretches)?);
        }
        return Ok(state);
    }
    match stretches {
        [] => Err("the archive holds no log yet: `seriatim backup create` fills it".into()),
        stretches => Err(out_of_reach(inspection, stretches)?),
    }
}

/// The image of a stretch to begin with, and when it was made. No image if the log can be read from its beginning; `None` if the
/// stretch does not reach so far back.
#[expect(clippy::type_complexity, reason = "it is taken apart at once")]
fn image_before(
    inspection: &mut Inspection,
    stretch: &Stretch,
    until: Until,
    notes: &mut Vec<String>,
) -> Result<Option<(Option<seriatim_wal::Image>, u64)>, Box<dyn Error>> {
    let is_early = |time_ms| !matches!(until, Until::Time(ms) if time_ms > ms);
    for found in stretch.images.iter().rev().filter(|image| is_early(image.created_ms)) {
        let Some(image) = inspection.image(found.covers)? else {
            notes.push(format!("{} is damaged and was passed over", FileName::Image(found.covers.0)));
            continue;
        };
        if let Until::Commit(last) = until
            && SavedState::read(image.file())?.published.csn().0 > last
        {
            continue;
        }
        return Ok(Some((Some(image), found.created_ms)));
    }
    Ok((stretch.first == Lsn(1) && is_early(stretch.begun_ms)).then_some((None, 0)))
}

/// Says what can be restored instead.
fn out_of_reach(inspection: &mut Inspection, stretches: &[Stretch]) -> Result<Box<dyn Error>, Box<dyn Error>> {
    let mut reach = Vec::new();
    for stretch in stretches {
        let Part { from, to, .. } = Part::of(inspection, stretch)?;
        reach.extend(from.map(|from| format!("from {from} to {to}")));
    }
    if reach.is_empty() {
        return Ok("the archive has no image to begin with: run `seriatim backup create` again".into());
    }
    Ok(format!("the archive does not hold that moment: name one {}", reach.join(", or ")).into())
}

fn damaged(error: OpenError) -> Box<dyn Error> {
    match error {
        OpenError::Corrupt { file, offset, fault, .. } => format!(
            "{file} is damaged at byte {offset}: {fault}: name an earlier moment with --until, or take another archive"
        )
        .into(),
        error => error.into(),
    }
}

/// How long ago something came to the archive. Whoever restores from it again, since it was the wrong moment, must not meet the
/// pointers of the first attempt, which may have been served: so each begins later than the one before, even if the clock of the
/// archived server was far ahead.
fn age_ms(archive: &Path, now_ms: u64) -> u64 {
    let changed = fs::metadata(archive).and_then(|archive| archive.modified()).ok();
    let changed_ms = changed.and_then(|at| at.duration_since(UNIX_EPOCH).ok()).map(|at| at.as_millis() as u64);
    changed_ms.map_or(0, |changed_ms| now_ms.saturating_sub(changed_ms))
}

/// Nothing is ever written over.
fn check_empty(directory: &Path) -> Result<(), Box<dyn Error>> {
    let named = |error: io::Error| format!("read {}: {error}", directory.display());
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        entries => entries.map_err(named)?,
    };
    for entry in entries {
        // A mount point brings its own.
        let name = entry.map_err(named)?.file_name();
        let name = name.to_string_lossy();
        if name.starts_with("restore-") && name.ends_with(".part") {
            let why = format!(
                "{} holds {name}, which an interrupted restore left: remove it and try again",
                directory.display()
            );
            return Err(why.into());
        }
        if name != "lost+found" && name != seriatim_wal::NETWORK_MARKER {
            return Err(format!("{} is not empty: name a new directory", directory.display()).into());
        }
    }
    Ok(())
}

/// Writes the directory under a name of its own and moves it in place, its identity last: one that is not whole has none, and no
/// server takes it.
fn write_directory(
    to: &Path,
    state: &SavedState,
    known: WritePointer,
    now_ms: u64,
) -> Result<(WritePointer, WritePointer), Box<dyn Error>> {
    let named = |error: io::Error| format!("write {}: {error}", to.display());
    seriatim_wal::create_directory(to).map_err(named)?;
    let part = tempfile::Builder::new().prefix("restore-").suffix(".part").tempdir_in(to).map_err(named)?;
    // No other host knows this directory.
    File::create(part.path().join(seriatim_wal::NETWORK_MARKER)).map_err(named)?;
    let excluded = state.restore(DiskStorage::new(part.path(), DiskOptions::default()), known, now_ms)?;
    // What was written is read as the server will read it.
    let replayed = SavedState::replay(&Inspection::open(part.path())?.recover()?, |_| {})?.published;
    if replayed.csn() != state.published.csn() || replayed.open_len() > 0 {
        return Err("what was written does not read back as it should: report this".into());
    }
    let sync = || File::open(to).and_then(|directory| directory.sync_all());
    let mut identity = None;
    for entry in fs::read_dir(part.path()).map_err(named)? {
        let path = entry.map_err(named)?.path();
        match path.file_name().and_then(|name| FileName::parse(name.to_str()?)) {
            Some(FileName::Identity) => identity = Some(path),
            Some(name) => fs::rename(&path, to.join(name.to_string())).map_err(named)?,
            None => {}
        }
    }
    sync().map_err(named)?;
    let identity = identity.ok_or("the new directory got no identity: report this")?;
    fs::rename(identity, to.join(FileName::Identity.to_string())).map_err(named)?;
    part.close().map_err(named)?;
    sync().map_err(named)?;
    Ok(excluded)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_goal_is_a_commit_or_a_moment() {
        assert_eq!("commit:7".parse(), Ok(Goal::Commit(7)));
        assert_eq!("commit:0".parse::<Goal>(), Err(GoalError::Commit("0".into())));
        assert_eq!("commit:x".parse::<Goal>(), Err(GoalError::Commit("x".into())));
        assert_eq!("1700000000000".parse::<Goal>().unwrap().until(0), Until::Time(1_700_000_000_000));
        assert!(matches!("tomorrow".parse::<Goal>(), Err(GoalError::Moment(_))));
    }
}
