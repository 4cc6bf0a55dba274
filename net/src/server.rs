//! The server: assembles a pipeline from sockets, the system clock and the configured storage.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use seriatim_core::HotId;
use seriatim_engine::driver::{Injector, memory_check, random};
use seriatim_engine::{Count, Counts, Failure, InjectedBug, NoBugs, Options, RecoveryReport, StartError, SystemClock};
use seriatim_wal::{DiskOptions, DiskStorage, MemoryStorage, OpenError, Storage};

#[cfg(feature = "cluster")]
use crate::cluster::peers::{MemberId, PeerOptions, PeerSockets, Peers};
#[cfg(feature = "admin")]
use crate::monitoring::saturation::SaturationCounts;
use crate::pipeline::{InternalAccess, Pipeline, ServerLimits};
use crate::tephra::TephraOptions;
use crate::transport::sockets::{Sockets, Stop};
#[cfg(feature = "tls")]
use crate::transport::tls::Identity;
use crate::transport::tokens::Authenticator;
use crate::worker::balance::Lending;
#[cfg(feature = "cluster")]
use seriatim_engine::ClusterStart;

/// How long the sync of lossy storage takes: 2 ms, like a disk's.
const LOSSY_SYNC: Duration = Duration::from_millis(2);

/// How long a start waits for the address and the directory of a server that was just killed: 1 s. The kernel releases
/// them only when the last write of the dead process has finished.
const PREDECESSOR_GONE_AFTER: Duration = Duration::from_secs(1);
const START_RETRY_EVERY: Duration = Duration::from_millis(20);

/// Maximum number of deciding threads.
const THREADS_MAX: usize = 64;

type ServerPipeline = Pipeline<Sockets, SystemClock, Box<dyn Storage>, NoBugs>;

/// Puts a wrapper around a storage.
type Wrap<'a> = &'a dyn Fn(Box<dyn Storage>) -> Box<dyn Storage>;

/// Where a server keeps its log.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StorageKind {
    /// Files in this directory, synced before anything is acknowledged.
    Disk(PathBuf),
    /// Memory: nothing outlives the process. For development.
    Memory,
    /// Files in this directory, but unsynced bytes live in the process and die with it: a killed process loses what a
    /// power cut would take. For crash tests.
    Lossy(PathBuf),
}

/// How to start a server.
#[derive(Clone, Debug)]
pub struct ServerOptions {
    /// Where clients connect over TCP; port 0 takes a free one.
    pub listen: SocketAddr,
    /// The ports that may listen beyond loopback without encryption or without authentication.
    pub trust_network: TrustedPorts,
    /// The TLS certificate and key for TCP connections. `None`: no encryption.
    #[cfg(feature = "tls")]
    pub identity: Option<Identity>,
    /// Tokens that clients must present, also on the Unix socket. `None`: no authentication; every client is an admin.
    pub gate: Option<Authenticator>,
    /// A Unix socket to listen on as well.
    pub unix: Option<PathBuf>,
    /// Where the log is kept.
    pub storage: StorageKind,
    /// The pipeline's settings.
    pub pipeline: Options,
    /// Limits on connections and their buffers.
    pub limits: ServerLimits,
    /// Where the other members of a cluster reach this one. Only for members: see [`Options::cluster`].
    #[cfg(feature = "cluster")]
    pub peers: PeerPort,
    /// An injected bug, for testing the checkers.
    pub plant: InjectedBug,
}

/// For each port of a server, whether everybody who can reach it or read its traffic is trusted.
#[derive(Clone, Copy, Default, Debug)]
pub struct TrustedPorts {
    /// The port for clients.
    pub clients: bool,
    /// The port for the other members. A member with a certificate then accepts connections with and without TLS, so that a
    /// cluster can turn TLS on one member at a time.
    pub members: bool,
    /// The port for Tephra's clients.
    pub tephra: bool,
}

/// Settings of the port for traffic between cluster members.
#[cfg(feature = "cluster")]
#[derive(Clone, Debug)]
pub struct PeerPort {
    /// Where this member listens for the others; port 0 takes a free one.
    pub listen: SocketAddr,
    /// Authentication and encryption between members.
    pub options: PeerOptions,
    /// Members to contact until the membership is known: those of the cluster to join.
    pub contacts: Vec<(MemberId, String)>,
}

