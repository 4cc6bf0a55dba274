//! A Redis server on a Unix socket, which can be killed and restarted.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use seriatim_kv::{Durability, RedisStore, StoreError};

use super::child_process::{ChildProcess, Restrictions};
use super::server::open_log;
use crate::error::{CheckError, doing};

/// Name of both the program and its Debian package.
const REDIS: &str = "redis-server";
const START_TIMEOUT: Duration = Duration::from_secs(60);
const PAUSE: Duration = Duration::from_millis(20);

/// One Redis server, across restarts.
pub struct Redis {
    directory: PathBuf,
    process: Option<ChildProcess>,
}

impl Redis {
    pub fn start(directory: PathBuf) -> Result<Redis, CheckError> {
        fs::create_dir(&directory).map_err(doing("create a directory for a store"))?;
        let mut server = Redis { directory, process: None };
        server.restart()?;
        Ok(server)
    }

    /// Kills it, if it runs, and starts it again on the same data.
    pub fn restart(&mut self) -> Result<(), CheckError> {
        self.process = None;
        let (output, errors) = (self.log()?, self.log()?);
        let directory = self.directory.to_string_lossy();
        // Sync the append-only file before each reply, and take no RDB snapshots.
        let settings =
            ["--port", "0", "--unixsocket", "socket", "--dir", &directory, "--save", "", "--appendonly", "yes"];
        let settings = settings.into_iter().chain(["--appendfsync", "always"]);
        let restrictions = Restrictions { program: Some(REDIS), ..Restrictions::default() };
        let started =
            ChildProcess::start_restricted(restrictions, settings, |command| command.stdout(output).stderr(errors));
        self.process = Some(started.map_err(doing("start redis-server"))?);
        let give_up = Instant::now() + START_TIMEOUT;
        while self.store().is_err() {
            if Instant::now() >= give_up {
                return Err(CheckError::Inconclusive(
                    "a Redis server does not answer: is the package redis-server installed?",
                ));
            }
            thread::sleep(PAUSE);
        }
        Ok(())
    }

    fn log(&self) -> Result<File, CheckError> {
        open_log(&self.directory.join("log"))
    }

    /// Runs a command whose reply is one line.
    pub fn run(&self, words: &[&str]) -> Result<(), CheckError> {
        let run = || {
            let (mut socket, mut reply) = (UnixStream::connect(self.directory.join("socket"))?, String::new());
            writeln!(socket, "{}", words.iter().map(|word| format!("\"{word}\" ")).collect::<String>())?;
            BufReader::new(socket).read_line(&mut reply)?;
            if reply.is_empty() || reply.starts_with('-') { Err(io::Error::other(reply)) } else { Ok(()) }
        };
        run().map_err(doing("run a Redis command"))
    }

    pub fn address(&self) -> String {
        format!("redis+unix://{}", self.directory.join("socket").display())
    }

    pub fn store(&self) -> Result<RedisStore, StoreError> {
        RedisStore::connect(&self.address(), Durability::Sync)
    }
}
