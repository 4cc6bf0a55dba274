//! TPC-C through the Rust client of a table server. All terminals share one connection, and each transaction is serializable.
//!
//! A key is a tuple, and a value has the row's numbers and then its text. Each round trip reads all rows whose keys are known by then.

use std::collections::BTreeSet;
use std::hint::black_box;
use std::time::Duration;

use seriatim_client::tables::{Read, Selection, Tables, Tx};
use seriatim_client::tuple::{self, PackElement, Tuple, UnpackElement};
use seriatim_kv::BoxError;

use super::conditions::Effect;
use super::input::{Customer, DISTRICTS, Input, Line, now};
use super::schema::{
    ADDRESS, CUSTOMER, DISTRICT, HISTORY, ITEM, NEW_ORDER, ORDER_LINE, ORDERS, Row, STOCK, Table, WAREHOUSE, YTD,
};
use super::system::{System, Terminal};
use crate::rounds::Cpu;
use crate::rows::read;
use crate::table_server::{TableServer, serializable, settle};
use seriatim_check::error::CheckError;
use seriatim_check::harness::run::Run;

/// The secondary indexes.
const BY_NAME: Table =
    Table { name: "customer_by_name", key: &["w", "d", "last_name", "first_name", "c"], numbers: &[], text_bytes: 0 };
const BY_CUSTOMER: Table =
    Table { name: "orders_by_customer", key: &["w", "d", "c", "o"], numbers: &[], text_bytes: 0 };

const MISSING: &str = "a row is missing";
const SCAN_TIMEOUT: Duration = Duration::from_secs(3_600);

#[derive(Debug, thiserror::Error)]
#[error("the order has an item that does not exist")]
struct UnusedItem;

pub struct OnTables {
    db: Tables,
    server: TableServer,
    has_counters: bool,
    settle_for: Duration,
}

impl OnTables {
    pub fn start(run: &Run, has_counters: bool, cache_mb: Option<u32>, settle_ms: u32) -> Result<OnTables, CheckError> {
        let server = TableServer::start(run, cache_mb)?;
        Ok(OnTables {
            db: server.connect()?,
            server,
            has_counters,
            settle_for: Duration::from_millis(settle_ms.into()),
        })
    }

    /// The server tells functions apart by their call sites, so each kind of transaction has its own call of `run_with`.
    fn transact(&self, input: &Input, attempts: &mut u32) -> Result<Effect, BoxError> {
        let (db, options) = (&self.db, serializable());
        let mut counted = |result: Result<Effect, BoxError>| {
            *attempts += 1;
            result
        };
        let done = match *input {
            Input::NewOrder { w, d, c, ref lines } => {
                db.run_with(options, |tx| counted(new_order(tx, [w, d, c], lines)))
            }
            Input::Payment { w, d, home, customer, amount } => {
                db.run_with(options, |tx| counted(payment(tx, [w, d], home, customer, amount, self.has_counters)))
            }
            Input::OrderStatus { w, d, customer } => {
                db.run_with(options, |tx| counted(order_status(tx, w, d, customer)))
            }
            Input::Delivery { w, carrier } => db.run_with(options, |tx| counted(delivery(tx, w, carrier))),
            Input::StockLevel { w, d, threshold } => {
                db.run_with(options, |tx| counted(stock_level(tx, w, d, threshold)))
            }
        };
        match done {
            Err(error) if error.is::<UnusedItem>() => Ok(Effect::default()),
            done => Ok(done?.value),
        }
    }
}

impl System for OnTables {
    fn setup(&self) -> String {
        "an embedded table server, serializable".into()
    }

    fn insert(&self, rows: &[Row]) -> Result<(), BoxError> {
        self.db.run(|tx| {
            for Row { table, columns, text } in rows {
                insert(tx, table, columns, text.as_bytes())?;
                match columns[..] {
                    [w, d, c, .., last, first] if table.name == CUSTOMER.name => {
                        insert(tx, &BY_NAME, &[w, d, last, first, c], b"")?;
                    }
                    [w, d, o, _, c, ..] if table.name == ORDERS.name => insert(tx, &BY_CUSTOMER, &[w, d, c, o], b"")?,
                    _ => {}
                }
            }
            Ok(())
        })
    }

