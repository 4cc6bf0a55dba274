//! A durable database that lasts for one run, with its sequencer and its stores.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fmt, fs, io};

use clap::{Args, ValueEnum};
use seriatim_client::ClientOptions;
use seriatim_console::output::note;
use seriatim_console::target::{ServerArgs, TrustFlag};
use seriatim_core::CommitNumber;
use seriatim_kit::TIMEOUT;
use seriatim_kv::{AnyStore, Coordinator, Db, Durability, RunOptions, Table};
use seriatim_net::Options;
use seriatim_perf::cpu;

use super::host::postgres::PostgresHost;
use super::host::redis::RedisHost;
use super::host::{Host, Tenant, require_disk};
use super::rounds::{Caller, Cpu, Side};
use super::{REQUEST_TIMEOUT, Registration, Workload, audit, store_name};
use crate::error::{CheckError, asking, doing, running};
use crate::harness::run::Run;
use crate::harness::server::{Server, ServerSetup, connect};

/// What a sequencer adds to the snapshot age, for clock drift and for its sampling.
const AGE_MARGIN: Duration = Duration::from_millis(1_250);

/// The stores and the sequencer.
#[derive(Clone, Debug, Default, Args)]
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
    /// [default: 1; in a soak 60, as for `serve`]
    #[arg(long, value_name = "S", conflicts_with = "addr", value_parser = clap::value_parser!(u32).range(1..=86_400))]
    pub snapshot_age_secs: Option<u32>,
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
    /// `Db::open`: fjall and the sequencer in this process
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

    /// Starts one server or Cluster, unless the store is embedded.
    pub fn start_host(&self, run: &Run, tenant: Tenant, callers: u16) -> Result<Option<Host>, CheckError> {
        require_disk(&run.directory)?;
        Ok(match self.store {
            Product::Cluster if tenant != Tenant::Baseline => {
                Some(Host::Redis(RedisHost::start_cluster(run, tenant, self.shards.unwrap_or(3))?))
            }
            Product::Redis | Product::Cluster => Some(Host::Redis(RedisHost::start(run, tenant)?)),
            Product::Postgres => Some(Host::Postgres(PostgresHost::start(run, callers, "")?)),
            Product::Fjall => None,
        })
    }
}

/// The fields are dropped in this order.
pub struct Database {
    pub db: Db,
    registration: Option<Registration>,
    _server: Option<Server>,
    /// Empty for `Db::open`.
    pub hosts: Vec<Host>,
    pub is_logged: bool,
    pub snapshot_age: Duration,
    sequencer_pid: Option<u32>,
    directory: PathBuf,
    /// The last commit whose garbage is collected.
    settled: Cell<CommitNumber>,
    /// The tables that the run writes to.
    pub own_tables: RefCell<Vec<Table>>,
}

impl Drop for Database {
    /// A direct database in Redis has no prefix, so another program may have joined it.
    fn drop(&mut self) {
        let is_own = |table: &Table| self.own_tables.borrow().contains(table);
        let mut unprefixed = self.hosts.iter_mut().filter_map(Host::unprefixed).peekable();
        if unprefixed.peek().is_some() && !self.db.tables().is_ok_and(|tables| tables.iter().all(is_own)) {
            note!(
                "the benchmark's database stays in Redis and registered, because other programs may have tables in it"
            );
            return std::mem::forget(self.registration.take());
        }
        unprefixed.for_each(|host| host.owns_rows = true);
    }
}

