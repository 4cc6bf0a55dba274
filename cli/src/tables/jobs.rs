//! `seriatim tables jobs`: the job queues, and the jobs that they have given up.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::io::{self, Write};
use std::ops::ControlFlow;
use std::process::ExitCode;

use clap::{Args, Subcommand};
use serde::Serialize;
use serde_json::json;
use seriatim_console::output::{EXIT_FAILED, Format, Outcome, OutputArgs, json, note, stdout_result};
use seriatim_core::text::quote;
use seriatim_database::stores::{DatabaseArgs, History, fail_on_mismatch, require_database};
use seriatim_kv::hosted::{Accuracy, Host, QueueSize};
use seriatim_kv::{Db, Table};
use seriatim_net::{Clock, SystemClock};
use seriatim_values::bytes::Bytes;
use seriatim_values::format::{duration, utc};
use seriatim_wire::tables::jobs::{GivenUpJob, JobAction, JobId, failed_table};

use super::entries::shown;
use super::rows::kind::{Kind, nonempty_name};
use crate::top::tables::rows_text;

#[derive(Subcommand)]
pub enum JobsCommand {
    /// List the queues with their length, the age of their oldest due job, and the jobs that they have given up
    Ls(ListArgs),
    /// Print the jobs that a queue has given up: ID, attempts, time, last error and payload. Text has only an error's first line
    #[command(after_help = "Example: seriatim tables jobs failed mails --limit 10 -o json")]
    Failed(FailedArgs),
    /// Make jobs that are given up due again, with all their attempts; exit code 3 if an ID is not among them
    #[command(after_help = "Examples:\n  seriatim tables jobs retry mails 7546000000000000000-42\n  \
        seriatim tables jobs retry mails --all")]
    Retry(RetryArgs),
    /// Remove jobs, whether they wait, run or are given up; exit code 3 if an ID has no job
    #[command(after_help = "Example: seriatim tables jobs cancel mails 7546000000000000000-42")]
    Cancel(CancelArgs),
}

#[derive(Args)]
pub struct ListArgs {
    #[command(flatten)]
    database: DatabaseArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Args)]
struct QueueArgs {
    /// Name of the queue
    #[arg(value_name = "QUEUE", value_parser = nonempty_name)]
    name: String,
    #[command(flatten)]
    database: DatabaseArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Args)]
pub struct FailedArgs {
    #[command(flatten)]
    queue: QueueArgs,
    /// Print at most this many jobs
    #[arg(short = 'n', long, value_name = "N")]
    limit: Option<usize>,
}

#[derive(Args)]
pub struct RetryArgs {
    #[command(flatten)]
    queue: QueueArgs,
    /// IDs of the jobs, as `tables jobs failed` prints them
    #[arg(value_name = "ID", required_unless_present = "all")]
    ids: Vec<JobId>,
    /// Retry every job that the queue has given up, once
    #[arg(long, conflicts_with = "ids")]
    all: bool,
}

#[derive(Args)]
pub struct CancelArgs {
    #[command(flatten)]
    queue: QueueArgs,
    /// IDs of the jobs, as an enqueue returns them, or as `tables jobs failed` prints them
    #[arg(value_name = "ID", required = true)]
    ids: Vec<JobId>,
}

/// A line of `ls`. Its keys are those of a queue in a table server's `/details`.
#[derive(Serialize)]
struct ListedQueue<'a> {
    name: &'a str,
    jobs: u64,
    jobs_accuracy: &'static str,
    oldest_due_ms: u64,
    failed_jobs: u64,
    failed_jobs_accuracy: &'static str,
}

#[derive(Serialize)]
struct FailedJob<'a> {
    id: &'a str,
    attempts: u64,
    failed_at_ms: u64,
    error: &'a str,
    #[serde(flatten)]
    payload: Bytes<'a>,
}

/// Runs a command.
pub fn run(command: &JobsCommand) -> Outcome {
    fail_on_mismatch(match command {
        JobsCommand::Ls(args) => list(args),
        JobsCommand::Failed(args) => list_failed(args),
        JobsCommand::Retry(RetryArgs { queue, all: true, .. }) => retry_all(queue),
        JobsCommand::Retry(RetryArgs { queue, ids, .. }) => change_each(queue, ids, Change::Retry),
        JobsCommand::Cancel(CancelArgs { queue, ids }) => change_each(queue, ids, Change::Cancel),
    })
}

