//! Starts the three servers with the same invalid transactions, each with its load generator.

use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};
use std::{fs, io};

use seriatim_load::error::Error;
use tempfile::TempDir;

use super::Options;
use crate::local_server::{scratch, scratch_in};
use crate::peers::child::{self, Running as Child, failed};
use crate::peers::generator::{Generator, JAVA};
use crate::peers::java::TEPHRA;

const SERIATIM: &str = "seriatim";
/// The directory for a server's log, in its working directory.
const DATA: &str = "data";

#[derive(Clone, Copy)]
pub(super) enum Server {
    Tephra,
    OnDisk,
    OnTmpfs,
}

impl Server {
    pub fn label(self) -> &'static str {
        match self {
            Server::Tephra => "Tephra, log never synced",
            Server::OnDisk => "Seriatim, synced to disk",
            Server::OnTmpfs => "Seriatim, tmpfs, not durable",
        }
    }

    /// Adds the side's label to an error.
    pub fn failed(self, error: Error) -> Error {
        Error::Bar { id: self.label(), source: Box::new(error) }
    }

    fn start(self, options: &Options, snapshot: Option<&Path>) -> Result<Generator, Error> {
        let server = match self {
            Server::Tephra => start_tephra(snapshot),
            Server::OnDisk => start_seriatim(options, Path::new("."), snapshot),
            Server::OnTmpfs => start_seriatim(options, &options.tmpfs, snapshot),
        };
        TEPHRA.start_generator(server?)
    }
}

/// Starts all sides. Tephra is the first.
pub(super) fn start(options: &Options, invalid: u64) -> Result<Vec<(Server, Generator)>, Error> {
    check_file_systems(&options.tmpfs).map_err(|source| Error::Io { what: "check the directories", source })?;
    let directory = scratch()?;
    let snapshot = (invalid > 0).then(|| write_snapshot(&directory, invalid)).transpose()?;
    let sides = [Server::Tephra, Server::OnDisk, Server::OnTmpfs].into_iter().map(|server| {
        let generator = server.start(options, snapshot.as_deref()).map_err(|error| server.failed(error))?;
        Ok((server, generator))
    });
    sides.collect()
}

/// Refuses directories that would make the labels untrue.
fn check_file_systems(tmpfs: &Path) -> io::Result<()> {
    let is_tmpfs = |path: &Path| rustix::fs::statfs(path).is_ok_and(|system| system.f_type == libc::TMPFS_MAGIC);
    if is_tmpfs(Path::new(".")) {
        return Err(io::Error::other("the working directory is on tmpfs; run from a directory on disk"));
    }
    if !is_tmpfs(tmpfs) {
        return Err(io::Error::other(format!("{} is not on tmpfs; name another with --tmpfs", tmpfs.display())));
    }
    Ok(())
}

/// Writes a snapshot under the name that Tephra looks for, and returns its path.
fn write_snapshot(directory: &TempDir, invalid: u64) -> Result<PathBuf, Error> {
    let now_ms = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis();
    let file = directory.path().join(format!("snapshot.{now_ms}"));
    let mut command = TEPHRA.command("seriatim.peers.TephraSnapshot")?;
    child::run(JAVA, command.arg(&file).args([now_ms.to_string(), invalid.to_string()]))?;
    Ok(file)
}

fn start_tephra(snapshot: Option<&Path>) -> Result<Child, Error> {
    TEPHRA.start_server(DATA, |directory| {
        let Some(snapshot) = snapshot else { return Ok(()) };
        let data = directory.join(DATA);
        let copy = data.join(snapshot.file_name().expect("it is a file"));
        let copied = fs::create_dir(data).and_then(|()| fs::copy(snapshot, copy));
        copied.map(drop).map_err(|source| Error::Io { what: "copy the snapshot", source })
    })
}

fn start_seriatim(options: &Options, parent: &Path, snapshot: Option<&Path>) -> Result<Child, Error> {
    // The server runs in another directory, where a relative path would not hold.
    let program = options.seriatim.canonicalize();
    let program = program.map_err(|error| failed(SERIATIM, format!("{}: {error}", options.seriatim.display())))?;
    let prepare = |directory: &Path, [port]: [u16; 1]| {
        let data = directory.join(DATA);
        if let Some(snapshot) = snapshot {
            let mut import = child::command(&program);
            child::run(SERIATIM, import.args(["tephra", "import"]).arg(snapshot).arg("--data").arg(&data))?;
        }
        let mut serve = child::command(&program);
        serve.args(["serve", "--listen", "127.0.0.1:0", "--admin", "off", "--tephra", &format!("127.0.0.1:{port}")]);
        serve.arg("--data").arg(data).args(&options.server_flags);
        Ok(serve)
    };
    Child::start_in(SERIATIM, || scratch_in(parent), prepare)
}
