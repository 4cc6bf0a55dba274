//! Starts the servers of one side, and binds processes to processors.

use std::fs::{self, File};
use std::path::Path;
use std::thread;
use std::time::Duration;

use rustix::thread::{CpuSet, Pid, sched_getaffinity, sched_setaffinity};
use seriatim_kit::{Port, Process, Signal, TIMEOUT, poll};
use seriatim_load::error::Error;
use tempfile::TempDir;

use super::release::Release;
use crate::local_server::scratch_in;
use crate::peers::child::failed;

pub(super) const SERIATIM: &str = "seriatim";
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A server has prepared its first segments once this many polls in a row have found no temporary file.
const CALM_POLLS: u32 = 3;

/// What a load runs against.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Setup {
    OneServer,
    ThreeMembers,
    TableServer,
}

/// The processes of a setup. They end when this is dropped.
pub(super) struct Servers {
    pub setup: Setup,
    /// Where the first process listens, which leads a cluster.
    pub address: String,
    processes: Vec<Process>,
    directory: TempDir,
}

impl Servers {
    /// Starts the setup in a new directory in `parent`.
    pub fn start(release: &Release, setup: Setup, parent: &Path) -> Result<Servers, Error> {
        let mut servers =
            Servers { setup, address: String::new(), processes: Vec::new(), directory: scratch_in(parent)? };
        let peers = || Port::reserve().map(|port| port.keep().to_string()).map_err(|error| failed(SERIATIM, error));
        servers.address = match setup {
            Setup::OneServer => servers.add(release, &["serve"])?,
            Setup::TableServer => servers.add(release, &["tables", "serve"])?,
            Setup::ThreeMembers => {
                let leader = servers.add(release, &["serve", "--peers", &peers()?, "--cluster-init"])?;
                for follower in 1..3 {
                    servers.add(release, &["serve", "--peers", &peers()?, "--join", &leader])?;
                    let log = servers.directory.path().join(format!("{follower}.log"));
                    wait_until("a member has not joined", || {
                        fs::read_to_string(&log).is_ok_and(|log| log.contains("as a voter"))
                    })?;
                }
                leader
            }
        };
        Ok(servers)
    }

    /// Starts a process, waits until it has nothing left to prepare, and returns its address.
    fn add(&mut self, release: &Release, arguments: &[&str]) -> Result<String, Error> {
        let data = self.directory.path().join(self.processes.len().to_string());
        let log = data.with_extension("log");
        let mut command = release.command(SERIATIM);
        command.args(arguments).args(["--listen", "127.0.0.1:0", "--admin", "off", "--data"]).arg(&data);
        let output = File::create(&log).map_err(|error| failed(SERIATIM, error))?;
        command.stdout(output.try_clone().map_err(|error| failed(SERIATIM, error))?).stderr(output);
        let with_log = |error| failed(SERIATIM, format!("{error}: {}", fs::read_to_string(&log).unwrap_or_default()));
        let (process, ports) = seriatim_kit::serve(&mut command, &data.with_extension("ports")).map_err(with_log)?;
        self.processes.push(process);
        let mut calm_polls = 0;
        wait_until("the first segments are not ready", || {
            let mut files = fs::read_dir(&data).into_iter().flatten().flatten();
            let is_preparing = files.any(|file| file.path().extension().is_some_and(|ending| ending == "tmp"));
            calm_polls = if is_preparing { 0 } else { calm_polls + 1 };
            calm_polls == CALM_POLLS
        })?;
        Ok(ports.client)
    }

    /// Gives a single sequencer's event loop a processor to itself. That happens after its start, because a server that starts
    /// with one processor never polls.
    pub fn with_own_processor(self) -> Result<Servers, Error> {
        if self.setup == Setup::OneServer {
            bind(Pid::from_raw(self.processes[0].id() as i32), Processor::Server)?;
        }
        Ok(self)
    }

    /// Stops the process that has the load.
    pub fn stall(&self, length: Duration) -> Result<(), Error> {
        let signal = |signal| self.processes[0].signal(signal).map_err(|error| failed(SERIATIM, error));
        signal(Signal::STOP)?;
        thread::sleep(length);
        signal(Signal::CONT)
    }
}

fn wait_until(otherwise: &str, mut is_reached: impl FnMut() -> bool) -> Result<(), Error> {
    poll(TIMEOUT, POLL_INTERVAL, || is_reached().then_some(())).ok_or_else(|| failed(SERIATIM, otherwise))
}

/// The first and the second processor that this program may use.
#[derive(Clone, Copy)]
pub(super) enum Processor {
    Server,
    Clients,
}

/// Binds a thread, by default the calling one, to a processor. Processes that it starts afterwards are bound too.
pub(super) fn bind(thread: Option<Pid>, processor: Processor) -> Result<(), Error> {
    let unbound = |error: rustix::io::Errno| Error::Io { what: "bind a thread to a processor", source: error.into() };
    let allowed = sched_getaffinity(None).map_err(unbound)?;
    let Some(number) = (0..CpuSet::MAX_CPU).filter(|number| allowed.is_set(*number)).nth(processor as usize) else {
        return Ok(());
    };
    let mut only = CpuSet::new();
    only.set(number);
    sched_setaffinity(thread, &only).map_err(unbound)
}
