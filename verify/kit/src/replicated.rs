//! A Redis or PostgreSQL primary with asynchronous replicas behind one stable address, as a managed service has it.
//!
//! ```text
//!  clients ──▶ front proxy ──▶ the primary ◀── a proxy for each replica, which can hold the stream back ◀── replicas
//! ```
//! The servers are *nodes*, numbered from 0, the first primary.

use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{fs, io};

use crate::mutex::lock;
use crate::postgres;
use crate::proxy::{Link, Proxy, Unit, Way};
use crate::redis::Redis;
use crate::supervised::Supervised;
use crate::wait::{TIMEOUT, poll};

/// A new replica is served at once.
pub(crate) const REDIS_SETTINGS: &str = "--repl-diskless-sync-delay 0";
/// A standby that lags still finds its log, and reconnects promptly. A new copy need not wait for a slow checkpoint.
const POSTGRES_SETTINGS: &str = "wal_keep_size=256MB wal_retrieve_retry_interval=50ms checkpoint_completion_target=0";
const POLL_PAUSE: Duration = Duration::from_millis(50);

/// A primary and its replicas.
pub struct Replicated {
    nodes: Vec<Node>,
    primary: usize,
    front: Proxy,
    /// For each node, the way to the primary while it is a replica.
    upstreams: Vec<Proxy>,
    routes: Arc<Routes>,
}

enum Node {
    Redis(Box<Redis>),
    /// `None` once it is killed.
    Postgres(Option<Supervised>),
}

/// What the proxies' threads share with the owner.
#[derive(Default)]
struct Routes {
    state: Mutex<RouteState>,
    changed: Condvar,
}

#[derive(Default)]
struct RouteState {
    /// The primary's Unix socket.
    socket: PathBuf,
    /// Counts the primaries' deaths and replacements. A stream that was held back across one is lost.
    epoch: u64,
    lagging: Vec<usize>,
}

impl Replicated {
    /// Starts Redis servers in subdirectories of `directory`, and waits until the replicas follow. See [`Redis::start`] for the
    /// commands and the settings.
    pub fn redis(
        command: impl Fn() -> io::Result<Command>,
        directory: &Path,
        replicas: usize,
        settings: &str,
    ) -> io::Result<Replicated> {
        let start = |node: usize| {
            let directory = directory.join(node.to_string());
            fs::create_dir_all(&directory)?;
            let server = Redis::start(command()?, &directory, &format!("{REDIS_SETTINGS} {settings}"));
            Ok(Node::Redis(Box::new(server.map_err(io::Error::other)?)))
        };
        Replicated::join((0..=replicas).map(start).collect::<io::Result<_>>()?)
    }

    /// Starts PostgreSQL servers, and waits until the standbys stream. See [`postgres::start`] for the settings and `log`.
    pub fn postgres(standbys: usize, settings: &str, log: Option<&Path>) -> io::Result<Replicated> {
        let primary = postgres::start(&format!("{POSTGRES_SETTINGS} {settings}"), log)?;
        wait_for("PostgreSQL to start", || postgres::query(&primary, "SELECT 1").is_ok())?;
        let standbys = (0..standbys).map(|_| None);
        Replicated::join([Some(primary)].into_iter().chain(standbys).map(Node::Postgres).collect())
    }

    fn join(nodes: Vec<Node>) -> io::Result<Replicated> {
        let routes = Arc::new(Routes::default());
        routes.change(|state| state.socket = nodes[0].socket());
        let upstreams = (0..nodes.len()).map(|node| routes.proxy(Some(node))).collect::<io::Result<_>>()?;
        let mut all = Replicated { nodes, primary: 0, front: routes.proxy(None)?, upstreams, routes };
        all.replicas().into_iter().try_for_each(|node| all.rejoin(node))?;
        Ok(all)
    }

    /// The URL that always leads to the primary.
    pub fn address(&self) -> String {
        match self.nodes[0] {
            Node::Redis(_) => format!("redis://{}", self.front.address()),
            Node::Postgres(_) => format!("postgres://{}@{}/postgres", postgres::USER, self.front.address()),
        }
    }

    /// The URL of one node. That of a PostgreSQL node changes when it rejoins.
    pub fn address_of(&self, node: usize) -> io::Result<String> {
        match &self.nodes[node] {
            Node::Redis(server) => Ok(server.address()),
            Node::Postgres(server) => Ok(postgres::address(running(server)?, postgres::USER)),
        }
    }

