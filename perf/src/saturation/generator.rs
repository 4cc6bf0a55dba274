//! Loads of many pipelined transactions: from a release's `seriatim bench tx`, or from this program for a table server.

use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use serde::de::DeserializeOwned;
use seriatim_client::Address;
use seriatim_load::error::Error;
use seriatim_load::load::Load;
use seriatim_load::report::Report;
use seriatim_load::server_driver::drive_table_server;

use super::release::Release;
use super::servers::{Processor, SERIATIM, Servers, Setup, bind};
use crate::peers::child::failed;

pub(super) const WARM_UP: Duration = Duration::from_millis(300);
/// A key space that is large enough for conflicts to be negligible.
pub(super) const FRESH_KEYS: u64 = 10u64.pow(18);
/// The transactions in flight on a connection of an open loop, at most. It is the default of `bench tx`.
const OPEN_LOOP_DEPTH: u32 = 1 << 16;

/// Servers, and the release whose generator loads them.
pub(super) struct Side<'r> {
    pub servers: Servers,
    pub generator: &'r Release,
}

impl Side<'_> {
    /// A closed loop that keeps the servers busy. Its rate counts as their capacity.
    pub fn closed_loop(&self, measured: Duration) -> Load {
        let load = Load { warmup: WARM_UP, measured, seed: fastrand::u64(..), ..Load::default() };
        match self.servers.setup {
            Setup::OneServer | Setup::ThreeMembers => Load { depth: 256, ..load },
            Setup::TableServer => Load { depth: 64, writes: 2, keys: 200_000, ..load },
        }
    }

    /// The same transactions at a fixed rate.
    pub fn open_loop(&self, rate: f64, measured: Duration) -> Load {
        Load { rate: Some(rate.round()), depth: OPEN_LOOP_DEPTH, ..self.closed_loop(measured) }
    }

    /// Runs a load. A load that the servers have not finished within its time to drain still has a report.
    pub fn drive(&self, load: &Load) -> Result<Report, Error> {
        self.drive_beside(load, || Ok(())).map(|(report, ())| report)
    }

    /// Runs a load, and `meanwhile` on this thread.
    pub fn drive_beside<T>(
        &self,
        load: &Load,
        meanwhile: impl FnOnce() -> Result<T, Error>,
    ) -> Result<(Report, T), Error> {
        thread::scope(|scope| {
            let driver = scope.spawn(|| self.drive_here(load));
            let other = meanwhile()?;
            Ok((driver.join().expect("the load does not panic")?, other))
        })
    }

    fn drive_here(&self, load: &Load) -> Result<Report, Error> {
        match self.servers.setup {
            Setup::OneServer => bind(None, Processor::Clients)?,
            Setup::ThreeMembers => {}
            Setup::TableServer => {
                let target = Address::Tcp(self.servers.address.clone()).into();
                return drive_table_server(load, &target).or_else(|failed| match (failed.error, failed.partial) {
                    (Error::Stalled { .. }, Some(report)) => Ok(*report),
                    (error, _) => Err(error),
                });
            }
        }
        let mut command = self.generator.command(SERIATIM);
        command.args(["bench", "tx", "-o", "json", "--addr", &self.servers.address]);
        let Load { connections, depth, writes, keys, .. } = load;
        let (secs, warmup) = (load.measured.as_secs_f64(), load.warmup.as_secs_f64());
        let flags = format!(
            "--connections {connections} --depth {depth} --writes {writes} --keys {keys} --secs {secs} --warmup-secs {warmup}"
        );
        command.args(flags.split(' ')).args(load.rate.map(|rate| format!("--rate={rate}")));
        json_of(SERIATIM, &mut command)
    }
}

/// Runs a load program, and parses its report. Its exit code is ignored, because a generator fails when it falls behind.
pub(super) fn json_of<T: DeserializeOwned>(program: &'static str, command: &mut Command) -> Result<T, Error> {
    let output = command.stdin(Stdio::null()).output().map_err(|error| failed(program, error))?;
    let said = String::from_utf8_lossy(&output.stderr);
    serde_json::from_slice(&output.stdout)
        .map_err(|error| failed(program, format!("no report ({error}): {}", said.trim())))
}
