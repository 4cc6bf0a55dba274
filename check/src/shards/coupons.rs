//! Coupons: each transfer hands one in and is given a new one, so there are always as many.
//!
//! They are rows that are deleted and never come again. One that does come again was put by somebody who applied its batch late, after
//! the stores had cleaned away that it was deleted.

use seriatim_kv::{Db, Error, Table, Tx, View};

/// How many there are. Few enough that a new one is soon handed in by somebody else.
const COUNT: usize = 24;

pub struct Coupons(Table);

impl Coupons {
    pub fn new() -> Coupons {
        Coupons(Table::new("coupons"))
    }

    /// Gives out the first ones.
    pub fn issue(&self, db: &Db, random: &mut fastrand::Rng) -> Result<(), Error> {
        db.run(|tx| (0..COUNT).try_for_each(|_| tx.put(&self.0, &random.u64(..).to_be_bytes(), b"")))
    }

    /// Hands in any one, and takes a new one.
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

    /// What is wrong with their number, if anything is.
    pub fn miscounted(&self, view: &View) -> Result<Option<String>, Error> {
        let count = view.scan(&self.0, ..)?.try_fold(0, |count, coupon| coupon.map(|_| count + 1))?;
        Ok((count != COUNT).then(|| format!("a snapshot held {count} coupons, and there are {COUNT}")))
    }
}