impl ServerOptions {
    /// A server on a free loopback port.
    pub fn new(storage: StorageKind) -> ServerOptions {
        ServerOptions {
            listen: SocketAddr::from(([127, 0, 0, 1], 0)),
            trust_network: TrustedPorts::default(),
            gate: None,
            #[cfg(feature = "tls")]
            identity: None,
            unix: None,
            storage,
            pipeline: Options::default(),
            limits: ServerLimits::default(),
            #[cfg(feature = "cluster")]
            peers: PeerPort {
                listen: SocketAddr::from(([127, 0, 0, 1], 0)),
                options: PeerOptions::default(),
                contacts: Vec::new(),
            },
            plant: InjectedBug::Nothing,
        }
    }

    /// Validates the options as far as possible without starting.
    ///
    /// # Errors
    /// Those of [`Server::start`].
    pub fn check(&self) -> Result<(), StartError> {
        self.pipeline.limits.check()?;
        if self.is_exposed() && !self.trust_network.clients {
            return Err(StartError::NotLoopback { address: self.listen });
        }
        #[cfg(feature = "cluster")]
        if self.pipeline.cluster.as_ref().is_some_and(|cluster| cluster.birth != ClusterStart::None) {
            check_peers(self)?;
        }
        Ok(())
    }

    /// Whether other machines can reach the port for clients, although it lacks encryption or authentication.
    pub fn is_exposed(&self) -> bool {
        #[cfg(feature = "tls")]
        let is_encrypted = self.identity.is_some();
        #[cfg(not(feature = "tls"))]
        let is_encrypted = false;
        let is_guarded = is_encrypted && self.gate.is_some();
        !self.listen.ip().is_loopback() && !is_guarded
    }
}

#[cfg(feature = "cluster")]
impl PeerPort {
    /// Whether other machines can reach this port, although it lacks encryption or authentication.
    pub fn is_exposed(&self) -> bool {
        !self.listen.ip().is_loopback() && !self.options.is_guarded()
    }
}

/// A server that has recovered and listens, and serves once it is run.
pub struct Server {
    address: SocketAddr,
    tephra_address: Option<SocketAddr>,
    stop: Stop,
    report: RecoveryReport,
    write_path: String,
    #[cfg(feature = "cluster")]
    member: Option<(MemberId, SocketAddr)>,
    #[cfg_attr(not(feature = "admin"), expect(dead_code, reason = "for the admin port"))]
    internal: InternalAccess,
    #[cfg(feature = "admin")]
    gate: Option<Authenticator>,
    pipeline: Box<ServerPipeline>,
    /// Deciding threads.
    threads: usize,
    lending: Lending,
}

