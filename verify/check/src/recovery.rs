//! `seriatim check recovery`: the drill that an operator would run before trusting the backups.
//!
//! A table server keeps a backup while writers commit. The check then uses only the documented commands, and compares
//! each result with a model that is built from what the writers were told:
//!
//! 1. A table is deleted by mistake, and put back.
//! 2. A store is wiped, and rebuilt. After this step and the first, no acknowledged commit may be missing.
//! 3. The server is killed, and its sequencer's disk is lost. The backup is restored, and the stores are salvaged. Each
//!    may lack the last commits, but must be exactly the database as of the commit that it names.
//! 4. The backup is restored as of random commits and times.
//!
//! | file in `recovery/` | job |
//! |---|---|
//! | `site.rs` | the stores, the table server, and running an operator's commands |
//! | `writers.rs` | the load |
//! | `model.rs` | the rows that the database must have as of any commit |

mod model;
mod site;
mod writers;

use std::fmt;
use std::ops::Range;
use std::time::Duration;

use serde::Serialize;
use serde_json::Value;
use seriatim_console::output::{Outcome, OutputArgs, note};

use self::model::{Rows, differences, now_ms};
use self::site::{Site, StoreKind};
use self::writers::{USERS, WRITERS, Writers};
use crate::error::CheckError;
use crate::harness::args::{CommonArgs, SeedArgs, value_name};
use crate::harness::report::{Violations, verdict, write_counts};
use crate::harness::run::{Run, run_and_print};
use crate::harness::threads::alongside;

/// The writers commit at least this often between two steps of the drill.
const COMMITS_BETWEEN: usize = 40;
/// The most by which the sequencer's time for a commit may differ from the clock of this process.
const CLOCK_ERROR_MS: u64 = 20;

/// Arguments of the check.
#[derive(Clone, Debug, clap::Args)]
pub struct RecoveryArgs {
    /// Where the rows are
    #[arg(long, value_enum, default_value_t = StoreKind::Embedded)]
    store: StoreKind,
    /// Seconds of undisturbed load before each of the three disasters
    #[arg(long, value_name = "S", default_value_t = 5, value_parser = clap::value_parser!(u64).range(..=3600))]
    secs: u64,
    /// Number of random moments to restore
    #[arg(long, value_name = "N", default_value_t = 50)]
    moments: u32,
    #[command(flatten)]
    seed: SeedArgs,
    #[command(flatten)]
    output: OutputArgs,
}

/// Results of the run. Field names are stable JSON keys.
#[derive(Default, Serialize)]
struct Report {
    failed: bool,
    store: String,
    acknowledged: u64,
    /// The acknowledged commits that the backup and the stores lacked when the sequencer was lost.
    lost_by_restore: u64,
    lost_by_salvage: u64,
    /// The commits that the stores had only in some partitions.
    partial_in_salvage: u64,
    moments: u64,
    rows_compared: u64,
    #[serde(flatten)]
    violations: Violations,
    seed: u64,
}

/// Runs the check and prints its report.
pub fn run(args: &RecoveryArgs) -> Outcome {
    let common = CommonArgs { inject_bug: None, seed: args.seed, output: args.output };
    run_and_print("recovery", None, &common, |run| check(args, run), |report| report.failed)
}

fn check(args: &RecoveryArgs, run: &Run) -> Result<Report, CheckError> {
    let site = Site::start(run, args.store)?;
    let writers = Writers::connect(site.address(), run.seed)?;
    let report = Report { store: value_name(args.store), seed: run.seed, ..Report::default() };
    let mut drill = Drill { args, run, site, writers: &writers, report, putting_back: 0..0 };
    writers.write_users()?;
    // The backup can be restored from its first copy on.
    drill.site.await_backup()?;
    let first = writers.mark()?;
    alongside(0..WRITERS, |number, is_over| writers.work(number, is_over), || drill.disasters())?;
    let last = drill.restore_backup()?;
    drill.salvage_stores()?;
    drill.restore_moments(first..last + 1)?;
    let mut report = drill.report;
    report.acknowledged = writers.model().count_after(0);
    report.failed = report.violations.count() > 0;
    Ok(report)
}

/// A number in the JSON result of a command.
fn number(result: &Value, field: &str) -> Result<u64, CheckError> {
    result[field].as_u64().ok_or_else(|| CheckError::Unsuitable(format!("a command printed no {field}: {result}")))
}

struct Drill<'a> {
    args: &'a RecoveryArgs,
    run: &'a Run,
    site: Site,
    writers: &'a Writers,
    report: Report,
    /// The commits as of which `put-back` was under way. The model does not know the numbers of its transactions.
    putting_back: Range<u64>,
}

