//! The schedule of server and client kills.

use std::io::IsTerminal;
use std::sync::atomic::Ordering;
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use super::BankArgs;
use super::audit::Findings;
use super::expected_state::{Books, lock};
use super::report::Report;
use crate::clients::{Crew, LOOK_EVERY};
use crate::error::CheckError;
use crate::harness::server::Server;
use seriatim_console::output::{note, write_stderr};

const CLIENT_KILL_EVERY: Duration = Duration::from_secs(1);
/// How long a requested server kill waits for an auditor to see a fresh commit. After that the schedule kills the
/// server itself.
const STRIKE_TIMEOUT: Duration = Duration::from_millis(500);

pub struct Plot<'a> {
    args: &'a BankArgs,
    server: &'a Server,
    crew: Crew,
    books: &'a Mutex<Books>,
    findings: &'a Findings,
    random: fastrand::Rng,
    started: Instant,
    striking: Option<Instant>,
    restarts: u64,
}

impl<'a> Plot<'a> {
    pub fn new(
        args: &'a BankArgs,
        server: &'a Server,
        crew: Crew,
        seed: u64,
        books: &'a Mutex<Books>,
        findings: &'a Findings,
    ) -> Plot<'a> {
        let (random, started) = (fastrand::Rng::with_seed(seed), Instant::now());
        Plot { args, server, crew, books, findings, random, started, striking: None, restarts: 0 }
    }

    /// Starts the clients and injects faults until the time is up. The server is running on return.
    pub fn play(&mut self) -> Result<(), CheckError> {
        self.crew.start(self.args.clients)?;
        self.started = Instant::now();
        let end = self.started + Duration::from_secs(self.args.secs);
        let kill_every = (self.args.kill_every > 0).then(|| Duration::from_secs(self.args.kill_every));
        let mut next_server_kill = kill_every.map(|every| self.started + every);
        let mut next_client_kill = self.started + CLIENT_KILL_EVERY;
        let mut progress = Progress::default();
        loop {
            self.crew.hear(LOOK_EVERY)?;
            let now = Instant::now();
            if self.striking.is_none() && now >= end {
                break;
            }
            if let (Some(at), Some(every)) = (next_server_kill, kill_every)
                && now >= at
                && now < end
            {
                next_server_kill = Some(at + every);
                self.striking = Some(now);
                self.server.want_strike();
            }
            if now >= next_client_kill {
                next_client_kill += CLIENT_KILL_EVERY;
                self.crew.choose_victim(&mut self.random)?;
            }
            self.crew.kill_stuck_victims()?;
            self.mind_server(now)?;
            progress.show(self, now);
        }
        progress.done();
        Ok(())
    }

    /// Lets the clients end their last transfers.
    pub fn end_clients(&mut self) -> Result<(), CheckError> {
        self.crew.end()
    }

    pub fn report(&self, seed: u64, acknowledged_lost: u64, books: &Books) -> Report {
        let findings = self.findings;
        let examples = findings.examples.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let report = Report {
            failed: false,
            transfers: books.acknowledged.len() as u64,
            acknowledged_lost,
            snapshot_sum_errors: findings.sum_errors.load(Ordering::Relaxed),
            reads_taken_back: findings.taken_back.load(Ordering::Relaxed),
            duplicate_write_pointers: books.duplicate_write_pointers,
            restarts: self.restarts,
            client_kills: self.crew.kills,
            half_way_kills: self.crew.half_way_kills,
            audits: findings.audits.load(Ordering::Relaxed),
            quick_audits: findings.quick_audits.load(Ordering::Relaxed),
            unknown_settled: books.unknown_settled,
            unknown: books.unknown,
            secs: self.args.secs,
            seed,
            examples,
        };
        report.judge()
    }

    /// Restarts the server after a requested kill. Any other exit is an error.
    fn mind_server(&mut self, now: Instant) -> Result<(), CheckError> {
        let down = self.server.is_down()?;
        match self.striking {
            Some(_) if down => {
                self.server.restart()?;
                self.striking = None;
                self.restarts += 1;
                Ok(())
            }
            Some(since) => {
                if now >= since + STRIKE_TIMEOUT {
                    self.server.strike();
                }
                Ok(())
            }
            None if down => Err(CheckError::Gone),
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
    fn show(&mut self, plot: &Plot<'_>, now: Instant) {
        let second = (now - plot.started).as_secs();
        if self.shown == Some(second) {
            return;
        }
        self.shown = Some(second);
        let findings = plot.findings;
        let transfers = lock(plot.books).acknowledged.len();
        let [audits, wrong, back] = [&findings.audits, &findings.sum_errors, &findings.taken_back]
            .map(|counter| counter.load(Ordering::Relaxed));
        let (restarts, kills) = (plot.restarts, plot.crew.kills);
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