    /// The proxy at [`Replicated::address`].
    pub fn front(&self) -> &Proxy {
        &self.front
    }

    /// The primary's number.
    pub fn primary(&self) -> usize {
        self.primary
    }

    /// The numbers of the other nodes, running or not.
    pub fn replicas(&self) -> Vec<usize> {
        (0..self.nodes.len()).filter(|node| *node != self.primary).collect()
    }

    /// Runs a Redis command, whose words are separated by spaces, or an SQL statement on a node, and returns its output.
    pub fn ask(&self, node: usize, request: &str) -> io::Result<String> {
        match &self.nodes[node] {
            Node::Redis(server) => server.ask(&request.split(' ').collect::<Vec<_>>()),
            Node::Postgres(server) => postgres::query(running(server)?, request),
        }
    }

    /// Holds back what the primary sends to a replica, which stays connected, or lets it catch up.
    pub fn lag(&self, replica: usize, lags: bool) {
        self.routes.change(|state| {
            state.lagging.retain(|node| *node != replica);
            state.lagging.extend(lags.then_some(replica));
        });
    }

    /// Crashes a node. If it is the primary, what was held back never arrives.
    pub fn kill(&mut self, node: usize) {
        match &mut self.nodes[node] {
            Node::Redis(server) => server.kill(),
            Node::Postgres(server) => server.take().into_iter().for_each(Supervised::stop),
        }
        if node == self.primary {
            self.end_streams();
        }
    }

    /// Makes a replica the primary, for new connections and for the other replicas, and ends all lag. An old primary that
    /// still runs is deposed: it keeps its connections and takes writes, but has no replicas.
    pub fn promote(&mut self, replica: usize) -> io::Result<()> {
        // No replica may return to the old primary meanwhile.
        self.routes.change(|state| state.socket = PathBuf::new());
        self.end_streams();
        self.detach(replica)?;
        self.make_primary(replica);
        Ok(())
    }

    /// Makes a replica stop following. It keeps what it has, as a backup would.
    pub fn detach(&self, replica: usize) -> io::Result<()> {
        match self.nodes[replica] {
            Node::Redis(_) => self.ask(replica, "REPLICAOF NO ONE").map(drop),
            Node::Postgres(_) => self.ask(replica, "SELECT pg_promote()").map(drop),
        }
    }

    /// Leads new connections and the replicas to a [detached](Replicated::detach) node.
    pub fn make_primary(&mut self, node: usize) {
        self.primary = node;
        self.routes.change(|state| state.socket = self.nodes[node].socket());
    }

    /// Restarts the primary as after a power cut. PostgreSQL loses the log that it had not written, and Redis up to `lost_bytes`
    /// of its append-only file, synced or not.
    pub fn cut_power(&mut self, lost_bytes: u64) -> io::Result<()> {
        match &mut self.nodes[self.primary] {
            Node::Redis(server) => {
                server.kill();
                shorten_append_only_file(
                    server.socket().parent().expect("the socket is in its directory"),
                    lost_bytes,
                )?;
                server.restart().map_err(io::Error::other)?;
            }
            Node::Postgres(server) => {
                running(server)?.restart("QUIT")?;
                wait_for("PostgreSQL to start", || {
                    running(server).and_then(|it| postgres::query(it, "SELECT 1")).is_ok()
                })?;
            }
        }
        self.end_streams();
        Ok(())
    }

    /// Kills a node other than the primary, if it runs, and starts it as a replica with a new copy. Waits until it follows.
    pub fn rejoin(&mut self, node: usize) -> io::Result<()> {
        assert_ne!(node, self.primary, "the primary cannot be its own replica");
        self.lag(node, false);
        let upstream = self.upstreams[node].address();
        match &mut self.nodes[node] {
            Node::Redis(server) => {
                server.restart().map_err(io::Error::other)?;
                server.run(&["REPLICAOF", &upstream.ip().to_string(), &upstream.port().to_string()])?;
                wait_until_redis_follows(server)?;
                // The primary counts a replica without a port only once it has noticed the end of the initial copy.
                let Node::Redis(primary) = &self.nodes[self.primary] else { unreachable!("all nodes are of one kind") };
                let is_copying = |info: String| info.contains("state=wait_bgsave") || info.contains("state=send_bulk");
                wait_for("the primary to end its copy", || primary.ask(&["INFO"]).is_ok_and(|info| !is_copying(info)))
            }
            Node::Postgres(server) => {
                server.take().into_iter().for_each(Supervised::stop);
                let server = server.insert(postgres::start_standby_of(upstream)?);
                let streams = || postgres::query(server, "SELECT status FROM pg_stat_wal_receiver");
                wait_for("a standby to stream", || streams().is_ok_and(|status| status == "streaming"))?;
                // The primary knows a connection for a standby's only from the standby's first report on.
                let newest =
                    "SELECT replay_lsn IS NOT NULL FROM pg_stat_replication ORDER BY backend_start DESC LIMIT 1";
                wait_for("a standby to report", || self.ask(self.primary, newest).is_ok_and(|has| has == "t"))
            }
        }
    }

