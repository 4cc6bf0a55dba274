//! The server under test: started, killed and started again on the same directory and the same port.

use std::fmt;
use std::fs::{self, File};
use std::io::{self, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::ExitStatus;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use seriatim_client::{Client, ClientOptions};
use seriatim_core::{BeginOptions, ChangeSet};
use seriatim_kit::{Ports, Process, Signal, StartError, poll};

use super::args::{InjectedBug, value_name};
use super::child_process::{self, Restrictions};
use crate::error::{CheckError, doing};

/// How long a restart is retried.
const START_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// Pause before a start that failed is tried again.
const PAUSE_BETWEEN_STARTS: Duration = Duration::from_millis(50);

/// How long to retry connecting: longer than a server restart.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// Pause between two tries.
const CONNECT_PAUSE: Duration = Duration::from_millis(5);

/// Limit for each step of [`Server::commits`].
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
            bug: None,
            restrictions: Restrictions::default(),
            listen: "127.0.0.1:0".into(),
            peers: None,
            arguments: Vec::new(),
        }
    }
}

/// A server process. Any thread may kill it, but only the thread that created it may restart it.
#[derive(Debug)]
pub struct Server {
    setup: ServerSetup,
    process: Mutex<Option<Process>>,
    ports: Ports,
    /// Set while the next auditor that sees a fresh commit should kill the server.
    kill_requested: AtomicBool,
}

impl Server {
    /// Starts a server and waits until it listens.
    pub fn start(setup: ServerSetup) -> Result<Server, CheckError> {
        let mut server = Server {
            process: Mutex::default(),
            ports: Ports { client: setup.listen.clone(), peers: setup.peers.clone(), admin: None },
            setup,
            kill_requested: AtomicBool::new(false),
        };
        server.ports = server.try_start(&[])?;
        Ok(server)
    }

    /// Address on which it listens, over all restarts.
    pub fn address(&self) -> &str {
        &self.ports.client
    }

    /// Asks the next auditor that sees a fresh commit to kill the server.
    pub fn request_kill(&self) {
        self.kill_requested.store(true, Ordering::SeqCst);
    }

    pub fn is_kill_requested(&self) -> bool {
        self.kill_requested.load(Ordering::SeqCst)
    }

    /// Sends SIGKILL if a kill is requested, and clears the request.
    pub fn kill_if_requested(&self) {
        if self.kill_requested.swap(false, Ordering::SeqCst) {
            self.send_kill();
        }
    }

    /// Kills the server with SIGKILL and does not wait for its end.
    pub fn send_kill(&self) {
        if let Some(process) = &mut *self.process() {
            // The only error is that it has ended and was waited for.
            let _ = process.kill();
        }
    }

    /// Kills the server with SIGKILL and waits for its end.
    pub fn kill(&self) {
        if let Some(process) = &mut *self.process() {
            process.end();
        }
    }

    pub fn process_id(&self) -> Option<u32> {
        self.process().as_ref().map(|process| process.id())
    }

    /// Sends the server a signal.
    pub fn signal(&self, signal: Signal) -> Result<(), CheckError> {
        let process = self.process();
        process.as_ref().ok_or(CheckError::ServerGone)?.signal(signal).map_err(doing("send the server a signal"))
    }

    /// How the process ended, once it has; `None` if it still runs after this time.
    pub fn ended_within(&self, time: Duration) -> Result<Option<ExitStatus>, CheckError> {
        let ended = || {
            let mut process = self.process();
            process.as_mut().ok_or(CheckError::ServerGone)?.try_wait().map_err(doing("wait for the server"))
        };
        poll(time, POLL_INTERVAL, || ended().transpose()).transpose()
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
        match &mut *self.process() {
            Some(process) => Ok(process.try_wait().map_err(doing("wait for the server"))?.is_some()),
            None => Ok(true),
        }
    }

