//! Upgrades a database of the first layout while clients go on, and kills the command on the way.

use std::process::Stdio;
use std::time::Duration;

use seriatim_console::output::note;
use seriatim_kit::{Process, TIMEOUT};
use seriatim_kv::{Db, upgrade};

use crate::clients::ClientPool;
use crate::error::{CheckError, doing};
use crate::harness::{Harness, child_process};

/// How long the clients write before the upgrade begins.
const FILLING: Duration = Duration::from_secs(2);
/// The most commands that are killed.
const KILLS_MAX: u64 = 8;
/// The longest life of a killed command, in ms. It exceeds the time for which a command waits before it takes over the
/// unfinished copy of a dead one.
const LIFE_MS_MAX: u64 = 3_000;
const POLL: Duration = Duration::from_millis(2);

/// Runs `seriatim tables upgrade` on stores that are given as `NAME=URL`, until a command ends by itself. Returns the
/// number of kills that have left a store out of service.
pub fn run(harness: &Harness, db: &Db, stores: &[String], pool: &mut ClientPool) -> Result<u64, CheckError> {
    let mut random = harness.random();
    let mut kills = 0;
    pool.poll_for(FILLING)?;
    for attempt in 0..KILLS_MAX {
        let mut command = start(harness, stores)?;
        harness.holds_within(TIMEOUT, POLL, || {
            pool.poll()?;
            Ok(has_ended(&mut command)? || !upgrade::fenced(db).is_empty())
        })?;
        // The first command dies at once, because the upgrade of small stores may take only milliseconds.
        if attempt > 0 {
            pool.poll_for(Duration::from_millis(random.u64(..LIFE_MS_MAX)))?;
        }
        if has_ended(&mut command)? {
            break;
        }
        command.end();
        kills += u64::from(!upgrade::fenced(db).is_empty());
    }
    let mut last = start(harness, stores)?;
    let has_last_ended = harness.holds_within(6 * TIMEOUT, POLL, || {
        pool.poll()?;
        has_ended(&mut last)
    })?;
    if !has_last_ended || !last.wait().map_err(doing("wait for the upgrade"))?.success() {
        harness.violations.add("`tables upgrade` did not succeed");
    }
    note!("the upgrade has ended, after {kills} kills that left a store out of service");
    Ok(kills)
}

fn start(harness: &Harness, stores: &[String]) -> Result<Process, CheckError> {
    let stores = stores.iter().map(|store| format!("--store={store}"));
    let line = ["tables", "upgrade", "--yes", "--addr", harness.servers.addresses()];
    child_process::start(|command| command.args(line).args(stores).stdout(Stdio::null()))
        .map_err(doing("start the upgrade"))
}

fn has_ended(command: &mut Process) -> Result<bool, CheckError> {
    Ok(command.try_wait().map_err(doing("wait for the upgrade"))?.is_some())
}
