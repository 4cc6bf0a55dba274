//! The launcher of Redis.

use std::env;
use std::io::{self, BufRead, BufReader, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::Signal;

use crate::certificates::Certificates;
use crate::process::{Process, StartError, installed, open_log};

/// A Redis server without RDB snapshots, across restarts. It listens on the Unix socket `redis` in its directory.
pub struct Redis {
    command: Command,
    socket: PathBuf,
    /// The value of `--requirepass` in its settings.
    password: Option<String>,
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

    /// The command with which a test runs [`Redis::program`]. Panics as [`installed`] does.
    #[track_caller]
    pub fn command() -> Command {
        Command::new(installed(&Redis::program(), Redis::PROGRAM))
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
        let password = settings.split_whitespace().skip_while(|word| *word != "--requirepass").nth(1).map(String::from);
        Ok(Redis { process: launch(&mut command, &socket, password.as_deref())?, command, socket, password })
    }

    /// Settings with which it listens on a port with TLS, asks clients for their certificates, and uses TLS with other servers.
    pub fn tls_settings(certificates: &Certificates, port: u16) -> String {
        let (ca, (certificate, key)) = (certificates.ca(), certificates.server());
        let [ca, certificate, key] = [&ca, &certificate, &key].map(|file| file.display());
        format!(
            "--tls-port {port} --tls-ca-cert-file {ca} --tls-cert-file {certificate} --tls-key-file {key} \
             --tls-replication yes --tls-cluster yes"
        )
    }

    /// The options of an address for such a server.
    pub fn tls_options(certificates: &Certificates) -> String {
        let (ca, (certificate, key)) = (certificates.ca(), certificates.client());
        format!("ssl_ca_certs={}&ssl_certfile={}&ssl_keyfile={}", ca.display(), certificate.display(), key.display())
    }

    /// Sends it a signal.
    pub fn signal(&self, signal: Signal) -> io::Result<()> {
        self.process.signal(signal)
    }

    /// Kills it with SIGKILL.
    pub fn kill(&mut self) {
        self.process.end();
    }

    /// Kills it, if it runs, and starts it again on the same data.
    pub fn restart(&mut self) -> Result<(), StartError> {
        self.kill();
        self.process = launch(&mut self.command, &self.socket, self.password.as_deref())?;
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

    /// Runs a command, and returns its reply: a string, a number or a status, or a line for each in a list. Nil is empty.
    /// A replica in a cluster answers reads.
    pub fn ask(&self, words: &[&str]) -> io::Result<String> {
        run(&self.socket, self.password.as_deref(), words)
    }

    pub(crate) fn socket(&self) -> &Path {
        &self.socket
    }
}

fn launch(command: &mut Command, socket: &Path, password: Option<&str>) -> Result<Process, StartError> {
    let mut process = Process::spawn(command)?;
    process.ready(|| run(socket, password, &["PING"]).ok())?;
    Ok(process)
}

fn run(socket: &Path, password: Option<&str>, words: &[&str]) -> io::Result<String> {
    let mut socket = UnixStream::connect(socket)?;
    let first = password.map_or("READONLY".into(), |password| format!("AUTH {password}"));
    socket.write_all(
        format!("{first}\n{}\n", words.iter().map(|word| format!("\"{word}\" ")).collect::<String>()).as_bytes(),
    )?;
    let mut socket = BufReader::new(socket);
    // Only a cluster knows `READONLY`.
    socket.skip_until(b'\n')?;
    read_reply(&mut socket)
}

fn read_reply(socket: &mut impl BufRead) -> io::Result<String> {
    let mut reply = String::new();
    socket.read_line(&mut reply)?;
    match reply.trim_end().split_at_checked(1) {
        None | Some(("-", _)) => Err(io::Error::other(reply)),
        Some(("$", length)) => {
            let Ok(length) = length.parse::<usize>() else { return Ok(String::new()) };
            let mut bytes = vec![0; length + 2];
            socket.read_exact(&mut bytes).map(|()| String::from_utf8_lossy(&bytes[..length]).into_owned())
        }
        Some(("*", count)) => {
            let items = (0..count.parse().unwrap_or(0)).map(|_| read_reply(socket));
            Ok(items.collect::<io::Result<Vec<_>>>()?.join("\n"))
        }
        Some((_, line)) => Ok(line.to_owned()),
    }
}
