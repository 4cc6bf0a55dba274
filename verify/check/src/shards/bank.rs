//! The bank of `check shards`: its keys, its transfers and its audits.
//!
//! | key | value |
//! |---|---|
//! | `account/N` | the balance, and the key of the account's coupon |
//! | `coupon/ID` | nothing; each transfer deletes the payer's coupon, and gives the payer a new one |
//! | `ledger/CLIENT-SEQUENCE` | the payer, the payee and the amount |
//! | `uncommitted/CLIENT` | nothing; the writer has died before its commit |
//!
//! A deleted coupon must never reappear. If it does, a late client wrote it after the cleaner had removed its deletion.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use seriatim_client::{BoxError, Client, Error, ReadSnapshot, SystemClock, TransactionExecutor, WritePointer};
use seriatim_redis_store::{Entry, Store, Transaction};

use crate::bank::accounts::{Bank, OPENING_BALANCE, Transfer, TransferId};
use crate::harness::report::Violations;

pub const ACCOUNTS: &str = "account/";
const COUPONS: &str = "coupon/";
const LEDGER: &str = "ledger/";
pub const UNCOMMITTED: &str = "uncommitted/";

/// The accounts. The bank of the other checks chooses the transfers between them.
pub struct ShardedBank(Bank);

/// The same snapshot, for a reader that does not care what the cleaner removes.
pub fn without_expiry(snapshot: &ReadSnapshot) -> Result<ReadSnapshot, Error> {
    Ok(ReadSnapshot::new(snapshot.get()?.clone(), Instant::now(), Duration::MAX, Arc::new(SystemClock)))
}

fn ledger_key(TransferId { client, sequence }: TransferId) -> String {
    format!("{LEDGER}{client}-{sequence}")
}

struct Account {
    /// It may be negative, so that every transfer writes.
    balance: i64,
    coupon: String,
}

impl Account {
    fn decode(value: &str) -> Result<Account, BoxError> {
        let (balance, coupon) = serde_json::from_str(value)?;
        Ok(Account { balance, coupon })
    }

    fn read(tx: &impl Transaction, number: u32) -> Result<Account, BoxError> {
        Account::decode(&tx.get(&format!("{ACCOUNTS}{number}"))?.ok_or("an account is missing")?)
    }

    fn write(&self, tx: &impl Transaction, number: u32) {
        tx.set(&format!("{ACCOUNTS}{number}"), Some(serde_json::json!([self.balance, self.coupon]).to_string()));
    }

    fn with_new_coupon(tx: &impl Transaction, balance: i64, id: &str) -> Account {
        let coupon = format!("{COUPONS}{id}");
        tx.set(&coupon, Some(String::new()));
        Account { balance, coupon }
    }
}

impl ShardedBank {
    pub fn new(accounts: u32) -> ShardedBank {
        ShardedBank(Bank::new(accounts))
    }

    pub fn open(&self, client: &Client, store: &Store) -> Result<(), BoxError> {
        let tx = store.transaction();
        TransactionExecutor::new(Arc::new(client.clone()), tx.participants()).execute(|_| {
            for number in 0..self.0.count() {
                Account::with_new_coupon(&tx, OPENING_BALANCE.cast_signed(), &number.to_string()).write(&tx, number);
            }
            Ok(())
        })?;
        Ok(())
    }

    /// Makes a random transfer.
    pub fn transfer(&self, tx: &impl Transaction, id: TransferId, random: &mut fastrand::Rng) -> Result<(), BoxError> {
        let Transfer { from, to, amount } = self.0.plan(random);
        let (payer, payee, amount) = (Account::read(tx, from)?, Account::read(tx, to)?, amount.cast_signed());
        tx.set(&payer.coupon, None);
        Account::with_new_coupon(tx, payer.balance - amount, &format!("{}-{}", id.client, id.sequence)).write(tx, from);
        Account { balance: payee.balance + amount, ..payee }.write(tx, to);
        tx.set(&ledger_key(id), Some(serde_json::json!([from, to, amount]).to_string()));
        Ok(())
    }

    /// Checks that a snapshot has all the money, one coupon for each account, and nothing uncommitted.
    pub fn audit(&self, store: &Store, snapshot: &ReadSnapshot, violations: &Violations) -> Result<(), BoxError> {
        let sum: i64 = balances(store, snapshot)?.values().sum();
        if sum != self.0.total().cast_signed() {
            violations.add(format!("the balances in a snapshot sum to {sum}, expected {}", self.0.total()));
        }
        let coupons = store.scan(snapshot, COUPONS)?.len();
        if coupons != self.0.count() as usize {
            violations.add(format!("a snapshot held {coupons} coupons, expected {}", self.0.count()));
        }
        for Entry { version, .. } in store.scan(snapshot, UNCOMMITTED)? {
            violations.add(format!("a snapshot shows the writes of {version}, whose client died before its commit"));
        }
        Ok(())
    }

    /// Checks that the ledger has each acknowledged transfer, and explains each balance. Returns its number of transfers.
    pub fn verify_ledger(
        &self,
        store: &Store,
        snapshot: &ReadSnapshot,
        acknowledged: &[(TransferId, WritePointer)],
        violations: &Violations,
    ) -> Result<u64, BoxError> {
        let mut due = vec![OPENING_BALANCE.cast_signed(); self.0.count() as usize];
        let mut writers = HashMap::new();
        for Entry { key, value, version } in store.scan(snapshot, LEDGER)? {
            let (from, to, amount): (usize, usize, i64) = serde_json::from_str(&value)?;
            due[from] -= amount;
            due[to] += amount;
            writers.insert(key, version);
        }
        let balances = balances(store, snapshot)?;
        for (account, due) in due.into_iter().enumerate() {
            match balances.get(&format!("{ACCOUNTS}{account}")) {
                Some(balance) if *balance == due => {}
                Some(balance) => {
                    violations.add(format!("account {account} holds {balance}, but the ledger implies {due}"))
                }
                None => violations.add(format!("account {account} is gone")),
            }
        }
        for (id, tx) in acknowledged.iter().filter(|(id, tx)| writers.get(&ledger_key(*id)) != Some(tx)) {
            violations
                .add(format!("transfer {} of client {} was acknowledged as {tx}, and is lost", id.sequence, id.client));
        }
        Ok(writers.len() as u64)
    }
}

/// The balance of each account, by its key.
fn balances(store: &Store, snapshot: &ReadSnapshot) -> Result<HashMap<String, i64>, BoxError> {
    let accounts = store.scan(snapshot, ACCOUNTS)?.into_iter();
    accounts.map(|entry| Ok((entry.key, Account::decode(&entry.value)?.balance))).collect()
}
