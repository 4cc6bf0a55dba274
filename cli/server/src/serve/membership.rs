//! Cluster settings of a server, and the steps by which it joins a cluster and becomes a voter.

use std::error::Error;
use std::io::Read;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use clap::Args;
use seriatim_client::{Cause, Client, ClientOptions, Error as ClientError};
use seriatim_files::secret::printable;
use seriatim_files::secret::without_passwords;
use seriatim_files::tls::explain_io;
use seriatim_net::{ClusterOptions, ClusterStart, PeerSecret, PeerTls, Server, ServerOptions};
use seriatim_wire::{ErrorCode, MemberInfo, MemberRole, Members, MembersChange, MembersRefusal};
use signal_hook::consts::{SIGINT, SIGTERM};

use super::listen_address::ListenAddress;
use super::reload::describe_identity;
use super::warnings::may_have_log;
use seriatim_console::target::{ServerArgs, describe};

/// Timeout of requests to the cluster while joining.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);
/// The waits for a connection before the first log message, and between later ones. A lookup may take all of one.
const FIRST_WAIT: Duration = Duration::from_secs(1);
const LATER_WAIT: Duration = Duration::from_secs(60);
/// The pauses between two steps of a join, and after a failed one.
const STEP_PAUSE: Duration = Duration::from_millis(50);
const FAILURE_PAUSE: Duration = Duration::from_secs(1);
/// How long the leader must not have heard from a member before its successor at the same address removes it.
const SILENT_MS_MIN: u64 = 2000;
/// How long a new founder listens for the members of an earlier cluster. They dial a missing member twice a second, or
/// every 1.5 s if its machine was down.
const FOUNDER_LISTENS: Duration = Duration::from_secs(2);
/// The lines around a cluster secret that shares its file with a certificate and a key.
pub const SECRET_BEGINS: &str = "-----BEGIN SERIATIM CLUSTER SECRET-----";
/// See [`SECRET_BEGINS`].
pub const SECRET_ENDS: &str = "-----END SERIATIM CLUSTER SECRET-----";

/// The flags of a cluster's member.
#[derive(Args)]
pub struct MemberArgs {
    /// Create a cluster with this server and its existing data as the first member. Use it for the first start only;
    /// replace it with --join once other members have joined
    #[arg(long, conflicts_with = "join", help_heading = "Cluster")]
    cluster_init: bool,
    /// Join the cluster at these client addresses. A first start waits until one of them answers. Keep the flag for
    /// restarts
    #[arg(long, value_name = "ADDR,ADDR", help_heading = "Cluster")]
    join: Option<String>,
    /// Address to listen on for other members; port 0 picks a free port
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:7602", help_heading = "Cluster")]
    peers: ListenAddress,
    /// Host name or IP address to announce to members and clients, if it differs from the listen address
    #[arg(long, value_name = "HOST", value_parser = host, help_heading = "Cluster")]
    advertise: Option<String>,
    /// Failure domain of this member, such as a rack or zone
    #[arg(long, value_name = "NAME", default_value = "", help_heading = "Cluster")]
    rack: String,
    /// Commit only after members in two racks have synced. Commits stop while only one rack is reachable
    #[arg(long, help_heading = "Cluster")]
    two_racks: bool,
    /// As leader, rely on a clock-based lease instead of confirming leadership with a majority. Saves reads a round trip,
    /// but a paused virtual machine may then hand out stale snapshots
    #[arg(long, conflicts_with = "strict_begins", help_heading = "Cluster")]
    leader_lease: bool,
    /// Confirm leadership with a majority, as is done without --leader-lease
    #[arg(long, help_heading = "Cluster")]
    strict_begins: bool,
    /// Stay a learner: replicate the log but never vote
    #[arg(long, requires = "join", help_heading = "Cluster")]
    learner: bool,
    /// File with the secret that authenticates cluster members to each other
    #[arg(long, value_name = "FILE", help_heading = "Cluster")]
    cluster_secret: Option<PathBuf>,
    /// Enable TLS between members, with --tls-cert, and verify the certificates of the members it connects to against
    /// this CA file (PEM)
    #[arg(long, value_name = "FILE", requires = "tls_cert", help_heading = "Cluster")]
    cluster_ca: Option<PathBuf>,
    /// File with an admin token, to join a cluster that requires tokens. Default: the value of SERIATIM_TOKEN
    #[arg(long, value_name = "FILE", requires = "join", help_heading = "Cluster")]
    join_token_file: Option<PathBuf>,
    /// Join over TLS, and verify the servers' certificates against this CA file (PEM)
    #[arg(long, value_name = "FILE", requires = "join", help_heading = "Cluster")]
    join_tls_ca: Option<PathBuf>,
}

