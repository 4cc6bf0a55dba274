//! A durable database that lasts for one run, with its sequencer and its stores.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};
use seriatim_client::{Client, ClientOptions};
use seriatim_console::output::{chain, note};
use seriatim_console::target::{ServerArgs, TrustFlag};
use seriatim_core::CommitNumber;
use seriatim_core::feed::{FeedError, FeedRequest};
use seriatim_kit::TIMEOUT;
use seriatim_kv::{AnyStore, Coordinator, Db, Durability, FeedFailure, Identity, StoreName};
use seriatim_net::Options;
use seriatim_perf::cpu;

use super::host::postgres::PostgresHost;
use super::host::redis::RedisHost;
use super::host::{Host, Tenant, require_disk};
use super::rounds::Cpu;
use seriatim_check::error::{CheckError, asking, doing, running};
use seriatim_check::harness::run::Run;
use seriatim_check::harness::server::{Server, ServerSetup, connect};

const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// What a sequencer adds to the snapshot age, for clock drift and for its sampling.
const AGE_MARGIN: Duration = Duration::from_millis(1_250);

/// The stores and the sequencer.
#[derive(Clone, Debug, Args)]
pub struct DatabaseArgs {
    /// The store to start in the temporary directory
    #[arg(long, value_enum, default_value_t, conflicts_with = "url")]
    pub store: Product,
    /// Number of such servers [default: 1, or 3 primaries of a Cluster]
    #[arg(long, value_name = "N", conflicts_with = "url", value_parser = clap::value_parser!(u8).range(1..=16))]
    pub shards: Option<u8>,
    /// Use a running server: redis://HOST:PORT or postgres://USER@HOST/DATABASE. Repeat to shard the rows. The run has keys or a
    /// schema of its own there, and removes them
    #[arg(long, value_name = "URL")]
    pub url: Vec<String>,
    /// Address of the sequencer [default: a server that the run starts]
    #[arg(long, value_name = "ADDR")]
    addr: Option<String>,
    /// File with the authentication token [default: the value of SERIATIM_TOKEN]
    #[arg(long, value_name = "FILE", requires = "addr")]
    token_file: Option<PathBuf>,
    /// Connect with TLS, trusting the CA certificates in this PEM file
    #[arg(long, value_name = "FILE", requires = "addr")]
    tls_ca: Option<PathBuf>,
    #[command(flatten)]
    trust_network: TrustFlag,
    /// Snapshot age of the sequencer that the run starts. Old versions stay for so long, and each turn waits for their removal
    #[arg(long, value_name = "S", default_value_t = 1, conflicts_with = "addr", value_parser = clap::value_parser!(u32).range(1..=86_400))]
    snapshot_age_secs: u32,
}

/// The stores that a run can start.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, ValueEnum)]
pub enum Product {
    /// The program `redis-server`, or the one in SERIATIM_REDIS_SERVER
    #[default]
    Redis,
    /// A Redis Cluster of that program. Its baseline is one server
    Cluster,
    /// PostgreSQL
    Postgres,
    /// `Db::open`: the store and the sequencer in this process. Its baseline is PostgreSQL
    Fjall,
}

impl DatabaseArgs {
    pub fn with_store(&self, store: Product, shards: Option<u8>) -> DatabaseArgs {
        DatabaseArgs { store, shards, ..self.clone() }
    }

    /// Why they cannot work together.
    pub fn conflict(&self) -> Option<&'static str> {
        let is_embedded = self.store == Product::Fjall;
        (is_embedded && (self.shards.is_some() || self.addr.is_some()))
            .then_some("--store fjall has one store and its own sequencer: omit --shards and --addr")
    }

    /// Starts one server or Cluster. An embedded store has a server only for its baseline.
    pub fn start_host(&self, run: &Run, tenant: Tenant, callers: u16) -> Result<Host, CheckError> {
        require_disk(&run.directory)?;
        Ok(match self.store {
            Product::Cluster if tenant == Tenant::Tables => {
                Host::Redis(RedisHost::start_cluster(run, tenant, self.shards.unwrap_or(3))?)
            }
            Product::Redis | Product::Cluster => Host::Redis(RedisHost::start(run, tenant)?),
            Product::Postgres | Product::Fjall => Host::Postgres(PostgresHost::start(run, callers, "")?),
        })
    }
}

/// Makes a server forget a database that a run has created. No cleaner will come, so it would stop the pruning of all others.
struct Registration(Client, Identity);

impl Drop for Registration {
    fn drop(&mut self) {
        let Registration(client, Identity { registration, feed, .. }) = self;
        match Coordinator::feed(client, FeedRequest::Remove(*feed)) {
            Ok(_) | Err(FeedFailure::Refused(FeedError::UnknownFeed(_))) => {}
            Err(error) => note!("the feed {feed} stays until it is removed: {}", chain(&error)),
        }
        if let Err(error) = client.remove_store(registration) {
            let name = registration.as_str();
            note!("the store {name:?} stays registered, and stops pruning until it is removed: {}", chain(&error));
        }
    }
}

fn store_name(number: usize) -> StoreName {
    StoreName::new(&format!("store-{number}")).expect("a short name")
}

/// The fields are dropped in this order.
pub struct Database {
    pub db: Db,
    _registration: Option<Registration>,
    _server: Option<Server>,
    /// Empty for `Db::open`.
    pub hosts: Vec<Host>,
    snapshot_age: Duration,
    sequencer_pid: Option<u32>,
    /// The last commit whose garbage is collected.
    settled: Cell<CommitNumber>,
}

