//! `seriatim tables upgrade`: takes a database's stores to the second layout. `kv/src/admin/upgrade.rs` has the steps.

use std::collections::BTreeSet;
use std::io::{self, Write};
use std::process::ExitCode;
use std::thread;
use std::time::Instant;

use clap::Args;
use serde::Serialize;
use seriatim_console::output::{EXIT_FAILED, Outcome, OutputArgs, chain, escape, print_error, print_note, quoted};
use seriatim_database::progress::{Progress, bar};
use seriatim_database::stores::{DatabaseArgs, History, fail_on_mismatch};
use seriatim_kv::upgrade::{self, Options, Phase, StorePlan, UpgradeStage};
use seriatim_kv::{Db, Error, UpgradeError};

use super::moves::{RETRY_PAUSE, is_passing};
use crate::confirm::ConfirmArgs;

/// What a dry run says unless all stores have been upgraded.
const EARLIER_RELEASES: &str = "table servers and programs of earlier releases stop working on an upgraded database, \
    and the upgrade cannot be undone: replace them first. This dry run cannot tell whether any are running";

#[derive(Args)]
pub struct UpgradeArgs {
    #[command(flatten)]
    database: DatabaseArgs,
    /// Go on although a store seems to lack room
    #[arg(long)]
    force: bool,
    /// How long to try again after the server, a store or a replica has failed, as in a failover
    #[arg(long, value_name = "S", default_value_t = 60)]
    retry_secs: u32,
    #[command(flatten)]
    confirm: ConfirmArgs,
    #[command(flatten)]
    output: OutputArgs,
}

#[derive(Serialize)]
struct DryRun {
    done: bool,
    /// Whether `--yes` would go ahead.
    ok: bool,
    stores: Vec<Store>,
    risks: Vec<String>,
    /// Consequences of the upgrade that do not stop it.
    warnings: Vec<&'static str>,
}

#[derive(Serialize)]
struct Store {
    name: String,
    #[serde(flatten)]
    layout: StoreLayout,
    versions: u64,
    bytes: u64,
    needed_bytes: u64,
    free_bytes: Option<u64>,
}

/// A store's layout, as this command and `tables status` print it.
#[derive(Clone, Copy, Default, Serialize)]
pub struct StoreLayout {
    /// `None` if the store is not part of a logged database. It is still 1 during an upgrade.
    pub layout: Option<u8>,
    /// Whether the store is out of service for an upgrade.
    pub upgrading: bool,
}

impl StoreLayout {
    pub fn at(stage: UpgradeStage) -> StoreLayout {
        let layout = if stage == UpgradeStage::Done { 2 } else { 1 };
        StoreLayout { layout: Some(layout), upgrading: stage == UpgradeStage::Fenced }
    }
}

/// The object that is printed each second while the command is at work.
#[derive(Serialize)]
struct Working<'a> {
    done: bool,
    store: &'a str,
    partition: u16,
    phase: &'static str,
    versions_copied: u64,
}

#[derive(Default, Serialize)]
struct Report {
    done: bool,
    /// False if all stores had the second layout before.
    changed: bool,
    /// The stores that were not upgraded before.
    upgraded: Vec<String>,
    /// Copied and compared by this command.
    versions_copied: u64,
}

/// Runs the command.
pub fn run(args: &UpgradeArgs) -> Outcome {
    fail_on_mismatch(open_and_run(args))
}

fn open_and_run(args: &UpgradeArgs) -> Outcome {
    let ConfirmArgs { yes, dry_run } = args.confirm;
    if !yes && !dry_run {
        let what = "reads from each store would fail while it is upgraded, and programs of earlier releases would fail \
                    for good. --dry-run shows more";
        return args.confirm.unless_confirmed(what, args.output).expect("it is not confirmed");
    }
    let (db, _) = args.database.place()?.open_unchecked(History::ReadOnly)?;
    if dry_run {
        return show_plan(args, &db);
    }
    match keep_upgrading(args, &db) {
        Ok(report) => args.output.finish(&report, Report::text),
        Err(error) => fail(&db, &error),
    }
}

fn phase_name(phase: Phase) -> &'static str {
    match phase {
        Phase::Measuring => "measuring",
        Phase::Waiting => "waiting",
        Phase::Copying => "copying",
        Phase::Comparing => "comparing",
        Phase::Dropping => "dropping",
    }
}

fn line_of(at: upgrade::Progress<'_>) -> String {
    let step = format!("store {}: {} partition {}", at.store, phase_name(at.phase), at.partition);
    format!("{} copied", bar(&step, at.copied, Some((at.partition.into(), at.partitions as u64))))
}