/// A pending join, which proceeds once the server runs.
pub struct Joining {
    /// The members' addresses for clients, with commas.
    addresses: String,
    options: ClientOptions,
    /// One client serves the whole join, so that it keeps the answers of its lookups.
    client: Option<Client>,
    /// While true, SIGTERM and SIGINT end the process at once. The first process of a container ignores them by default.
    exits_on_signal: Arc<AtomicBool>,
    learner: bool,
    rack: String,
    advertise: Option<String>,
    /// Whether the addresses are the fixed list of all members. This server then replaces a silent member that has its
    /// address: that was this machine, before it lost its disk.
    is_listed: bool,
}

fn host(text: &str) -> Result<String, &'static str> {
    match text.matches(':').count() == 1 || text.contains("]:") || text.contains('/') {
        true => Err("give only the host: the ports are those of --listen and --peers"),
        false => Ok(text.to_owned()),
    }
}

impl MemberArgs {
    /// True if the server is asked to found or join a cluster.
    pub fn asks_for_cluster(&self) -> bool {
        self.cluster_init || self.join.is_some()
    }

    /// Reads the files that joining needs, without connecting.
    pub fn check_join_files(&self) -> Result<(), Box<dyn Error>> {
        self.servers_to_join().map_or(Ok(()), |servers| servers.options(JOIN_TIMEOUT).map(drop))
    }

    /// The value of `--advertise`.
    pub fn advertise(&self) -> Option<&str> {
        self.advertise.as_deref()
    }

    /// The addresses of `--join`.
    pub fn addresses_to_join(&self) -> Option<&str> {
        self.join.as_deref()
    }

    /// The options for a client of the cluster, with the token of `--join-token-file` if there is one. The client
    /// trusts `--join-tls-ca`, or else `--cluster-ca`.
    pub fn client_options(&self, timeout: Duration) -> Result<ClientOptions, Box<dyn Error>> {
        let authorities = self.join_tls_ca.as_ref().or(self.cluster_ca.as_ref());
        let mut options = ServerArgs::new("", self.join_token_file.clone(), authorities.cloned()).options(timeout)?;
        // A token in the environment is meant for commands.
        options.token = options.token.filter(|_| self.join_token_file.is_some());
        Ok(options)
    }

    /// A join of the cluster at these addresses. Nothing happens until [`Joining::find_cluster`] or [`Joining::start`].
    pub fn joining(&self, addresses: &str, options: ClientOptions) -> Joining {
        Joining {
            addresses: addresses.to_owned(),
            options,
            client: None,
            exits_on_signal: Arc::new(true.into()),
            learner: self.learner,
            rack: self.rack.clone(),
            advertise: self.advertise.clone(),
            is_listed: false,
        }
    }

    fn servers_to_join(&self) -> Option<ServerArgs> {
        Some(ServerArgs::new(self.join.as_ref()?, self.join_token_file.clone(), self.join_tls_ca.clone()))
    }

    /// Copies the cluster settings into the server options.
    pub fn describe(&self, options: &mut ServerOptions) -> Result<(), Box<dyn Error>> {
        let birth = match (self.cluster_init, &self.join) {
            (true, _) => ClusterStart::Founder,
            (_, Some(_)) => ClusterStart::Joiner,
            _ => ClusterStart::None,
        };
        if self.cluster_init && self.advertise.is_some() && [self.peers.port(), options.listen.port()].contains(&0) {
            return Err(
                "--advertise would be ignored for an address with port 0: give --listen and --peers fixed ports".into(),
            );
        }
        let reached = |port: u16| match &self.advertise {
            Some(host) if port != 0 => format!("{host}:{port}"),
            _ => String::new(),
        };
        options.pipeline.cluster = Some(ClusterOptions {
            birth,
            peers: reached(self.peers.port()),
            clients: reached(options.listen.port()),
            rack: self.rack.clone(),
            two_racks: self.two_racks,
            plant: None,
            leader_lease: self.leader_lease,
        });
        options.peers.listen = self.peers.resolve()?;
        options.peers.options.secret = self.cluster_secret.as_deref().map(read_secret).transpose()?;
        if let (Some(authorities), Some(identity)) = (&self.cluster_ca, &options.identity) {
            options.peers.options.tls = Some(PeerTls::new(identity.clone(), authorities).map_err(describe_identity)?);
        }
        Ok(())
    }

