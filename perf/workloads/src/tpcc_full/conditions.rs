//! The twelve consistency conditions of clause 3.3.2, and a comparison of the tables with the acknowledged commits.

use std::collections::BTreeMap;
use std::ops::AddAssign;

use seriatim_kv::BoxError;

use super::input::{DISTRICTS, Line, Scale};
use super::schema::{
    CUSTOMER, DISTRICT, FIRST_PAYMENT, HISTORY, NEW_ORDER, ORDER_LINE, ORDERS, STOCK, Table, WAREHOUSE, YTD,
};
use seriatim_check::harness::report::EXAMPLES_MAX;

/// The summed effect of transactions.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Effect {
    pub orders: i64,
    /// The quantities of all their lines.
    pub quantity: i64,
    pub paid: i64,
    pub delivered: i64,
}

impl Effect {
    pub fn of_order(lines: &[Line]) -> Effect {
        Effect { orders: 1, quantity: lines.iter().map(|line| line.quantity).sum(), ..Effect::default() }
    }
}

impl AddAssign for Effect {
    fn add_assign(&mut self, other: Effect) {
        self.orders += other.orders;
        self.quantity += other.quantity;
        self.paid += other.paid;
        self.delivered += other.delivered;
    }
}

/// What the tables say about a district, or as district 0 about a warehouse.
#[derive(Default)]
struct District {
    ytd: i64,
    history: i64,
    next_order: i64,
    orders: i64,
    last_order: i64,
    new_orders: Vec<i64>,
    stated_lines: i64,
    lines: i64,
    deliveries: i64,
}

#[derive(Default)]
struct Order {
    customer: i64,
    has_carrier: bool,
    is_new: bool,
    stated_lines: i64,
    lines: i64,
    delivered_lines: i64,
}

#[derive(Default)]
struct Customer {
    balance: i64,
    paid: i64,
    history: i64,
    delivered_amount: i64,
}

/// Passes the key and the numbers of each row of a table to a function.
type Scan<'a> = dyn Fn(&Table, &mut dyn FnMut(&[i64])) -> Result<(), BoxError> + 'a;

fn columns<const N: usize>(row: &[i64]) -> [i64; N] {
    std::array::from_fn(|place| row[place])
}

