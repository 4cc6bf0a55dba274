//! The schedule of server and client kills.

use std::io::IsTerminal;
use std::sync::Mutex;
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
pub const KILL_TIMEOUT: Duration = Duration::from_millis(500);
/// The longest time for which a run goes on after its end, until a client was killed half-way through a transaction.
const OVERTIME_MAX: Duration = Duration::from_secs(30);
/// Maximum age of a fresh commit. It is less than a sync of lossy storage takes, so such a commit survives a kill only
/// if it was durable before it became visible.
const FRESH: Duration = Duration::from_millis(1);

/// Whether a commit of this age is fresh. A busy machine shows none that is, so the limit grows with the wait for such a commit.
pub fn is_fresh(age: Duration, waited: Duration) -> bool {
    age <= FRESH.max(waited / 40)
}

/// Decides when the server is killed, and lets an auditor choose the exact moment.
pub struct FaultSchedule<'a> {
    server: &'a Server,
    /// When the kill that is still to be sent was requested.
    kill_requested: Mutex<Option<Instant>>,
}

impl<'a> FaultSchedule<'a> {
    pub fn new(server: &'a Server) -> FaultSchedule<'a> {
        FaultSchedule { server, kill_requested: Mutex::new(None) }
    }

    pub fn is_kill_requested(&self) -> bool {
        lock(&self.kill_requested).is_some()
    }

    /// Sends a requested kill if the commit is fresh.
    pub fn saw_commit(&self, age: Duration) {
        self.kill_if(|waited| is_fresh(age, waited));
    }

    /// Sends SIGKILL if a kill is requested and due after its wait, and clears the request.
    fn kill_if(&self, is_due: impl FnOnce(Duration) -> bool) {
        if lock(&self.kill_requested).take_if(|since| is_due(since.elapsed())).is_some() {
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
            // On a busy machine, the time can be over before any client has reached the point at which it halts.
            let awaits_half_way_kill = pool.half_way_kills == 0 && now < end + OVERTIME_MAX;
            if kill_requested_at.is_none() && now >= end && !awaits_half_way_kill {
                break;
            }
            // A second request would outlive the restart, and its kill would look like a crash.
            if !kill_every.is_zero() && kill_requested_at.is_none() && (next_server_kill..end).contains(&now) {
                (next_server_kill, kill_requested_at) = (next_server_kill + kill_every, Some(now));
                *lock(&self.kill_requested) = Some(now);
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
            } else {
                self.kill_if(|waited| waited >= KILL_TIMEOUT);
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