/// The rules of queues run in a table server's transactions, so the command acts as one more such server.
fn host_of(db: Db) -> Result<Host, Box<dyn Error>> {
    require_database(&db)?;
    Ok(Host::new(db.with_label("seriatim tables"))?)
}

/// Declares those of the tables whose kind is that of a queue. Returns whether one of them was no queue before.
pub(super) fn declare_queues<'t>(
    db: &Db,
    tables: impl IntoIterator<Item = (&'t Table, Kind)>,
) -> Result<bool, Box<dyn Error>> {
    let queues = Vec::from_iter(tables.into_iter().filter(|(_, kind)| *kind == Kind::Queue));
    if queues.is_empty() {
        return Ok(false);
    }
    let (host, mut has_changed) = (host_of(db.clone())?, false);
    for (table, _) in queues {
        has_changed |= host.declare_queue(table.name())?;
    }
    Ok(has_changed)
}

fn open_for_reading(database: &DatabaseArgs) -> Result<Host, Box<dyn Error>> {
    host_of(database.place()?.open_for_reading()?.db)
}

fn open_for_writing(database: &DatabaseArgs) -> Result<Host, Box<dyn Error>> {
    host_of(database.place()?.open(History::Maintained)?)
}

fn list(ListArgs { database, output }: &ListArgs) -> Outcome {
    let host = open_for_reading(database)?;
    // A job that was measured with a live worker must not seem abandoned because later tables have taken long.
    let now_ms = SystemClock::default().wall_ms();
    let mut measured = BTreeMap::<String, QueueSize>::new();
    let mut names = BTreeSet::new();
    for table in host.tables_to_measure()? {
        if let Some(queue) = host.content_of(&table)?.queue_of(table.name())
            && let Some(size) = host.measure_queue(&table, &mut || ControlFlow::Continue(()))?
        {
            names.insert(queue.to_owned());
            measured.insert(table.name().to_owned(), size);
        }
    }
    let rows_of = |table: &str| match measured.get(table) {
        Some(QueueSize { size, .. }) => (size.rows, size.accuracy.name()),
        None => (0, Accuracy::Counted.name()),
    };
    let queues = Vec::from_iter(names.iter().map(|name| {
        let (jobs, jobs_accuracy) = rows_of(name);
        let (failed_jobs, failed_jobs_accuracy) = rows_of(&failed_table(name));
        let unattended_from_ms = measured.get(name).and_then(|queue| queue.unattended_from_ms);
        let oldest_due_ms = unattended_from_ms.map_or(0, |from_ms| now_ms.saturating_sub(from_ms));
        ListedQueue { name, jobs, jobs_accuracy, oldest_due_ms, failed_jobs, failed_jobs_accuracy }
    }));
    output.finish(&json!({ "queues": queues }), |_, out| write_queues(out, &queues))
}

