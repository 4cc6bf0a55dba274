//! Child processes.

use std::fs::{self, File};
use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::time::Duration;
use std::{env, io};

use rustix::process::{Pid, Signal, kill_process};

use crate::wait::{TIMEOUT, poll};

/// A child process that is killed when this is dropped.
#[derive(Debug)]
pub struct Process(Child);

/// Why a process did not become ready.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// It could not be spawned or observed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// It exited first.
    #[error("it ended with {0}")]
    Ended(ExitStatus),
    /// It was still not ready after [`TIMEOUT`].
    #[error("it did not listen within {TIMEOUT:?}")]
    Silent,
}

impl Process {
    /// Starts the command.
    pub fn spawn(command: &mut Command) -> io::Result<Process> {
        command.spawn().map(Process)
    }

    /// Polls until `probe` returns a value, or the process exits.
    pub fn ready<T>(&mut self, mut probe: impl FnMut() -> Option<T>) -> Result<T, StartError> {
        let probe = || match self.0.try_wait() {
            Ok(ended) => probe().map(Ok).or(ended.map(|status| Err(StartError::Ended(status)))),
            Err(error) => Some(Err(error.into())),
        };
        poll(TIMEOUT, Duration::from_millis(2), probe).unwrap_or(Err(StartError::Silent))
    }

    /// Sends it a signal.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        Ok(kill_process(Pid::from_child(&self.0), signal)?)
    }

    /// Sends SIGKILL and waits for the exit. Nothing happens if it has ended.
    pub fn end(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

impl Deref for Process {
    type Target = Child;

    fn deref(&self) -> &Child {
        &self.0
    }
}

impl DerefMut for Process {
    fn deref_mut(&mut self) -> &mut Child {
        &mut self.0
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.end();
    }
}

/// The path of a program that a test needs.
///
/// # Panics
///
/// If the program is missing. The message names the Debian package to install.
#[track_caller]
pub fn installed(program: &str, package: &str) -> PathBuf {
    let path = env::var_os("PATH").unwrap_or_default();
    let places = env::split_paths(&path).chain(["/usr/sbin".into()]);
    let Some(found) = places.map(|place| place.join(program)).find(|file| file.exists()) else {
        panic!("this test needs {program}: install the Debian package {package}")
    };
    found
}

/// Opens a child's log file for appending.
pub fn open_log(path: &Path) -> io::Result<File> {
    File::options().create(true).append(true).open(path)
}

/// The resident memory of a process.
pub fn resident_bytes(pid: u32) -> io::Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.and_then(|line| line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok());
    kib.map(|kib| kib << 10).ok_or_else(|| io::Error::other("no VmRSS in its status"))
}
