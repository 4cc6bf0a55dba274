//! The replicated stores of `check logged`, and their failovers.

use std::collections::HashMap;
use std::fmt;
use std::ops::Range;
use std::time::Duration;

use seriatim_core::WritePointer;
use seriatim_kit::{Certificates, Fault, GroupPlan, Redis, RedisGroup, Replicated};
use seriatim_kv::store::partitions::{Answer, Query, Read, Store};
use seriatim_kv::store::{PageLimits, StoreError};
use seriatim_kv::{Durability, Error, PostgresStore, RedisStore};

use super::counts::Failovers;
use super::group;
use crate::clients::ClientPool;
use crate::error::{CheckError, doing, running};
use crate::harness::args::InjectedBug;
use crate::harness::run::Run;
use crate::harness::stores::redis_command;

/// The partitions of the database.
pub const PARTITIONS: u16 = 16;
/// How long a replica lags before it is promoted, in ms.
const LAG_MS: Range<u64> = 200..1_500;
/// Every this many failovers, the lag outlasts a release's wait for the replica, so that the repair needs the history.
const LONG_LAG_ONE_IN: u64 = 7;
const LONG_LAG_MS: Range<u64> = 4_000..7_000;
/// Every this many failovers, the old primary runs on for a while, and its clients do not notice.
const DEPOSED_ONE_IN: u64 = 4;
/// The same where the servers fail over themselves, which takes longer.
const DEPOSED_IN_GROUP_ONE_IN: u64 = 2;
const DEPOSED_MS: Range<u64> = 100..700;
/// The silence after which a cluster or Sentinels replace a primary.
const DOWN_AFTER_MS: u32 = 1_500;

/// The kinds of store that have replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum StoreKind {
    /// redis-server, or the program in SERIATIM_REDIS_SERVER; with appendfsync everysec from Redis 7.2, and always before
    Redis,
    /// PostgreSQL with asynchronous standbys
    Postgres,
    /// A Redis Cluster of such servers, whose slots also migrate
    Cluster,
    /// Such a Redis under three Sentinels
    Sentinel,
}

/// What the stores of a run consist of.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct StoreArgs {
    /// The kind of the stores
    #[arg(long, value_enum, default_value_t = StoreKind::Redis)]
    pub store: StoreKind,
    /// Number of primaries. Default: 3 for Redis and in a cluster, and otherwise 1
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u8).range(1..=16))]
    shards: Option<u8>,
    /// Replicas of each primary
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..=4))]
    replicas: u8,
    /// Use TLS with client certificates; for a cluster and for Sentinels
    #[arg(long)]
    tls: bool,
    /// Add one more such store after half of the run. Clients and faults go on until that is done
    #[arg(long)]
    pub add_store: bool,
    /// In place of failovers: replace, reschedule and delay replicas, cut a primary's power, and put an early copy of each store
    /// back near the end. For --store redis and --store postgres
    #[arg(long, conflicts_with_all = ["add_store", "replicas", "promotions"])]
    pub maintenance: bool,
}

enum Servers {
    /// The check promotes a replica.
    Replicated(Box<Replicated>),
    /// They do it themselves. With the last killed primary and its successor.
    Group(RedisGroup, [usize; 2]),
}

/// The stores of a run.
pub struct Stores {
    all: Vec<Servers>,
    description: String,
    /// An option of their URLs.
    option: Option<&'static str>,
    /// The injected bug `replica-claims-position`.
    claims_position: bool,
    _certificates: Option<Certificates>,
}