impl Database {
    pub fn create(run: &Run, args: &DatabaseArgs, callers: u16) -> Result<Database, CheckError> {
        let age_secs = args.snapshot_age_secs;
        let mut hosts = args.url.iter().map(|url| Host::at(url)).collect::<Result<Vec<_>, _>>()?;
        if args.store == Product::Fjall {
            require_disk(&run.directory)?;
        } else if hosts.is_empty() {
            for number in 0..args.shards.filter(|_| args.store != Product::Cluster).unwrap_or(1) {
                hosts.push(args.start_host(&run.part(&format!("store-{number}"))?, Tenant::Tables, callers)?);
            }
        }
        let (mut server, mut client) = (None, None);
        let db = if hosts.is_empty() {
            let options = Options { snapshot_age_ms: age_secs * 1_000, ..Options::default() };
            Db::open_with(&run.directory.join("db"), &options).map_err(running("open the database"))?
        } else {
            let connected = match &args.addr {
                Some(address) => {
                    let server = ServerArgs::new(address, args.token_file.clone(), args.tls_ca.clone())
                        .with_trust(args.trust_network);
                    let options =
                        server.options(REQUEST_TIMEOUT).map_err(|error| CheckError::Unsuitable(error.to_string()))?;
                    Client::connect(address.as_str(), options)?
                }
                None => {
                    require_disk(&run.directory)?;
                    // The flag would keep the stores from overwriting, even with the default age.
                    let is_default = age_secs * 1_000 == Options::default().snapshot_age_ms;
                    let arguments = Vec::from_iter((!is_default).then(|| format!("--snapshot-age-secs={age_secs}")));
                    let started = Server::start(ServerSetup { arguments, ..ServerSetup::within(&run.directory) })?;
                    connect(server.insert(started).address(), ClientOptions::default())?
                }
            };
            let store = |(number, host): (usize, &Host)| {
                AnyStore::connect(host.url(), Durability::Sync).map(|store| (store_name(number), store))
            };
            let stores = hosts.iter().enumerate().map(store).collect::<Result<Vec<_>, _>>();
            Db::sharded(stores.map_err(asking("connect to a store"))?, client.insert(connected).clone())
        };
        let identity = db.init_logged().map_err(running("create the database"))?;
        let snapshot_age = client.as_ref().map_or(Duration::from_secs(age_secs.into()), Coordinator::snapshot_age_max);
        let client = client.filter(|_| server.is_none());
        Ok(Database {
            db,
            sequencer_pid: server
                .as_ref()
                .map(Server::pid)
                .or_else(|| seriatim_perf::server_process_of(client.as_ref()?)),
            _registration: client.map(|client| Registration(client, identity)),
            _server: server,
            hosts,
            snapshot_age,
            settled: Cell::default(),
        })
    }

    /// The CPU seconds so far.
    pub fn cpu(&self) -> Result<Cpu<f64>, CheckError> {
        let sequencer = self.sequencer_pid.map(cpu::of_threads).transpose();
        let sequencer = sequencer.map_err(doing("read the sequencer's CPU time"))?;
        Ok(Cpu { store: cpu_of(&self.hosts)?, sequencer, client: Some(cpu::of_this_process()) })
    }

    /// Applies, releases and collects all that is committed.
    pub fn settle(&self, run: &Run) -> Result<(), CheckError> {
        let newest = self.db.snapshot().map_err(running("take a snapshot"))?.snapshot().clone();
        let (csn, pointer) = (newest.csn, newest.read_pointer);
        // An embedded sequencer keeps its bounds below the snapshots that are in use.
        drop(newest);
        if self.settled.replace(csn) == csn {
            return Ok(());
        }
        // Catching up at once would write the entries that are still held back as versions, instead of overwrites.
        run.wait(self.snapshot_age + AGE_MARGIN)?;
        self.db.catch_up().map_err(running("apply the feed"))?;
        let is_collected = || {
            let cleaned = self.db.collect_due().map_err(running("collect garbage"))?;
            Ok(cleaned.bounds.visible >= pointer && cleaned.rows == 0)
        };
        if !run.holds_within(10 * TIMEOUT, Duration::from_millis(100), is_collected)? {
            return Err(CheckError::Inconclusive("old versions stay: end the sequencer's open transactions"));
        }
        self.hosts.iter().try_for_each(|host| host.settle(run))
    }
}

impl fmt::Display for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a database ")?;
        let hosts: Vec<_> = self.hosts.iter().map(Host::to_string).collect();
        match &hosts[..] {
            [] => write!(f, "from Db::open")?,
            [first, _, ..] if hosts.iter().all(|host| host == first) => write!(f, "on {} x {first}", hosts.len())?,
            _ => write!(f, "on {}", hosts.join(" and "))?,
        }
        write!(f, "; snapshot age {} s", self.snapshot_age.as_secs())
    }
}

/// The CPU seconds of some hosts, if all can be seen. Several stores may share a server.
pub fn cpu_of(hosts: &[Host]) -> Result<Option<f64>, CheckError> {
    let each: Option<Vec<_>> = hosts.iter().map(Host::cpu).collect::<Result<_, _>>()?;
    Ok(each
        .and_then(|each| BTreeMap::from_iter(each.into_iter().flatten()).into_values().reduce(|sum, secs| sum + secs)))
}
