//! SmallBank (Alomari and others, 2008): customers with a checking and a savings account, and six kinds of transaction.

use clap::Args;
use seriatim_kv::{Db, Error, RunOptions, Table, Tx};

use super::rows::{get, key, read, value};
use super::{RunArgs, Step, Workload};

/// Opening balance of each account.
const OPENING: i64 = 10_000;
/// Percentage of choices that fall on the [`HOT`] customers.
const HOT_OF_100: u32 = 25;
const HOT: u32 = 100;
/// Customers inserted per transaction.
const AT_ONCE: u32 = 5_000;

/// Arguments of the workload.
#[derive(Clone, Debug, Args)]
pub struct SmallbankArgs {
    /// Number of customers; a quarter of all accesses go to 100 of them
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(2..))]
    pub(super) customers: u32,
    #[command(flatten)]
    pub run: RunArgs,
}

pub struct Smallbank {
    customers: u32,
    checking: Table,
    savings: Table,
}

impl Smallbank {
    pub fn new(customers: u32) -> Smallbank {
        Smallbank { customers, checking: Table::new("checking"), savings: Table::new("savings") }
    }

    fn customer(&self, random: &mut fastrand::Rng) -> Vec<u8> {
        let among = if random.u32(..100) < HOT_OF_100 { HOT.min(self.customers) } else { self.customers };
        key([random.u32(..among)])
    }

    fn add(tx: &mut Tx<'_>, table: &Table, customer: &[u8], amount: i64) -> Result<i64, Error> {
        let [balance] = get(tx, table, customer)?;
        tx.put(table, customer, &value([balance + amount]))?;
        Ok(amount)
    }
}

impl Workload for Smallbank {
    /// The change in the sum of all balances.
    type Change = i64;

    fn tables(&self) -> Vec<&Table> {
        vec![&self.checking, &self.savings]
    }

    fn fill(&self, db: &Db) -> Result<(), Error> {
        for first in (0..self.customers).step_by(AT_ONCE as usize) {
            let customers = first..self.customers.min(first.saturating_add(AT_ONCE));
            db.run(|tx| {
                customers.clone().try_for_each(|customer| {
                    tx.put(&self.checking, &key([customer]), &value([OPENING]))?;
                    tx.put(&self.savings, &key([customer]), &value([OPENING]))
                })
            })?;
        }
        Ok(())
    }

    fn step(&self, db: &Db, options: RunOptions, random: &mut fastrand::Rng) -> Result<Step<i64>, Error> {
        let (one, other) = (self.customer(random), self.customer(random));
        let (kind, amount) = (random.u32(..100), random.i64(1..=50));
        let Smallbank { checking, savings, .. } = self;
        let done = db.run_with(options, |tx| match kind {
            // Balance
            0..15 => {
                let _both: [[i64; 1]; 2] = [get(tx, checking, &one)?, get(tx, savings, &one)?];
                Ok(0)
            }
            // DepositChecking
            15..30 => Self::add(tx, checking, &one, amount),
            // TransactSavings, without overdraft
            30..45 => {
                let [balance] = get(tx, savings, &one)?;
                Self::add(tx, savings, &one, -amount.min(balance))
            }
            // Amalgamate: moves all funds of one customer to the other
            45..60 if one != other => {
                let all = get::<1>(tx, savings, &one)?[0] + get::<1>(tx, checking, &one)?[0];
                tx.put(savings, &one, &value([0]))?;
                tx.put(checking, &one, &value([0]))?;
                Self::add(tx, checking, &other, all).map(|_| 0)
            }
            // WriteCheck, with a penalty of 1 for an overdraft
            60..75 => {
                let has = get::<1>(tx, savings, &one)?[0] + get::<1>(tx, checking, &one)?[0];
                Self::add(tx, checking, &one, -amount - i64::from(has < amount))
            }
            // SendPayment
            _ if one != other && get::<1>(tx, checking, &one)?[0] >= amount => {
                Ok(Self::add(tx, checking, &one, -amount)? + Self::add(tx, checking, &other, amount)?)
            }
            _ => Ok(0),
        })?;
        Ok(Step::of(done))
    }

    fn differences(&self, tx: &Tx<'_>, change: &i64) -> Result<Vec<String>, Error> {
        let mut holds = 0;
        for table in [&self.checking, &self.savings] {
            for entry in tx.scan(table, ..)? {
                holds += read::<1>(&entry?.value)[0];
            }
        }
        let due = 2 * i64::from(self.customers) * OPENING + change;
        Ok((holds != due)
            .then(|| format!("the bank holds {holds}, but the committed transactions imply {due}"))
            .into_iter()
            .collect())
    }
}
