//! The stores' own transactions, durable and with as few round trips as they allow. Each caller has a connection.
//!
//! | store | first round trip | second | only reading |
//! |---|---|---|---|
//! | Redis | `WATCH`, `MGET` | `MULTI`, `MSET`, `EXEC` | `MGET` |
//! | PostgreSQL | `BEGIN`, one `SELECT` | two `UPDATE`s, `COMMIT` | the `SELECT` |

use std::ops::Range;
use std::{fmt, slice};

use futures_util::future::{join, join3};
use redis::{Value, cmd, from_redis_value};
use seriatim_kv::store::redis::plain::PlainConnection;
use seriatim_kv::{BoxError, Error};
use seriatim_perf::cpu;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Row, Statement};

use super::accounts::{Accounts, OPENING, Transfer, balance, chunks, key};
use crate::database::{DatabaseArgs, cpu_of};
use crate::host::postgres::Session;
use crate::host::redis::RedisHost;
use crate::host::{Host, Tenant};
use crate::rounds::{Caller, Cpu, Side};
use seriatim_check::error::{CheckError, asking};
use seriatim_check::harness::run::Run;

/// The session waits for its commits whatever the server's default, and plans each statement once.
const SESSION: &str = "SET synchronous_commit = on; SET default_transaction_isolation = 'repeatable read';
    SET plan_cache_mode = force_generic_plan; SET enable_bitmapscan = off; SET enable_seqscan = off";

pub struct Baseline {
    accounts: Accounts,
    host: Host,
}

/// Tries a transfer once. Returns false after a conflict.
type Attempt<'a> = Box<dyn FnMut(Transfer) -> Result<bool, BoxError> + Send + 'a>;

impl Baseline {
    pub fn at(url: &str, accounts: Accounts) -> Result<Baseline, CheckError> {
        Baseline { accounts, host: Host::at(url)? }.filled()
    }

    /// Starts one store of the database's kind.
    pub fn start(run: &Run, args: &DatabaseArgs, accounts: Accounts, callers: u16) -> Result<Baseline, CheckError> {
        Baseline { accounts, host: args.start_host(run, Tenant::Baseline, callers)? }.filled()
    }

    fn filled(self) -> Result<Baseline, CheckError> {
        self.require_durability()?;
        let (count, opening) = (self.accounts.count, OPENING.to_le_bytes());
        match &self.host {
            Host::Redis(host) => insert(host, 0..count, &opening)?,
            Host::Postgres(host) => {
                let schema = &host.schema;
                host.session.ask(&format!(
                    "CREATE TABLE {schema}.accounts (id integer PRIMARY KEY, balance bigint NOT NULL) WITH (fillfactor = 90);
                    INSERT INTO {schema}.accounts SELECT id, {OPENING} FROM generate_series(0, {count} - 1) AS id"
                ))?;
                host.take_over_vacuum()?;
            }
        }
        Ok(self)
    }

    fn require_durability(&self) -> Result<(), CheckError> {
        match &self.host {
            Host::Redis(host) => host.require_transactions(),
            Host::Postgres(host) if host.session.ask_one("SHOW fsync")? != "on" => {
                let why = "the baseline is not durable with fsync off: set it to on, or give another server with --baseline-url";
                Err(CheckError::Unsuitable(why.into()))
            }
            Host::Postgres(_) => Ok(()),
        }
    }

    /// The memory that further keys take, if the store is Redis.
    pub fn growth(&self, numbers: Range<u32>, value: &[u8]) -> Result<Option<u64>, CheckError> {
        let Host::Redis(host) = &self.host else { return Ok(None) };
        let before = host.bytes()?;
        insert(host, numbers, value)?;
        Ok(Some(host.bytes()?.saturating_sub(before)))
    }

    fn attempt(&self) -> Result<Attempt<'_>, CheckError> {
        Ok(match &self.host {
            Host::Redis(host) => {
                let (mut connection, prefix) = (host.connect()?, &host.prefix);
                Box::new(move |transfer| on_redis(&mut connection, prefix, transfer))
            }
            Host::Postgres(host) => {
                let session = Session::open(&host.url)?;
                session.ask(SESSION)?;
                let (Session(connection), schema) = (session, &host.schema);
                let prepare = |text: String| {
                    connection.run(async |client| client.prepare(&text).await).map_err(asking("prepare a statement"))
                };
                let statements = [
                    prepare(format!("SELECT balance FROM {schema}.accounts WHERE id IN ($1, $2) ORDER BY id"))?,
                    prepare(format!("UPDATE {schema}.accounts SET balance = $2 WHERE id = $1"))?,
                ];
                Box::new(move |transfer| {
                    connection.run(async |client| on_postgres(client, &statements, transfer).await)
                })
            }
        })
    }

    fn balances(&self) -> Result<Vec<i64>, BoxError> {
        let (mut balances, numbers) = (Vec::new(), 0..self.accounts.count);
        match &self.host {
            Host::Redis(host) => {
                for some in chunks(numbers) {
                    let names: Vec<_> = some.map(|number| name(&host.prefix, number)).collect();
                    let values: Vec<Option<Vec<u8>>> = host.ask(cmd("MGET").arg(names))?;
                    balances.extend(values.into_iter().flat_map(balance));
                }
            }
            Host::Postgres(host) => {
                let rows = host.session.ask(&format!("SELECT balance FROM {}.accounts ORDER BY id", host.schema))?;
                balances.extend(rows.iter().flat_map(|balance| balance.parse::<i64>()));
            }
        }
        Ok(balances)
    }
}