    fn end_streams(&self) {
        self.routes.change(|state| {
            state.epoch += 1;
            state.lagging.clear();
        });
        for link in self.upstreams.iter().flat_map(Proxy::links) {
            link.cut();
        }
    }
}

impl Drop for Replicated {
    fn drop(&mut self) {
        self.end_streams();
    }
}

impl Node {
    fn socket(&self) -> PathBuf {
        match self {
            Node::Redis(server) => server.socket().into(),
            Node::Postgres(server) => server.as_ref().map(postgres::socket).unwrap_or_default(),
        }
    }
}

impl Routes {
    fn lock(&self) -> MutexGuard<'_, RouteState> {
        lock(&self.state)
    }

    fn change(&self, change: impl FnOnce(&mut RouteState)) {
        change(&mut self.lock());
        self.changed.notify_all();
    }

    /// A proxy to the primary of the moment, for a replica or for clients.
    fn proxy(self: &Arc<Routes>, replica: Option<usize>) -> io::Result<Proxy> {
        let routes = Arc::clone(self);
        Proxy::routing(Unit::Bytes, move || {
            let (state, routes) = (routes.lock(), Arc::clone(&routes));
            let epoch = state.epoch;
            let filter = move |link: &Link, way: Way, bytes: &[u8]| {
                if let (Some(replica), Way::Reply) = (replica, way) {
                    routes.wait_out_lag(replica, epoch)?;
                }
                link.send(way, bytes)
            };
            Ok((UnixStream::connect(&state.socket)?, filter))
        })
    }

    fn wait_out_lag(&self, replica: usize, epoch: u64) -> io::Result<()> {
        let state = self.changed.wait_while(self.lock(), |state| state.lagging.contains(&replica));
        let is_current = state.unwrap_or_else(PoisonError::into_inner).epoch == epoch;
        if is_current { Ok(()) } else { Err(io::ErrorKind::ConnectionReset.into()) }
    }
}

/// Cuts the end off the newest part of the append-only file, which the last line of its manifest names.
fn shorten_append_only_file(directory: &Path, bytes: u64) -> io::Result<()> {
    let directory = directory.join("appendonlydir");
    let manifest = fs::read_to_string(directory.join("appendonly.aof.manifest"))?;
    let name = manifest.lines().last().and_then(|line| line.split(' ').nth(1));
    let file = fs::File::options().write(true).open(directory.join(name.unwrap_or_default()))?;
    file.set_len(file.metadata()?.len().saturating_sub(bytes))
}

fn running(server: &Option<Supervised>) -> io::Result<&Supervised> {
    server.as_ref().ok_or_else(|| io::Error::other("the node was killed"))
}

pub(crate) fn redis_follows(replica: &Redis) -> bool {
    // Until the rewrite after the copy is over, the replica has no append-only file.
    let wanted = ["master_link_status:up", "aof_rewrite_in_progress:0", "aof_rewrite_scheduled:0"];
    replica.ask(&["INFO"]).is_ok_and(|info| wanted.iter().all(|line| info.contains(line)))
}

pub(crate) fn wait_until_redis_follows(replica: &Redis) -> io::Result<()> {
    wait_for("a replica to follow", || redis_follows(replica))
}

pub(crate) fn wait_for(what: &str, mut holds: impl FnMut() -> bool) -> io::Result<()> {
    let held = poll(TIMEOUT, POLL_PAUSE, || holds().then_some(()));
    held.ok_or_else(|| io::Error::other(format!("timed out waiting for {what}")))
}