impl Database {
    pub fn create(run: &Run, args: &DatabaseArgs, is_logged: bool, callers: u16) -> Result<Database, CheckError> {
        let (tenant, age_secs) =
            (if is_logged { Tenant::Logged } else { Tenant::Direct }, args.snapshot_age_secs.unwrap_or(1));
        let mut hosts = args.url.iter().map(|url| Host::at(url, tenant)).collect::<Result<Vec<_>, _>>()?;
        if hosts.is_empty() {
            for number in 0..args.shards.filter(|_| args.store != Product::Cluster).unwrap_or(1) {
                hosts.extend(args.start_host(&run.part(&format!("store-{number}"))?, tenant, callers)?);
            }
        }
        let (directory, mut server, mut client) = (run.directory.join("db"), None, None);
        let db = if hosts.is_empty() {
            let options = Options { snapshot_age_ms: age_secs * 1_000, ..Options::default() };
            Db::open_with(&directory, &options).map_err(running("open the database"))?
        } else {
            let connected = match &args.addr {
                Some(address) => {
                    let server = ServerArgs::new(address, args.token_file.clone(), args.tls_ca.clone())
                        .with_trust(args.trust_network);
                    let options =
                        server.options(REQUEST_TIMEOUT).map_err(|error| CheckError::Unsuitable(error.to_string()))?;
                    seriatim_client::Client::connect(address.as_str(), options)?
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
        if db.identities().map_err(running("examine the stores"))?.iter().any(|(_, record)| record.is_some()) {
            return Err(CheckError::Unsuitable("a --url leads to a database of Seriatim: use another address".into()));
        }
        let identity =
            if is_logged { db.init_logged() } else { db.verify() }.map_err(running("create the database"))?;
        let snapshot_age = client.as_ref().map_or(Duration::from_secs(age_secs.into()), Coordinator::snapshot_age_max);
        let client = client.filter(|_| server.is_none());
        Ok(Database {
            db,
            sequencer_pid: server
                .as_ref()
                .map(Server::pid)
                .or_else(|| seriatim_perf::server_process_of(client.as_ref()?)),
            registration: client.map(|client| Registration(client, identity)),
            _server: server,
            hosts,
            is_logged,
            snapshot_age,
            directory,
            settled: Cell::default(),
            own_tables: RefCell::default(),
        })
    }

    /// The size of the stores: memory for Redis, disk space otherwise.
    pub fn bytes(&self) -> Result<u64, CheckError> {
        match self.hosts.is_empty() {
            true => disk_bytes(&self.directory.join("store")).map_err(doing("measure the store's directory")),
            false => self.hosts.iter().map(Host::bytes).sum(),
        }
    }

    /// Applies, releases and collects all that is committed. A direct database defers only its cleaning, which is left out: the cost
    /// of a pass depends on the number of rows, and not on the load.
    pub fn settle(&self, run: &Run) -> Result<(), CheckError> {
        let newest = self.db.snapshot().map_err(running("take a snapshot"))?.snapshot().clone();
        let (csn, pointer) = (newest.csn, newest.read_pointer);
        // An embedded sequencer keeps its bounds below the snapshots that are in use.
        drop(newest);
        if self.settled.replace(csn) == csn {
            return Ok(());
        }
        if self.is_logged {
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
        }
        self.hosts.iter().try_for_each(|host| host.settle(run))
    }
}

impl fmt::Display for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a {} database ", if self.is_logged { "logged" } else { "direct" })?;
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

/// Counts blocks, since fjall's journals are sparse.
fn disk_bytes(directory: &Path) -> io::Result<u64> {
    // A compaction may remove a file meanwhile.
    let of = |entry: io::Result<fs::DirEntry>| {
        let (path, file) = entry.and_then(|entry| Ok((entry.path(), entry.metadata()?))).ok()?;
        if file.is_dir() { disk_bytes(&path).ok() } else { Some(file.blocks() * 512) }
    };
    Ok(fs::read_dir(directory)?.filter_map(of).sum())
}

/// A workload with its filled tables.
pub struct Loaded<'a, W>(&'a Database, &'a W);

impl<'a, W: Workload> Loaded<'a, W> {
    pub fn fill(run: &Run, database: &'a Database, workload: &'a W) -> Result<Loaded<'a, W>, CheckError> {
        database.own_tables.borrow_mut().extend(workload.tables().into_iter().cloned());
        workload.fill(&database.db).map_err(running("fill the tables"))?;
        if database.is_logged {
            database.db.catch_up().map_err(running("apply the feed"))?;
        }
        database.hosts.iter().try_for_each(Host::prepare_rounds)?;
        run.check_interrupted().map(|()| Loaded(database, workload))
    }
}

impl<W: Workload> Side<W::Change> for Loaded<'_, W> {
    fn caller(&self) -> Result<Caller<'_, W::Change>, CheckError> {
        let (db, workload) = (&self.0.db, self.1);
        Ok(Box::new(move |random| workload.step(db, RunOptions::default(), random)))
    }

    fn cpu(&self) -> Result<Cpu<f64>, CheckError> {
        let sequencer = self.0.sequencer_pid.map(cpu::of_threads).transpose();
        let sequencer = sequencer.map_err(doing("read the sequencer's CPU time"))?;
        Ok(Cpu { store: cpu_of(&self.0.hosts)?, sequencer, client: Some(cpu::of_this_process()) })
    }

    fn settle(&self, run: &Run) -> Result<(), CheckError> {
        self.0.settle(run)
    }

    fn differences(&self, changes: &W::Change) -> Result<Vec<String>, CheckError> {
        audit(&self.0.db, |tx| self.1.differences(tx, changes)).map_err(running("verify the tables"))
    }
}
