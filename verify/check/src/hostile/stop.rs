//! Shutdown under load must take less than ten seconds, notify connected clients and keep all acknowledged commits.
//! With a stuck disk, or after a panic in any thread, the process must also exit, with a distinct code.

use std::thread;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use seriatim_client::{Client, ClientOptions};
use seriatim_core::Status;
use seriatim_wire::ErrorCode;

use super::Context;
use super::report::Findings;
use crate::error::{CheckError, doing};
use crate::harness::raw_connection::{connect, read_until_closed};
use crate::harness::server::{Server, ServerSetup, StorageKind};
use crate::kills::load;

/// Threads that begin and commit.
const WORKERS: u32 = 16;
/// Idle connections that expect the shutdown notification.
const LISTENERS: u32 = 50;
/// How long a stop may take.
const STOPS_WITHIN: Duration = Duration::from_secs(10);
/// Timeout for the process to exit.
const TIMEOUT: Duration = Duration::from_secs(20);
/// Exit code of a server that could not stop cleanly, and of one that panicked.
const NOT_CLEAN: i32 = 1;
const PANICKED: i32 = 101;

pub fn run(context: &Context<'_>, findings: &mut Findings) -> Result<(), CheckError> {
    under_load(context, findings)?;
    context.check_interrupted()?;
    // The disk hangs during shutdown.
    let stuck = start_with_bug(context, "stuck-disk")?;
    let (took, code) = stop(&stuck)?;
    findings.time_at_most("with a stuck disk: seconds to shut down", took, STOPS_WITHIN.as_secs_f64());
    findings.at_most("  exit codes other than 1", f64::from(u8::from(code != Some(NOT_CLEAN))), 0.0);
    // The server may panic before or just after it starts listening.
    let code = match start_with_bug(context, "panic-in-a-thread") {
        Ok(server) => server.ended_within(TIMEOUT)?.and_then(|status| status.code()),
        Err(CheckError::ServerEnded { status, .. }) => status.code(),
        Err(error) => return Err(error),
    };
    findings.at_most("after a panic: exit codes other than 101", f64::from(u8::from(code != Some(PANICKED))), 0.0);
    Ok(())
}

/// Starts an in-memory server with an injected fault.
fn start_with_bug(context: &Context<'_>, bug: &str) -> Result<Server, CheckError> {
    let directory = context.part(bug)?.directory;
    let arguments = vec!["--inject-bug".into(), bug.into()];
    Server::start(ServerSetup { storage: StorageKind::Memory, arguments, ..ServerSetup::within(&directory) })
}

/// Sends SIGTERM. Returns the seconds until the exit, and the exit code.
fn stop(server: &Server) -> Result<(f64, Option<i32>), CheckError> {
    let asked = Instant::now();
    server.signal(Signal::TERM)?;
    let ended = server.ended_within(TIMEOUT)?;
    Ok((asked.elapsed().as_secs_f64(), ended.and_then(|status| status.code())))
}

fn under_load(context: &Context<'_>, findings: &mut Findings) -> Result<(), CheckError> {
    let server = Server::start(ServerSetup::within(&context.directory))?;
    let mut stopped = (0.0, None);
    let (mut notified, mut left_hanging) = (0, 0);
    let seen = load::run(server.address(), WORKERS, |progress| {
        let mut listeners = connect(server.address(), LISTENERS).map_err(doing("connect listeners"))?;
        context.wait_until("no commit was acknowledged", || progress.acknowledged() > 0)?;
        thread::sleep(Duration::from_millis(context.args.side_ms));
        stopped = stop(&server)?;
        for listener in &mut listeners {
            listener.set_read_timeout(Some(STOPS_WITHIN)).map_err(doing("listen"))?;
            let received = read_until_closed(listener).map_err(doing("listen"))?;
            notified += u32::from(received.errors.last() == Some(&ErrorCode::ShuttingDown));
            left_hanging += u32::from(!received.is_closed);
        }
        Ok(())
    })?;
    let (took, code) = stopped;
    findings.time_at_most("under load: seconds to shut down", took, STOPS_WITHIN.as_secs_f64());
    findings.at_most("  exit codes other than 0", f64::from(u8::from(code != Some(0))), 0.0);
    findings.at_least("  of 50 idle connections, notified of the shutdown", f64::from(notified), f64::from(LISTENERS));
    findings.at_most("  neither notified nor closed", f64::from(left_hanging), 0.0);

    server.kill();
    server.restart()?;
    let client = Client::connect(server.address(), ClientOptions::default())?;
    let mut lost = 0;
    for (tx, csn) in &seen.committed {
        lost += u32::from(client.status(*tx)? != Status::Committed(*csn));
    }
    findings.at_least("  commits that were acknowledged", seen.committed.len() as f64, 1.0);
    findings.at_most("  of these lost after a restart", f64::from(lost), 0.0);
    Ok(())
}
