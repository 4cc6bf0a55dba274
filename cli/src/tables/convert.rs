//! `seriatim tables convert`: turns a direct database into a logged one. `kv/src/admin/convert.rs` has the steps.

use std::error::Error;
use std::io::{self, Write};
use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use serde::Serialize;
use serde_json::json;
use seriatim_console::output::{EXIT_FAILED, Outcome, OutputArgs, escape, print_error, print_note, quoted};
use seriatim_database::progress::Progress;
use seriatim_database::stores::{DatabaseArgs, History, Place, Sequencer, fail_on_mismatch};
use seriatim_kv::convert::{self, ConvertError, Converted, Options, Phase, Plan, Size, Stage};
use seriatim_kv::logged::{PARTITIONS_DEFAULT, PARTITIONS_MAX};
use seriatim_kv::{Db, backup};

use crate::confirm::ConfirmArgs;

#[derive(Args)]
pub struct ConvertArgs {
    #[command(flatten)]
    database: DatabaseArgs,
    /// Number of partitions, which is permanent [default: 16, and at least one for each store]
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u16).range(1..=PARTITIONS_MAX as i64))]
    partitions: Option<u16>,
    /// Seconds to wait for open transactions and pending atomic batches
    #[arg(long, value_name = "S", default_value_t = 60)]
    wait_secs: u64,
    /// Go on although room seems short, programs of earlier releases seem connected, or rows belong to no table
    #[arg(long)]
    force: bool,
    /// Make the database direct again, after a conversion that was interrupted before its copy was complete
    #[arg(long, conflicts_with_all = ["partitions", "force", "remove_markers"])]
    cancel: bool,
    /// After a conversion, remove the keys from Redis on which programs of earlier releases fail
    #[arg(long, conflicts_with = "partitions")]
    remove_markers: bool,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Serialize)]
struct Amount {
    name: String,
    rows: u64,
    bytes: u64,
}

#[derive(Serialize)]
struct StorePlan {
    #[serde(flatten)]
    copy: Amount,
    needed_bytes: u64,
    free_bytes: Option<u64>,
}

#[derive(Serialize)]
struct DryRun {
    done: bool,
    /// Whether `--yes` would go ahead.
    ok: bool,
    stage: &'static str,
    partitions: usize,
    tables: Vec<Amount>,
    stores: Vec<StorePlan>,
    open_transactions: u64,
    obstacles: Vec<String>,
    risks: Vec<String>,
}

#[derive(Serialize)]
struct Report {
    done: bool,
    /// False if the database was logged before.
    changed: bool,
    /// The stage that earlier attempts had reached.
    stage: &'static str,
    feed: Option<String>,
    registration: String,
    partitions: usize,
    /// Copied and compared by this attempt.
    rows: u64,
    marked_stores: Vec<String>,
    /// Names without a database, which may be those that earlier programs cleaned this one under.
    other_registrations: Vec<String>,
}

/// Runs the command.
pub fn run(args: &ConvertArgs) -> Outcome {
    fail_on_mismatch(open_and_run(args))
}