    fn finish_loading(&self, run: &Run) -> Result<(), CheckError> {
        self.settle(run)
    }

    fn terminal(&self) -> Result<Terminal<'_>, CheckError> {
        Ok(Box::new(|input, attempts| self.transact(input, attempts)))
    }

    fn scan(&self, table: &Table, visit: &mut dyn FnMut(&[i64])) -> Result<(), BoxError> {
        let view = self.db.snapshot_for(SCAN_TIMEOUT)?;
        for entry in view.scan(table.name) {
            let entry = entry?;
            let mut columns = unpack(&entry.key)?;
            match table.name == YTD.name {
                true => columns.push(entry.counter()?),
                false => columns.extend(&read::<8>(&entry.value)[..table.numbers.len()]),
            }
            visit(&columns);
        }
        Ok(())
    }

    fn cpu(&self) -> Result<Cpu<f64>, CheckError> {
        self.server.cpu()
    }

    fn settle(&self, run: &Run) -> Result<(), CheckError> {
        settle(run, &self.db, self.settle_for)
    }
}

/// A key of any length, as a tuple.
struct Key<'a>(&'a [i64]);

impl tuple::Pack for Key<'_> {
    fn pack_elements(&self, out: &mut Vec<u8>, is_nested: bool) {
        for number in self.0 {
            number.pack_element(out, is_nested);
        }
    }
}

fn pack(key: &[i64]) -> Vec<u8> {
    tuple::pack(Key(key))
}

fn unpack(key: &[u8]) -> Result<Vec<i64>, BoxError> {
    Ok(tuple::unpack::<Tuple>(key)?.into_elements().into_iter().map(i64::from_element).collect::<Result<_, _>>()?)
}

fn last_column(key: &[u8]) -> Result<i64, BoxError> {
    Ok(unpack(key)?.pop().ok_or(MISSING)?)
}

fn get(table: &Table, key: &[i64]) -> Read<Option<Vec<u8>>> {
    Read::get(table.name, pack(key))
}

fn under(table: &Table, prefix: &[i64]) -> Selection {
    Selection::table(table.name).tuple_prefix(Key(prefix))
}

fn text_of<'a>(table: &Table, value: &'a [u8]) -> &'a [u8] {
    &value[8 * table.numbers.len()..]
}

fn insert(tx: &Tx, table: &Table, columns: &[i64], text: &[u8]) -> Result<(), BoxError> {
    let (key, numbers) = columns.split_at(table.key.len());
    let mut value = vec![0; 8 * numbers.len()];
    value.extend(text);
    update(tx, table, &pack(key), value, numbers)
}

/// Writes `value` with its first numbers replaced.
fn update(tx: &Tx, table: &Table, key: &[u8], mut value: Vec<u8>, numbers: &[i64]) -> Result<(), BoxError> {
    for (bytes, number) in value.as_chunks_mut().0.iter_mut().zip(numbers) {
        *bytes = number.to_le_bytes();
    }
    Ok(tx.put(table.name, key, value)?)
}

/// The middle one of the customers with a last name, in the order of their first names.
fn middle(keys: &[Vec<u8>]) -> Result<i64, BoxError> {
    last_column(keys.get(keys.len().saturating_sub(1) / 2).ok_or(MISSING)?)
}

