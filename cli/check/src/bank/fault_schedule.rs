//! The schedule of server and client kills.

use std::io::IsTerminal;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use seriatim_console::output::{note, write_stderr};

use super::BankArgs;
use super::audit::Findings;
use super::report::Report;
use crate::clients::ClientPool;
use crate::error::CheckError;
use crate::harness::server::Server;
use crate::harness::threads::lock;

const CLIENT_KILL_EVERY: Duration = Duration::from_secs(1);
/// How long a requested server kill waits for an auditor to see a fresh commit. After that the schedule kills the
/// server itself.
const KILL_TIMEOUT: Duration = Duration::from_millis(500);

/// Decides when the server is killed, and lets an auditor choose the exact moment.
pub struct FaultSchedule<'a> {
    server: &'a Server,
    kill_requested: AtomicBool,
}

impl<'a> FaultSchedule<'a> {
    pub fn new(server: &'a Server) -> FaultSchedule<'a> {
        FaultSchedule { server, kill_requested: AtomicBool::new(false) }
    }

    pub fn is_kill_requested(&self) -> bool {
        self.kill_requested.load(Ordering::SeqCst)
    }

    /// Sends SIGKILL if a kill is requested, and clears the request.
    pub fn kill_if_requested(&self) {
        if self.kill_requested.swap(false, Ordering::SeqCst) {
            self.server.send_kill();
        }
    }

    /// Injects faults until the time is up. The server is running on return.
    pub fn run(
        &self,
        args: &BankArgs,
        pool: &mut ClientPool,
        findings: &Findings,
        mut random: fastrand::Rng,
    ) -> Result<(), CheckError> {
        let (started, kill_every) = (Instant::now(), Duration::from_secs(args.kill_every));
        let (mut next_server_kill, mut next_client_kill) = (started + kill_every, started + CLIENT_KILL_EVERY);
        let (end, mut kill_requested_at, mut shown) = (started + Duration::from_secs(args.secs), None, None);
        loop {
            pool.poll()?;
            let now = Instant::now();
            if kill_requested_at.is_none() && now >= end {
                break;
            }
            if !kill_every.is_zero() && (next_server_kill..end).contains(&now) {
                (next_server_kill, kill_requested_at) = (next_server_kill + kill_every, Some(now));
                self.kill_requested.store(true, Ordering::SeqCst);
            }
            if now >= next_client_kill {
                next_client_kill += CLIENT_KILL_EVERY;
                pool.choose_victim(&mut random)?;
            }
            if self.server.is_down()? {
                // Any exit but a requested kill is an error.
                kill_requested_at.take().ok_or(CheckError::ServerGone)?;
                self.server.restart()?;
                lock(&findings.report).restarts += 1;
            } else if kill_requested_at.is_some_and(|since| now >= since + KILL_TIMEOUT) {
                self.kill_if_requested();
            }
            let second = (now - started).as_secs();
            if shown.replace(second) != Some(second) {
                show_progress(second, pool.kills, findings);
            }
        }
        if std::io::stderr().is_terminal() {
            write_stderr("\n");
        }
        Ok(())
    }
}

fn show_progress(second: u64, kills: u64, findings: &Findings) {
    let transfers = lock(&findings.expected_state).acknowledged.len();
    let Report { audits, restarts, snapshot_sum_errors: wrong, reads_taken_back: back, .. } = *lock(&findings.report);
    let line = format!(
        "{second:>4} s  {transfers} transfers, {audits} audits, {restarts} restarts, {kills} clients killed, \
         {wrong} wrong sums, {back} reads rolled back"
    );
    if std::io::stderr().is_terminal() { write_stderr(&format!("\r{line}\x1b[K")) } else { note!("{line}") }
}
