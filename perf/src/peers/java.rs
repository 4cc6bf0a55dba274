//! Apache Tephra and Apache Omid: a server in one JVM, and a load generator with the system's own client in another.
//!
//! The generator lives as long as the server, so that both keep their compiled code. `Round.java` describes the lines
//! that it reads and writes.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Write};
use std::path::Path;
use std::process::{ChildStdin, ChildStdout, Stdio};
use std::time::Duration;

use super::child::{self, Process, Running as Child, failed};
use super::{EMPTY_ROUND, KEYS, Measured, Pair, Running, Shape, TEN_IDS_CHAINED, WARM_UP, WRITES, maven};
use crate::error::Error;

const JAVA: &str = "java";
const OPTIONS: [&str; 5] = [
    // The collector with the best throughput. It also does no work in the background during Seriatim's rounds.
    "-XX:+UseParallelGC",
    // A killed JVM would leave this file in the system's temporary directory.
    "-XX:-UsePerfData",
    "-Djava.net.preferIPv4Stack=true",
    // An empty hosts file replaces DNS, so that no lookup leaves the machine.
    "-Djdk.net.hosts.file=/dev/null",
    "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
];
/// The JIT compilers' time before the first round, in rounds, so that a trial with short rounds stays short.
const JIT_ROUNDS: u32 = 24;
const JIT_MAX: Duration = Duration::from_secs(30);
/// Where the generator's standard error goes, in the server's directory.
const LOAD_STDERR: &str = "load-stderr";

/// A system in `perf/peers`.
pub(super) struct Project {
    name: &'static str,
    profile: &'static str,
    server_class: &'static str,
    load_class: &'static str,
    /// A load under which the system makes many calls, and so is compiled soon.
    jit_shape: Shape,
}

pub(super) const TEPHRA: Project = Project {
    name: "Apache Tephra",
    profile: "tephra",
    server_class: "seriatim.peers.TephraServer",
    load_class: "seriatim.peers.TephraLoad",
    jit_shape: Shape { connections: 4, depth: 1 },
};

pub(super) const OMID: Project = Project {
    name: "Apache Omid",
    profile: "omid",
    server_class: "org.apache.omid.tso.OmidServer",
    load_class: "seriatim.peers.OmidLoad",
    jit_shape: Shape { connections: 2, depth: 64 },
};

pub(super) fn tephra_pairs() -> Vec<Pair> {
    let theirs = "begin + commit, 10 keys, log not synced, at most 256x1";
    vec![Pair { theirs, ours: &[TEN_IDS_CHAINED], start: || TEPHRA.start("log") }]
}

pub(super) fn omid_pairs() -> Vec<Pair> {
    let pair = |theirs, start| Pair { theirs, ours: &[TEN_IDS_CHAINED], start };
    vec![
        pair("begin + commit, 10 keys, batched, nothing stored", || OMID.start("default")),
        pair("begin + commit, 10 keys, low latency, nothing stored", || OMID.start("low-latency")),
    ]
}

impl Project {
    pub fn version(&self) -> Result<String, Error> {
        let java = child::version(JAVA, "default-jdk-headless")?;
        child::version(maven::MAVEN, "maven")?;
        Ok(format!("{} {} on {java}", self.name, maven::pinned_version(self.profile)))
    }

    /// Starts the server, with `argument` after its port, and the load generator.
    fn start(&self, argument: &str) -> Result<Box<dyn Running>, Error> {
        let class_path = maven::class_path(self.profile)?;
        let arguments = |class: &str, port: u16| -> Vec<String> {
            OPTIONS.into_iter().chain(["-cp", &class_path, class, &port.to_string()]).map(str::to_owned).collect()
        };
        let server = Child::start(JAVA, |_: &Path, [port]: [u16; 1]| {
            [arguments(self.server_class, port), vec![argument.to_owned()]].concat()
        })?;
        let stderr = File::create(server.directory.path().join(LOAD_STDERR)).map_err(|error| failed(JAVA, error))?;
        let mut command = child::command(JAVA);
        command.args(arguments(self.load_class, server.port)).current_dir(server.directory.path());
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(stderr);
        let mut generator = Process(command.spawn().map_err(|error| failed(JAVA, error))?);
        let requests = generator.0.stdin.take().expect("it is piped");
        let replies = BufReader::new(generator.0.stdout.take().expect("it is piped"));
        Ok(Box::new(Jvms { _generator: generator, server, requests, replies, jit_shape: self.jit_shape, last: None }))
    }
}

struct Jvms {
    _generator: Process,
    server: Child,
    requests: ChildStdin,
    replies: BufReader<ChildStdout>,
    jit_shape: Shape,
    /// The shape of the last round.
    last: Option<Shape>,
}

impl Jvms {
    /// Has the generator run a round, and returns its reply.
    fn run(&mut self, shape: Shape, side: Duration) -> Result<[u64; 3], Error> {
        let (Shape { connections, depth }, warm_up, side) = (shape, WARM_UP.as_nanos(), side.as_nanos());
        let mut reply = String::new();
        let asked: io::Result<usize> =
            writeln!(self.requests, "{connections} {depth} {warm_up} {side} {WRITES} {KEYS}")
                .and_then(|()| self.replies.read_line(&mut reply));
        asked.ok().and_then(|_| numbers(&reply)).ok_or_else(|| {
            let said = fs::read_to_string(self.server.directory.path().join(LOAD_STDERR)).unwrap_or_default();
            // The frames of a stack trace would bury its messages.
            let said: Vec<&str> = reply.lines().chain(said.lines()).filter(|line| !line.starts_with('\t')).collect();
            failed(JAVA, format!("the load generator failed: {}", said[said.len().saturating_sub(5)..].join("; ")))
        })
    }
}

impl Running for Jvms {
    fn measure(&mut self, shape: Shape, side: Duration) -> Result<Measured, Error> {
        if self.last.is_none() {
            self.run(self.jit_shape, side.saturating_mul(JIT_ROUNDS).min(JIT_MAX))?;
        }
        // Another shape takes other branches, which the JVMs then recompile.
        if self.last.replace(shape) != Some(shape) {
            self.run(shape, side)?;
        }
        match self.run(shape, side)? {
            [0, ..] => Err(failed(JAVA, EMPTY_ROUND)),
            [commits, p50_ns, p99_ns] => Ok(Measured {
                per_s: commits as f64 / side.as_secs_f64(),
                p50_us: p50_ns as f64 / 1e3,
                p99_us: p99_ns as f64 / 1e3,
            }),
        }
    }
}

/// Parses the generator's reply.
fn numbers(reply: &str) -> Option<[u64; 3]> {
    reply.split_whitespace().map(|number| number.parse().ok()).collect::<Option<Vec<u64>>>()?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reply_is_exactly_three_numbers() {
        assert_eq!(numbers("12 3400 56000\n"), Some([12, 3400, 56_000]));
        for wrong in ["", "1 2", "1 2 3 4", "1 2 -3", "Error occurred during"] {
            assert_eq!(numbers(wrong), None, "{wrong}");
        }
    }
}