impl Server {
    /// Listens, recovers, and makes this run's first group durable.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn start(options: ServerOptions) -> Result<Server, StartError> {
        Server::start_wrapped(options, &|storage| storage)
    }

    /// Like [`Server::start`], and also listens for the clients of Apache Tephra.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn start_with_tephra(options: ServerOptions, tephra: &TephraOptions) -> Result<Server, StartError> {
        Server::start_with(options, Some(tephra), &|storage| storage)
    }

    /// Like [`Server::start`], with a wrapper around the storage: for fault injection.
    #[doc(hidden)]
    pub fn start_wrapped(options: ServerOptions, wrap: Wrap<'_>) -> Result<Server, StartError> {
        Server::start_with(options, None, wrap)
    }

    /// [`Server::start_with_tephra`] and [`Server::start_wrapped`] in one.
    #[doc(hidden)]
    pub fn start_with(
        options: ServerOptions,
        tephra: Option<&TephraOptions>,
        wrap: Wrap<'_>,
    ) -> Result<Server, StartError> {
        retry_while_in_use(|| Server::try_start(options.clone(), tephra, wrap))
    }

    fn try_start(options: ServerOptions, tephra: Option<&TephraOptions>, wrap: Wrap<'_>) -> Result<Server, StartError> {
        let storage: Box<dyn Storage> = match options.storage.clone() {
            StorageKind::Disk(directory) => Box::new(DiskStorage::new(directory, DiskOptions::default())),
            // A random seed gives each its own sequencer ID and boot ID, by which clients and members tell servers
            // apart.
            StorageKind::Memory => Box::new(MemoryStorage::with_seed(u64::from_le_bytes(random()))),
            StorageKind::Lossy(directory) => Box::new(DiskStorage::lossy(directory, LOSSY_SYNC)),
        };
        Server::assemble(wrap(storage), options, tephra)
    }

    /// Like [`Server::start`], over the caller's storage. Ignores `options.storage` and `options.plant`.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn start_over(storage: Box<dyn Storage>, options: ServerOptions) -> Result<Server, StartError> {
        Server::assemble(storage, ServerOptions { plant: InjectedBug::Nothing, ..options }, None)
    }

    /// The storage is a trait object: a few calls per group do not justify compiling a pipeline for each kind.
    fn assemble(
        storage: Box<dyn Storage>,
        options: ServerOptions,
        tephra: Option<&TephraOptions>,
    ) -> Result<Server, StartError> {
        options.check()?;
        tephra.map_or(Ok(()), |tephra| tephra.check(options.trust_network.tephra))?;
        memory_check::warn_of_growth(
            &options.pipeline.limits,
            memory_check::log_bytes(&storage, &options.pipeline.log),
        );
        let listen = |source: io::Error| StartError::Listen { address: options.listen.to_string(), source };
        let (mut sockets, stop) = Sockets::listen(options.listen, options.unix.as_deref())?;
        #[cfg(feature = "tls")]
        options.identity.iter().for_each(|identity| sockets.encrypt(identity.clone()));
        let address = sockets.local_addr().map_err(listen)?;
        let mut listen_for_tephra =
            |address| sockets.listen_for_tephra(address).map_err(|source| not_listening(address, source));
        let tephra_address = tephra.map(|tephra| listen_for_tephra(tephra.listen)).transpose()?;
        let connector = sockets.connector(&stop);
        #[cfg_attr(
            not(any(feature = "cluster", feature = "tls")),
            expect(unused_mut, reason = "for members and certificates")
        )]
        let mut settings = options.pipeline.clone();
        #[cfg(feature = "tls")]
        options.identity.iter().for_each(|identity| settings.certificate_until_s = identity.until_s());
        #[cfg(feature = "cluster")]
        let mut peers = bind_new_member(&mut settings, &options, address)?;
        let (clock, limits) = (SystemClock::default(), options.limits.clone());
        let injector = Injector::of_named(options.plant, settings.batch_plant);
        let (mut pipeline, report) =
            Pipeline::<_, _, _, NoBugs>::start_with(sockets, clock, storage, &settings, limits, injector)?;
        #[cfg(feature = "tls")]
        options.identity.iter().for_each(|identity| identity.count_failures_in(pipeline.rejections()));
        pipeline.watch_log().map_err(listen)?;
        tephra.inspect(|tephra| pipeline.serve_tephra(tephra));
        #[cfg(feature = "cluster")]
        let member = match pipeline.member_id() {
            Some(id) => {
                let mut peers = match peers.take() {
                    Some(peers) => peers,
                    None => listen_for_peers(&options)?,
                };
                peers.introduce(pipeline.sequencer_id().0, id);
                peers.set_members(&options.peers.contacts);
                let address = peers.local_addr().map_err(listen)?;
                pipeline.meet(Box::new(peers), &settings).map_err(listen)?;
                Some((id, address))
            }
            None => None,
        };
        if let Some(gate) = &options.gate {
            pipeline.ask_for_tokens(gate.clone());
        }
        let cores = std::thread::available_parallelism().map_or(1, usize::from);
        pipeline.adapt_waits(cores > 1);
        let threads = default_threads(cores);
        Ok(Server {
            address,
            tephra_address,
            stop,
            report,
            write_path: pipeline.write_path(),
            #[cfg(feature = "cluster")]
            member,
            internal: pipeline.admit_internal(connector),
            #[cfg(feature = "admin")]
            gate: options.gate,
            pipeline: Box::new(pipeline),
            threads,
            lending: Lending::WhenBusy,
        })
    }

    /// The member ID and peer address; `None` on a standalone server.
    #[cfg(feature = "cluster")]
    pub fn member(&self) -> Option<(MemberId, SocketAddr)> {
        self.member
    }

    /// Where clients connect.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Where the clients of Apache Tephra connect, if they are served.
    pub fn tephra_address(&self) -> Option<SocketAddr> {
        self.tephra_address
    }

    /// Sets the thresholds of the alarms about cleaning.
    pub fn set_cleaning_alarms(&mut self, thresholds: crate::CleaningAlarms) {
        self.pipeline.set_cleaning_alarms(thresholds);
    }

    /// Sets the limits of each feed's tail and of its consumers.
    ///
    /// # Errors
    /// If a size is out of range.
    pub fn set_feed_settings(&mut self, settings: crate::FeedSettings) -> Result<(), seriatim_core::LimitsError> {
        self.pipeline.set_feed_settings(settings)
    }

    /// The summary of recovery.
    pub fn report(&self) -> &RecoveryReport {
        &self.report
    }

    /// Whether acknowledged commits survive a crash and a power failure.
    pub fn is_durable(&self) -> bool {
        self.pipeline.is_durable()
    }

    /// A description of the I/O method that wrote the log at the start.
    pub fn write_path(&self) -> &str {
        &self.write_path
    }

    /// The server's metrics.
    pub fn counts(&self) -> Arc<Counts> {
        self.pipeline.counts()
    }

    /// The sequencer ID.
    pub fn store(&self) -> seriatim_wire::SequencerId {
        self.pipeline.sequencer_id()
    }

    #[cfg(feature = "admin")]
    pub(crate) fn internal(&self) -> InternalAccess {
        self.internal.clone()
    }

    #[cfg(feature = "admin")]
    pub(crate) fn gate(&self) -> Option<Authenticator> {
        self.gate.clone()
    }

    /// A function that returns the change IDs with the most conflicts, from any thread while the server runs. See
    /// [`HotId`].
    pub fn hot_ids(&self) -> impl Fn() -> Vec<HotId> + Send + Sync + 'static {
        let core = self.pipeline.reports().core.clone();
        move || core.read(|core| core.current_hot_ids())
    }

    /// A handle that stops this server from any thread.
    pub fn stop_handle(&self) -> Stop {
        self.stop.clone()
    }

    /// Sets the number of deciding threads, including the one that calls [`Server::run`], to between 1 and 64. The others
    /// work only while that one is short of time. The default is half of the cores, at most 8.
    pub fn set_threads(&mut self, threads: usize) {
        self.threads = threads.clamp(1, THREADS_MAX);
    }

    /// Keeps the event loop from busy-polling for the end of a fast sync and for the next request of a quick client. By
    /// default it does so while that pays, if there is more than one core.
    pub fn disable_busy_poll(&mut self) {
        self.pipeline.disable_busy_poll();
    }

    /// Closes the connection of a client whose machine has been silent for 3 s, instead of about a minute. For a server
    /// whose clients are the table servers of its own cluster: their commits stay in doubt until their sessions end.
    #[doc(hidden)]
    pub fn expect_nearby_clients(&mut self) {
        self.pipeline.network().expect_nearby_clients();
    }

    /// Limits how long a transaction may reserve its keys, which is never less than 250 ms. Zero turns reservations off.
    /// Default 60 s.
    pub fn set_reservation_max(&mut self, time: Duration) {
        self.pipeline.set_reservation_max(time);
    }

    /// The number of deciding threads.
    pub fn threads(&self) -> usize {
        self.threads
    }

    /// The number of requests that the further deciding threads have decided.
    pub fn worker_requests(&self) -> Arc<Count> {
        self.pipeline.worker_requests()
    }

    #[cfg(feature = "admin")]
    pub(crate) fn saturation(&self) -> Arc<SaturationCounts> {
        self.pipeline.saturation()
    }

    /// Has the further deciding threads serve whatever the load: for tests.
    #[doc(hidden)]
    pub fn always_use_workers(&mut self) {
        self.lending = Lending::Always;
    }

    /// Injects a bug: the queue of a hot key is never passed on.
    #[doc(hidden)]
    pub fn inject_lease_outlives_holder(&mut self) {
        self.pipeline.inject_lease_outlives_holder();
    }

    /// Serves on this thread until stopped. All decisions made by then are made durable and answered.
    ///
    /// # Errors
    /// If the log or the event loop failed. Acknowledged commits are safe; end the process.
    pub fn run(self) -> Result<(), Failure> {
        let Server { mut pipeline, stop, threads, lending, .. } = self;
        if let Err(error) = pipeline.start_workers(threads - 1, lending, stop.waker()) {
            tracing::warn!("cannot start the workers, so one thread decides: {error}");
        }
        while !stop.is_asked() {
            pipeline.turn()?;
        }
        pipeline.stop()
    }
}

