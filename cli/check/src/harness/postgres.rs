//! A PostgreSQL server on a Unix socket, which can be crashed and restarted.

use std::os::unix::fs::chown;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use seriatim_kv::{Durability, PostgresStore, StoreError};

use super::server::open_log;
use crate::error::{CheckError, doing};

/// PostgreSQL refuses to run as root, so root runs it as this user.
const NOBODY: u32 = 65_534;
/// Runs the server until standard input closes, however this process ends. SIGKILL would orphan the server's own children;
/// SIGQUIT ends them all without a checkpoint.
const SUPERVISE: &str = r#"
    [ -d data ] || "$0/initdb" -D data -U seriatim -A trust -E UTF8 --no-locale --no-sync || exit
    "$0/postgres" -D data -k "$PWD" -c listen_addresses= -c max_connections=300 -c shared_buffers=16MB &
    read -r _; kill -QUIT $!; wait"#;
const START_TIMEOUT: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(20);

/// One server, across restarts.
pub struct Postgres {
    programs: PathBuf,
    /// Outside the run's directory, which its user may be unable to enter.
    directory: tempfile::TempDir,
    log: PathBuf,
    supervisor: Option<Child>,
}

impl Postgres {
    pub fn start(log: PathBuf) -> Result<Postgres, CheckError> {
        let programs =
            programs().ok_or(CheckError::Impossible("cannot find initdb and postgres: install PostgreSQL"))?;
        let directory = tempfile::tempdir().map_err(doing("create a directory for a store"))?;
        let mut server = Postgres { programs, directory, log, supervisor: None };
        server.restart()?;
        Ok(server)
    }

    /// Crashes it, if it runs, and starts it again on the same data.
    pub fn restart(&mut self) -> Result<(), CheckError> {
        self.stop();
        let mut command = Command::new("sh");
        command.args(["-c", SUPERVISE]).arg(&self.programs).current_dir(&self.directory).process_group(0);
        command.stdin(Stdio::piped()).stdout(open_log(&self.log)?).stderr(open_log(&self.log)?);
        if rustix::process::geteuid().is_root() {
            chown(&self.directory, Some(NOBODY), Some(NOBODY)).map_err(doing("give PostgreSQL its directory"))?;
            command.uid(NOBODY).gid(NOBODY);
        }
        self.supervisor = Some(command.spawn().map_err(doing("start PostgreSQL"))?);
        let give_up = Instant::now() + START_TIMEOUT;
        while self.store().is_err() {
            if Instant::now() >= give_up {
                return Err(CheckError::Inconclusive("PostgreSQL does not answer; see its log in the run's directory"));
            }
            thread::sleep(PAUSE);
        }
        Ok(())
    }

    pub fn store(&self) -> Result<PostgresStore, StoreError> {
        let host = self.directory.path().to_string_lossy().replace('/', "%2F");
        PostgresStore::connect(&format!("postgres://seriatim@{host}/postgres"), Durability::Sync)
    }

    fn stop(&mut self) {
        // The wait first closes the pipe. It fails only if the process is gone.
        let _ = self.supervisor.take().map(|mut supervisor| supervisor.wait());
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.stop();
    }
}

/// The directory of the server's programs. Debian keeps them outside the path, by version.
fn programs() -> Option<PathBuf> {
    let path = env::var_os("PATH").unwrap_or_default();
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let mut places = env::split_paths(&path).chain(versions.map(|version| version.path().join("bin")));
    places.find(|place| place.join("initdb").exists() && place.join("postgres").exists())
}
