//! New-order and payment, the two main transactions of TPC-C. Rows are shorter and fewer, so the figures are not TPC-C
//! results. Consistency condition 1 is checked directly, 2 and 4 by counting.

use std::ops::AddAssign;

use clap::Args;
use seriatim_kv::{Db, Error, RunOptions, Table, Tx};

use super::rows::{get, key, read, value};
use super::{RunArgs, Step, Workload};

/// Per warehouse.
const DISTRICTS: u32 = 10;
/// Per district.
const CUSTOMERS: u32 = 300;
const ITEMS: u32 = 10_000;
/// Rows inserted per transaction.
const AT_ONCE: usize = 5_000;

/// Arguments of the workload.
#[derive(Clone, Debug, Args)]
pub struct TpccArgs {
    /// Number of warehouses. Payments to the same warehouse conflict
    #[arg(long, value_name = "N", default_value_t = 8, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    pub(super) warehouses: u32,
    #[command(flatten)]
    pub run: RunArgs,
}

/// The tables, each documented with its columns.
pub struct Tpcc {
    warehouses: u32,
    /// Sum of its payments.
    warehouse: Table,
    /// Sum of its payments, and the number of its next order.
    district: Table,
    /// Balance, and number of payments.
    customer: Table,
    /// Quantity in stock, and quantity ordered.
    stock: Table,
    /// Customer, and number of lines.
    order: Table,
    /// Item and quantity.
    line: Table,
}

/// The summed effect of transactions.
#[derive(Clone, Copy, Default)]
pub struct Change {
    orders: i64,
    pieces: i64,
    paid: i64,
}

impl AddAssign for Change {
    fn add_assign(&mut self, other: Change) {
        self.orders += other.orders;
        self.pieces += other.pieces;
        self.paid += other.paid;
    }
}

impl Tpcc {
    pub fn new(warehouses: u32) -> Tpcc {
        let table = Table::new;
        Tpcc {
            warehouses,
            warehouse: table("warehouse"),
            district: table("district"),
            customer: table("customer"),
            stock: table("stock"),
            order: table("order"),
            line: table("order line"),
        }
    }

    fn sum<const N: usize>(&self, tx: &Tx<'_>, table: &Table, prefix: &[u8]) -> Result<([i64; N], u64), Error> {
        let (mut sums, mut rows) = ([0; N], 0);
        let end = [prefix, &[0xff; 16]].concat();
        for entry in tx.scan(table, prefix.to_vec()..end)? {
            let numbers = read::<N>(&entry?.value);
            sums.iter_mut().zip(numbers).for_each(|(sum, number)| *sum += number);
            rows += 1;
        }
        Ok((sums, rows))
    }
}

impl Workload for Tpcc {
    type Change = Change;

    fn tables(&self) -> Vec<&Table> {
        vec![&self.warehouse, &self.district, &self.customer, &self.stock, &self.order, &self.line]
    }

    fn fill(&self, db: &Db) -> Result<(), Error> {
        let mut rows: Vec<(&Table, Vec<u8>, Vec<u8>)> = Vec::new();
        for warehouse in 0..self.warehouses {
            rows.push((&self.warehouse, key([warehouse]), value([0])));
            rows.extend((0..ITEMS).map(|item| (&self.stock, key([warehouse, item]), value([100, 0]))));
            for district in 0..DISTRICTS {
                rows.push((&self.district, key([warehouse, district]), value([0, 1])));
                let customers = (0..CUSTOMERS).map(|customer| key([warehouse, district, customer]));
                rows.extend(customers.map(|customer| (&self.customer, customer, value([0, 0]))));
            }
        }
        rows.chunks(AT_ONCE)
            .try_for_each(|rows| db.run(|tx| rows.iter().try_for_each(|(table, key, value)| tx.put(table, key, value))))
    }

