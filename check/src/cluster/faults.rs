//! What happens to the members of a cluster, and how it ends.

use std::fmt;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::Signal;
use serde::Serialize;
use seriatim_client::{Client, ClientOptions, Error, Outcome as Told};
use seriatim_wire::MembersChange;

use super::resize::resize;
use crate::error::CheckError;
use crate::harness::Stage;
use crate::network::Way;
use crate::once::{self, Ended};
use crate::server::Server;
use crate::servers::Servers;

/// How long a fault lasts, in ms: some are over before anybody notices.
const LASTS_MS: std::ops::Range<u64> = 20..3_000;
/// How often a member is cut off and back, and how long each takes.
const FLAPS: u32 = 3;
const FLAP_TAKES: Duration = Duration::from_millis(500);
/// How long a commit is awaited upon which all are killed: longer than a cluster takes to choose who leads.
const FRESH_TIMEOUT: Duration = Duration::from_secs(10);
/// A leader whose disk hangs has to be replaced within this time, even on a busy machine.
pub const HANDOVER_TIMEOUT: Duration = Duration::from_secs(20);
/// How often the members are asked meanwhile.
const LOOK_EVERY: Duration = Duration::from_millis(20);

/// See the head of this file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Fault {
    /// One is killed, and started again after a while
    Kill,
    /// All are killed at once, as by a power cut, and started again
    All,
    /// One stands still for a while
    Stop,
    /// One and the others do not hear each other for a while
    Partition,
    /// One does not hear the others, or is not heard by them
    OneWay,
    /// One is cut off and back again and again
    Flap,
    /// Another one is asked to lead
    Transfer,
    /// The disk of one hangs; if it is the leader's, until another member serves
    Hang,
    /// The cluster shrinks to its founder, which is restarted while clients connect, and grows again. Has a round of its own
    Resize,
}

impl Fault {
    pub const ALL: [Fault; 9] = [
        Fault::Kill,
        Fault::All,
        Fault::Stop,
        Fault::Partition,
        Fault::OneWay,
        Fault::Flap,
        Fault::Transfer,
        Fault::Hang,
        Fault::Resize,
    ];

    /// True if it takes a network of their own.
    pub fn cuts(self) -> bool {
        matches!(self, Fault::Partition | Fault::OneWay | Fault::Flap)
    }

    /// Lets it happen, most often to the one that leads, and ends it. Clients reach everybody all the time. Tells what was
    /// committed for it through `client`, and adds to `handovers` the time from a hang until another member serves.
    pub fn strike(
        self,
        stage: &Stage,
        client: &Client,
        random: &mut fastrand::Rng,
        handovers: &mut Vec<Duration>,
    ) -> Result<Vec<Ended>, CheckError> {
        if self == Fault::All {
            return kill_all(&stage.servers, client, random.bool());
        }
        self.strike_one(stage, random, handovers).map(|()| Vec::new())
    }

    fn strike_one(
        self,
        stage: &Stage,
        random: &mut fastrand::Rng,
        handovers: &mut Vec<Duration>,
    ) -> Result<(), CheckError> {
        let servers = &stage.servers;
        let leader = servers.leader()?;
        let place = if random.u8(0..3) > 0 { leader } else { random.usize(..servers.all().len()) };
        let victim = &servers.all()[place];
        let lasts = Duration::from_millis(random.u64(LASTS_MS));
        match self {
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
                let place = if handovers.is_empty() { leader } else { place };
                servers.all()[place].set_hanging(true)?;
                if place == leader && servers.all().len() >= 3 {
                    handovers.push(time_handover(stage, leader)?);
                }
                thread::sleep(lasts);
                servers.all()[place].set_hanging(false)
            }
            Fault::Resize => resize(stage),
            Fault::Partition => cut(servers, place, Way::Both, lasts),
            Fault::OneWay => cut(servers, place, if random.bool() { Way::In } else { Way::Out }, lasts),
            Fault::Flap => (0..FLAPS).try_for_each(|_| {
                cut(servers, place, Way::Both, FLAP_TAKES)?;
                thread::sleep(FLAP_TAKES);
                Ok(())
            }),
            Fault::Transfer | Fault::All => transfer(servers, random).or_else(|error| {
                // It may lose its leader meanwhile; that is what it asked for.
                tracing::info!("no other leader: {error}");
                Ok(())
            }),
        }
    }
}

/// At any moment, or when a commit has just been acknowledged: then those that do not lead may not have it yet.
fn kill_all(servers: &Servers, client: &Client, is_fresh: bool) -> Result<Vec<Ended>, CheckError> {
    let leader = servers.leader()?;
    // Members that are broken may never acknowledge one; they are killed all the same, and judged in the end.
    let give_up = Instant::now() + FRESH_TIMEOUT;
    let is_awaited = |last| is_fresh && !matches!(last, Some(Told::Committed(_))) && Instant::now() < give_up;
    let (told, _) = once::work(client, u32::MAX, is_awaited);
    let followers = servers.all().iter().enumerate().filter(|(place, _)| *place != leader);
    followers.for_each(|(_, server)| server.strike_now());
    servers.all()[leader].strike_now();
    servers.all().iter().for_each(Server::kill);
    servers.all().iter().try_for_each(Server::restart)?;
    Ok(told)
}

/// The time until a transaction begins and commits at another member; at least [`HANDOVER_TIMEOUT`] if none does.
fn time_handover(stage: &Stage, hung: usize) -> Result<Duration, CheckError> {
    let from = Instant::now();
    loop {
        stage.go_on()?;
        let leader = stage.servers.leader()?;
        if (leader != hung && stage.servers.all()[leader].commits()) || from.elapsed() >= HANDOVER_TIMEOUT {
            return Ok(from.elapsed());
        }
        thread::sleep(LOOK_EVERY);
    }
}

fn cut(servers: &Servers, place: usize, way: Way, lasts: Duration) -> Result<(), CheckError> {
    let network = servers.network()?;
    network.cut(place, way, false)?;
    thread::sleep(lasts);
    network.heal(place)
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

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        crate::value_name(self, f)
    }
}
