//! Transactions with one write against Redis' `SET`: `bench run|chain|redis ADDRESS CALLERS WARMUP_SECS SECS`.
//! The sides `transfer` and `watch` move a coin between two accounts, on a table server and with Redis' `WATCH`.
//!
//! Each caller is a thread. They share one client; for Redis, each has a connection of its own.

use std::borrow::Cow;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use redis::Commands;
use seriatim_client::tables::Tables;
use seriatim_client::{
    BoxError, Client, ClientOptions, CommitForm, KeyedChanges, Participant, Rollback, StartOptions, TransactionExecutor,
};
use seriatim_core::{BeginOptions, ChangeSet, TransactionView};

const ACCOUNTS: u32 = 100_000;

type Key = [u8; 16];

/// Makes one durable change. It gets a new key each time.
type Caller = Box<dyn FnMut(Key) -> Result<(), BoxError> + Send>;

fn main() -> Result<(), BoxError> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [side, address, callers, warmup, secs] = &arguments[..] else {
        return Err("usage: bench run|chain|redis|transfer|watch ADDRESS CALLERS WARMUP_SECS SECS".into());
    };
    let (warmup, time) = (Duration::try_from_secs_f64(warmup.parse()?)?, Duration::try_from_secs_f64(secs.parse()?)?);
    let (callers, connect) = (0..callers.parse::<usize>()?, || Client::connect(address, ClientOptions::default()));
    let callers: Vec<Caller> = match side.as_str() {
        "run" => connect().map(|client| callers.map(|_| run(&client)).collect())?,
        "chain" => connect().map(|client| callers.map(|_| chain(&client)).collect())?,
        "redis" => callers.map(|_| set(address)).collect::<Result<_, _>>()?,
        "transfer" => {
            Tables::open(address, ClientOptions::default()).map(|db| callers.map(|_| transfer(db.clone())).collect())?
        }
        "watch" => callers.map(|_| watch(address)).collect::<Result<_, _>>()?,
        _ => return Err(format!("no side {side}: choose run, chain, redis, transfer or watch").into()),
    };
    let from = Instant::now() + warmup;
    let spawn = |caller| std::thread::spawn(move || measure(caller, from, from + time));
    let mut latencies = Vec::new();
    for thread in callers.into_iter().map(spawn).collect::<Vec<_>>() {
        latencies.extend(thread.join().map_err(|_| "a caller panicked")??);
    }
    latencies.sort_unstable();
    let micros = |percent: usize| latencies.get(latencies.len() * percent / 100).map(Duration::as_micros);
    let (p50, p99) = micros(50).zip(micros(99)).ok_or("no call ended in the measured time")?;
    let per_second = latencies.len() as f64 / time.as_secs_f64();
    println!(r#"{{"per_second":{per_second:.0},"p50_us":{p50},"p99_us":{p99}}}"#);
    Ok(())
}

/// The latencies of the calls that end between the two times.
fn measure(mut caller: Caller, from: Instant, until: Instant) -> Result<Vec<Duration>, BoxError> {
    let mut key = u128::from(RandomState::new().hash_one(from)) << 64;
    let (mut latencies, mut started) = (Vec::new(), Instant::now());
    while started < until {
        key += 1;
        caller(key.to_be_bytes())?;
        let ended = Instant::now();
        if (from..until).contains(&ended) {
            latencies.push(ended - started);
        }
        started = ended;
    }
    Ok(latencies)
}

fn run(client: &Client) -> Caller {
    let store = Arc::new(OneWrite::default());
    let mut executor = TransactionExecutor::new(Arc::new(client.clone()), [store.clone() as Arc<dyn Participant>])
        .with_options(StartOptions { form: CommitForm::OneStep, ..StartOptions::default() });
    Box::new(move |key| {
        executor.execute(|_| {
            *store.0.lock().unwrap() = key;
            Ok(())
        })?;
        Ok(())
    })
}

fn chain(client: &Client) -> Caller {
    let (client, mut next) = (client.clone(), None);
    Box::new(move |key| {
        let tx = next.take().map_or_else(|| client.begin(BeginOptions::default()), Ok)?;
        next = Some(tx.commit_and_begin(&ChangeSet::of_writes([key.as_slice()]))?.next?);
        Ok(())
    })
}

fn set(address: &str) -> Result<Caller, BoxError> {
    let mut connection = redis::Client::open(format!("redis://{address}"))?.get_connection()?;
    Ok(Box::new(move |key| Ok(connection.set(&key, "1")?)))
}

fn two_accounts() -> [String; 2] {
    let payer = fastrand::u32(..ACCOUNTS);
    [payer, (payer + fastrand::u32(1..ACCOUNTS)) % ACCOUNTS].map(|number| format!("account:{number}"))
}

fn transfer(db: Tables) -> Caller {
    Box::new(move |_| {
        let keys = two_accounts();
        db.run(|tx| {
            let coins = tx.get_many_as::<i64>("accounts", &keys)?;
            tx.put("accounts", &keys[0], (coins[0].unwrap_or(0) - 1).to_string())?;
            Ok(tx.put("accounts", &keys[1], (coins[1].unwrap_or(0) + 1).to_string())?)
        })
    })
}

fn watch(address: &str) -> Result<Caller, BoxError> {
    let mut connection = redis::Client::open(format!("redis://{address}"))?.get_connection()?;
    Ok(Box::new(move |_| {
        let keys = two_accounts();
        loop {
            let (coins,): (Vec<Option<i64>>,) =
                redis::pipe().cmd("WATCH").arg(&keys).ignore().cmd("MGET").arg(&keys).query(&mut connection)?;
            let moved = [(&keys[0], coins[0].unwrap_or(0) - 1), (&keys[1], coins[1].unwrap_or(0) + 1)];
            if redis::pipe().atomic().mset(&moved).query::<Option<()>>(&mut connection)?.is_some() {
                return Ok(());
            }
        }
    }))
}

/// A participant that reports one key and stores nothing.
#[derive(Default)]
struct OneWrite(Mutex<Key>);

impl Participant for OneWrite {
    fn name(&self) -> Cow<'_, str> {
        "bench".into()
    }

    fn start(&self, _: &TransactionView) -> Result<(), BoxError> {
        Ok(())
    }

    fn update(&self, _: &TransactionView) -> Result<(), BoxError> {
        Ok(())
    }

    fn changes(&self, changes: &mut KeyedChanges) -> Result<(), BoxError> {
        changes.write(self.0.lock().unwrap().as_slice());
        Ok(())
    }

    fn flush(&self) -> Result<(), BoxError> {
        Ok(())
    }

    fn rollback(&self) -> Result<Rollback, BoxError> {
        Ok(Rollback::Clean)
    }
}
