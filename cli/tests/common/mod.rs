//! A real server for tests of the commands.
// Not every test binary uses every helper.
#![allow(dead_code)]

use std::process::{Child, Command, Output, Stdio};
use std::time::{Duration, Instant};

use serde_json::Value;
use seriatim_client::{Client, ClientOptions};

/// Polls for an event in another process. Fails after 60 s with `what`.
pub fn until<T>(what: &str, mut poll: impl FnMut() -> Option<T>) -> T {
    let give_up = Instant::now() + Duration::from_secs(60);
    loop {
        if let Some(found) = poll() {
            return found;
        }
        assert!(Instant::now() < give_up, "not yet: {what}");
        // Busy polling would take CPU time from that process.
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// A server process, killed when dropped.
pub struct Served {
    child: Child,
    pub address: String,
    /// Address of the admin port.
    pub admin: Option<String>,
    /// Peer address, in a cluster.
    pub peers: Option<String>,
    directory: Option<tempfile::TempDir>,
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
        let ports = directory.path().join("ports");
        command.args(["serve", "-o", "json", "--ports-file"]).arg(&ports);
        if !arguments.contains(&"--listen") {
            command.args(["--listen", "127.0.0.1:0"]);
        }
        command.arg("--data").arg(directory.path().join("data")).args(arguments).stdout(Stdio::piped());
        let mut child = command.spawn().unwrap();
        // The server prints its start message once it listens.
        let mut hello = String::new();
        std::io::BufRead::read_line(&mut std::io::BufReader::new(child.stdout.take().unwrap()), &mut hello).unwrap();
        let ports: Value = serde_json::from_slice(&std::fs::read(ports).unwrap()).unwrap();
        let address_of = |key: &str| ports[key].as_str().map(str::to_owned);
        let (address, admin, peers) = (address_of("client").unwrap(), address_of("admin"), address_of("peers"));
        Served { child, address, admin, peers, directory: Some(directory) }
    }

    pub fn connect(&self) -> Client {
        Client::connect(self.address.as_str(), ClientOptions::default()).unwrap()
    }

    /// Its data directory.
    pub fn data(&self) -> std::path::PathBuf {
        self.directory.as_ref().unwrap().path().join("data")
    }

    /// Sends it a signal, by its name.
    pub fn signal(&self, name: &str) {
        let sent = Command::new("kill").args(["-s", name, &self.child.id().to_string()]).status().unwrap();
        assert!(sent.success());
    }

    /// Resident memory of the process.
    pub fn resident_bytes(&self) -> u64 {
        let status = std::fs::read_to_string(format!("/proc/{}/status", self.child.id())).unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
        line.trim().trim_end_matches(" kB").parse::<u64>().unwrap() << 10
    }

    /// Kills it; the directory is left as it is.
    pub fn kill(mut self) -> tempfile::TempDir {
        self.directory.take().unwrap()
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

impl Drop for Served {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
