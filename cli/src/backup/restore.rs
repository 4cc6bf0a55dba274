//! `seriatim backup restore`: creates a data directory from an archive. `engine/src/recovery/restoration.rs` explains why
//! writes made after the restore point never become visible.

use std::error::Error;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::str::FromStr;
use std::time::UNIX_EPOCH;

use clap::Args;
use serde::Serialize;
use seriatim_backup::paths::check_empty;
use seriatim_console::output::{Outcome, OutputArgs, escape, parse_id};
use seriatim_core::{Published, WritePointer};
use seriatim_database::directory::{storage_in, write_directory};
use seriatim_kv::is_of_embedded_database;
use seriatim_net::{Clock, SavedState, SystemClock, Until};
use seriatim_values::time_arg::{TimeArg, TimeArgError};
use seriatim_wal::RESTORED_MARK;
use seriatim_wal::{Inspection, LogRange, Lsn, OpenError};

use super::earlier_restores::EarlierRestores;
use super::{Part, ScopeArgs, copied_at, damage, open_archive, utc};

#[derive(Args)]
pub struct RestoreArgs {
    /// Archive directory
    #[arg(value_name = "ARCHIVE")]
    archive: PathBuf,
    /// Data directory to create; it must be missing or empty
    #[arg(long, value_name = "DIR")]
    to: PathBuf,
    /// Restore point: 2026-12-18T21:00:00Z, "2026-12-18 21:00" for local time, "10 min ago", or commit:N for the state
    /// right after that commit [default: the end of the archive]
    #[arg(long, value_name = "TIME|commit:N")]
    until: Option<RestorePoint>,
    /// Restore what is intact of a damaged archive, or of one that ends before the restore point
    #[arg(long)]
    accept_loss: bool,
    #[command(flatten)]
    scope: ScopeArgs,
    /// Read the archive and report the result, without writing anything
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    output: OutputArgs,
}

/// The value of `--until`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum RestorePoint {
    Commit(u64),
    Time(TimeArg),
}

#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
enum RestorePointError {
    #[error("{0:?} is not a commit number: commit numbers start at 1")]
    Commit(String),
    #[error(transparent)]
    Time(#[from] TimeArgError),
}

impl FromStr for RestorePoint {
    type Err = RestorePointError;