fn new_order(tx: &Tx, [w, d, c]: [i64; 3], lines: &[Line]) -> Result<Effect, BoxError> {
    let item_keys = Vec::from_iter(lines.iter().map(|line| pack(&[line.item])));
    let stock_keys = Vec::from_iter(lines.iter().map(|line| pack(&[line.supplier, line.item])));
    let (warehouse, district, customer, items, stocks) = tx.read((
        get(&WAREHOUSE, &[w]),
        get(&DISTRICT, &[w, d]),
        get(&CUSTOMER, &[w, d, c]),
        Read::get_many(ITEM.name, &item_keys),
        Read::get_many(STOCK.name, &stock_keys),
    ))?;
    // A terminal would show the tax and the discount.
    let district = warehouse.and(customer).and(district).ok_or(MISSING)?;
    let ([o], all_local) = (read(&district), lines.iter().all(|line| line.supplier == w));
    update(tx, &DISTRICT, &pack(&[w, d]), district, &[o + 1])?;
    insert(tx, &ORDERS, &[w, d, o, 0, c, lines.len() as i64, all_local.into(), now()], b"")?;
    insert(tx, &BY_CUSTOMER, &[w, d, c, o], b"")?;
    insert(tx, &NEW_ORDER, &[w, d, o], b"")?;
    for (place, (item, stock)) in items.into_iter().zip(stocks).enumerate() {
        let ([price], stock) = (read(&item.ok_or(UnusedItem)?), stock.ok_or(MISSING)?);
        let (Line { supplier, item, quantity }, n) = (lines[place], place as i64 + 1);
        let text = text_of(&STOCK, &stock).chunks(ORDER_LINE.text_bytes).nth(d as usize - 1).ok_or(MISSING)?;
        insert(tx, &ORDER_LINE, &[w, d, o, n, 0, quantity * price, item, supplier, quantity], text)?;
        let [held, ytd, orders, remote] = read(&stock);
        let left = held - quantity + if held - quantity < 10 { 91 } else { 0 };
        let numbers = [left, ytd + quantity, orders + 1, remote + i64::from(supplier != w)];
        update(tx, &STOCK, &stock_keys[place], stock, &numbers)?;
    }
    Ok(Effect::of_order(lines))
}

fn payment(
    tx: &Tx,
    [w, d]: [i64; 2],
    [home_w, home_d]: [i64; 2],
    customer: Customer,
    amount: i64,
    has_counters: bool,
) -> Result<Effect, BoxError> {
    let places = (get(&WAREHOUSE, &[w]), get(if has_counters { &ADDRESS } else { &DISTRICT }, &[w, d]));
    let (c, ((warehouse, district), customer)) = match customer {
        Customer::Id(c) => (c, tx.read((places, get(&CUSTOMER, &[home_w, home_d, c])))?),
        Customer::LastName(name) => {
            let (places, keys) = tx.read((places, Read::keys(&under(&BY_NAME, &[home_w, home_d, name]))))?;
            let c = middle(&keys)?;
            (c, (places, tx.get(CUSTOMER.name, pack(&[home_w, home_d, c]))?))
        }
    };
    let ((warehouse, district), mut customer) = warehouse.zip(district).zip(customer).ok_or(MISSING)?;
    let [balance, paid, payments, _, bad_credit] = read(&customer);
    let text = &text_of(&WAREHOUSE, &warehouse)[..HISTORY.text_bytes];
    insert(tx, &HISTORY, &[home_w, home_d, c, payments + 1, w, d, amount, now()], text)?;
    if has_counters {
        tx.add(YTD.name, pack(&[w, 0]), amount)?;
        tx.add(YTD.name, pack(&[w, d]), amount)?;
    } else {
        let ([warehouse_ytd], [next_order, district_ytd]) = (read(&warehouse), read(&district));
        update(tx, &WAREHOUSE, &pack(&[w]), warehouse, &[warehouse_ytd + amount])?;
        update(tx, &DISTRICT, &pack(&[w, d]), district, &[next_order, district_ytd + amount])?;
    }
    if bad_credit != 0 {
        let (bytes, start) = (customer.len(), 8 * CUSTOMER.numbers.len());
        customer.splice(start..start, format!("{c} {home_d} {home_w} {d} {w} {amount} ").into_bytes());
        customer.truncate(bytes);
    }
    update(tx, &CUSTOMER, &pack(&[home_w, home_d, c]), customer, &[balance - amount, paid + amount, payments + 1])?;
    Ok(Effect { paid: amount, ..Effect::default() })
}

