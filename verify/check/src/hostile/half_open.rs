//! Half-open connections: the clients' host disappears. The server must close their connections within a minute, and
//! end their transactions after the grace period.
//!
//! The clients run in a network namespace whose address is then removed. This requires root.

use std::io::{self, Write};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::geteuid;
use seriatim_client::{Client, ClientOptions};
use seriatim_core::BeginOptions;
use seriatim_wire::{BeginRequest, request};

use super::Context;
use super::report::Findings;
use crate::error::{CheckError, doing};
use crate::harness::network::{self, Network};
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

pub fn run(context: &Context<'_>, findings: &mut Findings) -> Result<(), CheckError> {
    if !geteuid().is_root() {
        return Err(CheckError::Impossible("creating a network namespace requires root"));
    }
    // This moves the thread into the network for good, and the scenario has a thread of its own.
    let network = Network::of(1).map_err(|error| {
        tracing::warn!("cannot create the virtual network: {error}");
        CheckError::Impossible("this system does not allow network namespaces, or lacks `ip` or `unshare` (Debian packages iproute2 and util-linux)")
    })?;
    let listen = format!("{}:0", network::address(0));
    let arguments = vec!["--trust-network=clients".into()];
    let server = Server::start(ServerSetup { listen, arguments, ..ServerSetup::within(&context.directory) })?;
    let client = Client::connect(server.address(), ClientOptions::default())?;

    // Only this thread enters the clients' namespace; its sockets stay there.
    let connect = || network::enter(network.process(0)).and_then(|()| connect(server.address(), context.args.peers));
    let there = thread::scope(|scope| joined(scope.spawn(connect))).map_err(doing("connect from the other network"))?;
    context.holds_within(GONE_WITHIN, POLL_INTERVAL, || Ok(client.state()?.open >= context.args.peers.into()))?;
    let before = client.state()?;
    network.unplug(0)?;
    let vanished = Instant::now();
    // The FIN packets no longer reach the server.
    drop(there);
    let (mut gone, mut ended) = (None, None);
    while (gone.is_none() || ended.is_none()) && vanished.elapsed() < TIMEOUT {
        context.wait(POLL_INTERVAL)?;
        let state = client.state()?;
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

/// Connects `count` clients, each with an open transaction.
fn connect(address: &str, count: u32) -> io::Result<Vec<TcpStream>> {
    let (mut streams, mut begin) = (raw_connection::connect(address, count)?, Vec::new());
    let options = BeginOptions { timeout_ms: Some(TIMEOUT_MS), ..BeginOptions::default() };
    request::begin(&mut begin, 2, &BeginRequest { options, count: 1, base: None, label: None });
    streams.iter_mut().try_for_each(|stream| stream.write_all(&begin))?;
    Ok(streams)
}
