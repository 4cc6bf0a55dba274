//! A real server for tests of the commands.
// Not every test binary uses every helper.
#![allow(dead_code)]

use std::process::{Command, Output, Stdio};

use serde_json::Value;
use seriatim_client::{Client, ClientOptions};
use seriatim_kit::{Ports, Process, Signal};

/// Runs a command with JSON output and prints all that it wrote. Returns its exit code, and its report or null.
pub fn report(line: &str, more: &[&str]) -> (i32, Value) {
    let mut command = Command::new(env!("CARGO_BIN_EXE_seriatim"));
    let Output { status, stdout, stderr } =
        command.args(line.split(' ')).args(["-o", "json"]).args(more).output().unwrap();
    let (out, err) = (String::from_utf8_lossy(&stdout), String::from_utf8_lossy(&stderr));
    println!("{line} {more:?}: {status}\n{err}{out}");
    (status.code().unwrap(), serde_json::from_str(&out).unwrap_or_default())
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
        let mut command = Command::new(env!("CARGO_BIN_EXE_seriatim"));
        command.stderr(stderr);
        Served::start_by(command, directory, arguments)
    }

    /// Like [`Served::start_in`], with the environment and the stderr of `command`.
    pub fn start_by(mut command: Command, directory: tempfile::TempDir, arguments: &[&str]) -> Served {
        command.args(["serve", "-o", "json"]).stdout(Stdio::null());
        if !arguments.contains(&"--listen") {
            command.args(["--listen", "127.0.0.1:0"]);
        }
        command.arg("--data").arg(directory.path().join("data")).args(arguments);
        let (process, Ports { client, admin, peers }) =
            seriatim_kit::serve(&mut command, &directory.path().join("ports")).unwrap();
        Served { process, address: client, admin, peers, directory }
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
    pub fn ask(&self, arguments: &[&str]) -> (i32, Output) {
        let mut command = Command::new(env!("CARGO_BIN_EXE_seriatim"));
        let output = command.args(arguments).args(["--addr", &self.address]).output().unwrap();
        (output.status.code().unwrap(), output)
    }

    pub fn json(&self, arguments: &[&str]) -> (i32, Value) {
        let (code, output) = self.ask(&[arguments, &["-o", "json"]].concat());
        (code, serde_json::from_slice(&output.stdout).unwrap())
    }
}