fn order_status(tx: &Tx, w: i64, d: i64, customer: Customer) -> Result<Effect, BoxError> {
    let c = match customer {
        Customer::Id(c) => c,
        Customer::LastName(name) => middle(&tx.keys(&under(&BY_NAME, &[w, d, name]))?)?,
    };
    let newest = under(&BY_CUSTOMER, &[w, d, c]).reverse().limit(1);
    let (customer, newest) = tx.read((get(&CUSTOMER, &[w, d, c]), Read::keys(&newest)))?;
    let o = last_column(customer.and(newest.first()).ok_or(MISSING)?)?;
    let (order, lines) = tx.read((get(&ORDERS, &[w, d, o]), Read::scan(&under(&ORDER_LINE, &[w, d, o]))))?;
    let [_, _, stated_lines] = read(&order.ok_or(MISSING)?);
    if stated_lines == lines.len() as i64 { Ok(Effect::default()) } else { Err(MISSING.into()) }
}

fn delivery(tx: &Tx, w: i64, carrier: i64) -> Result<Effect, BoxError> {
    let oldest = tx.read(Vec::from_iter(DISTRICTS.map(|d| Read::keys(&under(&NEW_ORDER, &[w, d]).limit(1)))))?;
    let (mut keys, mut reads) = (Vec::new(), Vec::new());
    for (d, key) in DISTRICTS.zip(oldest).filter_map(|(d, mut keys)| Some((d, keys.pop()?))) {
        let order = [w, d, last_column(&key)?];
        reads.push((get(&ORDERS, &order), Read::scan(&under(&ORDER_LINE, &order))));
        keys.push((d, key));
    }
    let orders = tx.read(reads)?;
    let mut buyers = Vec::new();
    for ((d, _), (order, _)) in keys.iter().zip(&orders) {
        let [_, c] = read(order.as_ref().ok_or(MISSING)?);
        buyers.push(pack(&[w, *d, c]));
    }
    let (customers, date) = (tx.get_many(CUSTOMER.name, &buyers)?, now());
    for (place, ((order, lines), customer)) in orders.into_iter().zip(customers).enumerate() {
        let ((order, customer), (_, key)) = (order.zip(customer).ok_or(MISSING)?, &keys[place]);
        tx.delete(NEW_ORDER.name, key)?;
        update(tx, &ORDERS, key, order, &[carrier])?;
        let [mut balance, paid, payments, deliveries] = read(&customer);
        for line in lines {
            let [_, amount] = read(&line.value);
            balance += amount;
            update(tx, &ORDER_LINE, &line.key, line.value, &[date])?;
        }
        update(tx, &CUSTOMER, &buyers[place], customer, &[balance, paid, payments, deliveries + 1])?;
    }
    Ok(Effect { delivered: keys.len() as i64, ..Effect::default() })
}

fn stock_level(tx: &Tx, w: i64, d: i64, threshold: i64) -> Result<Effect, BoxError> {
    let [next_order] = read(&tx.get(DISTRICT.name, pack(&[w, d]))?.ok_or(MISSING)?);
    let recent = under(&ORDER_LINE, &[w, d]).start(pack(&[w, d, next_order - 20])).end(pack(&[w, d, next_order]));
    let mut keys = BTreeSet::new();
    for line in tx.read(Read::scan(&recent))? {
        let [_, _, item] = read(&line.value);
        keys.insert(pack(&[w, item]));
    }
    let stocks = tx.get_many(STOCK.name, &Vec::from_iter(keys))?;
    black_box(stocks.iter().flatten().map(|stock| read(stock)).filter(|&[held]| held < threshold).count());
    Ok(Effect::default())
}
