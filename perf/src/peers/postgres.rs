//! PostgreSQL: an upsert of one row as a transaction of its own, with `synchronous_commit`.

use std::rc::Rc;
use std::time::{Duration, Instant};

use seriatim_kit::{Supervised, TIMEOUT, poll, postgres};
use seriatim_load::error::Error;
use tokio_postgres::{Client, NoTls, Statement};

use super::tasks::{self, Round};
use super::{Measured, ONE_ID_CHAINED, Pair, Running, Shape, child};

const SERVER: &str = "postgres";
const UPSERT: &str = "INSERT INTO bench VALUES ($1, $1) ON CONFLICT (key) DO UPDATE SET value = excluded.value";
/// Keys that upserts are spread over.
const KEYS: i64 = 10_000;

pub(super) fn version() -> Result<String, Error> {
    let programs = postgres::programs().ok_or(Error::NotInstalled { program: SERVER, package: "postgresql" })?;
    child::version_at(&programs.join(SERVER), SERVER, "postgresql")
}

pub(super) fn pairs() -> Vec<Pair> {
    let (title, theirs) = ("PostgreSQL upsert, synced", "upsert, synced");
    vec![Pair { title, theirs, ours: &[ONE_ID_CHAINED], start: Postgres::start }]
}

struct Postgres {
    server: Supervised,
    runtime: tokio::runtime::Runtime,
}

impl Postgres {
    fn start() -> Result<Box<dyn Running>, Error> {
        let here = std::env::current_dir().map_err(failed)?;
        let server = postgres::start_in(&here, "", None).map_err(failed)?;
        // Otherwise the files that `initdb` has written would go to the disk during a round.
        let is_ready = || postgres::query(&server, "SELECT 1").ok().map(|_| rustix::fs::sync());
        let why = "it has not started; as root, run from a directory that the user nobody may enter";
        poll(TIMEOUT, Duration::from_millis(50), is_ready).ok_or_else(|| failed(why))?;
        postgres::query(&server, "CREATE TABLE bench (key bigint PRIMARY KEY, value bigint)").map_err(failed)?;
        Ok(Box::new(Postgres { server, runtime: tasks::runtime(SERVER)? }))
    }
}

impl Running for Postgres {
    fn measure(&mut self, shape: Shape, side: Duration) -> Result<Measured, Error> {
        let address = postgres::address(&self.server, postgres::USER);
        self.runtime.block_on(async {
            let mut callers = Vec::new();
            for _ in 0..shape.connections {
                let (client, connection) = tokio_postgres::connect(&address, NoTls).await.map_err(failed)?;
                tokio::spawn(connection);
                let (upsert, client) = (client.prepare(UPSERT).await.map_err(failed)?, Rc::new(client));
                callers.extend((0..shape.depth).map(|_| (Rc::clone(&client), upsert.clone())));
            }
            tasks::measure(SERVER, side, callers, repeat_upserts).await
        })
    }
}

async fn repeat_upserts((client, upsert): (Rc<Client>, Statement), round: Round) -> Result<(), Error> {
    while !round.is_over() {
        let asked = Instant::now();
        client.execute(&upsert, &[&fastrand::i64(0..KEYS)]).await.map_err(failed)?;
        round.record(asked.elapsed());
    }
    Ok(())
}

fn failed(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Error {
    child::failed(SERVER, error)
}
