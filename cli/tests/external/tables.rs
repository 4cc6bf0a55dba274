//! `seriatim tables`, with real servers and Redis.

mod backups;
mod cleaning;
mod conversions;
mod drops;
mod elections;
mod feeds;
mod kept_backups;
mod logged;
mod members;
mod mismatches;
mod moments;
mod monitoring;
mod moves;
mod pauses;
mod rebuilds;
mod restores;
mod running;
mod rust_client;
mod salvages;
mod sequencer;
mod server;
mod temporary;
mod transfers;
mod tuples;
mod upgrades;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use seriatim_kit::{Proxy, Redis, Signal, Supervised, Way, installed, postgres, until};
use seriatim_kv::{AnyStore, Db, Durability, StoreName, Table};

use crate::common::{Ended, Served, command};

/// Settings under which cleaning catches up within seconds.
const QUICK: [&str; 6] = ["--snapshot-age-secs", "1", "--write-delay-secs", "1", "--conflict-index-mb", "4"];

/// Settings under which no add is folded during a test, which would be an entry of the feed.
const STEADY: [&str; 2] = ["--conflict-index-mb", "4"];
const WITHOUT_HISTORY: [&str; 4] = ["--conflict-index-mb", "4", "--feed-history-mb", "0"];

/// A PostgreSQL server that answers. `None` if PostgreSQL is not installed.
fn start_postgres(settings: &str) -> Option<Supervised> {
    postgres::programs().or_else(|| installed("postgres", "postgresql"))?;
    let server = postgres::start(settings, None).unwrap();
    until("PostgreSQL answers", || postgres::query(&server, "SELECT 1").ok());
    Some(server)
}

/// A Redis server that syncs, and a directory for the test's files. Each of its numbered databases is a store.
struct Site {
    redis: Redis,
    directory: tempfile::TempDir,
}

/// Stores by name, each with the number of its Redis database.
type List<'a> = &'a [(&'a str, u8)];

impl Site {
    /// `None` where Redis is not installed.
    fn start() -> Option<Site> {
        let (program, directory) = (installed(Redis::PROGRAM, Redis::PROGRAM)?, tempfile::tempdir().unwrap());
        Some(Site { redis: Redis::start(Command::new(program), directory.path(), Redis::SYNCED).unwrap(), directory })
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

fn tables() -> [Table; 3] {
    let day = Duration::from_secs(86_400);
    [Table::new("accounts"), Table::new("sessions").with_time_to_live(day), Table::new("visits").with_adds()]
}

/// Overwrites some keys, deletes some, and adds to every counter.
fn write(db: &Db, round: u8) {
    let [accounts, sessions, visits] = &tables();
    db.run(|tx| {
        (0..12).try_for_each(|key| {
            match (key + round) % 3 {
                0 => tx.delete(accounts, &[key])?,
                _ => tx.put(accounts, &[key], &[round])?,
            }
            tx.put(sessions, &[key % 2, round], &[key])?;
            tx.add(visits, &[key], round.into())
        })
    })
    .unwrap();
}

/// Every value, by table and key.
fn contents(db: &Db) -> BTreeMap<(String, Vec<u8>), Vec<u8>> {
    let read = db.run(|tx| {
        let mut all = BTreeMap::new();
        for table in tables() {
            for entry in tx.scan(&table, ..)? {
                let entry = entry?;
                all.insert((table.name().to_owned(), entry.key), entry.value);
            }
        }
        Ok(all)
    });
    read.unwrap()
}

/// Makes a transaction invalid, which the sequencer forgets once every database has cleaned it.
fn leave_invalid(served: &Served) {
    let options = seriatim_core::BeginOptions { timeout_ms: Some(500), deferred: true, ..Default::default() };
    served.connect().begin(options).unwrap().invalidate().unwrap();
}
