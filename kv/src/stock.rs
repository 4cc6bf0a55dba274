//! A quantity that never goes below zero. It is split into shares, from which concurrent transactions take
//! independently.

use std::ops::Bound;

use seriatim_core::ChangeId;

use crate::error::Error;
use crate::error::Mismatch;
use crate::rows::counter::{numbers, range};
use crate::rows::row::Table;
use crate::tx::Tx;
use crate::tx::scan::Scan;
use crate::tx::view::View;

/// A quantity that never goes below zero, such as the stock of an article.
///
/// [Adds](Tx::add) to a single counter cannot enforce a lower limit, since two of them may each take the last piece. A
/// stock is therefore split into shares, each of which is a counter. A transaction takes from a random share, and
/// conflicts only with transactions that change the same share. It reads further shares only if the first has too
/// little, so the last pieces are sold too.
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

/// The internal table that records with how many shares each stock was filled. It has a key for each pair of a stock
/// and a number of shares. The keys are counters, so that concurrent transactions that fill a stock do not conflict.
fn shares_table() -> Table {
    Table::new("seriatim.shares").with_adds()
}

impl Stock {
    /// The stock with the name `key` in a table [with adds](Table::with_adds). Each share is stored under `key` plus
    /// one byte. Choose a few times as many shares as there are transactions that take at once. The number of shares
    /// may grow later. Once the stock was filled with a greater number, using a smaller number is refused.
    ///
    /// # Panics
    /// If `shares` is 0.
    pub fn new(table: &Table, key: &[u8], shares: u8) -> Stock {
        assert!(shares > 0, "a stock needs at least one share");
        Stock { table: table.clone(), key: key.to_vec(), shares }
    }

    /// Adds `amount` to the stock, spread evenly over the shares. The call reads nothing, so a concurrent
    /// [`Stock::take`] does not make this transaction lose a conflict.
    ///
    /// # Errors
    /// As for [`Tx::add`].
    pub fn add(&self, tx: &mut Tx<'_>, amount: u32) -> Result<(), Error> {
        let each = amount / u32::from(self.shares);
        let rest = amount % u32::from(self.shares);
        let parts = (0..).map(|place| each + u32::from(place < rest)).take_while(|part| *part > 0);
        // Adding 0 creates the key that records this number of shares.
        tx.add(&shares_table(), &self.shares_key(self.shares), 0)?;
        for (key, part) in self.keys().zip(parts) {
            tx.add(&self.table, &key, part.into())?;
        }
        Ok(())
    }

    /// Takes `amount` from the stock and returns true. If the stock has less in the transaction's snapshot, the call
    /// takes nothing and returns false.
    ///
    /// # Errors
    /// As for [`Tx::counter`] and [`Tx::add`]. A part may have been taken then, so the transaction must not commit.
    pub fn take(&self, tx: &mut Tx<'_>, amount: u32) -> Result<bool, Error> {
        let mut missing = i64::from(amount);
        let mut parts = Vec::new();
        let mut keys = self.keys();
        while missing > 0 {
            let Some(key) = keys.next() else {
                self.check_shares(tx.scan(&shares_table(), self.more_shares())?)?;
                return Ok(false);
            };
            let part = tx.counter(&self.table, &key)?.clamp(0, missing);
            missing -= part;
            if part > 0 {
                parts.push((key, part));
            }
        }
        // An add to a counter that the transaction has read conflicts with every other change of that counter. So two
        // transactions cannot both take the same pieces from a share.
        for (key, part) in &parts {
            tx.add(&self.table, key, -part)?;
        }
        Ok(true)
    }

    /// The quantity in the stock, as a transaction sees it. The call reads all shares, so the transaction's adds to
    /// this stock can then conflict with other transactions' changes.
    ///
    /// # Errors
    /// As for [`Tx::counter`].
    pub fn count(&self, tx: &Tx<'_>) -> Result<i64, Error> {
        self.check_shares(tx.scan(&shares_table(), self.more_shares())?)?;
        let keys = Vec::from_iter(self.keys());
        self.sum_of(numbers(&self.table, &keys, tx.get_many(&self.table, &keys)?)?)
    }

    /// The quantity in the stock, as a view sees it.
    ///
    /// # Errors
    /// As for [`View::counter`].
    pub fn count_in(&self, view: &View) -> Result<i64, Error> {
        self.check_shares(view.scan(&shares_table(), self.more_shares())?)?;
        let keys = Vec::from_iter(self.keys());
        self.sum_of(numbers(&self.table, &keys, view.get_many(&self.table, &keys)?)?)
    }

    fn sum_of(&self, shares: Vec<i64>) -> Result<i64, Error> {
        range::narrow(self.table.name(), &self.key, shares.into_iter().map(i128::from).sum())
    }

    /// The key in [`shares_table`] which records that this stock was filled with `shares` shares: a hash of the stock's
    /// table and name, followed by the number.
    fn shares_key(&self, shares: u8) -> Vec<u8> {
        let name = ChangeId::of(&[self.table.prefix(), &self.key].concat());
        [&name.0.to_be_bytes()[..], &[shares]].concat()
    }

    /// The range of the keys in [`shares_table`] which record that this stock was filled with more shares than this
    /// value uses.
    fn more_shares(&self) -> (Bound<Vec<u8>>, Bound<Vec<u8>>) {
        (Bound::Excluded(self.shares_key(self.shares)), Bound::Included(self.shares_key(u8::MAX)))
    }

    /// Fails if the scan `more`, over the range [`Stock::more_shares`], finds a key. A part of the quantity may then be
    /// in shares that this value does not read.
    fn check_shares(&self, more: Scan<'_>) -> Result<(), Error> {
        let Some(mut greatest) = more.last().transpose()? else { return Ok(()) };
        let Some(stored) = greatest.key.pop() else { return Ok(()) };
        Mismatch::Shares { key: self.key.clone(), stored, used: self.shares }.refuse().map_err(Error::from)
    }

    /// The keys of all shares. The order starts at a random share and wraps around, so that concurrent transactions
    /// tend to use different shares.
    fn keys(&self) -> impl Iterator<Item = Vec<u8>> {
        let first = fastrand::u8(..self.shares);
        (first..self.shares).chain(0..first).map(|share| [&self.key[..], &[share]].concat())
    }
}
