//! Branches: each has a share of the accounts, and a counter of the money that they have gained together.
//!
//! Transfers add to the counters, so a snapshot shows at once if an add or a fold was lost or counted twice.

use seriatim_kv::{Error, Table, Tx, View};

use crate::bank::accounts::{Balance, OPENING_BALANCE, Transfer};

const COUNT: u32 = 3;

pub struct Branches(Table);

impl Branches {
    pub fn new() -> Branches {
        Branches(Table::new("branches").with_adds())
    }

    /// Books a transfer with the branches of its accounts.
    pub fn book(&self, tx: &mut Tx<'_>, Transfer { from, to, amount }: Transfer) -> Result<(), Error> {
        tx.add(&self.0, &(from % COUNT).to_be_bytes(), -amount.cast_signed())?;
        tx.add(&self.0, &(to % COUNT).to_be_bytes(), amount.cast_signed())
    }

    /// Describes the violation if the gains of all branches do not sum up to 0.
    pub fn unbalanced(&self, view: &View) -> Result<Option<String>, Error> {
        let gains = (0..COUNT).map(|branch| view.counter(&self.0, &branch.to_be_bytes()));
        let (sum, csn) = (gains.sum::<Result<i64, Error>>()?, view.snapshot().csn);
        Ok((sum != 0).then(|| format!("at commit {csn} the stored counters of the branches sum up to {sum}")))
    }

    /// Describes the violation if a counter differs from the balances in the same view.
    pub fn miscounted(&self, view: &View, balances: &[Balance]) -> Result<Option<String>, Error> {
        for branch in 0..COUNT {
            let own = balances.iter().filter(|(account, ..)| account % COUNT == branch);
            let gained: i64 = own.map(|(_, balance, _)| balance.cast_signed() - OPENING_BALANCE.cast_signed()).sum();
            let (counted, csn) = (view.counter(&self.0, &branch.to_be_bytes())?, view.snapshot().csn);
            if counted != gained {
                return Ok(Some(format!(
                    "at commit {csn} branch {branch} has gained {gained}, but its counter is {counted}"
                )));
            }
        }
        Ok(None)
    }
}
