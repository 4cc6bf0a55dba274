//! Enters a transaction's [numbers](super::numbers) and its appended rows into its commit, once its conditions have held.

use std::collections::BTreeMap;

use seriatim_core::WritePointer;
use seriatim_core::text::quote;
use seriatim_wire::tables::Condition;

use super::conditions::{Conditions, KeyCondition, Test};
use super::numbers::{Append, Numbering, Undecided};
use super::touched::Touched;
use crate::error::Error;
use crate::rows::counter::{self, rows};
use crate::rows::internal::ORDER;
use crate::rows::row::Table;

impl Touched {
    /// Lets [`Touched::enter_numbers`] be repeated for a further round: keeps the writes and the messages at the first call, and
    /// brings them back at each later call. Preparing a commit changes both.
    pub fn start_over(&mut self) {
        let Touched { writes, messages, conditions, .. } = self;
        match &mut conditions.as_mut().expect("only conditions have numbers").undecided {
            Some(undecided) => {
                writes.clone_from(&undecided.writes);
                messages.clone_from(&undecided.messages);
            }
            none => *none = Some(Undecided { writes: writes.clone(), messages: messages.clone() }),
        }
    }

    /// The keys that [`Touched::enter_numbers`] would append, each with the condition that it is free.
    pub fn appended_keys(&self, judge: WritePointer) -> Result<Vec<KeyCondition>, Error> {
        let conditions = self.conditions.as_ref().expect("only conditions have numbers");
        let mut keys = Vec::new();
        for numbering in conditions.numberings() {
            let Some(append @ Append { table, .. }) = &numbering.append else { continue };
            let row = table.short_row(&append.key(conditions.number(numbering, judge)?))?;
            let mut key = KeyCondition { table: table.clone(), row, test: Test::Insert, numbering: None };
            if self.writes.contains(&key.row) {
                key.test = Test::Broken(key.failed(Condition::Insert, true, None)?);
            }
            keys.push(key);
        }
        Ok(keys)
    }

    /// Sets the numbers and writes the appended rows of the transaction `tx`, after all conditions have held for the judge with this
    /// pointer.
    pub fn enter_numbers(&mut self, tx: WritePointer, judge: WritePointer) -> Result<(), Error> {
        let conditions = self.conditions.as_ref().expect("only conditions have numbers");
        for numbering in conditions.numberings() {
            let number = conditions.number(numbering, judge)?;
            if let Some(append) = &numbering.append {
                self.writes.insert(&append.table.row(&append.key(number))?, Some(&append.stored));
            }
            numbering.pending.set(number);
        }
        if conditions.skipped_numbers > 0 { self.count_skipped_numbers(tx) } else { Ok(()) }
    }

    /// Adds the skipped numbers to the counter of each table with appends, so that later appends get greater numbers.
    #[cold]
    fn count_skipped_numbers(&mut self, tx: WritePointer) -> Result<(), Error> {
        let conditions = self.conditions.as_ref().expect("only conditions have numbers");
        let counters = BTreeMap::from_iter(conditions.list.iter().filter_map(|it| Some((&it.row, it.append()?))));
        for (counter, append) in counters {
            // As in `Tx::add`, a put of the counter takes the place of the transaction's add.
            let row = if self.writes.contains(counter) { counter.clone() } else { rows::of_add(counter, tx) };
            let amount = counter::amount(self.writes.get(&row).expect("an append adds to its counter"))?;
            let amount = amount.checked_add(conditions.skipped_numbers).ok_or_else(|| damaged_order(&append.table))?;
            self.writes.insert(&row, Some(&amount.to_be_bytes()));
        }
        Ok(())
    }
}

impl Conditions {
    /// The number of a condition that has held for the judge with this pointer.
    fn number(&self, Numbering { total, append, .. }: &Numbering, judge: WritePointer) -> Result<i64, Error> {
        let total = total.get().expect("a bound that holds has its total");
        let Some(append) = append else { return Ok(total) };
        let counted = total.checked_add(self.skipped_numbers).filter(|_| total > 0);
        counted.and_then(|total| Append::number(total, judge)).ok_or_else(|| damaged_order(&append.table))
    }
}

#[cold]
fn damaged_order(table: &Table) -> Error {
    let table = quote(table.name());
    Error::argument(format!("a program has changed the counter {table} in table {ORDER}: delete that counter"))
}
