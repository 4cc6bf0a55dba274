//! The server under test: started, killed and started again on the same directory and the same port.

use std::fs::{self, File};
use std::io::{self, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use seriatim_client::{Client, ClientOptions, Error};
use seriatim_core::{BeginOptions, ChangeSet};
use seriatim_kit::{Port, Ports, Process, Signal, StartError, poll};
use seriatim_perf::cpu;

use super::args::{InjectedBug, value_name};
use super::child_process::{self, Restrictions};
use super::threads::lock;
use crate::error::{CheckError, doing};

/// An address that stands for a reserved port.
pub const ANY_PORT: &str = "127.0.0.1:0";

/// How long a restart is retried.
const START_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Pause before a start that failed is tried again.
const PAUSE_BETWEEN_STARTS: Duration = Duration::from_millis(50);

/// How long to retry connecting: longer than a server restart.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause between two tries.
const CONNECT_PAUSE: Duration = Duration::from_millis(5);

/// Limit for each step of [`Server::try_commit`].
const COMMIT_TIMEOUT: Duration = Duration::from_secs(1);

/// Storage for a server's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum StorageKind {
    /// Files, synced before anything is acknowledged
    Disk,
    /// Memory only; lost when the process exits
    Memory,
    /// Files, but a killed server loses what was not synced, as in a power cut
    Lossy,
}

/// Where the server keeps its data, and how it is run.
#[derive(Clone, Debug)]
pub struct ServerSetup {
    pub data: PathBuf,
    pub ports_file: PathBuf,
    pub log: PathBuf,
    pub storage: StorageKind,
    /// Whether the command is `tables serve`, and not `serve`.
    pub serves_tables: bool,
    pub bug: Option<InjectedBug>,
    pub restrictions: Restrictions,
    /// The initial client address. Restarts reuse the port that was assigned.
    pub listen: String,
    /// The initial peer address, for a cluster member.
    pub peers: Option<String>,
    /// Further arguments.
    pub arguments: Vec<String>,
}

impl ServerSetup {
    /// The same server, with a disk that [`Server::set_hanging`] controls if `hangs` is true.
    pub fn hanging(mut self, hangs: bool) -> ServerSetup {
        if hangs {
            self.arguments.extend(["--hang-file".into(), self.hang_file().to_string_lossy().into_owned()]);
        }
        self
    }

    fn hang_file(&self) -> PathBuf {
        self.log.with_file_name("hang")
    }

    /// A server with disk storage on a loopback port, with all its files in `directory`.
    pub fn within(directory: &Path) -> ServerSetup {
        ServerSetup {
            data: directory.join("data"),
            ports_file: directory.join("ports.json"),
            log: directory.join("server.log"),
            storage: StorageKind::Disk,
            serves_tables: false,
            bug: None,
            restrictions: Restrictions::default(),
            listen: ANY_PORT.into(),
            peers: None,
            arguments: Vec::new(),
        }
    }
}

/// A server process. Any thread may kill it, but only the thread that created it may restart it.
#[derive(Debug)]
pub struct Server {
    setup: ServerSetup,
    process: Mutex<Process>,
    ports: Ports,
    /// No other socket gets them while the server is down.
    _reserved: Vec<Port>,
}

impl Server {
    /// Starts a server and waits until it listens.
    pub fn start(mut setup: ServerSetup) -> Result<Server, CheckError> {
        let mut reserved = Vec::new();
        for address in setup.peers.iter_mut().chain([&mut setup.listen]).filter(|address| *address == ANY_PORT) {
            let port = Port::reserve().map_err(doing("reserve a port"))?;
            *address = port.address().to_string();
            reserved.push(port);
        }
        let (process, ports) = launch(&setup, &setup.listen, setup.peers.as_deref(), &[])?;
        Ok(Server { setup, process: Mutex::new(process), ports, _reserved: reserved })
    }

    /// Address on which it listens, over all restarts.
    pub fn address(&self) -> &str {
        &self.ports.client
    }

