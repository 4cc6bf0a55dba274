//! The accounts that both sides have, and the transfers between them through `Db::run`.

use std::ops::Range;

use clap::ValueEnum;
use serde::Serialize;
use seriatim_kv::{Db, Error, RunOptions, Table, Tx};

use crate::callers::Step;
use crate::database::Database;
use crate::host::Host;
use crate::rounds::{Caller, Cpu, Side};
use crate::rows::{read, value};
use seriatim_check::error::{CheckError, running};
use seriatim_check::harness::run::Run;

/// The balance with which each account opens.
pub const OPENING: i64 = 1_000;
/// Accounts that one request inserts or reads.
const AT_ONCE: u32 = 1_000;
/// Reading all accounts may take longer than a view lives, so a transaction does it.
const AUDIT_TIMEOUT_MS: u64 = 3_600_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, ValueEnum)]
#[serde(rename_all = "kebab-case")]
pub enum Op {
    /// Read two accounts with `get`, and write both with `put`
    Transfer,
    /// Only read them, with `get`
    Read,
    /// Only read them, with `get_many`
    ReadMany,
}

#[derive(Clone, Copy)]
pub struct Accounts {
    pub count: u32,
    pub op: Op,
}

/// One transaction. Balances may become negative, so that every transfer writes.
#[derive(Clone, Copy)]
pub struct Transfer {
    /// In ascending order, in which no two transactions can deadlock.
    pub accounts: [u32; 2],
    /// What the first pays to the second; `None` if they are only read.
    amount: Option<i64>,
}

impl Transfer {
    pub fn keys(self) -> [[u8; 8]; 2] {
        self.accounts.map(key)
    }

    pub fn writes(self) -> bool {
        self.amount.is_some()
    }

    /// The new balances, unless it only reads.
    pub fn apply(self, [first, second]: [i64; 2]) -> Option<[i64; 2]> {
        self.amount.map(|amount| [first - amount, second + amount])
    }

    /// Its effect is on the sum of number times balance. That shows a lost transfer, which leaves the plain sum right.
    pub fn committed(self, attempts: u32) -> Step<i64> {
        let change = self.amount.unwrap_or(0) * i64::from(self.accounts[1] - self.accounts[0]);
        Step { change, attempts }
    }
}

/// Decimal digits, as keys of Redis usually have.
pub fn key(number: u32) -> [u8; 8] {
    std::array::from_fn(|place| b'0' + (number / 10u32.pow(7 - place as u32) % 10) as u8)
}

/// Splits numbers for requests.
pub fn chunks(numbers: Range<u32>) -> impl Iterator<Item = Range<u32>> {
    numbers.clone().step_by(AT_ONCE as usize).map(move |first| first..numbers.end.min(first + AT_ONCE))
}

/// Decodes an account that was read.
pub fn balance(value: Option<impl AsRef<[u8]>>) -> Result<i64, Error> {
    value.map(|value| read::<1>(value.as_ref())[0]).ok_or_else(|| Error::abort("an account is missing"))
}

impl Accounts {
    pub fn writes(self) -> bool {
        self.op == Op::Transfer
    }

    pub fn draw(self, random: &mut fastrand::Rng) -> Transfer {
        let one = random.u32(..self.count);
        let other = (one + random.u32(1..self.count)) % self.count;
        let amount = random.i64(1..=50) * if one < other { 1 } else { -1 };
        Transfer { accounts: [one.min(other), one.max(other)], amount: self.writes().then_some(amount) }
    }

    /// Compares all balances, in the order of their accounts, with the effect of the committed transfers.
    pub fn differences(self, balances: &[i64], change: i64) -> Vec<String> {
        let (count, gains) = (i64::from(self.count), || balances.iter().map(|balance| balance - OPENING));
        let figures = [
            ("the number of accounts", balances.len() as i64, count),
            ("the sum of all balances", balances.iter().sum(), count * OPENING),
            ("the checksum of the transfers", gains().zip(0..).map(|(gain, number)| gain * number).sum(), change),
        ];
        let wrong = figures.into_iter().filter(|(_, found, due)| found != due);
        wrong.map(|(what, found, due)| format!("{what} is {found}, expected {due}")).collect()
    }
}

