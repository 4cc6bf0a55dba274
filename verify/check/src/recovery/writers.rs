//! The load of the drill: writers that place orders through the table server, and tell the model of each outcome.
//!
//! Each writer has its own accounts and its own counter to set and delete. All writers add to the same few counters,
//! so that adds commit out of the order of their transactions, and are folded meanwhile.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError, RwLock, RwLockWriteGuard};
use std::thread;
use std::time::Duration;

use seriatim_client::tables::{RunOptions, Tables, Tx};
use seriatim_client::{ClientOptions, Error};

use super::model::{Effect, Key, Model, Transaction, now_ms};
use crate::error::CheckError;
use crate::harness::threads::lock;

pub const WRITERS: u64 = 4;
/// The table that is deleted by mistake.
pub const USERS: &str = "users";
const USER_COUNT: u32 = 100;
const ACCOUNTS: &str = "accounts";
const ORDERS: &str = "orders";
const VISITS: &str = "visits";
/// The pause of a writer after each transaction, which leaves the operator's commands some processor time.
const PAUSE: Duration = Duration::from_millis(10);
/// A call gives up after this time, so that the writers soon notice the end of the drill.
const CALL_TIMEOUT: Duration = Duration::from_secs(1);

pub struct Writers {
    db: Tables,
    /// The same server, for the drill's own commits, which must not fail on a busy machine.
    patient: Tables,
    seed: u64,
    model: Mutex<Model>,
    /// Each writer holds it for reading from the begin of a transaction until the model has the outcome.
    gate: RwLock<()>,
}

fn key(table: &str, key: impl Into<String>) -> Key {
    (table.to_owned(), key.into())
}

fn users(effect: impl Fn(u32) -> Effect) -> Vec<(Key, Effect)> {
    (0..USER_COUNT).map(|number| (key(USERS, format!("user-{number}")), effect(number))).collect()
}

fn user_name(number: u32) -> Effect {
    Effect::Put(format!("name-{number}"))
}

fn write_all(tx: &Tx, writes: &[(Key, Effect)]) -> Result<(), Error> {
    writes.iter().try_for_each(|((table, key), effect)| match effect {
        Effect::Put(value) => tx.put(table, key, value),
        Effect::Delete => tx.delete(table, key),
        Effect::Add(amount) => tx.add(table, key, *amount),
        Effect::Set(number) => tx.set_counter(table, key, *number),
    })
}

impl Writers {
    pub fn connect(address: &str, seed: u64) -> Result<Writers, CheckError> {
        let patient = Tables::open(address, ClientOptions::default())?;
        let db = patient.with_request_timeout(CALL_TIMEOUT);
        Ok(Writers { db, patient, seed, model: Mutex::default(), gate: RwLock::default() })
    }

    pub fn model(&self) -> MutexGuard<'_, Model> {
        lock(&self.model)
    }

    /// Waits until no transaction is under way, and lets none begin until the result is dropped.
    pub fn pause(&self) -> RwLockWriteGuard<'_, ()> {
        self.gate.write().unwrap_or_else(PoisonError::into_inner)
    }

    /// Commits for the drill itself, and returns the commit number.
    fn commit(&self, writes: Vec<(Key, Effect)>) -> Result<u64, CheckError> {
        let began_ms = now_ms();
        let done = self.patient.run_with(RunOptions::default(), |tx| write_all(tx, &writes))?;
        let commit = done.csn.expect("it has written").0;
        self.model().record(Some(commit), Transaction { writes, began_ms, ended_ms: now_ms() });
        Ok(commit)
    }

    pub fn write_users(&self) -> Result<u64, CheckError> {
        self.commit(users(user_name))
    }

    pub fn delete_users(&self) -> Result<u64, CheckError> {
        self.commit(users(|_| Effect::Delete))
    }

    /// Makes a commit only to learn how far the commit numbers have come.
    pub fn mark(&self) -> Result<u64, CheckError> {
        self.commit(vec![(key("marks", "last"), Effect::Put(now_ms().to_string()))])
    }

    /// Tells the model that the users are there again as of a [mark](Writers::mark).
    pub fn note_users_are_back(&self, mark: u64) {
        self.model().amend(mark, users(user_name));
    }

    /// Runs one writer until `is_over`.
    pub fn work(&self, writer: u64, is_over: &AtomicBool) {
        let mut random = fastrand::Rng::with_seed(self.seed ^ writer);
        for order in 0.. {
            if is_over.load(Ordering::SeqCst) {
                break;
            }
            self.place_order(writer, order, &mut random, is_over);
            thread::sleep(PAUSE);
        }
    }

    /// A transaction may fail, for example because it reads from a wiped store. A commit in doubt is settled, unless the
    /// drill is over first.
    fn place_order(&self, writer: u64, order: u64, random: &mut fastrand::Rng, is_over: &AtomicBool) {
        let _unpaused = self.gate.read().unwrap_or_else(PoisonError::into_inner);
        let order_key = |order: u64| key(ORDERS, format!("{writer}-{order}"));
        let account = key(ACCOUNTS, format!("{writer}-{}", random.u8(..16)));
        let own_counter = key(VISITS, format!("of-{writer}"));
        let mut writes = vec![
            (order_key(order), Effect::Put(random.u64(..).to_string())),
            (key(VISITS, format!("page-{}", random.u8(..8))), Effect::Add(random.i64(-5..50))),
            match random.u8(..8) {
                0 => (own_counter, Effect::Delete),
                1 => (own_counter, Effect::Set(random.i64(-99..99))),
                2..5 => (own_counter, Effect::Add(1)),
                _ if order == 0 => (own_counter, Effect::Add(1)),
                _ => (order_key(random.u64(..order)), Effect::Delete),
            },
        ];
        let began_ms = now_ms();
        let done = self.db.run_with(RunOptions { attempts_max: 2, ..RunOptions::default() }, |tx| {
            let balance = tx.get_as::<u64>(&account.0, &account.1)?.unwrap_or(0);
            write_all(tx, &writes)?;
            tx.put(&account.0, &account.1, (balance + 1).to_string())
        });
        // The model counts the balance up by itself, so a wrong read shows as a wrong row.
        writes.push((account, Effect::Add(1)));
        let commit = match done {
            Ok(done) => done.csn,
            Err(Error::Unknown { tx, .. }) => loop {
                match self.db.settle(tx) {
                    Ok(Some(commit)) => break Some(commit),
                    Ok(None) => return,
                    Err(_) if is_over.load(Ordering::SeqCst) => break None,
                    Err(_) => thread::sleep(PAUSE),
                }
            },
            Err(_) => return,
        };
        self.model().record(commit.map(|commit| commit.0), Transaction { writes, began_ms, ended_ms: now_ms() });
    }
}