fn open_and_run(args: &ConvertArgs) -> Outcome {
    let what = match (args.cancel, args.remove_markers) {
        (true, _) => "an interrupted conversion would lose its copy, and the database would be direct again",
        (_, true) => "the markers would be removed, and programs of earlier releases would read every key as absent",
        _ => {
            "programs would fail until the database is converted, and those of earlier releases for good. --dry-run shows more"
        }
    };
    let ConfirmArgs { yes, dry_run } = args.confirm;
    if !yes && !dry_run {
        return args.confirm.unless_confirmed(what, args.output).expect("it is not confirmed");
    }
    let place = args.database.place()?;
    let (db, sequencer) = place.open_unchecked(History::unless_dry_run(dry_run))?;
    // A table server with a direct database has been refused by now.
    if let Place::Running(_) = place {
        return Err(
            "the table server's database is logged already. To finish an interrupted conversion, or to remove its \
                    markers, name the database with --stores, or stop the server and use --data"
                .into(),
        );
    }
    let partitions = args.partitions.map_or(PARTITIONS_DEFAULT, usize::from);
    let options = Options { partitions, wait: Duration::from_secs(args.wait_secs), force: args.force };
    let mut line = Progress::new();
    let progress = &mut |phase, rows, total: Option<u64>| line.bar(step(phase), rows, || Some((rows, total?)));
    let result = match (args.cancel, args.remove_markers, dry_run) {
        (true, _, true) => match convert::stage(&db)? {
            Stage::Sealed | Stage::Logged => Err(ConvertError::Sealed),
            _ => Ok(Done::Confirmable),
        },
        (true, _, false) => convert::cancel(&db).map(Done::Cancelled),
        (_, true, true) => convert::remove_markers(&db, args.force, true, progress).map(|_| Done::Confirmable),
        (_, true, false) => convert::remove_markers(&db, args.force, false, progress).map(Done::Unmarked),
        (.., true) => convert::plan(&db, &options, progress).map(Done::Planned),
        _ => convert::convert(&db, &options, progress).map(Done::Converted),
    };
    drop(line);
    match result {
        Ok(Done::Confirmable) => args.confirm.unless_confirmed(what, args.output).expect("it is a dry run"),
        Ok(Done::Cancelled(changed)) => args.output.finish(&json!({ "done": true, "changed": changed }), |_, out| {
            writeln!(
                out,
                "{}",
                if changed { "the database is direct again" } else { "nothing was done: the database is direct" }
            )
        }),
        Ok(Done::Unmarked(count)) => {
            args.output.finish(&json!({ "done": true, "removed_markers": count }), |_, out| {
                writeln!(out, "removed {count} markers")
            })
        }
        Ok(Done::Planned(plan)) => print_plan(args, plan),
        Ok(Done::Converted(converted)) => print_result(args, &db, &sequencer, converted),
        Err(error) => fail(&db, error),
    }
}

enum Done {
    /// A dry run that has nothing to show but its effect.
    Confirmable,
    Cancelled(bool),
    Unmarked(u64),
    Planned(Plan),
    Converted(Converted),
}

fn step(phase: Phase) -> &'static str {
    match phase {
        Phase::Measuring => "measuring",
        Phase::Waiting => "waiting for open transactions",
        Phase::Copying => "copying",
        Phase::Rereading => "comparing the direct rows",
        Phase::Comparing => "comparing the copy",
        Phase::Dropping => "dropping the direct rows",
        Phase::Unmarking => "removing markers",
    }
}

fn stage_name(stage: Stage) -> &'static str {
    match stage {
        Stage::Direct => "direct",
        Stage::Copying => "copying",
        Stage::Sealed => "sealed",
        Stage::Logged => "logged",
    }
}

/// Prints the error, and the state that it leaves.
fn fail(db: &Db, error: ConvertError) -> Outcome {
    let is_mismatch = matches!(&error, ConvertError::Database(cause) if cause.mismatch().is_some());
    let is_check = is_mismatch || matches!(error, ConvertError::Refused(_) | ConvertError::Differs { .. });
    print_error(&error);
    match convert::stage(db) {
        // The database may be elsewhere, in any state.
        Ok(Stage::Direct) if is_mismatch || matches!(error, ConvertError::Empty) => {}
        Ok(Stage::Direct) => print_note("the database is still direct, and programs can use it"),
        Ok(Stage::Copying) => print_note(
            "programs cannot use the database until the conversion has ended. Repeat it, or go back with --cancel --yes",
        ),
        Ok(Stage::Sealed) | Err(_) => {
            print_note("programs may be unable to use the database until you repeat the command")
        }
        Ok(Stage::Logged) => {}
    }
    Ok(if is_check { ExitCode::from(EXIT_FAILED) } else { ExitCode::FAILURE })
}

fn print_plan(args: &ConvertArgs, plan: Plan) -> Outcome {
    let Plan { stage, partitions, tables, stores, open_transactions, obstacles, risks } = plan;
    let amount = |name: String, size: Size| Amount { name, rows: size.rows, bytes: size.key_bytes + size.value_bytes };
    let stores = stores.into_iter().map(|(name, size, room)| StorePlan {
        copy: amount(name.to_string(), size),
        needed_bytes: room.needed_bytes,
        free_bytes: room.free_bytes,
    });
    let report = DryRun {
        done: false,
        ok: obstacles.is_empty() && (risks.is_empty() || args.force),
        stage: stage_name(stage),
        partitions,
        tables: tables.into_iter().map(|(name, size)| amount(name, size)).collect(),
        stores: stores.collect(),
        open_transactions,
        obstacles,
        risks,
    };
    args.output.print(&report, |report, out| plan_text(report, stage, out))?;
    Ok(if report.ok { ExitCode::SUCCESS } else { ExitCode::from(EXIT_FAILED) })
}

