//! Apache Tephra and Apache Omid: a server in one JVM, and a load generator with the system's own client in another.
//!
//! The generator lives as long as the server, so that both keep their compiled code.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use seriatim_load::error::Error;

use super::child::{self, Running as Child};
use super::generator::{Generator, JAVA};
use super::{Measured, Pair, Running, Shape, TEN_IDS_CHAINED, WARM_UP, maven};
use crate::local_server::scratch;

const OPTIONS: [&str; 6] = [
    // The collector with the best throughput. It also does no work in the background during Seriatim's rounds.
    "-XX:+UseParallelGC",
    // A killed JVM would leave this file in the system's temporary directory.
    "-XX:-UsePerfData",
    "-Djava.net.preferIPv4Stack=true",
    // An empty hosts file replaces DNS, so that no lookup leaves the machine.
    "-Djdk.net.hosts.file=/dev/null",
    "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn",
    // Both systems bring a Guava that uses `Unsafe`, of which the JVM would warn.
    "--sun-misc-unsafe-memory-access=allow",
];
/// The JIT compilers' time before the first round, in rounds, so that a trial with short rounds stays short.
pub(super) const JIT_ROUNDS: u32 = 24;
pub(super) const JIT_MAX: Duration = Duration::from_secs(30);

/// A system in `perf/peers`.
pub(super) struct Project {
    name: &'static str,
    profile: &'static str,
    server_class: &'static str,
    load_class: &'static str,
    /// A load under which the system makes many calls, and so is compiled soon.
    pub jit_shape: Shape,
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
    vec![Pair { title: "Tephra, not synced", theirs, ours: &[TEN_IDS_CHAINED], start: || TEPHRA.start("log") }]
}

pub(super) fn omid_pairs() -> Vec<Pair> {
    let pair = |title, theirs, start| Pair { title, theirs, ours: &[TEN_IDS_CHAINED], start };
    vec![
        pair("Omid, batched", "begin + commit, 10 keys, batched, nothing stored", || OMID.start("default")),
        pair("Omid, low latency", "begin + commit, 10 keys, low latency, nothing stored", || OMID.start("low-latency")),
    ]
}

impl Project {
    pub fn version(&self) -> Result<String, Error> {
        let java = child::version(JAVA, "JDK 25")?;
        child::version(maven::MAVEN, "Maven 3.10")?;
        Ok(format!("{} {} on {java}", self.name, maven::pinned_version(self.profile)))
    }

    /// A command that runs a class of this project.
    pub fn command(&self, class: &str) -> Result<Command, Error> {
        let mut command = child::command(JAVA);
        command.args(OPTIONS).args(["-cp", &maven::class_path(self.profile)?, class]);
        Ok(command)
    }

    /// Starts the server, with `argument` after its port. `prepare` may first fill its working directory.
    pub fn start_server(&self, argument: &str, prepare: impl Fn(&Path) -> Result<(), Error>) -> Result<Child, Error> {
        Child::start_in(JAVA, scratch, |directory, [port]| {
            prepare(directory)?;
            let mut command = self.command(self.server_class)?;
            command.args([&port.to_string(), argument]);
            Ok(command)
        })
    }

    /// Starts the load generator for a server that speaks this system's protocol.
    pub fn start_generator(&self, server: Child) -> Result<Generator, Error> {
        Generator::start(self.command(self.load_class)?, Some(server))
    }

    fn start(&self, argument: &str) -> Result<Box<dyn Running>, Error> {
        let generator = self.start_generator(self.start_server(argument, |_| Ok(()))?)?;
        Ok(Box::new(Jvms { generator, jit_shape: self.jit_shape, last: None }))
    }
}

struct Jvms {
    generator: Generator,
    jit_shape: Shape,
    /// The shape of the last round.
    last: Option<Shape>,
}

impl Running for Jvms {
    fn measure(&mut self, shape: Shape, side: Duration) -> Result<Measured, Error> {
        if self.last.is_none() {
            self.generator.run(self.jit_shape, WARM_UP, side.saturating_mul(JIT_ROUNDS).min(JIT_MAX))?;
        }
        // Another shape takes other branches, which the JVMs then recompile.
        if self.last.replace(shape) != Some(shape) {
            self.generator.run(shape, WARM_UP, side)?;
        }
        self.generator.run(shape, WARM_UP, side)?.measured()
    }
}
