//! The servers of a check: one of its own, or the members of a cluster, each of which may be killed, stopped, started again and
//! cut off from the others.

use std::fs;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use seriatim_client::{Client, ClientOptions, Error};
use seriatim_wire::{MemberRole, Members, MembersChange};

use super::children::Confined;
use super::error::{CheckError, doing};
use super::network::Network;
use super::server::{Planted, Server, ServerSetup, StorageKind};

/// How long it may take until a member leads, and until those that join have their votes: longer than anything takes that is
/// not stuck.
const LEADER_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a member may take to say who leads. One that stands still does not say.
const ASK_TIMEOUT: Duration = Duration::from_millis(300);
/// How often they are asked.
const ASK_EVERY: Duration = Duration::from_millis(10);
/// Ports of members in a network of their own.
const CLIENT_PORT: u16 = 7600;
const PEER_PORT: u16 = 7602;

/// What servers are started.
#[derive(Clone, Copy, Debug)]
pub struct ServersSetup {
    /// With one it is a server of its own, with more they are the members of a cluster.
    pub nodes: u8,
    pub storage: StorageKind,
    pub plant: Option<Planted>,
    /// Each member is in a network of its own, so that it can be cut off.
    pub cuts: bool,
    /// Their disks can be made to hang.
    pub hangs: bool,
    /// Further arguments of each.
    pub arguments: &'static [&'static str],
}

/// See the head of this file.
pub struct Servers {
    all: Vec<Server>,
    addresses: String,
    /// Ends after those that live in it.
    network: Option<Network>,
}

impl Servers {
    /// Starts them, with all that they leave in this directory, and waits until they serve.
    pub fn start(directory: &Path, setup: &ServersSetup) -> Result<Servers, CheckError> {
        let ServersSetup { nodes, storage, plant, cuts, hangs, arguments: further } = *setup;
        let further = further.iter().map(|argument| argument.to_string());
        if nodes == 1 {
            let server = Server::start(
                ServerSetup { storage, plant, arguments: further.collect(), ..ServerSetup::within(directory) }
                    .hanging(hangs),
            )?;
            return Ok(Servers { addresses: server.address().to_owned(), all: vec![server], network: None });
        }
        let network = cuts.then(|| Network::of(nodes)).transpose()?;
        let mut all: Vec<Server> = Vec::new();
        for number in 0..nodes.into() {
            let directory = directory.join(format!("member-{}", number + 1));
            fs::create_dir(&directory).map_err(doing("make a directory for a member"))?;
            let mut arguments: Vec<String> = match all.first() {
                None => vec!["--cluster-init".into()],
                Some(first) => vec!["--join".into(), first.address().into()],
            };
            arguments.extend(further.clone());
            let mut setup = ServerSetup { storage, plant, ..ServerSetup::within(&directory) };
            setup.peers = Some("127.0.0.1:0".into());
            if let Some(network) = &network {
                let host = network.host(number);
                (setup.listen, setup.peers) = (format!("{host}:{CLIENT_PORT}"), Some(format!("{host}:{PEER_PORT}")));
                setup.confined = Confined { network: Some(network.process(number)), ..Confined::default() };
                arguments.push("--trust-network".into());
            }
            all.push(Server::start(ServerSetup { arguments, ..setup }.hanging(hangs))?);
        }
        let addresses = all.iter().map(Server::address).collect::<Vec<_>>().join(",");
        let servers = Servers { all, addresses, network };
        servers.wait_for_votes()?;
        Ok(servers)
    }

    /// Waits until every member votes.
    pub fn wait_for_votes(&self) -> Result<(), CheckError> {
        if self.all.len() == 1 {
            return Ok(());
        }
        self.wait_until("the members do not get their votes", || {
            let vote = |members: &Members| members.lines.iter().filter(|line| line.role == MemberRole::Voter).count();
            self.leading().filter(|(_, members)| vote(members) == self.all.len()).map(drop)
        })
    }

    /// The ID of a running member.
    pub fn member_id(&self, server: &Server) -> Result<u64, CheckError> {
        self.wait_until("a member does not answer", || members(server.address())).map(|members| members.me)
    }

    /// Asks the leader for a change of the members.
    pub fn change(&self, change: MembersChange<'_>) -> Result<(), Error> {
        Client::connect(self.addresses(), ClientOptions::default())?.change_members(change)
    }

    /// Where clients find them, over all restarts.
    pub fn addresses(&self) -> &str {
        &self.addresses
    }

    /// All of them.
    pub fn all(&self) -> &[Server] {
        &self.all
    }

    /// The place of the one that leads; waits until there is one.
    pub fn leader(&self) -> Result<usize, CheckError> {
        if self.all.len() == 1 {
            return Ok(0);
        }
        self.wait_until("no member leads", || self.leading()).map(|(place, _)| place)
    }

    /// What the members call the one that leads: a number that grows with each change.
    pub fn token(&self) -> Result<u64, CheckError> {
        self.wait_until("no member leads", || self.leading()).map(|(_, members)| members.token)
    }

    /// The network in which they can be cut off.
    pub fn network(&self) -> Result<&Network, CheckError> {
        self.network.as_ref().ok_or(CheckError::Impossible("these servers are in no network of their own"))
    }

    /// Who says to lead under the newest token, and what it knows.
    fn leading(&self) -> Option<(usize, Members)> {
        let said = self.all.iter().enumerate().filter_map(|(place, server)| Some((place, members(server.address())?)));
        said.filter(|(_, members)| members.leader == members.me).max_by_key(|(_, members)| members.token)
    }

    fn wait_until<T>(&self, nothing: &'static str, look: impl Fn() -> Option<T>) -> Result<T, CheckError> {
        let give_up = Instant::now() + LEADER_TIMEOUT;
        loop {
            if let Some(found) = look() {
                return Ok(found);
            }
            if Instant::now() >= give_up {
                return Err(CheckError::Nothing(nothing));
            }
            thread::sleep(ASK_EVERY);
        }
    }
}

/// What a member knows of its cluster, if it says so at once.
fn members(address: &str) -> Option<Members> {
    let (connect_timeout, request_timeout) = (ASK_TIMEOUT, ASK_TIMEOUT);
    let options = ClientOptions { connect_timeout, request_timeout, attempts_max: 1, ..ClientOptions::default() };
    Client::connect(address, options).ok()?.members().ok()
}
