//! The replicated stores of `check logged`, and their failovers.

use std::collections::HashMap;
use std::fmt;
use std::ops::Range;
use std::time::Duration;

use serde::Serialize;
use seriatim_core::WritePointer;
use seriatim_kit::{Fault, Redis, Replicated};
use seriatim_kv::store::partitions::{Query, Read};
use seriatim_kv::store::{PageLimits, Row, Store, StoreError};
use seriatim_kv::{Durability, Error, PostgresStore, RedisStore};

use crate::clients::ClientPool;
use crate::error::{CheckError, doing, running};
use crate::harness::run::Run;
use crate::harness::stores::redis_command;

/// The partitions of the database.
pub const PARTITIONS: u16 = 16;
/// How long a replica lags before it is promoted, in ms.
const LAG_MS: Range<u64> = 200..1_500;
/// Every this many failovers, the lag outlasts a release's wait for the replica. That release must not happen.
const LONG_LAG_ONE_IN: u64 = 7;
const LONG_LAG_MS: Range<u64> = 4_000..7_000;
/// Every this many failovers, the old primary runs on for a while, and its clients do not notice.
const DEPOSED_ONE_IN: u64 = 4;
const DEPOSED_MS: Range<u64> = 100..700;

/// The kinds of store that have replicas.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum StoreKind {
    /// redis-server, or the program in SERIATIM_REDIS_SERVER; with appendfsync everysec from Redis 7.2, and always before
    Redis,
    /// PostgreSQL with asynchronous standbys
    Postgres,
}

/// Counts of failovers. Field names are stable JSON keys.
#[derive(Clone, Copy, Default, Serialize)]
pub struct Failovers {
    /// Replicas that were promoted while they lagged.
    pub promotions: u64,
    /// Promotions beside a primary that still ran. Their losses are not counted.
    pub deposed: u64,
    /// Promotions after which the store lacked a balance that the killed primary had.
    #[serde(rename = "promotions_with_loss")]
    pub with_loss: u64,
    /// The number of such balances.
    pub rows_lost: u64,
}

/// The stores of a run.
pub struct Stores {
    all: Vec<Replicated>,
    description: String,
    /// The query of their URLs.
    query: &'static str,
}

impl Stores {
    pub fn start(run: &Run, kind: StoreKind, count: Option<u8>, replicas: u8) -> Result<Stores, CheckError> {
        let (count, what, settings) = match kind {
            StoreKind::Redis if Redis::has_waitaof() => (count.unwrap_or(3), "Redis", Redis::EVERY_SECOND),
            StoreKind::Redis => (count.unwrap_or(3), "Redis before 7.2", Redis::SYNCED),
            StoreKind::Postgres => (count.unwrap_or(1), "PostgreSQL", "max_connections=300"),
        };
        let start = |number| {
            let place = run.directory.join(format!("store-{number}"));
            match kind {
                StoreKind::Redis => Replicated::redis(redis_command, &place, replicas.into(), settings),
                StoreKind::Postgres => {
                    Replicated::postgres(replicas.into(), settings, Some(&place.with_extension("log")))
                }
            }
        };
        let all = (0..count).map(start).collect::<Result<_, _>>().map_err(doing("start a store with its replicas"))?;
        // Such a Redis cannot tell whether its replicas have synced.
        let query = if settings == Redis::SYNCED { "?replica-appendfsync=always" } else { "" };
        Ok(Stores { all, query, description: format!("{count} x {what} ({settings}), replicas of each: {replicas}") })
    }

    /// Each store as `NAME=URL`.
    pub fn named(&self) -> Vec<String> {
        self.all
            .iter()
            .enumerate()
            .map(|(number, store)| format!("store-{number}={}{}", store.address(), self.query))
            .collect()
    }

    /// Lets a replica of a random store lag, promotes it, and kills the old primary. Returns the store's number.
    pub fn fail_over(
        &mut self,
        is_direct: bool,
        pool: &mut ClientPool,
        random: &mut fastrand::Rng,
        counts: &mut Failovers,
    ) -> Result<usize, CheckError> {
        let number = random.usize(..self.all.len());
        let store = &mut self.all[number];
        let (old, new) = (store.primary(), random.choice(store.replicas()).expect("there is a replica"));
        store.lag(new, true);
        counts.promotions += 1;
        let lag_ms = if counts.promotions.is_multiple_of(LONG_LAG_ONE_IN) { LONG_LAG_MS } else { LAG_MS };
        pool.poll_for(Duration::from_millis(random.u64(lag_ms)))?;
        if counts.promotions.is_multiple_of(DEPOSED_ONE_IN) {
            store.promote(new).map_err(doing("promote a replica"))?;
            pool.poll_for(Duration::from_millis(random.u64(DEPOSED_MS)))?;
            store.kill(old);
            counts.deposed += 1;
            return Ok(number);
        }
        let before = balances(store, is_direct)?;
        store.kill(old);
        // No applier may repair the loss before it is counted.
        store.front().fault(Fault::Cut);
        store.promote(new).map_err(doing("promote a replica"))?;
        let after = balances(store, is_direct)?;
        store.front().fault(Fault::None);
        let lost = before.iter().filter(|(row, version)| after.get(*row) < Some(version)).count() as u64;
        (counts.with_loss, counts.rows_lost) = (counts.with_loss + u64::from(lost > 0), counts.rows_lost + lost);
        Ok(number)
    }

    /// Gives a store's other nodes a new copy of its primary. Any of them may have been ahead of it.
    pub fn restore_replicas(&mut self, number: usize) -> Result<(), CheckError> {
        let store = &mut self.all[number];
        store.replicas().into_iter().try_for_each(|node| store.rejoin(node)).map_err(doing("start a replica"))
    }
}

impl fmt::Display for Stores {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.description)
    }
}

/// The newest version of each balance that the primary itself holds.
fn balances(store: &Replicated, is_direct: bool) -> Result<HashMap<Vec<u8>, WritePointer>, CheckError> {
    let address = store.address_of(store.primary()).map_err(doing("find a primary"))?;
    let rows = match address.starts_with("redis") {
        true => RedisStore::connect(&address, Durability::Process).and_then(|store| accounts(&store, is_direct)),
        false => PostgresStore::connect(&address, Durability::Process).and_then(|store| accounts(&store, is_direct)),
    };
    let rows = rows.map_err(Error::from).map_err(running("read a primary"))?;
    Ok(rows.into_iter().filter_map(|row| Some((row.row, row.versions.newest.first()?.pointer))).collect())
}

/// The first page of accounts, of the store or of each of its partitions.
fn accounts(store: &impl Store, is_direct: bool) -> Result<Vec<Row>, StoreError> {
    let (start, end) = (b"accounts".to_vec(), b"accounts\xff".to_vec());
    let (at_most, limits) = (WritePointer::MAX, PageLimits { versions: 1, ..PageLimits::default() });
    let Some(partitions) = store.partitions().filter(|_| !is_direct) else {
        return Ok(store.scan(&start, &end, at_most, limits)?.rows);
    };
    let query = Query::Range { start, end, at_most, limits, share: None };
    let reads: Vec<_> = (0..PARTITIONS).map(|partition| Read { partition, query: query.clone() }).collect();
    Ok(partitions.read(&reads)?.into_iter().flat_map(|answer| answer.page.rows).collect())
}
