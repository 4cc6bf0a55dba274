//! The mix of transactions, and the random input of each (clauses 2.4.1 to 2.8.1). All attempts of a call have the same input.

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::time::SystemTime;

use fastrand::Rng;
use serde::Serialize;

/// The transactions, in the order of [`Input::kind`].
pub const KINDS: [&str; 5] = ["new-order", "payment", "order-status", "delivery", "stock-level"];
/// The districts of each warehouse.
pub const DISTRICTS: RangeInclusive<i64> = 1..=10;

/// The constants of the non-uniform random function, NURand (clause 2.1.6).
pub struct Skew {
    mask: i64,
    shift: i64,
}

const CUSTOMER: Skew = Skew { mask: 1023, shift: 259 };
const ITEM: Skew = Skew { mask: 8191, shift: 5003 };
/// The shifts for loading and for running have to differ by 65 to 119.
pub const LOADED_NAME: Skew = Skew { mask: 255, shift: 101 };
const WANTED_NAME: Skew = Skew { mask: 255, shift: 181 };

impl Skew {
    /// A number from 1 to `count`.
    pub fn draw(&self, random: &mut Rng, count: i64) -> i64 {
        ((random.i64(0..=self.mask) | random.i64(1..=count)) + self.shift) % count + 1
    }
}

/// The size of the database. Field names are stable JSON keys.
#[derive(Clone, Copy, Serialize)]
pub struct Scale {
    pub warehouses: i64,
    pub items: i64,
    /// In each district, which starts with as many orders.
    pub customers: i64,
}

/// A customer of a district. A last name is the number from which the specification makes its syllables.
#[derive(Clone, Copy)]
pub enum Customer {
    Id(i64),
    LastName(i64),
}

#[derive(Clone, Copy)]
pub struct Line {
    pub supplier: i64,
    pub item: i64,
    pub quantity: i64,
}

/// `w` is the terminal's warehouse, and `d` a district of that warehouse.
pub enum Input {
    /// The lines are in the order of their stock rows, so that PostgreSQL's locks cannot deadlock.
    NewOrder {
        w: i64,
        d: i64,
        c: i64,
        lines: Vec<Line>,
    },
    /// `home` has the warehouse and the district of the customer.
    Payment {
        w: i64,
        d: i64,
        home: [i64; 2],
        customer: Customer,
        amount: i64,
    },
    OrderStatus {
        w: i64,
        d: i64,
        customer: Customer,
    },
    Delivery {
        w: i64,
        carrier: i64,
    },
    StockLevel {
        w: i64,
        d: i64,
        threshold: i64,
    },
}

impl Input {
    pub fn kind(&self) -> usize {
        match self {
            Input::NewOrder { .. } => 0,
            Input::Payment { .. } => 1,
            Input::OrderStatus { .. } => 2,
            Input::Delivery { .. } => 3,
            Input::StockLevel { .. } => 4,
        }
    }
}

/// The date in a row.
pub fn now() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(1, |time| time.as_secs() as i64)
}

impl Scale {
    pub fn new(warehouses: u16, divisor: u16) -> Scale {
        let divisor = i64::from(divisor);
        Scale { warehouses: warehouses.into(), items: 100_000 / divisor, customers: 3_000 / divisor }
    }

    pub fn last_names(self) -> i64 {
        self.customers / 3
    }

    /// The initial orders of a district that are delivered already.
    pub fn delivered(self) -> i64 {
        self.customers * 7 / 10
    }

    /// The next input of the terminal with this number, from 0.
    pub fn draw(self, random: &mut Rng, terminal: i64) -> Input {
        let (w, d) = (terminal % self.warehouses + 1, random.i64(DISTRICTS));
        match random.u8(..100) {
            0..45 => Input::NewOrder { w, d, c: CUSTOMER.draw(random, self.customers), lines: self.lines(random, w) },
            45..88 => {
                let home = self.remote(random, w, 15).map_or([w, d], |remote| [remote, random.i64(DISTRICTS)]);
                Input::Payment { w, d, home, customer: self.customer(random), amount: random.i64(100..=500_000) }
            }
            88..92 => Input::OrderStatus { w, d, customer: self.customer(random) },
            92..96 => Input::Delivery { w, carrier: random.i64(1..=10) },
            _ => {
                let d = terminal / self.warehouses % DISTRICTS.end() + 1;
                Input::StockLevel { w, d, threshold: random.i64(10..=20) }
            }
        }
    }

    /// Another warehouse than `w`, in this share of the cases.
    fn remote(self, random: &mut Rng, w: i64, percent: u8) -> Option<i64> {
        let is_remote = self.warehouses > 1 && random.u8(..100) < percent;
        is_remote.then(|| (w - 1 + random.i64(1..self.warehouses)) % self.warehouses + 1)
    }

    fn customer(self, random: &mut Rng) -> Customer {
        match random.u8(..100) {
            0..60 => Customer::LastName(WANTED_NAME.draw(random, self.last_names())),
            _ => Customer::Id(CUSTOMER.draw(random, self.customers)),
        }
    }

    /// No two lines have the same stock row. In 1 % of the orders the last item does not exist.
    fn lines(self, random: &mut Rng, w: i64) -> Vec<Line> {
        let (count, mut stocks) = (random.usize(5..=15), BTreeSet::new());
        while stocks.len() < count {
            stocks.insert((self.remote(random, w, 1).unwrap_or(w), ITEM.draw(random, self.items)));
        }
        let line = |(supplier, item)| Line { supplier, item, quantity: random.i64(1..=10) };
        let mut lines: Vec<_> = stocks.into_iter().map(line).collect();
        if random.u8(..100) == 0 {
            lines[count - 1].item = self.items + 1;
        }
        lines
    }
}
