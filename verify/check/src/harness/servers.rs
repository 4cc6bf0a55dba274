//! The servers of a check: a standalone server, or cluster members that can be killed, paused, restarted and
//! partitioned.

use std::time::Duration;

use seriatim_client::{Client, ClientOptions, Error};
use seriatim_console::output::chain;
use seriatim_kit::{TIMEOUT, poll};
use seriatim_wire::{MemberRole, Members, MembersChange};

use super::network::Network;
use super::run::Run;
use super::server::{ANY_PORT, Server, ServerSetup, StorageKind};
use crate::error::CheckError;

/// Timeout for querying a member; a paused one never replies.
const ASK_TIMEOUT: Duration = Duration::from_millis(300);
const ASK_EVERY: Duration = Duration::from_millis(10);
/// Ports of members in their own network namespaces.
const CLIENT_PORT: u16 = 7600;
const PEER_PORT: u16 = 7602;

/// The servers that a check needs.
#[derive(Clone, Copy, Debug)]
pub struct Requirements {
    /// 1 for a standalone server, more for a cluster. `--nodes` overrides it.
    pub nodes: u8,
    pub storage: StorageKind,
    /// Whether each member gets a network namespace, so that it can be partitioned.
    pub cuts: bool,
    /// Whether disks can be made to hang.
    pub hangs: bool,
    /// Additional arguments for `seriatim serve`.
    pub arguments: &'static [&'static str],
}

impl Requirements {
    /// One server on disk.
    pub const SERVER: Requirements =
        Requirements { storage: StorageKind::Disk, nodes: 1, cuts: false, hangs: false, arguments: &[] };
}

/// The running servers.
pub struct Servers {
    all: Vec<Server>,
    addresses: String,
    /// Declared last, so that it is dropped after the servers.
    network: Option<Network>,
}

impl Servers {
    /// Starts the servers, with their files in the run's directory, and waits until they serve.
    pub fn start(run: &Run, requirements: Requirements) -> Result<Servers, CheckError> {
        let Requirements { nodes, storage, cuts, hangs, arguments } = requirements;
        let setup = |run: &Run| {
            let arguments = arguments.iter().map(ToString::to_string).collect();
            ServerSetup { storage, bug: run.bug, arguments, ..ServerSetup::within(&run.directory) }.hanging(hangs)
        };
        if nodes == 1 {
            let server = Server::start(setup(run))?;
            return Ok(Servers { addresses: server.address().to_owned(), all: vec![server], network: None });
        }
        let network = cuts.then(|| Network::with_filters(nodes)).transpose()?;
        let mut all: Vec<Server> = Vec::new();
        for number in 0..nodes.into() {
            let mut setup = setup(&run.part(&format!("member-{}", number + 1))?);
            setup
                .arguments
                .push(all.first().map_or("--cluster-init".into(), |first| format!("--join={}", first.address())));
            setup.peers = Some(ANY_PORT.into());
            if let Some(network) = &network {
                let host = network.host(number);
                (setup.listen, setup.peers) = (format!("{host}:{CLIENT_PORT}"), Some(format!("{host}:{PEER_PORT}")));
                setup.restrictions.network = Some(network.process(number));
                setup.arguments.push("--trust-network=clients,members".into());
            }
            all.push(Server::start(setup)?);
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
        self.wait_until("a member does not answer", || members(server).ok()).map(|members| members.me)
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
        let said = self.all.iter().enumerate().filter_map(|(index, server)| Some((index, members(server).ok()?)));
        said.filter(|(_, members)| members.leader == members.me).max_by_key(|(_, members)| members.token)
    }

    fn wait_until<T>(&self, on_timeout: &'static str, probe: impl Fn() -> Option<T>) -> Result<T, CheckError> {
        poll(TIMEOUT, ASK_EVERY, probe).ok_or_else(|| CheckError::ProbeFailed { what: on_timeout, last: self.views() })
    }

    /// Each member's view of the cluster, or the reason why that member gives none.
    fn views(&self) -> String {
        let view = |server| members(server).map_or_else(|error| chain(&error), |members| format!("{members:?}"));
        self.all.iter().map(view).collect::<Vec<_>>().join("; ")
    }
}

/// A member's view of the cluster, if it replies promptly.
fn members(server: &Server) -> Result<Members, Error> {
    server.connect_once(ASK_TIMEOUT)?.members()
}