/// Half of the cores, which leaves the rest to the network stack, the log's writes and the applications. Beyond eight
/// threads, the event loop's share of each transaction limits clients that pipeline.
fn default_threads(cores: usize) -> usize {
    (cores / 2).clamp(1, 8)
}

/// Binds the peer port before recovery if the directory may become a member's, because its addresses are recorded then.
#[cfg(feature = "cluster")]
fn bind_new_member(
    settings: &mut Options,
    options: &ServerOptions,
    clients: SocketAddr,
) -> Result<Option<PeerSockets>, StartError> {
    let Some(cluster) = settings.cluster.as_mut().filter(|cluster| cluster.birth != ClusterStart::None) else {
        return Ok(None);
    };
    let peers = listen_for_peers(options)?;
    let address = peers.local_addr().map_err(|source| not_listening(options.peers.listen, source))?;
    if cluster.peers.is_empty() {
        cluster.peers = address.to_string();
    }
    if cluster.clients.is_empty() {
        cluster.clients = clients.to_string();
    }
    Ok(Some(peers))
}

#[cfg(feature = "cluster")]
fn listen_for_peers(options: &ServerOptions) -> Result<PeerSockets, StartError> {
    check_peers(options)?;
    let (address, peers) = (options.peers.listen, options.peers.options.clone());
    #[cfg(feature = "tls")]
    let peers = match &options.identity {
        Some(identity) if options.trust_network.members => {
            PeerOptions { accepts_both: Some(identity.clone()), ..peers }
        }
        _ => peers,
    };
    PeerSockets::listen(address, peers).map_err(|source| not_listening(address, source))
}