    /// Refuses `--cluster-init` without a log while members dial the port `peers`: this server has then lost its disk.
    /// Call it before the directory is written to, so that the next start is refused too.
    pub fn refuse_second_cluster(&self, peers: SocketAddr, directory: Option<&Path>) -> Result<(), String> {
        if !self.cluster_init || peers.port() == 0 || directory.is_some_and(may_have_log) {
            return Ok(());
        }
        let Some(caller) = first_caller(peers) else { return Ok(()) };
        Err(format!(
            "--cluster-init would create a second cluster: this server has no data, but {} calls it at {peers} as a \
             member. Mount its disk, or replace --cluster-init with --join ADDR,ADDR. To start anew, stop the old \
             members first",
            caller.ip()
        ))
    }

    /// With `--join`, fetches the cluster's sequencer ID and peer addresses before the server starts.
    pub fn join(
        &self,
        options: &mut ServerOptions,
        directory: Option<&Path>,
    ) -> Result<Option<Joining>, Box<dyn Error>> {
        let Some(servers) = self.servers_to_join() else { return Ok(None) };
        // The token goes to the other members' ports for clients, which are protected as this server's is.
        let trust_network = options.trust_network.clients;
        let mut joining =
            self.joining(&servers.addr, ClientOptions { trust_network, ..servers.options(JOIN_TIMEOUT)? });
        let is_restart = directory.is_some_and(|directory| directory.join("identity").exists());
        if !is_restart {
            for signal in [SIGTERM, SIGINT] {
                signal_hook::flag::register_conditional_shutdown(signal, 0, Arc::clone(&joining.exits_on_signal))?;
            }
        }
        joining.find_cluster(options, is_restart)?;
        Ok(Some(joining))
    }
}

/// The first caller at `address` that speaks, as a member does and a check of the port does not. The server's own start
/// reports an address that cannot be bound.
fn first_caller(address: SocketAddr) -> Option<SocketAddr> {
    let (listener, started) = (TcpListener::bind(address).ok()?, Instant::now());
    listener.set_nonblocking(true).ok()?;
    while started.elapsed() < FOUNDER_LISTENS {
        let Ok((mut socket, caller)) = listener.accept() else {
            std::thread::sleep(STEP_PAUSE);
            continue;
        };
        let blocks = socket.set_nonblocking(false).and_then(|()| socket.set_read_timeout(Some(FOUNDER_LISTENS / 4)));
        if blocks.and_then(|()| socket.read_exact(&mut [0])).is_ok() {
            return Some(caller);
        }
    }
    None
}

/// The secret in a file that has other sections too, which may change while the secret stays.
fn secret_section(text: &str) -> Option<&str> {
    let (_, rest) = text.split_once(SECRET_BEGINS)?;
    rest.split_once(SECRET_ENDS).map(|(secret, _)| secret.trim())
}

fn read_secret(file: &Path) -> Result<PeerSecret, Box<dyn Error>> {
    let text = seriatim_files::read(file)
        .map_err(|error| format!("read the cluster secret in {}: {error}", printable(file).display()))?;
    let secret = str::from_utf8(&text).ok().and_then(secret_section).map_or(text.as_slice(), str::as_bytes);
    PeerSecret::new(secret).ok_or_else(|| {
        let least = PeerSecret::BYTES_MIN;
        format!("{}: the secret is too short: give {least} bytes or more, the same for all members", file.display())
            .into()
    })
}

/// Refuses an `--advertise` or a `--rack` that differs from a member's entry, which only a join changes.
pub(super) fn refuse_unannounced(cluster: &ClusterOptions, listed: &[String; 3]) -> Result<(), String> {
    let given = [("--advertise", &cluster.peers), ("--advertise", &cluster.clients), ("--rack", &cluster.rack)];
    match given.into_iter().zip(listed).find(|((_, given), listed)| !given.is_empty() && given != listed) {
        None => Ok(()),
        Some(((flag, given), listed)) => Err(format!(
            "{flag} would be ignored: the cluster lists this member with {listed:?}, and not with {given:?}. To announce \
             the change, start with --join and without --cluster-init; a cluster's only member joins its own address"
        )),
    }
}

