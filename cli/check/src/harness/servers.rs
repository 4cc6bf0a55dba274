//! The servers of a check: a standalone server, or cluster members that can be killed, paused, restarted and
//! partitioned.

use std::fs;
use std::path::Path;
use std::time::Duration;

use seriatim_client::{Client, ClientOptions, Error};
use seriatim_kit::{TIMEOUT, poll};
use seriatim_wire::{MemberRole, Members, MembersChange};

use super::args::InjectedBug;
use super::child_process::Restrictions;
use super::network::Network;
use super::server::{Server, ServerSetup, StorageKind};
use crate::error::{CheckError, doing};

/// Timeout for querying a member; a paused one never replies.
const ASK_TIMEOUT: Duration = Duration::from_millis(300);
const ASK_EVERY: Duration = Duration::from_millis(10);
/// Ports of members in their own network namespaces.
const CLIENT_PORT: u16 = 7600;
const PEER_PORT: u16 = 7602;

/// The servers to start.
#[derive(Clone, Copy, Debug)]
pub struct ServersSetup {
    /// 1 for a standalone server, more for a cluster.
    pub nodes: u8,
    pub storage: StorageKind,
    pub bug: Option<InjectedBug>,
    /// Whether each member gets a network namespace, so that it can be partitioned.
    pub cuts: bool,
    /// Whether disks can be made to hang.
    pub hangs: bool,
    /// Additional arguments for `seriatim serve`.
    pub arguments: &'static [&'static str],
}

/// The running servers.
pub struct Servers {
    all: Vec<Server>,
    addresses: String,
    /// Declared last, so that it is dropped after the servers.
    network: Option<Network>,
}

impl Servers {
    /// Starts the servers, with their files in `directory`, and waits until they serve.
    pub fn start(directory: &Path, setup: &ServersSetup) -> Result<Servers, CheckError> {
        let ServersSetup { nodes, storage, bug, cuts, hangs, arguments: further } = *setup;
        let further = further.iter().map(|argument| argument.to_string());
        if nodes == 1 {
            let server = Server::start(
                ServerSetup { storage, bug, arguments: further.collect(), ..ServerSetup::within(directory) }
                    .hanging(hangs),
            )?;
            return Ok(Servers { addresses: server.address().to_owned(), all: vec![server], network: None });
        }
        let network = cuts.then(|| Network::of(nodes)).transpose()?;
        let mut all: Vec<Server> = Vec::new();
        for number in 0..nodes.into() {
            let directory = directory.join(format!("member-{}", number + 1));
            fs::create_dir(&directory).map_err(doing("create a directory for a member"))?;
            let mut arguments: Vec<String> = match all.first() {
                None => vec!["--cluster-init".into()],
                Some(first) => vec!["--join".into(), first.address().into()],
            };
            arguments.extend(further.clone());
            let mut setup = ServerSetup { storage, bug, ..ServerSetup::within(&directory) };
            setup.peers = Some("127.0.0.1:0".into());
            if let Some(network) = &network {
                let host = network.host(number);
                (setup.listen, setup.peers) = (format!("{host}:{CLIENT_PORT}"), Some(format!("{host}:{PEER_PORT}")));
                setup.restrictions = Restrictions { network: Some(network.process(number)), ..Restrictions::default() };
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
        self.wait_until("not all members became voters", || {
            let vote = |members: &Members| members.lines.iter().filter(|line| line.role == MemberRole::Voter).count();
            self.leading().filter(|(_, members)| vote(members) == self.all.len()).map(drop)
        })
    }

    /// The ID of a running member.
    pub fn member_id(&self, server: &Server) -> Result<u64, CheckError> {
        self.wait_until("a member does not answer", || members(server.address())).map(|members| members.me)
    }

    /// Sends a membership change to the leader.
    pub fn change(&self, change: MembersChange<'_>) -> Result<(), Error> {
        Client::connect(self.addresses(), ClientOptions::default())?.change_members(change)
    }

    /// The client addresses, separated by commas. They are stable across restarts.
    pub fn addresses(&self) -> &str {
        &self.addresses
    }

    pub fn all(&self) -> &[Server] {
        &self.all
    }

    /// Waits for a leader and returns its index.
    pub fn leader(&self) -> Result<usize, CheckError> {
        if self.all.len() == 1 {
            return Ok(0);
        }
        self.wait_until("no leader was elected", || self.leading()).map(|(index, _)| index)
    }

    /// Waits for a leader and returns its term.
    pub fn term(&self) -> Result<u64, CheckError> {
        self.wait_until("no leader was elected", || self.leading()).map(|(_, members)| members.token)
    }

    /// The virtual network, for partitions.
    pub fn network(&self) -> Result<&Network, CheckError> {
        self.network.as_ref().ok_or(CheckError::Impossible("network faults need a cluster: use --nodes 2 or more"))
    }

    /// The member that claims leadership in the highest term, and its view of the cluster.
    fn leading(&self) -> Option<(usize, Members)> {
        let said = self.all.iter().enumerate().filter_map(|(index, server)| Some((index, members(server.address())?)));
        said.filter(|(_, members)| members.leader == members.me).max_by_key(|(_, members)| members.token)
    }

    fn wait_until<T>(&self, on_timeout: &'static str, probe: impl Fn() -> Option<T>) -> Result<T, CheckError> {
        poll(TIMEOUT, ASK_EVERY, probe).ok_or(CheckError::Inconclusive(on_timeout))
    }
}

/// A member's view of the cluster, if it replies promptly.
fn members(address: &str) -> Option<Members> {
    let (connect_timeout, request_timeout) = (ASK_TIMEOUT, ASK_TIMEOUT);
    let options = ClientOptions { connect_timeout, request_timeout, attempts_max: 1, ..ClientOptions::default() };
    Client::connect(address, options).ok()?.members().ok()
}
