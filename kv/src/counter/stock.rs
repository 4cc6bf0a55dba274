//! A counter that never goes below zero, in shares that concurrent transactions take from independently.

use std::ops::Bound;

use seriatim_core::ChangeId;

use crate::error::Error;
use crate::identity::Mismatch;
use crate::read::row::Table;
use crate::tx::Tx;
use crate::tx::scan::Scan;
use crate::tx::view::View;

/// A quantity that never goes below zero, such as the stock of an article.
///
/// Plain [adds](Tx::add) cannot keep a bound, since two of them may each take the last piece. A stock is therefore split into
/// shares, each a counter. A transaction takes from a random share, and conflicts only with those that change the same one.
/// It reads further shares only if the first has too little, so the last pieces are sold too.
///
/// ```
/// # fn main() -> Result<(), seriatim_kv::Error> {
/// let db = seriatim_kv::Db::in_memory()?;
/// let bolts = seriatim_kv::Stock::new(&db.table("stock").with_adds(), b"bolts", 16);
/// db.run(|tx| bolts.add(tx, 100))?;
/// assert!(db.run(|tx| bolts.take(tx, 99))?);
/// assert!(!db.run(|tx| bolts.take(tx, 2))?);
/// assert_eq!(bolts.count_in(&db.snapshot()?)?, 1);
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Stock {
    table: Table,
    key: Vec<u8>,
    shares: u8,
}

/// A key for each stock and each number of shares that it was filled with. They are counters, so that fills do not conflict.
fn shares_table() -> Table {
    Table::new("seriatim.shares").with_adds()
}

impl Stock {
    /// The stock of this name in a table [with adds](Table::with_adds). Its shares are the keys `key` plus one byte. Choose a few
    /// times as many as there are concurrent takers. The number may grow later; a smaller one is then refused.
    ///
    /// # Panics
    /// If `shares` is 0.
    pub fn new(table: &Table, key: &[u8], shares: u8) -> Stock {
        assert!(shares > 0, "a stock needs at least one share");
        Stock { table: table.clone(), key: key.to_vec(), shares }
    }

    /// Spreads `amount` over the shares. This reads nothing, so a concurrent take does not make it lose.
    ///
    /// # Errors
    /// As for [`Tx::add`].
    pub fn add(&self, tx: &mut Tx<'_>, amount: u32) -> Result<(), Error> {
        let (each, rest) = (amount / u32::from(self.shares), amount % u32::from(self.shares));
        let parts = (0..).map(|place| each + u32::from(place < rest)).take_while(|part| *part > 0);
        tx.add(&shares_table(), &self.shares_key(self.shares), 0)?;
        self.keys().zip(parts).try_for_each(|(key, part)| tx.add(&self.table, &key, part.into()))
    }

    /// Takes `amount`, or returns false and takes nothing if the transaction's snapshot has less.
    ///
    /// # Errors
    /// As for [`Tx::counter`] and [`Tx::add`]. A part may have been taken then, so the transaction must not commit.
    pub fn take(&self, tx: &mut Tx<'_>, amount: u32) -> Result<bool, Error> {
        let (mut missing, mut parts) = (i64::from(amount), Vec::new());
        let mut keys = self.keys();
        while missing > 0 {
            let Some(key) = keys.next() else {
                return self.check_shares(tx.scan(&shares_table(), self.more_shares())?).map(|()| false);
            };
            let part = tx.counter(&self.table, &key)?.clamp(0, missing);
            missing -= part;
            parts.extend((part > 0).then_some((key, part)));
        }
        // An add to a counter that was read conflicts with every other change of it.
        parts.iter().try_for_each(|(key, part)| tx.add(&self.table, key, -part)).map(|()| true)
    }

    /// The quantity in a transaction. Afterwards its adds to this stock can conflict.
    ///
    /// # Errors
    /// As for [`Tx::counter`].
    pub fn count(&self, tx: &Tx<'_>) -> Result<i64, Error> {
        self.check_shares(tx.scan(&shares_table(), self.more_shares())?)?;
        self.keys().map(|key| tx.counter(&self.table, &key)).sum()
    }

    /// The quantity in a view.
    ///
    /// # Errors
    /// As for [`View::counter`].
    pub fn count_in(&self, view: &View) -> Result<i64, Error> {
        self.check_shares(view.scan(&shares_table(), self.more_shares())?)?;
        self.keys().map(|key| view.counter(&self.table, &key)).sum()
    }

    fn shares_key(&self, shares: u8) -> Vec<u8> {
        let name = ChangeId::of(&[self.table.prefix(), &self.key].concat());
        [&name.0.to_be_bytes()[..], &[shares]].concat()
    }

    fn more_shares(&self) -> (Bound<Vec<u8>>, Bound<Vec<u8>>) {
        (Bound::Excluded(self.shares_key(self.shares)), Bound::Included(self.shares_key(u8::MAX)))
    }

    fn check_shares(&self, more: Scan<'_>) -> Result<(), Error> {
        let Some(stored) = more.last().transpose()?.and_then(|mut entry| entry.key.pop()) else { return Ok(()) };
        Mismatch::Shares { key: self.key.clone(), stored, used: self.shares }.refuse().map_err(Error::from)
    }

    /// The keys of all shares, from a random one on.
    fn keys(&self) -> impl Iterator<Item = Vec<u8>> {
        let first = fastrand::u8(..self.shares);
        (first..self.shares).chain(0..first).map(|share| [&self.key[..], &[share]].concat())
    }
}
