//! A server on a thread of this process, for benchmarks.

use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

use seriatim_client::Address;
use seriatim_load::error::Error;
use seriatim_load::load::{Commits, Load};
use seriatim_load::report::Report;
use seriatim_load::server_driver::{drive_server, drive_server_with};
use seriatim_load::watch::Moment;
use seriatim_net::{Failure, Server, ServerOptions, Stop, StorageKind};
use seriatim_wal::Storage;
use tempfile::TempDir;

use crate::benchmarks::in_process::server_options;

/// A durable server on a free port, in a temporary directory. It ends when this is dropped.
pub(crate) struct LocalServer {
    pub address: Address,
    pub directory: TempDir,
    stop: Stop,
    thread: Option<JoinHandle<Result<(), Failure>>>,
}

impl LocalServer {
    /// A server that writes its log to files.
    pub fn start() -> Result<LocalServer, Error> {
        let directory = scratch()?;
        let server = Server::start(options(&directory))?;
        Ok(LocalServer::run(server, directory))
    }

    /// As [`LocalServer::start`], with this many deciding threads.
    pub fn with_threads(threads: usize) -> Result<LocalServer, Error> {
        let directory = scratch()?;
        let mut server = Server::start(options(&directory))?;
        server.set_threads(threads);
        Ok(LocalServer::run(server, directory))
    }

    /// Starts a server over custom storage. `storage` receives the path of a directory that does not exist yet.
    pub fn over<S: Storage + 'static>(storage: impl FnOnce(&Path) -> S) -> Result<LocalServer, Error> {
        let directory = scratch()?;
        let server = Server::start_over(Box::new(storage(&data(&directory))), options(&directory))?;
        Ok(LocalServer::run(server, directory))
    }

    fn run(server: Server, directory: TempDir) -> LocalServer {
        let (address, stop) = (Address::from(server.address()), server.stop_handle());
        // The name identifies the server in profiles.
        let thread = std::thread::Builder::new().name("server".to_owned()).spawn(move || server.run());
        LocalServer { address, directory, stop, thread: Some(thread.expect("a thread can be spawned")) }
    }

    pub fn drive(&self, load: &Load) -> Result<Report, Error> {
        self.drive_watched(load, &mut |_| {})
    }

    pub fn drive_with(&self, load: &Load, commits: Commits) -> Result<Report, Error> {
        drive_server_with(load, &self.address, commits, &mut |_| {}).map_err(|failed| failed.error)
    }

    pub fn drive_watched(&self, load: &Load, watch: &mut dyn FnMut(&Moment)) -> Result<Report, Error> {
        drive_server(load, &self.address, watch).map_err(|failed| failed.error)
    }
}

impl Drop for LocalServer {
    fn drop(&mut self) {
        self.stop.stop();
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// On a free port of the loopback.
fn options(directory: &TempDir) -> ServerOptions {
    let mut options = ServerOptions::new(StorageKind::Disk(data(directory)));
    options.pipeline = server_options();
    options
}

fn data(directory: &TempDir) -> PathBuf {
    directory.path().join("data")
}

/// A temporary directory in the working directory, since the system's temporary directory may be in memory.
pub(crate) fn scratch() -> Result<TempDir, Error> {
    scratch_in(Path::new("."))
}

/// A temporary directory in `parent`.
pub(crate) fn scratch_in(parent: &Path) -> Result<TempDir, Error> {
    let made = tempfile::Builder::new().prefix("seriatim-perf-").tempdir_in(parent);
    made.map_err(|source| Error::Io { what: "make a directory for the log", source })
}
