//! Fault injection for one round against a standalone server.

use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use rustix::process::Signal;

use super::AnomaliesArgs;
use super::proxy::Cuttable;
use super::report::Report;
use super::round::Round;
use crate::error::{CheckError, doing};
use crate::harness::server::{Server, ServerSetup};

/// Length of a server pause in ms, chosen so that only some clients time out.
const STOPPED_MS: std::ops::Range<u64> = 20..1_000;
/// One in this many clients connects through the proxy.
const CUTTABLE_ONE_IN: usize = 4;

#[derive(Clone, Copy)]
enum Blow {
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
    let server = Server::start(ServerSetup { storage: args.storage, plant: args.common.inject_bug, ..setup })?;
    let cuttable = Cuttable::to(server.address())?;
    let mut servers = vec![server.address().to_string(); CUTTABLE_ONE_IN];
    servers[0] = cuttable.address().to_string();
    let mut blows = Vec::new();
    let round = Round { directory, servers, clients: args.clients, secs: args.secs, interrupted };
    let played = round.play(&mut random, |crew, random| {
        if blows.is_empty() {
            blows = vec![Blow::KillServer, Blow::StopServer, Blow::KillClient, Blow::KillClient, Blow::Cut];
            random.shuffle(&mut blows);
        }
        match blows.pop().expect("refilled above") {
            Blow::KillServer => {
                server.kill();
                server.restart()?;
                report.restarts += 1;
            }
            Blow::StopServer => {
                server.signal(Signal::STOP)?;
                std::thread::sleep(Duration::from_millis(random.u64(STOPPED_MS)));
                server.signal(Signal::CONT)?;
                report.stops += 1;
            }
            Blow::KillClient => crew.choose_victim(random)?,
            Blow::Cut => report.cuts += cuttable.cut(),
        }
        if server.is_down()? { Err(CheckError::Gone) } else { Ok(()) }
    })?;
    report.client_kills += played.client_kills;
    report.add(played.judged);
    Ok(())
}
