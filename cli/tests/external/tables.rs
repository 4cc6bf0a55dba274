//! `seriatim tables`, with real servers and Redis.

mod backups;
mod buckets;
mod cleaning;
mod drops;
mod elections;
mod feeds;
mod logged;
mod members;
mod mismatches;
mod moments;
mod monitoring;
mod moves;
mod rebuilds;
mod restores;
mod running;
mod salvages;
mod sequencer;
mod server;
mod transfers;
mod volumes;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use seriatim_core::WritePointer;
use seriatim_kit::{Proxy, Redis, Signal, Supervised, Way, postgres, until};
use seriatim_kv::store::partitions::{Query, Read, Store};
use seriatim_kv::{AnyStore, Db, Durability, PageLimits, RedisStore, StoreName, Table};

use crate::common::rows::{contents, tables, write};
use crate::common::{Ended, Served, command, signal};

/// Settings under which cleaning catches up within seconds.
const QUICK: [&str; 6] = ["--snapshot-age-secs", "1", "--write-delay-secs", "1", "--conflict-index-mb", "4"];

/// Settings under which no add is folded during a test, which would be an entry of the feed.
const STEADY: [&str; 2] = ["--conflict-index-mb", "4"];
const WITHOUT_HISTORY: [&str; 4] = ["--conflict-index-mb", "4", "--feed-history-mb", "0"];

/// A PostgreSQL server that answers.
fn start_postgres(settings: &str) -> Supervised {
    let server = postgres::start(settings, None).unwrap();
    until("PostgreSQL answers", || postgres::query(&server, "SELECT 1").ok());
    server
}

/// A Redis server that syncs, and a directory for the test's files. Each of its numbered databases is a store.
struct Site {
    redis: Redis,
    directory: tempfile::TempDir,
}

/// Stores by name, each with the number of its Redis database.
type List<'a> = &'a [(&'a str, u8)];

impl Site {
    fn start() -> Site {
        let directory = tempfile::tempdir().unwrap();
        Site { redis: Redis::start(Redis::command(), directory.path(), Redis::SYNCED).unwrap(), directory }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    fn address(&self, socket: &str, number: u8) -> String {
        format!("redis+unix://{}?db={number}", self.path(socket).display())
    }

    /// Writes a stores file whose addresses lead through this socket.
    fn list(&self, file: &str, socket: &str, stores: List<'_>) {
        let lines = stores.iter().map(|(name, number)| format!("{name} = {:?}\n", self.address(socket, *number)));
        std::fs::write(self.path(file), lines.collect::<String>()).unwrap();
    }

    fn store(&self, number: u8) -> AnyStore {
        AnyStore::connect(&self.address("redis", number), Durability::Sync).unwrap()
    }

    /// Whether the Redis database with this number has no key.
    fn is_empty(&self, number: u8) -> bool {
        let count = "redis.call('SELECT', ARGV[1]) return redis.call('DBSIZE')";
        self.redis.ask(&["EVAL", count, "0", &number.to_string()]).unwrap() == "0"
    }

    /// The stored versions of a small table in a store, including tombstones.
    fn versions(&self, number: u8, table: &str) -> usize {
        let store = RedisStore::connect(&self.address("redis", number), Durability::Sync).unwrap();
        let (start, end, limits) = (table.into(), format!("{table}\x01").into_bytes(), PageLimits::default());
        let query = Query::Range { start, end, at_most: WritePointer::MAX, limits, share: None };
        let reads = Vec::from_iter((0..16).map(|partition| Read { partition, query: query.clone() }));
        store.read(&reads).unwrap().iter().flat_map(|it| &it.page.rows).map(|row| row.versions.newest.len()).sum()
    }

    fn db(&self, stores: List<'_>, served: &Served) -> Db {
        let stores = stores.iter().map(|(name, number)| (StoreName::new(name).unwrap(), self.store(*number)));
        Db::sharded(stores, served.connect())
    }

    /// Forwards the socket `proxy` to Redis, and calls `before` ahead of each request.
    fn proxy(&self, before: impl Fn() + Send + Sync + 'static) {
        let proxy = Proxy::unix(self.path("proxy"), &self.path("redis"), move |link, way, bytes| {
            if way == Way::Request {
                before();
            }
            link.send(way, bytes)
        });
        proxy.unwrap();
    }

    /// Starts `seriatim tables`, in this directory.
    fn spawn(&self, line: &str) -> Child {
        command(&format!("tables {line} -o json")).current_dir(&self.directory).spawn().unwrap()
    }

    fn run(&self, line: &str) -> Ended {
        Ended::of(self.spawn(line))
    }
}

const BANK: List<'_> = &[("bern", 0), ("rome", 1)];

/// Makes a transaction invalid, which the sequencer forgets once every database has cleaned it.
fn leave_invalid(served: &Served) {
    let options = seriatim_core::BeginOptions { timeout_ms: Some(500), deferred: true, ..Default::default() };
    served.connect().begin(options).unwrap().invalidate().unwrap();
}