/// Describes the first few violations. No transaction may run meanwhile.
pub fn broken_conditions(scan: &Scan<'_>, scale: Scale, committed: &Effect) -> Result<Vec<String>, BoxError> {
    let mut districts = BTreeMap::<[i64; 2], District>::new();
    let mut orders = BTreeMap::<[i64; 3], Order>::new();
    let mut customers = BTreeMap::<[i64; 3], Customer>::new();
    let all_districts = scale.warehouses * DISTRICTS.end();
    let initial_orders = all_districts * scale.customers;
    let mut found = Effect { orders: -initial_orders, paid: -initial_orders * FIRST_PAYMENT, ..Effect::default() };

    scan(&WAREHOUSE, &mut |row| {
        let [w, ytd] = columns(row);
        districts.entry([w, 0]).or_default().ytd = ytd;
    })?;
    scan(&DISTRICT, &mut |row| {
        let [w, d, next_order, ytd] = columns(row);
        districts.insert([w, d], District { next_order, ytd, ..District::default() });
    })?;
    scan(&YTD, &mut |row| {
        let [w, d, amount] = columns(row);
        districts.entry([w, d]).or_default().ytd += amount;
    })?;
    scan(&CUSTOMER, &mut |row| {
        let [w, d, c, balance, paid, _, deliveries] = columns(row);
        customers.insert([w, d, c], Customer { balance, paid, ..Customer::default() });
        districts.entry([w, d]).or_default().deliveries += deliveries;
        found.delivered += deliveries;
    })?;
    scan(&HISTORY, &mut |row| {
        let [w, d, c, _, paid_w, paid_d, amount] = columns(row);
        customers.entry([w, d, c]).or_default().history += amount;
        for d in [0, paid_d] {
            districts.entry([paid_w, d]).or_default().history += amount;
        }
        found.paid += amount;
    })?;
    scan(&ORDERS, &mut |row| {
        let [w, d, o, carrier, customer, stated_lines] = columns(row);
        orders.insert([w, d, o], Order { customer, has_carrier: carrier != 0, stated_lines, ..Order::default() });
        let district = districts.entry([w, d]).or_default();
        district.orders += 1;
        district.last_order = district.last_order.max(o);
        district.stated_lines += stated_lines;
        found.orders += 1;
    })?;
    scan(&NEW_ORDER, &mut |row| {
        let [w, d, o] = columns(row);
        orders.entry([w, d, o]).or_default().is_new = true;
        districts.entry([w, d]).or_default().new_orders.push(o);
    })?;
    scan(&ORDER_LINE, &mut |row| {
        let [w, d, o, _, delivered, amount] = columns(row);
        let order = orders.entry([w, d, o]).or_default();
        order.lines += 1;
        districts.entry([w, d]).or_default().lines += 1;
        if delivered != 0 {
            order.delivered_lines += 1;
            customers.entry([w, d, order.customer]).or_default().delivered_amount += amount;
        }
    })?;
    scan(&STOCK, &mut |row| {
        let [_, _, _, ytd] = columns(row);
        found.quantity += ytd;
    })?;

    let mut broken = Vec::new();
    if found != *committed {
        broken.push(format!("the tables have {found:?}, but the commits had {committed:?}"));
    }
    let mut require = |condition: u8, what: &str, key: &[i64], is: i64, expected: i64| {
        if is != expected && broken.len() < EXAMPLES_MAX {
            broken.push(format!("condition {condition} is broken for {what} {key:?}: {is}, expected {expected}"));
        }
    };
    for (key @ &[w, d], it) in &districts {
        if d == 0 {
            let of_districts = districts.range([w, 1]..[w + 1, 0]).map(|(_, district)| district.ytd).sum();
            require(1, "warehouse", &[w], it.ytd, of_districts);
            require(8, "warehouse", &[w], it.ytd, it.history);
            continue;
        }
        let new_orders = it.new_orders.len() as i64;
        require(2, "district", key, it.last_order, it.next_order - 1);
        if let (Some(first), Some(&last)) = (it.new_orders.iter().min(), it.new_orders.iter().max()) {
            require(2, "district", key, last, it.next_order - 1);
            require(3, "district", key, new_orders, last - first + 1);
        }
        require(4, "district", key, it.lines, it.stated_lines);
        require(9, "district", key, it.ytd, it.history);
        // As the specification states it, this condition holds only until the first delivery.
        require(11, "district", key, it.orders - new_orders, scale.delivered() + it.deliveries);
    }
    for (key, it) in &orders {
        require(5, "order", key, it.is_new.into(), (!it.has_carrier).into());
        require(6, "order", key, it.lines, it.stated_lines);
        require(7, "order", key, it.delivered_lines, if it.has_carrier { it.lines } else { 0 });
    }
    for (key, it) in &customers {
        require(10, "customer", key, it.balance, it.delivered_amount - it.history);
        require(12, "customer", key, it.balance + it.paid, it.delivered_amount);
    }
    Ok(broken)
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::super::schema::populate;
    use super::*;

    #[test]
    fn each_condition_finds_a_changed_column() {
        let (scale, rows) = (Scale::new(1, 100), RefCell::new(Vec::new()));
        populate(scale, 1, &|batch| {
            rows.borrow_mut().extend(batch.iter().map(|row| (row.table.name, row.columns.clone())));
            Ok(())
        })
        .unwrap();
        // Subtracts 1 from a column in the last row of a table.
        let broken_by = |changed: &str, column: usize| {
            let mut rows = rows.borrow().clone();
            if let Some((_, row)) = rows.iter_mut().rfind(|(name, _)| *name == changed) {
                row[column] -= 1;
            }
            let scan = |table: &Table, visit: &mut dyn FnMut(&[i64])| {
                for (_, row) in rows.iter().filter(|(name, _)| *name == table.name) {
                    visit(row);
                }
                Ok(())
            };
            broken_conditions(&scan, scale, &Effect::default()).unwrap().join("\n")
        };
        assert_eq!(broken_by("none", 0), "");
        assert!(broken_by("stock", 3).contains("but the commits had"));
        let cases = [
            ("warehouse", 1, &[1, 8][..]),
            ("district", 3, &[1, 9]),
            ("new_order", 2, &[2, 3, 5]),
            ("orders", 5, &[4, 6]),
            ("order_line", 4, &[7, 10, 12]),
            ("customer", 6, &[11]),
        ];
        for (table, column, conditions) in cases {
            let broken = broken_by(table, column);
            assert!(conditions.iter().all(|number| broken.contains(&format!("condition {number} "))), "{broken}");
        }
    }
}
