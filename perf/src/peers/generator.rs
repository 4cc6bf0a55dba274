//! A load generator in a JVM, and the server that it drives. `Round.java` describes the lines that it reads and writes.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use seriatim_kit::Process;
use seriatim_load::cpu;
use seriatim_load::error::Error;
use tempfile::NamedTempFile;

use super::child::{Running as Child, failed};
use super::{EMPTY_ROUND, KEYS, Measured, Shape, WRITES};

pub(super) const JAVA: &str = "java";

/// Both processes end when this is dropped.
pub(super) struct Generator {
    process: Process,
    /// `None` if the system runs in the generator's process.
    server: Option<Child>,
    stderr: NamedTempFile,
    requests: ChildStdin,
    replies: BufReader<ChildStdout>,
}

/// The measured part of a round.
#[derive(Clone, Copy, Debug)]
pub(super) struct Window {
    pub length: Duration,
    pub commits: u64,
    pub p50_ns: u64,
    pub p99_ns: u64,
    pub server_cpu: Duration,
    pub client_cpu: Duration,
}

impl Window {
    /// Rate and latencies; an error if nothing committed.
    pub fn measured(&self) -> Result<Measured, Error> {
        if self.commits == 0 {
            return Err(failed(JAVA, EMPTY_ROUND));
        }
        Ok(Measured {
            per_s: self.commits as f64 / self.length.as_secs_f64(),
            p50_us: self.p50_ns as f64 / 1e3,
            p99_us: self.p99_ns as f64 / 1e3,
        })
    }
}

impl Generator {
    /// Runs `command` with the server's port as its last argument.
    pub fn start(mut command: Command, server: Option<Child>) -> Result<Generator, Error> {
        if let Some(server) = &server {
            command.arg(server.port.to_string()).current_dir(server.directory.path());
        }
        let stderr = NamedTempFile::with_prefix_in("seriatim-perf-", ".").map_err(|error| failed(JAVA, error))?;
        command.stderr(stderr.reopen().map_err(|error| failed(JAVA, error))?);
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut process = Process::spawn(&mut command).map_err(|error| failed(JAVA, error))?;
        let requests = process.stdin.take().expect("it is piped");
        let replies = BufReader::new(process.stdout.take().expect("it is piped"));
        Ok(Generator { process, server, stderr, requests, replies })
    }

    /// Runs the load for `warm_up`, and without a pause for the measured `length`.
    pub fn run(&mut self, shape: Shape, warm_up: Duration, length: Duration) -> Result<Window, Error> {
        let Shape { connections, depth } = shape;
        self.send(&format!("{connections} {depth} {} {} {WRITES} {KEYS}", warm_up.as_nanos(), length.as_nanos()))?;
        let (server_before, client_before) = self.cpu_at("from")?;
        let (server_after, client_after) = self.cpu_at("until")?;
        let [commits, p50_ns, p99_ns] = self.receive(numbers)?;
        let (server_cpu, client_cpu) = (server_after - server_before, client_after - client_before);
        Ok(Window { length, commits, p50_ns, p99_ns, server_cpu, client_cpu })
    }

    /// Sends a request other than a round, and returns the numbers of its reply.
    pub fn ask<const N: usize>(&mut self, request: &str) -> Result<[u64; N], Error> {
        self.send(request)?;
        self.receive(numbers)
    }

    /// Waits for the line `mark`, and returns the CPU time that the server and the generator have used so far.
    fn cpu_at(&mut self, mark: &str) -> Result<(Duration, Duration), Error> {
        self.receive(|line| (line.trim_end() == mark).then_some(()))?;
        let server = self.server.as_ref().and_then(|server| cpu::of_process(server.pid()));
        let times = server.zip(cpu::of_process(self.process.id()));
        times.ok_or_else(|| failed(JAVA, "cannot read CPU times from /proc"))
    }

    fn send(&mut self, request: &str) -> Result<(), Error> {
        writeln!(self.requests, "{request}").map_err(|_| self.failure(""))
    }

    fn receive<T>(&mut self, parse: impl Fn(&str) -> Option<T>) -> Result<T, Error> {
        let mut line = String::new();
        self.replies.read_line(&mut line).ok().and_then(|_| parse(&line)).ok_or_else(|| self.failure(&line))
    }

    fn failure(&self, reply: &str) -> Error {
        let said = fs::read_to_string(&self.stderr).unwrap_or_default();
        // The frames of a stack trace would bury its messages.
        let said: Vec<&str> = reply.lines().chain(said.lines()).filter(|line| !line.starts_with('\t')).collect();
        failed(JAVA, format!("the load generator failed: {}", said[said.len().saturating_sub(5)..].join("; ")))
    }
}

/// Parses a reply of `N` numbers.
fn numbers<const N: usize>(reply: &str) -> Option<[u64; N]> {
    reply.split_whitespace().map(|number| number.parse().ok()).collect::<Option<Vec<u64>>>()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_has_exactly_the_expected_numbers() {
        assert_eq!(numbers("12 3400 56000\n"), Some([12, 3400, 56_000]));
        assert_eq!(numbers("1 100000\n"), Some([1, 100_000]));
        for wrong in ["", "1 2", "1 2 3 4", "1 2 -3", "Error occurred during"] {
            assert_eq!(numbers::<3>(wrong), None, "{wrong}");
        }
    }
}
