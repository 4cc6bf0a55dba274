//! `check kills --embedded`: the same faults against a program with an embedded database.
//!
//! ```text
//! start ─▶ verify ─▶ load ─▶ writes fail ─▶ SIGKILL ─▶ start ─▶ verify ─▶ load ─▶ power cut ─▶ SIGKILL ─▶ repeat
//! ```
//! The start after failed writes finds them in the page cache, and only the next power cut shows whether it trusted them.
//! Some faults strike while the database opens.
//!
//! The load alone takes minutes to fill a memtable. So with `--power`, some runs add ballast. That goes on until the fault,
//! which strikes amid flushes and compactions.
//!
//! A database writes a commit to its store only after a second, and then syncs the store and releases the commit.
//! Most runs are over by then. So some runs last longer, under a light load that keeps the database small.
//!
//! With `--fill`, the fault is a disk that fills up. Commits must resume once there is space, and after the kill the program must
//! open the database and read all rows without a free byte.

pub(crate) mod program;
mod store_files;

use std::fmt;
use std::io::{BufRead, BufReader};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::sync::mpsc::{self, Receiver};
use std::thread;
use std::time::{Duration, Instant};

use serde::Serialize;
use seriatim_kit::Process;

use self::program::{APPLIED, Load, OPENED, READY, REFUSED};
use self::store_files::newest_table;
use super::full_disk::FullDisk;
use super::{KillsArgs, NOT_REFUSED, power};
use crate::error::{CheckError, doing};
use crate::harness::args::{InjectedBug, value_name};
use crate::harness::child_process::{self, Restrictions};
use crate::harness::report::{Durations, verdict, write_counts};
use crate::harness::run::Run;

const OPEN_TIMEOUT: Duration = Duration::from_secs(120);
/// How long writes fail at most, if the program does not notice.
const FAIL_TIMEOUT: Duration = Duration::from_secs(2);
/// A start is interrupted by its fault with a chance of one in this number.
const EARLY_EVERY: u32 = 5;
/// Every this many faults, one follows ballast and one a light load. It is odd, so that both kinds of fault do.
const LOADS_REPEAT_EVERY: usize = 3;
/// Three runs have ballast, and one more for this many cycles. Every opening reads it.
const CYCLES_PER_BALLAST: usize = 50;
/// The tables that the store begins under ballast before the fault. Every fourth flush is followed by a compaction.
const BALLAST_TABLES: u64 = 5;
/// How long a run under light load goes on at most, once the store has been written. The store is first synced within that time.
const LIGHT_RUN_MS_MAX: u64 = 2_000;
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Results of the run. Field names are stable JSON keys.
#[derive(Debug, Default, Serialize)]
pub struct Report {
    /// True if a commit was lost.
    pub failed: bool,
    cycles: u32,
    power_cuts: u64,
    /// Times when the disk failed and the program got an error.
    failed_writes: u64,
    /// Times when the disk was filled and the program's commits were refused.
    full_disks: u64,
    /// Starts that were interrupted by a fault.
    interrupted_starts: u64,
    /// Faults after which some rows were only in tables.
    faults_after_flush: u64,
    /// Faults in runs in which the database had written commits to its store.
    faults_after_apply: u64,
    acknowledged: u64,
    /// Commits that were acknowledged or read, and missing later. Must be 0.
    acknowledged_lost: u64,
    /// From the start of the process until the database is open, in ms.
    recovery_ms: Durations,
    seed: u64,
}

/// One run of the program.
struct Program {
    process: Process,
    lines: Receiver<String>,
    started: Instant,
}

impl Program {
    fn start(args: &KillsArgs, data: &Path, load: Load) -> Result<Program, CheckError> {
        let (data, threads) = (data.display().to_string(), args.threads.to_string());
        let arguments = ["check", "kills-program", "--data", &data, "--threads", &threads];
        let mut arguments = Vec::from(arguments.map(String::from));
        arguments.push(format!("--load={}", value_name(load)));
        arguments.extend(args.fill.then(|| "--outlast-full-disk".into()));
        arguments.extend(args.common.inject_bug.map(InjectedBug::flag));
        let restrictions = Restrictions { deny: args.deny, ..Restrictions::default() };
        // Its log would only repeat the injected errors.
        let process = child_process::command(&restrictions).and_then(|mut command| {
            Process::spawn(command.args(arguments).stdout(Stdio::piped()).stderr(Stdio::null()))
        });
        let mut process = process.map_err(doing("start the program"))?;
        let output = BufReader::new(process.stdout.take().expect("it is piped"));
        let (sender, lines) = mpsc::channel();
        thread::spawn(move || output.lines().map_while(Result::ok).try_for_each(|line| sender.send(line)));
        Ok(Program { process, lines, started: Instant::now() })
    }
}