impl Stores {
    pub fn start(run: &Run, args: StoreArgs) -> Result<Stores, CheckError> {
        let StoreArgs { store: kind, shards, replicas, tls, add_store, maintenance } = args;
        let claims_position = run.bug == Some(InjectedBug::ReplicaClaimsPosition);
        let replicas = if maintenance { super::maintenance::REPLICAS } else { replicas };
        let (redis, settings) = match kind {
            StoreKind::Postgres => ("", "max_connections=300"),
            // With a sync every second, each confirmation of a move would take a second.
            _ if Redis::has_waitaof() => ("Redis", if add_store { Redis::SYNCED } else { Redis::EVERY_SECOND }),
            _ => ("Redis before 7.2", Redis::SYNCED),
        };
        let (count, shards, what) = match kind {
            StoreKind::Redis | StoreKind::Postgres if tls => {
                return Err(CheckError::Impossible("--tls needs --store cluster or --store sentinel"));
            }
            StoreKind::Cluster | StoreKind::Sentinel if claims_position => {
                return Err(CheckError::Impossible("this injected bug needs --store redis or --store postgres"));
            }
            StoreKind::Cluster | StoreKind::Sentinel if maintenance => {
                return Err(CheckError::Impossible("--maintenance needs --store redis or --store postgres"));
            }
            StoreKind::Redis => (shards.unwrap_or(3), None, redis.into()),
            StoreKind::Postgres => (shards.unwrap_or(1), None, "PostgreSQL".into()),
            StoreKind::Sentinel => (shards.unwrap_or(1), None, format!("{redis} under Sentinels")),
            StoreKind::Cluster => match usize::from(shards.unwrap_or(3)) {
                ..3 => return Err(CheckError::Impossible("a cluster fails over only with --shards 3 or more")),
                shards => (1, Some(shards), format!("a cluster of {shards} x {redis}")),
            },
        };
        let certificates = tls.then(Certificates::new).transpose().map_err(doing("write certificates"))?;
        let start = |number| {
            let (place, replicas) = (run.directory.join(format!("store-{number}")), replicas.into());
            let replicated = match kind {
                StoreKind::Redis => Replicated::redis(redis_command, &place, replicas, settings),
                StoreKind::Postgres => Replicated::postgres(replicas, settings, Some(&place.with_extension("log"))),
                StoreKind::Cluster | StoreKind::Sentinel => {
                    let (down_after_ms, tls) = (DOWN_AFTER_MS, certificates.as_ref());
                    let plan = GroupPlan { shards, replicas, settings, down_after_ms, tls };
                    return RedisGroup::start(redis_command, &place, plan).map(|group| Servers::Group(group, [0; 2]));
                }
            };
            replicated.map(|replicated| Servers::Replicated(Box::new(replicated)))
        };
        let all = (0..count + u8::from(add_store))
            .map(start)
            .collect::<Result<_, _>>()
            .map_err(doing("start a store with its replicas"))?;
        // Such a Redis cannot tell whether its replicas have synced.
        let option = (settings == Redis::SYNCED).then_some("replica-appendfsync=always");
        let tls = if tls { " with TLS" } else { "" };
        let description = format!("{count} x {what}{tls} ({settings}), replicas of each: {replicas}");
        Ok(Stores { all, option, description, claims_position, _certificates: certificates })
    }

    pub fn count(&self) -> usize {
        self.all.len()
    }

    /// The stores whose replicas the check promotes.
    pub fn replicated(&mut self) -> Vec<&mut Replicated> {
        let replicated = self.all.iter_mut().filter_map(|store| match store {
            Servers::Replicated(store) => Some(&mut **store),
            Servers::Group(..) => None,
        });
        replicated.collect()
    }

    /// Each store as `NAME=URL`.
    pub fn named(&self) -> Vec<String> {
        let named = |(number, store): (usize, &Servers)| {
            let (address, separator) = match store {
                Servers::Replicated(store) => (store.address(), '?'),
                Servers::Group(group, _) => (group.address(), '&'),
            };
            format!("store-{number}={address}{}", self.option.map(|it| format!("{separator}{it}")).unwrap_or_default())
        };
        self.all.iter().enumerate().map(named).collect()
    }