impl Side<i64> for Baseline {
    fn caller(&self) -> Result<Caller<'_, i64>, CheckError> {
        let (mut attempt, accounts) = (self.attempt()?, self.accounts);
        Ok(Box::new(move |random| {
            let (transfer, mut attempts) = (accounts.draw(random), 1);
            while !attempt(transfer).map_err(Error::abort)? {
                attempts += 1;
            }
            Ok(transfer.committed(attempts))
        }))
    }

    fn cpu(&self) -> Result<Cpu<f64>, CheckError> {
        let store = cpu_of(slice::from_ref(&self.host))?;
        Ok(Cpu { store, sequencer: None, client: Some(cpu::of_this_process()) })
    }

    fn settle(&self, run: &Run) -> Result<(), CheckError> {
        self.require_durability()?;
        self.host.settle(run)
    }

    fn differences(&self, change: &i64) -> Result<Vec<String>, CheckError> {
        Ok(self.accounts.differences(&self.balances().map_err(asking("read the baseline's accounts"))?, *change))
    }
}

impl fmt::Display for Baseline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.host, self.accounts.writes()) {
            (host @ Host::Redis(_), true) => write!(f, "WATCH and MGET, then MULTI and EXEC, on {host}"),
            (host @ Host::Redis(_), false) => write!(f, "MGET on {host}"),
            (host, true) => write!(f, "REPEATABLE READ with prepared statements on {host}"),
            (host, false) => write!(f, "one prepared SELECT on {host}"),
        }
    }
}

fn name(prefix: &str, number: u32) -> Vec<u8> {
    [prefix.as_bytes(), &key(number)].concat()
}

fn insert(host: &RedisHost, numbers: Range<u32>, value: &[u8]) -> Result<(), CheckError> {
    chunks(numbers).try_for_each(|some| {
        host.ask(cmd("MSET").arg(some.map(|number| (name(&host.prefix, number), value)).collect::<Vec<_>>()))
    })
}

fn on_redis(connection: &mut PlainConnection, prefix: &str, transfer: Transfer) -> Result<bool, BoxError> {
    let [first, second] = transfer.accounts.map(|number| name(prefix, number));
    let on_both = |command| cmd(command).arg(&first).arg(&second).take();
    let read = match transfer.writes() {
        true => connection.run(&[on_both("WATCH"), on_both("MGET")])?,
        false => connection.run(&[on_both("MGET")])?,
    };
    let (one, other): (Option<Vec<u8>>, Option<Vec<u8>>) = from_redis_value(read)?;
    let Some(balances) = transfer.apply([balance(one)?, balance(other)?]) else { return Ok(true) };
    let [one, other] = balances.map(i64::to_le_bytes);
    let write = cmd("MSET").arg(&first).arg(&one[..]).arg(&second).arg(&other[..]).take();
    Ok(connection.run(&[cmd("MULTI"), write, cmd("EXEC")])? != Value::Nil)
}

/// The client sends statements in the order in which they are first polled, and does not wait in between.
async fn on_postgres(
    client: &tokio_postgres::Client,
    [select, update]: &[Statement; 2],
    transfer: Transfer,
) -> Result<bool, BoxError> {
    let [first, second] = transfer.accounts.map(|number| number as i32);
    let begin = async { if transfer.writes() { client.batch_execute("BEGIN").await } else { Ok(()) } };
    let (begun, rows) = join(begin, client.query(select, &[&first, &second])).await;
    let rows: [Row; 2] = begun.and(rows)?.try_into().map_err(|_| "an account is missing")?;
    let Some(balances) = transfer.apply(rows.map(|row| row.get(0))) else { return Ok(true) };
    let write = async |id: i32, balance: i64| client.execute(update, &[&id, &balance]).await;
    // After an error, `COMMIT` rolls back.
    let (one, other, ended) =
        join3(write(first, balances[0]), write(second, balances[1]), client.batch_execute("COMMIT")).await;
    match one.and(other).and(ended) {
        Err(error) if error.code() == Some(&SqlState::T_R_SERIALIZATION_FAILURE) => Ok(false),
        result => Ok(result.map(|()| true)?),
    }
}
