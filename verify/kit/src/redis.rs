//! The launcher of Redis.

use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::process::{Process, StartError, open_log};

/// A Redis server without RDB snapshots, across restarts. It listens on the Unix socket `redis` in its directory.
pub struct Redis {
    command: Command,
    socket: PathBuf,
    process: Process,
}

impl Redis {
    /// Name of both the program and its Debian package.
    pub const PROGRAM: &str = "redis-server";
    /// Settings with which it syncs its append-only file before each reply.
    pub const SYNCED: &str = "--appendonly yes --appendfsync always";

    /// Starts a server and waits until it answers. `command` runs [`Redis::PROGRAM`], directly or through a wrapper.
    pub fn start(mut command: Command, directory: &Path, settings: &str) -> Result<Redis, StartError> {
        let log = open_log(&directory.join("redis.log"))?;
        command.args(["--port", "0", "--bind", "127.0.0.1", "--save", "", "--unixsocket", "redis", "--dir"]);
        command.arg(directory).args(settings.split_whitespace()).stdout(log.try_clone()?).stderr(log);
        let socket = directory.join("redis");
        Ok(Redis { process: launch(&mut command, &socket)?, command, socket })
    }

    /// Kills it with SIGKILL.
    pub fn kill(&mut self) {
        self.process.end();
    }

    /// Kills it, if it runs, and starts it again on the same data.
    pub fn restart(&mut self) -> Result<(), StartError> {
        self.kill();
        self.process = launch(&mut self.command, &self.socket)?;
        Ok(())
    }

    /// Its URL.
    pub fn address(&self) -> String {
        format!("redis+unix://{}", self.socket.display())
    }

    /// Runs a command whose reply is one line.
    pub fn run(&self, words: &[&str]) -> io::Result<()> {
        run(&self.socket, words)
    }
}

fn launch(command: &mut Command, socket: &Path) -> Result<Process, StartError> {
    let mut process = Process::spawn(command)?;
    process.ready(|| run(socket, &["PING"]).ok())?;
    Ok(process)
}

fn run(socket: &Path, words: &[&str]) -> io::Result<()> {
    let (mut socket, mut reply) = (UnixStream::connect(socket)?, String::new());
    writeln!(socket, "{}", words.iter().map(|word| format!("\"{word}\" ")).collect::<String>())?;
    BufReader::new(socket).read_line(&mut reply)?;
    if reply.is_empty() || reply.starts_with('-') { Err(io::Error::other(reply)) } else { Ok(()) }
}
