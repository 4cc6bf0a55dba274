//! Cluster settings of a server, and the steps by which it joins a cluster and becomes a voter.

use std::error::Error;
use std::net::SocketAddr;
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
use seriatim_wire::{ErrorCode, MemberRole, Members, MembersChange, MembersRefusal};
use signal_hook::consts::{SIGINT, SIGTERM};

use super::listen_address::ListenAddress;
use super::reload::describe_identity;
use seriatim_console::target::{ServerArgs, describe};

/// Timeout of requests to the cluster while joining.
const JOIN_TIMEOUT: Duration = Duration::from_secs(5);
/// The waits for a connection before the first log message, and between later ones. A lookup may take all of one.
const FIRST_WAIT: Duration = Duration::from_secs(1);
const LATER_WAIT: Duration = Duration::from_secs(60);
/// The pauses between two steps of a join, and after a failed one.
const STEP_PAUSE: Duration = Duration::from_millis(50);
const FAILURE_PAUSE: Duration = Duration::from_secs(1);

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
    /// Confirm leadership with a majority before each begin instead of relying on a clock-based lease; adds a round
    /// trip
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
    servers: ServerArgs,
    options: ClientOptions,
    /// One client serves the whole join, so that it keeps the answers of its lookups.
    client: Option<Client>,
    /// While true, SIGTERM and SIGINT end the process at once. The first process of a container ignores them by default.
    exits_on_signal: Arc<AtomicBool>,
    learner: bool,
    rack: String,
    advertise: Option<String>,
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
            tracing::warn!("--advertise is ignored for an address with port 0: give --listen and --peers fixed ports");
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
            strict: self.strict_begins,
        });
        options.peers.listen = self.peers.resolve()?;
        options.peers.options.secret = self.cluster_secret.as_deref().map(read_secret).transpose()?;
        if let (Some(authorities), Some(identity)) = (&self.cluster_ca, &options.identity) {
            options.peers.options.tls = Some(PeerTls::new(identity.clone(), authorities).map_err(describe_identity)?);
        }
        Ok(())
    }

    /// With `--join`, fetches the cluster's sequencer ID and peer addresses before the server starts.
    pub fn join(
        &self,
        options: &mut ServerOptions,
        directory: Option<&Path>,
    ) -> Result<Option<Joining>, Box<dyn Error>> {
        let Some(servers) = self.servers_to_join() else { return Ok(None) };
        let mut joining = Joining {
            options: servers.options(JOIN_TIMEOUT)?,
            servers,
            client: None,
            exits_on_signal: Arc::new(true.into()),
            learner: self.learner,
            rack: self.rack.clone(),
            advertise: self.advertise.clone(),
        };
        if directory.is_some_and(|directory| directory.join("identity").exists()) {
            // A restarting member already knows its peers, which may be waiting for it.
            if let Err(error) = joining.discover_once(options) {
                tracing::warn!("cannot reach the cluster at {} yet: {error}", without_passwords(&joining.servers.addr));
            }
        } else {
            for signal in [SIGTERM, SIGINT] {
                signal_hook::flag::register_conditional_shutdown(signal, 0, Arc::clone(&joining.exits_on_signal))?;
            }
            joining.discover(options).map_err(|error| format!("cannot join the cluster: {error}"))?;
        }
        Ok(Some(joining))
    }
}

fn read_secret(file: &Path) -> Result<PeerSecret, Box<dyn Error>> {
    let text = seriatim_files::read(file)
        .map_err(|error| format!("read the cluster secret in {}: {error}", printable(file).display()))?;
    PeerSecret::new(&text).ok_or_else(|| {
        let least = PeerSecret::BYTES_MIN;
        format!("{}: the secret is too short: give {least} bytes or more, the same for all members", file.display())
            .into()
    })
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
        ClientError::Connect { cause: Cause::Closed, .. } => {
            "--join takes a member's --listen address, and needs --join-tls-ca if that member uses TLS"
        }
        ClientError::Connect { .. } => "--join takes a member's --listen address",
        _ => return describe(error),
    };
    format!("{}; {hint}", describe(error))
}

impl Joining {
    fn discover_once(&mut self, options: &mut ServerOptions) -> Result<(), String> {
        let client = Client::connect(&self.servers.addr, self.options.clone()).map_err(|error| with_hint(&error))?;
        adopt(&client, known_members(&client).map_err(|error| with_hint(&error))?, options)?;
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
                Err(error) if error.is_retryable() => log(&with_hint(&error)),
                Err(error) => return Err(with_hint(&error)),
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
            match Client::connect_within(&self.servers.addr, self.options.clone(), wait) {
                Ok(client) => self.client = Some(client),
                // It ends early only if every candidate refuses. The error itself may be the refusal of just one.
                Err(error) if started.elapsed() < wait => return Err(with_hint(&error)),
                Err(error) => log(&with_hint(&error)),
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
        let members = connection.members().map_err(|error| with_hint(&error))?;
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
            (Err(ClientError::Members(MembersRefusal::AlreadyThere)), Some(old)) => Err(format!(
                "member {old} has the address {peer}: if that was this server before its directory was emptied, run \
                 `seriatim cluster remove {old} --yes`; otherwise change --peers or --advertise"
            )),
            (Err(error), _) => Err(with_hint(&error)),
        }
    }
}