impl Drill<'_> {
    fn disasters(&mut self) -> Result<(), CheckError> {
        self.let_load_run()?;
        self.undo_wrong_delete()?;
        self.compare_live("after the put-back")?;
        self.let_load_run()?;
        self.site.wipe_store()?;
        self.site.command("rebuild --backup backup --addr ADDRESS")?;
        self.await_commits()?;
        self.compare_live("after the rebuild")?;
        self.let_load_run()?;
        self.site.lose_sequencer()
    }

    fn let_load_run(&self) -> Result<(), CheckError> {
        self.run.wait(Duration::from_secs(self.args.secs))?;
        self.await_commits()
    }

    fn await_commits(&self) -> Result<(), CheckError> {
        let goal = self.writers.model().len() + COMMITS_BETWEEN;
        self.run.wait_until("the writers do not commit", || self.writers.model().len() >= goal)
    }

    fn undo_wrong_delete(&mut self) -> Result<(), CheckError> {
        let deleted_at = self.writers.delete_users()?;
        self.await_commits()?;
        let began = self.writers.mark()?;
        let moment = deleted_at - 1;
        self.site.command(&format!("put-back --backup backup --at commit:{moment} --table {USERS} --addr ADDRESS"))?;
        let ended = self.writers.mark()?;
        self.writers.note_users_are_back(ended);
        self.putting_back = began + 1..ended;
        Ok(())
    }

    /// Compares the running database with all acknowledged commits.
    fn compare_live(&mut self, when: &str) -> Result<(), CheckError> {
        let _paused = self.writers.pause();
        let found = self.site.export("--addr ADDRESS")?;
        self.compare(when, u64::MAX, &found);
        note!("{when}: {} rows, {} violations", found.len(), self.report.violations.count());
        Ok(())
    }

    fn compare(&mut self, when: &str, commit: u64, found: &Rows) {
        let expected = self.writers.model().rows_at(commit, found);
        self.report.rows_compared += expected.len() as u64;
        for difference in differences(found, &[expected]) {
            self.report.violations.add(format!("{when}: {difference}"));
        }
    }

    /// Returns the last commit of the backup.
    fn restore_backup(&mut self) -> Result<u64, CheckError> {
        let (restored, found) = self.site.restore("backup", "end")?;
        let commit = number(&restored, "commit")?;
        self.compare("at the end of the backup", commit, &found);
        self.report.lost_by_restore = self.writers.model().count_after(commit);
        Ok(commit)
    }

    fn salvage_stores(&mut self) -> Result<(), CheckError> {
        let stores = self.site.stores_flag();
        let salvaged =
            self.site.command(&format!("salvage {stores} --to salvaged --accept-loss --accept-partial-commits"))?;
        let (whole_to, reached) = (number(&salvaged, "whole_to")?, number(&salvaged, "reached")?);
        let (_, found) = self.site.restore("salvaged", "end")?;
        self.report.lost_by_salvage = self.writers.model().count_after(reached);
        self.report.partial_in_salvage = reached - whole_to;
        if whole_to == reached {
            self.compare("in the salvaged stores", reached, &found);
            return Ok(());
        }
        // Each row must then be as of the commit of its own partition.
        let mut commits = Vec::new();
        for kept in salvaged["kept"].as_array().into_iter().flatten() {
            commits.push(number(kept, "commit")?);
        }
        commits.sort_unstable();
        commits.dedup();
        let states = Vec::from_iter(commits.into_iter().map(|commit| self.writers.model().rows_at(commit, &found)));
        for difference in differences(&found, &states) {
            self.report.violations.add(format!("in the salvaged stores: {difference}"));
        }
        Ok(())
    }

    /// Restores as of random commits in this range, and as of their times, in turn.
    fn restore_moments(&mut self, commits: Range<u64>) -> Result<(), CheckError> {
        let mut random = self.run.random();
        let last_ms = self.writers.model().time_of(commits.end - 1).unwrap_or_else(now_ms);
        while self.report.moments < u64::from(self.args.moments) {
            self.run.check_interrupted()?;
            let wanted = random.u64(commits.clone());
            let time_ms = self.writers.model().time_of(wanted).filter(|time_ms| time_ms + CLOCK_ERROR_MS < last_ms);
            let (moment, allowed) = match time_ms.filter(|_| self.report.moments % 2 == 1) {
                Some(time_ms) => (time_ms.to_string(), self.writers.model().commits_at(time_ms, CLOCK_ERROR_MS)),
                None => (format!("commit:{wanted}"), wanted..wanted + 1),
            };
            if allowed.start < commits.start || allowed.clone().any(|commit| self.putting_back.contains(&commit)) {
                continue;
            }
            let (restored, found) = self.site.restore("backup", &moment)?;
            let commit = number(&restored, "commit")?;
            if !allowed.contains(&commit) {
                self.report.violations.add(format!("the restore as of {moment} has commit {commit}, not {allowed:?}"));
            }
            self.compare(&format!("as of {moment}"), commit, &found);
            self.report.moments += 1;
        }
        Ok(())
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "store: {}", self.store)?;
        let counts = [
            ("acknowledged commits", self.acknowledged),
            ("given up with the backup", self.lost_by_restore),
            ("given up with the stores", self.lost_by_salvage),
            ("partial in the stores", self.partial_in_salvage),
            ("moments restored", self.moments),
            ("rows compared", self.rows_compared),
            ("violations", self.violations.count()),
        ];
        write_counts(f, counts)?;
        self.violations.examples().iter().try_for_each(|example| writeln!(f, "  {example}"))?;
        write!(f, "{} (seed {})", verdict(self.failed), self.seed)
    }
}
