//! A server: a pipeline over sockets, with the storage it was told to use.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use seriatim_core::{HotId, Sequencer};
use seriatim_wal::{DiskOptions, DiskStorage, MemoryStorage, OpenError, Storage};

use crate::clock::{Clock, SystemClock};
use crate::failure::{Failure, StartError};
use crate::monitoring::counts::Counts;
use crate::monitoring::rejections::RejectionCounts;
#[cfg(feature = "cluster")]
use crate::options::ClusterStart;
use crate::options::Options;
use crate::peers::random;
#[cfg(feature = "cluster")]
use crate::peers::{MemberId, PeerOptions, PeerSockets, Peers};
use crate::pipeline::current::Current;
use crate::pipeline::{Pipeline, ServerLimits};
use crate::recovery::RecoveryReport;
use crate::recovery::memory_check;
use crate::testing::{InjectedBug, Injector, NoBugs};
use crate::tokens::Authenticator;
use crate::transport::io_threads::IoThreads;
use crate::transport::network::Network;
use crate::transport::sockets::{Door, Sockets, Stop};
#[cfg(feature = "tls")]
use crate::transport::tls::Identity;

/// How long the sync of lossy storage takes: 2 ms, like a disk's.
const LOSSY_SYNC: Duration = Duration::from_millis(2);

/// How long a start waits for the address and the directory of a server that was just killed: the system gives them back
/// only when the last write of the dead process is over. 1 s.
const PREDECESSOR_GONE_AFTER: Duration = Duration::from_secs(1);
const PREDECESSOR_LOOK_EVERY: Duration = Duration::from_millis(20);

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
    /// Listen beyond the loopback interface though something there is not encrypted, or everybody is trusted.
    pub trust_network: bool,
    /// What TCP connections are encrypted with. Without it they are not.
    #[cfg(feature = "tls")]
    pub identity: Option<Identity>,
    /// Whose tokens are asked for, on the Unix socket too. Without it everybody is trusted with everything.
    pub gate: Option<Authenticator>,
    /// A Unix socket to listen on as well.
    pub unix: Option<PathBuf>,
    /// Where the log is kept.
    pub storage: StorageKind,
    /// The pipeline's settings.
    pub pipeline: Options,
    /// Bounds of the network's side.
    pub limits: ServerLimits,
    /// How long the server looks again and again for requests and for the end of a sync before it sleeps. To be woken takes
    /// tens of µs, on virtual machines; a processor is busy instead. Default 0.
    pub spin: Duration,
    /// Threads of their own for sockets and TLS. The one that decides is spared a quarter of its time under full load, and each
    /// request is woken for twice more. Default 0: that thread does it itself.
    pub io_threads: usize,
    /// Where the other members of a cluster reach this one. Only for members: see [`Options::cluster`].
    #[cfg(feature = "cluster")]
    pub peers: PeerPort,
    /// A bug planted on purpose.
    pub plant: InjectedBug,
}

/// Where the members of a cluster meet.
#[cfg(feature = "cluster")]
#[derive(Clone, Debug)]
pub struct PeerPort {
    /// Where this member listens for the others; port 0 takes a free one.
    pub listen: SocketAddr,
    /// Whom it lets in.
    pub options: PeerOptions,
    /// Members that it knows before it has heard of any: those whom it joins.
    pub contacts: Vec<(MemberId, String)>,
}

impl ServerOptions {
    /// A server on a free loopback port.
    pub fn new(storage: StorageKind) -> ServerOptions {
        ServerOptions {
            listen: SocketAddr::from(([127, 0, 0, 1], 0)),
            trust_network: false,
            gate: None,
            #[cfg(feature = "tls")]
            identity: None,
            unix: None,
            storage,
            pipeline: Options::default(),
            limits: ServerLimits::default(),
            spin: Duration::ZERO,
            io_threads: 0,
            #[cfg(feature = "cluster")]
            peers: PeerPort {
                listen: SocketAddr::from(([127, 0, 0, 1], 0)),
                options: PeerOptions::default(),
                contacts: Vec::new(),
            },
            plant: InjectedBug::Nothing,
        }
    }

    /// Refuses what a server would not start with, as far as it can be told before.
    ///
    /// # Errors
    /// Those of [`Server::start`].
    pub fn check(&self) -> Result<(), StartError> {
        self.pipeline.limits.check()?;
        if !self.listen.ip().is_loopback() && !self.is_guarded() && !self.trust_network {
            return Err(StartError::NotLoopback { address: self.listen });
        }
        #[cfg(feature = "cluster")]
        if self.pipeline.cluster.as_ref().is_some_and(|cluster| cluster.birth != ClusterStart::None) {
            check_peers(self)?;
        }
        Ok(())
    }

    /// Nobody between here and a client can listen, and nobody comes in who is not known.
    fn is_guarded(&self) -> bool {
        #[cfg(feature = "tls")]
        let is_encrypted = self.identity.is_some();
        #[cfg(not(feature = "tls"))]
        let is_encrypted = false;
        is_encrypted && self.gate.is_some()
    }
}