    /// Lets a replica of a store lag, has it promoted, and kills the old primary.
    pub fn fail_over(
        &mut self,
        number: usize,
        pool: &mut ClientPool,
        random: &mut fastrand::Rng,
        counts: &mut Failovers,
    ) -> Result<(), CheckError> {
        counts.promotions += 1;
        let lag_ms = if counts.promotions.is_multiple_of(LONG_LAG_ONE_IN) { LONG_LAG_MS } else { LAG_MS };
        let lag = Duration::from_millis(random.u64(lag_ms));
        let one_in = if let Servers::Group(..) = self.all[number] { DEPOSED_IN_GROUP_ONE_IN } else { DEPOSED_ONE_IN };
        let deposed = counts.promotions.is_multiple_of(one_in).then(|| Duration::from_millis(random.u64(DEPOSED_MS)));
        let store = match &mut self.all[number] {
            Servers::Replicated(store) => store,
            Servers::Group(group, last) => {
                *last = group::fail_over(group, (lag, deposed), pool, random, counts)?;
                return Ok(());
            }
        };
        let (old, new) = (store.primary(), random.choice(store.replicas()).expect("there is a replica"));
        store.lag(new, true);
        pool.poll_for(lag)?;
        if let Some(time) = deposed {
            store.promote(new).map_err(doing("promote a replica"))?;
            pool.poll_for(time)?;
            store.kill(old);
            counts.deposed += 1;
            return Ok(());
        }
        let before = with_primary(store, accounts)?;
        store.kill(old);
        // No applier may repair the loss before it is counted.
        store.front().fault(Fault::Cut);
        store.promote(new).map_err(doing("promote a replica"))?;
        let after = with_primary(store, accounts)?;
        if self.claims_position {
            with_primary(store, |promoted| claim_positions(promoted, &before, &after))?;
        }
        store.front().fault(Fault::None);
        let (before, after) = (newest_versions(before), newest_versions(after));
        counts.note_loss(before.iter().filter(|(row, version)| after.get(*row) < Some(version)).count());
        Ok(())
    }

    /// Gives a store's other nodes a new copy of its primary. Any of them may have been ahead of it. Then a cluster moves slots.
    pub fn restore_replicas(
        &mut self,
        number: usize,
        random: &mut fastrand::Rng,
        counts: &mut Failovers,
    ) -> Result<(), CheckError> {
        match &mut self.all[number] {
            Servers::Replicated(store) => {
                store.replicas().into_iter().try_for_each(|node| store.rejoin(node)).map_err(doing("start a replica"))
            }
            Servers::Group(group, [old, new]) => {
                group.rejoin(*old, *new).map_err(doing("start a replica"))?;
                if group.is_cluster() {
                    group::migrate(group, random, counts).map_err(doing("migrate a slot"))
                } else {
                    Ok(())
                }
            }
        }
    }
}

impl fmt::Display for Stores {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.description)
    }
}

/// Works on the primary itself, and not through the address that the clients have.
fn with_primary<T>(
    store: &Replicated,
    work: impl FnOnce(&dyn Store) -> Result<T, StoreError>,
) -> Result<T, CheckError> {
    let address = store.address_of(store.primary()).map_err(doing("find a primary"))?;
    let done = match address.starts_with("redis") {
        true => RedisStore::connect(&address, Durability::Process).and_then(|store| work(&store)),
        false => PostgresStore::connect(&address, Durability::Process).and_then(|store| work(&store)),
    };
    done.map_err(Error::from).map_err(running("ask a primary"))
}

/// For each partition, its header and its first page of accounts.
fn accounts(store: &dyn Store) -> Result<Vec<Answer>, StoreError> {
    let (start, end) = (b"accounts".to_vec(), b"accounts\xff".to_vec());
    let (at_most, limits) = (WritePointer::MAX, PageLimits { versions: 1, ..PageLimits::default() });
    let query = Query::Range { start, end, at_most, limits, share: None };
    store.read(&Vec::from_iter((0..PARTITIONS).map(|partition| Read { partition, query: query.clone() })))
}

fn newest_versions(answers: Vec<Answer>) -> HashMap<Vec<u8>, WritePointer> {
    let rows = answers.into_iter().flat_map(|answer| answer.page.rows);
    rows.filter_map(|row| Some((row.row, row.versions.newest.first()?.pointer))).collect()
}

/// Gives each partition of a promoted replica the header that it had in the killed primary.
fn claim_positions(promoted: &dyn Store, in_killed: &[Answer], in_promoted: &[Answer]) -> Result<(), StoreError> {
    for ((partition, killed), own) in (0..PARTITIONS).zip(in_killed).zip(in_promoted) {
        if let Some((own, claimed)) = own.header.zip(killed.header) {
            promoted.replace_header(partition, own, claimed)?;
        }
    }
    Ok(())
}