    /// Starts the server again after it was killed.
    ///
    /// A failed start is retried, because the port may be briefly in use: once in a few thousand attempts, a client
    /// that connects while the server is down is assigned that port and connects to itself, until it notices.
    pub fn restart(&self) -> Result<(), CheckError> {
        self.restart_with(&[])
    }

    /// As [`Server::restart`], with further flags for this run.
    pub fn restart_with(&self, flags: &[&str]) -> Result<(), CheckError> {
        let give_up = Instant::now() + START_TIMEOUT;
        loop {
            match self.try_start(flags) {
                Ok(_) => return Ok(()),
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

    /// Whether a new client of this server can begin and commit a transaction promptly.
    pub fn commits(&self) -> bool {
        let (connect_timeout, request_timeout) = (COMMIT_TIMEOUT, COMMIT_TIMEOUT);
        let options = ClientOptions { connect_timeout, request_timeout, attempts_max: 1, ..ClientOptions::default() };
        let Ok(client) = Client::connect(self.address(), options) else { return false };
        let changes = ChangeSet::of_writes([b"probe".as_slice()]);
        client.begin(BeginOptions::default()).is_ok_and(|tx| tx.commit(&changes).is_ok())
    }

    /// Fails if the process has ended.
    pub fn check_running(&self) -> Result<(), CheckError> {
        let ended = self.ended_within(Duration::ZERO)?;
        ended.map_or(Ok(()), |status| Err(CheckError::ServerEnded { status, log: self.setup.log.clone() }))
    }

    /// Kills the server at the end of a check.
    pub fn end(&self) {
        *self.process() = None;
    }

    fn process(&self) -> MutexGuard<'_, Option<Process>> {
        self.process.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn try_start(&self, flags: &[&str]) -> Result<Ports, CheckError> {
        let setup = &self.setup;
        let mut command = child_process::command(setup.restrictions).map_err(doing("start the server"))?;
        command.args(["serve", "--listen", &self.ports.client, "--storage", &setup.storage.to_string()]);
        command.arg("--data").arg(&setup.data);
        if let Some(peers) = &self.ports.peers {
            command.args(["--peers", peers]);
        }
        // The default admin port, one above the client port, may be in use.
        if !setup.arguments.iter().any(|argument| argument == "--admin") {
            command.args(["--admin", "off"]);
        }
        if let Some(bug) = setup.bug.filter(|bug| bug.is_in_server()) {
            command.args(["--inject-bug", &bug.to_string()]);
        }
        // The server reads its number of threads from there. A check's load would rarely reach the further ones.
        if std::env::var_os("SERIATIM_THREADS").is_some() {
            command.arg("--always-use-workers");
        }
        command.args(&setup.arguments).args(flags).stdout(open_log(&setup.log)?).stderr(open_log(&setup.log)?);
        let (process, ports) = seriatim_kit::serve(&mut command, &setup.ports_file).map_err(|error| match error {
            StartError::Io(error) => doing("start the server")(error),
            StartError::Ended(status) => CheckError::ServerEnded { status, log: setup.log.clone() },
            StartError::Silent => CheckError::ServerSilent { log: setup.log.clone() },
        })?;
        *self.process() = Some(process);
        Ok(ports)
    }
}

impl fmt::Display for StorageKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        value_name(self, f)
    }
}

/// Connects, retrying while the server starts.
pub fn connect(address: &str, options: ClientOptions) -> Result<Client, CheckError> {
    let give_up = Instant::now() + CONNECT_TIMEOUT;
    loop {
        match Client::connect(address, options.clone()) {
            Ok(client) => return Ok(client),
            Err(error) if Instant::now() >= give_up || !error.is_retryable() => {
                return Err(CheckError::Connect(error.into()));
            }
            Err(_) => thread::sleep(CONNECT_PAUSE),
        }
    }
}

/// Opens a child's log file for appending.
pub fn open_log(path: &Path) -> Result<File, CheckError> {
    seriatim_kit::open_log(path).map_err(doing("open a child's log"))
}