/// How this process itself gets to ask the pipeline.
#[derive(Clone)]
#[cfg_attr(not(feature = "admin"), expect(dead_code, reason = "for the admin port"))]
pub(crate) struct Inside {
    pub door: Door,
    /// What a hello from inside says. It never leaves the process.
    pub secret: [u8; 32],
    /// Others have to bring a token.
    pub asks_for_tokens: bool,
    pub rejections: RejectionCounts,
}

/// A server that has recovered and listens, and serves once it is run.
pub struct Server {
    address: SocketAddr,
    stop: Stop,
    report: RecoveryReport,
    write_path: String,
    durable: bool,
    #[cfg(feature = "cluster")]
    member: Option<(MemberId, SocketAddr)>,
    counts: Arc<Counts>,
    core: Current<Sequencer>,
    #[cfg_attr(not(feature = "admin"), expect(dead_code, reason = "for the admin port"))]
    inside: Inside,
    store: seriatim_wire::SequencerId,
    serve: Box<dyn FnOnce() -> Result<(), Failure> + Send>,
}

impl Server {
    /// Listens, recovers, and makes this run's first group durable.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn start(options: ServerOptions) -> Result<Server, StartError> {
        Server::start_wrapped(options, &|storage| storage)
    }

    /// Like [`Server::start`], with a wrapper around the storage: for fault injection.
    #[doc(hidden)]
    pub fn start_wrapped(options: ServerOptions, wrap: Wrap<'_>) -> Result<Server, StartError> {
        outlasting_a_dying_server(|| Server::try_start(options.clone(), wrap))
    }

    fn try_start(options: ServerOptions, wrap: Wrap<'_>) -> Result<Server, StartError> {
        let storage: Box<dyn Storage> = match options.storage.clone() {
            StorageKind::Disk(directory) => Box::new(DiskStorage::new(directory, DiskOptions::default())),
            // Each holds a store of its own, in a run of its own, as on disks: clients and other members tell them apart by that.
            StorageKind::Memory => Box::new(MemoryStorage::with_seed(u64::from_le_bytes(random()))),
            StorageKind::Lossy(directory) => Box::new(DiskStorage::lossy(directory, LOSSY_SYNC)),
        };
        Server::assemble(wrap(storage), options)
    }

    /// Like [`Server::start`], over a storage of the caller's own; `options.storage` and `options.plant` are not looked at.
    ///
    /// # Errors
    /// See [`StartError`].
    pub fn start_over(storage: Box<dyn Storage>, options: ServerOptions) -> Result<Server, StartError> {
        Server::assemble(storage, ServerOptions { plant: InjectedBug::Nothing, ..options })
    }

    /// The storage is asked a few times for each group, which does not call for a pipeline of its own.
    fn assemble(storage: Box<dyn Storage>, options: ServerOptions) -> Result<Server, StartError> {
        options.check()?;
        memory_check::warn_of_growth(
            &options.pipeline.limits,
            memory_check::log_bytes(&storage, &options.pipeline.log),
        );
        let listen = |source: io::Error| StartError::Listen { address: options.listen.to_string(), source };
        let (mut sockets, stop) = Sockets::listen(options.listen, options.unix.as_deref())?;
        #[cfg(feature = "tls")]
        options.identity.iter().for_each(|identity| sockets.encrypt(identity.clone()));
        let address = sockets.local_addr().map_err(listen)?;
        let door = sockets.door(&stop);
        let (network, stop): (Box<dyn Network + Send>, Stop) = match options.io_threads {
            0 => {
                sockets.spin_for(options.spin);
                (Box::new(sockets), stop)
            }
            count => {
                let (threads, stop) = IoThreads::start((sockets, stop), count, options.spin).map_err(listen)?;
                (Box::new(threads), stop)
            }
        };
        #[cfg_attr(
            not(any(feature = "cluster", feature = "tls")),
            expect(unused_mut, reason = "for members and certificates")
        )]
        let mut settings = options.pipeline.clone();
        #[cfg(feature = "tls")]
        options.identity.iter().for_each(|identity| settings.certificate_until_s = identity.until_s());
        #[cfg(feature = "cluster")]
        let mut peers = introduce(&mut settings, &options, address)?;
        let (clock, limits) = (SystemClock::default(), options.limits.clone());
        let injector = Injector::of_named(options.plant, settings.batch_plant);
        let (mut pipeline, report) =
            Pipeline::<_, _, _, NoBugs>::start_with(network, clock, storage, &settings, limits, injector)?;
        #[cfg(feature = "tls")]
        options.identity.iter().for_each(|identity| identity.count_failures_in(pipeline.rejections()));
        pipeline.watch_log().map_err(listen)?;
        #[cfg(feature = "cluster")]
        let member = match pipeline.member_id() {
            Some(id) => {
                let mut peers = match peers.take() {
                    Some(peers) => peers,
                    None => listen_for_peers(&options)?,
                };
                peers.introduce(pipeline.store().0, id);
                peers.set_members(&options.peers.contacts);
                let address = peers.local_addr().map_err(listen)?;
                pipeline.meet(Box::new(peers), &settings).map_err(listen)?;
                Some((id, address))
            }
            None => None,
        };
        let asks_for_tokens = options.gate.is_some();
        let inside = Inside { door, secret: random(), asks_for_tokens, rejections: pipeline.rejections() };
        pipeline.trust(inside.secret);
        options.gate.into_iter().for_each(|gate| pipeline.ask_for_tokens(gate));
        let (write_path, durable) = (pipeline.write_path(), pipeline.is_durable());
        let store = seriatim_wire::SequencerId(pipeline.store().0);
        let (counts, core) = (pipeline.counts(), pipeline.core());
        let asked = stop.clone();
        let serve = Box::new(move || {
            while !asked.is_asked() {
                pipeline.turn()?;
            }
            pipeline.stop()
        });
        Ok(Server {
            address,
            stop,
            report,
            write_path,
            durable,
            #[cfg(feature = "cluster")]
            member,
            counts,
            core,
            inside,
            store,
            serve,
        })
    }

    /// Its name as a member of a cluster and where the others reach it, if it is one.
    #[cfg(feature = "cluster")]
    pub fn member(&self) -> Option<(MemberId, SocketAddr)> {
        self.member
    }

    /// Where clients connect.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// What was found in the data directory.
    pub fn report(&self) -> &RecoveryReport {
        &self.report
    }

    /// Whether what is acknowledged outlives the process and a power cut.
    pub fn is_durable(&self) -> bool {
        self.durable
    }

    /// Which way the log is written.
    pub fn write_path(&self) -> &str {
        &self.write_path
    }

    /// What it counts while it runs.
    pub fn counts(&self) -> Arc<Counts> {
        self.counts.clone()
    }

    /// The store that it serves.
    pub fn store(&self) -> seriatim_wire::SequencerId {
        self.store
    }

    /// What lets this process ask the pipeline as its clients do.
    #[cfg(feature = "admin")]
    pub(crate) fn inside(&self) -> Inside {
        self.inside.clone()
    }

    /// What answers which change ids conflict most, from any thread and while the server runs. See [`HotId`].
    pub fn hot_ids(&self) -> impl Fn() -> Vec<HotId> + Send + Sync + 'static {
        let core = self.core.clone();
        move || core.read(|core| core.hot_ids(SystemClock::default().wall_ms()))
    }

    /// What asks this server to stop, from any thread.
    pub fn stop_handle(&self) -> Stop {
        self.stop.clone()
    }

    /// Serves on this thread until it is asked to stop; what is decided by then is made durable and answered.
    ///
    /// # Errors
    /// If the log or the event loop failed. What was acknowledged stands; end the process.
    pub fn run(self) -> Result<(), Failure> {
        (self.serve)()
    }
}