/// Upgrades the stores, and tries again after errors that a failover may have caused.
fn keep_upgrading(args: &UpgradeArgs, db: &Db) -> Result<Report, Error> {
    let options = Options { force: args.force, ..Options::default() };
    let mut line = Progress::new();
    let mut report = Report::default();
    let mut failing_since = None;
    // The partitions whose old copies have been dropped. A further one shows that the last attempt has achieved
    // something.
    let mut finished = BTreeSet::new();
    loop {
        let copied_before = report.versions_copied;
        let ended = upgrade::upgrade(db, &options, &mut |at| {
            report.versions_copied = copied_before + at.copied;
            if at.phase == Phase::Dropping && finished.insert((at.store.clone(), at.partition)) {
                failing_since = None;
            }
            if line.is_due() {
                let working = Working {
                    done: false,
                    store: at.store.as_str(),
                    partition: at.partition,
                    phase: phase_name(at.phase),
                    versions_copied: report.versions_copied,
                };
                // The report at the end meets the same error.
                let _ = args.output.print(&working, |_, _| {
                    line.draw(&line_of(at));
                    Ok(())
                });
            }
        });
        let error = match ended {
            Ok(last) => {
                let stores = BTreeSet::from_iter(finished.into_iter().map(|(store, _)| store).chain(last));
                let upgraded = stores.iter().map(ToString::to_string).collect();
                return Ok(Report { done: true, changed: !stores.is_empty(), upgraded, ..report });
            }
            Err(error) => error,
        };
        let is_first_failure = failing_since.is_none();
        let failing_for = failing_since.get_or_insert_with(Instant::now).elapsed();
        if !is_passing(&error) || failing_for.as_secs() >= args.retry_secs.into() {
            return Err(error);
        }
        if is_first_failure {
            tracing::warn!("the upgrade failed and will be tried again: {}", escape(&chain(&error)));
        }
        thread::sleep(RETRY_PAUSE);
    }
}

/// Prints the error, and the stores that it leaves out of service.
fn fail(db: &Db, error: &Error) -> Outcome {
    print_error(error);
    for store in upgrade::fenced(db) {
        print_note(&format!("store {} is out of service until you repeat the command", quoted(store.as_str())));
    }
    let is_check = match error {
        Error::Upgrade(why) => !matches!(**why, UpgradeError::Interrupted { .. }),
        error => error.mismatch().is_some(),
    };
    Ok(if is_check { ExitCode::from(EXIT_FAILED) } else { ExitCode::FAILURE })
}

fn show_plan(args: &UpgradeArgs, db: &Db) -> Outcome {
    let mut line = Progress::new();
    let planned = upgrade::plan(db, &mut |at| line.draw(&line_of(at)));
    drop(line);
    let plans = match planned {
        Ok(plans) => plans,
        Err(error) => return fail(db, &error),
    };
    let risks = Vec::from_iter(plans.iter().filter_map(StorePlan::shortage).map(|shortage| shortage.to_string()));
    let is_upgraded = plans.iter().all(|plan| plan.stage == UpgradeStage::Done);
    let warnings = if is_upgraded { Vec::new() } else { vec![EARLIER_RELEASES] };
    let stores = plans.into_iter().map(|StorePlan { name, stage, size, room }| Store {
        name: name.to_string(),
        layout: StoreLayout::at(stage),
        versions: size.rows,
        bytes: size.key_bytes + size.value_bytes,
        needed_bytes: room.needed_bytes,
        free_bytes: room.free_bytes,
    });
    let report = DryRun { done: false, ok: risks.is_empty() || args.force, stores: stores.collect(), risks, warnings };
    args.output.print(&report, DryRun::text)?;
    Ok(if report.ok { ExitCode::SUCCESS } else { ExitCode::from(EXIT_FAILED) })
}

impl DryRun {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        let megabytes = |bytes: u64| format!("{:.1} MB", bytes as f64 / 1e6);
        for Store { name, layout, versions, bytes, needed_bytes, free_bytes } in &self.stores {
            let name = quoted(name);
            if layout.upgrading {
                writeln!(out, "store {name} is out of service: would finish its upgrade")?;
            } else if layout.layout == Some(2) {
                writeln!(out, "store {name} has layout 2 already")?;
            } else {
                let size = megabytes(*bytes);
                let needed = megabytes(*needed_bytes);
                let free =
                    free_bytes.map_or("no limit is known".into(), |free| format!("{} are free", megabytes(free)));
                writeln!(
                    out,
                    "store {name}: would copy {versions} versions ({size}), and needs about {needed} more; {free}"
                )?;
            }
        }
        for why in &self.risks {
            writeln!(out, "stopped, unless --force, by: {}", escape(why))?;
        }
        for warning in &self.warnings {
            writeln!(out, "warning: {warning}")?;
        }
        writeln!(out, "nothing was changed")
    }
}

impl Report {
    fn text(&self, out: &mut dyn Write) -> io::Result<()> {
        if !self.changed {
            return writeln!(out, "nothing was done: all stores have layout 2");
        }
        for store in &self.upgraded {
            writeln!(out, "upgraded store {} to layout 2", quoted(store))?;
        }
        writeln!(out, "copied {} versions; both sides were equal", self.versions_copied)
    }
}
