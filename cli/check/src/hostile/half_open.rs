//! Half-open connections: the clients' host disappears. The server must close their connections within a minute, and
//! end their transactions after the grace period.
//!
//! The clients run in a network namespace whose address is then removed. This requires root.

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

use super::Context;
use super::report::Findings;
use crate::error::{CheckError, doing};
use crate::harness::raw_connection;
use crate::harness::server::{Server, ServerSetup};
use crate::harness::threads::joined;

/// Limit for closing a half-open connection, including the polling interval.
const GONE_WITHIN: Duration = Duration::from_secs(62);
/// Limit for ending its transactions: the grace period of 5 s later, plus a margin.
const ENDED_WITHIN: Duration = Duration::from_secs(69);
/// Overall timeout.
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Transaction timeout: an hour, so that none expires during the scenario.
const TIMEOUT_MS: u64 = 3_600_000;

/// A network namespace connected by a veth pair. Removed on drop.
struct Namespace {
    name: String,
    /// The local veth device and its address.
    veth: String,
    address: String,
}

pub fn run(context: &Context<'_>, findings: &mut Findings) -> Result<(), CheckError> {
    let namespace = Namespace::make()?;
    let listen = format!("{}:0", namespace.address);
    let arguments = vec!["--trust-network".into()];
    let server = Server::start(ServerSetup { listen, arguments, ..ServerSetup::within(&context.directory) })?;
    let client = Client::connect(server.address(), ClientOptions::default());
    let client = client.map_err(|error| CheckError::Connect(error.into()))?;
    let state = || client.state().map_err(|error| CheckError::Connect(error.into()));

    let there = namespace.connect(server.address(), context.args.peers)?;
    let give_up = Instant::now() + GONE_WITHIN;
    while state()?.open < u64::from(context.args.peers) && Instant::now() < give_up {
        context.wait(POLL_INTERVAL)?;
    }
    let before = state()?;
    namespace.vanish()?;
    let vanished = Instant::now();
    // The FIN packets no longer reach the server.
    drop(there);
    let (mut gone, mut ended) = (None, None);
    while (gone.is_none() || ended.is_none()) && vanished.elapsed() < TIMEOUT {
        context.wait(POLL_INTERVAL)?;
        let state = state()?;
        let now = vanished.elapsed().as_secs_f64();
        gone = gone.or((state.connections <= 1).then_some(now));
        ended = ended.or((state.open == 0).then_some(now));
    }
    findings.at_least("clients whose host vanished", (before.connections - 1) as f64, f64::from(context.args.peers));
    findings.at_least("  with a transaction open", before.open as f64, f64::from(context.args.peers));
    let [gone, ended] = [gone, ended].map(|after| after.unwrap_or(f64::INFINITY));
    let left = [gone, ended].iter().filter(|after| after.is_infinite()).count();
    findings.at_most("  connections or transactions that never ended", left as f64, 0.0);
    findings.time_at_most("  seconds until their connections were closed", gone, GONE_WITHIN.as_secs_f64());
    findings.time_at_most("  seconds until their transactions had ended", ended, ENDED_WITHIN.as_secs_f64());
    Ok(())
}

impl Namespace {
    fn make() -> Result<Namespace, CheckError> {
        if !geteuid().is_root() {
            return Err(CheckError::Impossible("creating a network namespace requires root"));
        }
        // The process ID keeps concurrent runs apart. 198.18.0.0/15 is reserved for network tests.
        let pid = std::process::id();
        let (name, veth) = (format!("seriatim-{pid}"), format!("srt{pid}"));
        let [high, low] = ((pid % (1 << 14)) as u16 * 4).to_be_bytes();
        let [here, there] = [1, 2].map(|end| format!("198.18.{high}.{}", low + end));
        ip(&["netns", "add", &name])?;
        let namespace = Namespace { name, veth, address: here };
        let Namespace { name, veth, address } = &namespace;
        ip(&["link", "add", veth, "type", "veth", "peer", "name", "cable", "netns", name])?;
        ip(&["addr", "add", &format!("{address}/30"), "dev", veth])?;
        ip(&["link", "set", veth, "up"])?;
        ip(&["-n", name, "addr", "add", &format!("{there}/30"), "dev", "cable"])?;
        ip(&["-n", name, "link", "set", "cable", "up"])?;
        Ok(namespace)
    }

    /// Connects `count` clients from the namespace, each with an open transaction.
    fn connect(&self, address: &str, count: u32) -> Result<Vec<TcpStream>, CheckError> {
        let network = File::open(format!("/run/netns/{}", self.name)).map_err(doing("find the other network"))?;
        // Only this thread enters the namespace; its sockets stay there.
        let connected = thread::scope(|scope| {
            let clients = scope.spawn(|| {
                move_into_link_name_space(network.as_fd(), Some(LinkNameSpaceType::Network))?;
                let mut streams = raw_connection::connect(address, count)?;
                let options = BeginOptions { timeout_ms: Some(TIMEOUT_MS), ..BeginOptions::default() };
                let mut begin = Vec::new();
                request::begin(&mut begin, 2, &BeginRequest { options, count: 1, base: None, label: None });
                streams.iter_mut().try_for_each(|stream| std::io::Write::write_all(stream, &begin))?;
                Ok(streams)
            });
            joined(clients)
        });
        connected.map_err(doing("connect from the other network"))
    }

    /// Removes the namespace's address, so that no packet passes in either direction.
    fn vanish(&self) -> Result<(), CheckError> {
        ip(&["-n", &self.name, "addr", "flush", "dev", "cable"])
    }
}

impl Drop for Namespace {
    fn drop(&mut self) {
        // The veth pair is removed at once, the namespace with its last socket.
        for arguments in [["link", "del", &self.veth], ["netns", "del", &self.name]] {
            let _ = ip(&arguments);
        }
    }
}

fn ip(arguments: &[&str]) -> Result<(), CheckError> {
    match Command::new("ip").args(arguments).output() {
        Ok(output) if output.status.success() => Ok(()),
        Ok(output) => {
            tracing::warn!("ip {}: {}", arguments.join(" "), String::from_utf8_lossy(&output.stderr).trim());
            Err(CheckError::Impossible("this system does not allow network namespaces"))
        }
        Err(_) => Err(CheckError::Impossible("`ip` is not installed (Debian package iproute2)")),
    }
}