/// Copies the cluster's sequencer ID and peer addresses into the server options.
fn adopt(client: &Client, members: Members, options: &mut ServerOptions) -> Result<(), String> {
    if members.me == 0 {
        return Err(format!("{} is not a cluster member: start it with --cluster-init", client.address()));
    }
    options.pipeline.log.store = Some(seriatim_wal::SequencerId(client.hello().store.0));
    options.peers.contacts = members.lines.into_iter().map(|line| (line.id, line.peer)).collect();
    Ok(())
}

/// The members. A server that is itself still joining knows none, so a request that only the leader answers moves on from it.
fn known_members(client: &Client) -> Result<Members, ClientError> {
    match client.members()? {
        members if members.me != 0 && members.lines.is_empty() => client.snapshot().and_then(|_| client.members()),
        members => Ok(members),
    }
}

/// Why a join fails, and the flag to check.
fn with_hint(error: &ClientError) -> String {
    let hint = match error {
        ClientError::Server(reply) | ClientError::Connect { cause: Cause::Server(reply), .. } => match reply.code {
            ErrorCode::Unauthorized => "--join-token-file takes a file with an admin token of the cluster",
            _ => return describe(error),
        },
        ClientError::Connect { cause: Cause::Io(io), .. } if explain_io(io).is_some() => {
            "check --join-tls-ca, and the host names in --join"
        }
        ClientError::Connect { cause: Cause::TokenInPlainText, .. } => {
            return "the token would cross the network in plain text: give --join-tls-ca, or add `clients` to \
                    --trust-network, or `sequencer` at a table server"
                .to_owned();
        }
        ClientError::Connect { cause: Cause::Closed, .. } => {
            "--join takes a member's --listen address, and needs --join-tls-ca if that member uses TLS"
        }
        ClientError::Connect { .. } => "--join takes a member's --listen address",
        _ => return describe(error),
    };
    format!("{}; {hint}", describe(error))
}

impl Joining {
    /// For a server that is on the fixed list of its cluster's members, under the name `host`.
    #[must_use]
    pub fn listed_as(self, host: &str) -> Joining {
        Joining { advertise: Some(host.to_owned()), is_listed: true, ..self }
    }

    /// Puts the cluster's sequencer ID and peer addresses into the options of a server that is about to start. Unless
    /// the server restarts, it waits for a member to answer.
    pub fn find_cluster(&mut self, options: &mut ServerOptions, is_restart: bool) -> Result<(), String> {
        if !is_restart {
            return self.discover(options).map_err(|error| format!("cannot join the cluster: {error}"));
        }
        // A restarting member already knows its peers, which may be waiting for it.
        if let Err(error) = self.discover_once(options) {
            tracing::warn!("cannot reach the cluster at {} yet: {error}", without_passwords(&self.addresses));
        }
        Ok(())
    }

    /// Why a step has failed. The hints about `--join` do not fit a server with a list of members.
    fn explain(&self, error: &ClientError) -> String {
        if self.is_listed { describe(error) } else { with_hint(error) }
    }

    fn discover_once(&mut self, options: &mut ServerOptions) -> Result<(), String> {
        let client = Client::connect(&self.addresses, self.options.clone()).map_err(|error| self.explain(&error))?;
        adopt(&client, known_members(&client).map_err(|error| self.explain(&error))?, options)?;
        self.client = Some(client);
        Ok(())
    }

    /// Waits for a member, unless every candidate refuses this server.
    fn discover(&mut self, options: &mut ServerOptions) -> Result<(), String> {
        let log = |why: &String| tracing::warn!("waiting for the cluster: {why}");
        let client = self.connect(log)?;
        loop {
            match known_members(&client) {
                Ok(members) => return adopt(&client, members, options),
                Err(error) if error.is_retryable() => log(&self.explain(&error)),
                Err(error) => return Err(self.explain(&error)),
            }
            std::thread::sleep(FAILURE_PAUSE);
        }
    }

    /// Returns the client, and waits for its first connection without a limit.
    fn connect(&mut self, log: impl Fn(&String)) -> Result<Client, String> {
        let mut wait = FIRST_WAIT;
        loop {
            if let Some(client) = &self.client {
                return Ok(client.clone());
            }
            let started = Instant::now();
            match Client::connect_within(&self.addresses, self.options.clone(), wait) {
                Ok(client) => self.client = Some(client),
                // It ends early only if every candidate refuses. The error itself may be the refusal of just one.
                Err(error) if started.elapsed() < wait => return Err(self.explain(&error)),
                Err(error) => log(&self.explain(&error)),
            }
            wait = LATER_WAIT;
        }
    }