/// What the check knows across runs.
struct Observer {
    /// For each thread, the rows that were acknowledged or read.
    counts: Vec<u64>,
    is_ready: bool,
    /// Whether the database has written to its store in this run.
    has_applied: bool,
    /// Whether a commit was refused since the disk was last filled.
    was_refused: bool,
    recoveries: Vec<Duration>,
    report: Report,
}

impl Observer {
    /// Takes the program's lines until `is_done`, the timeout or its end. Returns its error, if it prints one.
    fn follow(&mut self, program: &Program, timeout: Duration, is_done: fn(&Observer) -> bool) -> Option<String> {
        let until = Instant::now() + timeout;
        while !is_done(self) {
            let line = program.lines.recv_timeout(until.checked_duration_since(Instant::now())?).ok()?;
            let numbers = line.split_once(' ').and_then(|(one, other)| one.parse().ok().zip(other.parse().ok()));
            match numbers {
                Some::<(usize, u64)>((thread, count)) => {
                    self.report.acknowledged += u64::from(self.is_ready);
                    self.report.acknowledged_lost += self.counts[thread].saturating_sub(count);
                    self.counts[thread] = count;
                }
                None if line == OPENED => self.recoveries.push(program.started.elapsed()),
                None if line == READY => self.is_ready = true,
                None if line == APPLIED => self.has_applied = true,
                None if line == REFUSED => self.was_refused = true,
                None => return Some(line),
            }
        }
        None
    }

    /// Waits until the program has opened and verified the database, and lets it commit for a while.
    fn run(&mut self, program: &Program, load: Duration) -> Result<(), CheckError> {
        let error = self.follow(program, OPEN_TIMEOUT, |observer| observer.is_ready);
        let error = error.or_else(|| (!self.is_ready).then(|| "the program ended or hangs".into()));
        error
            .or_else(|| self.follow(program, load, |_| false))
            .map_or(Ok(()), |why| Err(CheckError::Client { number: 0, why }))
    }

    /// Lets the program commit until `is_done`. On timeout, fails with the message `on_timeout`.
    fn run_until(
        &mut self,
        program: &Program,
        on_timeout: &'static str,
        is_done: impl Fn(&Observer) -> bool,
    ) -> Result<(), CheckError> {
        let give_up = Instant::now() + OPEN_TIMEOUT;
        while !is_done(self) {
            self.run(program, POLL_INTERVAL)?;
            if Instant::now() > give_up {
                return Err(CheckError::Inconclusive(on_timeout));
            }
        }
        Ok(())
    }

    /// Fills the disk until commits are refused, frees it until each thread commits again, and fills it again.
    fn run_full(&mut self, program: &Program, disk: &mut FullDisk) -> Result<(), CheckError> {
        self.was_refused = false;
        disk.fill()?;
        // A light load may fit into the segments that the log has prepared, and into the space that the history gives back.
        if let Some(why) = self.follow(program, FAIL_TIMEOUT, |observer| observer.was_refused) {
            return Err(CheckError::Client { number: 0, why });
        }
        self.report.full_disks += u64::from(self.was_refused);
        disk.free()?;
        self.run(program, POLL_INTERVAL)?;
        let before = self.counts.clone();
        let has_resumed = |observer: &Observer| observer.counts.iter().zip(&before).all(|(now, then)| *now > then + 1);
        self.run_until(program, "commits did not resume after the disk had space again", has_resumed)?;
        disk.fill()
    }

    /// Kills the program, and takes the acknowledgements that it printed before.
    fn kill(&mut self, mut program: Program) {
        program.process.end();
        while self.follow(&program, OPEN_TIMEOUT, |_| false).is_some() {}
        self.report.faults_after_apply += u64::from(self.has_applied);
        self.has_applied = false;
        self.is_ready = false;
    }
}

