//! `seriatim wal`: inspection of the log in an offline data directory. Only `accept-loss` changes the log.

mod accept_loss;

use std::error::Error;
use std::io::{self, BufWriter, Write};
use std::process::ExitCode;

use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::json;
use seriatim_console::output::json::write_line;
use seriatim_console::output::{EXIT_FAILED, Format, Outcome, chain, escape, stdout_result};
use seriatim_database::directory::{DirectoryArgs, open_directory};
use seriatim_net::SavedState;
use seriatim_wal::{Group, Recovered, SegmentFile, SegmentState};

use crate::event::{ID_KEYS, Row};
use crate::image::ImageRow;

#[derive(Subcommand)]
pub enum WalCommand {
    /// List the segments
    Ls(DirectoryArgs),
    /// Show the groups of the log (records synced together); JSON has one line per group
    Inspect(InspectArgs),
    /// Run recovery read-only and report the result; exit code 3 if a server would refuse the directory
    Verify(DirectoryArgs),
    /// Show the last records; JSON has one line per record
    Tail(TailArgs),
    /// Let a server start on a log that is cut short, and give up the commits that the log has lost
    AcceptLoss(accept_loss::AcceptLossArgs),
}

#[derive(Args)]
pub struct InspectArgs {
    /// Show only this segment
    #[arg(long, value_name = "N")]
    segment: Option<u64>,
    /// Show only groups that end at this record or later
    #[arg(long, value_name = "RECORD", default_value_t = 0)]
    from: u64,
    /// Show at most N groups
    #[arg(long, value_name = "N", default_value_t = u64::MAX, hide_default_value = true)]
    limit: u64,
    /// Show the records of each group as well
    #[arg(long)]
    records: bool,
    #[command(flatten)]
    directory: DirectoryArgs,
}

#[derive(Args)]
pub struct TailArgs {
    /// Number of records
    #[arg(short = 'n', long, value_name = "N", default_value_t = 20)]
    records: usize,
    #[command(flatten)]
    directory: DirectoryArgs,
}

/// Runs a command.
pub fn run(command: &WalCommand) -> Outcome {
    match command {
        WalCommand::Ls(args) => list(args),
        WalCommand::Inspect(args) => inspect(args),
        WalCommand::Verify(args) => verify(args),
        WalCommand::Tail(args) => tail(args),
        WalCommand::AcceptLoss(args) => accept_loss::run(args),
    }
}

/// Streams lines to stdout. A closed pipe ends the output without an error.
fn lines(write: impl FnOnce(&mut dyn Write) -> Result<(), Box<dyn Error>>) -> Outcome {
    let mut out = BufWriter::new(io::stdout().lock());
    let written = write(&mut out).and_then(|()| Ok(out.flush()?));
    if let Err(error) = written {
        // Log errors have another type, so an `io::Error` comes from stdout.
        stdout_result(Err(*error.downcast::<io::Error>()?))?;
    }
    Ok(ExitCode::SUCCESS)
}

#[derive(Serialize)]
struct Listed {
    sequencer_id: String,
    segments: Vec<SegmentRow>,
}

#[derive(Default, Serialize)]
struct SegmentRow {
    segment: u64,
    bytes: u64,
    state: &'static str,
    /// First and last record of the intact groups.
    first: Option<u64>,
    last: Option<u64>,
    groups: u64,
    /// Byte offset of the end of the last group.
    end: Option<u64>,
    term: Option<u64>,
    begun_ms: Option<u64>,
}

fn list(args: &DirectoryArgs) -> Outcome {
    let mut inspection = open_directory(&args.data)?;
    let mut segments = Vec::new();
    for SegmentFile { segment, bytes, state } in inspection.segments()? {
        let state_name = match state {
            SegmentState::Ready => "ready",
            SegmentState::Used { .. } => "used",
            SegmentState::Unreadable => "unreadable",
            SegmentState::Foreign => "foreign",
        };
        let mut row = SegmentRow { segment, bytes, state: state_name, ..SegmentRow::default() };
        if let SegmentState::Used { first, token, created_ms, .. } = state
            && let Some(groups) = inspection.groups(segment)?
        {
            let last = groups.iter().next_back().map(|(_, group)| group.header().last().0);
            row.first = Some(first.0);
            row.last = last.filter(|last| *last >= first.0);
            (row.groups, row.end) = (groups.iter().count() as u64, Some(groups.end.0));
            (row.term, row.begun_ms) = (Some(token), Some(created_ms));
        }
        segments.push(row);
    }
    let listed = Listed { sequencer_id: inspection.store().to_string(), segments };
    args.output.finish(&listed, |listed, out| {
        writeln!(out, "sequencer ID {}", listed.sequencer_id)?;
        writeln!(
            out,
            "{:>10} {:<10} {:>12} {:>12} {:>8} {:>14} {:>14}",
            "segment", "state", "bytes", "end", "groups", "first record", "last record"
        )?;
        for row in &listed.segments {
            let or_dash = |value: Option<u64>| value.map_or("-".to_owned(), |value| value.to_string());
            writeln!(
                out,
                "{:>10} {:<10} {:>12} {:>12} {:>8} {:>14} {:>14}",
                row.segment,
                row.state,
                row.bytes,
                or_dash(row.end),
                row.groups,
                or_dash(row.first),
                or_dash(row.last)
            )?;
        }
        Ok(())
    })
}