fn write_queues(out: &mut dyn Write, queues: &[ListedQueue<'_>]) -> io::Result<()> {
    if queues.is_empty() {
        note!("there is no queue");
        return Ok(());
    }
    writeln!(out, "{:<24}  {:>10}  {:>12}  {:>10}", "queue", "jobs", "oldest due", "given up")?;
    for queue in queues {
        let name = shown(queue.name.as_bytes(), false);
        let jobs = rows_text(queue.jobs, queue.jobs_accuracy);
        let oldest = if queue.oldest_due_ms == 0 { "-".to_owned() } else { duration(queue.oldest_due_ms) };
        let failed = rows_text(queue.failed_jobs, queue.failed_jobs_accuracy);
        writeln!(out, "{name:<24}  {jobs:>10}  {oldest:>12}  {failed:>10}")?;
    }
    Ok(())
}

fn list_failed(FailedArgs { queue, limit }: &FailedArgs) -> Outcome {
    let host = open_for_reading(&queue.database)?;
    let (mut out, mut written) = (io::BufWriter::new(io::stdout().lock()), Ok(()));
    let mut seen = 0;
    host.visit_failed_jobs(&queue.name, &mut |job| {
        seen += 1;
        if limit.is_some_and(|limit| seen > limit) {
            return ControlFlow::Break(());
        }
        written = write_failed(&mut out, &job, queue.output.format);
        if written.is_ok() { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    })?;
    if seen == 0 {
        note!("{}", none_given_up(&queue.name));
    }
    stdout_result(written.and_then(|()| out.flush())).map(|()| ExitCode::SUCCESS)
}

fn write_failed(out: &mut impl Write, job: &GivenUpJob, format: Format) -> io::Result<()> {
    let &GivenUpJob { ref id, attempts, failed_at_ms, ref error, ref payload } = job;
    match format {
        Format::Json => {
            let payload = Bytes { name: "payload", bytes: payload, always_hex: false };
            json::write_line(out, &FailedJob { id, attempts, failed_at_ms, error, payload }, &[])
        }
        Format::Text => {
            let summary = error.lines().next().unwrap_or_default();
            let (error, payload) = (shown(summary.as_bytes(), false), shown(payload, false));
            writeln!(out, "{id}\t{attempts}\t{}\t{error}\t{payload}", utc(failed_at_ms))
        }
    }
}

fn none_given_up(queue: &str) -> String {
    format!("queue {} has no job that is given up: `seriatim tables jobs ls` lists the queues", quote(queue))
}

fn retry_all(queue: &QueueArgs) -> Outcome {
    let mut count = 0;
    let retried = open_for_writing(&queue.database)?.retry_failed_jobs(&queue.name, &mut count);
    Change::Retry.note_progress_if_failed(&retried, count);
    retried?;
    if count == 0 {
        note!("{}", none_given_up(&queue.name));
    }
    Change::Retry.report(queue, count, &[])
}

fn change_each(queue: &QueueArgs, ids: &[JobId], change: Change) -> Outcome {
    let host = open_for_writing(&queue.database)?;
    let (mut count, mut missing) = (0, Vec::new());
    // A job that is named twice would be missing the second time.
    for id in BTreeSet::from_iter(ids).into_iter().map(JobId::to_string) {
        let found = host.change_job(&queue.name, change.action(&id));
        change.note_progress_if_failed(&found, count);
        if found? {
            count += 1;
        } else {
            note!("{}", change.explain_missing(&queue.name, &id));
            missing.push(id);
        }
    }
    change.report(queue, count, &missing)
}

#[derive(Clone, Copy)]
enum Change {
    Retry,
    Cancel,
}

impl Change {
    fn action(self, id: &str) -> JobAction<'_> {
        match self {
            Change::Retry => JobAction::Retry(id),
            Change::Cancel => JobAction::Cancel(id),
        }
    }

    fn participle(self) -> &'static str {
        match self {
            Change::Retry => "retried",
            Change::Cancel => "cancelled",
        }
    }

    /// Such as `retried 2 jobs`.
    fn done(self, count: u64) -> String {
        format!("{} {count} {}", self.participle(), if count == 1 { "job" } else { "jobs" })
    }

    fn explain_missing(self, queue: &str, id: &str) -> String {
        let queue = quote(queue);
        match self {
            Change::Retry => {
                format!("queue {queue} has not given up a job {id}: `seriatim tables jobs failed` lists those it has")
            }
            Change::Cancel => format!("queue {queue} has no job {id}: the job has finished, or is in another queue"),
        }
    }

    /// The transactions before a failure have committed, which the error alone would not tell.
    fn note_progress_if_failed<T>(self, result: &Result<T, seriatim_kv::Error>, count: u64) {
        if result.is_err() && count > 0 {
            note!("{} before the failure: repeat the command for the others", self.done(count));
        }
    }

    fn report(self, queue: &QueueArgs, count: u64, missing: &[String]) -> Outcome {
        let report = json!({ "changed": count > 0, "queue": queue.name, self.participle(): count, "missing": missing });
        queue.output.print(&report, |_, out| writeln!(out, "{} of queue {}", self.done(count), quote(&queue.name)))?;
        Ok(if missing.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(EXIT_FAILED) })
    }
}