pub fn cycles(args: &KillsArgs, run: &Run, data: PathBuf) -> Result<Report, CheckError> {
    let (mut random, seed) = (run.random(), run.seed);
    let (counts, report) = (vec![0; args.threads as usize], Report { seed, ..Report::default() });
    let mut observer =
        Observer { counts, is_ready: false, has_applied: false, was_refused: false, recoveries: Vec::new(), report };
    let faults: &[_] = if args.fail_writes { &[("fail", "heal"), ("off", "on")] } else { &[("off", "on")] };
    let mut full_disk = args.fill.then(|| FullDisk::beside(&data, args.snapshot.clone())).transpose()?;
    let ballasts = if args.power.is_some() || args.fill { 3 + args.cycles as usize / CYCLES_PER_BALLAST } else { 0 };
    for (number, (strike, mend)) in faults.iter().cycle().take(faults.len() * args.cycles as usize).enumerate() {
        run.check_interrupted()?;
        let load = match number % LOADS_REPEAT_EVERY {
            0 if number / LOADS_REPEAT_EVERY < ballasts => Load::Ballast,
            1 => Load::Light,
            _ => Load::Full,
        };
        let last_table = newest_table(&data);
        let program = Program::start(args, &data, load)?;
        if load == Load::Ballast {
            let has_begun_tables = |_: &_| newest_table(&data) >= last_table + BALLAST_TABLES;
            observer.run_until(&program, "the store did not flush its memtables", has_begun_tables)?;
            observer.run(&program, Duration::from_millis(random.u64(..=args.load_ms / 10)))?;
        } else if load == Load::Light {
            observer.run_until(&program, "no commit reached the store", |observer| observer.has_applied)?;
            observer.run(&program, Duration::from_millis(random.u64(..=LIGHT_RUN_MS_MAX)))?;
        } else if !args.fill && random.u32(..EARLY_EVERY) == 0 {
            thread::sleep(observer.recoveries.last().unwrap_or(&Duration::from_millis(100)).mul_f64(random.f64()));
            observer.report.interrupted_starts += 1;
        } else {
            // On a busy machine, all loads may be shorter than a first commit.
            observer.run_until(&program, "no commit was acknowledged", |observer| observer.report.acknowledged > 0)?;
            observer.run(&program, Duration::from_millis(random.u64(args.load_ms / 10..=args.load_ms)))?;
        }
        if let Some(disk) = &mut full_disk {
            observer.run_full(&program, disk)?;
            observer.run(&program, Duration::from_millis(random.u64(..=args.load_ms)))?;
        }
        power(args, strike)?;
        if *strike == "fail" {
            observer.report.failed_writes += u64::from(observer.follow(&program, FAIL_TIMEOUT, |_| false).is_some());
        } else {
            observer.report.power_cuts += u64::from(args.power.is_some());
        }
        observer.kill(program);
        power(args, mend)?;
        if let Some(disk) = &mut full_disk {
            // The kill has freed the files without a name.
            disk.fill()?;
            let program = Program::start(args, &data, Load::Light)?;
            observer.run(&program, Duration::ZERO)?;
            observer.kill(program);
            disk.free()?;
        }
        // The store's first table is from its creation.
        observer.report.faults_after_flush += u64::from(newest_table(&data) > 0);
    }
    observer.run(&Program::start(args, &data, Load::Full)?, Duration::ZERO)?;
    let Observer { mut recoveries, report, .. } = observer;
    if report.acknowledged == 0 {
        return Err(CheckError::Inconclusive("no commit was acknowledged"));
    }
    if ballasts > 0 && report.faults_after_flush == 0 && report.acknowledged_lost == 0 {
        return Err(CheckError::Inconclusive("no fault came after a flush"));
    }
    if args.fill && report.full_disks == 0 {
        return Err(CheckError::Inconclusive(NOT_REFUSED));
    }
    let (failed, recovery_ms) = (report.acknowledged_lost > 0, Durations::of(&mut recoveries));
    Ok(Report { failed, cycles: args.cycles, recovery_ms, ..report })
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = [
            ("cycles", u64::from(self.cycles)),
            ("power cuts", self.power_cuts),
            ("failed writes and syncs", self.failed_writes),
            ("full disks that refused commits", self.full_disks),
            ("faults during a start", self.interrupted_starts),
            ("faults after a flush to tables", self.faults_after_flush),
            ("faults after commits were applied", self.faults_after_apply),
            ("commits acknowledged", self.acknowledged),
            ("  of these lost", self.acknowledged_lost),
        ];
        write_counts(f, counts)?;
        writeln!(f, "{:<42} {}", "recovery p50", self.recovery_ms)?;
        write!(f, "{} (seed {})", verdict(self.failed), self.seed)
    }
}
