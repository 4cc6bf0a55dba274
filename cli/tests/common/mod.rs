//! Runs commands and real servers for the tests.
// Not every test binary uses every helper.
#![allow(dead_code)]

pub mod fork;
pub mod observed;
pub mod rows;
pub mod shop;

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, kill_process};
use serde_json::Value;
use seriatim_client::{Client, ClientOptions};
use seriatim_core::{BeginOptions, ChangeSet, WritePointer};
use seriatim_kit::{Port, Ports, Process, Signal};

pub const BINARY: &str = env!("CARGO_BIN_EXE_seriatim");
const ANY_PORT: &str = "127.0.0.1:0";

/// `seriatim` with the words of `line`, and its output piped.
pub fn command(line: &str) -> Command {
    let mut command = Command::new(BINARY);
    command.args(line.split_terminator(' ')).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

pub fn run(line: &str) -> Ended {
    Ended::after(&mut command(line))
}

/// Runs a command with `input` on its standard input.
pub fn feed(line: &str, input: &[u8]) -> Ended {
    let mut child = command(line).stdin(Stdio::piped()).spawn().unwrap();
    // It may exit before it has read all input.
    let _ = child.stdin.take().unwrap().write_all(input);
    Ended::of(child)
}

/// Runs a command with JSON output and prints all that it wrote. Returns its exit code, and its report or null.
pub fn report(line: &str, more: &[&str]) -> (i32, Value) {
    let ended = Ended::after(command(line).args(["-o", "json"]).args(more));
    println!("{line} {more:?}: {}\n{}{}", ended.code, ended.errors, ended.out());
    (ended.code, ended.json())
}

/// A command that has ended.
#[derive(Debug)]
pub struct Ended {
    /// -1 after a signal.
    pub code: i32,
    pub stdout: Vec<u8>,
    pub errors: String,
}

impl Ended {
    pub fn after(command: &mut Command) -> Ended {
        Ended::of(command.spawn().unwrap())
    }

    pub fn of(child: Child) -> Ended {
        let output = child.wait_with_output().unwrap();
        let errors = String::from_utf8(output.stderr).unwrap();
        Ended { code: output.status.code().unwrap_or(-1), stdout: output.stdout, errors }
    }

    pub fn out(&self) -> &str {
        str::from_utf8(&self.stdout).unwrap()
    }

    /// The whole output as one document, or null if there is none.
    #[track_caller]
    pub fn json(&self) -> Value {
        let text = self.out();
        if text.is_empty() { Value::Null } else { text.parse().expect(text) }
    }

    /// Asserts success, and returns [`Ended::json`].
    #[track_caller]
    pub fn ok(&self) -> Value {
        self.prints(0, "{");
        self.json()
    }

    /// Asserts the exit code, and that standard output has `words`. Returns all of it.
    #[track_caller]
    pub fn prints(&self, code: i32, words: &str) -> String {
        assert!(self.code == code && self.out().contains(words), "{}: {}{}", self.code, self.out(), self.errors);
        self.out().to_owned()
    }

    /// The same for standard error.
    #[track_caller]
    pub fn fails(&self, code: i32, words: &str) -> String {
        assert!(self.code == code && self.errors.contains(words), "{}: {}", self.code, self.errors);
        self.errors.clone()
    }
}

/// Sends a signal to a process.
pub fn signal(pid: u32, signal: Signal) -> rustix::io::Result<()> {
    kill_process(Pid::from_raw(pid.cast_signed()).unwrap(), signal)
}

pub fn changes(key: impl AsRef<[u8]>) -> ChangeSet {
    ChangeSet::of_writes([key.as_ref()])
}

/// Begins and commits a transaction that writes `key`.
pub fn commit(client: &Client, key: impl AsRef<[u8]>) -> WritePointer {
    let tx = client.begin(BeginOptions::default()).unwrap();
    tx.commit(&changes(key)).unwrap();
    tx.id()
}

/// Sends an HTTP request without a body, such as `GET /status`. Returns the head and the body of the reply.
pub fn http(address: &str, request: &str, headers: &[&str]) -> (String, String) {
    let (mut stream, mut reply) = (TcpStream::connect(address).unwrap(), Vec::new());
    let headers: String = headers.iter().map(|header| format!("{header}\r\n")).collect();
    stream.write_all(format!("{request} HTTP/1.1\r\n{headers}\r\n").as_bytes()).unwrap();
    stream.read_to_end(&mut reply).unwrap();
    let reply = String::from_utf8_lossy(&reply);
    let (head, body) = reply.split_at(reply.find("\r\n\r\n").map_or(reply.len(), |end| end + 4));
    (head.to_owned(), body.to_owned())
}

/// A server process, killed when dropped.
pub struct Served {
    process: Process,
    pub address: String,
    /// Address of the admin port.
    pub admin: Option<String>,
    /// Peer address, in a cluster.
    pub peers: Option<String>,
    directory: tempfile::TempDir,
}

impl Served {
    pub fn start(arguments: &[&str]) -> Served {
        Served::start_in(tempfile::tempdir().unwrap(), arguments)
    }

    /// Starts a server on the subdirectory `data`.
    pub fn start_in(directory: tempfile::TempDir, arguments: &[&str]) -> Served {
        Served::start_with_stderr(directory, arguments, Stdio::inherit())
    }

    /// Like [`Served::start_in`], with stderr redirected.
    pub fn start_with_stderr(directory: tempfile::TempDir, arguments: &[&str], stderr: Stdio) -> Served {
        let mut command = Command::new(BINARY);
        command.stderr(stderr);
        Served::start_by(command, directory, arguments)
    }

    /// Like [`Served::start_in`], with the environment and the stderr of `command`.
    pub fn start_by(mut command: Command, directory: tempfile::TempDir, arguments: &[&str]) -> Served {
        command.args(["serve", "-o", "json"]).stdout(Stdio::null());
        if !arguments.contains(&"--dev") {
            command.arg("--data").arg(directory.path().join("data"));
        }
        // A server touches its whole index when it starts. A flag of the test overrules the variable.
        command.env("SERIATIM_CONFLICT_INDEX_MB", "16");
        let listen = if arguments.contains(&"--listen") { [].as_slice() } else { &["--listen", ANY_PORT] };
        // Reserved ports let it restart at its addresses. Without `--admin`, it would also take the port after its own.
        for &argument in listen.iter().chain(arguments) {
            match argument == ANY_PORT && arguments.contains(&"--admin") {
                true => command.arg(Port::reserve().unwrap().keep().to_string()),
                false => command.arg(argument),
            };
        }
        let (process, Ports { client, admin, peers }) =
            seriatim_kit::serve(&mut command, &directory.path().join("ports")).unwrap();
        Served { process, address: client, admin, peers, directory }
    }

    /// Runs a command line of `tables serve` on free ports.
    pub fn tables(command: &mut Command) -> Served {
        let directory = tempfile::tempdir().unwrap();
        command.args(["--listen", ANY_PORT]).stderr(Stdio::inherit());
        let (process, Ports { client, admin, peers }) =
            seriatim_kit::serve(command, &directory.path().join("ports")).unwrap();
        Served { process, address: client, admin, peers, directory }
    }

    /// Waits until it has ended by itself.
    pub fn exit_code(mut self) -> Option<i32> {
        seriatim_kit::until("the server has ended", || self.process.try_wait().unwrap()).code()
    }

    /// Asserts that SIGTERM stops it cleanly.
    pub fn stop(mut self) {
        self.signal(Signal::TERM);
        assert_eq!(self.process.wait().unwrap().code(), Some(0));
    }

    pub fn connect(&self) -> Client {
        Client::connect(self.address.as_str(), ClientOptions::default()).unwrap()
    }

    /// Its data directory.
    pub fn data(&self) -> std::path::PathBuf {
        self.directory.path().join("data")
    }

    pub fn signal(&self, signal: Signal) {
        self.process.signal(signal).unwrap();
    }

    /// Resident memory of the process.
    pub fn resident_bytes(&self) -> u64 {
        seriatim_kit::resident_bytes(self.process.id()).unwrap()
    }

    /// Kills it; the directory is left as it is.
    pub fn kill(self) -> tempfile::TempDir {
        self.directory
    }

    /// Runs a command against it.
    pub fn run(&self, line: &str) -> Ended {
        run(&format!("{line} --addr {}", self.address))
    }

    /// The same for arguments that may be empty or have spaces.
    pub fn ask(&self, arguments: &[&str]) -> Ended {
        Ended::after(command("").args(arguments).args(["--addr", &self.address]))
    }

    pub fn json(&self, arguments: &[&str]) -> (i32, Value) {
        let ended = self.ask(&[arguments, &["-o", "json"]].concat());
        (ended.code, ended.json())
    }

    /// Sends a request to its admin port.
    pub fn http(&self, request: &str, headers: &[&str]) -> (String, String) {
        http(self.admin.as_ref().unwrap(), request, headers)
    }
}