/// A directory that is to become a member's has to say where that member is reached, so its port comes first.
#[cfg(feature = "cluster")]
fn introduce(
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
    let PeerPort { listen: address, options: peers, .. } = &options.peers;
    PeerSockets::listen(*address, peers.clone()).map_err(|source| not_listening(*address, source))
}

/// Members let in only who is one, where others can reach them.
#[cfg(feature = "cluster")]
fn check_peers(options: &ServerOptions) -> Result<(), StartError> {
    let PeerPort { listen: address, options: peers, .. } = &options.peers;
    match address.ip().is_loopback() || peers.is_guarded() || options.trust_network {
        true => Ok(()),
        false => Err(StartError::PeersNotLoopback { address: *address }),
    }
}

#[cfg(feature = "cluster")]
fn not_listening(address: SocketAddr, source: io::Error) -> StartError {
    StartError::Listen { address: address.to_string(), source }
}

/// Tries again for a moment where a server that was just killed is in the way.
pub(crate) fn outlasting_a_dying_server<T>(start: impl Fn() -> Result<T, StartError>) -> Result<T, StartError> {
    let started = Instant::now();
    loop {
        match start() {
            Err(error) if may_be_a_dying_server(&error) && started.elapsed() < PREDECESSOR_GONE_AFTER => {
                std::thread::sleep(PREDECESSOR_LOOK_EVERY);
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
    use crate::options::ClusterOptions;

    #[test]
    fn members_in_memory_have_names_of_their_own() {
        let name = || {
            let mut options = ServerOptions::new(StorageKind::Memory);
            options.pipeline.cluster = Some(ClusterOptions {
                birth: ClusterStart::Joiner,
                peers: String::new(),
                clients: String::new(),
                rack: String::new(),
                two_racks: false,
                plant: None,
                strict: false,
            });
            Server::start(options).unwrap().member().unwrap().0
        };
        assert_ne!(name(), name());
    }
}