    /// Leaves signals to the server, which now handles them.
    pub fn release_signals(&self) {
        self.exits_on_signal.store(false, Ordering::SeqCst);
    }

    /// Starts a thread that retries until this server is a member and, without `--learner`, a voter.
    pub fn start(mut self, server: &Server) -> std::io::Result<()> {
        let Some((id, peers)) = server.member() else { return Ok(()) };
        let reached = |address: SocketAddr| match &self.advertise {
            Some(host) => format!("{host}:{}", address.port()),
            None => address.to_string(),
        };
        let (peer, client) = (reached(peers), reached(server.address()));
        self.options.store = Some(server.store());
        std::thread::Builder::new().name("join".to_owned()).spawn(move || {
            let log = |why: &String| tracing::warn!("not a member yet: {why}");
            loop {
                let step = self.connect(log).and_then(|connection| self.try_to_join(&connection, id, &peer, &client));
                match step.inspect_err(log) {
                    Ok(true) => return,
                    Ok(false) => std::thread::sleep(STEP_PAUSE),
                    Err(_) => std::thread::sleep(FAILURE_PAUSE),
                }
            }
        })?;
        Ok(())
    }

    /// Takes the next step of the join. Returns true if the join is complete.
    fn try_to_join(&self, connection: &Client, id: u64, peer: &str, client: &str) -> Result<bool, String> {
        let members = connection.members().map_err(|error| self.explain(&error))?;
        let rack = self.rack.as_str();
        let known = members.lines.iter().find(|line| line.id == id);
        let change = match known {
            Some(line) if (line.peer.as_str(), line.client.as_str(), line.rack.as_str()) == (peer, client, rack) => {
                if line.role == MemberRole::Voter && self.learner {
                    tracing::warn!("--learner is ignored: this member votes already");
                }
                if line.role == MemberRole::Voter || self.learner {
                    tracing::info!("joined the cluster as a {}", line.role);
                    return Ok(true);
                }
                MembersChange::Promote { id }
            }
            _ => MembersChange::Add { id, peer, client, rack },
        };
        let old = members.lines.iter().find(|line| line.id != id && line.peer == peer).map(|line| line.id);
        match (connection.change_members(change), old) {
            (Ok(()), _) => Ok(false),
            (Err(ClientError::Members(MembersRefusal::NotCaughtUp { .. } | MembersRefusal::ChangeUnderWay)), _) => {
                Ok(false)
            }
            (Err(ClientError::Members(MembersRefusal::AlreadyThere)), Some(old))
                if self.is_listed && self.is_newcomer(client) =>
            {
                self.remove_predecessor(connection, old, peer).map(|()| false)
            }
            (Err(ClientError::Members(MembersRefusal::AlreadyThere)), _) if self.is_listed && known.is_none() => Err(
                "the cluster has removed this member: stop the server, move its data directory aside, and start it again"
                    .to_owned(),
            ),
            (Err(ClientError::Members(MembersRefusal::AlreadyThere)), Some(old)) => Err(format!(
                "member {old} has the address {peer}: if that was this server before its directory was emptied, run \
                 `seriatim cluster remove {old} --yes`; otherwise change --peers or --advertise"
            )),
            (Err(error), _) => Err(self.explain(&error)),
        }
    }

    /// Whether this server, which clients reach at `own_address`, has never been a member. A removed member that comes
    /// back with its old disk cannot join again, and so must not remove its successor.
    fn is_newcomer(&self, own_address: &str) -> bool {
        let members = Client::connect(own_address, self.options.clone()).and_then(|own| own.members());
        members.is_ok_and(|members| members.lines.is_empty())
    }

    /// Removes the member `old`, which has this server's address `peer`, unless the leader still hears from it.
    fn remove_predecessor(&self, connection: &Client, old: u64, peer: &str) -> Result<(), String> {
        // The refused change has led the client to the leader, which alone knows when it has last heard from a member.
        let members = connection.members().map_err(|error| describe(&error))?;
        let is_heard = |line: &MemberInfo| line.id == old && line.heard_ms.is_some_and(|ms| ms < SILENT_MS_MIN);
        if members.me != members.leader || members.leader == old || members.lines.iter().any(is_heard) {
            return Err(format!(
                "member {old} has the address {peer}, and has answered lately: if this message repeats, stop the other \
                 server that has this address"
            ));
        }
        connection.change_members(MembersChange::Remove { id: old }).map_err(|error| describe(&error))?;
        tracing::info!("removed member {old}, which had this server's address before its data was lost");
        Ok(())
    }
}
