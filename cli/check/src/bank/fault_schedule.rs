//! The schedule of server and client kills.

use std::io::IsTerminal;
use std::sync::atomic::Ordering;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use super::BankArgs;
use super::audit::Findings;
use super::expected_state::{ExpectedState, lock};
use super::report::Report;
use crate::clients::{ClientPool, POLL_INTERVAL};
use crate::error::CheckError;
use crate::harness::server::Server;
use seriatim_console::output::{note, write_stderr};

const CLIENT_KILL_EVERY: Duration = Duration::from_secs(1);
/// How long a requested server kill waits for an auditor to see a fresh commit. After that the schedule kills the
/// server itself.
const KILL_TIMEOUT: Duration = Duration::from_millis(500);

pub struct FaultSchedule<'a> {
    args: &'a BankArgs,
    server: &'a Server,
    pool: ClientPool,
    expected_state: &'a Mutex<ExpectedState>,
    findings: &'a Findings,
    random: fastrand::Rng,
    started: Instant,
    kill_requested_at: Option<Instant>,
    restarts: u64,
}

impl<'a> FaultSchedule<'a> {
    pub fn new(
        args: &'a BankArgs,
        server: &'a Server,
        pool: ClientPool,
        seed: u64,
        expected_state: &'a Mutex<ExpectedState>,
        findings: &'a Findings,
    ) -> FaultSchedule<'a> {
        let (random, started) = (fastrand::Rng::with_seed(seed), Instant::now());
        FaultSchedule {
            args,
            server,
            pool,
            expected_state,
            findings,
            random,
            started,
            kill_requested_at: None,
            restarts: 0,
        }
    }

    /// Starts the clients and injects faults until the time is up. The server is running on return.
    pub fn run(&mut self) -> Result<(), CheckError> {
        self.pool.start(self.args.clients)?;
        self.started = Instant::now();
        let end = self.started + Duration::from_secs(self.args.secs);
        let kill_every = (self.args.kill_every > 0).then(|| Duration::from_secs(self.args.kill_every));
        let mut next_server_kill = kill_every.map(|every| self.started + every);
        let mut next_client_kill = self.started + CLIENT_KILL_EVERY;
        let mut progress = Progress::default();
        loop {
            self.pool.poll(POLL_INTERVAL)?;
            let now = Instant::now();
            if self.kill_requested_at.is_none() && now >= end {
                break;
            }
            if let (Some(at), Some(every)) = (next_server_kill, kill_every)
                && now >= at
                && now < end
            {
                next_server_kill = Some(at + every);
                self.kill_requested_at = Some(now);
                self.server.request_kill();
            }
            if now >= next_client_kill {
                next_client_kill += CLIENT_KILL_EVERY;
                self.pool.choose_victim(&mut self.random)?;
            }
            self.pool.kill_stuck_victims()?;
            self.supervise_server(now)?;
            progress.show(self, now);
        }
        progress.done();
        Ok(())
    }

    /// Lets the clients end their last transfers.
    pub fn end_clients(&mut self) -> Result<(), CheckError> {
        self.pool.end()
    }

    pub fn report(&self, seed: u64, acknowledged_lost: u64, expected_state: &ExpectedState) -> Report {
        let findings = self.findings;
        let examples = findings.examples.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let report = Report {
            failed: false,
            transfers: expected_state.acknowledged.len() as u64,
            acknowledged_lost,
            snapshot_sum_errors: findings.sum_errors.load(Ordering::Relaxed),
            reads_taken_back: findings.rolled_back.load(Ordering::Relaxed),
            duplicate_write_pointers: expected_state.duplicate_write_pointers,
            restarts: self.restarts,
            client_kills: self.pool.kills,
            half_way_kills: self.pool.half_way_kills,
            audits: findings.audits.load(Ordering::Relaxed),
            quick_audits: findings.quick_audits.load(Ordering::Relaxed),
            unknown_settled: expected_state.unknown_settled,
            unknown: expected_state.unknown,
            secs: self.args.secs,
            seed,
            examples,
        };
        report.finish()
    }

    /// Restarts the server after a requested kill. Any other exit is an error.
    fn supervise_server(&mut self, now: Instant) -> Result<(), CheckError> {
        let down = self.server.is_down()?;
        match self.kill_requested_at {
            Some(_) if down => {
                self.server.restart()?;
                self.kill_requested_at = None;
                self.restarts += 1;
                Ok(())
            }
            Some(since) => {
                if now >= since + KILL_TIMEOUT {
                    self.server.kill_if_requested();
                }
                Ok(())
            }
            None if down => Err(CheckError::ServerGone),
            None => Ok(()),
        }
    }
}

/// The progress line, updated every second.
#[derive(Default)]
struct Progress {
    shown: Option<u64>,
}

impl Progress {
    fn show(&mut self, schedule: &FaultSchedule<'_>, now: Instant) {
        let second = (now - schedule.started).as_secs();
        if self.shown == Some(second) {
            return;
        }
        self.shown = Some(second);
        let findings = schedule.findings;
        let transfers = lock(schedule.expected_state).acknowledged.len();
        let [audits, wrong, back] = [&findings.audits, &findings.sum_errors, &findings.rolled_back]
            .map(|counter| counter.load(Ordering::Relaxed));
        let (restarts, kills) = (schedule.restarts, schedule.pool.kills);
        let line = format!(
            "{second:>4} s  {transfers} transfers, {audits} audits, {restarts} restarts, {kills} clients killed, \
             {wrong} wrong sums, {back} reads rolled back"
        );
        if std::io::stderr().is_terminal() { write_stderr(&format!("\r{line}\x1b[K")) } else { note!("{line}") }
    }

    fn done(&self) {
        if std::io::stderr().is_terminal() {
            write_stderr("\n");
        }
    }
}
