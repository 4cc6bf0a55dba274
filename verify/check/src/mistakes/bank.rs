//! The bank of `check mistakes`: its clients, and the audit that tells right values from wrong ones.
//!
//! A transfer moves coins, raises its teller's count and adds to one counter. So in every snapshot the coins are all there, the
//! counter is the sum of the counts, and no count is below what its teller has seen acknowledged.

use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering::SeqCst};
use std::thread::{self, Scope};
use std::time::Duration;

use seriatim_client::{Client, ClientOptions};
use seriatim_kit::Redis;
use seriatim_kv::rebuild::outlast_losses;
use seriatim_kv::{Db, Durability, Error, RedisStore, RunOptions, StoreName, Table, TransportError, Tx};

use crate::error::{CheckError, running};
use crate::harness::Harness;
use crate::harness::report::Violations;

const ACCOUNTS: u8 = 24;
const COINS: i64 = 100;
const TELLERS: usize = 3;
/// Short, because an audit that is open while the sequencer is killed holds up the removal of old versions.
const AUDIT_TIMEOUT_MS: u64 = 5_000;
/// The pause of a client after an error, and between cleaning passes.
const PAUSE: Duration = Duration::from_millis(50);

/// What a client is configured with.
#[derive(Clone)]
pub struct Site {
    pub sequencer: String,
    /// Names and addresses.
    pub shards: Vec<(String, String)>,
}

impl Site {
    /// The harness's sequencer, and one numbered database of each Redis server.
    pub fn of(harness: &Harness, stores: &[Redis], database: u8) -> Site {
        let shard = |(number, store): (usize, &Redis)| {
            (format!("shard-{number}"), format!("{}?db={database}", store.address()))
        };
        Site { sequencer: harness.servers.addresses().into(), shards: stores.iter().enumerate().map(shard).collect() }
    }

    pub fn client(&self) -> Result<Client, Error> {
        let options = ClientOptions { request_timeout: Duration::from_secs(3), ..ClientOptions::default() };
        Client::connect(self.sequencer.as_str(), options).map_err(|error| Error::Transport(TransportError::from(error)))
    }

    pub fn open(&self) -> Result<Db, Error> {
        let mut shards = Vec::new();
        for (name, address) in &self.shards {
            shards.push((StoreName::new(name).expect("a short name"), RedisStore::connect(address, Durability::Sync)?));
        }
        Ok(Db::sharded(shards, self.client()?))
    }

    /// Opens the database as `tables serve` does, which serves what is left after a store's loss.
    pub fn open_as_server(&self) -> Result<Db, Error> {
        let db = self.open()?;
        outlast_losses(&db);
        Ok(db)
    }
}

pub struct Bank<'a> {
    pub site: Site,
    /// The name under which the sequencer knows the database.
    pub registration: StoreName,
    tellers: [Teller; TELLERS],
    audits: AtomicU64,
    refusals: AtomicU64,
    pub violations: &'a Violations,
}

#[derive(Default)]
struct Teller {
    acknowledged: AtomicI64,
    attempts: AtomicU64,
}

/// What an audit has read at one snapshot.
struct Reading {
    coins: i64,
    /// The transfers of each teller.
    counts: Vec<i64>,
    /// The transfers of all tellers.
    counter: i64,
}

impl Reading {
    fn by(tx: &Tx<'_>, transfers: &Table) -> Result<Reading, Error> {
        Ok(Reading {
            coins: (0..ACCOUNTS).map(|key| tx.counter(&accounts(), &[key])).sum::<Result<i64, Error>>()?,
            counts: (0..TELLERS as u8).map(|key| tx.counter(&counts(), &[key])).collect::<Result<Vec<_>, Error>>()?,
            counter: tx.counter(transfers, b"all")?,
        })
    }
}

fn accounts() -> Table {
    Table::new("accounts")
}

fn counts() -> Table {
    Table::new("counts")
}

pub fn transfers() -> Table {
    Table::new("transfers").with_adds()
}

fn change(tx: &mut Tx<'_>, table: &Table, key: u8, by: i64) -> Result<i64, Error> {
    let value = tx.counter(table, &[key])? + by;
    tx.put(table, &[key], &value.to_be_bytes()).map(|()| value)
}

