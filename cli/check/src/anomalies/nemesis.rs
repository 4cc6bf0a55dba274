//! Fault injection for one round against a standalone server.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use rustix::process::Signal;
use seriatim_kit::Proxy;

use super::AnomaliesArgs;
use super::report::Report;
use super::round::Round;
use crate::error::{CheckError, doing};
use crate::harness::server::{Server, ServerSetup};

/// Length of a server pause in ms, chosen so that only some clients time out.
const STOPPED_MS: std::ops::Range<u64> = 20..1_000;
/// One in this many clients connects through the proxy.
const PROXIED_ONE_IN: usize = 4;

#[derive(Clone, Copy)]
enum Fault {
    KillServer,
    StopServer,
    KillClient,
    Cut,
}

/// Runs a round in a new directory and adds its results to the report.
pub fn run_round(
    args: &AnomaliesArgs,
    directory: &Path,
    mut random: fastrand::Rng,
    interrupted: &Arc<AtomicBool>,
    report: &mut Report,
) -> Result<(), CheckError> {
    fs::create_dir(directory).map_err(doing("create a directory for a round"))?;
    let setup = ServerSetup::within(directory);
    let server = Server::start(ServerSetup { storage: args.storage, bug: args.common.inject_bug, ..setup })?;
    let proxy = Proxy::to(server.address()).map_err(doing("start the proxy"))?;
    let mut servers = vec![server.address().to_string(); PROXIED_ONE_IN];
    servers[0] = proxy.address().to_string();
    let mut faults = Vec::new();
    let round = Round { directory, servers, clients: args.clients, secs: args.secs, interrupted };
    let result = round.run(&mut random, |pool, random| {
        if faults.is_empty() {
            faults = vec![Fault::KillServer, Fault::StopServer, Fault::KillClient, Fault::KillClient, Fault::Cut];
            random.shuffle(&mut faults);
        }
        match faults.pop().expect("refilled above") {
            Fault::KillServer => {
                server.kill();
                server.restart()?;
                report.restarts += 1;
            }
            Fault::StopServer => {
                server.signal(Signal::STOP)?;
                std::thread::sleep(Duration::from_millis(random.u64(STOPPED_MS)));
                server.signal(Signal::CONT)?;
                report.stops += 1;
            }
            Fault::KillClient => pool.choose_victim(random)?,
            Fault::Cut => report.cuts += proxy.links().iter().filter(|link| link.cut()).count() as u64,
        }
        if server.is_down()? { Err(CheckError::ServerGone) } else { Ok(()) }
    })?;
    report.client_kills += result.client_kills;
    report.add(result.report);
    Ok(())
}