    /// Kills the server with SIGKILL and does not wait for its end.
    pub fn send_kill(&self) {
        // The only error is that it has ended and was waited for.
        let _ = lock(&self.process).kill();
    }

    /// Kills the server with SIGKILL and waits for its end.
    pub fn kill(&self) {
        lock(&self.process).end();
    }

    /// Sends the server a signal.
    pub fn signal(&self, signal: Signal) -> Result<(), CheckError> {
        lock(&self.process).signal(signal).map_err(doing("send the server a signal"))
    }

    /// How the process ended, once it has; `None` if it still runs after this time.
    pub fn ended_within(&self, time: Duration) -> Result<Option<ExitStatus>, CheckError> {
        let ended = poll(time, POLL_INTERVAL, || lock(&self.process).try_wait().transpose());
        ended.transpose().map_err(doing("wait for the server"))
    }

    pub fn pid(&self) -> u32 {
        lock(&self.process).id()
    }

    pub fn resident_bytes(&self) -> Result<u64, CheckError> {
        seriatim_kit::resident_bytes(self.pid()).map_err(doing("read the server's memory usage"))
    }

    /// The size of the files in its data directory.
    pub fn disk_bytes(&self) -> Result<u64, CheckError> {
        let files = fs::read_dir(&self.setup.data).map_err(doing("list the server's data directory"))?;
        // A file may be renamed or removed meanwhile.
        Ok(files.filter_map(|file| Some(file.ok()?.metadata().ok()?.len())).sum())
    }

    /// Sleeps for `time` and returns the share of one CPU that the server used meanwhile.
    pub fn cpu_share(&self, time: Duration) -> Result<f64, CheckError> {
        let used = || cpu::of_threads(self.pid()).map_err(doing("read the server's CPU time"));
        let (started, before) = (Instant::now(), used()?);
        thread::sleep(time);
        Ok((used()? - before) / started.elapsed().as_secs_f64())
    }

    /// The server's standard output and standard error.
    pub fn output(&self) -> Result<String, CheckError> {
        fs::read_to_string(&self.setup.log).map_err(doing("read the server's log"))
    }

    /// The value of a metric without labels. The server must have been started with `--admin`.
    pub fn metric(&self, name: &str) -> Result<u64, CheckError> {
        let address =
            Ports::read(&self.setup.ports_file).and_then(|ports| ports.admin).ok_or(CheckError::ServerGone)?;
        let page = TcpStream::connect(&address).and_then(|mut stream| {
            stream.set_read_timeout(Some(CONNECT_TIMEOUT))?;
            stream.write_all(format!("GET /metrics HTTP/1.0\r\nHost: {address}\r\n\r\n").as_bytes())?;
            io::read_to_string(stream)
        });
        let page = page.map_err(doing("read the server's metrics"))?;
        let value = page.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
        value.ok_or(CheckError::Inconclusive("the server lacks a metric"))
    }

    /// True if the process has ended.
    pub fn is_down(&self) -> Result<bool, CheckError> {
        Ok(self.ended_within(Duration::ZERO)?.is_some())
    }

    /// Starts the server again after it was killed.
    ///
    /// A failed start is retried, because on a busy machine the kernel may be slow to close the killed server's files.
    pub fn restart(&self) -> Result<(), CheckError> {
        self.restart_with(&[])
    }

    /// As [`Server::restart`], with further flags for this run.
    pub fn restart_with(&self, flags: &[&str]) -> Result<(), CheckError> {
        let give_up = Instant::now() + START_TIMEOUT;
        loop {
            match launch(&self.setup, self.address(), self.ports.peers.as_deref(), flags) {
                Ok((process, _)) => {
                    *lock(&self.process) = process;
                    return Ok(());
                }
                Err(error) if Instant::now() >= give_up => return Err(error),
                Err(_) => thread::sleep(PAUSE_BETWEEN_STARTS),
            }
        }
    }

    /// Lets the disk hang, or work again.
    pub fn set_hanging(&self, hangs: bool) -> Result<(), CheckError> {
        let file = self.setup.hang_file();
        if hangs { fs::write(file, "") } else { fs::remove_file(file) }.map_err(doing("toggle the disk hang"))
    }

