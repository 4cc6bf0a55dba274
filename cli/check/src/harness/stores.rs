//! Redis and PostgreSQL servers that sync before they reply, and can be crashed and restarted.

use std::fs;
use std::path::Path;
use std::time::Duration;

use seriatim_kit::{Redis, StartError, Supervised, TIMEOUT, poll, postgres};
use seriatim_kv::{Durability, PostgresStore, RedisStore, StoreError};

use super::child_process::{self, Restrictions};
use crate::error::{CheckError, doing};

/// Starts a Redis server in a new directory.
pub fn start_redis(directory: &Path) -> Result<Redis, CheckError> {
    fs::create_dir(directory).map_err(doing("create a directory for a store"))?;
    let command =
        child_process::command(&Restrictions { program: Some(Redis::PROGRAM.into()), ..Restrictions::default() });
    Redis::start(command.map_err(doing("start redis-server"))?, directory, Redis::SYNCED).map_err(redis_failed)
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

    pub fn store(&self) -> Result<PostgresStore, StoreError> {
        PostgresStore::connect(&postgres::address(&self.0, postgres::USER), Durability::Sync)
    }

    fn wait_for_an_answer(&self) -> Result<(), CheckError> {
        poll(TIMEOUT, Duration::from_millis(20), || self.store().ok().map(drop))
            .ok_or(CheckError::Inconclusive("PostgreSQL does not answer; see its log in the run's directory"))
    }
}