    fn step(&self, db: &Db, options: RunOptions, random: &mut fastrand::Rng) -> Result<Step<Change>, Error> {
        let (warehouse, district) = (random.u32(..self.warehouses), random.u32(..DISTRICTS));
        let customer = random.u32(..CUSTOMERS);
        let (place, buyer) = (key([warehouse, district]), key([warehouse, district, customer]));
        if random.bool() {
            let amount = random.i64(1..=5_000);
            let done = db.run_with(options, |tx| {
                let [sum] = get(tx, &self.warehouse, &key([warehouse]))?;
                tx.put(&self.warehouse, &key([warehouse]), &value([sum + amount]))?;
                let [sum, next] = get(tx, &self.district, &place)?;
                tx.put(&self.district, &place, &value([sum + amount, next]))?;
                let [balance, payments] = get(tx, &self.customer, &buyer)?;
                tx.put(&self.customer, &buyer, &value([balance - amount, payments + 1]))?;
                Ok(Change { paid: amount, ..Change::default() })
            })?;
            return Ok(Step::of(done));
        }
        let mut lines: Vec<(u32, i64)> =
            (0..random.u32(5..=15)).map(|_| (random.u32(..ITEMS), random.i64(1..=10))).collect();
        lines.sort_unstable();
        lines.dedup_by_key(|(item, _)| *item);
        let done = db.run_with(options, |tx| {
            let [sum, number] = get(tx, &self.district, &place)?;
            tx.put(&self.district, &place, &value([sum, number + 1]))?;
            let order = number as u32;
            tx.put(&self.order, &key([warehouse, district, order]), &value([customer.into(), lines.len() as i64]))?;
            for (at, (item, pieces)) in lines.iter().enumerate() {
                let shelf = key([warehouse, *item]);
                let [there, ordered] = get(tx, &self.stock, &shelf)?;
                // Restock before the item runs out.
                let there = if there - pieces >= 10 { there - pieces } else { there - pieces + 91 };
                tx.put(&self.stock, &shelf, &value([there, ordered + pieces]))?;
                let line = key([warehouse, district, order, at as u32]);
                tx.put(&self.line, &line, &value([i64::from(*item), *pieces]))?;
            }
            Ok(Change { orders: 1, pieces: lines.iter().map(|(_, pieces)| pieces).sum(), paid: 0 })
        })?;
        Ok(Step::of(done))
    }

    fn differences(&self, tx: &Tx<'_>, change: &Change) -> Result<Vec<String>, Error> {
        let mut wrong = Vec::new();
        let mut hold = |what: String, is: i64, due: i64| {
            if is != due {
                wrong.push(format!("{what}: {is}, expected {due}"));
            }
        };
        let (mut orders_in_all, mut paid_in_all) = (0, 0);
        for warehouse in 0..self.warehouses {
            let ([paid], _) = self.sum(tx, &self.warehouse, &key([warehouse]))?;
            let ([by_district, _], _) = self.sum(tx, &self.district, &key([warehouse]))?;
            hold(format!("payments to the districts of warehouse {warehouse}"), by_district, paid);
            paid_in_all += paid;
            for district in 0..DISTRICTS {
                let place = key([warehouse, district]);
                let ([_, next], _) = self.sum(tx, &self.district, &place)?;
                let ([_, lines_due], orders) = self.sum(tx, &self.order, &place)?;
                let (_, lines): ([i64; 2], u64) = self.sum(tx, &self.line, &place)?;
                hold(format!("orders of district {warehouse}/{district}"), orders as i64, next - 1);
                hold(format!("order lines of district {warehouse}/{district}"), lines as i64, lines_due);
                orders_in_all += orders as i64;
            }
        }
        let ([_, ordered], _) = self.sum(tx, &self.stock, &[])?;
        let ([balances, _], _) = self.sum(tx, &self.customer, &[])?;
        hold("balances of the customers".into(), balances, -change.paid);
        hold("orders".into(), orders_in_all, change.orders);
        hold("quantity ordered".into(), ordered, change.pieces);
        hold("payments".into(), paid_in_all, change.paid);
        Ok(wrong)
    }
}
