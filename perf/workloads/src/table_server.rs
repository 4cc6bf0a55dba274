//! A durable embedded table server that lasts for one run.

use std::time::Duration;

use seriatim_client::tables::{RunOptions, Tables};
use seriatim_client::{ClientOptions, Isolation};
use seriatim_perf::cpu;

use super::host::require_disk;
use super::rounds::Cpu;
use seriatim_check::error::{CheckError, asking};
use seriatim_check::harness::run::Run;
use seriatim_check::harness::server::{Server, ServerSetup};

/// An idle server looks for old versions only every 10 s. A commit this often keeps it looking.
const WAKE_EVERY: Duration = Duration::from_millis(500);

pub fn serializable() -> RunOptions {
    RunOptions { isolation: Isolation::Serializable, ..RunOptions::default() }
}

pub struct TableServer(Server);

impl TableServer {
    /// The snapshot age is 1 s, so that the removal of old versions becomes due within the turn that has written them.
    pub fn start(run: &Run, cache_mb: Option<u32>) -> Result<TableServer, CheckError> {
        require_disk(&run.directory)?;
        let mut arguments = vec!["--snapshot-age-secs=1".into()];
        arguments.extend(cache_mb.map(|mb| format!("--cache-mb={mb}")));
        let setup = ServerSetup { serves_tables: true, arguments, ..ServerSetup::within(&run.directory) };
        Server::start(setup).map(TableServer)
    }

    pub fn connect(&self) -> Result<Tables, CheckError> {
        Ok(Tables::open(self.0.address(), ClientOptions::default())?)
    }

    /// The whole server counts as the store.
    pub fn cpu(&self) -> Result<Cpu<f64>, CheckError> {
        let used = cpu::of_process(self.0.pid()).ok_or(CheckError::ServerGone)?;
        Ok(Cpu { client: Some(cpu::of_this_process()), sequencer: None, store: Some(used.as_secs_f64()) })
    }
}

/// Gives a server `time` to copy its commits to the store, and to remove old versions.
pub fn settle(run: &Run, db: &Tables, mut time: Duration) -> Result<(), CheckError> {
    while !time.is_zero() {
        db.put("wake", "", "").map_err(asking("wake the table server"))?;
        run.wait(time.min(WAKE_EVERY))?;
        time = time.saturating_sub(WAKE_EVERY);
    }
    Ok(())
}
