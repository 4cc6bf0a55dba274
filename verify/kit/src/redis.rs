//! The launcher of Redis.

use std::env;
use std::io::{self, BufRead, BufReader, Read, Write};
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

    /// Settings with which it syncs that file once a second.
    pub const EVERY_SECOND: &str = "--appendonly yes --appendfsync everysec";
    /// The environment variable that names another program than [`Redis::PROGRAM`], such as a newer Redis or Valkey.
    pub const VARIABLE: &str = "SERIATIM_REDIS_SERVER";

    /// The program in [`Redis::VARIABLE`], or else [`Redis::PROGRAM`].
    pub fn program() -> String {
        env::var(Redis::VARIABLE).ok().filter(|path| !path.is_empty()).unwrap_or_else(|| Redis::PROGRAM.into())
    }

    /// Whether [`Redis::program`] has `WAITAOF`, which came with Redis 7.2.
    pub fn has_waitaof() -> bool {
        let version = || {
            let said = String::from_utf8(Command::new(Redis::program()).arg("--version").output().ok()?.stdout).ok()?;
            let mut numbers = said.split_once(" v=")?.1.split('.').map(str::parse::<u32>);
            Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
        };
        version() >= Some((7, 2))
    }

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
        self.ask(words).map(drop)
    }

    /// Runs a command, and returns its reply: a string, a number or a status. Nil is empty.
    pub fn ask(&self, words: &[&str]) -> io::Result<String> {
        run(&self.socket, words)
    }

    pub(crate) fn socket(&self) -> &Path {
        &self.socket
    }
}

fn launch(command: &mut Command, socket: &Path) -> Result<Process, StartError> {
    let mut process = Process::spawn(command)?;
    process.ready(|| run(socket, &["PING"]).ok())?;
    Ok(process)
}

fn run(socket: &Path, words: &[&str]) -> io::Result<String> {
    let (mut socket, mut reply) = (UnixStream::connect(socket)?, String::new());
    writeln!(socket, "{}", words.iter().map(|word| format!("\"{word}\" ")).collect::<String>())?;
    let mut socket = BufReader::new(socket);
    socket.read_line(&mut reply)?;
    match reply.trim_end().split_at_checked(1) {
        None | Some(("-", _)) => Err(io::Error::other(reply)),
        Some(("$", length)) => {
            let mut bytes = vec![0; length.parse().unwrap_or(0)];
            socket.read_exact(&mut bytes).map(|()| String::from_utf8_lossy(&bytes).into_owned())
        }
        Some((_, line)) => Ok(line.to_owned()),
    }
}