/// Refuses an unprotected peer port beyond loopback.
#[cfg(feature = "cluster")]
fn check_peers(options: &ServerOptions) -> Result<(), StartError> {
    match options.peers.is_exposed() && !options.trust_network.members {
        true => Err(StartError::PeersNotLoopback { address: options.peers.listen }),
        false => Ok(()),
    }
}

fn not_listening(address: SocketAddr, source: io::Error) -> StartError {
    StartError::Listen { address: address.to_string(), source }
}

/// Retries `start` briefly while a server that was just killed may still hold the address or the directory.
pub(crate) fn retry_while_in_use<T>(start: impl Fn() -> Result<T, StartError>) -> Result<T, StartError> {
    let started = Instant::now();
    loop {
        match start() {
            Err(error) if may_be_a_dying_server(&error) && started.elapsed() < PREDECESSOR_GONE_AFTER => {
                std::thread::sleep(START_RETRY_EVERY);
            }
            outcome => return outcome,
        }
    }
}

/// A server that was killed a moment ago looks like one that runs.
fn may_be_a_dying_server(error: &StartError) -> bool {
    match error {
        StartError::Open(OpenError::Locked { .. }) => true,
        StartError::Listen { source, .. } => source.kind() == io::ErrorKind::AddrInUse,
        _ => false,
    }
}

#[cfg(all(test, feature = "cluster"))]
mod tests {
    use super::*;
    use seriatim_engine::ClusterOptions;

    #[test]
    fn default_threads_are_half_the_cores_up_to_eight() {
        assert_eq!([1, 2, 4, 16, 64].map(default_threads), [1, 1, 2, 8, 8]);
    }

    #[test]
    fn in_memory_members_get_distinct_ids() {
        let name = || {
            let mut options = ServerOptions::new(StorageKind::Memory);
            options.pipeline.cluster = Some(ClusterOptions {
                birth: ClusterStart::Joiner,
                peers: String::new(),
                clients: String::new(),
                rack: String::new(),
                two_racks: false,
                plant: None,
                leader_lease: false,
            });
            Server::start(options).unwrap().member().unwrap().0
        };
        assert_ne!(name(), name());
    }
}