fn inspect(args: &InspectArgs) -> Outcome {
    let mut inspection = open_directory(&args.directory.data)?;
    let known = inspection.segments()?;
    if let Some(asked) = args.segment.filter(|asked| known.iter().all(|file| file.segment != *asked)) {
        return Err(format!(
            "there is no segment {asked} in {}: seriatim wal ls lists them",
            args.directory.data.display()
        )
        .into());
    }
    let is_asked = |file: &&SegmentFile| args.segment.is_none_or(|asked| asked == file.segment);
    let segments: Vec<u64> = known.iter().filter(is_asked).map(|file| file.segment).collect();
    let mut left = args.limit;
    lines(|out| {
        for segment in segments {
            let Some(groups) = inspection.groups(segment)? else { continue };
            for (offset, group) in groups.iter() {
                if group.header().last().0 < args.from {
                    continue;
                }
                let Some(rest) = left.checked_sub(1) else { return Ok(()) };
                left = rest;
                write_group(args, segment, offset, &group, out)?;
            }
            let (end, fault) = groups.end;
            if args.directory.output.format == Format::Text {
                let why = fault.map_or("end of the segment".to_owned(), |fault| fault.to_string());
                writeln!(out, "segment {segment} byte {end}: no further group ({why})")?;
            }
        }
        Ok(())
    })
}

fn write_group(
    args: &InspectArgs,
    segment: u64,
    offset: u64,
    group: &Group<'_>,
    out: &mut dyn Write,
) -> Result<(), Box<dyn Error>> {
    let (header, stamp) = (group.header(), group.stamp());
    let rows = if args.records { Row::of(group) } else { Vec::new() };
    match args.directory.output.format {
        Format::Json => {
            let mut value = json!({
                "segment": segment,
                "offset": offset,
                "bytes": header.padded_bytes(),
                "first": header.first.0,
                "records": header.records,
                "payload_bytes": header.payload_bytes,
                "term": stamp.token,
                "first_csn": stamp.first_csn,
                "commits": stamp.commits,
                "commit_time_ms": stamp.commit_time_ms,
                "sequencer_time_ms": stamp.sequencer_time_ms,
                "digest": header.digest.to_string(),
            });
            if args.records {
                value["events"] = rows.iter().map(Row::json).collect();
            }
            write_line(out, &value, ID_KEYS)?;
        }
        Format::Text => {
            let kind = if header.records == 0 { "closing group" } else { "group" };
            writeln!(
                out,
                "segment {segment} byte {offset}: {kind} of {} records from {}, {} bytes, commits up to {}, term {}, time {} \
                 ms, digest {}",
                header.records,
                header.first.0,
                header.payload_bytes,
                stamp.commits,
                stamp.token,
                stamp.commit_time_ms,
                header.digest
            )?;
            rows.iter().try_for_each(|row| writeln!(out, "{row}"))?;
        }
    }
    Ok(())
}

fn tail(args: &TailArgs) -> Outcome {
    let recovered = open_directory(&args.directory.data)?.recover()?;
    // Groups hold records or are empty: the last `records` groups with any hold enough.
    let mut last = std::collections::VecDeque::new();
    for group in recovered.groups().filter(|group| group.header().records > 0) {
        if last.len() == args.records {
            last.pop_front();
        }
        last.push_back(group);
    }
    let rows: Vec<Row> = last.iter().flat_map(Row::of).collect();
    let rows = &rows[rows.len().saturating_sub(args.records)..];
    lines(|out| {
        for row in rows {
            match args.directory.output.format {
                Format::Json => write_line(out, &row.json(), ID_KEYS)?,
                Format::Text => writeln!(out, "{row}")?,
            }
        }
        Ok(())
    })
}