fn plan_text(report: &DryRun, stage: Stage, out: &mut dyn Write) -> io::Result<()> {
    let (partitions, megabytes) = (report.partitions, |bytes: u64| format!("{:.1} MB", bytes as f64 / 1e6));
    match stage {
        Stage::Direct => writeln!(
            out,
            "would stop all programs, copy the rows into {partitions} partitions, compare, and drop the direct rows"
        ),
        Stage::Copying => writeln!(
            out,
            "a conversion has begun; would copy the rows into {partitions} partitions again, compare, and drop the direct rows"
        ),
        Stage::Sealed => writeln!(out, "a conversion has completed its copy; would drop the direct rows"),
        Stage::Logged => writeln!(out, "the database is logged already"),
    }?;
    for Amount { name, rows, bytes } in &report.tables {
        writeln!(out, "  table {}: {rows} rows, {}", quoted(name), megabytes(*bytes))?;
    }
    for StorePlan { copy: Amount { name, rows, .. }, needed_bytes, free_bytes } in &report.stores {
        let free =
            free_bytes.map_or_else(|| "no limit is known".to_owned(), |free| format!("{} are free", megabytes(free)));
        writeln!(
            out,
            "  store {}: gets {rows} rows, and needs about {} more; {free}",
            escape(name),
            megabytes(*needed_bytes)
        )?;
    }
    if report.open_transactions > 0 {
        writeln!(out, "would first wait for {} open transactions or pending batches", report.open_transactions)?;
    }
    report.obstacles.iter().try_for_each(|why| writeln!(out, "stopped by: {}", escape(why)))?;
    report.risks.iter().try_for_each(|why| writeln!(out, "stopped, unless --force, by: {}", escape(why)))?;
    writeln!(out, "nothing was changed")
}

fn print_result(args: &ConvertArgs, db: &Db, sequencer: &Sequencer, converted: Converted) -> Outcome {
    let Converted { from, identity, partitions, rows, marked } = converted;
    if let Some(asked) = args.partitions.filter(|asked| usize::from(*asked) != partitions) {
        tracing::warn!(
            "--partitions {asked} has no effect: the database has {partitions}, and that number is permanent"
        );
    }
    let report = Report {
        done: true,
        changed: from != Stage::Logged,
        stage: stage_name(from),
        feed: identity.feed.map(|feed| feed.to_string()),
        registration: identity.registration.to_string(),
        partitions,
        rows,
        marked_stores: marked.iter().map(ToString::to_string).collect(),
        other_registrations: other_registrations(db, sequencer)?,
    };
    args.output.finish(&report, |report, out| {
        let logged = format!(
            "a logged database with feed {} and {partitions} partitions",
            report.feed.as_deref().unwrap_or_default()
        );
        match from {
            Stage::Direct | Stage::Copying => writeln!(out, "converted {rows} rows to {logged}; both sides were equal"),
            Stage::Sealed => writeln!(out, "completed the conversion to {logged}"),
            Stage::Logged => return writeln!(out, "nothing was left to do: this is {logged}"),
        }?;
        writeln!(
            out,
            "next:  once no program of an earlier release is left, `seriatim tables upgrade` makes it faster, and \
             allows drops, expiring keys, idempotency keys and consumers"
        )?;
        if !marked.is_empty() {
            writeln!(
                out,
                "next:  once no program of an earlier release can reach Redis, repeat this with --remove-markers"
            )?;
        }
        report.other_registrations.iter().map(|name| quoted(name)).try_for_each(|name| {
            writeln!(out, "next:  if it stands for this database alone: seriatim store remove {name} --yes")
        })
    })
}

/// The registrations that only an operator can tell the purpose of. An embedded sequencer serves one database, so it loses them.
fn other_registrations(db: &Db, sequencer: &Sequencer) -> Result<Vec<String>, Box<dyn Error>> {
    let mut names: Vec<_> = backup::registry(db)?.into_iter().map(|(name, _)| name).collect();
    names.retain(|name| name.bookmark_text().is_none() && !name.as_str().starts_with("tables/"));
    if let Sequencer::Embedded(_) = sequencer {
        names.drain(..).try_for_each(|name| sequencer.remove(&name))?;
    }
    Ok(names.iter().map(ToString::to_string).collect())
}
