//! Redis and PostgreSQL servers that sync before they reply, and can be crashed and restarted.

use std::path::Path;
use std::process::Command;
use std::time::Duration;
use std::{fs, io};

use seriatim_kit::{Redis, StartError, Supervised, TIMEOUT, poll, postgres};
use seriatim_kv::{AnyStore, Coordinator, Db, Durability, PostgresStore, RedisStore, StoreError, StoreName};

use super::child_process::{self, Restrictions};
use crate::error::{CheckError, doing, running};

/// Starts a Redis server in a new directory.
pub fn start_redis(directory: &Path) -> Result<Redis, CheckError> {
    fs::create_dir(directory).map_err(doing("create a directory for a store"))?;
    Redis::start(redis_command().map_err(doing("start redis-server"))?, directory, Redis::SYNCED).map_err(redis_failed)
}

pub fn redis_command() -> io::Result<Command> {
    child_process::command(&Restrictions { program: Some(Redis::program()), ..Restrictions::default() })
}

/// Opens the database on stores that are given as `NAME=URL`, and waits for any that is down.
pub fn open_shards(stores: &[String], coordinator: impl Coordinator) -> Result<Db, CheckError> {
    let connect = |store: &String| {
        let (name, address) = store.split_once('=').expect("the check passes NAME=URL");
        let connect = || AnyStore::connect(address, Durability::Sync);
        let store = poll(TIMEOUT, Duration::from_millis(20), || connect().ok()).map_or_else(connect, Ok)?;
        Ok((StoreName::new(name).expect("the check passes valid names"), store))
    };
    let stores = stores.iter().map(connect).collect::<Result<Vec<_>, _>>().map_err(running("reach a store"))?;
    Ok(Db::sharded(stores, coordinator))
}

pub fn redis_failed(error: StartError) -> CheckError {
    match error {
        StartError::Io(error) => doing("start redis-server")(error),
        _ => CheckError::Inconclusive("a Redis server does not answer: is the package redis-server installed?"),
    }
}

pub fn redis_store(server: &Redis) -> Result<RedisStore, StoreError> {
    RedisStore::connect(&server.address(), Durability::Sync)
}

/// One PostgreSQL server. Its data is outside the run's directory, which its user may be unable to enter.
pub struct Postgres(Supervised);

impl Postgres {
    pub fn start(log: &Path) -> Result<Postgres, CheckError> {
        postgres::programs().ok_or(CheckError::Impossible("cannot find initdb and postgres: install PostgreSQL"))?;
        let server = Postgres(postgres::start("max_connections=300", Some(log)).map_err(doing("start PostgreSQL"))?);
        server.wait_for_an_answer().map(|()| server)
    }

    /// Crashes it, and starts it again on the same data.
    pub fn restart(&self) -> Result<(), CheckError> {
        self.0.restart("QUIT").map_err(doing("start PostgreSQL"))?;
        self.wait_for_an_answer()
    }

    pub fn address(&self) -> String {
        postgres::address(&self.0, postgres::USER)
    }

    pub fn store(&self) -> Result<PostgresStore, StoreError> {
        PostgresStore::connect(&self.address(), Durability::Sync)
    }

    /// Runs an SQL statement as the server's owner.
    pub fn execute(&self, statement: &str) -> io::Result<()> {
        postgres::query(&self.0, statement).map(drop)
    }

    fn wait_for_an_answer(&self) -> Result<(), CheckError> {
        poll(TIMEOUT, Duration::from_millis(20), || self.store().ok().map(drop))
            .ok_or(CheckError::Inconclusive("PostgreSQL does not answer; see its log in the run's directory"))
    }
}
