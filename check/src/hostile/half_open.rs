//! Clients whose host vanishes without a word: their connections are given up within a minute, and what they had open ends
//! when their grace is over.
//!
//! They are on a host of their own, which loses its address: what is sent there arrives nowhere. That takes root.

use std::fs::File;
use std::net::TcpStream;
use std::os::fd::AsFd;
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::geteuid;
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};
use seriatim_client::{Client, ClientOptions};
use seriatim_core::BeginOptions;
use seriatim_wire::{BeginRequest, request};

use super::Stage;
use super::verdict::Findings;
use crate::error::{CheckError, doing};
use crate::raw;
use crate::server::{Server, ServerSetup};

/// How long connections to nobody may last, with the time between two looks.
const GONE_WITHIN: Duration = Duration::from_secs(62);
/// How much longer their transactions may: the grace of 5 s, and a moment.
const ENDED_WITHIN: Duration = Duration::from_secs(69);
/// After this time nothing is waited for any more.
const PATIENCE: Duration = Duration::from_secs(120);
/// How often the server is asked.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// None of these transactions ends by itself meanwhile: an hour.
const TIMEOUT_MS: u64 = 3_600_000;

/// A network of its own, joined to this one by a cable. It goes with this.
struct Elsewhere {
    name: String,
    /// This end of the cable, and the address there.
    cable: String,
    address: String,
}

pub fn play(stage: &Stage<'_>, findings: &mut Findings) -> Result<(), CheckError> {
    let elsewhere = Elsewhere::make()?;
    let listen = format!("{}:0", elsewhere.address);
    let arguments = vec!["--trust-network".into()];
    let server = Server::start(ServerSetup { listen, arguments, ..ServerSetup::within(&stage.directory) })?;
    let client = Client::connect(server.address(), ClientOptions::default());
    let client = client.map_err(|error| CheckError::Connect(error.into()))?;
    let state = || client.state().map_err(|error| CheckError::Connect(error.into()));

    let there = elsewhere.connect(server.address(), stage.args.peers)?;
    let give_up = Instant::now() + GONE_WITHIN;
    while state()?.open < u64::from(stage.args.peers) && Instant::now() < give_up {
        stage.wait(LOOK_EVERY)?;
    }
    let before = state()?;
    elsewhere.vanish()?;
    let vanished = Instant::now();
    // Their last words go nowhere.
    drop(there);
    let (mut gone, mut ended) = (None, None);
    while (gone.is_none() || ended.is_none()) && vanished.elapsed() < PATIENCE {
        stage.wait(LOOK_EVERY)?;
        let state = state()?;
        let now = vanished.elapsed().as_secs_f64();
        gone = gone.or((state.connections <= 1).then_some(now));
        ended = ended.or((state.open == 0).then_some(now));
    }
    findings.at_least("clients whose host vanished", (before.connections - 1) as f64, f64::from(stage.args.peers));
    findings.at_least("  with a transaction open", before.open as f64, f64::from(stage.args.peers));
    let [gone, ended] = [gone, ended].map(|after| after.unwrap_or(f64::INFINITY));
    let left = [gone, ended].iter().filter(|after| after.is_infinite()).count();
    findings.at_most("  connections or transactions that never went", left as f64, 0.0);
    findings.time_at_most("  seconds until their connections were given up", gone, GONE_WITHIN.as_secs_f64());
    findings.time_at_most("  seconds until their transactions had ended", ended, ENDED_WITHIN.as_secs_f64());
    Ok(())
}

impl Elsewhere {
    fn make() -> Result<Elsewhere, CheckError> {
        if !geteuid().is_root() {
            return Err(CheckError::Impossible("a network of its own takes root"));
        }
        // Names and addresses that no other run has at this time. The addresses are those for tests of networks.
        let pid = std::process::id();
        let (name, cable) = (format!("seriatim-{pid}"), format!("srt{pid}"));
        let [high, low] = ((pid % (1 << 14)) as u16 * 4).to_be_bytes();
        let [here, there] = [1, 2].map(|end| format!("198.18.{high}.{}", low + end));
        ip(&["netns", "add", &name])?;
        let elsewhere = Elsewhere { name, cable, address: here };
        let Elsewhere { name, cable, address } = &elsewhere;
        ip(&["link", "add", cable, "type", "veth", "peer", "name", "cable", "netns", name])?;
        ip(&["addr", "add", &format!("{address}/30"), "dev", cable])?;
        ip(&["link", "set", cable, "up"])?;
        ip(&["-n", name, "addr", "add", &format!("{there}/30"), "dev", "cable"])?;
        ip(&["-n", name, "link", "set", "cable", "up"])?;
        Ok(elsewhere)
    }

    /// Clients there, each with a transaction open.
    fn connect(&self, address: &str, count: u32) -> Result<Vec<TcpStream>, CheckError> {
        let network = File::open(format!("/run/netns/{}", self.name)).map_err(doing("find the other network"))?;
        // Only this thread goes there. What it opens stays there.
        let connected = thread::scope(|scope| {
            let clients = scope.spawn(|| {
                move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network))?;
                let mut streams = raw::connect(address, count)?;
                let options = BeginOptions { timeout_ms: Some(TIMEOUT_MS), ..BeginOptions::default() };
                let mut begin = Vec::new();
                request::begin(&mut begin, 2, &BeginRequest { options, count: 1, base: None, label: None });
                streams.iter_mut().try_for_each(|stream| std::io::Write::write_all(stream, &begin))?;
                Ok(streams)
            });
            clients.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
        });
        connected.map_err(doing("connect from the other network"))
    }

    /// From now on nobody there hears anything, or is heard.
    fn vanish(&self) -> Result<(), CheckError> {
        ip(&["-n", &self.name, "addr", "flush", "dev", "cable"])
    }
}

impl Drop for Elsewhere {
    fn drop(&mut self) {
        // The network goes with its last socket; the cable at once.
        for arguments in [["link", "del", &self.cable], ["netns", "del", &self.name]] {
            let _ = ip(&arguments);
        }
    }
}

fn ip(arguments: &[&str]) -> Result<(), CheckError> {
    match Command::new("ip").args(arguments).output() {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => {
            tracing::warn!("ip {}: {}", arguments.join(" "), String::from_utf8_lossy(&output.stderr).trim());
            Err(CheckError::Impossible("this system does not allow networks of one's own"))
        }
        Err(_) => Err(CheckError::Impossible("there is no `ip` (Debian: iproute2)")),
    }
}