impl<'a> Bank<'a> {
    pub fn open(violations: &'a Violations, site: Site) -> Result<Bank<'a>, CheckError> {
        let db = site.open().map_err(running("open the database"))?;
        let registration = db.init_logged().map_err(running("create the database"))?.registration;
        let fill =
            |tx: &mut Tx<'_>| (0..ACCOUNTS).try_for_each(|key| tx.put(&accounts(), &[key], &COINS.to_be_bytes()));
        db.run(fill).map_err(running("open the accounts"))?;
        let (tellers, audits, refusals) = Default::default();
        Ok(Bank { site, registration, tellers, audits, refusals, violations })
    }

    /// Starts the tellers and a cleaner.
    pub fn start_load<'s>(&'s self, scope: &'s Scope<'s, '_>, stop: &'s AtomicBool) {
        for number in 0..TELLERS {
            scope.spawn(move || self.serve(stop, |db| self.work(db, number)));
        }
        let clean = |db: &Db| {
            thread::sleep(4 * PAUSE);
            db.clean_pass(&mut |_| std::ops::ControlFlow::Continue(())).map(drop)
        };
        scope.spawn(move || self.serve(stop, clean));
    }

    /// Repeats `step` on one `Db`. After an error that is no refusal, the client starts anew.
    fn serve(&self, stop: &AtomicBool, step: impl Fn(&Db) -> Result<(), Error>) {
        let mut open = None;
        while !stop.load(SeqCst) {
            let Ok(db) =
                open.take().map_or_else(|| self.site.open_as_server(), Ok).inspect_err(|_| thread::sleep(PAUSE))
            else {
                continue;
            };
            let error = step(&db).err().inspect(|_| thread::sleep(PAUSE));
            let is_refused = error.as_ref().is_some_and(|error| error.mismatch().is_some());
            self.refusals.fetch_add(is_refused.into(), SeqCst);
            open = (error.is_none() || is_refused).then_some(db);
        }
    }

    fn work(&self, db: &Db, number: usize) -> Result<(), Error> {
        let teller = &self.tellers[number];
        if teller.attempts.fetch_add(1, SeqCst).is_multiple_of(8) {
            return self.audit(db, &transfers(), "a running client").map(drop);
        }
        let (payer, payee, coins) = (fastrand::u8(..ACCOUNTS), fastrand::u8(..ACCOUNTS), fastrand::i64(1..10));
        let count = db.run_with(RunOptions { timeout_ms: Some(2000), ..RunOptions::default() }, |tx| {
            change(tx, &accounts(), payer, -coins)?;
            change(tx, &accounts(), payee, coins)?;
            tx.add(&transfers(), b"all", 1)?;
            change(tx, &counts(), number as u8, 1)
        })?;
        teller.acknowledged.store(count.value, SeqCst);
        Ok(())
    }

    /// Reads everything at one snapshot, and notes a violation if a value is wrong. Returns whether all are right.
    pub fn audit(&self, db: &Db, transfers: &Table, client: &str) -> Result<bool, Error> {
        let acknowledged = self.tellers.each_ref().map(|teller| teller.acknowledged.load(SeqCst));
        // The first read of an old copy waits for its repair, which may outlast a view but not a transaction.
        let options = RunOptions { timeout_ms: Some(AUDIT_TIMEOUT_MS), ..RunOptions::default() };
        let Reading { coins, counts, counter } = db.run_with(options, |tx| Reading::by(tx, transfers))?.value;
        let expected = i64::from(ACCOUNTS) * COINS;
        let is_right = coins == expected
            && counter == counts.iter().sum::<i64>()
            && counts.iter().zip(acknowledged).all(|(count, acknowledged)| *count >= acknowledged);
        if !is_right {
            let transfers = format!("{counter} transfers, by teller {counts:?}; acknowledged: {acknowledged:?}");
            self.violations.add(format!("{client} read {coins} of {expected} coins, and {transfers}"));
        }
        self.audits.fetch_add(1, SeqCst);
        Ok(is_right)
    }

    /// Waits until each teller has begun another attempt, and ended the one before.
    pub fn wait_for_attempts(&self, harness: &Harness) -> Result<(), CheckError> {
        self.wait_for(harness, |teller| teller.attempts.load(SeqCst))
    }

    /// Waits until each teller commits again.
    pub fn wait_for_recovery(&self, harness: &Harness) -> Result<(), CheckError> {
        self.wait_for(harness, |teller| teller.acknowledged.load(SeqCst).cast_unsigned())
    }

    fn wait_for(&self, harness: &Harness, count: impl Fn(&Teller) -> u64) -> Result<(), CheckError> {
        let before = self.tellers.each_ref().map(&count);
        let has_moved = || self.tellers.iter().zip(before).all(|(teller, before)| count(teller) > before);
        harness
            .wait_until("the bank does not work, although all is right", || has_moved() || self.violations.count() > 0)
    }

    /// Transfers, audits and refusals.
    pub fn counts(&self) -> (u64, u64, u64) {
        let transfers: i64 = self.tellers.iter().map(|teller| teller.acknowledged.load(SeqCst)).sum();
        (transfers.cast_unsigned(), self.audits.load(SeqCst), self.refusals.load(SeqCst))
    }
}
