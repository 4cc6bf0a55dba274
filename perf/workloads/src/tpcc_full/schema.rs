//! The tables (clause 1.3), and their initial rows (clause 4.3.3).
//!
//! A row has a key, numbers and one text. The text stands for all the specification's text columns, and has their mean size. Money is
//! in cents, a rate is in hundredths of a percent, and 0 stands for a null. The columns `w`, `d`, `c`, `o`, `n` and `i` number a
//! warehouse, district, customer, order, line and item.

use fastrand::Rng;
use seriatim_kv::BoxError;

use super::input::{DISTRICTS, LOADED_NAME, Scale, now};

pub struct Table {
    pub name: &'static str,
    pub key: &'static [&'static str],
    pub numbers: &'static [&'static str],
    pub text_bytes: usize,
}

pub const WAREHOUSE: Table = Table { name: "warehouse", key: &["w"], numbers: &["ytd", "tax"], text_bytes: 70 };
pub const DISTRICT: Table =
    Table { name: "district", key: &["w", "d"], numbers: &["next_order", "ytd", "tax"], text_bytes: 70 };
pub const CUSTOMER: Table = Table {
    name: "customer",
    key: &["w", "d", "c"],
    numbers: &["balance", "paid", "payments", "deliveries", "bad_credit", "discount", "last_name", "first_name"],
    text_bytes: 500,
};
/// The key is the customer's, and the number of the payment.
pub const HISTORY: Table = Table {
    name: "history",
    key: &["w", "d", "c", "payment"],
    numbers: &["paid_w", "paid_d", "amount", "date"],
    text_bytes: 18,
};
pub const ORDERS: Table = Table {
    name: "orders",
    key: &["w", "d", "o"],
    numbers: &["carrier", "c", "lines", "all_local", "date"],
    text_bytes: 0,
};
pub const NEW_ORDER: Table = Table { name: "new_order", key: &["w", "d", "o"], numbers: &[], text_bytes: 0 };
pub const ORDER_LINE: Table = Table {
    name: "order_line",
    key: &["w", "d", "o", "n"],
    numbers: &["delivered", "amount", "i", "supplier", "quantity"],
    text_bytes: 24,
};
pub const ITEM: Table = Table { name: "item", key: &["i"], numbers: &["price", "image"], text_bytes: 57 };
/// The text starts with a part for each district, which an order line gets as its text.
pub const STOCK: Table =
    Table { name: "stock", key: &["w", "i"], numbers: &["quantity", "ytd", "orders", "remote"], text_bytes: 278 };
/// The variant with counters adds payments here, to the district and to district 0, which stands for the warehouse.
pub const YTD: Table = Table { name: "ytd", key: &["w", "d"], numbers: &["amount"], text_bytes: 0 };
/// In that variant a payment reads the district's address here, because each new order writes the district's row.
pub const ADDRESS: Table = Table { name: "address", key: &["w", "d"], numbers: &[], text_bytes: 70 };

pub const TABLES: [&Table; 11] =
    [&WAREHOUSE, &DISTRICT, &CUSTOMER, &HISTORY, &ORDERS, &NEW_ORDER, &ORDER_LINE, &ITEM, &STOCK, &YTD, &ADDRESS];

/// What each customer has paid at the start.
pub const FIRST_PAYMENT: i64 = 1_000;
const BATCH_ROWS: usize = 2_000;

pub struct Row {
    pub table: &'static Table,
    /// The key, and then the numbers.
    pub columns: Vec<i64>,
    pub text: String,
}

/// Passes the initial rows to `insert`, in batches. They depend only on the scale, the seed and the date.
pub fn populate(scale: Scale, seed: u64, insert: &dyn Fn(&[Row]) -> Result<(), BoxError>) -> Result<(), BoxError> {
    let (mut random, mut letters, mut batch) = (Rng::with_seed(seed), Rng::with_seed(!seed), Vec::new());
    let mut add = |table: &'static Table, columns: &[i64]| {
        if batch.len() == BATCH_ROWS {
            insert(&std::mem::take(&mut batch))?;
        }
        let text = (0..table.text_bytes).map(|_| letters.alphanumeric()).collect();
        batch.push(Row { table, columns: columns.to_vec(), text });
        Ok::<_, BoxError>(())
    };
    let (date, district_ytd) = (now(), scale.customers * FIRST_PAYMENT);
    for i in 1..=scale.items {
        add(&ITEM, &[i, random.i64(100..=10_000), random.i64(1..=10_000)])?;
    }
    for w in 1..=scale.warehouses {
        add(&WAREHOUSE, &[w, DISTRICTS.end() * district_ytd, random.i64(0..=2_000)])?;
        for i in 1..=scale.items {
            add(&STOCK, &[w, i, random.i64(10..=100), 0, 0, 0])?;
        }
        for d in DISTRICTS {
            add(&DISTRICT, &[w, d, scale.customers + 1, district_ytd, random.i64(0..=2_000)])?;
            add(&ADDRESS, &[w, d])?;
            for c in 1..=scale.customers {
                let last = if c <= scale.last_names() { c } else { LOADED_NAME.draw(&mut random, scale.last_names()) };
                let (bad_credit, discount) = (i64::from(random.u8(..10) == 0), random.i64(0..=5_000));
                let (paid, first) = (FIRST_PAYMENT, random.i64(0..));
                add(&CUSTOMER, &[w, d, c, -paid, paid, 1, 0, bad_credit, discount, last, first])?;
                add(&HISTORY, &[w, d, c, 1, w, d, paid, date])?;
            }
            let mut buyers = Vec::from_iter(1..=scale.customers);
            random.shuffle(&mut buyers);
            for (o, c) in (1..).zip(buyers) {
                let (is_new, lines) = (o > scale.delivered(), random.i64(5..=15));
                add(&ORDERS, &[w, d, o, if is_new { 0 } else { random.i64(1..=10) }, c, lines, 1, date])?;
                if is_new {
                    add(&NEW_ORDER, &[w, d, o])?;
                }
                for n in 1..=lines {
                    let (delivered, amount) = if is_new { (0, random.i64(1..=999_999)) } else { (date, 0) };
                    add(&ORDER_LINE, &[w, d, o, n, delivered, amount, random.i64(1..=scale.items), w, 5])?;
                }
            }
        }
    }
    insert(&batch)
}
