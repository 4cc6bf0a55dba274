//! The faults of `check cluster`, and the recovery from each.

use std::thread;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde::Serialize;
use seriatim_client::{Client, ClientOptions, Error, Outcome as CommitOutcome};
use seriatim_wire::MembersChange;

use super::resize::resize;
use crate::error::CheckError;
use crate::harness::Harness;
use crate::harness::network::Direction;
use crate::harness::report::Violations;
use crate::harness::server::Server;
use crate::harness::servers::Servers;
use crate::once::{self, Ended};

/// Duration of a fault in ms. The shortest end before they are detected.
const LASTS_MS: std::ops::Range<u64> = 20..3_000;
/// Number of disconnections in a flap, and the length of each phase.
const FLAPS: u32 = 3;
const FLAP_TAKES: Duration = Duration::from_millis(500);
/// How long to wait for the commit that triggers killing all members: longer than a leader election.
const FRESH_TIMEOUT: Duration = Duration::from_secs(10);
/// A leader whose disk hangs has to be replaced within this time, even on a busy machine.
pub const HANDOVER_TIMEOUT: Duration = Duration::from_secs(20);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A fault that can be injected into a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fault {
    /// Kill a member and restart it after a while
    Kill,
    /// Kill all members at once, like a power failure, and restart them
    All,
    /// Pause a member with SIGSTOP for a while
    Stop,
    /// Partition a member from the others for a while
    Partition,
    /// Drop a member's packets from or to the others
    OneWay,
    /// Partition and reconnect a member repeatedly
    Flap,
    /// Transfer leadership to another member
    Transfer,
    /// Make a member's disk hang; the leader's disk hangs until another member serves
    Hang,
    /// Shrink the cluster to its founder, restart it while clients connect, and grow again. Runs as a separate round
    Resize,
}

impl Fault {
    /// Whether the fault needs network namespaces.
    pub fn cuts(self) -> bool {
        matches!(self, Fault::Partition | Fault::OneWay | Fault::Flap)
    }

    /// Injects the fault, usually at the leader, and then removes it. Clients are never partitioned. Returns the
    /// commits made through `client`, and adds to `handovers` the time from a hang until another member serves.
    pub fn inject(
        self,
        harness: &Harness,
        client: &Client,
        random: &mut fastrand::Rng,
        handovers: &mut Vec<Duration>,
    ) -> Result<Vec<Ended>, CheckError> {
        if self == Fault::All {
            return kill_all(&harness.servers, client, random.bool());
        }
        let servers = &harness.servers;
        let leader = servers.leader()?;
        let index = if random.u8(0..3) > 0 { leader } else { random.usize(..servers.all().len()) };
        let victim = &servers.all()[index];
        let lasts = Duration::from_millis(random.u64(LASTS_MS));
        let removed = match self {
            Fault::Kill => {
                victim.kill();
                thread::sleep(lasts);
                victim.restart()
            }
            Fault::Stop => {
                victim.signal(Signal::STOP)?;
                thread::sleep(lasts);
                victim.signal(Signal::CONT)
            }
            Fault::Hang => {
                // The first one always hits the leader, so that each run has a time to report.
                let index = if handovers.is_empty() { leader } else { index };
                servers.all()[index].set_hanging(true)?;
                if index == leader && servers.all().len() >= 3 {
                    handovers.push(time_handover(harness, leader)?);
                }
                thread::sleep(lasts);
                servers.all()[index].set_hanging(false)
            }
            Fault::Resize => resize(harness),
            Fault::Partition => cut(servers, index, Direction::Both, lasts),
            Fault::OneWay => cut(servers, index, if random.bool() { Direction::In } else { Direction::Out }, lasts),
            Fault::Flap => (0..FLAPS).try_for_each(|_| {
                cut(servers, index, Direction::Both, FLAP_TAKES)?;
                thread::sleep(FLAP_TAKES);
                Ok(())
            }),
            Fault::Transfer | Fault::All => transfer(servers, random).or_else(|error| {
                // The request can fail because the leader changes, which is its purpose.
                tracing::info!("leadership transfer failed: {error}");
                Ok(())
            }),
        };
        removed.map(|()| Vec::new())
    }
}

/// Kills and restarts all members. With `is_fresh`, does so right after a commit is acknowledged, when followers may
/// not have it yet.
fn kill_all(servers: &Servers, client: &Client, is_fresh: bool) -> Result<Vec<Ended>, CheckError> {
    let leader = servers.leader()?;
    // A broken cluster may never acknowledge a commit. Kill it anyway; the final audit checks it.
    let give_up = Instant::now() + FRESH_TIMEOUT;
    let is_awaited = |last| is_fresh && !matches!(last, Some(CommitOutcome::Committed(_))) && Instant::now() < give_up;
    let reported = once::work(client, u32::MAX, &Violations::default(), is_awaited);
    let followers = servers.all().iter().enumerate().filter(|(index, _)| *index != leader);
    followers.for_each(|(_, server)| server.send_kill());
    servers.all()[leader].send_kill();
    servers.all().iter().for_each(Server::kill);
    servers.all().iter().try_for_each(Server::restart)?;
    Ok(reported)
}

/// The time until a transaction begins and commits at another member; at least [`HANDOVER_TIMEOUT`] if none does.
fn time_handover(harness: &Harness, hung: usize) -> Result<Duration, CheckError> {
    let from = Instant::now();
    harness.holds_within(HANDOVER_TIMEOUT, POLL_INTERVAL, || {
        harness.servers.leader().map(|leader| leader != hung && harness.servers.all()[leader].try_commit().is_ok())
    })?;
    Ok(from.elapsed())
}

fn cut(servers: &Servers, index: usize, direction: Direction, lasts: Duration) -> Result<(), CheckError> {
    let network = servers.network()?;
    network.cut(index, direction, false)?;
    thread::sleep(lasts);
    network.heal(index)
}

fn transfer(servers: &Servers, random: &mut fastrand::Rng) -> Result<(), Error> {
    let client = Client::connect(servers.addresses(), ClientOptions::default())?;
    let members = client.members()?;
    let others = members.lines.iter().filter(|line| line.id != members.leader);
    match random.choice(others.collect::<Vec<_>>()) {
        Some(other) => client.change_members(MembersChange::Transfer { id: other.id }),
        None => Ok(()),
    }
}