/// The result of a read-only recovery.
#[derive(Serialize)]
struct Verified {
    sequencer_id: String,
    /// True if a server would start.
    ok: bool,
    /// True for a backup archive, which is restored and not served.
    archive: bool,
    /// The errors that prevent a start: file, offset, reason, next step.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    refusals: Vec<String>,
    /// Unfinished groups and damaged images, which recovery skips.
    notes: Vec<String>,
    images: Vec<ImageRow>,
    /// Intact groups and their records, in all segments.
    groups: u64,
    records: u64,
    /// The last durable record.
    last_record: Option<u64>,
    state: Option<StateRow>,
}

#[derive(Serialize)]
struct StateRow {
    /// Commits in the image that recovery starts from.
    image_commits: Option<u64>,
    commits: u64,
    open: u64,
    invalid: u64,
    read_pointer: u64,
    stopped_cleanly: bool,
}

fn verify(args: &DirectoryArgs) -> Outcome {
    let mut inspection = open_directory(&args.data)?;
    let mut verified = Verified {
        sequencer_id: inspection.store().to_string(),
        ok: true,
        archive: false,
        refusals: Vec::new(),
        notes: Vec::new(),
        images: inspection.images()?.iter().map(ImageRow::of).collect(),
        groups: 0,
        records: 0,
        last_record: None,
        state: None,
    };
    match inspection.check_all() {
        Ok(all) => {
            (verified.groups, verified.records) = (all.groups().count() as u64, records_of(&all));
        }
        Err(error) => verified.refuse(&error),
    }
    verified.archive = verified.groups > 0 && inspection.was_served().is_ok_and(|served| !served);
    match inspection.recover() {
        Ok(mut recovered) => {
            // An archived segment ends with its groups.
            recovered.loss.take_if(|_| verified.archive);
            verified.last_record = Some(recovered.durable.0);
            verified.notes.extend(recovered.notes());
            match SavedState::verify(&recovered, &inspection) {
                Ok(state) => verified.state = Some(StateRow::of(&recovered, &state)),
                Err(error) => verified.refuse(&error),
            }
        }
        Err(error) => verified.refuse(&error),
    }
    args.output.print(&verified, Verified::text)?;
    Ok(if verified.ok { ExitCode::SUCCESS } else { ExitCode::from(EXIT_FAILED) })
}

fn records_of(recovered: &Recovered) -> u64 {
    recovered.groups().map(|group| u64::from(group.header().records)).sum()
}

impl Verified {
    fn refuse(&mut self, error: &dyn Error) {
        self.ok = false;
        let line = chain(error);
        if !self.refusals.contains(&line) {
            self.refusals.push(line);
        }
    }

    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        writeln!(out, "sequencer ID {}", self.sequencer_id)?;
        for image in &self.images {
            writeln!(out, "{image}")?;
        }
        writeln!(out, "{} records in {} intact groups", self.records, self.groups)?;
        self.notes.iter().try_for_each(|note| writeln!(out, "note: {}", escape(note)))?;
        self.refusals.iter().try_for_each(|refusal| writeln!(out, "REFUSED: {}", escape(refusal)))?;
        if let Some(state) = &self.state {
            let from = state.image_commits.map_or(String::new(), |commits| format!(", {commits} of them in the image"));
            let stop = if state.stopped_cleanly { "clean stop" } else { "crash" };
            writeln!(
                out,
                "{} commits{from}; {} open, {} invalid; after a {stop}",
                state.commits, state.open, state.invalid
            )?;
        }
        if self.archive {
            return writeln!(
                out,
                "this looks like a backup archive, not a data directory: use `seriatim backup verify` and `backup restore`"
            );
        }
        writeln!(out, "{}", if self.ok { "a server would start from it" } else { "a server would refuse it" })
    }
}

impl StateRow {
    fn of(recovered: &Recovered, state: &SavedState) -> StateRow {
        let published = &state.published;
        let first_csn = recovered.groups().next().map(|group| group.stamp().first_csn);
        let before = first_csn.map_or(published.csn().0, |first| first.saturating_sub(1));
        StateRow {
            image_commits: recovered.image.as_ref().map(|_| before),
            commits: published.csn().0,
            open: published.open_len() as u64,
            invalid: published.invalid().len(),
            read_pointer: published.read_pointer().0,
            stopped_cleanly: published.stopped_cleanly(),
        }
    }
}
