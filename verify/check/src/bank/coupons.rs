//! Coupons: each transfer deletes one row and inserts another, so their number is constant.
//!
//! A deleted coupon must never reappear. If it does, a store has lost or removed its deletion.

use seriatim_kv::{Db, Error, Table, Tx, View};

/// Small enough that another transfer soon deletes a new coupon.
const COUNT: usize = 24;

pub struct Coupons(Table);

impl Coupons {
    pub fn new() -> Coupons {
        Coupons(Table::new("coupons"))
    }

    /// Inserts the initial coupons.
    pub fn issue(&self, db: &Db, random: &mut fastrand::Rng) -> Result<(), Error> {
        db.run(|tx| (0..COUNT).try_for_each(|_| tx.put(&self.0, &random.u64(..).to_be_bytes(), b"")))
    }

    /// Deletes a random coupon and inserts a new one.
    pub fn exchange(&self, tx: &mut Tx<'_>, random: &mut fastrand::Rng) -> Result<(), Error> {
        let from = random.u64(..).to_be_bytes();
        let old = match tx.scan(&self.0, from..)?.next() {
            Some(old) => Some(old),
            None => tx.scan(&self.0, ..)?.next(),
        };
        if let Some(old) = old.transpose()? {
            tx.delete(&self.0, &old.key)?;
            tx.put(&self.0, &random.u64(..).to_be_bytes(), b"")?;
        }
        Ok(())
    }

    /// Describes the violation if the number of coupons is wrong.
    pub fn miscounted(&self, view: &View) -> Result<Option<String>, Error> {
        let count = view.scan(&self.0, ..)?.try_fold(0, |count, coupon| coupon.map(|_| count + 1))?;
        Ok((count != COUNT).then(|| format!("a snapshot held {count} coupons, expected {COUNT}")))
    }
}