    /// Kills the server and removes its data directory.
    pub fn wipe(&self) -> Result<(), CheckError> {
        self.kill();
        fs::remove_dir_all(&self.setup.data).map_err(doing("remove a member's data directory"))
    }

    /// A client that gives each step `timeout` and one attempt.
    pub fn connect_once(&self, timeout: Duration) -> Result<Client, Error> {
        let options = ClientOptions { connect_timeout: timeout, request_timeout: timeout, ..ClientOptions::default() };
        Client::connect(self.address(), ClientOptions { attempts_max: 1, ..options })
    }

    /// Fails unless a new client of this server can begin and commit a transaction promptly.
    pub fn try_commit(&self) -> Result<(), Error> {
        let client = self.connect_once(COMMIT_TIMEOUT)?;
        let changes = ChangeSet::of_writes([b"probe".as_slice()]);
        client.begin(BeginOptions::default())?.commit(&changes)?;
        Ok(())
    }

    /// Fails if the process has ended.
    pub fn check_running(&self) -> Result<(), CheckError> {
        let ended = self.ended_within(Duration::ZERO)?;
        ended.map_or(Ok(()), |status| Err(CheckError::ServerEnded { status, log: self.setup.log.clone() }))
    }
}

fn launch(
    setup: &ServerSetup,
    listen: &str,
    peers: Option<&str>,
    flags: &[&str],
) -> Result<(Process, Ports), CheckError> {
    let mut command = child_process::command(&setup.restrictions).map_err(doing("start the server"))?;
    if let Some(bug) = setup.bug.filter(|bug| setup.serves_tables && bug.in_database().is_some()) {
        command.args(["with-bug", &value_name(bug)]);
    }
    command.args(setup.serves_tables.then_some("tables")).args(["serve", "--listen", listen]);
    // A table server with the address of a sequencer has no log.
    if !setup.arguments.iter().any(|argument| argument == "--addr") {
        command.args(["--storage", &value_name(setup.storage)]);
        if setup.storage != StorageKind::Memory {
            command.arg("--data").arg(&setup.data);
        }
    }
    if let Some(peers) = peers {
        command.args(["--peers", peers]);
    }
    // The default admin port, one above the client port, may be in use.
    if !setup.arguments.iter().any(|argument| argument == "--admin") {
        command.args(["--admin", "off"]);
    }
    if let Some(bug) = setup.bug.filter(|bug| bug.is_in_server()) {
        command.args(["--inject-bug", &value_name(bug)]);
    }
    // The server reads its number of threads from there. A check's load would rarely reach the further ones.
    if !setup.serves_tables && std::env::var_os("SERIATIM_THREADS").is_some() {
        command.arg("--always-use-workers");
    }
    command.args(&setup.arguments).args(flags).stdout(open_log(&setup.log)?).stderr(open_log(&setup.log)?);
    seriatim_kit::serve(&mut command, &setup.ports_file).map_err(|error| match error {
        StartError::Io(error) => doing("start the server")(error),
        StartError::Ended(status) => CheckError::ServerEnded { status, log: setup.log.clone() },
        StartError::Silent => CheckError::ServerSilent { log: setup.log.clone() },
    })
}

/// Connects, retrying while the server starts.
pub fn connect(address: &str, options: ClientOptions) -> Result<Client, CheckError> {
    let give_up = Instant::now() + CONNECT_TIMEOUT;
    loop {
        match Client::connect(address, options.clone()) {
            Ok(client) => return Ok(client),
            Err(error) if Instant::now() >= give_up || !error.is_retryable() => {
                return Err(error.into());
            }
            Err(_) => thread::sleep(CONNECT_PAUSE),
        }
    }
}

/// Opens a child's log file for appending.
pub fn open_log(path: &Path) -> Result<File, CheckError> {
    seriatim_kit::open_log(path).map_err(doing("open a child's log"))
}