/// The accounts in a table.
pub struct Transfers<'a> {
    pub accounts: Accounts,
    database: &'a Database,
    table: Table,
}

impl<'a> Transfers<'a> {
    /// Opens the accounts, and prepares the database for the rounds.
    pub fn fill(database: &'a Database, accounts: Accounts) -> Result<Transfers<'a>, CheckError> {
        // The table's name is as long as the prefix of the baseline's keys.
        let transfers = Transfers { accounts, database, table: Table::new("bench-accounts:") };
        transfers.insert(0..accounts.count, &value([OPENING])).map_err(running("open the accounts"))?;
        database.db.catch_up().map_err(running("apply the feed"))?;
        database.hosts.iter().try_for_each(Host::prepare_rounds)?;
        transfers.read_all().map_err(running("read the accounts"))?;
        Ok(transfers)
    }

    pub fn insert(&self, numbers: Range<u32>, value: &[u8]) -> Result<(), Error> {
        let (db, put) = (&self.database.db, |tx: &mut Tx<'_>, number| tx.put(&self.table, &key(number), value));
        chunks(numbers).try_for_each(|some| db.run(|tx| some.clone().try_for_each(|number| put(tx, number))))
    }

    /// Fills the cache, as a program that has run for a while would have.
    fn read_all(&self) -> Result<(), Error> {
        let mut keys = chunks(0..self.accounts.count).map(|some| some.map(key).collect::<Vec<_>>());
        keys.try_for_each(|keys| self.database.db.run(|tx| tx.get_many(&self.table, &keys).map(drop)))
    }

    /// All balances, once the stores have every commit.
    fn balances(&self) -> Result<Vec<i64>, Error> {
        self.database.db.catch_up()?;
        let options = RunOptions { timeout_ms: Some(AUDIT_TIMEOUT_MS), ..RunOptions::default() };
        let read = |tx: &mut Tx<'_>| tx.scan(&self.table, ..)?.map(|entry| balance(Some(entry?.value))).collect();
        Ok(self.database.db.run_with(options, read)?.value)
    }
}

fn transact(db: &Db, table: &Table, transfer: Transfer, op: Op) -> Result<Step<i64>, Error> {
    let keys = transfer.keys();
    let done = db.run_with(RunOptions::default(), |tx| {
        if op == Op::ReadMany {
            return tx.get_many(table, &keys)?.into_iter().try_for_each(|value| balance(value).map(drop));
        }
        let balances = [balance(tx.get(table, &keys[0])?)?, balance(tx.get(table, &keys[1])?)?];
        let mut writes = keys.iter().zip(transfer.apply(balances).into_iter().flatten());
        writes.try_for_each(|(key, balance)| tx.put(table, key, &balance.to_le_bytes()))
    })?;
    Ok(transfer.committed(done.attempts))
}

impl Side<i64> for Transfers<'_> {
    fn caller(&self) -> Result<Caller<'_, i64>, CheckError> {
        let (db, table, accounts) = (&self.database.db, &self.table, self.accounts);
        Ok(Box::new(move |random| transact(db, table, accounts.draw(random), accounts.op)))
    }

    fn cpu(&self) -> Result<Cpu<f64>, CheckError> {
        self.database.cpu()
    }

    fn settle(&self, run: &Run) -> Result<(), CheckError> {
        self.database.settle(run)
    }

    fn differences(&self, change: &i64) -> Result<Vec<String>, CheckError> {
        Ok(self.accounts.differences(&self.balances().map_err(running("verify the tables"))?, *change))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lost_and_half_transfers_are_differences() {
        let accounts = Accounts { count: 2, op: Op::Transfer };
        let transfer = accounts.draw(&mut fastrand::Rng::with_seed(1));
        let (after, change) = (transfer.apply([OPENING; 2]).unwrap(), transfer.committed(1).change);
        let found = [after, [OPENING; 2], [OPENING, after[1]]].map(|balances| accounts.differences(&balances, change));
        assert_eq!(found.each_ref().map(Vec::len), [0, 1, 1]);
        assert!(found[1][0].starts_with("the checksum") && found[2][0].starts_with("the sum"), "{found:?}");
    }
}
