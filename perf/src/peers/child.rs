//! Runs another system on a free port in a temporary directory. The child dies with this process.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::net::TcpStream;
use std::path::Path;
use std::process::{Command, Stdio};

use seriatim_kit::{Port, Process};
use seriatim_load::error::Error;
use tempfile::TempDir;

use crate::local_server::scratch;

/// Where a program's standard error goes. A pipe that nobody reads would block the program once it is full.
const STDERR: &str = "stderr";

/// A command whose process is killed when the calling thread ends, even by a signal.
pub fn command(program: impl AsRef<OsStr>) -> Command {
    let mut command = Command::new("setpriv");
    command.args(["--pdeathsig", "KILL", "--"]).arg(program);
    command
}

/// Runs a command to its end. If it fails, the error has its standard error.
pub fn run(program: &'static str, command: &mut Command) -> Result<(), Error> {
    let output = command.stdin(Stdio::null()).output().map_err(|error| failed(program, error))?;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr);
    Err(failed(program, format!("it ended with {}: {}", output.status, said.trim())))
}

/// A program's failure.
pub fn failed(program: &'static str, error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    Error::Program { program, source: io::Error::other(error) }
}

/// The first line of `program --version`; [`Error::NotInstalled`] if there is no such program.
pub fn version(program: &'static str, package: &'static str) -> Result<String, Error> {
    version_at(Path::new(program), program, package)
}

/// As [`version`], for a program that is not on the path.
pub fn version_at(file: &Path, program: &'static str, package: &'static str) -> Result<String, Error> {
    let output = match Command::new(file).arg("--version").stdin(Stdio::null()).output() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Err(Error::NotInstalled { program, package }),
        output => output.map_err(|source| Error::Program { program, source })?,
    };
    let text = String::from_utf8_lossy(&output.stdout);
    Ok(text.lines().next().unwrap_or(program).trim().to_owned())
}

/// A running process and its directory.
pub struct Running {
    process: Process,
    /// Where it listens on loopback.
    pub port: u16,
    /// Its working directory, which is removed after the process has ended.
    pub directory: TempDir,
}

impl Running {
    /// Starts a program, with `arguments` built from a directory and `PORTS` free ports. Waits until the first port
    /// accepts connections.
    pub fn start<const PORTS: usize>(
        program: &'static str,
        arguments: impl Fn(&Path, [u16; PORTS]) -> Vec<String>,
    ) -> Result<Running, Error> {
        Running::start_in(program, scratch, |directory, ports| {
            let mut command = command(program);
            command.args(arguments(directory, ports));
            Ok(command)
        })
    }

    /// As [`Running::start`], in a directory from `new_directory`. `prepare` may fill it, and returns the command.
    pub fn start_in<const PORTS: usize>(
        program: &'static str,
        new_directory: impl Fn() -> Result<TempDir, Error>,
        prepare: impl Fn(&Path, [u16; PORTS]) -> Result<Command, Error>,
    ) -> Result<Running, Error> {
        let failed = |source| Error::Program { program, source };
        let (directory, mut ports) = (new_directory()?, [0; PORTS]);
        let path = directory.path().canonicalize().map_err(failed)?;
        for port in &mut ports {
            *port = Port::reserve().map_err(failed)?.keep().port();
        }
        let stderr = File::create(path.join(STDERR)).map_err(failed)?;
        let mut command = prepare(&path, ports)?;
        command.current_dir(&path).stdin(Stdio::null()).stdout(Stdio::null()).stderr(stderr);
        let mut process = Process::spawn(&mut command).map_err(failed)?;
        if let Err(error) = process.ready(|| TcpStream::connect(("127.0.0.1", ports[0])).ok()) {
            let output = fs::read_to_string(path.join(STDERR)).map_err(failed)?;
            return Err(failed(io::Error::other(format!("{error}: {}", output.trim()))));
        }
        Ok(Running { process, port: ports[0], directory })
    }

    pub fn pid(&self) -> u32 {
        self.process.id()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_program_is_reported_as_not_installed() {
        let said = version("no-such-program-as-this", "none").unwrap_err();
        assert!(matches!(said, Error::NotInstalled { .. }), "{said}");
    }

    #[test]
    fn early_exit_is_an_error_with_the_programs_output() {
        let started = Running::start("cat", |_, [_]: [u16; 1]| vec!["/no/such/file".to_owned()]);
        let Err(Error::Program { program: "cat", source }) = started else { panic!("it should not have started") };
        assert!(source.to_string().contains("/no/such/file"), "{source}");
    }
}