    fn from_str(text: &str) -> Result<RestorePoint, RestorePointError> {
        let Some(number) = text.strip_prefix("commit:") else { return Ok(RestorePoint::Time(text.parse()?)) };
        let commit = parse_id(number).ok().filter(|number| *number > 0);
        commit.map(RestorePoint::Commit).ok_or_else(|| RestorePointError::Commit(number.to_owned()))
    }
}

impl RestorePoint {
    fn until(self, now_ms: u64) -> Until {
        match self {
            RestorePoint::Commit(number) => Until::Commit(number),
            RestorePoint::Time(moment) => Until::Time(moment.pointer(now_ms).ms_since_epoch()),
        }
    }
}

#[derive(Serialize)]
struct Report {
    sequencer_id: String,
    /// Write time of the last restored group.
    as_of_ms: u64,
    commits: u64,
    /// Transactions that were open at the restore point and are now invalid.
    were_open: usize,
    /// Atomic batches that must be applied again.
    batches: usize,
    /// The range of write pointers that may have been issued after the restore point. They are excluded and never
    /// reused.
    excluded: Option<(u64, u64)>,
    written: bool,
    notes: Vec<String>,
}

/// Runs the command.
pub fn run(args: &RestoreArgs) -> Outcome {
    check_empty(&args.to)?;
    let now_ms = SystemClock::default().wall_ms();
    let mut inspection = open_archive(&args.archive)?;
    let stretches = inspection.stretches()?;
    let until = args.until.map_or(Until::End, |point| point.until(now_ms));
    let newest = newest(&mut inspection, &stretches);
    let damaged = damage::find(&mut inspection, &stretches, &args.archive, &newest)?;
    if let Some(first) = damaged.first().filter(|_| !args.accept_loss) {
        return Err(format!(
            "the archive is damaged: {first}. `seriatim backup verify` lists all damage. Use another archive, or restore \
             what is intact with `seriatim backup restore --accept-loss`"
        )
        .into());
    }
    let mut notes = Vec::from_iter(damaged.iter().map(|damage| format!("damaged: {damage}")));
    let copied_ms = copied_at::read(&args.archive, &mut notes);
    let last_ms = stretches.iter().map(|stretch| stretch.last_stamp.commit_time_ms).max().unwrap_or(0);
    // An idle server logs nothing, so its archive has all commits up to the start of the last copy. A member, which has a term,
    // may have been cut off while its cluster went on.
    let is_standalone = newest.as_ref().is_ok_and(|newest| newest.token == 0);
    let complete_ms = copied_at::begun_ms(&args.archive).filter(|_| is_standalone).unwrap_or(0).max(last_ms);
    if !stretches.is_empty() && matches!(until, Until::Time(ms) if ms > complete_ms) {
        let ends = format!("the archive ends at {}, before that restore point", utc(complete_ms));
        if !args.accept_loss {
            return Err(format!(
                "{ends}: run `seriatim backup create` again, or restore its end without a restore point"
            )
            .into());
        }
        notes.push(ends);
    }
    // The original server's clock may have been ahead of this one. So the highest pointer comes from the end of the
    // archive, whatever the restore point.
    let newest_reach = newest.as_ref().map_or(WritePointer::at_ms(last_ms), reach);
    let mut state = match newest {
        Ok(newest) if until == Until::End => newest,
        newest => {
            let mut state = state_at(&mut inspection, &stretches, until)?;
            state.published.learn_from(newest.as_ref().ok().map(|newest| &newest.published));
            state
        }
    };
    args.scope.check(is_of_embedded_database(&state.published))?;
    let known = newest_reach.max(reach(&state));
    drop(inspection);
    let earlier = EarlierRestores::read(&args.archive, &mut notes);
    earlier.supersede_in(&mut state.published);
    let archive_age_ms = age_ms(&args.archive, now_ms);
    let logged_ms = known.max(earlier.reach()).ms_since_epoch() + archive_age_ms;
    let rested_ms = copied_ms.map_or(0, |copied_ms| {
        let reached_ms = copied_ms.min(SavedState::end_of_rest(known).ms_since_epoch());
        reached_ms + age_ms(&copied_at::path(&args.archive), now_ms).min(archive_age_ms)
    });
    let known = WritePointer::at_ms(logged_ms.max(rested_ms));
    let excluded = if args.dry_run {
        None
    } else {
        mark_restored(&args.to).map_err(|error| format!("write {}: {error}", args.to.display()))?;
        let mut feeds = Vec::new();
        let is_right = |replayed: &Published| {
            feeds = replayed.feeds().list(None, 0);
            replayed.csn() == state.published.csn() && replayed.open_len() == 0
        };
        let (first, end) =
            write_directory(&args.to, |part| Ok(state.restore(storage_in(part), known, now_ms)?), is_right)?;
        earlier.record(state.published.csn(), end, &feeds, &mut notes);
        Some((first, end))
    };
    let published = &state.published;
    let report = Report {
        sequencer_id: state.store.to_string(),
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

/// The lowest pointer that was not issued in this state.
pub fn reach(state: &SavedState) -> WritePointer {
    state.published.first_free().max(state.published.window_end())
}

/// Comes before the log, whose directory sync covers it.
pub fn mark_restored(directory: &Path) -> io::Result<()> {
    seriatim_wal::create_directory(directory)?;
    seriatim_wal::create_private_file(&directory.join(RESTORED_MARK))?.write_all(
        b"This directory was restored from a backup. `seriatim serve --tephra` refuses it while this file exists.\n",
    )
}

fn text(report: &Report, args: &RestoreArgs, out: &mut dyn Write) -> io::Result<()> {
    let Report { sequencer_id, as_of_ms, commits, were_open, batches, written, notes, .. } = report;
    let done = if *written { "restored" } else { "would restore" };
    writeln!(out, "{done} sequencer ID {sequencer_id} as of {}, with {commits} commits", utc(*as_of_ms))?;
    if *were_open > 0 {
        let become_invalid = if *written { "are invalid now" } else { "would be invalid" };
        writeln!(out, "{were_open} transactions were open then and {become_invalid}")?;
    }
    if *batches > 0 {
        writeln!(out, "{batches} atomic batches must be applied again")?;
    }
    notes.iter().try_for_each(|note| writeln!(out, "note: {}", escape(note)))?;
    if !written {
        return writeln!(out, "nothing was written");
    }
    writeln!(out, "next:  make sure that the original server is stopped permanently")?;
    writeln!(out, "       seriatim serve --data {}", args.to.display())
}

/// The newest state in an archive.
pub fn newest(inspection: &mut Inspection, stretches: &[LogRange]) -> Result<SavedState, Box<dyn Error>> {
    state_at(inspection, stretches, Until::End)
}

/// The state at a restore point: the newest intact image before it, plus the log after that image.
fn state_at(inspection: &mut Inspection, stretches: &[LogRange], until: Until) -> Result<SavedState, Box<dyn Error>> {
    for (place, stretch) in stretches.iter().enumerate().rev() {
        let Some((image, created_ms)) = image_before(inspection, stretch, until)? else {
            // Never drop the data after a gap silently.
            if until == Until::End {
                return Err(not_covered(inspection, stretches)?);
            }
            continue;
        };
        let last = stretch.last_stamp;
        let is_beyond = until != Until::End && until.goes_on(last.commit_time_ms, last.commits);
        if is_beyond && (place + 1 < stretches.len() || matches!(until, Until::Commit(_))) {
            return Err(not_covered(inspection, &stretches[place..])?);
        }
        let covers = image.as_ref().map(|image| image.covers);
        let recovered = inspection.read_stretch(stretch, image, |time_ms, commits| until.goes_on(time_ms, commits));
        let mut recovered = recovered.map_err(damaged)?;
        if SavedState::is_of_member(&recovered)? {
            // A member's later records show which of its last entries were committed.
            let image = covers.map(|covers| inspection.image(covers)).transpose()?.flatten();
            recovered = inspection.read_stretch(stretch, image, |_, _| true).map_err(damaged)?;
        }
        let mut state = SavedState::replay_until(&recovered, until)?;
        state.written_ms = state.written_ms.max(created_ms);
        if state.published.boot() == 0 {
            // No sequencer had started yet: a member's log begins before the first start record.
            return Err(not_covered(inspection, stretches)?);
        }
        return Ok(state);
    }
    match stretches {
        [] => Err("the archive holds no log yet: `seriatim backup create` fills it".into()),
        stretches => Err(not_covered(inspection, stretches)?),
    }
}

/// The image from which to replay a log range, and its creation time. The image is absent if the log can be replayed
/// from its start. Returns `None` if the range does not reach back to `until`.
#[expect(clippy::type_complexity, reason = "the only caller destructures it")]
fn image_before(
    inspection: &mut Inspection,
    stretch: &LogRange,
    until: Until,
) -> Result<Option<(Option<seriatim_wal::Image>, u64)>, Box<dyn Error>> {
    let is_early = |time_ms| !matches!(until, Until::Time(ms) if time_ms > ms);
    for found in stretch.images.iter().rev().filter(|image| is_early(image.created_ms)) {
        let Some(image) = inspection.image(found.covers)? else { continue };
        if let Until::Commit(last) = until
            && SavedState::read(image.file())?.published.csn().0 > last
        {
            continue;
        }
        return Ok(Some((Some(image), found.created_ms)));
    }
    Ok((stretch.first == Lsn(1) && is_early(stretch.begun_ms)).then_some((None, 0)))
}

/// An error that lists the ranges that can be restored.
fn not_covered(inspection: &mut Inspection, stretches: &[LogRange]) -> Result<Box<dyn Error>, Box<dyn Error>> {
    let mut reach = Vec::new();
    for stretch in stretches {
        let Part { from, to, .. } = Part::of(inspection, stretch)?;
        reach.extend(from.map(|from| format!("from {from} to {to}")));
    }
    if reach.is_empty() {
        return Ok("the archive has no image to start from: run `seriatim backup create` again".into());
    }
    Ok(format!("the archive does not cover that restore point: choose one {}", reach.join(", or ")).into())
}

fn damaged(error: OpenError) -> Box<dyn Error> {
    match error {
        OpenError::Corrupt { file, offset, fault, .. } => format!(
            "{file} is damaged at byte {offset}: {fault}: choose an earlier point with --until, or use another archive"
        )
        .into(),
        error => error.into(),
    }
}

/// Time since the archive, or a file in it, last changed. A second restore, say after a wrong restore point, must not
/// reuse the pointers of the first, which may have served clients. Adding this age makes each restore start at higher
/// pointers, even if the original server's clock was far ahead.
fn age_ms(path: &Path, now_ms: u64) -> u64 {
    let changed = fs::metadata(path).and_then(|metadata| metadata.modified()).ok();
    let changed_ms = changed.and_then(|at| at.duration_since(UNIX_EPOCH).ok()).map(|at| at.as_millis() as u64);
    changed_ms.map_or(0, |changed_ms| now_ms.saturating_sub(changed_ms))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restore_point_is_a_commit_or_a_time() {
        assert_eq!("commit:7".parse(), Ok(RestorePoint::Commit(7)));
        assert_eq!("commit:0".parse::<RestorePoint>(), Err(RestorePointError::Commit("0".into())));
        assert_eq!("commit:x".parse::<RestorePoint>(), Err(RestorePointError::Commit("x".into())));
        assert_eq!("1700000000000".parse::<RestorePoint>().unwrap().until(0), Until::Time(1_700_000_000_000));
        assert!(matches!("tomorrow".parse::<RestorePoint>(), Err(RestorePointError::Time(_))));
    }
}
